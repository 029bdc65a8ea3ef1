package taskevent

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/cause"
)

func TestRefusedClaimsAreNoRestarts(t *testing.T) {
	events := List{
		{Kind: Reassigned, Cause: cause.NoRoom},
		{Kind: Reassigned, Cause: cause.LeaseLost, Attempt: 1},
		{Kind: Reassigned, Cause: cause.NoRoom, Attempt: 2},
		{Kind: Reassigned, Cause: cause.NoRoom, Attempt: 3},
		{Kind: Omitted, Count: 4, Attempt: 4},
	}
	for attempts, want := range map[[2]int32]bool{{0, 0}: false, {0, 1}: false, {0, 2}: true, {1, 4}: true, {2, 4}: false, {2, 5}: true} {
		if got := events.HasRestart(attempts[0], attempts[1]); got != want {
			t.Errorf("HasRestart(%d, %d) = %t, want %t", attempts[0], attempts[1], got, want)
		}
	}
}
