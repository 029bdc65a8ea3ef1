package state_test

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This test isn't in the package say, whose tests would then compile the package state a second time.
func TestLeaseHasItsReasonInEachStoredForm(t *testing.T) {
	dead := cause.Because(cause.NodeDead, "n1")
	for want, lease := range map[string]state.Lease{
		"":               {},
		"it has drained": {Cause: cause.Drained},
		"the worker has restarted, and its state is gone": {Cause: cause.StateGone, Args: []string{"a", "b"}},
		"as an older version said it":                     {Cause: cause.NodeGone, Reason: "as an older version said it"},
		"node n1 is dead":                                 {Cause: cause.NodeGone, Why: &dead},
	} {
		if got := say.Lease(lease.Because()); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
