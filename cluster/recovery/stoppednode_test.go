package recovery

import (
	"errors"
	"testing"

	"github.com/limpet-dev/limpet/cluster/member"
)

// The longer log may belong to a node that was disconnected, and lack entries that the others have confirmed since
// then. So the term of the newest entry counts more than the length.
func TestNewerLogIsPreferredToLongerLog(t *testing.T) {
	newer, longer := &StoppedNode{Name: "a", Dir: "a", Term: 3, Index: 10}, &StoppedNode{Name: "b", Dir: "b", Term: 2, Index: 99}
	if err := newer.CheckRecovery(t.Context(), longer); err != nil {
		t.Errorf("recover from the newer log: %v", err)
	}
	if err := longer.CheckRecovery(t.Context(), newer); !errors.Is(err, member.ErrRefused) || !errors.Is(err, ErrNewerLog) {
		t.Errorf("recover from the longer log: got %v", err)
	}
	if got := SortByLog([]*StoppedNode{longer, newer}); got[0] != newer {
		t.Errorf("got node %q first, want the one with the newer log", got[0].Name)
	}
}
