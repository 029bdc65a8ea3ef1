package rpc_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// A failed task can choose the delay before its retry. This also works in the report for a batch.
func TestTaskChoosesRetryDelay(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 5)).withWorker("w:w")
		run := f.trigger("w")
		const failed = compat.StepActionEventType_STEP_EVENT_TYPE_FAILED
		for i, c := range []struct {
			after *int64
			want  time.Duration
		}{{new(int64(90_000)), 90 * time.Second}, {new(int64(1 << 60)), 24 * time.Hour}, {new(int64(-5)), 0}, {nil, 0}} {
			a := f.stream.Next(t)
			var err error
			if i%2 == 0 {
				_, err = f.client.Dispatcher.SendStepActionEvent(transporttest.Context(t), &compat.StepActionEvent{
					WorkerId: string(f.worker), JobRunId: a.GetJobRunId(), TaskRunExternalId: string(run), EventType: failed, EventPayload: "slow down", RetryCount: new(a.GetRetryCount()), RetryAfterMs: c.after,
				})
			} else {
				_, err = f.client.Dispatcher.SendBatchActionEvent(transporttest.Context(t), &compat.BatchActionEvent{
					WorkerId: string(f.worker), JobId: a.GetJobRunId(), EventType: failed,
					Items: []*compat.BatchActionEventItem{{TaskRunExternalId: string(run), EventPayload: "slow down", RetryCount: new(a.GetRetryCount()), RetryAfterMs: c.after}},
				})
			}
			if err != nil {
				t.Fatal(err)
			}
			view := f.cluster.View()
			task, _ := view.TaskRun(state.TaskRunID(run))
			if wait := task.Deadline.Sub(view.Now()); (task.Status == state.Backoff) != (c.want > 0) || c.want > 0 && (wait > c.want || wait < c.want-time.Second) {
				t.Errorf("report %d: the task run is %s and its next attempt starts in %v, want %v", i+1, task.Status, wait, c.want)
			}
			f.cluster.Advance(c.want)
		}
	})
}

// SDKs don't send attempt numbers when they report on a batch. If a task run has left the batch in the meantime, the
// report must not end the task run's current attempt.
func TestBatchReportAppliesToCurrentMembers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := oneTaskWorkflow("w")
		flow.Tasks[0].Batch = &compatv1.TaskBatchConfig{BatchMaxSize: 2}
		f := newFixture(t, flow).withWorker("w:w")
		next := func() *compat.AssignedAction {
			t.Helper()
			a := f.stream.Next(t)
			if a.GetActionType() != compat.ActionType_START_BATCH {
				t.Fatalf("got order %v, want START_BATCH", a)
			}
			return a
		}
		report := func(a *compat.AssignedAction, kind compat.StepActionEventType, word string, runs ...state.RunID) {
			t.Helper()
			r := &compat.BatchActionEvent{WorkerId: string(f.worker), JobId: a.GetJobId(), ActionId: a.GetActionId(), BatchId: a.BatchId, EventType: kind}
			for _, run := range runs { // runs can stand for task runs here, because a run with one task has the same id as its task run
				r.Items = append(r.Items, &compat.BatchActionEventItem{TaskRunExternalId: string(run), EventPayload: fmt.Sprintf(`{"%s":"%s"}`, word, run)})
			}
			if _, err := f.client.Dispatcher.SendBatchActionEvent(transporttest.Context(t), r); err != nil {
				t.Fatal(err)
			}
		}
		const completed, failed = compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, compat.StepActionEventType_STEP_EVENT_TYPE_FAILED
		a, b := f.trigger("w"), f.trigger("w")
		first := next()
		report(first, completed, "first", a, b)
		f.replay(string(a))
		c := f.trigger("w")
		second := next()
		members := map[string]json.RawMessage{}
		if err := json.Unmarshal([]byte(second.GetActionPayload()), &members); err != nil || len(members) != 2 || members[string(a)] == nil || members[string(c)] == nil {
			t.Fatalf("got members %s in the second batch, error %v", second.GetActionPayload(), err)
		}
		report(first, failed, "late", a, b)
		report(second, completed, "second", b, a, c) // b is not in the second batch, so its result must stay the same
		for run, word := range map[state.RunID]string{a: "second", b: "first", c: "second"} {
			subscribe(t, f.client, run).wantNext(map[string]string{"w": fmt.Sprintf(`{"%s":"%s"}`, word, run)})
		}
	})
}
