package admin_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Each open dashboard requests the overview every second. The node must not count all objects, or ask the other nodes
// for their status, each time.
func TestOverviewIsCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		synctest.Wait() // wait until the node's server has started
		asked := 0
		s := admin.New(admin.Config{Backend: c.Nodes[0], Hub: c.Nodes[0].Hub, Now: c.Wall, Nodes: func(context.Context) []clusterapi.NodeStatus { asked++; return []clusterapi.NodeStatus{{Name: "n9"}} }})
		ctx := auth.WithClaims(context.Background(), &auth.Claims{Tenant: c.Tenant, Role: auth.RoleAdmin})
		for _, x := range []struct {
			after         time.Duration
			workers, asks int
		}{{0, 0, 1}, {999 * time.Millisecond, 0, 1}, {time.Millisecond, 1, 1}, {999 * time.Millisecond, 1, 1}, {time.Millisecond, 2, 2}} {
			time.Sleep(x.after)
			got, err := s.GetOverview(ctx, &limpetv1.GetOverviewRequest{})
			if err != nil {
				t.Fatal(err)
			}
			workers := 0
			for _, n := range got.GetNodes() {
				workers += len(n.GetWorkers())
			}
			if workers != x.workers || asked != x.asks || got.GetNodes()[len(got.GetNodes())-1].GetName() != "n9" {
				t.Errorf("after another %v: got %d workers and %d requests to the nodes, want %+v", x.after, workers, asked, x)
			}
			if x.after != 999*time.Millisecond {
				c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
					TenantId: string(c.Tenant), WorkerId: uuid.NewString(), Name: "w", Actions: []string{"w:w"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
				}}})
			}
		}
	})
}

// The overview lists the six runs that failed last. Here, the oldest of them move to the history, and a second tenant
// asks for its own overview in between.
func TestOverviewShowsEachNewFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{RetentionAge: int64(150 * time.Second)}}}})
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		stream := client.Listen(t, b.registerWorker(t, "gpu-1"))
		check := func(ctx context.Context, want []string) {
			t.Helper()
			got, err := b.admin.GetOverview(ctx, &limpetv1.GetOverviewRequest{})
			failed := 0
			for _, p := range got.GetRunSeries() {
				failed += int(p.GetFailed())
			}
			if ids := pageOf(got.GetFailures(), (*limpetv1.FailedRun).GetId, false, "").ids; err != nil || !slices.Equal(ids, want[:min(6, len(want))]) || failed != len(want) {
				t.Fatalf("got the failures %q, %d failed runs in the series, and the error %v; want the first of %q", ids, failed, err, want)
			}
		}

		var runs []string
		check(b.ctx, nil)
		for range 8 {
			run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"})
			stream.Failed(t, stream.Next(t), "no paper")
			b.cluster.Advance(time.Minute)
			time.Sleep(2*time.Second - 1)
			check(b.ctx, runs)
			check(other, nil)

			time.Sleep(time.Nanosecond)
			runs = slices.Insert(runs, 0, string(run))
			check(b.ctx, runs)
		}
	})
}
