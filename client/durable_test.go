package limpet_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// durableWorker is a worker with durable tasks. The test answers its steps.
type durableWorker struct {
	*fakeCluster

	t                  *testing.T
	assignments, steps *fakeStream
	stop               func() error
}

// startDurableWorker runs a worker, and returns when both of its streams are open.
func (w *fakeCluster) startDurableWorker(t *testing.T, opts ...limpet.WorkerOption) *durableWorker {
	t.Helper()
	d := &durableWorker{fakeCluster: w, t: t}
	d.assignments, d.stop = w.startWorker(t, opts...)
	d.steps = <-w.streams
	if d.steps.method != "DurableTask" {
		d.assignments, d.steps = d.steps, d.assignments
	}
	synctest.Wait()
	if got := d.steps.takeSteps(); len(got) != 1 || got[0].GetRegisterWorker().GetWorkerId() != "w" {
		t.Errorf("the stream of durable tasks begins with %v, want the id of the worker", got)
	}
	return d
}

// durableAssignment returns the message that assigns an attempt of the durable task "x" of the workflow "x".
func durableAssignment(invocation int32) *compat.AssignedAction {
	a := newAssignment("x:x", 0)
	a.DurableTaskInvocationCount = &invocation
	return a
}

// takeSteps returns the messages that the worker has sent since the last call.
func (l *fakeStream) takeSteps() (list []*compatv1.DurableTaskRequest) {
	for {
		select {
		case r := <-l.requests:
			list = append(list, r.(*compatv1.DurableTaskRequest)) //nolint:forcetypeassert // the stream has this type
		default:
			return list
		}
	}
}

// takeStep returns the only message that the worker has sent since the last call.
func (l *fakeStream) takeStep(t *testing.T) *compatv1.DurableTaskRequest {
	t.Helper()
	list := l.takeSteps()
	if len(list) != 1 {
		t.Fatalf("the worker has sent %v, want one message", list)
	}
	return list[0]
}

func stepRef(invocation int32, node int64) *compatv1.DurableEventLogEntryRef {
	return &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: "task-run", InvocationCount: invocation, BranchId: 1, NodeId: node}
}

func waitAck(invocation int32, node int64) *compatv1.DurableTaskResponse {
	return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_WaitForAck{WaitForAck: &compatv1.DurableTaskEventWaitForAckResponse{Ref: stepRef(invocation, node)}}}
}

func memoAck(node int64, value string) *compatv1.DurableTaskResponse {
	return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_MemoAck{MemoAck: &compatv1.DurableTaskEventMemoAckResponse{
		Ref: stepRef(1, node), MemoAlreadyExisted: value != "", MemoResultPayload: []byte(value),
	}}}
}

func stepResult(invocation int32, node int64, payload string) *compatv1.DurableTaskResponse {
	return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EntryCompleted{EntryCompleted: &compatv1.DurableTaskEventLogEntryCompletedResponse{
		Ref: stepRef(invocation, node), Payload: []byte(payload),
	}}}
}

func stepError(kind compatv1.DurableTaskErrorType, text string) *compatv1.DurableTaskResponse {
	return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_Error{Error: &compatv1.DurableTaskErrorResponse{
		Ref: stepRef(1, 4), ErrorType: kind, ErrorMessage: text,
	}}}
}

func evictionAck(invocation int32) *compatv1.DurableTaskResponse {
	return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EvictionAck{EvictionAck: &compatv1.DurableTaskEvictionAckResponse{
		DurableTaskExternalId: "task-run", InvocationCount: invocation,
	}}}
}

// durableFunc is the function of a durable task in these tests.
type durableFunc func(ctx limpet.DurableContext) (testOutput, error)

// testDurable assigns a durable task with the function fn to a worker, and calls test. No virtual time may pass.
func testDurable(t *testing.T, fn durableFunc, test func(w *durableWorker), opts ...limpet.StandaloneOption) {
	t.Helper()
	testDurableWithin(t, 0, fn, test, opts...)
}

