package rpc_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestPutWorkflowV0Twice(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		in := &compat.PutWorkflowRequest{Opts: &compat.CreateWorkflowVersionOpts{Name: "w", Version: "v7", Jobs: []*compat.CreateWorkflowJobOpts{
			{Name: "j", Steps: []*compat.CreateWorkflowStepOpts{{ReadableId: "a", Action: "w:a"}}},
		}}}
		first, err := f.client.Workflows.PutWorkflow(transporttest.Context(t), in)
		if err != nil {
			t.Fatal(err)
		}
		if first.GetOrder() != 1 || first.GetVersion() != "v7" || first.GetCreatedAt() == nil {
			t.Errorf("got version %v", first)
		}
		again, err := f.client.Workflows.PutWorkflow(transporttest.Context(t), in)
		if err != nil || again.GetId() != first.GetId() || again.GetWorkflowId() != first.GetWorkflowId() {
			t.Errorf("repeating the registration returned %v, %v after %v", again, err, first)
		}
	})
}

func TestTriggerWorkflowRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		resp, err := f.client.Admin.TriggerWorkflowRun(transporttest.Context(t), &compatv1.TriggerWorkflowRunRequest{
			WorkflowName: "W", Input: []byte(`{"n":1}`), AdditionalMetadata: []byte(`{"a":"b"}`), Priority: proto.Int32(2),
			DesiredWorkerLabels: map[string]*compatv1.DesiredWorkerLabels{"gpu": {StrValue: new("a100")}},
		})
		if err != nil {
			t.Fatal(err)
		}
		run, ok := f.cluster.View().Run(state.RunID(resp.GetExternalId()))
		if !ok || string(run.Input) != `{"n":1}` || string(run.Metadata) != `{"a":"b"}` || run.Priority != 2 || len(run.Labels) != 1 {
			t.Errorf("got run %+v", run)
		}
		details, err := f.client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: resp.GetExternalId()})
		if err != nil || details.GetDone() || details.GetStatus() != compatv1.RunStatus_QUEUED || details.GetTaskRuns()["w"].GetStatus() != compatv1.RunStatus_QUEUED {
			t.Errorf("got details %v, %v", details, err)
		}
	})
}

func TestUpsertWorkerLabels(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		r := workerRequest("w:w")
		r.Labels = map[string]*compat.WorkerLabels{"model": {StrValue: new("small")}, "zone": {StrValue: new("a")}}
		id := f.client.Register(t, r)
		_, err := f.client.Dispatcher.UpsertWorkerLabels(transporttest.Context(t), &compat.UpsertWorkerLabelsRequest{
			WorkerId: string(id), Labels: map[string]*compat.WorkerLabels{"model": {StrValue: new("large")}, "memory": {IntValue: proto.Int32(64)}},
		})
		if err != nil {
			t.Fatal(err)
		}
		w, _ := f.cluster.View().Worker(id)
		var got []string
		for i := range w.Labels {
			got = append(got, w.Labels[i].Key+"="+w.Labels[i].Value())
		}
		if text := strings.Join(got, " "); text != "memory=64 model=large zone=a" {
			t.Errorf("got labels %s", text)
		}
	})
}

func TestWorkerCancelsItsAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		run := f.trigger("w")
		first := f.stream.Next(t)
		f.stream.Failed(t, first, "again")
		second := f.stream.Next(t)
		const cancelled = compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED
		f.stream.Report(t, first, cancelled, "") // this report must have no effect, because the attempt has already failed
		if r, _ := f.cluster.View().Run(run); r.Status.Final() {
			t.Fatalf("a report about an earlier attempt changed the run to %s", r.Status)
		}
		f.stream.Report(t, second, cancelled, "")
		f.stream.Report(t, second, cancelled, "")
		if got := resultsByTask(subscribe(t, f.client, run).next())["w"]; !strings.HasPrefix(got, "!cancelled") {
			t.Errorf("the caller got %q", got)
		}
	})
}

func TestSessionsAreCounted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t).withWorker("w:w")
		counted := transporttest.MetricValue(t, f.node.Metrics, "limpet_sessions")
		if got := f.node.Hub.Sessions(); len(got) != 1 || got[0] != f.worker || counted != 1 {
			t.Errorf("got sessions %v, and the metric is %v", got, counted)
		}
		_, err := f.client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: "x"})
		if n := transporttest.MetricValue(t, f.node.Metrics, `limpet_refusals_total{code="INVALID"}`); err == nil || n != 1 {
			t.Errorf("got %v refusals in the metric after %v, want 1", n, err)
		}
	})
}

func TestAnswersNameTenantAndWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		a, id, d := f.assignTask(), string(f.worker), f.client.Dispatcher
		want := func(got interface {
			GetTenantId() string
			GetWorkerId() string
		}, err error,
		) {
			t.Helper()
			if err != nil || got.GetTenantId() != string(f.cluster.Tenant) || got.GetWorkerId() != id {
				t.Errorf("got %v, %v, want the tenant %s and the worker %s", got, err, f.cluster.Tenant, id)
			}
		}
		const started = compat.StepActionEventType_STEP_EVENT_TYPE_STARTED
		want(d.SendStepActionEvent(t.Context(), &compat.StepActionEvent{WorkerId: id, TaskRunExternalId: a.GetTaskRunExternalId(), JobRunId: a.GetJobRunId(), EventType: started}))
		want(d.SendBatchActionEvent(t.Context(), &compat.BatchActionEvent{WorkerId: id, EventType: started}))
		want(d.UpsertWorkerLabels(t.Context(), &compat.UpsertWorkerLabelsRequest{WorkerId: id}))
		want(d.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: id}))
		if got, err := d.Register(t.Context(), workerRequest("w:w")); err != nil || got.GetTenantId() != string(f.cluster.Tenant) || got.GetWorkerName() != "worker" {
			t.Errorf("the registration returned %v, %v, want the tenant and the name of the worker", got, err)
		}
	})
}

func TestPutRateLimitStoresLimitAndWindow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		for _, c := range []struct {
			limit    int32
			duration compat.RateLimitDuration
			window   time.Duration
		}{{5, compat.RateLimitDuration_SECOND, time.Second}, {0, compat.RateLimitDuration_HOUR, time.Hour}} {
			f.must(f.client.Workflows.PutRateLimit(t.Context(), &compat.PutRateLimitRequest{Key: "api", Limit: c.limit, Duration: c.duration}))
			if got, ok := f.cluster.View().RateLimit(f.cluster.Tenant, "api"); !ok || got.Limit != int64(c.limit) || got.Window != c.window {
				t.Errorf("got the rate limit %+v, want %d in %v", got, c.limit, c.window)
			}
		}
	})
}
