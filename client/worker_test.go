package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// token has the format of an API token. The test nodes do not verify it.
const token = "e30.eyJzdWIiOiJ0ZW5hbnQiLCJzZXJ2ZXJfdXJsIjoiaHR0cDovLzEyNy4wLjAuMToxIiwiZ3JwY19icm9hZGNhc3RfYWRkcmVzcyI6IjEyNy4wLjAuMToxIn0.c2ln"

type testInput struct{ N int }

type testOutput struct {
	N      int
	Worker string
}

// testCluster consists of two test nodes, and a client of the first one.
type testCluster struct {
	network nodetest.Network
	nodes   [2]*nodetest.Node
	client  *limpet.Client
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	testkit.RequireVirtualTime(t)
	b := &testCluster{}
	b.nodes = [2]*nodetest.Node{b.network.Start(t), b.network.Start(t)}
	b.client = b.connect(t, limpet.WithEndpoints(b.nodes[0].Addr))
	return b
}

// connect returns a client, which is closed at the end of the test.
func (b *testCluster) connect(t *testing.T, opts ...limpet.Option) *limpet.Client {
	t.Helper()
	c, err := limpet.New(append([]limpet.Option{limpet.WithToken(token), limpet.WithDialOptions(b.network.DialOption()), limpet.WithLogger(slog.New(slog.DiscardHandler))}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// runWorker runs a worker in a goroutine. The returned function stops it, and returns the error of
// Run.
func (b *testCluster) runWorker(t *testing.T, opts ...limpet.WorkerOption) (stop func() error) {
	t.Helper()
	w, err := limpet.NewWorker(b.client, "w", append(opts, limpet.WithoutGossip())...)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { ended <- w.Run(ctx) }()
	stopped := false
	var end error
	stop = func() error {
		if !stopped {
			stopped = true
			cancel()
			end = <-ended
		}
		return end
	}
	t.Cleanup(func() { _ = stop() })
	return stop
}

// newAssignment returns the message that assigns an attempt of a task.
func newAssignment(action string, attempt int32) *compat.AssignedAction {
	_, task, _ := strings.Cut(action, ":")
	return &compat.AssignedAction{
		ActionType: compat.ActionType_START_STEP_RUN, ActionId: action, TaskName: task, ActionPayload: `{"input":{"N":20}}`,
		TaskRunExternalId: "task-run", WorkflowRunId: "the-run", RetryCount: attempt,
	}
}

// nextReports returns the next two reports of a task. They can arrive in any order.
func nextReports(t *testing.T, n *nodetest.Node) (start, end *compat.StepActionEvent) {
	t.Helper()
	start, end = nextReport(t, n), nextReport(t, n)
	if start.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_STARTED {
		start, end = end, start
	}
	return start, end
}

// nextReport returns the next report of an attempt.
func nextReport(t *testing.T, n *nodetest.Node) *compat.StepActionEvent {
	t.Helper()
	return n.Next(t, "SendStepActionEvent").Request.(*compat.StepActionEvent) //nolint:forcetypeassert // requests of this method have this type
}

func TestTaskIsExecutedAndReported(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := limpet.NewStandaloneTask(b.client, "Double", func(ctx limpet.Context, i testInput) (testOutput, error) {
			return testOutput{2*i.N + int(ctx.RetryCount()), ctx.Worker().ID()}, nil
		})
		b.runWorker(t, limpet.WithWorkflows(task))
		n := b.nodes[0]
		if put := n.Next(t, "PutWorkflow"); put.Header.Get("authorization")[0] != "bearer "+token {
			t.Errorf("got authorization %q, want the token", put.Header.Get("authorization"))
		}
		n.Stream(t).Send(newAssignment("double:double", 1))
		start, r := nextReports(t, n)
		if start.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_STARTED || start.GetRetryCount() != 1 {
			t.Errorf("got first report %v, want the start of attempt 1", start)
		}
		var got testOutput
		if err := json.Unmarshal([]byte(r.GetEventPayload()), &got); err != nil || got != (testOutput{41, "w"}) ||
			r.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED || r.GetTaskRunExternalId() != "task-run" || r.GetWorkerId() != "w" {
			t.Errorf("got second report %v; %v; want the output of the task", r, err)
		}
	})
}

func TestErrorsAndPanicsFailTheTask(t *testing.T) {
	for _, c := range []struct {
		name  string
		fn    func(limpet.Context, testInput) (testOutput, error)
		want  string
		final bool
	}{
		{"error", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, errors.New("no disk") }, "no disk", false},
		{"non-retryable error", func(limpet.Context, testInput) (testOutput, error) {
			return testOutput{}, fmt.Errorf("step: %w", limpet.NonRetryable(errors.New("no such file")))
		}, "step: no such file", true},
		{"error with invalid UTF-8", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, errors.New("caf\xe9") }, "caf?", false},
		{"panic with invalid UTF-8", func(limpet.Context, testInput) (testOutput, error) { panic("caf\xe9") }, "panic: caf?", false},
		{"panic", func(limpet.Context, testInput) (testOutput, error) { panic("boom") }, "panic: boom", false},
		{"runtime error", func(_ limpet.Context, i testInput) (testOutput, error) { return testOutput{N: []int{1}[i.N]}, nil }, "index out of range", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestCluster(t)
				b.runWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", c.fn)))
				b.nodes[0].Stream(t).Send(newAssignment("x:x", 0))
				_, r := nextReports(t, b.nodes[0])
				if r.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_FAILED || !strings.Contains(r.GetEventPayload(), c.want) || r.GetShouldNotRetry() != c.final {
					t.Errorf("got report %v", r)
				}
			})
		})
	}
}

