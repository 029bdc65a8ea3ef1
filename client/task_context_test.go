package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Nodes accept a call of a task only if it names the attempt, and the incarnation, which identifies
// the process of the worker.
func TestCallsOfATaskIdentifyAttemptAndWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		task := limpet.NewStandaloneTask(w.client, "Embed", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			if has := []bool{ctx.Worker().HasWorkflow("embed"), ctx.Worker().HasWorkflow("EMBED"), ctx.Worker().HasWorkflow("other")}; !slices.Equal(has, []bool{true, true, false}) {
				t.Errorf("got %v for HasWorkflow, want true, true, false", has)
			}
			ctx.Log("%d of %s", 3, "caf\xe9")
			return testOutput{}, errors.Join(ctx.Stream([]byte("a")), ctx.Stream([]byte("b")), ctx.RefreshTimeout(90*time.Second), ctx.ReleaseSlot(), ctx.Worker().UpsertLabels(ctx, map[string]any{"model": "llama", "gb": 80}))
		})
		stream, stop := w.startWorker(t, limpet.WithWorkflows(task))
		stream.send(newAssignment("embed:embed", 2))
		if got := w.takeReports(); len(got[completedEvent]) != 1 {
			t.Errorf("got reports %v, want one of a completed task", got)
		}
		for method, want := range map[string][]proto.Message{
			"PutLog": {&compat.PutLogRequest{TaskRunExternalId: "task-run", Message: "3 of caf?", Level: new("INFO"), Metadata: "{}", TaskRetryCount: new(int32(2))}},
			"PutStreamEvent": {
				&compat.PutStreamEventRequest{TaskRunExternalId: "task-run", Message: []byte("a"), Metadata: "{}", EventIndex: new(int64(0))},
				&compat.PutStreamEventRequest{TaskRunExternalId: "task-run", Message: []byte("b"), Metadata: "{}", EventIndex: new(int64(1))},
			},
			"RefreshTimeout":     {&compat.RefreshTimeoutRequest{TaskRunExternalId: "task-run", IncrementTimeoutBy: "1m30s"}},
			"ReleaseSlot":        {&compat.ReleaseSlotRequest{TaskRunExternalId: "task-run"}},
			"UpsertWorkerLabels": {&compat.UpsertWorkerLabelsRequest{WorkerId: "w", Labels: map[string]*compat.WorkerLabels{"model": {StrValue: new("llama")}, "gb": {IntValue: new(int32(80))}}}},
		} {
			var got []proto.Message
			for _, c := range w.takeCalls(method) {
				got = append(got, c.request)
				if shown := c.header.Get(limpetv1.HeaderIncarnation); len(shown) != 1 || !slices.Equal(shown, stream.header.Get(limpetv1.HeaderIncarnation)) {
					t.Errorf("got incarnation %[2]q in a call of %[1]s, want the worker's", method, shown)
				}
			}
			ignore := []cmp.Option{protocmp.Transform(), protocmp.IgnoreFields(&compat.PutLogRequest{}, "created_at"), protocmp.IgnoreFields(&compat.PutStreamEventRequest{}, "created_at")}
			if diff := cmp.Diff(want, got, ignore...); diff != "" {
				t.Errorf("%s: %s", method, diff)
			}
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestTaskGetsOutputsOfItsParents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		dag, other := limpet.NewWorkflow[testInput](w.client, "dag"), limpet.NewWorkflow[testInput](w.client, "other")
		load := limpet.NewTask(dag, "load", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		skipped := limpet.NewTask(dag, "skipped", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		limpet.NewTask(dag, "reply", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			if _, err := skipped.Output(ctx); err == nil || !strings.Contains(err.Error(), `"skipped"`) {
				t.Errorf("got error %v for the output of a skipped task, want an error that the task is not a parent", err)
			}
			if got := []string{ctx.RunID(), ctx.TaskRunID(), ctx.Workflow(), ctx.TaskName(), ctx.Worker().ID(), ctx.Worker().Name()}; !slices.Equal(got, []string{"the-run", "task-run", "dag", "reply", "w-1", "w"}) {
				t.Errorf("got context values %q, want the ids and names from the assignment", got)
			}
			if got := ctx.Errors()["warm"] + string(ctx.Metadata()["user"]); got != `no disk"ann"` {
				t.Errorf("got error and metadata %s, want \"no disk\" and the user \"ann\"", got)
			}
			return load.Output(ctx)
		}, limpet.WithParents(load))
		limpet.NewTask(other, "reply", func(limpet.Context, testInput) (testOutput, error) { return testOutput{N: 5}, nil })
		w.answer = func(_ fakeCall, reply any) error {
			if r, ok := reply.(*compat.WorkerRegisterResponse); ok {
				r.WorkerId = "w-1"
			}
			return nil
		}
		stream, stop := w.startWorker(t, limpet.WithWorkflows(dag, other))
		a := newAssignment("dag:reply", 0)
		a.ActionPayload, a.AdditionalMetadata = `{"input":{},"parents":{"load":{"N":4,"Worker":"w0"}},"step_run_errors":{"warm":"no disk"}}`, new(`{"user":"ann"}`)
		stream.send(a)
		if got := w.takeReports()[completedEvent]; len(got) != 1 || got[0].GetEventPayload() != `{"N":4,"Worker":"w0"}` {
			t.Errorf("got reports %v, want the output of the parent", got)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
		foreign := limpet.NewWorkflow[testInput](w.client, "foreign")
		limpet.NewTask(foreign, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil }, limpet.WithParents(load))
		if _, err := limpet.NewWorker(w.client, "w", limpet.WithWorkflows(foreign)); err == nil || !strings.Contains(err.Error(), `"load"`) {
			t.Errorf("got error %v for a parent in another workflow, want an error that the parent belongs to another workflow", err)
		}
	})
}

