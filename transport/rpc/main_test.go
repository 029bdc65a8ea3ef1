package rpc_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A stream of results waits for searchDelay before it first searches for runs that its node doesn't know, and for
// searchInterval before further searches.
const searchDelay, searchInterval = 10 * time.Millisecond, 500 * time.Millisecond

// oneTaskWorkflow returns a workflow with one task, whose action is "<name>:<name>".
func oneTaskWorkflow(name string) *compatv1.CreateWorkflowVersionRequest {
	return &compatv1.CreateWorkflowVersionRequest{
		Name: name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: name, Action: name + ":" + name, Timeout: "60s"}},
	}
}

// retriedWorkflow is like oneTaskWorkflow, with a number of retries.
func retriedWorkflow(name string, retries int32) *compatv1.CreateWorkflowVersionRequest {
	r := oneTaskWorkflow(name)
	r.Tasks[0].Retries = retries
	return r
}

// hardWorkflow is like oneTaskWorkflow, with the sticky strategy HARD.
func hardWorkflow(name string) *compatv1.CreateWorkflowVersionRequest {
	r := oneTaskWorkflow(name)
	r.Sticky = new(compatv1.StickyStrategy_HARD)
	return r
}

// workflowWithTasks returns a workflow with the given tasks. The task "c<a,b" has the name c and the parents a and b.
func workflowWithTasks(name string, tasks ...string) *compatv1.CreateWorkflowVersionRequest {
	r := &compatv1.CreateWorkflowVersionRequest{Name: name}
	for _, text := range tasks {
		task, parents, has := strings.Cut(text, "<")
		opts := &compatv1.CreateTaskOpts{ReadableId: task, Action: name + ":" + task, Timeout: "60s"}
		if has {
			opts.Parents = strings.Split(parents, ",")
		}
		r.Tasks = append(r.Tasks, opts)
	}
	return r
}

func workerRequest(actions ...string) *compat.WorkerRegisterRequest {
	return &compat.WorkerRegisterRequest{WorkerName: "worker", Actions: actions, SlotConfig: map[string]int32{"default": 10}}
}

// resultSubscription is a stream of run results.
type resultSubscription struct {
	*transporttest.Inbox[*compat.WorkflowRunEvent]

	t      testing.TB
	stream compat.Dispatcher_SubscribeToWorkflowRunsClient
}

func subscribe(tb testing.TB, c *transporttest.Client, runs ...state.RunID) *resultSubscription {
	tb.Helper()
	return subscribeWithContext(transporttest.Context(tb), tb, c, runs...)
}

func subscribeWithContext(ctx context.Context, tb testing.TB, c *transporttest.Client, runs ...state.RunID) *resultSubscription {
	tb.Helper()
	stream, err := c.Dispatcher.SubscribeToWorkflowRuns(ctx)
	if err != nil {
		tb.Fatal(err)
	}
	s := &resultSubscription{transporttest.NewInbox(stream.Recv), tb, stream}
	for _, run := range runs {
		s.sendRunID(run)
	}
	return s
}

func (s *resultSubscription) sendRunID(run state.RunID) {
	s.t.Helper()
	if err := s.stream.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: string(run)}); err != nil {
		s.t.Fatal(err)
	}
}

// waitUntilServed waits until the node serves the subscription. It sends an invalid run id and waits for the answer. Without
// this, a test can't distinguish a subscription that was refused from one that was ended, because the code is the same.
func (s *resultSubscription) waitUntilServed() {
	s.t.Helper()
	s.sendRunID("no run")
	if e := s.next(); e.GetWorkflowRunId() != "no run" {
		s.t.Fatalf("got answer %v", e)
	}
}

func (s *resultSubscription) next() *compat.WorkflowRunEvent {
	s.t.Helper()
	e, err := s.Recv()
	if err != nil {
		s.t.Fatal("waiting for a result: ", err)
	}
	if len(e.GetResults()) == 0 {
		s.t.Fatalf("run %s has no results", e.GetWorkflowRunId())
	}
	return e
}

// wantNext waits for the results of the next run, and compares them with want, which has the form of resultsByTask.
func (s *resultSubscription) wantNext(want map[string]string) {
	s.t.Helper()
	if diff := cmp.Diff(want, resultsByTask(s.next())); diff != "" {
		s.t.Error(diff)
	}
}

// wantResults stops the test unless exactly the results of these runs have arrived, in any order. No time passes.
func (s *resultSubscription) wantResults(runs ...string) {
	s.t.Helper()
	var got []string
	for _, e := range s.Arrived(s.t) {
		got = append(got, e.GetWorkflowRunId())
	}
	if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(runs))) {
		s.t.Fatalf("got the results of %q, want %q", got, runs)
	}
}

// resultsByTask maps the name of each task to its output, or to "!" and its error.
func resultsByTask(e *compat.WorkflowRunEvent) map[string]string {
	out := map[string]string{}
	for _, r := range e.GetResults() {
		if r.Error != nil {
			out[r.GetTaskName()] = "!" + r.GetError()
		} else {
			out[r.GetTaskName()] = r.GetOutput()
		}
	}
	return out
}

func triggerRequest(name, input string) *compatv1.TriggerWorkflowRequest {
	return &compatv1.TriggerWorkflowRequest{Name: name, Input: input}
}