// testDurableWithin is like testDurable, for tests that can take up to limit.
func testDurableWithin(t *testing.T, limit time.Duration, fn durableFunc, test func(w *durableWorker), opts ...limpet.StandaloneOption) {
	t.Helper()
	testkit.Within(t, limit, func(t *testing.T) {
		w := newFakeCluster(t)
		task := limpet.NewStandaloneDurableTask(w.client, "x", func(ctx limpet.DurableContext, _ testInput) (testOutput, error) { return fn(ctx) }, opts...)
		d := w.startDurableWorker(t, limpet.WithWorkflows(task), limpet.WithDurableSlots(2))
		d.assignments.send(durableAssignment(1))
		test(d)
		if err := d.stop(); err != nil {
			t.Error(err)
		}
	})
}

// wantReport checks the only final report of the task.
func (w *durableWorker) wantReport(t *testing.T, kind compat.StepActionEventType, text string) {
	t.Helper()
	got := w.takeReports()
	if len(got[completedEvent])+len(got[failedEvent]) != 1 || len(got[kind]) != 1 || !strings.Contains(got[kind][0].GetEventPayload(), text) {
		t.Errorf("got reports %v, want %s with %q", got, kind, text)
	}
}

func TestDurableTaskIsRegisteredWithItsOwnSlots(t *testing.T) {
	testDurable(t, func(limpet.DurableContext) (testOutput, error) { return testOutput{N: 1}, nil }, func(w *durableWorker) {
		t := w.t
		w.wantReport(t, completedEvent, `{"N":1`)
		put := w.takeCalls("PutWorkflow")[0].request.(*compatv1.CreateWorkflowVersionRequest).GetTasks()[0] //nolint:forcetypeassert // requests of this method have this type
		if !put.GetIsDurable() || put.GetSlotRequests()["durable"] != 3 || len(put.GetSlotRequests()) != 1 || put.GetTimeout() != "1h0m0s" {
			t.Errorf("got task %v, want a durable one with 3 durable slots and a timeout of an hour", put)
		}
		if r := w.takeCalls("Register")[0].request.(*compat.WorkerRegisterRequest); r.GetSlotConfig()["durable"] != 2 { //nolint:forcetypeassert // requests of this method have this type
			t.Errorf("got slots %v, want 2 durable ones", r.GetSlotConfig())
		}
	}, limpet.WithTaskSlots(3))
}

func TestDurableTaskWaitsForConditions(t *testing.T) {
	testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) {
		approval := limpet.Event("approval", limpet.WithScope(ctx.RunID()), limpet.WithExpression("input.N > 1"), limpet.WithLookBack(time.Minute))
		late, other := limpet.After(time.Hour), limpet.Event("approval")
		res, err := ctx.WaitFor(limpet.Any(approval, late), other)
		if err != nil {
			return testOutput{}, err
		}
		var out testOutput
		if !res.IsMet(approval) || res.IsMet(late) || !res.IsMet(limpet.Any(late, approval)) || res.Into(late, &out) == nil {
			t.Error("the result says that another condition was met than the approval")
		}
		return out, res.Into(approval, &out)
	}, func(w *durableWorker) {
		t := w.t
		r := w.steps.takeStep(t)
		sleeps, events := r.GetWaitFor().GetWaitForConditions().GetSleepConditions(), r.GetWaitFor().GetWaitForConditions().GetUserEventConditions()
		if len(sleeps) != 1 || len(events) != 2 || sleeps[0].GetSleepFor() != "1h0m0s" || sleeps[0].GetBase().GetOrGroupId() != events[0].GetBase().GetOrGroupId() ||
			events[0].GetBase().GetOrGroupId() == events[1].GetBase().GetOrGroupId() {
			t.Fatalf("got %v, want a sleep of an hour and an event as alternatives, and another event", r)
		}
		if e := events[0]; e.GetUserEventKey() != "approval" || e.GetEventScope() != "the-run" || e.GetBase().GetExpression() != "input.N > 1" ||
			!e.GetConsiderEventsSince().AsTime().Equal(time.Now().Add(-time.Minute)) {
			t.Errorf("got event %v, want the options of the condition", e)
		}
		keys := []string{events[0].GetBase().GetReadableDataKey(), events[1].GetBase().GetReadableDataKey()}
		w.steps.send(waitAck(1, 1), stepResult(1, 1, fmt.Sprintf(`{"CREATE":{%q:[{"N":7}],%q:[{"N":8}]}}`, keys[0], keys[1])))
		w.wantReport(t, completedEvent, `{"N":7`)
	})
}

