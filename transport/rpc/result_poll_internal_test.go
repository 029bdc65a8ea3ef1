package rpc

import (
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

func TestMemoryOfPollHoldsIsBounded(t *testing.T) {
	testkit.Within(t, 3*pollHoldTime, func(t *testing.T) {
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs("user-agent", "grpc-python/1.85.1"))
		ctx = auth.WithClaims(ctx, &auth.Claims{TokenID: "token"})
		view := state.New().View
		var holds pollHolds
		for period := range 3 {
			for i := range maxStartedRuns {
				id := itoa(period*maxStartedRuns + i)
				holds.recordTrigger(ctx, id, id+"-not-polled")
				holds.recordPoll(ctx, view, &state.Run{ID: state.RunID(id), Workflow: state.WorkflowID(id)})
			}
			time.Sleep(pollHoldTime)
		}
		// Half of the recorded runs of two periods remain.
		if runs := len(holds.current) + len(holds.previous); runs != maxStartedRuns {
			t.Errorf("%d runs are recorded, want %d", runs, maxStartedRuns)
		}
		if samples := len(holds.samples); samples == 0 || samples > maxSampledWorkflows {
			t.Errorf("%d workflows have samples, want 1 to %d", samples, maxSampledWorkflows)
		}
	})
}
