package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// Values of Cause in a Pinned event.
const (
	causeRepinned = "pinned anew"
	causeOperator = "moved by an operator"
)

// HardPins checks invariant I2: a HARD run executes on one worker. It may continue on another worker only after a
// client released, moved or replayed the run, or after on_lost=repin or on_lost=restart cleared its pin. A run may also
// follow its sticky key; see [KeyedPins]. The worker of a pin must not change without one of these reasons. This worker
// must have registered all actions that the run still needs.
func HardPins(h history.History) []Violation {
	f := violationList{invariant: "I2"}
	type run struct {
		pin     string
		workers []string
		allowed int
	}
	runs := map[string]*run{}
	of := func(id string) *run {
		if runs[id] == nil {
			runs[id] = &run{allowed: 1}
		}
		return runs[id]
	}
	for _, e := range h {
		switch {
		case e.Kind == history.Invoke && (e.Op == history.OpRelease || e.Op == history.OpMove || e.Op == history.OpReplay):
			of(e.Run).allowed++
		case e.Kind == history.Pinned && e.Strategy == history.Hard:
			r := of(e.Run)
			if r.pin != "" && r.pin != e.Worker && e.Cause != causeOperator {
				f.add(e, "the HARD pin of run %s went from worker %s to %s: %s", e.Run, r.pin, e.Worker, e.Cause)
			}
			if e.Detail != "" {
				f.add(e, "HARD run %s was pinned to worker %s, which has not registered %s", e.Run, e.Worker, e.Detail)
			}
			r.pin = e.Worker
		case e.Kind == history.Unpinned:
			if of(e.Run).pin = ""; e.Cause == history.OnLost || e.Cause == history.FollowsKey {
				of(e.Run).allowed++
			}
		case e.Kind == history.TaskBegin && e.Strategy == history.Hard:
			r := of(e.Run)
			if slices.Contains(r.workers, e.Worker) {
				continue
			}
			r.workers = append(r.workers, e.Worker)
			if len(r.workers) > r.allowed {
				f.add(e, "HARD run %s executed on the workers %v, with %d releases, moves and replays", e.Run, r.workers, r.allowed-1)
			}
		}
	}
	return f.list
}