// A later attempt gets the value at its first call, so the repeated call must not be a step of its own.
func TestRepeatedMemoUsesTheStepOfTheFailedOne(t *testing.T) {
	testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) {
		if _, err := limpet.Memo(ctx, "n", func() (int, error) { return 0, errors.New("busy") }); err == nil {
			return testOutput{}, errors.New("the first call has returned no error")
		}
		n, err := limpet.Memo(ctx, "n", func() (int, error) { return 5, nil })
		return testOutput{N: n}, err
	}, func(w *durableWorker) {
		t := w.t
		w.steps.takeStep(t)
		w.steps.send(memoAck(1, ""))
		if r := w.steps.takeStep(t); r.GetCompleteMemo().GetRef().GetNodeId() != 1 {
			t.Errorf("got %v, want the value of step 1", r)
		}
		w.steps.send(stepResult(1, 1, ""))
		w.wantReport(t, completedEvent, `{"N":5`)
	})
}

func TestMemoIsStoredOnceAndReturnedLater(t *testing.T) {
	computed := 0
	fn := func(ctx limpet.DurableContext) (testOutput, error) {
		n, err := limpet.Memo(ctx, "n", func() (int, error) { computed++; return 5, nil })
		if err != nil {
			return testOutput{}, err
		}
		at, err := ctx.Now()
		return testOutput{N: n, Worker: at.String()}, err
	}
	testDurable(t, fn, func(w *durableWorker) {
		t := w.t
		if r := w.steps.takeStep(t); string(r.GetMemo().GetKey()) != "n" {
			t.Errorf("got %v, want a memo with the key n", r)
		}
		w.steps.send(memoAck(1, ""))
		if r := w.steps.takeStep(t).GetCompleteMemo(); string(r.GetPayload()) != "5" || r.GetRef().GetNodeId() != 1 {
			t.Errorf("got %v, want the computed value", r)
		}
		if synctest.Wait(); len(w.steps.takeSteps()) > 0 {
			t.Error("the task has continued before the cluster has stored the value of the memo")
		}
		w.steps.send(stepResult(1, 1, ""))
		w.steps.send(memoAck(2, `"2001-02-03T04:05:06Z"`))
		w.wantReport(t, completedEvent, `{"N":5,"Worker":"2001-02-03 04:05:06 +0000 UTC"}`)
	})
	testDurable(t, fn, func(w *durableWorker) {
		t := w.t
		w.steps.send(memoAck(1, "6"))
		w.steps.send(memoAck(2, `"2001-02-03T04:05:06Z"`))
		w.wantReport(t, completedEvent, `{"N":6`)
	})
	if computed != 1 {
		t.Errorf("the value was computed %d times, want once, because the second task has got a stored one", computed)
	}
}

// A step that has no answer when the stream breaks may have been applied. The worker repeats it with the same id, so that the
// cluster applies it only once.
func TestBrokenStreamDoesNotFailSteps(t *testing.T) {
	testDurableWithin(t, 2*firstPause, func(ctx limpet.DurableContext) (testOutput, error) {
		return testOutput{N: 3}, errors.Join(ctx.SleepFor(time.Minute), ctx.SleepFor(time.Second))
	}, func(w *durableWorker) {
		t := w.t
		first := w.steps.takeStep(t)
		reconnect := func() []*compatv1.DurableTaskRequest {
			w.steps.send(status.Error(codes.Unavailable, "the node stops"))
			w.steps = <-w.streams
			synctest.Wait()
			got := w.steps.takeSteps()
			if len(got) == 0 || got[0].GetRegisterWorker() == nil {
				t.Fatalf("the new stream begins with %v, want the id of the worker", got)
			}
			return got[1:]
		}
		if got := reconnect(); len(got) != 1 || first.GetRequestId() == "" || !proto.Equal(got[0], first) {
			t.Fatalf("got %v on the new stream, want the step %v again", got, first)
		}
		w.steps.send(waitAck(1, 1))
		got := reconnect()
		if len(got) != 1 || len(got[0].GetWorkerStatus().GetWaitingEntries()) != 1 || got[0].GetWorkerStatus().GetWaitingEntries()[0].GetNodeId() != 1 {
			t.Fatalf("got %v on the new stream, want only the step that the task waits for", got)
		}
		w.steps.send(stepResult(1, 1, `{}`))
		if second := w.steps.takeStep(t); second.GetWaitFor() == nil || second.GetRequestId() == first.GetRequestId() {
			t.Errorf("got %v, want the second step with an id of its own", second)
		}
		w.steps.send(waitAck(1, 2), stepResult(1, 2, `{}`))
		w.wantReport(t, completedEvent, `{"N":3`)
	})
}

