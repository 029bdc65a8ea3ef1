package scheduler_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// A label that no task asks for puts each worker into a group of its own. That must not change any choice.
func TestUnusedLabelsChangeNoAssignment(t *testing.T) {
	assignments := func(seed uint64, ownLabels bool) string {
		random, s := rand.New(rand.NewPCG(seed, 0)), schedulertest.NewScript(t)
		s.Play("flow plain NONE a\nflow large NONE a*2\nflow pair SOFT a b\nflow chain HARD a b<a")
		for i := range 40 {
			host := 0
			if ownLabels {
				host = i
			}
			s.Play(fmt.Sprintf("worker n%d %d plain large pair chain gpu=g%d host=h%d", i, 1+random.IntN(4), random.IntN(2), host))
		}
		flows, wishes := []string{"plain", "large", "pair", "chain"}, []string{"", "like=gpu:g1:5", "need=gpu:g0"}
		for i := range 90 {
			s.Play(fmt.Sprintf("run r%d %s %s", i, flows[random.IntN(len(flows))], wishes[random.IntN(len(wishes))]))
		}
		return assignments(s)
	}
	for seed := range uint64(20) {
		if got, want := assignments(seed, true), assignments(seed, false); got != want || want == "" {
			t.Errorf("seed %d: workers with labels of their own get\n%s\nwant the same as without them:\n%s", seed, got, want)
		}
	}
}

// No worker has room for both tasks of these runs, so each run looks at all workers, although they are ranked.
func TestSearchesBesideRankingUseSteps(t *testing.T) {
	const workers, steps = 200, 2000
	s := schedulertest.NewScript(t)
	s.Play("flow pair SOFT a b")
	for i := range workers {
		s.Play(fmt.Sprintf("worker n%d 1 pair host=h%d\nrun r%d pair", i, i, i))
	}
	v := s.FSM.View()
	draft := fsm.Fork(v).Draft(state.Stamp{Instant: v.Now()})
	scheduler.DecideWithin(draft, state.Cursor{}, steps)
	if n := draft.Len(); n == 0 || n > steps/workers {
		t.Errorf("%d steps were enough for %d assignments, want 1 to %d", steps, n, steps/workers)
	}
}

// BenchmarkWorkersWithOwnLabels measures the assignment of 256 runs if each worker has a label of its own.
func BenchmarkWorkersWithOwnLabels(b *testing.B) {
	for _, workers := range []int{100, 1000, 10_000} {
		b.Run(fmt.Sprintf("workers=%d", workers), func(b *testing.B) {
			s := schedulertest.NewScript(b)
			s.Play("flow w NONE a")
			for i := range workers {
				s.Play(fmt.Sprintf("worker n%d 10 w host=h%d", i, i))
			}
			for i := range 256 {
				s.Play(fmt.Sprintf("run r%d w", i))
			}
			v := s.FSM.View()
			for b.Loop() {
				draft := fsm.Fork(v).Draft(state.Stamp{Instant: v.Now()})
				for at := scheduler.Decide(draft, state.Cursor{}); draft.Len() < 256; {
					at = scheduler.Decide(draft, at)
				}
			}
		})
	}
}
