package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	startedEvent   = compat.StepActionEventType_STEP_EVENT_TYPE_STARTED
	completedEvent = compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED
	failedEvent    = compat.StepActionEventType_STEP_EVENT_TYPE_FAILED
)

// The older attempt can continue for a while after the newer one has started. When it ends, the
// newer one must still be cancellable.
func TestCancelEndsOnlyItsAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		release, causes := make(chan struct{}), map[int32]error{}
		task := limpet.NewStandaloneTask(w.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			<-ctx.Done()
			causes[ctx.RetryCount()] = context.Cause(ctx)
			if ctx.RetryCount() == 0 {
				<-release
			}
			return testOutput{}, ctx.Err()
		})
		stream, stop := w.startWorker(t, limpet.WithWorkflows(task))
		stream.send(newAssignment("x:x", 0), newAssignment("x:x", 1))
		if len(causes) != 1 || !errors.Is(causes[0], limpet.ErrSuperseded) {
			t.Errorf("got cancelled attempts %v, want only the older one", causes)
		}
		stream.send(cancelMessage(newAssignment("x:x", 0)))
		close(release)
		synctest.Wait()
		if len(causes) != 1 {
			t.Errorf("cancel of the older attempt ended %v, want no other attempt to end", causes)
		}
		if stream.send(cancelMessage(newAssignment("x:x", 1))); !errors.Is(causes[1], limpet.ErrCancelled) {
			t.Errorf("cancel of the newer attempt ended %v, want ErrCancelled for the newer one", causes)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

// After a restore from a backup, the cluster can assign the same attempt number again. The proof, which the worker must
// return in its reports, is then different, and the worker must execute the attempt.
func TestRepeatedAssignmentIsIgnored(t *testing.T) {
	first := newAssignment("x:x", 3)
	first.JobRunId = "proof-1"
	for name, c := range map[string]struct {
		change     func(a *compat.AssignedAction)
		runs, ends int
	}{
		"same assignment":        {func(*compat.AssignedAction) {}, 1, 0},
		"another priority":       {func(a *compat.AssignedAction) { a.Priority = 3 }, 1, 0},
		"another attempt":        {func(a *compat.AssignedAction) { a.RetryCount = 4 }, 2, 1},
		"another proof":          {func(a *compat.AssignedAction) { a.JobRunId = "proof-2" }, 2, 1},
		"another task run":       {func(a *compat.AssignedAction) { a.TaskRunExternalId = "other" }, 2, 0},
		"earlier attempt number": {func(a *compat.AssignedAction) { a.RetryCount, a.JobRunId = 0, "proof-0" }, 2, 1},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newFakeCluster(t)
				task := limpet.NewStandaloneTask(w.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
					<-ctx.Done()
					return testOutput{}, nil
				})
				stream, stop := w.startWorker(t, limpet.WithWorkflows(task), limpet.WithDrainTimeout(0))
				second := newAssignment("x:x", 3)
				second.JobRunId = first.GetJobRunId()
				c.change(second)
				stream.send(first, second, second)
				if got := w.takeReports(); len(got[startedEvent]) != c.runs || len(got[completedEvent]) != c.ends {
					t.Errorf("got %d started and %d ended attempts, want %d and %d", len(got[startedEvent]), len(got[completedEvent]), c.runs, c.ends)
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// A node accepts a report only with the proof from the assignment.
func TestReportIdentifiesAssignment(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		task := limpet.NewStandaloneTask(w.client, "X", func(limpet.Context, testInput) (testOutput, error) { return testOutput{N: 1}, nil })
		stream, stop := w.startWorker(t, limpet.WithWorkflows(task))
		a := newAssignment("X:x", 2) // the worker must also find the task if its action is written in another case
		a.JobId, a.JobRunId, a.TaskId = "job", "proof", "task"
		stream.send(a)
		got := w.takeReports()
		for kind, payload := range map[compat.StepActionEventType]string{startedEvent: "", completedEvent: `{"N":1,"Worker":""}`} {
			want := []*compat.StepActionEvent{{
				WorkerId: "w", JobId: "job", JobRunId: "proof", TaskId: "task", TaskRunExternalId: "task-run", ActionId: "X:x", EventType: kind, EventPayload: payload, RetryCount: new(int32(2)),
			}}
			if diff := cmp.Diff(want, got[kind], protocmp.Transform(), protocmp.IgnoreFields(&compat.StepActionEvent{}, "event_timestamp")); diff != "" {
				t.Errorf("%v: %s", kind, diff)
			}
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

// A cancelled attempt must not report a failure, because that would use up a retry. But if the task
// has completed before it noticed the cancellation, the worker must report its output.
func TestCancelledAttemptsReportOnlySuccess(t *testing.T) {
	for name, c := range map[string]struct {
		end   func(stream *fakeStream, stop func() error) error
		want  error
		takes time.Duration
	}{
		"cancel": {func(stream *fakeStream, stop func() error) error {
			done := newAssignment("done:done", 0)
			done.TaskRunExternalId = "done"
			stream.send(cancelMessage(newAssignment("x:x", 0)), cancelMessage(done))
			return stop()
		}, limpet.ErrCancelled, 0},
		"end of drain": {func(_ *fakeStream, stop func() error) error { return stop() }, limpet.ErrStopped, time.Second},
		"newer process": {func(stream *fakeStream, stop func() error) error {
			stream.send(status.Error(codes.FailedPrecondition, "a newer start took the place"))
			if err := stop(); !errors.Is(err, limpet.ErrFenced) {
				return fmt.Errorf("Run returned %w", err)
			}
			return nil
		}, limpet.ErrFenced, 0},
		"revoked token": {func(stream *fakeStream, stop func() error) error {
			stream.send(status.Error(codes.Unauthenticated, "the token was revoked"))
			if err := stop(); status.Code(err) != codes.Unauthenticated || errors.Is(err, limpet.ErrFenced) {
				return fmt.Errorf("Run returned %w", err)
			}
			return nil
		}, limpet.ErrStopped, 0},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, c.takes, func(t *testing.T) {
				w := newFakeCluster(t)
				causes := make(chan error, 2)
				wait := func(ctx limpet.Context, _ testInput) (testOutput, error) {
					<-ctx.Done()
					causes <- context.Cause(ctx)
					if ctx.TaskName() == "done" {
						return testOutput{}, nil
					}
					return testOutput{}, ctx.Err()
				}
				stream, stop := w.startWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "x", wait), limpet.NewStandaloneTask(w.client, "done", wait)), limpet.WithDrainTimeout(time.Second))
				done := newAssignment("done:done", 0)
				done.TaskRunExternalId = "done"
				stream.send(newAssignment("x:x", 0), done)
				if err := c.end(stream, func() error { return stop() }); err != nil {
					t.Error(err)
				}
				for range 2 {
					if err := <-causes; !errors.Is(err, c.want) {
						t.Errorf("got cause %v, want %v", err, c.want)
					}
				}
				got := w.takeReports()
				for _, r := range slices.Concat(got[failedEvent], got[completedEvent]) {
					if r.GetTaskRunExternalId() != "done" || r.GetEventType() != completedEvent {
						t.Errorf("got unexpected report %v", r)
					}
				}
				if len(got[completedEvent]) != 1 && c.want != limpet.ErrFenced { //nolint:errorlint // c.want identifies the test case
					t.Errorf("got %d reports of completed tasks, want 1", len(got[completedEvent]))
				}
			})
		})
	}
}

