package rest_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type sdkEventV0 struct {
	Metadata           struct{ ID string }
	Key                string
	AdditionalMetadata map[string]any
	WorkflowRunSummary struct{ Queued, Cancelled int }
}

func TestEventRoutesV0(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		flow := oneTaskWorkflow()
		flow.EventTriggers = []string{"paid"}
		b.node.Client(t).PutWorkflow(t, flow)
		path := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/events"
		var one sdkEventV0
		b.read(http.MethodPost, path, `{"key":"paid","data":{"n":1},"additionalMetadata":{"a":"b"},"priority":2}`, &one)
		if one.Key != "paid" || one.AdditionalMetadata["a"] != "b" || one.WorkflowRunSummary.Queued != 1 {
			t.Errorf("the pushed event is %+v, want the event paid with its metadata and one queued run", one)
		}
		var bulk struct{ Events []sdkEventV0 }
		b.read(http.MethodPost, path+"/bulk", `{"events":[{"key":"paid","data":{"n":2}},{"key":"other","data":{}}]}`, &bulk)
		if len(bulk.Events) != 2 || bulk.Events[1].Key != "other" {
			t.Errorf("the pushed events are %+v, want two events, the second with the key other", bulk)
		}
		var data struct{ Data string }
		for _, at := range []string{"/api/v1/events/", path + "/"} {
			if b.get(at+one.Metadata.ID+"/data", &data); data.Data != `{"n":1}` {
				t.Errorf("the payload is %q", data.Data)
			}
		}
		var read sdkEventV0
		if b.get("/api/v1/events/"+one.Metadata.ID, &read); read.Key != "paid" {
			t.Errorf("the event is %+v, want the key paid", read)
		}
		named := fmt.Sprintf(`{"eventIds":[%q]}`, one.Metadata.ID)
		var list struct{ Rows []sdkEventV0 }
		b.read(http.MethodPost, path+"/replay", named, &list)
		if len(list.Rows) != 1 || list.Rows[0].Metadata.ID == one.Metadata.ID || list.Rows[0].WorkflowRunSummary.Queued != 1 || list.Rows[0].AdditionalMetadata["a"] != "b" {
			t.Errorf("the replayed events are %+v, want one new event with the metadata of the old one and one queued run", list)
		}
		var ended struct{ WorkflowRunIds []string }
		b.read(http.MethodPost, path+"/cancel", named, &ended)
		if b.get("/api/v1/events/"+one.Metadata.ID, &read); len(ended.WorkflowRunIds) != 1 || read.WorkflowRunSummary.Cancelled != 1 {
			t.Errorf("the cancelled runs are %q, and the event's summary is %+v; want one cancelled run in both", ended.WorkflowRunIds, read.WorkflowRunSummary)
		}
		if run, ok := b.cluster.View().Run(state.RunID(ended.WorkflowRunIds[0])); !ok || run.Status != state.Cancelled {
			t.Errorf("the run is %+v, want it cancelled", run)
		}
		b.read(http.MethodPost, path+"/cancel", named, &ended) // this cancels nothing, because all runs have ended
		for query, want := range map[string]int{
			"": 4, "?keys=other": 1, "?search=OTHER": 1, "?statuses=CANCELLED": 1, "?statuses=PENDING": 2, "?limit=3": 3, "?orderByField=createdAt&orderByDirection=asc&limit=1": 1, "?additionalMetadata=a:b": 2,
			"?eventIds=" + one.Metadata.ID: 1,
		} {
			if b.get(path+query, &list); len(list.Rows) != want {
				t.Errorf("query %q: got %d events, want %d", query, len(list.Rows), want)
			}
		}
		if b.get(path+"?orderByDirection=asc", &list); list.Rows[0].Metadata.ID != one.Metadata.ID {
			t.Errorf("the first event in ascending order is %+v, want the event that was pushed first", list.Rows[0])
		}
		wantError(t, b.do(http.MethodPost, path, `{"key":"a","data":[]}`), invalidValue("data", "[]"))
		wantError(t, b.do(http.MethodPost, path+"/bulk", `{"events":[{"key":"a"},{"key":""}]}`), invalidValue("events[1].key", ""))
		wantError(t, b.do(http.MethodPost, path+"/replay", `{"eventIds":[]}`), invalidValue("eventIds", "0"))
		var count struct{ Count int }
		if b.get(b.tenantPath("workflow-runs/count"), &count); count.Count != 3 {
			t.Errorf("got %d runs, want 3", count.Count)
		}
		if b.get(b.tenantPath("workflow-runs/count")+"?statuses=CANCELLED&only_tasks=true", &count); count.Count != 1 {
			t.Errorf("got %d cancelled task runs, want 1", count.Count)
		}
	})
}
