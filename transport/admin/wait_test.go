package admin_test

import (
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// WaitRun can take hours, but the token is verified when the call begins. If the token is revoked in the meantime, the
// caller must not get the run. The node checks the tokens of waiting calls every second.
func TestRevokedTokenEndsWaitingCall(t *testing.T) {
	for name, c := range map[string]struct {
		ends  bool
		limit time.Duration
	}{"the run continues": {false, time.Second}, "the run ends immediately": {true, 0}} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, c.limit, func(t *testing.T) {
				b := newTestCluster(t)
				_, run := b.startHardRun(t)
				token := b.node.Token(t, auth.RoleRead)
				claims, err := b.node.Verifier.Verify(token)
				if err != nil {
					t.Fatal(err)
				}
				call := b.startWaitRun(t, token, run)
				call.WantWaiting(t)

				b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: string(b.cluster.Tenant), TokenId: claims.TokenID}}})
				if c.ends {
					b.cancelRuns(t, string(run))
				}
				_, err = call.Wait()
				transporttest.WantError(t, err, transporttest.Error{Code: codes.Unauthenticated, Names: []string{claims.TokenID}})
			})
		})
	}
}

// startWaitRun calls WaitRun over gRPC in the background.
func (b *testCluster) startWaitRun(t *testing.T, token string, run state.RunID) *transporttest.Pending[*limpetv1.GetRunResponse] {
	t.Helper()
	api, ctx := limpetv1.NewAdminClient(b.node.Dial(t, token)), transporttest.Context(t)
	return transporttest.Start(func() (*limpetv1.GetRunResponse, error) {
		return api.WaitRun(ctx, &limpetv1.GetRunRequest{Id: string(run)})
	})
}

func (b *testCluster) cancelRuns(t *testing.T, ids ...string) {
	t.Helper()
	b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(b.cluster.Tenant), Ids: ids}}})
}

func TestListsWaitUntilNodeHasCaughtUp(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now}))
		}})
		n := c.Nodes[0]
		api := limpetv1.NewAdminClient(n.Dial(t, n.Token(t, auth.RoleAdmin)))
		if _, err := api.GetClusterStatus(t.Context(), &limpetv1.GetClusterStatusRequest{}); err != nil || n.CatchUpWaits.Load() != 0 {
			t.Fatalf("GetClusterStatus: got error %v, and %d calls have waited; want 0", err, n.CatchUpWaits.Load())
		}
		if _, err := api.ListRuns(t.Context(), &limpetv1.ListRunsRequest{}); err != nil || n.CatchUpWaits.Load() != 1 {
			t.Fatalf("ListRuns: got error %v, and %d calls have waited; want 1", err, n.CatchUpWaits.Load())
		}
	})
}
