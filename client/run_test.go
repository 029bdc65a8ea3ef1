package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// nextTrigger returns the next request that starts a run, and its request id.
func nextTrigger(t *testing.T, n *nodetest.Node) (*compatv1.TriggerWorkflowRequest, string) {
	t.Helper()
	c := n.Next(t, "TriggerWorkflow")
	return c.Request.(*compatv1.TriggerWorkflowRequest), c.Header.Get(limpetv1.HeaderRequestID)[0] //nolint:forcetypeassert // requests of this method have this type
}

func TestRetriedTriggerKeepsItsRequestID(t *testing.T) {
	testkit.Within(t, (1+2)*firstPause, func(t *testing.T) {
		b := newTestCluster(t)
		dag := limpet.NewWorkflow[testInput](b.client, "Dag", limpet.WithSticky(limpet.Soft))
		n := b.nodes[0]
		n.FailCalls("TriggerWorkflow", nodetest.UnavailableError(), nodetest.UnavailableError())
		ref, err := dag.RunNoWait(t.Context(), testInput{3}, limpet.WithRunMetadata(map[string]any{"k": "v"}), limpet.WithOnLost(limpet.OnLostRepin), limpet.WithRunWorker("w7"), limpet.WithRunPriority(3))
		if err != nil || ref.ID() != "run" {
			t.Fatal(ref, err)
		}
		first, id := nextTrigger(t, n)
		for range 2 {
			if _, again := nextTrigger(t, n); again != id {
				t.Errorf("got request id %s, want %s as in the first try", again, id)
			}
		}
		var m map[string]string
		if err := json.Unmarshal([]byte(first.GetAdditionalMetadata()), &m); err != nil || m["k"] != "v" || m[limpetv1.MetadataOnLost] != "repin" {
			t.Errorf("got metadata %s, error %v; want k and the option for lost workers", first.GetAdditionalMetadata(), err)
		}
		if first.GetInput() != `{"N":3}` || first.GetDesiredWorkerId() != "w7" || first.GetPriority() != 3 || first.ParentId != nil {
			t.Errorf("got request %v, want all options of the run", first)
		}
	})
}

// A node that rejects a call because of overload has not executed it. But an earlier try at another
// node may have taken effect.
func TestOverloadIsRetriedAfterUnknownOutcome(t *testing.T) {
	testkit.Within(t, (1+2)*firstPause, func(t *testing.T) {
		b := newTestCluster(t)
		dag := limpet.NewWorkflow[testInput](b.client, "dag")
		full := status.Error(codes.ResourceExhausted, "the leader has too much to do")
		b.nodes[0].FailCalls("TriggerWorkflow", nodetest.UnavailableError(), full)
		if ref, err := dag.RunNoWait(t.Context(), testInput{}); err != nil || ref.ID() != "run" {
			t.Errorf("got run %v, error %v; want run and no error", ref, err)
		}
		b.nodes[0].FailCalls("TriggerWorkflow", full)
		if _, err := dag.RunNoWait(t.Context(), testInput{}); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("got error %v for a first try, want ResourceExhausted", err)
		}
	})
}

func TestRejectedCallIsNotRetried(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		dag := limpet.NewWorkflow[testInput](b.client, "dag")
		b.nodes[0].FailCalls("TriggerWorkflow", status.Error(codes.NotFound, `workflow "dag": no such workflow`))
		_, err := dag.Run(t.Context(), testInput{})
		if status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), `start workflow "dag"`) {
			t.Errorf("got error %v, want NotFound with the name of the workflow", err)
		}
	})
}

func TestRunReturnsTypedOutput(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		go b.nodes[0].SendResult(t, &compat.WorkflowRunEvent{WorkflowRunId: "run", Results: []*compat.StepRunResult{{TaskName: "x", Output: new(`{"N":4,"Worker":"w"}`)}}})
		if got, err := task.Run(t.Context(), testInput{}); err != nil || got != (testOutput{4, "w"}) {
			t.Errorf("got output %v, error %v; want the output of the task", got, err)
		}
		go b.nodes[0].SendResult(t, &compat.WorkflowRunEvent{WorkflowRunId: "run", Results: []*compat.StepRunResult{{TaskName: "x", Error: new("no disk")}}})
		_, err := task.Run(t.Context(), testInput{})
		failed, ok := errors.AsType[*limpet.RunError](err)
		if !ok || failed.Task != "x" || failed.Message != "no disk" || failed.RunID != "run" {
			t.Errorf("got error %v, want a RunError", err)
		}
	})
}

