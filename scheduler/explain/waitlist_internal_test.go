package explain

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// The order of the groups must not depend on the order in which they were found.
func TestOrderOfWaitingGroups(t *testing.T) {
	unqueued := waitGroup{waitGroupKey: waitGroupKey{code: "A"}, taskRunCount: 5}
	large := waitGroup{waitGroupKey: waitGroupKey{code: "B"}, taskRunCount: 5, longestWait: time.Second}
	small := waitGroup{waitGroupKey: waitGroupKey{code: "C"}, taskRunCount: 3, longestWait: time.Second}
	for _, found := range [][]waitGroup{
		{unqueued, large, small}, {unqueued, small, large}, {large, unqueued, small}, {large, small, unqueued}, {small, unqueued, large}, {small, large, unqueued},
	} {
		l := newWaitlist(state.New().View, "", "", 0)
		for i := range found {
			l.groups = append(l.groups, &found[i])
		}
		var got []string
		for _, g := range l.response(0).GetGroups() {
			got = append(got, g.GetCode())
		}
		if want := []string{"B", "C", "A"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q: groups without queued task runs are last, and larger groups are first", got, want)
		}
	}
}
