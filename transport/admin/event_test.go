package admin_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/timeline"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRunEventsOfEachAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w", Retries: 1}}})
		stream := client.Listen(t, b.registerWorker(t, "gpu-1"))
		res, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Metadata: `{"a":"b","hatchet__event_id":"x"}`})
		if err != nil {
			t.Fatal(err)
		}
		if r, _ := b.cluster.View().Run(state.RunID(res.GetId())); string(r.Metadata) != `{"a":"b"}` {
			t.Errorf("got metadata %s", r.Metadata)
		}
		stream.Failed(t, stream.Next(t), "no paper")
		stream.Completed(t, stream.Next(t), `{}`)
		got, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: res.GetId(), Events: true})
		if err != nil {
			t.Fatal(err)
		}
		var codes []string
		for _, e := range got.GetTasks()[0].GetEvents() {
			codes = append(codes, e.GetCode())
			if e.GetCode() == "FAILED" && (e.GetError() != "no paper" || e.GetCause() != "TASK_FAILED" || e.GetWorkerName() != "gpu-1" || e.GetAttempt() != 0) {
				t.Errorf("got event %v for the failure", e)
			}
		}
		if got, want := strings.Join(codes, " "), "QUEUED ASSIGNED STARTED FAILED RETRYING QUEUED ASSIGNED STARTED COMPLETED"; got != want {
			t.Errorf("got events %s, want %s", got, want)
		}
		if got, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: res.GetId()}); err != nil || len(got.GetTasks()[0].GetEvents()) != 0 {
			t.Errorf("request without events: got %v, error %v", got, err)
		}
	})
}

func TestAuditEntriesAreEvents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		var want []*limpetv1.ClusterEvent
		for _, c := range []struct{ action, target, reason, code, text, kind string }{
			{"worker drain", "w-1", "kernel", "WORKER_DRAIN", "token t: worker drain w-1: kernel", "worker"},
			{"pin move", "r-1", "", "PIN_MOVE", "token t: pin move r-1", "run"},
			{"run cancel", "r-2", "", "RUN_CANCEL", "token t: run cancel r-2", "run"},
			{"cluster remove", "n-1", "forced", "CLUSTER_REMOVE", "token t: cluster remove n-1: forced", "node"},
			{"cluster transfer-leader", "", "", "CLUSTER_TRANSFER-LEADER", "token t: cluster transfer-leader", "node"},
			{"workflow delete", "w", "", "WORKFLOW_DELETE", "token t: workflow delete w", ""},
		} {
			b.cluster.Advance(time.Second)
			b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{
				TenantId: string(b.cluster.Tenant), Actor: "token t", Action: c.action, Target: c.target, Reason: c.reason,
			}}})
			want = append([]*limpetv1.ClusterEvent{{
				Seq: uint64(b.cluster.View().Seq()), AtMs: b.cluster.Wall().UnixMilli(), Type: "act", Code: c.code, Text: c.text, Kind: c.kind, Subject: c.target,
			}}, want...)
		}
		got, err := b.admin.ListEvents(b.ctx, &limpetv1.ListEventsRequest{Types: []string{"act"}})
		if err != nil {
			t.Fatal(err)
		}
		wantMessage(t, "the list", got, &limpetv1.ListEventsResponse{Events: want})
		_, err = b.admin.ListEvents(b.ctx, &limpetv1.ListEventsRequest{Types: []string{"act", "acts"}})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "types", "acts"))
	})
}

func TestEventsAreSorted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		line := timeline.New(b.cluster.Wall)
		at := b.cluster.Wall().UnixNano()
		line.RecordEntry(state.Stamp{Wall: at}, nil, []fsm.News{
			{Kind: fsm.LeaseLost, Seq: 1001, Wall: at, Tenant: b.cluster.Tenant, Worker: "w"},
			{Kind: fsm.PinMoved, Seq: 1002, Wall: at, Tenant: b.cluster.Tenant, Run: "r"},
			{Kind: fsm.LeaseLive, Seq: 1003, Wall: at, Tenant: b.cluster.Tenant, Worker: "w"},
			{Kind: fsm.PinReleased, Seq: 1003, Wall: at + 1, Tenant: b.cluster.Tenant, Run: "r"},
		})
		got, err := admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: b.cluster.Wall, Timeline: line}).ListEvents(b.ctx, &limpetv1.ListEventsRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var codes []string
		for _, e := range got.GetEvents() {
			codes = append(codes, e.GetCode())
		}
		if got, want := strings.Join(codes, " "), "PIN_RELEASED LEASE_LIVE PIN_MOVED LEASE_LOST"; got != want {
			t.Errorf("got events %s, want %s", got, want)
		}
	})
}

func TestPushedEventShowsWhyItStartedNoRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "bill", EventTriggers: []string{"paid"}, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		made, err := b.admin.CreateFilter(b.ctx, &limpetv1.CreateFilterRequest{Workflow: "BILL", Scope: "eu", Expression: "input.sum > 9", Payload: `{"a":1}`})
		must(t)(made, err)
		filter := made.GetFilter()
		wantMessage(t, "the filter", filter, &limpetv1.FilterInfo{Id: filter.GetId(), Workflow: "bill", Scope: "eu", Expression: "input.sum > 9", Payload: `{"a":1}`})

		payload := `{"ab":"` + strings.Repeat("ä", 300) + `"}` // the limit of 400 bytes is within a letter
		must(t)(client.Events.Push(t.Context(), &compat.PushEventRequest{Key: "paid", Scope: new("eu"), Payload: payload}))
		got, err := b.admin.ListEvents(b.ctx, &limpetv1.ListEventsRequest{Types: []string{"push"}})
		if err != nil || len(got.GetEvents()) != 1 || len(got.GetEvents()[0].GetEffects()) != 1 {
			t.Fatal(got, err)
		}
		event := got.GetEvents()[0]
		effect := event.GetEffects()[0]
		wantMessage(t, "the effect", effect, &limpetv1.EventEffect{Outcome: "FILTER_BROKEN", Workflow: "bill", Text: effect.GetText()})
		if !strings.Contains(effect.GetText(), filter.GetId()) || event.GetPayload() != payload[:399] {
			t.Errorf("got the event %v, want the ID of the filter and 399 bytes of the payload", event)
		}
	})
}
