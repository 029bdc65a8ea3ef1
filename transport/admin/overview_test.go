package admin_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestOverviewCountsObjectsOfTenant(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, run := b.startHardRun(t)
		got, err := b.admin.GetOverview(b.ctx, &limpetv1.GetOverviewRequest{})
		if err != nil {
			t.Fatal(err)
		}
		n := got.GetNodes()[0]
		if len(got.GetNodes()) != 1 || n.GetState() != "leader" || len(n.GetWorkers()) != 1 || n.GetWorkers()[0].GetId() != string(id) || n.GetWorkers()[0].GetPins() != 1 {
			t.Errorf("got nodes %v", got.GetNodes())
		}
		counts := map[string]int64{}
		for _, c := range got.GetRuns() {
			counts[c.GetStatus()] = c.GetCount()
		}
		if counts["RUNNING"] != 1 || counts["QUEUED"] != 0 || got.GetSlotsUsed() != 1 || got.GetSlotsTotal() != 2 {
			t.Errorf("got runs %v, and %d of %d slots in use", counts, got.GetSlotsUsed(), got.GetSlotsTotal())
		}
		if p := got.GetPins(); len(p) != 1 || p[0].GetStrategy() != "HARD" || p[0].GetState() != "live" || p[0].GetCount() != 1 {
			t.Errorf("got pins %v", p)
		}
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		got, err = b.admin.GetOverview(other, &limpetv1.GetOverviewRequest{})
		if err != nil || len(got.GetNodes())+len(got.GetPins())+len(got.GetSeries()) != 0 || got.GetSlotsTotal() != 0 {
			t.Errorf("another tenant: got %v, error %v; want an empty overview", got, err)
		}
		if _, err := b.admin.ListLogs(other, &limpetv1.ListLogsRequest{Run: string(run)}); err == nil {
			t.Error("another tenant can read the log")
		}
	})
}

// startRuns creates runs of a workflow that has no workers, and returns their ids, newest first.
func (b *testCluster) startRuns(t *testing.T, workflow string, number int, metadata string) []string {
	t.Helper()
	var runs []*limpetv1.RunSpec
	var ids []string
	for range number {
		id, err := uuid.NewV7()
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id.String())
		runs = append(runs, &limpetv1.RunSpec{RunId: id.String(), Workflow: workflow, Metadata: []byte(metadata)})
	}
	if res := b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(b.cluster.Tenant), Runs: runs}}}); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	slices.Reverse(ids)
	return ids
}

func TestListRunsContinuesAtCursor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "x", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "x", Action: "x:x"}}})
		old := b.startRuns(t, "w", 7, `{"user":"7","n":3}`)
		b.startRuns(t, "x", 5, "")
		b.cluster.Advance(time.Hour)
		young := b.startRuns(t, "w", 4, `{"user":"8"}`)
		list := func(r *limpetv1.ListRunsRequest) (out []string) {
			for pages := 0; ; pages++ {
				got, err := b.admin.ListRuns(b.ctx, r)
				if err != nil || pages > 20 || got.GetMore() != (got.GetNext() != "") {
					t.Fatalf("%v: %v, %v", r, got, err)
				}
				for _, run := range got.GetRuns() {
					out = append(out, run.GetId())
				}
				if r.Cursor = got.GetNext(); !got.GetMore() {
					return out
				}
			}
		}
		for _, c := range []struct {
			name string
			r    *limpetv1.ListRunsRequest
			want []string
		}{
			{"of a workflow", &limpetv1.ListRunsRequest{Workflow: "W", Limit: 3}, slices.Concat(young, old)},
			{"by metadata", &limpetv1.ListRunsRequest{Metadata: "user=7", Limit: 2}, old},
			{"by a number", &limpetv1.ListRunsRequest{Metadata: "n=3", Limit: 50}, old},
			{"since", &limpetv1.ListRunsRequest{SinceSeconds: 60, Limit: 1}, young},
			{"by id", &limpetv1.ListRunsRequest{IdPrefix: strings.ToUpper(old[3])}, old[3:4]},
			{"by state", &limpetv1.ListRunsRequest{Status: "completed"}, nil},
		} {
			if got := list(c.r); !slices.Equal(got, c.want) {
				t.Errorf("%s: %v, want %v", c.name, got, c.want)
			}
		}
		for _, r := range []*limpetv1.ListRunsRequest{{Cursor: "-"}, {Cursor: "x.y"}, {Metadata: "user"}, {Metadata: "=7"}, {SinceSeconds: -1}} {
			if _, err := b.admin.ListRuns(b.ctx, r); err == nil {
				t.Errorf("%v was accepted", r)
			}
		}
	})
}

