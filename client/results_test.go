package limpet_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// answerWithInputAsRunID answers a call that starts runs. The id of each run is its input.
func answerWithInputAsRunID(c fakeCall, reply any) error {
	if r, ok := reply.(*compat.BulkTriggerWorkflowResponse); ok {
		for _, x := range c.request.(*compat.BulkTriggerWorkflowRequest).GetWorkflows() { //nolint:forcetypeassert // requests of this method have this type
			r.WorkflowRunIds = append(r.WorkflowRunIds, x.GetInput())
		}
	}
	return nil
}

func startRuns(t *testing.T, w *fakeCluster, n int) []*limpet.RunRef {
	t.Helper()
	w.answer = answerWithInputAsRunID
	list := make([]testInput, n)
	for i := range list {
		list[i].N = i
	}
	refs, err := limpet.NewWorkflow[testInput](w.client, "dag").RunMany(t.Context(), list)
	if err != nil || len(refs) != n {
		t.Fatal(refs, err)
	}
	return refs
}

// requestedRuns returns the runs whose results the stream has requested since the last call, sorted
// by id.
func (l *fakeStream) requestedRuns() (list []string) {
	synctest.Wait()
	for len(l.requests) > 0 {
		list = append(list, (<-l.requests).(*compat.SubscribeToWorkflowRunsRequest).GetWorkflowRunId()) //nolint:forcetypeassert // requests of this method have this type
	}
	slices.Sort(list)
	return list
}

// runEndedMessage returns the message that a run has completed.
func runEndedMessage(run string) *compat.WorkflowRunEvent {
	return &compat.WorkflowRunEvent{WorkflowRunId: run, Results: []*compat.StepRunResult{{TaskName: "x", Output: new(run)}}}
}

func TestAllWaitersOfARunGetItsResult(t *testing.T) {
	testkit.Within(t, firstPause, func(t *testing.T) {
		w := newFakeCluster(t)
		refs := startRuns(t, w, 4)
		const many = 10
		results := make(chan string, many) // ids of runs whose result has arrived
		wait := func(ctx context.Context, r *limpet.RunRef) {
			go func() {
				res, err := r.Result(ctx)
				if errors.Is(err, context.Canceled) {
					return
				}
				if err != nil || res.RunID != r.ID() || string(res.Outputs["x"]) != r.ID() {
					t.Errorf("run %s: got result %v, error %v; want the output of this run", r.ID(), res, err)
				}
				results <- r.ID()
			}()
			synctest.Wait()
		}
		cancelledCtx, cancelWaits := context.WithCancel(t.Context())
		defer cancelWaits()
		wait(t.Context(), refs[0])
		wait(cancelledCtx, refs[1])
		wait(t.Context(), refs[1])
		wait(cancelledCtx, refs[1])
		wait(t.Context(), refs[1])
		wait(cancelledCtx, refs[2])
		first := <-w.streams
		if asked := slices.Compact(first.requestedRuns()); !slices.Equal(asked, []string{refs[0].ID(), refs[1].ID(), refs[2].ID()}) {
			t.Errorf("first node got requests for runs %q, want the first three runs", asked)
		}
		cancelWaits() // cancels two of the four waits for one run, and the only wait for another run
		synctest.Wait()
		first.send(runEndedMessage(refs[0].ID()), nodetest.UnavailableError())
		second := <-w.streams
		if asked := second.requestedRuns(); second.node == first.node || !slices.Equal(asked, []string{refs[1].ID()}) {
			t.Errorf("node %s after %s got requests for runs %q, want the second run, at another node", second.node, first.node, asked)
		}
		wait(t.Context(), refs[3])
		if asked := second.requestedRuns(); !slices.Equal(asked, []string{refs[3].ID()}) {
			t.Errorf("second node got requests for runs %q, want the fourth run", asked)
		}
		second.send(runEndedMessage(refs[3].ID()), runEndedMessage(refs[1].ID()))
		var got []string
		for len(results) > 0 {
			got = append(got, <-results)
		}
		if slices.Sort(got); !slices.Equal(got, []string{refs[0].ID(), refs[1].ID(), refs[1].ID(), refs[3].ID()}) {
			t.Errorf("got results of runs %q, want the results for the four waits that were not cancelled", got)
		}
	})
}

