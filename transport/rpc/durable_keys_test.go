package rpc_test

import (
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// payWorkflow returns a workflow with an idempotency key. No worker runs it.
func payWorkflow(expression string) *compatv1.CreateWorkflowVersionRequest {
	def := oneTaskWorkflow("pay")
	def.Idempotency = &compatv1.IdempotencyConfig{Expression: expression, TtlMs: time.Hour.Milliseconds()}
	return def
}

// startPayments takes one step with a child run for each order. The indexes of the child runs begin with first.
func (w *durableWorker) startPayments(a *compat.AssignedAction, first int32, orders ...string) *compatv1.DurableTaskResponse {
	w.t.Helper()
	var runs []*compatv1.TriggerWorkflowRequest
	for i, order := range orders {
		runs = append(runs, &compatv1.TriggerWorkflowRequest{Name: "pay", Input: `{"id":"` + order + `"}`, ChildIndex: new(first + int32(i))})
	}
	w.send(childrenFrame(a, runs...))
	return w.next()
}

func TestChildOfDurableTaskTakesItsIdempotencyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		def := payWorkflow("input.id")
		def.ConcurrencyArr = []*compatv1.Concurrency{{Expression: "input.id", MaxRuns: new(int32(1))}}
		w.client.PutWorkflow(t, def)
		a := w.startTask()
		got := w.startPayments(a, 0, "a", "b")
		runs := got.GetTriggerRunsAck().GetRunEntries()
		if len(runs) != 2 {
			t.Fatalf("the step is answered with %v, want two runs", got)
		}
		holder := runs[0].GetWorkflowRunExternalId()
		if run, _ := w.cluster.View().Run(state.RunID(holder)); run.Key != "a" {
			t.Errorf("the child run has the key %q, want a", run.Key)
		}
		if n := w.cluster.View().Counts().Cases; n != 0 {
			t.Errorf("%d keys of limits wait for the leader, want none", n)
		}
		before := w.cluster.View().Counts().Runs
		if got := w.startPayments(a, 2, "c", "a"); !strings.Contains(got.GetError().GetErrorMessage(), holder) {
			t.Errorf("a key in use is answered with %v, want an error that names run %s", got, holder)
		}
		if got := w.startPayments(a, 4, "order-d", "order-d"); !strings.Contains(got.GetError().GetErrorMessage(), "order-d") {
			t.Errorf("the same key twice is answered with %v, want an error that names the key", got)
		}
		if n := w.cluster.View().Counts().Runs - before; n != 0 {
			t.Errorf("the refused steps have started %d runs", n)
		}
	})
}

func TestStoredChildDoesNotDependOnItsWorkflow(t *testing.T) {
	put := func(expression string) func(*durableWorker) {
		return func(w *durableWorker) { w.client.PutWorkflow(w.t, payWorkflow(expression)) }
	}
	for name, change := range map[string]func(*durableWorker){
		"the same key":        put("input.id"),
		"another key":         put("'new:' + input.id"),
		"a failed expression": put("input.missing"),
		"an invalid workflow": put("input.id == 'a'"),
		"a deleted workflow": func(w *durableWorker) {
			res := w.cluster.Propose(w.t, &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{
				DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: string(w.cluster.Tenant), Workflow: "pay", Force: true},
			}})
			if res.Refusal != nil {
				w.t.Fatal(res.Refusal)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_PYTHON)
				w.client.PutWorkflow(t, payWorkflow("input.id"))
				a := w.startTask()
				first := w.startPayments(a, 0, "a").GetTriggerRunsAck().GetRunEntries()
				change(w)
				b := w.restart(a)
				got := w.startPayments(b, 0, "a")
				again := got.GetTriggerRunsAck().GetRunEntries()
				if len(first) != 1 || len(again) != 1 || again[0].GetWorkflowRunExternalId() != first[0].GetWorkflowRunExternalId() {
					t.Errorf("the later attempt gets %v, want the child run of %v", got, first)
				}
			})
		})
	}
}

func TestRetakenChildTakesOverItsIdempotencyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		w.client.PutWorkflow(t, payWorkflow("input.id"))
		a := w.startTask()
		failed := w.startPayments(a, 0, "a").GetTriggerRunsAck().GetRunEntries()[0].GetWorkflowRunExternalId()
		w.cancel(failed)
		got := w.startPayments(w.restart(a), 0, "a")
		record, _ := w.cluster.View().IdempotencyRecord(w.cluster.Tenant, "a")
		if runs := got.GetTriggerRunsAck().GetRunEntries(); len(runs) != 1 || runs[0].GetWorkflowRunExternalId() == failed || string(record.Run) == failed {
			t.Errorf("the step is answered with %v, and run %s has the key; want a new run with the key", got, record.Run)
		}
	})
}
