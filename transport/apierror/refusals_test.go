package apierror_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// ResourceExhausted promises that nothing was changed.
func TestOverloadDiffersFromUnknownOutcome(t *testing.T) {
	const what = "start workflow w"
	exhausted := func(names ...string) transporttest.Error {
		return transporttest.Error{Code: codes.ResourceExhausted, Field: "call", Got: what, Names: append(names, apierror.NothingChanged)}
	}
	saturated := &clusterapi.SaturatedError{After: 3 * time.Second}
	for _, c := range []struct {
		err        error
		want       transporttest.Error
		retryAfter time.Duration
	}{
		{clusterapi.ErrOverloaded, exhausted(clusterapi.ErrOverloaded.Error()), 0},
		{saturated, exhausted("3s"), 3 * time.Second},
		{
			&clusterapi.MemoryError{Memory: clusterapi.Memory{Node: "node-2", Limit: 1 << 30, Used: 800 << 20}, After: 2 * time.Second},
			exhausted("node-2", "800.0 MiB", "1.0 GiB", "max-live-bytes"), 2 * time.Second,
		},
		{errors.New("no leader"), transporttest.Unavailable(apierror.ErrUnknownOutcome, what, "no leader"), 0},
	} {
		err := apierror.ProposalError(what, fmt.Errorf("propose: %w", c.err))
		transporttest.WantError(t, err, c.want)
		if got := apierror.RetryAfter(err); got != c.retryAfter {
			t.Errorf("%v: got retry after %v, want %v", c.err, got, c.retryAfter)
		}
		if c.want.Code == codes.ResourceExhausted && transporttest.ErrorInfo(err).GetMetadata()["hint"] == "" {
			t.Errorf("%v: the refusal has no hint", c.err)
		}
	}
	if !errors.Is(saturated, clusterapi.ErrOverloaded) {
		t.Error("SaturatedError doesn't wrap ErrOverloaded")
	}
}
