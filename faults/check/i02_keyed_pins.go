package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// keyedRun is the progress of a run since its start or its latest replay.
type keyedRun struct {
	assignedAt uint64 // index of the log entry with the latest assignment, or 0
	// hasWork is true if a task has completed, or a durable task has started a child run.
	hasWork bool
	// hasOldSteps is true after a replay or a restart, when stored steps may no longer count.
	hasOldSteps bool
	// openReplays counts the replays that may still take effect.
	openReplays int
	// isShared is true for a shared call, which follows a closing key; see [SharedCalls].
	isShared bool
	// isTimerCall is true for the call of a timer, which follows a closing key between its attempts.
	isTimerCall bool
}

func (r *keyedRun) record(e history.Event) {
	switch {
	case e.Kind == history.RunCreated:
		r.isShared = e.Mode == history.SharedMethod
	case e.Kind == history.TimerStarted:
		r.isTimerCall = true
	case e.Kind == history.Ended && (r.isTimerCall || followsFailedLoad(e)):
		r.assignedAt = 0
	case e.Kind == history.Assigned:
		r.assignedAt = e.Index
	case e.Kind == history.Ended && e.Status == history.Completed, e.Kind == history.StepStored && e.From != "" && !r.hasOldSteps:
		r.hasWork = true
	case e.Kind == history.Restarted:
		r.hasWork, r.hasOldSteps = false, true
	case e.Op != history.OpReplay:
	case e.Kind == history.Invoke:
		r.openReplays++
	case e.Kind == history.Refused:
		r.openReplays--
	case e.Kind == history.OK:
		*r = keyedRun{hasOldSteps: true, openReplays: r.openReplays - 1, isShared: r.isShared}
	}
}

// KeyedPins checks a part of the invariants I2 and I3 for runs with a sticky key. Such a run follows its key to another
// worker only before its first assignment under the key's binding, or after its worker was lost. In the second case, a
// HARD run with finished work must end at once, unless its on_lost setting lets it move. A replayed run is like a new one,
// and so is a call after a refused claim or a failed load.
func KeyedPins(h history.History) []Violation {
	f := violationList{invariant: "I2"}
	runs, losses := map[string]keyedRun{}, lossTracker{}
	unboundAt := map[string][]uint64{} // indexes of log entries, by key
	isClosing, outdatedAt := map[string]bool{}, map[string]uint64{}
	var mustEnd []history.Event
	for _, e := range h {
		r := runs[e.Run]
		r.record(e)
		runs[e.Run] = r
		switch {
		case e.Kind == history.Lease:
			losses.record(e)
		case e.Kind == history.KeyUnbound:
			unboundAt[e.Key] = append(unboundAt[e.Key], e.Index)
			if e.Mode == history.OutdatedProcess || e.Mode == history.RefusedClaim {
				outdatedAt[e.Key] = e.Index
			}
		case e.Kind == history.KeyClosing, e.Kind == history.KeyOpened, e.Kind == history.KeyBound:
			isClosing[e.Key] = e.Kind == history.KeyClosing
		case e.Kind != history.Unpinned || e.Cause != history.FollowsKey || r.openReplays > 0 || r.assignedAt == 0:
		case slices.ContainsFunc(unboundAt[e.Key], func(index uint64) bool { return r.assignedAt < index && index < e.Index }):
		case r.isShared && isClosing[e.Key]:
		case !losses.isLost(e) && outdatedAt[e.Key] != e.Index:
			f.add(e, "run %s had started on worker %s, which is not lost, and left it with the key %s", e.Run, e.Worker, e.Key)
		case r.hasWork && e.Strategy == history.Hard && e.Mode != history.OnLost:
			mustEnd = append(mustEnd, e)
		}
	}
	for _, e := range mustEnd {
		if !slices.ContainsFunc(h, func(end history.Event) bool {
			return end.Kind == history.RunFinal && end.Run == e.Run && end.Index == e.Index
		}) {
			f.add(e, "HARD run %s had finished work on worker %s, and left it with the key %s", e.Run, e.Worker, e.Key)
		}
	}
	return f.list
}