func TestInputOfWrongTypeIsNotRetried(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.runWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })))
		a := newAssignment("x:x", 0)
		a.ActionPayload = `{"input":{"N":"twenty"}}`
		b.nodes[0].Stream(t).Send(a)
		if _, r := nextReports(t, b.nodes[0]); r.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_FAILED || !r.GetShouldNotRetry() || !strings.Contains(r.GetEventPayload(), "input") {
			t.Errorf("got report %v, want a failure without retries", r)
		}
	})
}

func TestReportIsRepeatedUntilAccepted(t *testing.T) {
	testkit.Within(t, (1+2+4)*firstPause, func(t *testing.T) {
		b := newTestCluster(t)
		b.runWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })))
		n := b.nodes[0]
		stream := n.Stream(t)
		n.FailCalls("SendStepActionEvent", nodetest.UnavailableError(), nodetest.UnavailableError(), nodetest.UnavailableError())
		stream.Send(newAssignment("x:x", 0))
		ids := map[string]int{}
		for range 5 {
			ids[n.Next(t, "SendStepActionEvent").Header.Get(limpetv1.HeaderRequestID)[0]]++
		}
		var tries []int
		for _, k := range ids {
			tries = append(tries, k)
		}
		if len(ids) != 2 || tries[0]+tries[1] != 5 {
			t.Errorf("got tries %v by request id, want 5 tries with two ids", ids)
		}
	})
}

func TestWorkerRegistersIdentityAndIncarnation(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		b.runWorker(t, limpet.WithWorkflows(task), limpet.WithIdentity("gpu-1"), limpet.WithGeneration("disk-7"), limpet.WithSlots(3), limpet.WithLabels(map[string]any{"gpu": "a100", "gb": 80}))
		c := b.nodes[0].Next(t, "Register")
		r := c.Request.(*compat.WorkerRegisterRequest) //nolint:forcetypeassert // requests of this method have this type
		l := r.GetLabels()
		if l[limpetv1.LabelIdentity].GetStrValue() != "gpu-1" || l[limpetv1.LabelGeneration].GetStrValue() != "disk-7" || l["gpu"].GetStrValue() != "a100" ||
			l["gb"].GetIntValue() != 80 || r.GetSlotConfig()["default"] != 3 || len(r.GetActions()) != 1 || r.GetActions()[0] != "x:x" {
			t.Errorf("got registration %v, want the identity, the generation and all labels", r)
		}
		incarnation := c.Header.Get(limpetv1.HeaderIncarnation)
		stream := b.nodes[0].Stream(t)
		if got := stream.Header.Get(limpetv1.HeaderIncarnation); len(incarnation) != 1 || len(got) != 1 || got[0] != incarnation[0] || incarnation[0] == "" {
			t.Errorf("got incarnation %q at registration and %q in the stream, want the same", incarnation, got)
		}
	})
}