// If runs have large metadata, a page contains fewer of them, because one call can search only a limited amount of
// metadata. In an earlier build, the limit ignored the size of the metadata.
func TestListRunsLimitsMetadataPerPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		const size, most = 4 << 20, 60 << 20
		want := b.startRuns(t, "w", 20, `{"text":"`+strings.Repeat("x", size)+`","user":"7"}`)
		r := &limpetv1.ListRunsRequest{Metadata: "user=7", Limit: 50}
		var got []string
		for more := true; more; more = r.GetCursor() != "" {
			page, err := b.admin.ListRuns(b.ctx, r)
			if err != nil || len(page.GetRuns()) == 0 || len(page.GetRuns())*size > most {
				t.Fatalf("got a page with %d runs, error %v; want some of the runs, but not all", len(page.GetRuns()), err)
			}
			for _, run := range page.GetRuns() {
				got = append(got, run.GetId())
			}
			r.Cursor = page.GetNext()
		}
		if !slices.Equal(got, want) {
			t.Errorf("got runs %v, want %v", got, want)
		}
		gone, hangUp := context.WithCancel(b.ctx)
		hangUp()
		if _, err := b.admin.ListRuns(gone, r); !errors.Is(err, context.Canceled) {
			t.Errorf("got error %v after the caller has gone, want context.Canceled", err)
		}
	})
}

// Runs in the history have another order than runs in memory, and a page may end within the history.
func TestListRunsContinuesInHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		stream := client.Listen(t, b.registerWorker(t, "one"))
		want := map[string]bool{}
		for range 5 {
			want[string(client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"}))] = true
			stream.Completed(t, stream.Next(t), "{}")
		}
		b.cluster.Advance(24 * time.Hour)
		want[string(client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"}))] = true
		next := ""
		for range 10 {
			got, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Limit: 2, Cursor: next})
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range got.GetRuns() {
				if !want[r.GetId()] {
					t.Errorf("run %s is listed twice or unknown", r.GetId())
				}
				delete(want, r.GetId())
			}
			if next = got.GetNext(); next == "" {
				break
			}
		}
		if len(want) > 0 {
			t.Errorf("these runs are not listed: %v", want)
		}
	})
}

func TestListWorkersAndPinsContinueAtCursor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Sticky: compatv1.StickyStrategy_SOFT.Enum(), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		for i := range 7 {
			id := string(client.Register(t, &compat.WorkerRegisterRequest{WorkerName: fmt.Sprint("gpu-", i), Actions: []string{"w:w"}}))
			for range 3 {
				client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", DesiredWorkerId: &id})
			}
		}
		workers, pins := map[string]bool{}, map[string]bool{}
		r := &limpetv1.ListWorkersRequest{Limit: 3, Name: "GPU", State: "suspect"}
		for range 3 {
			got, err := b.admin.ListWorkers(b.ctx, r)
			if err != nil {
				t.Fatal(err)
			}
			for _, w := range got.GetWorkers() {
				workers[w.GetId()] = true
			}
			r.Cursor = got.GetNext()
		}
		p := &limpetv1.ListPinsRequest{Limit: 10, Strategy: "soft"}
		for range 3 {
			got, err := b.admin.ListPins(b.ctx, p)
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range got.GetPins() {
				pins[x.GetRunId()] = true
			}
			p.Cursor = got.GetNext()
		}
		if len(workers) != 7 || r.GetCursor() != "" || len(pins) != 21 || p.GetCursor() != "" {
			t.Errorf("got %d workers and %d pins, then cursors %q and %q; want 7, 21 and no cursors", len(workers), len(pins), r.GetCursor(), p.GetCursor())
		}
		one, err := b.admin.ListPins(b.ctx, &limpetv1.ListPinsRequest{Worker: "gpu-3"})
		if err != nil || len(one.GetPins()) != 3 {
			t.Errorf("pins of one worker: got %v, error %v; want 3 pins", one, err)
		}
		if got, err := b.admin.ListWorkers(b.ctx, &limpetv1.ListWorkersRequest{State: "live"}); err != nil || len(got.GetWorkers()) != 0 {
			t.Errorf("live workers: got %v, error %v; want none", got, err)
		}
		_, err = b.admin.ListWorkers(b.ctx, &limpetv1.ListWorkersRequest{State: "x"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "state", "x", "draining"))
		_, err = b.admin.ListPins(b.ctx, &limpetv1.ListPinsRequest{Cursor: "x"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "cursor", "x", "next"))
	})
}

