package lab

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
)

// replayer applies the recorded log to its own state machine, one command at a time. It adds each change of a worker or
// a run to the history.
type replayer struct {
	machine   *fsm.Machine
	output    *history.Recorder
	appliedAt time.Time // when a node applied the current entry

	assignments  map[state.TaskRunID]state.TaskRun // task runs that are assigned to a worker now
	pins         map[state.RunID]state.WorkerID
	leases       map[state.WorkerID]string
	status       map[state.RunID]state.Status
	streams      map[state.WorkerID]state.SessionID
	times        recordedTimes
	calls        map[string]string      // call -> the run that it started
	callOf       map[state.RunID]string // run -> the call that started it
	archivedRuns []history.Event        // finished runs that the nodes have moved from the state to their files

	now        state.Instant // cluster time of the current entry
	term       uint64
	finalSeq   uint64   // sequence number at which the nodes reported the hashes of their states
	latestHash string   // newest hash of the replayed state at this sequence number
	hashes     []string // all hashes of the replayed state at this sequence number; there can be several, because deadlines change the state without a new number
}

func newReplayer(into *history.Recorder) *replayer {
	return &replayer{
		machine: fsm.NewMachine(), output: into, assignments: map[state.TaskRunID]state.TaskRun{}, pins: map[state.RunID]state.WorkerID{},
		leases: map[state.WorkerID]string{}, status: map[state.RunID]state.Status{}, streams: map[state.WorkerID]state.SessionID{}, times: newRecordedTimes(), calls: map[string]string{}, callOf: map[state.RunID]string{},
	}
}

// replayLog applies all entries of a log, and records the changes.
func (r *replayer) replayLog(log []logRecord) error {
	for _, e := range log {
		entry, err := fsm.DecodeEntry(e.data)
		if err != nil {
			return fmt.Errorf("entry %d of the journal: %w", e.index, err)
		}
		r.appliedAt, r.now, r.term = e.at, entry.Stamp.Instant, e.term
		begun := r.machine.Begin(entry.Stamp)
		for _, a := range begun.Forgotten {
			r.archivedRuns = append(r.archivedRuns, history.Event{
				Kind: history.InFinalState, Run: string(a.Run.ID), Tenant: string(a.Run.Tenant), Status: a.Run.Status.String(), Call: r.callOf[a.Run.ID],
			})
		}
		r.recordChanges(begun.Effects)
		for i := range entry.Commands {
			r.recordChanges(r.machine.ApplyCommands(entry.Commands[i : i+1]).Effects)
		}
		if r.times.hashed[e.index] {
			r.add(history.Event{Kind: history.Hash, Node: replayNodeName, Index: e.index, Hash: formatHash(r.machine.View().Hash())})
		}
		if r.finalSeq != 0 && uint64(r.machine.Peek().Seq()) == r.finalSeq {
			r.latestHash = formatHash(r.machine.View().Hash())
			r.hashes = append(r.hashes, r.latestHash)
		}
	}
	return nil
}

func (r *replayer) add(e history.Event) { r.output.AddAt(r.appliedAt, e) }

// recordChanges records the changes of the workers and runs whose ids are in effects.
func (r *replayer) recordChanges(effects []fsm.Effect) {
	v := r.machine.Peek()
	seen := map[fsm.Effect]bool{}
	for _, e := range effects {
		if e.Kind == fsm.WorkerChanged && !seen[e] {
			seen[e] = true
			r.recordLease(v, state.WorkerID(e.ID))
		}
	}
	for _, e := range effects {
		e.Kind = fsm.RunChanged
		if run, ok := v.Run(state.RunID(e.ID)); ok && !seen[e] {
			seen[e] = true
			r.recordRun(v, run)
		}
	}
}

// recordLease records a change of a worker's lease, mode or stream. It does nothing if they are unchanged.
func (r *replayer) recordLease(v state.View, id state.WorkerID) {
	w, ok := v.Worker(id)
	if !ok {
		return
	}
	r.recordAttachOrDetach(w)
	now := fmt.Sprint(w.Lease.Epoch, w.Lease.State, w.Mode)
	if r.leases[id] == now {
		return
	}
	r.leases[id] = now
	r.add(history.Event{
		Kind: history.Lease, Worker: string(id), Tenant: string(w.Tenant), Epoch: w.Lease.Epoch, Status: w.Lease.State.String(), Mode: w.Mode.String(), Detail: say.Lease(w.Lease.Because()),
	})
	if w.Lease.State == state.LeaseLost {
		r.recordLostLease(w, v.Has(feature.ContinuedLeaseClocks))
	}
}