// The node may have sent a result on a stream that has broken, so the worker repeats every second what it waits for.
func TestWorkerAsksForResults(t *testing.T) {
	testDurableWithin(t, 3*time.Second, func(ctx limpet.DurableContext) (testOutput, error) { return testOutput{}, ctx.SleepFor(time.Minute) }, func(w *durableWorker) {
		t := w.t
		w.steps.takeStep(t)
		w.steps.send(waitAck(1, 1))
		for range 3 {
			time.Sleep(time.Second)
			synctest.Wait()
			if got := w.steps.takeStep(t).GetWorkerStatus(); len(got.GetWaitingEntries()) != 1 || got.GetWaitingEntries()[0].GetInvocationCount() != 1 || got.GetWorkerId() != "w" {
				t.Errorf("got status %v, want the step that the task waits for", got)
			}
		}
		w.steps.send(stepResult(1, 1, `{}`), stepResult(1, 1, `{}`))
		w.wantReport(t, completedEvent, "")
	})
}

func TestRefusedStepsReturnErrors(t *testing.T) {
	for name, c := range map[string]struct {
		kind    compatv1.DurableTaskErrorType
		changed bool
	}{
		"changed step": {compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM, true},
		"other reason": {compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_UNSPECIFIED, false},
	} {
		t.Run(name, func(t *testing.T) {
			testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) {
				err := ctx.SleepFor(time.Minute)
				if e, ok := errors.AsType[*limpet.StepChangedError](err); ok != c.changed || ok && (e.Node != 4 || e.Branch != 1 || e.TaskRunID != "task-run") {
					t.Errorf("got error %#v, want a StepChangedError of step 1/4: %t", err, c.changed)
				}
				return testOutput{}, err
			}, func(w *durableWorker) {
				t := w.t
				w.steps.send(stepError(c.kind, "not this one"))
				w.wantReport(t, failedEvent, "not this one")
			})
		})
	}
}

// All durable tasks of a worker share one stream. If the worker repeated a message that ends the stream, none of them could
// continue.
func TestUnacceptableStepFailsAlone(t *testing.T) {
	for name, c := range map[string]struct {
		key, want string
		refused   bool // the node ends the stream when it gets the message
	}{
		"too large":     {strings.Repeat("x", 20<<10), "the limit is 64 kB", true},
		"invalid UTF-8": {"caf\xe9", "invalid UTF-8", false},
	} {
		t.Run(name, func(t *testing.T) {
			testDurableWithin(t, firstPause, func(ctx limpet.DurableContext) (testOutput, error) {
				if err := ctx.WaitForEvent(c.key, nil); err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("the step returns error %v, want %q", err, c.want)
				}
				return testOutput{N: 4}, ctx.SleepFor(time.Second)
			}, func(w *durableWorker) {
				if c.refused {
					w.steps.takeStep(w.t)
					w.steps.send(status.Error(codes.InvalidArgument, c.want))
				}
				w.steps = <-w.streams
				synctest.Wait()
				if got := w.steps.takeSteps(); len(got) != 2 || len(got[1].GetWaitFor().GetWaitForConditions().GetSleepConditions()) != 1 {
					t.Errorf("the new stream begins with %v, want the id of the worker and the second step", got)
				}
				w.steps.send(waitAck(1, 1), stepResult(1, 1, `{}`))
				w.wantReport(w.t, completedEvent, `{"N":4`)
			})
		})
	}
}

func TestServerWithoutDurableTasks(t *testing.T) {
	testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) { return testOutput{}, ctx.SleepFor(time.Minute) }, func(w *durableWorker) {
		t := w.t
		w.steps.send(status.Error(codes.Unimplemented, "unknown service"))
		w.wantReport(t, failedEvent, "the server does not support durable tasks")
	})
}