func TestStateLostSelectsAllWorkersWithoutALease(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		b.cluster.LoseLease(t, client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "crashed", Actions: []string{"w:w"}}), "silent")
		id := client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "stopped", Actions: []string{"w:w"}})
		if _, err := client.Dispatcher.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: string(id)}); err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string][]string{"lost": {"crashed", "stopped"}, "stopped": {"stopped"}, "failed": {"crashed"}, "drained": nil} {
			res, err := b.admin.ListWorkers(b.ctx, &limpetv1.ListWorkersRequest{State: name})
			var got []string
			for _, w := range res.GetWorkers() {
				got = append(got, w.GetName())
			}
			if slices.Sort(got); err != nil || !slices.Equal(got, want) {
				t.Errorf("the state %s selects %q (%v), want %q", name, got, err, want)
			}
		}
	})
}

func TestRunHasGraphChildrenAndLog(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:w", Retries: 2}, {ReadableId: "b", Action: "w:w", Parents: []string{"a"}},
		}})
		stream := client.Listen(t, b.registerWorker(t, "one"))
		run := string(client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"}))
		first := stream.Next(t)
		for _, text := range []string{"one", "two", "three"} {
			if _, err := client.Events.PutLog(t.Context(), &compat.PutLogRequest{TaskRunExternalId: first.GetTaskRunExternalId(), Message: text, CreatedAt: nil}); err != nil {
				t.Fatal(err)
			}
		}
		parent := first.GetTaskRunExternalId()
		client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", ParentId: &run, ParentTaskRunExternalId: &parent, ChildIndex: new(int32(0))})
		got, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: run})
		if err != nil {
			t.Fatal(err)
		}
		a, z := got.GetTasks()[0], got.GetTasks()[1]
		if a.GetRetries() != 2 || len(a.GetParents()) != 0 || len(z.GetParents()) != 1 || z.GetParents()[0] != a.GetId() || len(a.GetChildren()) != 1 {
			t.Errorf("got tasks %v", got.GetTasks())
		}
		children, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Parent: run})
		if err != nil || len(children.GetRuns()) != 1 || children.GetRuns()[0].GetId() != a.GetChildren()[0].GetId() {
			t.Errorf("got children %v, error %v", children, err)
		}
		for _, id := range []string{run, parent, run[:30]} {
			log, err := b.admin.ListLogs(b.ctx, &limpetv1.ListLogsRequest{Run: id, Limit: 2})
			if err != nil || !log.GetMore() || len(log.GetLines()) != 2 || log.GetLines()[1].GetMessage() != "three" || log.GetLines()[0].GetTask() != "a" {
				t.Fatalf("log of %s: got %v, error %v", id, log, err)
			}
			if log, err = b.admin.ListLogs(b.ctx, &limpetv1.ListLogsRequest{Run: id, After: log.GetLines()[0].GetSeq()}); err != nil || len(log.GetLines()) != 1 {
				t.Errorf("rest of the log: got %v, error %v", log, err)
			}
		}
	})
}

