package rpc_test

import (
	"encoding/json"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// unimplementedMethods returns the methods that are not implemented yet.
func unimplementedMethods() []string {
	return []string{
		"/v1.V1Dispatcher/RegisterDurableEvent", "/Dispatcher/SendGroupKeyActionEvent",
	}
}

func TestUnimplementedMethods(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		asked := 0
		for _, svc := range []grpc.ServiceDesc{
			compat.Dispatcher_ServiceDesc, compat.WorkflowService_ServiceDesc, compat.EventsService_ServiceDesc,
			compatv1.AdminService_ServiceDesc, compatv1.V1Dispatcher_ServiceDesc,
		} {
			check := func(name string, err error) {
				asked++
				method := "/" + svc.ServiceName + "/" + name
				if got := status.Code(err) == codes.Unimplemented; got != slices.Contains(unimplementedMethods(), method) {
					t.Errorf("%s returned %v", method, err)
				}
			}
			for _, m := range svc.Methods {
				check(m.MethodName, f.client.Conn.Invoke(transporttest.Context(t), "/"+svc.ServiceName+"/"+m.MethodName, &emptypb.Empty{}, &emptypb.Empty{}))
			}
			for i := range svc.Streams {
				s, err := f.client.Conn.NewStream(transporttest.Context(t), &svc.Streams[i], "/"+svc.ServiceName+"/"+svc.Streams[i].StreamName)
				if err == nil {
					_ = s.SendMsg(&emptypb.Empty{})
					_ = s.CloseSend()
					err = s.RecvMsg(&emptypb.Empty{})
				}
				check(svc.Streams[i].StreamName, err)
			}
		}
		if asked != 36 {
			t.Errorf("checked %d methods, want 36", asked)
		}
	})
}

func TestChunksArriveInOrder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{Nodes: 2}, oneTaskWorkflow("w")).withWorker("w:w")
		two := f.cluster.Nodes[1].Client(t)
		in := triggerRequest("w", "{}")
		in.AdditionalMetadata = new(`{"team":"red"}`)
		byMeta := followTeam(t, two, "red")
		run := f.client.Trigger(t, in)
		f.trigger("w") // this run lacks the metadata, so the subscription by metadata must not report it
		a := f.stream.Next(t)
		for a.GetWorkflowRunId() != string(run) {
			a = f.stream.Next(t)
		}
		f.stream.Started(t, a)
		byRun := followRun(t, two, string(run))
		for _, index := range []int64{1, 0, 3, 2, 2} {
			_, err := two.Events.PutStreamEvent(transporttest.Context(t), &compat.PutStreamEventRequest{
				TaskRunExternalId: a.GetTaskRunExternalId(), EventIndex: new(index), Message: []byte{byte('a' + index)},
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		f.stream.Completed(t, a, `{"n":1}`)
		want := []string{"STARTED ", "STREAM a", "STREAM b", "STREAM c", "STREAM d", `COMPLETED {"n":1}`, "COMPLETED  hangup"}
		for name, s := range map[string]*transporttest.Inbox[*compat.WorkflowEvent]{"by run": byRun, "by metadata": byMeta} {
			var got []string
			for len(got) < len(want) {
				e, err := s.Recv()
				if err != nil {
					t.Fatal(name, got, err)
				}
				line := strings.TrimPrefix(e.GetEventType().String(), "RESOURCE_EVENT_TYPE_") + " " + e.GetEventPayload()
				if e.GetHangup() {
					line += " hangup"
				}
				got = append(got, line)
			}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%s: %s", name, diff)
			}
		}
		if _, err := byRun.Recv(); err != io.EOF { //nolint:errorlint // gRPC returns io.EOF itself, and never wraps it
			t.Errorf("the stream ended with %v after the end of the run, want EOF", err)
		}
	})
}