func TestChildRunsNameTheirParent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		child := limpet.NewStandaloneTask(b.client, "child", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil }, limpet.WithSticky(limpet.Soft))
		parent := limpet.NewStandaloneTask(b.client, "parent", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			for _, sticky := range []bool{true, false} {
				if _, err := child.RunNoWait(ctx, testInput{}, limpet.WithRunSticky(sticky)); err != nil {
					return testOutput{}, err
				}
			}
			// A context that is derived from the task's context must work too.
			derived, cancel := context.WithCancel(ctx)
			defer cancel()
			_, err := child.RunNoWait(derived, testInput{}, limpet.WithRunKey("k"))
			return testOutput{}, err
		})
		b.runWorker(t, limpet.WithWorkflows(parent, child))
		n := b.nodes[0]
		stream := n.Stream(t)
		stream.Send(newAssignment("parent:parent", 0))
		incarnation := stream.Header.Get(limpetv1.HeaderIncarnation)
		var got []*compatv1.TriggerWorkflowRequest
		for range 3 {
			c := n.Next(t, "TriggerWorkflow")
			got = append(got, c.Request.(*compatv1.TriggerWorkflowRequest)) //nolint:forcetypeassert // requests of this method have this type
			// Nodes accept child runs only from the worker of their parent.
			if shown := c.Header.Get(limpetv1.HeaderIncarnation); len(incarnation) != 1 || !slices.Equal(shown, incarnation) {
				t.Errorf("got incarnation %q for a child, want %q", shown, incarnation)
			}
		}
		for i, r := range got {
			if r.GetParentId() != "the-run" || r.GetParentTaskRunExternalId() != "task-run" || int(r.GetChildIndex()) != i {
				t.Errorf("child %d: got request %v, want the parent run, the parent task run and the index", i, r)
			}
		}
		if got[0].GetDesiredWorkerId() != "w" || got[1].DesiredWorkerId != nil || got[2].GetChildKey() != "k" {
			t.Errorf("got children %v, want one with the worker, one without, and one with a key", got)
		}
	})
}

