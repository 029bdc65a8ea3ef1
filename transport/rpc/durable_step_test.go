package rpc_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	ordinaryError  = compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_UNSPECIFIED
	nondeterminism = compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM
)

func conditionsFrame(a *compat.AssignedAction, conditions *compatv1.DurableEventListenerConditions) *compatv1.DurableTaskRequest {
	r := waitFrame(a.GetTaskRunExternalId(), a.GetDurableTaskInvocationCount(), "")
	r.GetWaitFor().WaitForConditions = conditions
	return r
}

// sleepsFrame returns a wait with n sleeps of the same length.
func sleepsFrame(a *compat.AssignedAction, n int, length string) *compatv1.DurableTaskRequest {
	return conditionsFrame(a, &compatv1.DurableEventListenerConditions{SleepConditions: slices.Repeat([]*compatv1.SleepMatchCondition{{SleepFor: length}}, n)})
}

func memoValueFrame(ref *compatv1.DurableEventLogEntryRef, value []byte) *compatv1.DurableTaskRequest {
	return &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_CompleteMemo{
		CompleteMemo: &compatv1.DurableTaskCompleteMemoRequest{Ref: ref, Payload: value},
	}}
}

// wantStepError sends a frame, which must be refused with an error of the given type for the field. It returns the step that
// the error refers to.
func (w *durableWorker) wantStepError(r *compatv1.DurableTaskRequest, kind compatv1.DurableTaskErrorType, field string) *compatv1.DurableEventLogEntryRef {
	w.t.Helper()
	w.send(r)
	got := w.wantFrames("error")[0].GetError()
	if got.GetErrorType() != kind || !strings.HasPrefix(got.GetErrorMessage(), field+" ") {
		w.t.Errorf("got the error %v, want the type %s and the field %s", got, kind, field)
	}
	return got.GetRef()
}

// SDKs have their own error for non-determinism, so other refusals must not have this type.
func TestInvalidStepIsOrdinaryErrorAndTakesNoPosition(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a, long := w.startTask(), strings.Repeat("x", 1025)
		longID := memoFrame(a, "k")
		longID.RequestId = long
		event := func(c *compatv1.UserEventMatchCondition) *compatv1.DurableTaskRequest {
			return conditionsFrame(a, &compatv1.DurableEventListenerConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{c}})
		}
		for _, c := range []struct {
			field string
			frame *compatv1.DurableTaskRequest
		}{
			{"durable_task_external_id", waitFrame(noSuchID, 1, "")},
			{"invocation_count", waitFrame(a.GetTaskRunExternalId(), 0, "")},
			{"request_id", longID},
			{"key", memoFrame(a, long)},
			{"ref.node_id", memoValueFrame(stepRef(a, 1), nil)},
			{"wait_for_conditions", sleepsFrame(a, 0, "1s")},
			{"wait_for_conditions", sleepsFrame(a, 1001, "1s")},
			{"wait_for_conditions.user_event_conditions[0].event_scope", event(&compatv1.UserEventMatchCondition{UserEventKey: "e", EventScope: &long})},
			{"wait_for_conditions.user_event_conditions[0].base.or_group_id", event(&compatv1.UserEventMatchCondition{UserEventKey: "e", Base: &compatv1.BaseMatchCondition{OrGroupId: long}})},
			{"trigger_opts", childrenFrame(a)},
			{"trigger_opts", childrenFrame(a, slices.Repeat([]*compatv1.TriggerWorkflowRequest{{Name: "child"}}, 4097)...)},
		} {
			w.wantStepError(c.frame, ordinaryError, c.field)
		}
		w.send(memoFrame(a, long[1:]))
		w.send(sleepsFrame(a, 1000, "1s"))
		w.wantFrames("memo 1", "wait 2")
	})
}

func TestChangedStepIsReportedAsNondeterminism(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		w.send(memoFrame(a, "k"))
		w.send(sleepsFrame(a, 1, "1h"))
		w.wantFrames("memo 1", "wait 2")

		a = w.restart(a)
		w.send(memoFrame(a, "k"))
		w.wantFrames("memo 1")
		for _, frame := range []*compatv1.DurableTaskRequest{sleepsFrame(a, 1, "2h"), memoFrame(a, "l"), childrenFrame(a, newChild())} {
			if ref := w.wantStepError(frame, nondeterminism, "durable_task_external_id"); !proto.Equal(ref, stepRef(a, 2)) {
				t.Errorf("the error for %v refers to %v, want step 2 of invocation 2", frame, ref)
			}
		}
		w.send(sleepsFrame(a, 1, "1h"))
		w.wantFrames("wait 2")
	})
}

// A later attempt receives the value in a message, which also needs room for its other fields.
func TestValueOfMemoMustFitIntoAnswer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const limit, largest = 4096, 4096 - 1024
		w := newDurableWorkerWith(t, transporttest.New(t, transporttest.Config{MaxMessage: limit}), 0, ownSDK())
		a := w.startTask()
		w.send(memoFrame(a, "k"))
		w.wantFrames("memo 1")
		if ref := w.wantStepError(memoValueFrame(stepRef(a, 1), make([]byte, largest+1)), ordinaryError, "payload"); !proto.Equal(ref, stepRef(a, 1)) {
			t.Errorf("the error refers to %v, want the memo", ref)
		}
		w.send(memoValueFrame(stepRef(a, 1), make([]byte, largest)))
		w.wantFrames("result 1")
	})
}

