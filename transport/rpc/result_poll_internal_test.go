package rpc

import (
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

func TestMemoryOfPollDelaysIsBounded(t *testing.T) {
	testkit.Within(t, 3*maxPollDelay, func(t *testing.T) {
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("user-agent", "grpc-python/1.85.1"))
		ctx = auth.WithClaims(ctx, &auth.Claims{TokenID: "token"})
		view := state.New().View
		var delays pollDelays
		for period := range 3 {
			for i := range maxStartedRuns {
				id := itoa(period*maxStartedRuns + i)
				delays.recordTrigger(ctx, id, id+"-not-polled")
				delays.recordPoll(ctx, view, &state.Run{ID: state.RunID(id), Workflow: state.WorkflowID(id)})
			}
			time.Sleep(maxPollDelay)
		}
		// Half of the recorded runs of two periods remain.
		if runs := len(delays.current) + len(delays.previous); runs != maxStartedRuns {
			t.Errorf("%d runs are recorded, want %d", runs, maxStartedRuns)
		}
		if samples := len(delays.samples); samples == 0 || samples > maxSampledWorkflows {
			t.Errorf("%d workflows have samples, want 1 to %d", samples, maxSampledWorkflows)
		}
	})
}