func TestWithRunWorkerOverridesWithRunSticky(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		child := limpet.NewWorkflow[testInput](w.client, "child", limpet.WithSticky(limpet.Soft))
		parent := limpet.NewStandaloneTask(w.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			_, err := child.RunMany(ctx, []testInput{{1}, {2}}, limpet.WithRunSticky(true), limpet.WithRunWorker("w7"))
			return testOutput{}, err
		})
		stream, stop := w.startWorker(t, limpet.WithWorkflows(parent))
		stream.send(newAssignment("x:x", 0))
		for _, c := range w.takeCalls("BulkTriggerWorkflow") {
			if !slices.Equal(c.header.Get(limpetv1.HeaderIncarnation), stream.header.Get(limpetv1.HeaderIncarnation)) {
				t.Errorf("got header %v for the children, want the incarnation of the parent's worker", c.header)
			}
			for i, r := range c.request.(*compat.BulkTriggerWorkflowRequest).GetWorkflows() { //nolint:forcetypeassert // requests of this method have this type
				if r.GetDesiredWorkerId() != "w7" || r.GetInput() != fmt.Sprintf(`{"N":%d}`, i+1) || int(r.GetChildIndex()) != i || r.GetParentId() != "the-run" {
					t.Errorf("child %d: got request %v, want worker w7, its own input, its index and the parent run", i, r)
				}
			}
		}
		if got := w.takeReports()[completedEvent]; len(got) != 1 {
			t.Errorf("got reports %v, want one of a completed parent", got)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestRetryableErrorsGoToAnotherNode(t *testing.T) {
	for code, retries := range map[codes.Code]bool{
		codes.Unavailable: true, codes.DeadlineExceeded: true, codes.Aborted: true, codes.Internal: false, codes.NotFound: false, codes.ResourceExhausted: false,
	} {
		t.Run(code.String(), func(t *testing.T) {
			testkit.Within(t, firstPause, func(t *testing.T) {
				w := newFakeCluster(t)
				failed := ""
				w.answer = func(c fakeCall, _ any) error {
					if failed == "" || failed == c.node {
						failed = c.node
						return status.Error(code, "not here")
					}
					return nil
				}
				err := w.client.Push(t.Context(), "k", testInput{})
				calls := w.takeCalls("Push")
				if (err == nil) != retries || retries && (len(calls) != 2 || calls[0].header.Get(limpetv1.HeaderRequestID)[0] != calls[1].header.Get(limpetv1.HeaderRequestID)[0]) {
					t.Errorf("got error %v after calls %v", err, calls)
				}
			})
		})
	}
}

func TestNewWorkerRejectsInvalidDefinitions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		fn := func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil }
		twice := limpet.NewWorkflow[testInput](b.client, "twice")
		limpet.NewTask(twice, "a", fn)
		limpet.NewTask(twice, "A", fn)
		nameless := limpet.NewWorkflow[testInput](b.client, "nameless")
		limpet.NewTask(nameless, "", fn)
		empty := limpet.NewWorkflow[testInput](b.client, "empty")
		large := limpet.NewWorkflow[testInput](b.client, "large")
		limpet.NewTask(large, "a", fn, limpet.WithDesiredLabels(map[string]limpet.LabelWish{"memory": {Value: 1 << 36, Required: true}}))
		for _, c := range []struct {
			name string
			opts []limpet.WorkerOption
			want string
		}{
			{"no workflows", nil, "WithWorkflows"},
			{"no tasks", []limpet.WorkerOption{limpet.WithWorkflows(empty)}, "empty"},
			{"task without name", []limpet.WorkerOption{limpet.WithWorkflows(nameless)}, "name of a task must not be empty"},
			{"two workflows with the same name", []limpet.WorkerOption{limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", fn), limpet.NewStandaloneTask(b.client, "X", fn))}, `"x:x"`},
			{"wanted label too large", []limpet.WorkerOption{limpet.WithWorkflows(large)}, `"68719476736"`},
			{"worker label too large", []limpet.WorkerOption{limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", fn)), limpet.WithLabels(map[string]any{"memory": 1 << 36})}, `"memory"`},
			{"cleanup without a sticky strategy", []limpet.WorkerOption{limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", fn, limpet.WithCleanup(nil)))}, "WithSticky"},
			{"two tasks with the same name", []limpet.WorkerOption{limpet.WithWorkflows(twice)}, `"A"`},
		} {
			if _, err := limpet.NewWorker(b.client, "w", c.opts...); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: got error %v, want %q", c.name, err, c.want)
			}
		}
	})
}

func TestNewReturnsMissingSettings(t *testing.T) {
	for _, name := range []string{"HATCHET_CLIENT_TOKEN", "LIMPET_TOKEN", "HATCHET_CLIENT_HOST_PORT", "LIMPET_ADDR"} {
		t.Setenv(name, "")
	}
	for token, want := range map[string]string{
		"": "the token is missing", "a.b": "must have 3 parts", "e30.*.x": "malformed token", "e30.e30x.x": "malformed token", "e30.e30.x": "the address of a node is missing",
	} {
		if _, err := limpet.New(limpet.WithToken(token)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("token %q: got error %v, want %q", token, err, want)
		}
	}
}

func TestEachWarningOfANodeIsLoggedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var log strings.Builder
		warn := func(_ context.Context, _ string, _, _ any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			for _, o := range opts {
				if h, ok := o.(grpc.HeaderCallOption); ok {
					*h.HeaderAddr = metadata.Pairs(limpetv1.HeaderWarning, "misspelled key", limpetv1.HeaderWarning, "unknown label")
				}
			}
			return nil
		}
		w := newFakeCluster(t, limpet.WithLogger(slog.New(slog.NewTextHandler(&log, nil))), limpet.WithDialOptions(grpc.WithUnaryInterceptor(warn)))
		flow := limpet.NewWorkflow[testInput](w.client, "w")
		for range 2 {
			if _, err := flow.RunNoWait(t.Context(), testInput{}, limpet.WithRunMetadata(map[string]any{"limpet.onlost": "fail"})); err != nil {
				t.Fatal(err)
			}
		}
		for _, text := range []string{"misspelled key", "unknown label"} {
			if n := strings.Count(log.String(), text); n != 1 {
				t.Errorf("the log has the warning %q %d times, want once:\n%s", text, n, log.String())
			}
		}
	})
}
