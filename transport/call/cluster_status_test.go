package call_test

import (
	"context"
	"errors"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// slowStatus is a node whose requests for the status wait for the test. The leader in each answer is the value that the test
// has sent, and the empty name causes an error.
type slowStatus struct {
	clusterapi.Backend
	answers chan state.NodeID
}

var errNoStatus = errors.New("no status")

func (n slowStatus) ClusterStatus(context.Context, clusterapi.StatusDetail) (clusterapi.ClusterStatus, error) {
	if leader := <-n.answers; leader != "" {
		return clusterapi.ClusterStatus{Leader: leader}, nil
	}
	return clusterapi.ClusterStatus{}, errNoStatus
}

func TestCallersShareOnlyStatusesThatAreNewerThanTheirCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		node := slowStatus{answers: make(chan state.NodeID)}
		d := &call.Cluster{Backend: node}
		ask := func(ctx context.Context) *transporttest.Pending[clusterapi.ClusterStatus] {
			return transporttest.Start(func() (clusterapi.ClusterStatus, error) { return d.ClusterStatus(ctx, clusterapi.WithHashes) })
		}
		want := func(p *transporttest.Pending[clusterapi.ClusterStatus], leader state.NodeID, wantErr error) {
			t.Helper()
			if got, err := p.Now(t); got.Leader != leader || !errors.Is(err, wantErr) {
				t.Errorf("got the leader %q and the error %v, want %q and %v", got.Leader, err, leader, wantErr)
			}
		}
		for range 2 {
			ctx, leave := context.WithCancel(t.Context())
			first, second, third, impatient := ask(t.Context()), ask(t.Context()), ask(t.Context()), ask(ctx)
			leave()
			want(impatient, "", context.Canceled)
			node.answers <- "old"
			want(first, "old", nil)
			second.WantWaiting(t)
			node.answers <- "new"
			want(second, "new", nil)
			want(third, "new", nil)

			failing, next := ask(t.Context()), ask(t.Context())
			node.answers <- ""
			want(failing, "", errNoStatus)
			node.answers <- "after the error"
			want(next, "after the error", nil)
		}
	})
}
