package admin_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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

// Two callers wait for the same run, and wait again after each replay. A change of the run must not end their calls,
// and its end must do so at once.
func TestWaitRunReturnsWhenTheRunEnds(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client, token := b.node.Client(t), b.node.Token(t, auth.RoleRead)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:w"}, {ReadableId: "b", Action: "w:w", Parents: []string{"a"}},
		}})
		stream := client.Listen(t, b.registerWorker(t, "gpu-1"))
		run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"})
		for _, want := range []string{"FAILED", "COMPLETED", "COMPLETED"} {
			first, second := b.startWaitRun(t, token, run), b.startWaitRun(t, token, run)
			stream.Completed(t, stream.Next(t), "{}")
			last := stream.Next(t)
			stream.Started(t, last)
			b.cluster.ReloadSnapshot(t)
			first.WantWaiting(t)
			second.WantWaiting(t)

			if want == "FAILED" {
				stream.Failed(t, last, "no paper")
			} else {
				stream.Completed(t, last, "{}")
			}
			for _, call := range []*transporttest.Pending[*limpetv1.GetRunResponse]{first, second} {
				if got, err := call.Now(t); err != nil || got.GetRun().GetStatus() != want {
					t.Fatalf("got %v, %v; want the status %s", got, err, want)
				}
			}
			if _, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: string(run)}); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Calls that wait must hold no permit for expensive work, or they would block all lists.
func TestWaitingCallsHoldNoPermitAndEndWithTheNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		api := limpetv1.NewAdminClient(b.node.Dial(t, b.node.Token(t, auth.RoleRead)))
		wait := func(ctx context.Context) *transporttest.Pending[*limpetv1.GetRunResponse] {
			return transporttest.Start(func() (*limpetv1.GetRunResponse, error) {
				return api.WaitRun(ctx, &limpetv1.GetRunRequest{Id: string(run)})
			})
		}
		var open []*transporttest.Pending[*limpetv1.GetRunResponse]
		for range 65 {
			ctx, cancel := context.WithCancel(t.Context())
			cancelled := wait(ctx)
			open = append(open, wait(t.Context()))
			cancelled.WantWaiting(t)
			cancel()
			_, err := cancelled.Now(t)
			transporttest.WantError(t, err, transporttest.Error{Code: codes.Canceled})
			b.wantNoPermitInUse(t)
		}

		b.node.Hub.Shutdown("the node stops")
		for _, call := range open {
			_, err := call.Now(t)
			transporttest.WantError(t, err, transporttest.Error{Code: codes.Unavailable})
		}
	})
}

func TestCallsWithoutLeaderEndInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		pause := func() (*limpetv1.PauseWorkflowResponse, error) {
			return b.admin.PauseWorkflow(b.ctx, &limpetv1.PauseWorkflowRequest{Workflow: "w"})
		}
		for range 2 {
			b.cluster.SetLeader(false)
			testkit.Takes(t, 0, func() { must(t)(b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: string(run)})) })
			testkit.Takes(t, time.Second, func() {
				if got, err := b.admin.Explain(b.ctx, &limpetv1.ExplainRequest{Id: string(run)}); err != nil || got.GetCurrent() {
					t.Errorf("got %v, %v; want an explanation that may be outdated", got, err)
				}
			})
			testkit.Takes(t, 8*time.Second, func() {
				_, err := pause()
				transporttest.WantError(t, err, transporttest.Error{Code: codes.Unavailable})
			})

			call := transporttest.Start(pause)
			call.WantWaiting(t)
			b.cluster.SetLeader(true)
			must(t)(call.Now(t))
		}
	})
}

func TestWaitRunFindsARunThatMovesToTheHistoryMeanwhile(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		synctest.Wait()
		const beforeWaiting = 2 // the last read of the state before WaitRun watches the run
		b.node.CallBetweenReads(beforeWaiting, func() {
			b.cancelRuns(t, string(run))
			b.cluster.Advance(24 * time.Hour)
		})
		if got, err := b.admin.WaitRun(b.ctx, &limpetv1.GetRunRequest{Id: string(run)}); err != nil || got.GetRun().GetStatus() != "CANCELLED" {
			t.Errorf("got %v, %v; want the cancelled run", got, err)
		}
	})
}