// logLines receives the lines of a log, so that a test can read them while others are written.
type logLines chan string

func (l logLines) Write(b []byte) (int, error) {
	l <- string(b)
	return len(b), nil
}

func TestWaitForIdentityIsLogged(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const many = 100
		b, log := newTestCluster(t), make(logLines, many)
		node := b.nodes[0]
		node.SetIdentityStatus(&limpetv1.GetPlaceResponse{Held: true, WorkerId: "w-1", Lease: "live", Node: "node-2"})
		b.client = b.connect(t, limpet.WithEndpoints(node.Addr), limpet.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
		task := limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		stop := b.runWorker(t, limpet.WithWorkflows(task), limpet.WithIdentity("gpu-1"))
		defer func() { _ = stop() }()
		node.Next(t, "Register")
		for text := range log {
			if !strings.Contains(text, "level=WARN") {
				continue
			}
			for _, want := range []string{"WithIdentity", "identity=gpu-1", "connected_to=node-2"} {
				if !strings.Contains(text, want) {
					t.Errorf("got log line %s, want %q in it", text, want)
				}
			}
			return
		}
	})
}

func TestReplacedWorkerStops(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		cause := make(chan error, 1)
		task := limpet.NewStandaloneTask(b.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return testOutput{}, ctx.Err()
		})
		stop := b.runWorker(t, limpet.WithWorkflows(task))
		stream := b.nodes[0].Stream(t)
		stream.Send(newAssignment("x:x", 0))
		nextReport(t, b.nodes[0])
		stream.End(status.Error(codes.FailedPrecondition, "a newer start took the place"))
		if err := <-cause; !errors.Is(err, limpet.ErrFenced) {
			t.Errorf("got cause %v, want ErrFenced", err)
		}
		if err := stop(); !errors.Is(err, limpet.ErrFenced) {
			t.Errorf("Run returned %v, want ErrFenced", err)
		}
		for len(b.nodes[0].Calls) > 0 {
			if c := <-b.nodes[0].Calls; c.Method == "Unsubscribe" || c.Method == "SendStepActionEvent" {
				t.Errorf("replaced worker called %s", c.Method)
			}
		}
	})
}

func TestCancelledTaskSendsNoReport(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		cause := make(chan error, 1)
		task := limpet.NewStandaloneTask(b.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return testOutput{}, ctx.Err()
		})
		stop := b.runWorker(t, limpet.WithWorkflows(task))
		stream := b.nodes[0].Stream(t)
		stream.Send(newAssignment("x:x", 2))
		nextReport(t, b.nodes[0])
		for _, attempt := range []int32{1, 2} { // cancel an older attempt, which has no effect, and then the running one
			a := newAssignment("x:x", attempt)
			a.ActionType = compat.ActionType_CANCEL_STEP_RUN
			stream.Send(a)
		}
		if err := <-cause; !errors.Is(err, limpet.ErrCancelled) {
			t.Errorf("got cause %v, want ErrCancelled", err)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
		for len(b.nodes[0].Calls) > 0 {
			if c := <-b.nodes[0].Calls; c.Method == "SendStepActionEvent" {
				t.Errorf("got report %v, want none", c.Request)
			}
		}
	})
}