func TestRetryRestartsChunks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		run := f.trigger("w")
		for _, text := range []string{"first", "second"} {
			a := f.stream.Next(t)
			_, err := f.client.Events.PutStreamEvent(transporttest.Context(t), &compat.PutStreamEventRequest{
				TaskRunExternalId: a.GetTaskRunExternalId(), EventIndex: new(int64(0)), Message: []byte(text),
			})
			if err != nil {
				t.Fatal(err)
			}
			if text == "first" {
				f.stream.Failed(t, a, "boom")
			} else {
				f.stream.Completed(t, a, "{}")
			}
		}
		events := followRun(t, f.client, string(run))
		var got []string
		for {
			e, err := events.Recv()
			if err != nil {
				break
			}
			if e.GetEventType() == compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM {
				got = append(got, e.GetEventPayload())
			}
		}
		if diff := cmp.Diff([]string{"first", "second"}, got); diff != "" {
			t.Error(diff)
		}
	})
}

// If an event wakes no task, the answer to the push must show users the reason.
func TestPushReportsTheTasksThatWaitedForTheKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		event := func(key, expression string, scope *string) *compatv1.UserEventMatchCondition {
			return &compatv1.UserEventMatchCondition{
				Base:         &compatv1.BaseMatchCondition{ReadableDataKey: key, Action: compatv1.Action_QUEUE, OrGroupId: key, Expression: expression},
				UserEventKey: key, EventScope: scope,
			}
		}
		want := map[string]string{}
		for _, c := range []struct {
			name, result string
			waits        []*compatv1.UserEventMatchCondition
		}{
			{"any", "WOKEN QUEUED", []*compatv1.UserEventMatchCondition{event("paid", "", nil)}},
			{"large", "WOKEN QUEUED", []*compatv1.UserEventMatchCondition{event("paid", "input.sum > 5", nil)}},
			{"huge", `NO_MATCH "input.sum > 50"`, []*compatv1.UserEventMatchCondition{event("paid", "input.sum > 50", nil)}},
			{"scoped", `OTHER_SCOPE "eu"`, []*compatv1.UserEventMatchCondition{event("paid", "", new("eu"))}},
			{"both", `MATCHED "sent"`, []*compatv1.UserEventMatchCondition{event("paid", "", nil), event("sent", "", nil)}},
			{"other", "", []*compatv1.UserEventMatchCondition{event("sent", "", nil)}},
		} {
			flow := oneTaskWorkflow(c.name)
			flow.Tasks[0].Conditions = &compatv1.TaskConditions{UserEventConditions: c.waits}
			f.client.PutWorkflow(t, flow)
			if run := f.trigger(c.name); c.result != "" {
				want[string(run)] = c.result
			}
		}
		ask := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderNoRun, limpetv1.NoRunAll)
		var header metadata.MD
		if _, err := f.client.Events.Push(ask, &compat.PushEventRequest{Key: "paid", Payload: `{"sum":9}`}, grpc.Header(&header)); err != nil {
			t.Fatal(err)
		}
		for _, raw := range header.Get(limpetv1.HeaderEventListener) {
			l := &limpetv1.EventListener{}
			if err := proto.Unmarshal([]byte(raw), l); err != nil {
				t.Fatal(err)
			}
			if outcome, name, _ := strings.Cut(want[l.GetRunId()], " "); l.GetOutcome() != outcome || !strings.Contains(l.GetMessage(), name) {
				t.Errorf("workflow %s: got %v, want %q", l.GetWorkflow(), l, want[l.GetRunId()])
			}
			delete(want, l.GetRunId())
		}
		if len(want) > 0 {
			t.Errorf("missing results: %v", want)
		}
	})
}

