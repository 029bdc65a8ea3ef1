package rest_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type sdkFilter struct {
	Metadata struct{ ID string }
	Payload  map[string]int

	WorkflowID, Scope, Expression string
	IsDeclarative                 bool
}

type sdkEvent struct {
	Metadata      struct{ ID string }
	Key, Scope    string
	TriggeredRuns []struct{ WorkflowRunID, FilterID string }
	Workflows     []struct{ Outcome, Message string }
}

func TestManageEventFilters(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		flow := oneTaskWorkflow()
		flow.EventTriggers = []string{"paid"}
		flow.DefaultFilters = []*compatv1.DefaultFilter{{Scope: "us", Expression: "input.n == payload.n", Payload: []byte(`{"n":7}`)}}
		client.PutWorkflow(t, flow)
		w, _ := b.cluster.View().Workflow(b.cluster.Tenant, "w")
		path := b.tenantPath("filters")
		var made, changed sdkFilter
		b.read(http.MethodPost, path, fmt.Sprintf(`{"workflowId":%q,"scope":"eu","expression":"input.n > payload.n","payload":{"n":1}}`, w.ID), &made)
		b.read(http.MethodPatch, path+"/"+made.Metadata.ID, `{"payload":{"n":2}}`, &changed)
		if made.Payload["n"] != 1 || changed.Payload["n"] != 2 || changed.Expression != "input.n > payload.n" || changed.Scope != "eu" || changed.WorkflowID != string(w.ID) {
			t.Errorf("made %+v, changed %+v", made, changed)
		}
		var list struct{ Rows []sdkFilter }
		b.get(path, &list)
		if len(list.Rows) != 2 || !list.Rows[0].IsDeclarative || list.Rows[1].IsDeclarative {
			t.Fatalf("the list is %+v, want two filters, of which only the first is declared by the workflow", list)
		}
		declared := path + "/" + list.Rows[0].Metadata.ID
		b.get(path+"?scopes=eu&scopes=asia&workflowIds="+string(w.ID), &list)
		if len(list.Rows) != 1 || list.Rows[0].Metadata.ID != made.Metadata.ID {
			t.Errorf("got the filters %+v for the scope eu, want only the created one", list)
		}
		wantError(t, b.do(http.MethodDelete, declared, ""), withStatus(http.StatusForbidden).because(cause.FilterDeclared))
		wantError(t, b.do(http.MethodPatch, declared, `{"scope":"x"}`), withStatus(http.StatusForbidden).because(cause.FilterDeclared))
		wantError(t, b.do(http.MethodPatch, path+"/"+made.Metadata.ID, `{"expression":"input.n >"}`), invalidValue("expression", "input.n >"))
		wantError(t, b.do(http.MethodPost, path, fmt.Sprintf(`{"workflowId":%q,"scope":"eu","expression":"output.n > 1"}`, w.ID)), invalidValue("expression", "output.n > 1"))
		wantError(t, b.do(http.MethodPost, path, fmt.Sprintf(`{"workflowId":%q,"expression":"true"}`, w.ID)), invalidValue("scope", ""))
		wantError(t, b.do(http.MethodPost, path, `{"workflowId":"11111111-1111-4111-8111-111111111111","scope":"eu","expression":"true"}`), invalid("workflow").because(cause.WorkflowUnknown))
		var gone sdkFilter
		b.read(http.MethodDelete, path+"/"+made.Metadata.ID, "", &gone)
		if gone.Metadata.ID != made.Metadata.ID {
			t.Errorf("the deleted filter is %+v, want the filter that was created", gone)
		}
		wantError(t, b.do(http.MethodGet, path+"/"+made.Metadata.ID, ""), notFound("id").because(cause.FilterUnknown))
	})
}