// testPropagator carries one value of a context in the metadata of runs.
type testPropagator struct{}

// Inject implements limpet.Propagator.
func (testPropagator) Inject(ctx context.Context, carrier map[string]string) {
	if v, ok := ctx.Value(testPropagator{}).(string); ok {
		carrier["trace"] = v
	}
}

// Extract implements limpet.Propagator.
func (testPropagator) Extract(ctx context.Context, carrier map[string]string) context.Context {
	return context.WithValue(ctx, testPropagator{}, carrier["trace"]+carrier["number"])
}

func TestInterceptorsRunInOrderAndPassTraces(t *testing.T) {
	var saw []string
	interceptor := func(name string) limpet.Option {
		return limpet.WithInterceptor(func(ctx context.Context, info limpet.TaskInfo, next func(context.Context) error) error {
			if want := (limpet.TaskInfo{Workflow: "X", Task: "x", Action: "x:x", RunID: "the-run", TaskRunID: "task-run", WorkerID: "w", Attempt: 1}); info != want {
				t.Errorf("got task info %+v, want the values of the assignment", info)
			}
			saw = append(saw, name)
			trace, _ := ctx.Value(testPropagator{}).(string)
			err := next(context.WithValue(ctx, testPropagator{}, trace+name))
			if saw = append(saw, name); err == nil || !strings.Contains(err.Error(), "panic: boom") {
				t.Errorf("interceptor %s got error %v, want the panic", name, err)
			}
			return err
		})
	}
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t, limpet.WithPropagator(testPropagator{}), interceptor("1"), interceptor("2"))
		task := limpet.NewStandaloneTask(w.client, "X", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			saw = append(saw, "task")
			if _, err := limpet.NewWorkflow[testInput](w.client, "child").RunNoWait(ctx, testInput{}, limpet.WithRunMetadata(map[string]any{"k": "v"})); err != nil {
				t.Error(err)
			}
			panic("boom")
		})
		stream, stop := w.startWorker(t, limpet.WithWorkflows(task))
		a := newAssignment("x:x", 1)
		a.AdditionalMetadata = new(`{"trace":"t","number":7}`) // number is no string, so the propagator must not get it
		stream.send(a)
		if want := []string{"1", "2", "task", "2", "1"}; !slices.Equal(saw, want) {
			t.Errorf("got order %q, want %q", saw, want)
		}
		for _, c := range w.takeCalls("TriggerWorkflow") {
			r, m := c.request.(*compatv1.TriggerWorkflowRequest), map[string]string{} //nolint:forcetypeassert // requests of this method have this type
			if err := json.Unmarshal([]byte(r.GetAdditionalMetadata()), &m); err != nil || m["trace"] != "t12" || m["k"] != "v" || r.GetParentTaskRunExternalId() != "task-run" {
				t.Errorf("got child %v, error %v; want the propagated trace, the metadata, and the parent task run", r, err)
			}
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}
