package sim

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// CommandKinds returns the names of all kinds of commands that a log entry can contain.
func CommandKinds() []string {
	fields := (&limpetv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	out := make([]string, fields.Len())
	for i := range out {
		out[i] = string(fields.Get(i).Name())
	}
	return out
}

// countCommands counts the commands of a log entry by kind.
func (t *observer) countCommands(e *fsm.Entry) {
	for _, c := range e.Commands {
		m := c.ProtoReflect()
		if f := m.WhichOneof(m.Descriptor().Oneofs().ByName("kind")); f != nil {
			t.commands[string(f.Name())]++
		}
	}
}

// unpinCause returns why this log entry cleared the pin of a run: an operator released the pin, the run was replayed,
// or its worker was lost.
func (d *entryDiff) unpinCause(run state.RunID) string {
	for _, c := range d.entry.Commands {
		if c.GetReleasePin().GetRunId() == string(run) {
			return history.OpRelease
		}
		for _, id := range append(c.GetReplayTasks().GetIds(), c.GetBranchTask().GetTaskRunId()) {
			if t, ok := d.view.TaskRun(state.TaskRunID(id)); id != string(run) && (!ok || t.Run != run) {
				continue
			}
			if r, ok := d.view.Run(run); ok && d.view.OnLost(r) >= definition.OnLostRepin {
				return history.OnLost // the replay queues a task again, and then on_lost clears the pin within the same command
			}
			return history.OpReplay
		}
	}
	return history.OnLost
}

// requiredSoftWait returns how long a task of a SOFT run had to wait for the worker of its run before another worker
// could execute it.
func requiredSoftWait(t *state.TaskRun) time.Duration {
	if t.Reason == scheduler.ReasonOverflow {
		return softPatience
	}
	return 0
}

// missingRequirement returns an action, a label or a slot type that the run still needs and the worker doesn't have. It
// returns "" if the worker has everything.
func (d *entryDiff) missingRequirement(worker state.WorkerID, run state.RunID) string {
	if action := d.missingAction(worker, run); action != "" {
		return action
	}
	w, _ := d.view.Worker(worker)
	r, ok := d.view.Run(run)
	if w == nil || !ok {
		return "the worker"
	}
	for _, id := range r.Tasks {
		t, ok := d.view.TaskRun(id)
		if !ok || t.Status.Final() {
			continue
		}
		if label := unmetLabel(d.view.Wishes(t), w); label != "" {
			return label
		}
		for _, need := range d.view.Task(t).Slots {
			if i := slices.IndexFunc(w.Slots, func(s definition.Slots) bool { return s.Type == need.Type }); i < 0 || w.Slots[i].Units < need.Units {
				return need.Type
			}
		}
	}
	return ""
}

// slotUnits returns the slots that a task run uses, by type. It returns nil if the task run uses one slot of the
// default type.
func (d *entryDiff) slotUnits(t *state.TaskRun) map[string]int {
	need := d.view.Task(t).Slots
	if t.Batch != nil && t.Batch.SharesSlots { // only one member of a batch holds slots
		return map[string]int{need[0].Type: 0}
	}
	if len(need) == 1 && need[0].Units == 1 && need[0].Type == definition.DefaultSlotType {
		return nil
	}
	out := map[string]int{}
	for _, s := range need {
		out[s.Type] = int(s.Units)
	}
	return out
}

// unmetLabel returns a label that the task run requires and its worker doesn't have, or "". If the log entry changed
// the labels of any worker, it also returns "", because they may have changed after the assignment.
func (d *entryDiff) unmetLabel(t *state.TaskRun) string {
	w, ok := d.view.Worker(t.Worker)
	if !ok || slices.ContainsFunc(d.entry.Commands, func(c *limpetv1.Command) bool {
		return c.GetPutWorkerLabels() != nil || c.GetRegisterWorker() != nil
	}) {
		return ""
	}
	return unmetLabel(d.view.Wishes(t), w)
}