func TestNewerAttemptCancelsOlder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		cause := make(chan error, 1)
		task := limpet.NewStandaloneTask(b.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			if ctx.RetryCount() > 0 {
				return testOutput{N: 1}, nil
			}
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return testOutput{}, ctx.Err()
		})
		b.runWorker(t, limpet.WithWorkflows(task))
		stream := b.nodes[0].Stream(t)
		stream.Send(newAssignment("x:x", 0))
		nextReport(t, b.nodes[0])
		stream.Send(newAssignment("x:x", 0)) // repeat an assignment, which the worker must ignore
		stream.Send(newAssignment("x:x", 1))
		if err := <-cause; !errors.Is(err, limpet.ErrSuperseded) {
			t.Errorf("got cause %v, want ErrSuperseded", err)
		}
		for r := nextReport(t, b.nodes[0]); r.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED; r = nextReport(t, b.nodes[0]) {
			if r.GetRetryCount() != 1 && r.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_STARTED {
				t.Errorf("got unexpected report %v", r)
			}
		}
	})
}

func TestWorkerFinishesTasksBeforeItLeaves(t *testing.T) {
	testkit.Within(t, drainInterval, func(t *testing.T) {
		b := newTestCluster(t)
		release := make(chan struct{})
		task := limpet.NewStandaloneTask(b.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			select {
			case <-release:
				return testOutput{N: 7}, nil
			case <-ctx.Done():
				return testOutput{}, context.Cause(ctx)
			}
		})
		stop := b.runWorker(t, limpet.WithWorkflows(task), limpet.WithDrainTimeout(time.Minute))
		n := b.nodes[0]
		n.Stream(t).Send(newAssignment("x:x", 0))
		nextReport(t, n)
		go func() {
			n.Next(t, "DrainWorker")
			close(release)
		}()
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		if r := nextReport(t, n); r.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED {
			t.Errorf("got report %v, want a completed task", r)
		}
		n.Next(t, "Unsubscribe")
	})
}

// The cluster may have more tasks for a worker than those that run now, for example the next task
// of a pinned run.
func TestWorkerStaysUntilTheClusterHasDrainedIt(t *testing.T) {
	testkit.Within(t, 2*drainInterval, func(t *testing.T) {
		b := newTestCluster(t)
		task := limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{N: 7}, nil })
		stop := b.runWorker(t, limpet.WithWorkflows(task), limpet.WithDrainTimeout(time.Minute))
		n := b.nodes[0]
		s := n.Stream(t)
		n.SetDrained(false)
		go func() {
			n.Next(t, "DrainWorker")
			s.Send(newAssignment("x:x", 0))
			nextReport(t, n)
			nextReport(t, n)
			n.Next(t, "DrainWorker")
			n.SetDrained(true)
		}()
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		n.Next(t, "Unsubscribe")
	})
}

func TestWorkerSwitchesToAnotherNode(t *testing.T) {
	testkit.Within(t, firstPause+drainInterval, func(t *testing.T) {
		b := newTestCluster(t)
		b.client = b.connect(t, limpet.WithEndpoints(b.nodes[0].Addr, b.nodes[1].Addr))
		task := limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		stop := b.runWorker(t, limpet.WithWorkflows(task))
		var s *nodetest.Stream
		first := 0
		select {
		case s = <-b.nodes[0].Streams:
		case s = <-b.nodes[1].Streams:
			first = 1
		}
		s.Send(newAssignment("x:x", 0))
		nextReport(t, b.nodes[first])
		b.nodes[first].Stop()
		testkit.TakesBetween(t, 0, firstPause, func() { b.nodes[1-first].Stream(t).Send(newAssignment("x:x", 1)) })
		for r := nextReport(t, b.nodes[1-first]); r.GetRetryCount() != 1; r = nextReport(t, b.nodes[1-first]) {
			continue
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestWorkerOfClosedClientStops(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		stop := b.runWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })))
		b.nodes[0].Stream(t)
		if err := b.client.Close(); err != nil {
			t.Fatal(err)
		}
		if err := stop(); err != nil && !errors.Is(err, nodes.ErrClosed) {
			t.Error(err)
		}
	})
}