// All dashboards share the status of the nodes. They must get it even if the dashboard that requested it has been
// closed.
func TestClosedDashboardDoesntCancelNodeStatus(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		s := admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: b.cluster.Wall, Nodes: func(ctx context.Context) []clusterapi.NodeStatus {
			if ctx.Err() != nil {
				return nil
			}
			return []clusterapi.NodeStatus{{Name: "n1", State: "leader"}}
		}})
		closed, cancel := context.WithCancel(b.ctx)
		cancel()
		for _, ctx := range []context.Context{closed, b.ctx} {
			if got, err := s.GetOverview(ctx, &limpetv1.GetOverviewRequest{}); err != nil || len(got.GetNodes()) != 1 {
				t.Errorf("got nodes %v, error %v", got.GetNodes(), err)
			}
		}
	})
}

func TestListsHaveMaximumLength(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		for range 11 {
			b.startRuns(t, "w", 1000, "")
		}
		got, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Limit: math.MaxInt32})
		if err != nil || len(got.GetRuns()) != 10_000 || !got.GetMore() {
			t.Errorf("got %d runs, more = %v, error %v; want 10000 runs and more", len(got.GetRuns()), got.GetMore(), err)
		}
	})
}

// Operators look at nodes and workers first. Busy workers and nodes with problems must be visible.
func TestOverviewListsBusyWorkersFirst(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		client := b.node.Client(t)
		busy := b.registerWorker(t, "z-busy")
		client.Listen(t, busy)
		b.startPinnedRuns(t, b.cluster.Tenant, "hard", string(busy))
		b.startPinnedRuns(t, b.cluster.Tenant, "soft", string(busy))
		for i := range 25 {
			client.Listen(t, b.registerWorker(t, fmt.Sprintf("idle-%02d", i)))
		}
		away := b.registerWorkers(t, b.cluster.Tenant, "away", 1)[0]
		b.startPinnedRuns(t, b.cluster.Tenant, "hard", away)
		s := admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: b.cluster.Wall, Nodes: func(context.Context) []clusterapi.NodeStatus {
			return []clusterapi.NodeStatus{
				{Name: "n9", State: "joining", Error: "slow"},
				{Name: "n1", State: "leader", Voter: true, Term: 2, Seq: 3, HTTPAddr: "http:4", Version: "v5", Since: 6 * time.Second},
			}
		}})
		got, err := s.GetOverview(b.ctx, &limpetv1.GetOverviewRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var n1 *limpetv1.NodeOverview
		for _, n := range got.GetNodes() {
			if n.GetName() == "n1" {
				n1 = n
			}
		}
		if len(n1.GetWorkers()) != 24 {
			t.Fatalf("got workers %v, want 24", n1.GetWorkers())
		}
		wantMessage(t, "the first worker", n1.GetWorkers()[0], &limpetv1.DockedWorker{Id: string(busy), Name: "z-busy", Lease: "live", Mode: "active", Used: 2, Total: 2, Pins: 2})
		if w := n1.GetWorkers(); w[1].GetName() != "idle-00" || w[23].GetName() != "idle-22" {
			t.Errorf("got workers %s to %s after the first, want idle-00 to idle-22", w[1].GetName(), w[23].GetName())
		}
		n1.Workers, got.RunSeries = nil, nil
		wantMessage(t, "the overview", got, &limpetv1.GetOverviewResponse{
			Runs: []*limpetv1.RunCount{{Status: "QUEUED", Count: 3}, {Status: "RUNNING"}, {Status: "COMPLETED"}, {Status: "FAILED"}, {Status: "CANCELLED"}},
			Pins: []*limpetv1.PinCount{{Strategy: "HARD", State: "live", Count: 1}, {Strategy: "HARD", State: "suspect", Count: 1}, {Strategy: "SOFT", State: "live", Count: 1}},
			Nodes: []*limpetv1.NodeOverview{
				{Voter: true, Workers: []*limpetv1.DockedWorker{{Id: away, Name: "away", Lease: "suspect", Mode: "active", Total: 10, Pins: 1}}},
				{Name: "n1", State: "leader", Voter: true, Term: 2, Seq: 3, Http: "http:4", Version: "v5", UptimeSeconds: 6, MoreWorkers: 2},
				{Name: "n9", State: "joining", Error: "slow"},
			},
			SlotsUsed: 2, SlotsTotal: 52,
		})
	})
}