func TestRefusedChildRunUsesNoIndex(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		child := limpet.NewStandaloneTask(w.client, "child", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		task := limpet.NewStandaloneDurableTask(w.client, "x", func(ctx limpet.DurableContext, _ testInput) (testOutput, error) {
			if out, err := child.Run(ctx, testInput{1}); err == nil {
				return out, nil
			}
			return child.Run(ctx, testInput{1})
		})
		d := w.startDurableWorker(t, limpet.WithWorkflows(task))
		d.assignments.send(durableAssignment(1))
		for call := range 2 {
			if runs := d.steps.takeStep(t).GetTriggerRuns().GetTriggerOpts(); len(runs) != 1 || runs[0].GetChildIndex() != 0 {
				t.Errorf("call %d starts %v, want one run with the index 0", call, runs)
			}
			d.steps.send(stepError(compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_UNSPECIFIED, "no memory"))
		}
		d.wantReport(t, failedEvent, "no memory")
		if err := d.stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestEventNeedsKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		if err := newFakeCluster(t).client.Push(t.Context(), "", struct{}{}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v, want an error for the empty key", err)
		}
	})
}

func TestChildRunsOfDurableTaskAreSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		child := limpet.NewStandaloneTask(w.client, "child", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		flow := limpet.NewWorkflow[testInput](w.client, "flow")
		for _, name := range []string{"a", "b"} {
			limpet.NewTask(flow, name, func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })
		}
		task := limpet.NewStandaloneDurableTask(w.client, "x", func(ctx limpet.DurableContext, _ testInput) (out testOutput, err error) {
			refs, err := child.RunMany(ctx, []testInput{{1}, {2}})
			if err != nil {
				return out, err
			}
			for _, r := range refs {
				one, err := r.Result(ctx)
				if err != nil {
					return out, err
				}
				out.N += one.N
			}
			res, err := flow.Run(ctx, testInput{3})
			if err != nil {
				return out, err
			}
			var b testOutput
			if err := res.Into("b", &b); err != nil {
				return out, err
			}
			out.N += b.N
			_, err = child.Run(ctx, testInput{4}, limpet.WithRunKey("last"))
			if e, ok := errors.AsType[*limpet.RunError](err); !ok || e.RunID != "run-4" || e.Task != "child" || e.Message != "no disk" {
				t.Errorf("got error %v for the failed child run, want a RunError with its id, its task and its error", err)
			}
			return out, nil
		})
		d := w.startDurableWorker(t, limpet.WithWorkflows(task))
		d.assignments.send(durableAssignment(1))
		ack := func(nodes ...int64) *compatv1.DurableTaskResponse {
			a := &compatv1.DurableTaskEventTriggerRunsAckResponse{DurableTaskExternalId: "task-run", InvocationCount: 1}
			for _, n := range nodes {
				a.RunEntries = append(a.RunEntries, &compatv1.DurableTaskRunAckEntry{BranchId: 1, NodeId: n, WorkflowRunExternalId: fmt.Sprintf("run-%d", n)})
			}
			return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_TriggerRunsAck{TriggerRunsAck: a}}
		}
		var inputs []string
		for _, r := range d.steps.takeStep(t).GetTriggerRuns().GetTriggerOpts() {
			inputs = append(inputs, r.GetInput()+r.GetParentTaskRunExternalId()+fmt.Sprint(r.GetChildIndex()))
		}
		if want := []string{`{"N":1}task-run0`, `{"N":2}task-run1`}; !slices.Equal(inputs, want) {
			t.Errorf("got child runs %q, want %q", inputs, want)
		}
		// The second run ends first, and its result arrives before the task waits for it.
		d.steps.send(ack(1, 2), stepResult(1, 2, `{"N":20}`), stepResult(1, 1, `{"N":10}`))
		d.steps.send(ack(3), stepResult(1, 3, `{"a":{"N":1},"b":{"N":100}}`))
		failed := stepResult(1, 4, "")
		failed.GetEntryCompleted().IsFailure, failed.GetEntryCompleted().ErrorMessage = true, new("no disk")
		d.steps.send(ack(4), failed)
		d.wantReport(t, completedEvent, `{"N":130`)
		if n := len(d.takeCalls("TriggerWorkflow")) + len(d.takeCalls("BulkTriggerWorkflow")); n > 0 {
			t.Errorf("%d runs were started by other calls than steps, want none", n)
		}
		if err := d.stop(); err != nil {
			t.Error(err)
		}
	})
}

