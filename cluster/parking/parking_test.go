package parking

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// These tests let one proposal or read of each loop fail. The tests in package cluster have real nodes, where that hardly happens.

// forEachFault runs a test in virtual time, once for each fault.
func forEachFault(t *testing.T, faults []fault, test func(*testNode, fault)) {
	t.Helper()
	for _, f := range faults {
		t.Run(string(f), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startTestNode(t)
				if test(n, f); n.isFaultPending() {
					t.Error("the fault has not happened")
				}
			})
		})
	}
}

func faultsOfLoads() []fault { return []fault{lostProposal, lostResult, refused, failedRead} }

// advanceToFault lets time pass until the fault from failOnce has happened, which must be within limit.
func (n *testNode) advanceToFault(limit time.Duration) {
	n.t.Helper()
	for end := time.Now().Add(limit); n.isFaultPending(); n.advance(tick) {
		if !time.Now().Before(end) {
			n.t.Fatalf("the duty has done nothing for %s", limit)
		}
	}
}

// wantRetry checks that the work is done exactly one pause after a fault, which has just happened. If only the result was lost,
// the work is done already.
func (n *testNode) wantRetry(f fault, pause time.Duration, undone, done counts) {
	n.t.Helper()
	if f == lostResult {
		undone = done
	}
	n.wantAfter(pause-2*tick, undone)
	n.wantAfter(3*tick, done)
}

func TestAwaitedKeysAreLoadedAfterAFault(t *testing.T) {
	forEachFault(t, faultsOfLoads(), func(n *testNode, f fault) {
		n.importKeys("chat", 4, stateKeptFor(0))
		n.failOnce(f)
		n.call("0", "2", "new")
		n.wantRetry(f, retryPause, counts{parked: 4, awaited: 3, calls: 3}, counts{resident: 2, parked: 2, calls: 3})
	})
}

// One command has keys of both classes, so the loader must return to its earlier place in each.
func TestDueKeysAreLoadedAfterAFault(t *testing.T) {
	const delay = 500 * time.Millisecond
	for name, c := range map[string]struct {
		commit func() *limpetv1.Commit
		done   counts
	}{
		"timers with a delay": {func() *limpetv1.Commit { return timerAfter(delay) }, counts{resident: 8, calls: 8}},
		"timers with a date":  {func() *limpetv1.Commit { return timerAt(time.Now().Add(delay)) }, counts{resident: 8, calls: 8}},
		"expiries":            {func() *limpetv1.Commit { return stateKeptFor(delay) }, counts{}},
	} {
		t.Run(name, func(t *testing.T) {
			forEachFault(t, faultsOfLoads(), func(n *testNode, f fault) {
				n.importKeys("chat", 5, c.commit())
				n.importKeys("cart", 3, c.commit())
				n.wantAfter(delay-tick, counts{parked: 8})
				n.failOnce(f)
				n.advanceToFault(2 * tick)
				n.wantRetry(f, retryPause, counts{parked: 8}, c.done)
			})
		})
	}
}

// The keys of a failed command must not keep their places in the window.
func TestWindowIsFilledOnceAfterAFault(t *testing.T) {
	forEachFault(t, faultsOfLoads(), func(n *testNode, f fault) {
		const keys = 3 * minWindow
		n.importKeys("chat", keys, timerAfter(time.Second/2))
		n.advance(time.Second/2 - tick)
		n.failOnce(f)
		n.advanceToFault(2 * tick)
		full := counts{resident: minWindow, parked: keys - minWindow, calls: minWindow}
		n.wantRetry(f, retryPause, counts{parked: keys}, full)
		n.wantAfter(2*time.Second, full)
	})
}

func TestKeysOfADeletedTenantAreDeletedAfterAFault(t *testing.T) {
	forEachFault(t, faultsOfLoads(), func(n *testNode, f fault) {
		operator := n.tenant
		n.tenant = uuid.NewString()
		n.mustApply(&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{TenantId: n.tenant, Name: "shop", Create: true, ActorTenantId: operator}}})
		n.importKeys("chat", 5, stateKeptFor(0))
		n.advance(2 * duePause)
		n.failOnce(f)
		n.mustApply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{TenantId: n.tenant, ActorTenantId: operator}}})
		n.wantRetry(f, retryPause, counts{parked: 5}, counts{})
	})
}

func TestBacklogTimersStartAfterAFault(t *testing.T) {
	forEachFault(t, []fault{lostProposal, lostResult, refused}, func(n *testNode, f fault) {
		const direct, late = 256, 10 // the rules start the first 256 timers themselves
		n.importKeys("chat", direct+late, timerAt(time.Now().Add(time.Second/2)))
		n.loadKeys("chat", direct+late)
		n.wantAfter(time.Second/2-tick, counts{resident: direct + late})
		n.failOnce(f)
		n.advanceToFault(2 * tick)
		n.wantRetry(f, retryPause, counts{resident: direct + late, backlog: late, calls: direct}, counts{resident: direct + late, calls: direct + late})
	})
}

func TestIdleKeysAreParkedByTheNextSearchAfterAFault(t *testing.T) {
	forEachFault(t, []fault{lostProposal, lostResult, refused}, func(n *testNode, f fault) {
		n.advance(minSearchPause / 2)
		n.importKeys("chat", 5, stateKeptFor(0))
		n.loadKeys("chat", 5)
		n.failOnce(f)
		n.wantAfter(testIdleTime, counts{resident: 5})
		n.advanceToFault(minSearchPause)
		n.wantRetry(f, minSearchPause, counts{resident: 5}, counts{parked: 5})
	})
}

func TestDutyWithoutWorkProposesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t)
		n.importKeys("chat", 5, timerAfter(time.Hour))
		n.importKeys("cart", 5, stateKeptFor(time.Hour))
		if n.wantAfter(2*testIdleTime, counts{parked: 10}); n.proposals != 0 {
			t.Errorf("got %d proposals, want none", n.proposals)
		}
	})
}