// recordRun records changes of a run: its start, its replay, its pin, its assignments and its end.
func (r *replayer) recordRun(v state.View, run *state.Run) {
	strategy := ""
	if version, ok := v.Version(run.Version); ok {
		strategy = version.Sticky.String()
	}
	before, known := r.status[run.ID]
	if !known {
		r.recordCall(run)
	}
	if !known && run.ParentTaskRun != "" {
		r.add(history.Event{Kind: history.RunCreated, Run: string(run.ID), Parent: string(run.ParentRun), TaskRun: string(run.ParentTaskRun)})
	}
	if known && before.Final() && !run.Status.Final() {
		r.add(history.Event{Kind: history.Replayed, Run: string(run.ID)})
	}
	for _, id := range run.Tasks { // an attempt must end before the next assignment is recorded
		r.recordEnd(v, id)
	}
	pin, pinned := v.Pin(run.ID)
	switch old := r.pins[run.ID]; {
	case pinned && old != pin.Worker:
		r.pins[run.ID] = pin.Worker
		r.add(history.Event{Kind: history.Pinned, Run: string(run.ID), Worker: string(pin.Worker), From: string(old), Strategy: strategy, Cause: pin.Cause.String()})
	case !pinned && old != "":
		delete(r.pins, run.ID)
		r.add(history.Event{Kind: history.Unpinned, Run: string(run.ID), Worker: string(old)})
	}
	for _, id := range run.Tasks {
		r.recordAssignment(v, id, strategy)
	}
	r.status[run.ID] = run.Status
	if run.Status.Final() && (!known || !before.Final()) {
		status, out := finalResult(v, run)
		r.add(history.Event{Kind: history.RunFinal, Run: string(run.ID), Status: status, Output: out, Detail: run.Status.String()})
	}
}

// recordCall stores which call of a client has started a run.
func (r *replayer) recordCall(run *state.Run) {
	var metadata map[string]any
	if run.ParentRun != "" || json.Unmarshal(run.Metadata, &metadata) != nil {
		return // a child has a copy of its parent's metadata
	}
	if call, ok := metadata[callMetadataKey].(string); ok {
		r.calls[call], r.callOf[run.ID] = string(run.ID), call
	}
}

// finalResult returns the status and the output that clients receive for a run that has ended. Tasks that were
// cancelled without an error don't make a run fail.
func finalResult(v state.View, run *state.Run) (status, out string) {
	tasks, wished := map[string]json.RawMessage{}, call.CancelledWithoutError(v, run)
	for _, id := range run.Tasks {
		t, ok := v.TaskRun(id)
		switch {
		case !ok:
		case t.Status == state.Failed, t.Status == state.Cancelled && !wished[id]:
			return history.Failed, ""
		case t.Status == state.Completed:
			tasks[v.Task(t).Name] = t.Output
		}
	}
	return history.Completed, outputOf(tasks)
}

// recordEnd records that an attempt of a task run has ended at its worker. The task run may already have been assigned
// again.
func (r *replayer) recordEnd(v state.View, id state.TaskRunID) {
	old, was := r.assignments[id]
	t, ok := v.TaskRun(id)
	if !ok {
		return
	}
	if !was {
		if t.Cause == cause.ScheduleTimeout {
			r.recordScheduleTimeout(v, t)
		}
		return
	}
	if t.Status.Held() && t.Attempt == old.Attempt && t.Worker == old.Worker {
		r.assignments[id] = *t
		return
	}
	delete(r.assignments, id)
	e := history.Event{
		Kind: history.Ended, Run: string(t.Run), TaskRun: string(id), Worker: string(old.Worker), Attempt: old.Attempt, Epoch: old.Epoch,
		Status: t.Status.String(), Detail: say.End(t.Cause, t.Error, t.Why),
	}
	if t.Status == state.Completed {
		e.Attempt, e.Output = t.Attempt, string(t.Output)
	}
	r.add(e)
	switch {
	case t.Cause == cause.ExecutionTimeout:
		r.recordExecutionTimeout(v, t, &old)
	case old.Status == state.Assigned && t.Requeues > old.Requeues && r.now >= old.Deadline:
		r.recordDeliveryTimeout(&old)
	}
}

// recordAssignment records that a task run was assigned to a worker.
func (r *replayer) recordAssignment(v state.View, id state.TaskRunID, strategy string) {
	t, ok := v.TaskRun(id)
	if _, known := r.assignments[id]; !ok || known || !t.Status.Held() {
		return
	}
	r.assignments[id] = *t
	r.times.assignmentTimes[t.ID] = r.appliedAt
	r.add(history.Event{
		Kind: history.Assigned, Tenant: string(t.Tenant), Run: string(t.Run), TaskRun: string(id), Worker: string(t.Worker), Attempt: t.Attempt, Epoch: t.Epoch,
		Strategy: strategy, Cause: t.Reason, Lender: string(t.Lender), Task: v.Task(t).Name,
	})
}

// recordFinalState adds all runs to the history, with their status at the end of the log. It returns the number of
// runs, and how many of them have not ended.
func (r *replayer) recordFinalState() (runs, open int) {
	v := r.machine.View()
	for _, e := range r.archivedRuns {
		r.add(e)
		runs++
	}
	for run := range v.Runs(false) {
		e := history.Event{Kind: history.InFinalState, Run: string(run.ID), Tenant: string(run.Tenant), Status: run.Status.String(), Call: r.callOf[run.ID]}
		runs++
		if !run.Status.Final() {
			open++
			for _, id := range run.Tasks {
				if t, ok := v.TaskRun(id); ok && !t.Status.Final() {
					why := fsm.WaitReason(v, t)
					e.Detail += fmt.Sprintf("task %s is %s, attempt %d, at worker %q: %s %s; ", v.Task(t).Name, t.Status, t.Attempt, t.Worker, why.Code, say.Reason(why))
				}
			}
		}
		r.add(e)
	}
	return runs, open
}

// matchingHash returns a hash of the replayed state that is also in reported, the hashes that the nodes have reported.
// If there is none, it returns the newest hash of the replayed state.
func (r *replayer) matchingHash(reported []string) string {
	for _, h := range r.hashes {
		if slices.Contains(reported, h) {
			return h
		}
	}
	return r.latestHash
}
