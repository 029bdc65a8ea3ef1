package scheduler_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// randomMachine is a test machine with random workers and runs. The method applyRandomEvent changes it at random.
type randomMachine struct {
	*schedulertest.Machine
	r             *rapid.T
	now           state.Instant
	workers       []string
	workflowCount int
}

func newRandomMachine(tb testing.TB, r *rapid.T) *randomMachine {
	tb.Helper()
	c := &randomMachine{Machine: schedulertest.NewMachine(tb), r: r, workflowCount: 3}
	var actions []string
	for i := range c.workflowCount {
		name := fmt.Sprint("w", i)
		var tasks []*limpetv1.TaskDefinition
		for j := range rapid.IntRange(1, 4).Draw(r, "tasks") {
			task := &limpetv1.TaskDefinition{Name: fmt.Sprint("t", j), Slots: c.randomSlots(1)}
			for k := range j {
				if rapid.IntRange(0, 2).Draw(r, "parent") == 0 {
					task.Parents = append(task.Parents, fmt.Sprint("t", k))
				}
			}
			if rapid.IntRange(0, 3).Draw(r, "labelled") == 0 {
				task.Labels = []*limpetv1.LabelWish{c.randomWish()}
			}
			tasks, actions = append(tasks, task), append(actions, name+":"+task.GetName())
		}
		c.RegisterWorkflow(name, limpetv1.Strategy(i), tasks...)
	}
	slices.Sort(actions)
	for range rapid.IntRange(1, 5).Draw(r, "workers") {
		id := c.NewID()
		w := &limpetv1.RegisterWorker{TenantId: schedulertest.Tenant, WorkerId: id, Name: id, Slots: c.randomSlots(3)}
		for _, a := range actions {
			if rapid.IntRange(0, 5).Draw(r, "has") > 0 {
				w.Actions = append(w.Actions, a)
			}
		}
		if rapid.Bool().Draw(r, "is labelled") {
			w.Labels = []*limpetv1.Label{schedulertest.NewLabel("kind", fmt.Sprint(rapid.IntRange(0, 1).Draw(r, "kind")))}
		}
		c.Apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: w}})
		c.attachWorker(id)
		c.workers = append(c.workers, id)
	}
	return c
}

// randomSlots returns random slots for a worker or a task: up to most+1 slots of the default type, and up to most GPUs.
func (c *randomMachine) randomSlots(most int) []*limpetv1.SlotRequest {
	out := []*limpetv1.SlotRequest{{Type: "default", Units: int32(rapid.IntRange(1, most+1).Draw(c.r, "units"))}}
	if rapid.IntRange(0, 2).Draw(c.r, "gpu") == 0 {
		out = append(out, &limpetv1.SlotRequest{Type: "gpu", Units: int32(rapid.IntRange(1, most).Draw(c.r, "gpus"))})
	}
	return out
}

func (c *randomMachine) randomWish() *limpetv1.LabelWish {
	out := schedulertest.NewWish("kind", fmt.Sprint(rapid.IntRange(0, 1).Draw(c.r, "kind")), 10, rapid.Bool().Draw(c.r, "required"))
	out.Comparator = limpetv1.Comparator(rapid.IntRange(0, 1).Draw(c.r, "comparator"))
	return out
}

func (c *randomMachine) attachWorker(id string) {
	c.Apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: c.NewID()}}})
}

// applyRandomEvent applies one random event, such as a new run, a lost worker or a completed task run.
func (c *randomMachine) applyRandomEvent() {
	id := rapid.SampledFrom(c.workers).Draw(c.r, "worker")
	w, _ := c.FSM.Peek().Worker(state.WorkerID(id))
	switch rapid.SampledFrom([]string{"trigger", "trigger", "trigger", "report", "report", "settle", "settle", "sleep", "mode", "detach", "lose", "attach", "release"}).Draw(c.r, "verb") {
	case "trigger":
		c.triggerRandomRun(id)
	case "report":
		c.completeRandomTask(w)
	case "settle":
		c.AssignAll()
	case "sleep":
		c.now = c.now.Add(time.Duration(rapid.IntRange(1, 700).Draw(c.r, "ms")) * time.Millisecond)
		c.FSM.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: c.now, Wall: int64(c.now)}})
	case "mode":
		c.Apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: schedulertest.Tenant, WorkerId: id, Mode: limpetv1.WorkerMode(rapid.IntRange(0, 2).Draw(c.r, "mode")),
		}}})
	case "detach":
		c.Apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: id, Session: string(w.Lease.Session)}}})
	case "lose":
		if w.Lease.State != state.LeaseLost {
			c.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: id, Epoch: w.Lease.Epoch, Session: string(w.Lease.Session)}}})
		}
	case "attach":
		c.attachWorker(id)
	case "release":
		for p := range c.FSM.View().Pins() { // the state machine may reject this command, which changes nothing
			c.FSM.ApplyCommands([]fsm.Command{{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{TenantId: schedulertest.Tenant, RunId: string(p.Run), Reason: "test"}}}})
			break
		}
	}
}

