package admin_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestExplainFindsObjects(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Sticky: compatv1.StickyStrategy_SOFT.Enum(), Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "first", Action: "w:w"}, {ReadableId: "second", Action: "w:w"},
		}})
		worker := string(b.registerWorker(t, "gpu-1"))
		run := b.startPinnedRuns(t, b.cluster.Tenant, "w", worker)[0]
		free := b.startPinnedRuns(t, b.cluster.Tenant, "w", "")[0]
		r, _ := b.cluster.View().Run(state.RunID(run))
		second := string(r.Tasks[1])
		for _, c := range []struct{ id, kind, isKind, isID string }{
			{run, "", "run", run},
			{run[:35], "", "run", run},
			{run, "run", "run", run},
			{run, "pin", "pin", run},
			{run + "/Second", "", "task", second},
			{run[:35] + "/second", "task", "task", second},
			{second, "", "task", second},
			{second[:35], "task", "task", second},
			{worker, "", "worker", worker},
			{"gpu-1", "worker", "worker", worker},
			{"n1", "", "node", "n1"},
			{"n1", "node", "node", "n1"},
		} {
			got, err := b.admin.Explain(b.ctx, &limpetv1.ExplainRequest{Id: c.id, Kind: c.kind})
			if err != nil || got.GetKind() != c.isKind || got.GetId() != c.isID {
				t.Errorf("id %q, kind %q: got %s %q, error %v; want %s %q", c.id, c.kind, got.GetKind(), got.GetId(), err, c.isKind, c.isID)
			}
		}
		for _, c := range []struct {
			id, kind string
			want     transporttest.Error
		}{
			{"", "", refusal(codes.InvalidArgument, "id", "")},
			{run, "plan", refusal(codes.InvalidArgument, "kind", "plan", "run, task, pin, worker, node")},
			{free, "pin", refusal(codes.NotFound, "id", free, "limpet pin list")},
			{"chat/17", "", refusal(codes.NotFound, "id", "chat/17", "limpet key list")},
			{run + "/second", "key", refusal(codes.NotFound, "id", run+"/second")},
			{"chat", "key", refusal(codes.InvalidArgument, "id", "chat")},
			{run + "/third", "", refusal(codes.NotFound, "id", run+"/third", "first, second")},
			{run + "/second", "run", refusal(codes.NotFound, "id", run+"/second")},
			{run, "worker", refusal(codes.NotFound, "id", run)},
			{worker, "node", refusal(codes.NotFound, "id", worker)},
			{"gpu-1", "run", refusal(codes.NotFound, "id", "gpu-1")},
			{"n9", "", refusal(codes.NotFound, "id", "n9", "run, task, pin, worker, node")},
		} {
			_, err := b.admin.Explain(b.ctx, &limpetv1.ExplainRequest{Id: c.id, Kind: c.kind})
			transporttest.WantError(t, err, c.want)
		}
	})
}

// A planned run passes the same checks as a real one, so the same requests must be refused with the same errors.
func TestPlanRunErrorsMatchTriggerRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startHardRun(t)
		client := b.node.Client(t)
		task := []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:w"}}
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "free", Tasks: task})
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "pay", Tasks: task, Idempotency: &compatv1.IdempotencyConfig{Expression: "input.id", TtlMs: time.Hour.Milliseconds()}})
		if _, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "pay", Input: `{"id":"a"}`}); err != nil {
			t.Fatal(err)
		}
		for _, r := range []*limpetv1.PlanRunRequest{
			{},
			{Workflow: "x"},
			{Workflow: "w", Priority: 4},
			{Workflow: "w", Input: "{"},
			{Workflow: "w", Metadata: "[]"},
			{Workflow: "w", Metadata: `{"limpet.on_lost":7}`},
			{Workflow: "w", DesiredWorker: "nobody"},
			{Workflow: "free", DesiredWorker: "gpu-1"},
			{Workflow: "pay", Input: `{"id":"a"}`},
			{Workflow: "pay", Input: `{}`},
		} {
			before := b.cluster.View().Hash()
			plan, err := b.admin.PlanRun(b.ctx, r)
			if b.cluster.View().Hash() != before {
				t.Errorf("%v: the plan changed the state", r)
			}
			_, want := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{
				Workflow: r.GetWorkflow(), Input: r.GetInput(), Metadata: r.GetMetadata(), Priority: r.GetPriority(), DesiredWorker: r.GetDesiredWorker(),
			})
			if want == nil || err == nil || plan != nil || err.Error() != want.Error() {
				t.Errorf("%v: got plan %v and error %v, want error %v", r, plan, err, want)
			}
		}
	})
}

func TestPlanRunAndDrain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, _ := b.startHardRun(t)
		before := b.cluster.View().Hash()
		got, err := b.admin.PlanRun(b.ctx, &limpetv1.PlanRunRequest{Workflow: "w", DesiredWorker: "gpu-1", Input: "{}", Metadata: "{}"})
		if p := got.GetTasks(); err != nil || got.GetWorkflow() != "W" || len(p) != 1 || p[0].GetPlacement().GetWorker() != string(id) || p[0].GetPlacement().GetPin().GetCause() != state.PinDesired.String() {
			t.Errorf("got plan %v, error %v", got, err)
		}
		if b.cluster.View().Hash() != before {
			t.Error("the plan changed the state")
		}
		if drain, err := b.admin.PlanDrain(b.ctx, &limpetv1.PlanDrainRequest{Worker: "gpu-1"}); err != nil || drain.GetWorkerName() != "gpu-1" {
			t.Errorf("got drain plan %v, error %v", drain, err)
		}
	})
}

// The leader evaluates the keys of concurrency limits after a run has started. A plan must already report their errors.
func TestPlanRunReportsInvalidLimitKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "w", Concurrency: &compatv1.Concurrency{Expression: "input.customer"}, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:a"}},
		})
		got, err := b.admin.PlanRun(b.ctx, &limpetv1.PlanRunRequest{Workflow: "w", Input: "{}"})
		if p := got.GetTasks(); err != nil || len(p) != 1 || p[0].GetState() != "FAILED" || !strings.Contains(p[0].GetError(), "input.customer") {
			t.Errorf("got plan %v, error %v", got, err)
		}
	})
}

// The SDKs' own tests look for a certain text in the error of a run with an invalid batch group key.
func TestErrorOfInvalidBatchGroupKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:a", Batch: &compatv1.TaskBatchConfig{BatchMaxSize: 2, BatchGroupKey: new("input.group")}},
		}})
		res, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Input: `{"group": 5}`})
		if err != nil {
			t.Fatal(err)
		}
		got, err := b.admin.Explain(b.ctx, &limpetv1.ExplainRequest{Id: res.GetId()})
		if want := "failed to parse batch group key expression"; err != nil || got.GetState() != "FAILED" || !strings.Contains(got.GetError(), want) {
			t.Errorf("got a %s run with error text %q, error %v; want a failed run with %q in the text", got.GetState(), got.GetError(), err, want)
		}
	})
}
