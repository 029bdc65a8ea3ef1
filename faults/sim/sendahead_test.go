package sim_test

import (
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
)

// checkInterruptedWrites fails the test if an operation InterruptWrite of a named scenario has missed its case.
func checkInterruptedWrites(t *testing.T, steps []sim.Step, h history.History) {
	t.Helper()
	for _, s := range steps {
		if s.Operation != sim.InterruptWrite {
			continue
		}
		cause := s.Targets[0]
		at := slices.IndexFunc(h, func(e history.Event) bool { return e.Kind == history.WriteInterrupted && e.Cause == cause })
		if at < 0 {
			t.Errorf("%s: no follower stored an entry during the leader's write", cause)
			continue
		}
		entry, during := h[at], h[at:]
		during = during[:1+slices.IndexFunc(during, func(e history.Event) bool { return e.Kind == history.FaultEnd && e.Cause == string(s.Operation) })]
		next := slices.IndexFunc(during, func(e history.Event) bool { return e.Kind == history.Proposed && e.Term > entry.Term })
		if next < 0 {
			t.Errorf("%s: no new term began during the fault", cause)
			continue
		}
		isKept, mustBeKept := during[next].Index > entry.Index, cause == sim.ByHandOver || cause == sim.ByElection
		if isKept != mustBeKept && cause != sim.ByPowerLossOfAll { // after a power loss of all nodes, any node may win
			t.Errorf("%s: the next leader kept entry %d: %v, want %v", cause, entry.Index, isKept, mustBeKept)
		}
	}
}
