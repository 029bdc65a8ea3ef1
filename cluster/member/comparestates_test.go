package member

import (
	"fmt"
	"testing"
	"testing/synctest"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestCompareStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		own := nodes[0].state()
		equal := &limpetv1.NodeStatusAnswer{Instant: int64(own.Now()), StateHash: fmt.Sprintf("%016x", own.Hash())}
		different := &limpetv1.NodeStatusAnswer{Instant: int64(own.Now()), StateHash: "other"}
		ahead := &limpetv1.NodeStatusAnswer{Instant: int64(own.Now()) + 1, StateHash: "other"}
		for name, c := range map[string]struct {
			second, third *limpetv1.NodeStatusAnswer
			want          Comparison
		}{
			"equal hashes":                       {equal, equal, AllEqual},
			"the last node differs":              {equal, different, SomeDiffer},
			"a node is ahead":                    {ahead, equal, NotCompared},
			"a node is ahead, and another wrong": {ahead, different, SomeDiffer},
		} {
			nodes[1].fixedStatus.Store(c.second)
			nodes[2].fixedStatus.Store(c.third)
			testkit.Takes(t, 0, func() {
				if got := nodes[0].CompareStates(t.Context()); got != c.want {
					t.Errorf("%s: got %d, want %d", name, got, c.want)
				}
			})
		}
		nodes[1].fixedStatus.Store(equal)
		nodes[2].hashesSlowly.Store(true)
		testkit.Takes(t, CompareTimeout(nodes[0].cfg.View()), func() {
			if got := nodes[0].CompareStates(t.Context()); got != NotCompared {
				t.Errorf("without an answer: got %d, want NotCompared", got)
			}
		})
	})
}