// A retry would only return the same output again.
func TestOutputThatCannotBeEncodedIsNotRetried(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		stream, stop := w.startWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "x", func(limpet.Context, testInput) (any, error) { return make(chan int), nil })))
		stream.send(newAssignment("x:x", 0))
		if got := w.takeReports()[failedEvent]; len(got) != 1 || !got[0].GetShouldNotRetry() {
			t.Errorf("got reports %v, want one failure without retries", got)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

// A node can't read a report far above its message limit, so it can't fail the task itself.
func TestReportThatIsTooLargeFailsTheAttempt(t *testing.T) {
	large := strings.Repeat("x", 1<<20)
	for name, failure := range map[string]error{"output": nil, "error": errors.New(large)} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newFakeCluster(t)
				w.answer = func(c fakeCall, _ any) error {
					if proto.Size(c.request) > len(large) {
						return status.Error(codes.ResourceExhausted, "message larger than max")
					}
					return nil
				}
				task := limpet.NewStandaloneTask(w.client, "x", func(limpet.Context, testInput) (any, error) { return []string{large}, failure })
				stream, stop := w.startWorker(t, limpet.WithWorkflows(task))
				stream.send(newAssignment("x:x", 0))
				got := slices.DeleteFunc(w.takeReports()[failedEvent], func(e *compat.StepActionEvent) bool { return proto.Size(e) > len(large) })
				if len(got) != 1 || !strings.Contains(got[0].GetEventPayload(), "10485") || got[0].GetShouldNotRetry() != (failure == nil) {
					t.Errorf("got %d accepted failures, want one that names the size, and forbids retries only for an output", len(got))
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Otherwise, each short task would need the time of two calls.
func TestEndIsReportedWithoutWaitingForTheAnswerToTheStart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w, answerStart := newFakeCluster(t), make(chan struct{})
		w.answer = func(c fakeCall, _ any) error {
			if e, ok := c.request.(*compat.StepActionEvent); ok && e.GetEventType() == startedEvent {
				<-answerStart
			}
			return nil
		}
		stream, stop := w.startWorker(t, withIdleTask(w))
		other := newAssignment("x:x", 0)
		other.TaskRunExternalId = "other"
		if stream.send(newAssignment("x:x", 0), other); len(w.takeReports()[completedEvent]) != 2 {
			t.Error("the worker has not reported the end of both tasks")
		}
		close(answerStart)
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}
