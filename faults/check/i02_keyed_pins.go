package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// KeyedPins checks a part of the invariants I2 and I3 for runs with a sticky key. Such a run follows its key to another
// worker only before its first assignment under the key's binding, or after its worker was lost. In the second case, a
// HARD run with a completed task must end at once, unless its on_lost setting lets it move. A replayed run may always
// follow its key.
func KeyedPins(h history.History) []Violation {
	f := violationList{invariant: "I2"}
	completed, replayed, losses := map[string]bool{}, map[string]bool{}, lossTracker{}
	assignedAt, unboundAt := map[string]uint64{}, map[string][]uint64{} // indexes of log entries, by run and by key
	var mustEnd []history.Event
	hasStarted := func(e history.Event) bool {
		since, ok := assignedAt[e.Run]
		return ok && !slices.ContainsFunc(unboundAt[e.Key], func(index uint64) bool { return since < index && index < e.Index })
	}
	for _, e := range h {
		switch {
		case e.Kind == history.Lease:
			losses.record(e)
		case e.Kind == history.KeyUnbound:
			unboundAt[e.Key] = append(unboundAt[e.Key], e.Index)
		case e.Kind == history.Assigned:
			assignedAt[e.Run] = e.Index
		case e.Kind == history.Ended && e.Status == history.Completed:
			completed[e.Run] = true
		case e.Kind == history.Invoke && e.Op == history.OpReplay:
			replayed[e.Run] = true
		case e.Kind != history.Unpinned || e.Cause != history.FollowsKey || replayed[e.Run] || !hasStarted(e):
		case !losses.isLost(e):
			f.add(e, "run %s had started on worker %s, which is not lost, and left it with the key %s", e.Run, e.Worker, e.Key)
		case completed[e.Run] && e.Strategy == history.Hard && e.Mode != history.OnLost:
			mustEnd = append(mustEnd, e)
		}
	}
	for _, e := range mustEnd {
		if !slices.ContainsFunc(h, func(end history.Event) bool {
			return end.Kind == history.RunFinal && end.Run == e.Run && end.Index == e.Index
		}) {
			f.add(e, "HARD run %s had completed a task on worker %s, and left it with the key %s", e.Run, e.Worker, e.Key)
		}
	}
	return f.list
}
