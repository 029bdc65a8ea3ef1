package rpc_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	maxPollDelay    = 500 * time.Millisecond
	pythonUserAgent = "grpc-python/1.85.1"
)

type pendingPoll = transporttest.Pending[*compatv1.GetRunDetailsResponse]

// pollFixture has a Python caller, with one connection for triggers and another for polls. Only the workflow "w" has a
// worker.
type pollFixture struct {
	*fixture
	poller *transporttest.Client
	budget *cpubudget.Budget
}

func newPollFixture(t *testing.T) *pollFixture {
	t.Helper()
	budget := cpubudget.New(cpubudget.Config{Processors: 2})
	f := newFixtureWith(t, transporttest.Config{Budget: budget}, workflowWithTasks("w", "a"), workflowWithTasks("other", "a"))
	f.withWorker("w:a").client = f.node.Client(t, grpc.WithUserAgent(pythonUserAgent))
	return &pollFixture{f, f.node.Client(t, grpc.WithUserAgent(pythonUserAgent)), budget}
}

func (f *pollFixture) poll(ctx context.Context, run state.RunID) *pendingPoll {
	return transporttest.Start(func() (*compatv1.GetRunDetailsResponse, error) {
		return f.poller.Admin.GetRunDetails(ctx, &compatv1.GetRunDetailsRequest{ExternalId: string(run)})
	})
}

// wantDelayedFor checks that a poll is answered after exactly the given time.
func (f *pollFixture) wantDelayedFor(want time.Duration, run state.RunID) {
	f.t.Helper()
	testkit.Takes(f.t, want, func() { f.must(f.poll(f.t.Context(), run).Wait()) })
}

func (f *pollFixture) completeNextTask() {
	f.t.Helper()
	f.stream.Completed(f.t, f.stream.Next(f.t), "{}")
}

func TestDelayedPollEndsAtOnce(t *testing.T) {
	for name, c := range map[string]struct {
		event  func(*pollFixture, state.RunID)
		isDone bool
	}{
		"the run completes":    {func(f *pollFixture, _ state.RunID) { f.completeNextTask() }, true},
		"the run fails":        {func(f *pollFixture, _ state.RunID) { f.stream.Failed(f.t, f.stream.Next(f.t), "no") }, true},
		"the run is cancelled": {func(f *pollFixture, run state.RunID) { f.cancel(string(run)) }, true},
		"the node stops":       {func(f *pollFixture, _ state.RunID) { f.node.Hub.Shutdown("stopping") }, false},
		"the node is isolated": {func(f *pollFixture, _ state.RunID) { f.node.Hub.SetIsolated(true) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newPollFixture(t)
				run := f.trigger("w")
				poll := f.poll(t.Context(), run)
				poll.WantWaiting(t)
				f.node.Hub.Reset() // wakes all watchers, although the run hasn't ended
				poll.WantWaiting(t)
				if permits := f.budget.Stats().Running; permits != 0 {
					t.Errorf("the delayed poll has %d permits", permits)
				}
				c.event(f, run)
				if got, err := poll.Now(t); err != nil || got.GetDone() != c.isDone {
					t.Errorf("got %v and the error %v, want done=%t", got, err, c.isDone)
				}
			})
		})
	}
}

func TestPollIsNotDelayed(t *testing.T) {
	for name, start := range map[string]func(*pollFixture) state.RunID{
		"another SDK has started the run": func(f *pollFixture) state.RunID {
			f.client = f.node.Client(f.t)
			return f.trigger("w")
		},
		"another SDK polls": func(f *pollFixture) state.RunID {
			f.poller = f.node.Client(f.t, grpc.WithUserAgent("grpc-node-js/1.14.0"))
			return f.trigger("w")
		},
		"another token polls": func(f *pollFixture) state.RunID {
			f.poller = f.node.ClientWith(f.t, f.node.Token(f.t, auth.RoleAdmin), grpc.WithUserAgent(pythonUserAgent))
			return f.trigger("w")
		},
		"the second poll": func(f *pollFixture) state.RunID {
			run := f.trigger("w")
			f.poll(f.t.Context(), run).WantWaiting(f.t)
			return run
		},
		"the workflow has a durable task": func(f *pollFixture) state.RunID {
			durable := workflowWithTasks("durable", "a", "b")
			durable.Tasks[1].IsDurable = true
			f.client.PutWorkflow(f.t, durable)
			return f.trigger("durable")
		},
		"the run has ended": func(f *pollFixture) state.RunID {
			defer f.completeNextTask()
			return f.trigger("w")
		},
		"the node is isolated": func(f *pollFixture) state.RunID {
			defer f.node.Hub.SetIsolated(true)
			return f.trigger("w")
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newPollFixture(t)
				f.wantDelayedFor(0, start(f))
			})
		})
	}
}

