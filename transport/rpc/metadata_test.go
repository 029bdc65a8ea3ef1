package rpc_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func metadataOf(t *testing.T, text string) map[string]string {
	t.Helper()
	out := map[string]string{}
	if text == "" {
		return out
	}
	if err := json.Unmarshal([]byte(text), &out); err != nil {
		t.Fatalf("metadata %q: %v", text, err)
	}
	return out
}

// In an earlier build, the metadata of a run didn't contain the event that had started it, and callers could set these
// keys themselves.
func TestMetadataContainsTriggeringEvent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := oneTaskWorkflow("w")
		flow.EventTriggers = []string{`paid "now"`}
		f := newFixture(t, flow).withWorker("w:w")
		sent := `{"own":"1","hatchet__event_id":"mine","hatchet__cron_name":"x","hatchet\u005f_event_key":"y",` +
			`"hatchet__source_workflow_run_id":"run","hatchet__source_step_run_id":"task"}`
		event, err := f.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: `paid "now"`, Payload: "{}", AdditionalMetadata: &sent})
		if err != nil {
			t.Fatal(err)
		}
		kept := map[string]string{"own": "1", "hatchet__source_workflow_run_id": "run", "hatchet__source_step_run_id": "task"}
		if diff := cmp.Diff(kept, metadataOf(t, event.GetAdditionalMetadata())); diff != "" {
			t.Errorf("answer to the push: %s", diff)
		}
		check := func(event *compat.Event) {
			t.Helper()
			order := f.stream.Next(t)
			kept["hatchet__event_id"], kept["hatchet__event_key"] = event.GetEventId(), `paid "now"`
			if diff := cmp.Diff(kept, metadataOf(t, order.GetAdditionalMetadata())); diff != "" {
				t.Errorf("order for the task: %s", diff)
			}
		}
		check(event)
		again, err := f.client.Events.ReplaySingleEvent(transporttest.Context(t), &compat.ReplayEventRequest{EventId: event.GetEventId()})
		if err != nil || again.GetEventId() == event.GetEventId() {
			t.Fatal(again, err)
		}
		check(again)
	})
}

func TestReservedMetadataKeysAreRemoved(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		doors := map[string]func(text string) error{
			"TriggerWorkflow": func(text string) error {
				in := triggerRequest("w", "{}")
				in.AdditionalMetadata = &text
				_, err := f.client.Workflows.TriggerWorkflow(transporttest.Context(t), in)
				return err
			},
			"BulkTriggerWorkflow": func(text string) error {
				in := triggerRequest("w", "{}")
				in.AdditionalMetadata = &text
				_, err := f.client.Workflows.BulkTriggerWorkflow(transporttest.Context(t), &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{in}})
				return err
			},
			"TriggerWorkflowRun": func(text string) error {
				_, err := f.client.Admin.TriggerWorkflowRun(transporttest.Context(t), &compatv1.TriggerWorkflowRunRequest{
					WorkflowName: "w", Input: []byte("{}"), AdditionalMetadata: []byte(text),
				})
				return err
			},
		}
		for name, trigger := range doors {
			transporttest.Case(t, name, func() {
				if err := trigger(`{"a":"b","hatchet__event_id":"x","hatchet__parent_step_run_id":"y"}`); err != nil {
					t.Fatal(err)
				}
				if got := f.stream.Next(t).GetAdditionalMetadata(); got != `{"a":"b"}` {
					t.Errorf("the task got metadata %s", got)
				}
			})
		}
	})
}

// In an earlier build, an event for a workflow that Limpet can't run was accepted without a message, and no run
// started.
func TestEventReportsUnsupportedWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := oneTaskWorkflow("limited")
		flow.EventTriggers = []string{"paid"}
		flow.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "f", Action: "limited:f", Batch: &compatv1.TaskBatchConfig{BatchMaxSize: 2}}
		good := oneTaskWorkflow("good")
		good.EventTriggers = []string{"paid"}
		f := newFixture(t, flow, good)
		var header metadata.MD
		event, err := f.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "paid", Payload: "{}"}, grpc.Header(&header))
		if err != nil {
			t.Fatal(err)
		}
		w, _ := f.cluster.View().Workflow(f.cluster.Tenant, "limited")
		said := header.Get(limpetv1.HeaderNoRun)
		if want := event.GetEventId() + " " + string(w.ID) + " UNSERVED"; len(said) != 1 || said[0] != want {
			t.Errorf("got headers %q, want one with %q", said, want)
		}
		for outcome, want := range map[string]float64{"STARTED": 1, "UNSERVED": 1, "FILTERED": 0} {
			if n := transporttest.MetricValue(t, f.node.Metrics, `limpet_event_starts_total{outcome="`+outcome+`"}`); n != want {
				t.Errorf("got %v workflows with outcome %s in the metric, want %v", n, outcome, want)
			}
		}
	})
}

// A workflow's author wants its filters to exclude some events, so these are not reported. But an event without a scope
// is probably a mistake.
func TestEventReportsOnlyUnexpectedOutcomes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := oneTaskWorkflow("sifted")
		flow.EventTriggers, flow.DefaultFilters = []string{"paid"}, []*compatv1.DefaultFilter{{Scope: "eu", Expression: "input.n > 1"}}
		f := newFixture(t, flow)
		for _, c := range []struct {
			scope         *string
			payload, want string
		}{{new("eu"), `{"n":2}`, ""}, {new("eu"), `{"n":1}`, ""}, {new("us"), `{"n":2}`, ""}, {nil, `{"n":2}`, "NO_SCOPE"}, {new("eu"), `{}`, "FILTER_BROKEN"}} {
			var header metadata.MD
			if _, err := f.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "paid", Payload: c.payload, Scope: c.scope}, grpc.Header(&header)); err != nil {
				t.Fatal(err)
			}
			if said := strings.Join(header.Get(limpetv1.HeaderNoRun), "; "); !strings.HasSuffix(said, c.want) || c.want == "" && said != "" {
				t.Errorf("payload %s: got header %q, want %q", c.payload, said, c.want)
			}
		}
		var header metadata.MD
		ask := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderNoRun, limpetv1.NoRunAll)
		if _, err := f.client.Events.Push(ask, &compat.PushEventRequest{Key: "paid", Payload: `{"n":1}`, Scope: new("eu")}, grpc.Header(&header)); err != nil {
			t.Fatal(err)
		}
		if said := header.Get(limpetv1.HeaderNoRun); len(said) != 1 || !strings.HasSuffix(said[0], " NO_MATCH") {
			t.Errorf("got headers %q for a call that asks for all outcomes", said)
		}
	})
}