// sleepTwice is a task that records its attempts.
func sleepTwice(attempts *[]string) durableFunc {
	return func(ctx limpet.DurableContext) (testOutput, error) {
		err := ctx.SleepFor(24 * time.Hour)
		*attempts = append(*attempts, fmt.Sprintf("%q %t", ctx.Resumed(), errors.Is(err, limpet.ErrEvicted)))
		return testOutput{}, err
	}
}

// expectEviction advances the time until the worker evicts a task, and returns how long this took.
func (w *durableWorker) expectEviction(t *testing.T) (time.Duration, string) {
	t.Helper()
	for start := time.Now(); time.Since(start) < 2*time.Hour; time.Sleep(time.Second) {
		synctest.Wait()
		for _, r := range w.steps.takeSteps() {
			if e := r.GetEvictInvocation(); e != nil {
				return time.Since(start), e.GetReason()
			}
		}
	}
	t.Fatal("the worker has evicted no task within two hours")
	return 0, ""
}

func TestLongWaitEvictsTask(t *testing.T) {
	var attempts []string
	testDurableWithin(t, 15*time.Minute, sleepTwice(&attempts), func(w *durableWorker) {
		t := w.t
		w.steps.send(waitAck(1, 1))
		if after, why := w.expectEviction(t); after != 15*time.Minute {
			t.Errorf("the task was evicted after %s (%s), want 15 minutes", after, why)
		}
		w.steps.send(evictionAck(1))
		if got := w.takeReports(); len(got[completedEvent])+len(got[failedEvent]) > 0 || !slices.Equal(attempts, []string{`"" true`}) {
			t.Errorf("after the eviction, got reports %v and attempts %q, want no report, and one attempt that has got ErrEvicted", got, attempts)
		}
		again := durableAssignment(2)
		again.AdditionalMetadata = new(`{"limpet.resumed":"warm"}`)
		w.assignments.send(again, again)
		w.steps.send(waitAck(2, 1), stepResult(2, 1, `{}`))
		w.wantReport(t, completedEvent, "")
		if want := []string{`"" true`, `"warm" false`}; !slices.Equal(attempts, want) {
			t.Errorf("got attempts %q, want %q", attempts, want)
		}
	})
}

func TestTimeoutOrFullSlotsEvictEarlier(t *testing.T) {
	var attempts []string
	for name, c := range map[string]struct {
		opts []limpet.StandaloneOption
		want time.Duration
	}{
		"execution timeout": {[]limpet.StandaloneOption{limpet.WithExecutionTimeout(100 * time.Second)}, 90 * time.Second},
		"other time":        {[]limpet.StandaloneOption{limpet.WithEvictAfter(5 * time.Second)}, 5 * time.Second},
		"uses all slots":    {[]limpet.StandaloneOption{limpet.WithTaskSlots(2)}, 10 * time.Second},
		"shortest time":     {[]limpet.StandaloneOption{limpet.WithEvictAfter(time.Second)}, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			testDurableWithin(t, c.want+time.Second, sleepTwice(&attempts), func(w *durableWorker) {
				t := w.t
				w.steps.send(waitAck(1, 1))
				if after, why := w.expectEviction(t); after != c.want {
					t.Errorf("the task was evicted after %s (%s), want %s", after, why, c.want)
				}
				w.steps.send(stepError(0, "no"))
				w.expectEviction(t)
				w.steps.send(evictionAck(1))
			}, c.opts...)
		})
	}
}

func TestStoppingWorkerEvictsWaitingTasks(t *testing.T) {
	for name, timeout := range map[string]time.Duration{"at once": 0, "after its tasks": time.Minute} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var attempts []string
				w := newFakeCluster(t)
				fn := sleepTwice(&attempts)
				task := limpet.NewStandaloneDurableTask(w.client, "x", func(ctx limpet.DurableContext, _ testInput) (testOutput, error) { return fn(ctx) }, limpet.WithEvictAfter(0))
				d := w.startDurableWorker(t, limpet.WithWorkflows(task), limpet.WithDrainTimeout(timeout))
				d.assignments.send(durableAssignment(1))
				d.steps.send(waitAck(1, 1))
				time.Sleep(2 * time.Hour)
				for _, r := range d.steps.takeSteps() {
					if r.GetEvictInvocation() != nil {
						t.Error("the worker has evicted a task that must stay")
					}
				}
				ended := make(chan error, 1)
				go func() { ended <- d.stop() }()
				start := time.Now()
				d.expectEviction(t)
				d.steps.send(evictionAck(1))
				if err := <-ended; err != nil || time.Since(start) > time.Second {
					t.Errorf("the worker has stopped after %s with error %v, want less than a second and no error", time.Since(start), err)
				}
				if !slices.Equal(attempts, []string{`"" true`}) {
					t.Errorf("got attempts %q, want one that was evicted", attempts)
				}
			})
		})
	}
}

