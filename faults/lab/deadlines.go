package lab

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// replayNodeName is the name of the lab's own state machine in the history. The lab applies the recorded log to this state
// machine, and compares the result with the states of the nodes.
const replayNodeName = "the replay"

func formatHash(hash uint64) string { return fmt.Sprintf("%016x", hash) }

// Default settings of the nodes.
const (
	leaseTTL        = 15 * time.Second
	deliveryTimeout = 30 * time.Second
)

// Deadlines use the cluster time of log entries. The lab knows only when a node applied an entry and when a worker
// started a task, and these times may differ from the cluster time. So it accepts deadlines that seem to expire too
// early by up to clockSlack, or by up to leaseSlack for leases.
const (
	clockSlack = 10 * time.Second
	leaseSlack = time.Second
)

// recordedTimes contains times that clients, workers and nodes have recorded. The lab uses them to check whether
// deadlines expired too early.
type recordedTimes struct {
	callTimes       map[string]time.Duration         // call -> time at which the client made it
	attemptStarts   map[string]time.Duration         // name of an attempt -> time at which a worker started it
	leadershipTimes map[uint64][]time.Duration       // term -> times at which the leader started its duties; it can stop and restart them
	assignmentTimes map[state.TaskRunID]time.Time    // task run -> time of its newest assignment
	attachTimes     map[state.WorkerID]time.Duration // worker -> time at which it last opened a stream
	killsOfAllNodes []time.Duration
	hashed          map[uint64]bool // indexes of the entries after which a node recorded its hash
}

func newRecordedTimes() recordedTimes {
	return recordedTimes{
		callTimes: map[string]time.Duration{}, attemptStarts: map[string]time.Duration{}, leadershipTimes: map[uint64][]time.Duration{},
		assignmentTimes: map[state.TaskRunID]time.Time{}, hashed: map[uint64]bool{}, attachTimes: map[state.WorkerID]time.Duration{},
	}
}

// indexRecords copies the times in the history to r.times. It also adds the hashes that the nodes have recorded to
// r.output, the history that the replay writes.
func (r *replayer) indexRecords(h history.History, hashes []logRecord) {
	for _, e := range h {
		switch {
		case e.Kind == history.Invoke && e.Op == history.OpTrigger:
			r.times.callTimes[e.Call] = e.At
		case e.Kind == history.TaskBegin:
			r.times.attemptStarts[attemptName(e.TaskRun, e.Attempt)] = e.At
		case e.Kind == history.FaultBegin && e.Op == allNodesKill:
			r.times.killsOfAllNodes = append(r.times.killsOfAllNodes, e.At)
		case e.Kind == history.Leader:
			r.times.leadershipTimes[e.Term] = append(r.times.leadershipTimes[e.Term], e.At)
		}
	}
	for _, n := range hashes {
		r.times.hashed[n.index] = true
		r.output.AddAt(n.at, history.Event{Kind: history.Hash, Node: n.node, Index: n.index, Hash: formatHash(n.hash)})
	}
}

func attemptName(taskRun string, attempt int32) string { return fmt.Sprint(taskRun, "/", attempt) }

// callTimeOfRun returns the time at which a client made the call that started the run.
func (r *replayer) callTimeOfRun(v state.View, id state.RunID) (since time.Duration, ok bool) {
	run, ok := v.Run(id)
	if !ok {
		return 0, false
	}
	var metadata map[string]any
	_ = json.Unmarshal(run.Metadata, &metadata) // ignore the error, because the metadata may be empty
	call, _ := metadata[callMetadataKey].(string)
	since, ok = r.times.callTimes[call]
	return since, ok
}

// recordExpiry records that a deadline of a task run has expired. The wait for it began at the time since. The checkers
// report a violation if the deadline expired before since plus limit.
func (r *replayer) recordExpiry(t *state.TaskRun, cause string, since, limit time.Duration) {
	r.add(history.Event{
		Kind: history.DeadlineExpired, Run: string(t.Run), TaskRun: string(t.ID), Attempt: t.Attempt, Worker: string(t.Worker), Cause: cause, Since: since, Limit: limit,
	})
}

