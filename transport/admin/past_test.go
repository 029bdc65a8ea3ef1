package admin_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
)

func TestRunInHistoryCanBeRead(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, live := b.startHardRun(t)
		client := b.node.Client(t)
		run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", Input: `{"a":1}`})
		if _, err := b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: string(run)}); err != nil {
			t.Fatal(err)
		}
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
			Settings: &limpetv1.Settings{RetentionAge: 1, ExecutionTimeout: int64(time.Hour)},
		}}})
		b.cluster.Advance(14 * time.Second)
		if _, ok := b.cluster.View().Run(run); !ok {
			t.Fatal("the run left the state within 15 s of its end")
		}
		b.cluster.Advance(2 * time.Second)
		if _, ok := b.cluster.View().Run(run); ok {
			t.Fatal("the finished run is still in the state")
		}
		got, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: string(run)})
		if err != nil || got.GetRun().GetStatus() != "CANCELLED" || got.GetInput() != `{"a":1}` || len(got.GetTasks()) != 1 {
			t.Errorf("got run %v, error %v", got, err)
		}
		waited, err := b.admin.WaitRun(b.ctx, &limpetv1.GetRunRequest{Id: string(run)})
		if err != nil || waited.GetRun().GetStatus() != "CANCELLED" {
			t.Errorf("WaitRun: got %v, error %v", waited, err)
		}
		list, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{})
		if err != nil || len(list.GetRuns()) != 2 || list.GetRuns()[0].GetId() != string(live) || list.GetRuns()[1].GetId() != string(run) {
			t.Errorf("got list %v, error %v", list, err)
		}
		if list, err = b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Limit: 1}); err != nil || len(list.GetRuns()) != 1 || !list.GetMore() {
			t.Errorf("list with limit 1: got %v, error %v", list, err)
		}
		_, err = b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: string(run)})
		if code := status.Code(apierror.Status(err)); code != codes.FailedPrecondition {
			t.Errorf("CancelRun: got %v: %v, want FailedPrecondition", code, err)
		}
	})
}

func TestReplayFromHistoryKeepsIdempotencyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "pay", Idempotency: &compatv1.IdempotencyConfig{Expression: "input.id", TtlMs: time.Hour.Milliseconds()},
			Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "pay", Action: "pay:pay"}},
		})
		order := &limpetv1.TriggerRunRequest{Workflow: "pay", Input: `{"id":"a"}`, Metadata: `{"by":"ada"}`, Priority: 3}
		first, err := b.admin.TriggerRun(b.ctx, order)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: first.GetId()}); err != nil {
			t.Fatal(err)
		}
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
			Settings: &limpetv1.Settings{RetentionAge: 1, ExecutionTimeout: int64(time.Hour)},
		}}})
		b.cluster.Advance(16 * time.Second)
		if _, ok := b.cluster.View().Run(state.RunID(first.GetId())); ok {
			t.Fatal("the run is still in memory")
		}
		if _, err = b.admin.TriggerRun(b.ctx, order); err == nil || !strings.Contains(err.Error(), "limpet run release-key "+first.GetId()) {
			t.Errorf("second run with the same key: got error %v, want a refusal that names the command", err)
		}
		again, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: first.GetId()})
		if err != nil || len(again.GetTaskRuns()) != 1 {
			t.Fatalf("ReplayRun: got %v, error %v", again, err)
		}
		now, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: first.GetId()})
		if err != nil || now.GetRun().GetStatus() != "QUEUED" || now.GetMetadata() != order.GetMetadata() || now.GetIdempotencyKey() != "a" || now.GetKeyUntilMs() == 0 {
			t.Errorf("the replayed run: got %v, error %v", now, err)
		}
		for _, r := range []*limpetv1.ReleaseKeyRequest{{}, {Run: first.GetId(), Key: "a"}, {Key: "b"}, {Run: "x"}} {
			if _, err := b.admin.ReleaseKey(b.ctx, r); err == nil {
				t.Errorf("%v was accepted", r)
			}
		}
		if got, err := b.admin.ReleaseKey(b.ctx, &limpetv1.ReleaseKeyRequest{Run: first.GetId()[:35]}); err != nil || got.GetKey() != "a" || got.GetRun() != first.GetId() {
			t.Errorf("ReleaseKey: got %v, error %v", got, err)
		}
		if _, err = b.admin.TriggerRun(b.ctx, order); err != nil {
			t.Errorf("new run after the key was released: %v", err)
		}
	})
}

func TestReplayFromHistoryKeepsStickyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		limit := &compatv1.Concurrency{Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.chat"}
		client.PutWorkflow(t, workflowWith("say", &compatv1.CreateTaskOpts{Concurrency: []*compatv1.Concurrency{limit}}))
		old := string(client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "say", Input: `{"chat":"a/1"}`}))
		must(t)(b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: old}))
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
			Settings: &limpetv1.Settings{RetentionAge: 1, ExecutionTimeout: int64(time.Hour)},
		}}})
		b.cluster.Advance(16 * time.Second)
		client.PutWorkflow(t, workflowWith("say", &compatv1.CreateTaskOpts{}))
		_, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: old})
		if r, ok := b.cluster.View().Run(state.RunID(old)); !ok || r.Sticky == nil || r.Sticky.ID.Name() != "chat/a/1" {
			t.Errorf("got the run %+v, error %v", r, err)
		}
	})
}