func TestResultContainsOutputsOrFirstError(t *testing.T) {
	text := func(s string) *string { return &s }
	for name, c := range map[string]struct {
		results []*compat.StepRunResult
		outputs int
		failed  string
	}{
		"all completed":          {[]*compat.StepRunResult{{TaskName: "a", Output: text("1")}, {TaskName: "b", Output: text("{}")}}, 2, ""},
		"one skipped":            {[]*compat.StepRunResult{{TaskName: "a", Output: text("1")}, {TaskName: "b"}}, 1, ""},
		"two failed":             {[]*compat.StepRunResult{{TaskName: "a", Output: text("1")}, {TaskName: "b", Error: text("no disk")}, {TaskName: "c", Error: text("too late")}}, 0, "b no disk"},
		"one failed with output": {[]*compat.StepRunResult{{TaskName: "a", Output: text("1"), Error: text("no disk")}}, 0, "a no disk"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newFakeCluster(t)
				run := startRuns(t, w, 1)[0]
				go func() { (<-w.streams).replies <- &compat.WorkflowRunEvent{WorkflowRunId: run.ID(), Results: c.results} }()
				res, err := run.Result(t.Context())
				failed := ""
				if e, ok := errors.AsType[*limpet.RunError](err); ok {
					failed = e.Task + " " + e.Message
				}
				if failed != c.failed || (err == nil) != (failed == "") || err == nil && len(res.Outputs) != c.outputs {
					t.Errorf("got result %v, error %v", res, err)
				}
			})
		})
	}
}

func TestRunManyReturnsOneOutputPerRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		w.answer = answerWithInputAsRunID
		task := limpet.NewStandaloneTask(w.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		refs, err := task.RunMany(t.Context(), []testInput{{1}, {2}})
		if err != nil || len(refs) != 2 {
			t.Fatal(refs, err)
		}
		go func() {
			node := <-w.streams
			for range refs {
				node.replies <- runEndedMessage((<-node.requests).(*compat.SubscribeToWorkflowRunsRequest).GetWorkflowRunId()) //nolint:forcetypeassert // requests of this method have this type
			}
		}()
		for i, r := range refs {
			if got, err := r.Result(t.Context()); err != nil || got.N != i+1 {
				t.Errorf("run %d: got %v, error %v; want the output of this run", i, got, err)
			}
		}
		if err := w.client.Close(); err != nil {
			t.Error(err)
		}
		if _, err := refs[0].Result(t.Context()); !errors.Is(err, nodes.ErrClosed) {
			t.Errorf("got error %v from a closed client, want an error that the client is closed", err)
		}
	})
}

func TestRunErrorMessage(t *testing.T) {
	for want, e := range map[string]limpet.RunError{
		`run r: task "x": no disk`:                 {RunID: "r", Task: "x", Message: "no disk"},
		"run r did not complete: it was cancelled": {RunID: "r", Message: "it was cancelled"},
	} {
		if e.Error() != want {
			t.Errorf("got %q, want %q", e.Error(), want)
		}
	}
	if err := limpet.NonRetryable(nil); err != nil {
		t.Errorf("NonRetryable(nil) returned %v, want nil", err)
	}
}

// awaitResult waits for a run in a goroutine. The channel receives the error of the wait.
func awaitResult(ctx context.Context, r *limpet.RunRef) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, err := r.Result(ctx)
		ended <- err
	}()
	synctest.Wait()
	return ended
}

// A run can be replayed, so each wait needs its own request.
func TestEachLaterWaitIsRequestedAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		refs := startRuns(t, w, 2)
		var stream *fakeStream
		for i := range 65 {
			run := refs[i%2]
			ended := awaitResult(t.Context(), run)
			if stream == nil {
				stream = <-w.streams
			}
			if asked := slices.Compact(stream.requestedRuns()); !slices.Equal(asked, []string{run.ID()}) {
				t.Fatalf("wait %d has requested %q, want %s", i+1, asked, run.ID())
			}
			if stream.send(runEndedMessage(run.ID())); <-ended != nil {
				t.Fatalf("wait %d has failed", i+1)
			}
		}
	})
}

func TestWaitAfterAnUnusedStreamBrokeOpensAStreamAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster(t)
		for _, run := range startRuns(t, w, 3) {
			testkit.Takes(t, 0, func() {
				ended := awaitResult(t.Context(), run)
				stream := <-w.streams
				if asked := slices.Compact(stream.requestedRuns()); !slices.Equal(asked, []string{run.ID()}) {
					t.Errorf("got requests for %q, want %s", asked, run.ID())
				}
				if stream.send(runEndedMessage(run.ID()), nodetest.UnavailableError()); <-ended != nil {
					t.Error("the wait has failed")
				}
			})
			if time.Sleep(time.Minute); len(w.streams) > 0 {
				t.Fatal("the client opened a stream although nobody waits")
			}
		}
	})
}