func TestAnEventMeetsAConditionAndStartsARun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := workflowWithTasks("w", "a")
		flow.Tasks[0].Conditions = &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{{
			Base:         &compatv1.BaseMatchCondition{ReadableDataKey: "paid", Action: compatv1.Action_QUEUE, OrGroupId: "g", Expression: "input.sum > 5"},
			UserEventKey: "order:paid",
		}}}
		started := oneTaskWorkflow("byevent")
		started.EventTriggers = []string{"order:paid"}
		f := newFixture(t, flow, started).withWorker("w:a", "byevent:byevent")
		run := f.trigger("w")
		e, err := f.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "order:paid", Payload: `{"sum":9}`})
		if err != nil {
			t.Fatal(err)
		}
		seen := map[string]*compat.AssignedAction{}
		for range 2 {
			a := f.stream.Next(t)
			seen[a.GetActionId()] = a
		}
		if a := seen["w:a"]; a.GetWorkflowRunId() != string(run) || !strings.Contains(a.GetActionPayload(), `"triggers":{"filter_payload":null,"paid":{"sum":9}}`) {
			t.Errorf("the waiting task got order %v", a)
		}
		if a := seen["byevent:byevent"]; a.GetTriggeringEventExternalId() != e.GetEventId() || a.GetTriggeringEventKey() != "order:paid" ||
			!strings.Contains(a.GetActionPayload(), `"input":{"sum":9}`) {
			t.Errorf("the task that the event started got order %v", a)
		}
		again, err := f.client.Events.ReplaySingleEvent(transporttest.Context(t), &compat.ReplayEventRequest{EventId: e.GetEventId()})
		if err != nil || again.GetPayload() != `{"sum":9}` {
			t.Error(again, err)
		}
		if a := f.stream.Next(t); a.GetActionId() != "byevent:byevent" {
			t.Errorf("pushing the event again started %v", a)
		}
		_, err = f.client.Events.BulkPush(transporttest.Context(t), &compat.BulkPushEventRequest{Events: []*compat.PushEventRequest{{Key: "x"}, {Key: "y", Payload: "nonsense"}}})
		transporttest.WantError(t, err, transporttest.Invalid("events[1].payload"))
	})
}

func TestReplayByIDAndFilter(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		in := triggerRequest("w", "{}")
		in.AdditionalMetadata = new(`{"k":"v"}`)
		run := f.client.Trigger(t, in)
		f.stream.Failed(t, f.stream.Next(t), "boom")
		for attempt, r := range []*compatv1.ReplayTasksRequest{
			{ExternalIds: []string{string(run)}},
			{Filter: &compatv1.TasksFilter{Since: timestamppb.New(time.Unix(0, 0)), Statuses: []string{"FAILED"}, AdditionalMetadata: []string{"k:v"}}},
		} {
			got, err := f.client.Admin.ReplayTasks(transporttest.Context(t), r)
			if err != nil || !slices.Equal(got.GetReplayedTasks(), []string{string(run)}) {
				t.Fatal(got, err)
			}
			a := f.stream.Next(t)
			if int(a.GetRetryCount()) != attempt+1 {
				t.Errorf("replay %d has attempt number %d", attempt, a.GetRetryCount())
			}
			f.stream.Failed(t, a, "boom")
		}
		_, err := f.client.Admin.ReplayTasks(transporttest.Context(t), &compatv1.ReplayTasksRequest{})
		transporttest.WantError(t, err, transporttest.Invalid("external_ids", "filter"))
	})
}

// In an earlier build, a replay of all runs since yesterday also restarted the unfinished ones.
func TestReplayByFilterSkipsUnfinishedRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		ended := f.trigger("w")
		f.stream.Completed(t, f.stream.Next(t), "{}")
		works := f.trigger("w")
		f.stream.Started(t, f.stream.Next(t))
		for _, c := range []struct {
			states []string
			want   state.RunID
		}{{nil, ended}, {[]string{"RUNNING"}, works}} {
			got, err := f.client.Admin.ReplayTasks(transporttest.Context(t), &compatv1.ReplayTasksRequest{
				Filter: &compatv1.TasksFilter{Since: timestamppb.New(time.Unix(0, 0)), Statuses: c.states},
			})
			if err != nil || !slices.Equal(got.GetReplayedTasks(), []string{string(c.want)}) {
				t.Errorf("with states %q, replayed %v, %v; want %s", c.states, got, err, c.want)
			}
		}
	})
}

