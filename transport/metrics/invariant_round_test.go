package metrics

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

func TestInvariantChecksRestUntilStateChanges(t *testing.T) {
	var round invariantRound
	for i, c := range []struct {
		counts state.Counts
		want   int
	}{
		{state.Counts{}, 2},
		{state.Counts{TaskRuns: 50 * invariantCheckBatch}, 52},
		{state.Counts{Workers: 5*invariantCheckBatch + 1}, 7},
	} {
		checks := 0
		for range 100 {
			if round.takeCheck(state.Stamp{Instant: state.Instant(i)}, c.counts) {
				checks++
			}
		}
		if checks != c.want {
			t.Errorf("state %d was checked %d times, want %d", i, checks, c.want)
		}
	}
}