// recordScheduleTimeout records that no worker was found for a task run in time. The wait began when a client made the
// call that started the run.
func (r *replayer) recordScheduleTimeout(v state.View, t *state.TaskRun) {
	if since, ok := r.callTimeOfRun(v, t.Run); ok {
		r.recordExpiry(t, "schedule timeout", since, scheduleTimeout)
	}
}

// recordExecutionTimeout records that an attempt exceeded its execution timeout. The timeout begins when the worker
// starts the attempt. If the worker has not recorded this start, the time of the call that started the run is used
// instead.
func (r *replayer) recordExecutionTimeout(v state.View, t, old *state.TaskRun) {
	if began, ok := r.times.attemptStarts[attemptName(string(old.ID), old.Attempt)]; ok {
		r.recordExpiry(old, "execution timeout", began, executionTimeout-clockSlack)
	} else if since, ok := r.callTimeOfRun(v, t.Run); ok {
		r.recordExpiry(old, "execution timeout", since, executionTimeout)
	}
}

// recordDeliveryTimeout records that an assignment ended because the worker did not report the start of the task in
// time.
func (r *replayer) recordDeliveryTimeout(old *state.TaskRun) {
	r.recordExpiry(old, check.CauseDelivery, r.output.Since(r.times.assignmentTimes[old.ID]), deliveryTimeout-clockSlack)
}

// recordAttachOrDetach records that a worker has opened or lost its stream to a node.
func (r *replayer) recordAttachOrDetach(w *state.Worker) {
	session := w.Lease.Session
	if w.Lease.State != state.LeaseLive {
		session = "" // the state keeps the id of the ended stream for display
	}
	if r.streams[w.ID] == session {
		return
	}
	r.streams[w.ID] = session
	kind := history.WorkerAttach
	if session == "" {
		kind = history.WorkerDetach
	} else {
		r.times.attachTimes[w.ID] = r.output.Since(r.appliedAt)
	}
	r.add(history.Event{Kind: kind, Worker: string(w.ID), Node: string(w.Lease.Node)})
}

// recordLostLease records that a worker has lost its lease because it was silent. The lab sees no heartbeats, so it checks
// only how long leaders have listened. Unless they continue the clocks of earlier leaders, each must wait for a whole lease.
func (r *replayer) recordLostLease(w *state.Worker, continuesClocks bool) {
	why := w.Lease.Cause
	since, ok := r.leaderSince()
	if !ok || !why.MissedHeartbeats() {
		return
	}
	limit := leaseTTL
	switch {
	case why == cause.NoStream:
		limit = leaseGrace
	case !continuesClocks:
	case why == cause.Silent:
		since = max(r.times.attachTimes[w.ID], r.lastKillOfAllNodes(since))
	case slices.ContainsFunc(w.Lease.Because().Causes, func(c cause.Reason) bool { return c.Code == cause.StreamBroke }):
		limit = leaseGrace
	}
	r.add(history.Event{
		Kind: history.DeadlineExpired, Worker: string(w.ID), Cause: "the loss of a lease after an election (" + why.String() + ")", Since: since, Limit: limit - leaseSlack,
	})
}

// lastKillOfAllNodes returns when all nodes were last killed before the given time, or 0.
func (r *replayer) lastKillOfAllNodes(before time.Duration) (last time.Duration) {
	for _, at := range r.times.killsOfAllNodes {
		if at < before {
			last = max(last, at)
		}
	}
	return last
}

// leaderSince returns the latest time at which the leader started its duties before it wrote the current log entry.
func (r *replayer) leaderSince() (since time.Duration, ok bool) {
	for _, led := range r.times.leadershipTimes[r.term] {
		if led <= r.output.Since(r.appliedAt) && (!ok || led > since) {
			since, ok = led, true
		}
	}
	return since, ok
}