// Clients find the runs of an event in the list of events, so the runs must be there as soon as the push is answered.
func TestListEventsShowsStartedRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		flow := oneTaskWorkflow()
		flow.EventTriggers = []string{"paid"}
		flow.DefaultFilters = []*compatv1.DefaultFilter{{Scope: "eu", Expression: "input.n > 0"}, {Scope: "eu", Expression: "input.n > 1"}, {Scope: "us", Expression: "input.n > 1"}}
		client.PutWorkflow(t, flow)
		var ids []string
		for _, x := range []struct {
			scope   *string
			payload string
		}{{new("eu"), `{"n":2}`}, {new("eu"), `{"n":0}`}, {nil, `{"n":2}`}, {new("us"), `{}`}} {
			event, err := client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "paid", Payload: x.payload, Scope: x.scope})
			if err != nil {
				t.Fatal(err)
			}
			ids = append(ids, event.GetEventId())
		}
		read := func(query string) (out []string) {
			var list struct{ Rows []sdkEvent }
			b.get(b.tenantPath("events")+query, &list)
			for _, e := range list.Rows {
				words := []string{fmt.Sprint(slices.Index(ids, e.Metadata.ID)), fmt.Sprint(len(e.TriggeredRuns))}
				for _, w := range e.Workflows {
					words = append(words, w.Outcome)
				}
				out = append(out, strings.Join(words, " "))
			}
			return out
		}
		for query, want := range map[string]string{
			"":                                    "3 0 FILTER_BROKEN;2 0 NO_SCOPE;1 0 NO_MATCH;0 2 STARTED STARTED",
			"?limit=1&offset=1":                   "2 0 NO_SCOPE",
			"?scopes=eu&keys=paid":                "1 0 NO_MATCH;0 2 STARTED STARTED",
			"?keys=other":                         "",
			"?workflowRunStatuses=QUEUED":         "0 2 STARTED STARTED",
			"?workflowRunStatuses=FAILED":         "",
			"?eventIds=" + ids[1]:                 "1 0 NO_MATCH",
			"?until=1999-12-31T23:59:59Z":         "",
			"?additionalMetadata=a:b":             "",
			"?workflowIds=" + ids[0] + "&limit=5": "",
		} {
			if got := strings.Join(read(query), ";"); got != want {
				t.Errorf("query %q: got %s, want %s", query, got, want)
			}
		}
		var one sdkEvent
		b.get(b.tenantPath("events/"+ids[0]), &one)
		if len(one.TriggeredRuns) != 2 || one.TriggeredRuns[0].FilterID == "" || one.TriggeredRuns[0].FilterID == one.TriggeredRuns[1].FilterID {
			t.Errorf("the event is %+v, want runs of two different filters", one)
		}
		b.get(b.tenantPath("events/"+ids[3]), &one)
		if len(one.Workflows) != 1 || !strings.Contains(one.Workflows[0].Message, "no such key") {
			t.Errorf("the event without the value that a filter needs is %+v, want the message that the event has no such key", one)
		}
		var keys struct{ Rows []string }
		b.get(b.tenantPath("events/keys"), &keys)
		if !slices.Equal(keys.Rows, []string{"paid"}) {
			t.Errorf("got the keys %q, want paid", keys.Rows)
		}
	})
}

func TestDebugExpression(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for body, want := range map[string]string{
			`{"expression":"input.n > payload.n && additional_metadata.a == 'b'","input":{"n":2},"filterPayload":{"n":1},"additionalMetadata":{"a":"b"}}`: "SUCCESS true",
			`{"expression":"input.n > 2","input":{"n":2}}`: "SUCCESS false",
			`{"expression":"input.m > 2","input":{"n":2}}`: "ERROR no such key",
			`{"expression":"input.m >","input":{}}`:        `ERROR expression "input.m >"`,
			`{"expression":"","input":{}}`:                 `ERROR expression ""`,

			`{"expression":"input.user","input":{"user":"ada"}}`:               "SUCCESS true ada",
			`{"expression":"input.user","input":{"user":""}}`:                  "SUCCESS false",
			`{"expression":"'order:' + string(input.id)","input":{"id":7}}`:    "SUCCESS true order:7",
			`{"expression":"checksum(workflow_run_id)","input":{}}`:            "SUCCESS true e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
			`{"expression":"input.seats * 2","input":{"seats":4}}`:             "SUCCESS true 8",
			`{"expression":"input.user","input":{}}`:                           "ERROR no such key",
			`{"expression":"input.users","input":{"users":["a"]}}`:             "ERROR must be true or false",
			`{"expression":"additional_metadata.tier + payload.x","input":{}}`: "ERROR no such key",
		} {
			var got struct {
				Status, Error string
				Output        *bool
				Text          string
			}
			b.read(http.MethodPost, b.tenantPath("cel/debug"), body, &got)
			status, rest, _ := strings.Cut(want, " ")
			if got.Status != status || got.Output != nil && strings.TrimSpace(fmt.Sprint(*got.Output, " ", got.Text)) != rest || got.Output == nil && !strings.Contains(got.Error, rest) {
				t.Errorf("%s: %+v, want %s", body, got, want)
			}
		}
	})
}
