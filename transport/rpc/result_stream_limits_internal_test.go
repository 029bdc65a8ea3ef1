package rpc

import (
	"errors"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// In an earlier build, there was a limit for each stream, but none for all streams together. One caller could fill the
// memory of a node with invented run ids.
func TestWaiterWithMostRunsIsEvicted(t *testing.T) {
	a := newWaitLimiter(100)
	var ended error
	one := a.addWaiter(func(err error) { t.Errorf("a stream with a fair share was evicted: %v", err) }, fairshare.Group{Key: "tenant"})
	many := a.addWaiter(func(err error) { ended = err }, fairshare.Group{Key: "other tenant"})
	for i := range 80 {
		if err := a.addRun(many); err != nil {
			t.Fatalf("run %d of 100: %v", i, err)
		}
	}
	for range 40 {
		if err := a.addRun(one); err != nil {
			t.Fatal(err)
		}
	}
	if no, ok := apierror.RefusalOf(ended); !ok || no.Code != fsm.CodeExhausted || no.Field != "workflow_run_id" || no.Got != "80 runs" || !strings.Contains(no.Want, "100") || no.Hint == "" {
		t.Errorf("the stream ended with %v, want a refusal of its 80 runs that names the limit", ended)
	}
	if err := a.addRun(many); !errors.Is(err, ended) {
		t.Errorf("an evicted stream can add a run: %v", err)
	}
}

func TestMaxAwaitedRuns(t *testing.T) {
	for memory, want := range map[uint64]int{0: 1_000_000, 1 << 30: 262_144} {
		if got := maxAwaitedRuns(memory); got != want {
			t.Errorf("with %d bytes of memory, got a limit of %d runs, want %d", memory, got, want)
		}
	}
}

func TestRunsPerStreamAreLimited(t *testing.T) {
	s := &resultSubscription{awaitedRuns: map[state.RunID]struct{}{}}
	for i := range maxStreamRuns {
		s.awaitedRuns[state.RunID(itoa(i))] = struct{}{}
	}
	err := s.addRunID("01978f00-0000-7000-8000-000000000001")
	if no, ok := apierror.RefusalOf(err); !ok || no.Code != fsm.CodeExhausted || no.Field != "workflow_run_id" || len(s.awaitedRuns) != maxStreamRuns {
		t.Errorf("adding one more run returned %v, and the stream waits for %d runs", err, len(s.awaitedRuns))
	}
}