// The cluster has given the task to another worker, for example after the connection was lost for a while.
func TestReplacedAttemptStops(t *testing.T) {
	testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) {
		err := ctx.SleepFor(time.Hour)
		if !errors.Is(err, limpet.ErrSuperseded) || !errors.Is(ctx.SleepFor(time.Hour), limpet.ErrSuperseded) {
			t.Errorf("got error %v, want ErrSuperseded", err)
		}
		return testOutput{}, err
	}, func(w *durableWorker) {
		t := w.t
		w.steps.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_ServerEvict{ServerEvict: &compatv1.DurableTaskServerEvictNotice{
			DurableTaskExternalId: "task-run", InvocationCount: 1,
		}}})
		if got := w.takeReports(); len(got[completedEvent])+len(got[failedEvent]) > 0 {
			t.Errorf("got reports %v of a replaced attempt, want none", got)
		}
	})
}

func TestInvalidDurableOptions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		plain := limpet.NewStandaloneTask(w.client, "plain", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil }, limpet.WithEvictAfter(time.Second))
		negative := limpet.NewStandaloneDurableTask(w.client, "x", func(limpet.DurableContext, testInput) (testOutput, error) { return testOutput{}, nil }, limpet.WithEvictAfter(-time.Second))
		valid := limpet.NewStandaloneDurableTask(w.client, "y", func(limpet.DurableContext, testInput) (testOutput, error) { return testOutput{}, nil })
		for want, opts := range map[string][]limpet.WorkerOption{
			`"plain": WithEvictAfter`: {limpet.WithWorkflows(plain)},
			"-1s":                     {limpet.WithWorkflows(negative)},
			"slots is 0":              {limpet.WithWorkflows(valid), limpet.WithDurableSlots(0)},
		} {
			if _, err := limpet.NewWorker(w.client, "w", opts...); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got error %v, want %q", err, want)
			}
		}
	})
}

func TestInvalidConditionsFailWithoutRetry(t *testing.T) {
	for want, wait := range map[string]func(ctx limpet.DurableContext) error{
		"WaitFor": func(ctx limpet.DurableContext) error { _, err := ctx.WaitFor(); return err },
		"Any":     func(ctx limpet.DurableContext) error { _, err := ctx.WaitFor(limpet.Any()); return err },
		"WithScope": func(ctx limpet.DurableContext) error {
			return ctx.WaitForEvent("e", nil, limpet.WithLookBack(time.Hour))
		},
		`"k"`: func(ctx limpet.DurableContext) error {
			_, err := ctx.Memo("k", func() (any, error) { return make(chan int), nil })
			return err
		},
	} {
		testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) { return testOutput{}, wait(ctx) }, func(w *durableWorker) {
			t := w.t
			w.steps.send(memoAck(1, ""))
			got := w.takeReports()[failedEvent]
			if len(got) != 1 || !strings.Contains(got[0].GetEventPayload(), want) || !got[0].GetShouldNotRetry() {
				t.Errorf("got reports %v, want a final failure with %q", got, want)
			}
		})
	}
}

func TestPushWithScope(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		if err := w.client.PushWith(t.Context(), "approval", map[string]int{"N": 1}, limpet.WithScope("run-7")); err != nil {
			t.Fatal(err)
		}
		r := w.takeCalls("Push")[0].request.(*compat.PushEventRequest) //nolint:forcetypeassert // requests of this method have this type
		if r.GetScope() != "run-7" || !json.Valid([]byte(r.GetPayload())) {
			t.Errorf("got event %v, want the scope run-7", r)
		}
	})
}