func TestWaitEndsWithEventsThatMeetItsConditions(t *testing.T) {
	event := func(key, group, scope string, since time.Time) *compatv1.UserEventMatchCondition {
		c := &compatv1.UserEventMatchCondition{
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: "data-" + key, OrGroupId: group, Expression: "true"}, UserEventKey: key, EventScope: &scope,
		}
		if !since.IsZero() {
			c.ConsiderEventsSince = timestamppb.New(since)
		}
		return c
	}
	type events = []*compatv1.UserEventMatchCondition
	var never time.Time
	pushed := time.Unix(1_000_000_000, 0)
	// The event a with the scope eu is pushed before the wait. Then a with the scope us, b with eu, and a with eu follow.
	for name, c := range map[string]struct {
		conditions events
		want       string
	}{
		"any scope":                        {events{event("a", "g", "", never)}, `"data-a":[{"n":1}]`},
		"a scope":                          {events{event("a", "g", "eu", never)}, `"data-a":[{"n":3}]`},
		"an earlier event":                 {events{event("a", "g", "eu", pushed)}, `"data-a":[{"n":0}]`},
		"all earlier events":               {events{event("a", "g", "eu", time.Unix(0, 0))}, `"data-a":[{"n":0}]`},
		"an earlier event that is too old": {events{event("a", "g", "eu", pushed.Add(1))}, `"data-a":[{"n":3}]`},
		"one group":                        {events{event("a", "g", "eu", never), event("b", "g", "eu", never)}, `"data-b":[{"n":2}]`},
		"two groups":                       {events{event("a", "g", "eu", never), event("b", "h", "eu", never)}, `"data-a":[{"n":3}],"data-b":[{"n":2}]`},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_GO)
				push := func(n int, key, scope string) {
					r := &compat.PushEventRequest{Key: key, Scope: &scope, Payload: fmt.Sprintf(`{"n":%d}`, n), EventTimestamp: timestamppb.New(pushed)}
					if _, err := w.client.Events.Push(t.Context(), r); err != nil {
						t.Fatal(err)
					}
				}
				push(0, "a", "eu")
				w.send(conditionsFrame(w.startTask(), &compatv1.DurableEventListenerConditions{UserEventConditions: c.conditions}))
				synctest.Wait()
				push(1, "a", "us")
				push(2, "b", "eu")
				push(3, "a", "eu")
				if got := w.wantFrames("wait 1", "result 1")[1].GetEntryCompleted().GetPayload(); string(got) != `{"CREATE":{`+c.want+`}}` {
					t.Errorf("the wait returns %s, want %s", got, c.want)
				}
			})
		})
	}
}

// An output that is not an object would break the stream of all SDKs but TypeScript's.
func TestResultOfChildIsAdaptedToSDK(t *testing.T) {
	for _, c := range []struct {
		sdk     compat.SDKS
		outputs []string // of the child's tasks
		want    string   // empty for a failure
	}{
		{compat.SDKS_GO, []string{"null"}, "{}"},
		{compat.SDKS_GO, []string{"[1]"}, ""},
		{compat.SDKS_TYPESCRIPT, []string{"[1]"}, "[1]"},
		{compat.SDKS_GO, []string{"[1]", `{"n":2}`}, `{"t0":[1],"t1":{"n":2}}`},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			w := newDurableWorker(t, c.sdk)
			flow := workflowWithTasks("child", []string{"t0", "t1<t0"}[:len(c.outputs)]...)
			for _, task := range flow.GetTasks() {
				task.Action = "child:child"
			}
			w.client.PutWorkflow(t, flow)
			a := w.startTask()
			w.send(childrenFrame(a, newChild()))
			w.wantFrames("children 1")
			w.askForResult(stepRef(a, 1))
			for _, output := range c.outputs {
				w.tasks.Completed(t, w.tasks.Next(t), output)
			}
			got := w.next().GetEntryCompleted()
			if string(got.GetPayload()) != c.want || got.GetIsFailure() != (c.want == "") || (got.GetErrorMessage() != "") != (c.want == "") {
				t.Errorf("%s, outputs %s: got %v, want %q", c.sdk, c.outputs, got, c.want)
			}
		})
	}
}

func TestLabelOfWaitIsStored(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		frame := sleepsFrame(a, 1, "1h")
		frame.GetWaitFor().Label = new("cool\x00down")
		w.send(frame)
		w.wantFrames("wait 1")
		if x, _ := w.cluster.View().DurableStep(state.TaskRunID(a.GetTaskRunExternalId()), 1, 1); x.Name != "cool?down" {
			t.Errorf("the step has the name %q, want the label without the byte 0", x.Name)
		}
	})
}
