package check

import "github.com/limpet-dev/limpet/faults/history"

// ClearedPins checks a part of the invariants I2 and I3 (runs stay on their workers): a pin is only cleared for a valid
// reason. An operator may release a pin at any time. A replay may clear a pin only if the worker has lost its lease.
// The run's on_lost setting may also clear a pin if the worker is draining or can't execute the rest of the run.
// [KeyedPins] checks runs with a sticky key.
func ClearedPins(h history.History) []Violation {
	f := violationList{invariant: "I2"}
	leases := map[string]history.Event{}
	for _, e := range h {
		switch {
		case e.Kind == history.Lease:
			leases[e.Worker] = e
		case e.Kind != history.Unpinned || e.Cause == "" || e.Cause == history.OpRelease || e.Key != "":
		default:
			l, known := leases[e.Worker]
			lost := !known || l.Status == history.LeaseLost
			hasNoReason := l.Mode != history.ModeDraining && e.Detail == ""
			if !lost && (e.Cause == history.OpReplay || hasNoReason) {
				f.add(e, "the pin of run %s to worker %s, whose lease was %s, was cleared by %s", e.Run, e.Worker, l.Status, e.Cause)
			}
		}
	}
	return f.list
}