func TestRefreshTimeoutReleaseSlotAndLogs(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		w := workerRequest("w:w")
		w.SlotConfig = map[string]int32{"default": 1}
		stream := f.client.Listen(t, f.client.Register(t, w))
		f.trigger("w")
		a := stream.Next(t)
		stream.Started(t, a)
		id := a.GetTaskRunExternalId()
		got, err := f.client.Dispatcher.RefreshTimeout(transporttest.Context(t), &compat.RefreshTimeoutRequest{TaskRunExternalId: id, IncrementTimeoutBy: "1h"})
		if left := got.GetTimeoutAt().AsTime().Sub(time.Unix(0, f.cluster.View().Wall())); err != nil || left < time.Hour || left > 2*time.Hour {
			t.Error(left, err)
		}
		_, err = f.client.Dispatcher.RefreshTimeout(transporttest.Context(t), &compat.RefreshTimeoutRequest{TaskRunExternalId: id, IncrementTimeoutBy: "soon"})
		transporttest.WantError(t, err, transporttest.Invalid("increment_timeout_by"))
		other := f.trigger("w")
		if _, err := f.client.Dispatcher.ReleaseSlot(transporttest.Context(t), &compat.ReleaseSlotRequest{TaskRunExternalId: id}); err != nil {
			t.Fatal(err)
		}
		if b := stream.Next(t); b.GetWorkflowRunId() != string(other) {
			t.Errorf("got order %v for the free slot", b)
		}
		for _, text := range []string{"one", "two"} {
			_, err := f.client.Events.PutLog(transporttest.Context(t), &compat.PutLogRequest{TaskRunExternalId: id, Message: text, Level: new("INFO"), TaskRetryCount: new(int32(0))})
			if err != nil {
				t.Fatal(err)
			}
		}
		var lines []string
		for l := range f.cluster.View().Logs(state.TaskRunID(id)) {
			lines = append(lines, l.Level+" "+l.Message)
		}
		if diff := cmp.Diff([]string{"INFO one", "INFO two"}, lines); diff != "" {
			t.Error(diff)
		}
	})
}

func TestChildInheritsMetadata(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("p"), oneTaskWorkflow("c")).withWorker("p:p", "c:c")
		in := triggerRequest("p", "{}")
		in.AdditionalMetadata = new(`{"tenant":"x","own":"parent","hatchet__secret":"1"}`)
		f.client.Trigger(t, in)
		a := f.stream.Next(t)
		child := triggerRequest("c", "{}")
		child.ParentId, child.ParentTaskRunExternalId = new(a.GetWorkflowRunId()), new(a.GetTaskRunExternalId())
		child.ChildIndex, child.AdditionalMetadata = new(int32(0)), new(`{"own":"child"}`)
		f.client.Trigger(t, child)
		got := map[string]string{}
		if err := json.Unmarshal([]byte(f.stream.Next(t).GetAdditionalMetadata()), &got); err != nil {
			t.Fatal(err)
		}
		want := map[string]string{
			"tenant": "x", "own": "child",
			"hatchet__parent_workflow_run_id": a.GetWorkflowRunId(), "hatchet__parent_step_run_id": a.GetTaskRunExternalId(),
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	})
}

func TestTypeScriptFetchesLargeResultsOverHTTP(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const limit = 2000
		f := newFixtureWith(t, transporttest.Config{MaxMessage: limit}, workflowWithTasks("w", "a", "b")).withWorker("w:a", "w:b")
		run := f.trigger("w")
		for range 2 {
			f.stream.Completed(t, f.stream.Next(t), `{"text":"`+strings.Repeat("x", 1500)+`"}`)
		}
		sub := subscribe(t, f.node.Client(t, grpc.WithUserAgent("grpc-node-js/1.14.0")), run)
		if e, err := sub.stream.Recv(); err != nil || len(e.GetResults()) != 0 || e.GetWorkflowRunId() != string(run) {
			t.Errorf("the TypeScript SDK got %v, %v, want no results", e, err)
		}
		throughAgent := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderUserAgent, "grpc-node-js/1.14.0")
		if e := subscribeWithContext(throughAgent, t, f.client, run).Next(t); len(e.GetResults()) != 0 {
			t.Errorf("through an agent, the TypeScript SDK got %v, want no results", e)
		}
		errs := 0
		for _, r := range subscribe(t, f.client, run).next().GetResults() {
			if r.Output == nil && strings.Contains(r.GetError(), "1511") {
				errs++
			}
		}
		if errs != 1 {
			t.Errorf("another SDK got %d errors for results that are left out, want 1", errs)
		}
	})
}