func (c *randomMachine) triggerRandomRun(worker string) {
	spec := &limpetv1.RunSpec{RunId: c.NewID(), Workflow: fmt.Sprint("w", rapid.IntRange(0, c.workflowCount-1).Draw(c.r, "flow")), Input: []byte(`{}`)}
	spec.Priority = int32(rapid.IntRange(1, 3).Draw(c.r, "priority"))
	if rapid.IntRange(0, 3).Draw(c.r, "wishes") == 0 {
		spec.Labels = []*limpetv1.LabelWish{c.randomWish()}
	}
	if rapid.IntRange(0, 3).Draw(c.r, "desired") == 0 {
		spec.DesiredWorker = worker
	}
	for t := range c.FSM.Peek().Assignments(state.WorkerID(worker)) {
		if spec.GetDesiredWorker() == "" && rapid.Bool().Draw(c.r, "child") {
			spec.ParentRunId, spec.ParentTaskRunId = string(t.Run), string(t.ID)
		}
		break
	}
	// The state machine rejects a run if the desired worker can't run it.
	c.FSM.ApplyCommands([]fsm.Command{{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: schedulertest.Tenant, Runs: []*limpetv1.RunSpec{spec}}}}})
}

func (c *randomMachine) completeRandomTask(w *state.Worker) {
	held := slices.Collect(c.FSM.Peek().Assignments(w.ID))
	if len(held) == 0 {
		return
	}
	t := rapid.SampledFrom(held).Draw(c.r, "task")
	c.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: string(t.ID), Attempt: t.Attempt}}})
}

// After a call of Decide that did not reach its limits, a second call must add nothing. No task run may stay queued if
// a worker could take it.
func TestDecideLeavesNothingToAssign(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		c := newRandomMachine(t, r)
		for range rapid.IntRange(1, 30).Draw(r, "steps") {
			c.applyRandomEvent()
		}
		before := c.FSM.View()
		c.AssignAll()
		for _, more := range scheduler.Plan(c.FSM.View()) {
			if t, _ := before.TaskRun(state.TaskRunID(more.GetAssign().GetTaskRunId())); !waitsBehindCohort(before, t) {
				r.Fatalf("second pass added %v", more)
			}
		}
		v := c.FSM.View()
		for run := range v.Runs(false) {
			for _, id := range run.Tasks {
				if t, _ := v.TaskRun(id); t.Status == state.Queued {
					c.checkWaitReason(v, run, t)
				}
			}
		}
	})
}

// checkWaitReason fails the test if a live worker could take the queued task run and no rule forbids it.
func (c *randomMachine) checkWaitReason(v state.View, run *state.Run, t *state.TaskRun) {
	version, _ := v.Version(t.Version)
	pin, pinned := v.Pin(t.Run)
	need := c.slotsOfQueuedTasks(v, run)
	if p, ok := v.TaskRun(run.ParentTaskRun); ok && p.Status.Held() {
		w, _ := v.Worker(p.Worker)
		if fsm.RejectReason(v, w, t) != "" && fsm.Fork(v).Draft(c.FSM.Stamp()).Try(fsm.NewBorrow(t, w, "")) == nil {
			c.r.Fatalf("task %s of run %s waits, but could borrow the slots of its parent %s", v.Task(t).Name, run.ID, p.ID)
		}
	}
	var could []*state.Worker
	for w := range v.Workers() {
		if fsm.RejectReason(v, w, t) == "" {
			could = append(could, w)
		}
	}
	for _, w := range could {
		switch {
		case pinned && pin.Worker == w.ID:
		case pinned && pin.Strategy == definition.StrategyHard:
			continue
		case pinned:
			at, ok := v.Worker(pin.Worker)
			isUsable := ok && at.Lease.State != state.LeaseLost && at.Mode == state.ModeActive
			if isUsable && (!t.Overflow || at.Lease.State != state.LeaseLive) {
				continue // a SOFT run waits for its worker first
			}
		case version.Sticky == definition.StrategyHard && !fsm.CanRunAll(v, w, t):
			continue
		case version.Sticky == definition.StrategySoft && !t.Overflow && !w.Fits(need) && c.canRunWhenIdle(v, t, need):
			continue // the run first waits a little for a worker with room for all of its tasks
		case waitsBehindCohort(v, t):
			continue
		}
		c.r.Fatalf("task %s of run %s (%s, pin %+v, overflow %t) waits, but worker %s could take it", v.Task(t).Name, run.ID, version.Sticky, pin, t.Overflow, w.ID)
	}
}