func TestDelayedPollIsAnsweredBeforeItsDeadline(t *testing.T) {
	testkit.Within(t, 50*time.Millisecond, func(t *testing.T) {
		f := newPollFixture(t)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		poll := f.poll(ctx, f.trigger("w"))
		poll.WantWaiting(t)
		f.must(poll.Wait())
	})
}

func TestPollThroughAgentIsDelayed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newPollFixture(t)
		f.poller = f.node.Client(t)
		ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderUserAgent, pythonUserAgent)
		started, err := f.poller.Workflows.TriggerWorkflow(ctx, triggerRequest("w", "{}"))
		f.must(started, err)
		f.poll(ctx, state.RunID(started.GetWorkflowRunId())).WantWaiting(t)
	})
}

func TestPollsForBulkTriggerShareOneDelay(t *testing.T) {
	testkit.Within(t, maxPollDelay, func(t *testing.T) {
		f := newPollFixture(t)
		requests := slices.Repeat([]*compatv1.TriggerWorkflowRequest{triggerRequest("w", "{}")}, 2)
		started, err := f.client.Workflows.BulkTriggerWorkflow(t.Context(), &compat.BulkTriggerWorkflowRequest{
			Workflows: append(requests, triggerRequest("other", "{}")),
		})
		f.must(started, err)
		runs := started.GetWorkflowRunIds()
		first := f.poll(t.Context(), state.RunID(runs[0]))
		time.Sleep(100 * time.Millisecond)
		first.WantWaiting(t)
		f.wantDelayedFor(maxPollDelay-100*time.Millisecond, state.RunID(runs[1]))
		f.wantDelayedFor(0, state.RunID(runs[2]))
	})
}

func TestPollIsDelayedAfterNewPeriodHasBegun(t *testing.T) {
	testkit.Within(t, 2*maxPollDelay, func(t *testing.T) {
		f := newPollFixture(t)
		f.trigger("w")
		time.Sleep(maxPollDelay - time.Millisecond)
		run := f.trigger("w")
		time.Sleep(time.Millisecond)
		f.trigger("w")
		f.wantDelayedFor(maxPollDelay-time.Millisecond, run)
	})
}

func TestPollsForSlowWorkflowAreNotDelayed(t *testing.T) {
	testkit.Within(t, maxPollDelay, func(t *testing.T) {
		f := newPollFixture(t)
		f.wantDelayedFor(maxPollDelay, f.trigger("other"))
		for range 3 {
			f.wantDelayedFor(0, f.trigger("other"))
		}
		f.poll(t.Context(), f.trigger("w")).WantWaiting(t)
	})
}

func TestPollsAreDelayedAgainAfterQuickRun(t *testing.T) {
	testkit.Within(t, maxPollDelay, func(t *testing.T) {
		f := newPollFixture(t)
		f.wantDelayedFor(maxPollDelay, f.trigger("w"))
		f.cluster.Advance(maxPollDelay + time.Millisecond)
		f.completeNextTask()

		f.wantDelayedFor(0, f.trigger("w"))
		f.completeNextTask()
		f.poll(t.Context(), f.trigger("w")).WantWaiting(t)
	})
}

func TestBatchIsSlowAlthoughItsFirstRunIsQuick(t *testing.T) {
	testkit.Within(t, maxPollDelay, func(t *testing.T) {
		f := newPollFixture(t)
		requests := slices.Repeat([]*compatv1.TriggerWorkflowRequest{triggerRequest("w", "{}")}, 2)
		started, err := f.client.Workflows.BulkTriggerWorkflow(t.Context(), &compat.BulkTriggerWorkflowRequest{Workflows: requests})
		f.must(started, err)
		first := started.GetWorkflowRunIds()[0]
		f.cancel(first)
		f.wantDelayedFor(0, state.RunID(first))
		time.Sleep(maxPollDelay)
		f.wantDelayedFor(0, f.trigger("w"))
	})
}