// waitsBehindCohort reports whether the task run is skipped because an earlier one with the same requirements found no
// worker. The earlier one may need more: the first task run of a SOFT run waits a little for a worker with room for the
// whole run.
func waitsBehindCohort(v state.View, t *state.TaskRun) bool {
	mine, _ := v.Run(t.Run)
	_, labels := mine.RequirementsKey()
	for run := range v.Runs(false) {
		version, _ := v.Version(run.Version)
		if run.ID == t.Run || run.Version != t.Version || version.Sticky != definition.StrategySoft || run.Priority < mine.Priority {
			continue
		}
		o, _ := v.TaskRun(run.Tasks[t.Index])
		if _, pinned := v.Pin(run.ID); pinned || o.Status != state.Queued {
			continue
		}
		if _, its := run.RequirementsKey(); !o.Overflow && its == labels {
			return true
		}
	}
	return false
}

// slotsOfQueuedTasks returns the slots that the queued task runs of the run need together.
func (c *randomMachine) slotsOfQueuedTasks(v state.View, run *state.Run) []definition.Slots {
	units := map[string]int32{}
	for _, id := range run.Tasks {
		if t, _ := v.TaskRun(id); t.Status == state.Queued {
			for _, s := range v.Task(t).Slots {
				units[s.Type] += s.Units
			}
		}
	}
	var out []definition.Slots
	for of, n := range units {
		out = append(out, definition.Slots{Type: of, Units: n})
	}
	return out
}

func (c *randomMachine) canRunWhenIdle(v state.View, t *state.TaskRun, need []definition.Slots) bool {
	for w := range v.Workers() {
		if w.Lease.State == state.LeaseLive && w.Mode == state.ModeActive && w.HasAction(v.Task(t).Action) && w.CouldFit(need) {
			return true
		}
	}
	return false
}

// If an assignment moves a run, a cleanup run starts on the worker that the run has left. The scheduler has already
// visited this worker, but must not leave the cleanup run for the next unrelated entry. The same holds for the move back.
func TestTaskRunThatAnAssignmentQueuesIsAssignedToo(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow w HARD a b<a c<b\nflow free HARD f\nworker one 2 w free\nworker two 2 w free\nrun r w on=one\nsettle")
	s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{TenantId: schedulertest.Tenant, Workflow: "w", Cleanup: new("free")}}})
	for _, move := range []struct{ after, from, to string }{{"r.a", "one", "two"}, {"r.b", "two", "one"}} {
		s.Play("done " + move.after + "\nrun load free on=" + move.from)
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: &limpetv1.ReleasePin{TenantId: schedulertest.Tenant, RunId: s.IDsByName["r"], Reason: "test"}}})
		decideWithSteps(s, 100_000)
		v := s.FSM.View()
		run, _ := v.Run(state.RunID(s.IDsByName["r"]))
		cleanup, ok := v.TaskRun(state.TaskRunID(run.CleanupRun))
		if !ok || cleanup.Status != state.Assigned || s.NameOf(string(cleanup.Worker)) != move.from {
			t.Fatalf("after the move to %s, the cleanup run is %+v, want it assigned to %s", move.to, cleanup, move.from)
		}
		s.IDsByName["cleanup"] = string(run.CleanupRun)
		s.Play("done cleanup.f\ndone load.f")
	}
}
