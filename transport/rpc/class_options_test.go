package rpc_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/circles"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// newLiveFixture has the class chat with the methods say (at most once), peek (shared) and gone, which its worker lacks.
func newLiveFixture(t *testing.T, classes ...*limpetv1.WorkerClass) (*classFixture, state.WorkerID) {
	t.Helper()
	cfg := transporttest.Config{Decide: func(v state.View, _ state.Instant) []fsm.Command { return scheduler.Plan(v) }}
	f := &classFixture{t: t, fixture: newFixtureWith(t, cfg, &compatv1.CreateWorkflowVersionRequest{
		Name: "chat-free", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "free", Action: "chat-free:free"}},
	})}
	f.member = limpetv1.NewMemberClient(f.client.Conn)
	for _, name := range []string{"say", "peek", "gone"} {
		task := &compatv1.CreateTaskOpts{ReadableId: name, Action: "chat." + name + ":" + name, Timeout: "1h"}
		if name == "say" {
			task.MaxReassignmentsAllowed = new(int32(0))
		}
		workflow, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
			Name: "chat." + name, Tasks: []*compatv1.CreateTaskOpts{task},
			ConcurrencyArr: []*compatv1.Concurrency{{
				Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
				LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
			}},
		})
		request := &limpetv1.PutClassWorkflowRequest{Workflow: workflow, Options: &limpetv1.ClassOptions{Shared: name == "peek"}}
		if _, err := f.member.PutClassWorkflow(transporttest.Context(t), request); err != nil {
			t.Fatal(err)
		}
	}
	header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: classes})
	id, err := f.registerWithClasses(header)
	if err != nil {
		t.Fatal(err)
	}
	f.worker = f.client.ListenWithContext(asProcess(t.Context()), t, id)
	return f, id
}

func asProcess(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderIncarnation, "process")
}

func (f *classFixture) registerWithClasses(header []byte) (state.WorkerID, error) {
	ctx := metadata.AppendToOutgoingContext(asProcess(transporttest.Context(f.t)), limpetv1.HeaderClasses, string(header))
	res, err := f.client.Dispatcher.Register(ctx, &compat.WorkerRegisterRequest{
		WorkerName: "w", Actions: []string{"chat.say:say", "chat.peek:peek", "chat-free:free"},
		SlotConfig: map[string]int32{"default": 2, limpetv1.SharedSlotType: limpetv1.SharedSlots},
		Labels:     map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("free=chat-free state=memory")}},
	})
	return state.WorkerID(res.GetWorkerId()), err
}

func (f *classFixture) call(method, key string) string {
	return string(f.client.Trigger(f.t, triggerRequest("chat."+method, `{"key":"`+key+`"}`)))
}

func (f *classFixture) describe(run string) *limpetv1.GetCallResponse {
	res, err := f.member.GetCall(transporttest.Context(f.t), &limpetv1.GetCallRequest{RunId: run})
	if err != nil {
		f.t.Fatal(err)
	}
	return res
}

func TestWorkerIsToldToEndASharedCallBeforeTheFreeRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t)
		say := f.begin("a")
		f.call("peek", "a")
		f.worker.Started(t, f.worker.Next(t))
		if _, err := f.member.DrainWorker(asProcess(t.Context()), &limpetv1.DrainWorkerRequest{WorkerId: string(worker)}); err != nil {
			t.Fatal(err)
		}
		f.worker.Completed(t, say, "{}")
		f.cluster.Advance(5 * time.Second)
		cancel, free := f.worker.Next(t), f.worker.Next(t)
		if cancel.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || cancel.GetActionId() != "chat.peek:peek" || free.GetActionId() != "chat-free:free" {
			t.Errorf("the worker has got %v, and then %v", cancel, free)
		}
	})
}

func TestLongSharedCallsHoldUpOnlyTheirOwnKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, _ := newLiveFixture(t)
		var first *compat.AssignedAction
		for range limpetv1.SharedSlots {
			f.call("peek", "busy")
			first = f.worker.Next(t)
		}
		excess, other := f.call("peek", "busy"), f.call("peek", "other")
		if got := f.worker.Next(t).GetWorkflowRunId(); got != other {
			t.Errorf("the worker has got the run %s, want the call %s of the other key", got, other)
		}
		f.worker.Completed(t, first, "{}")
		if got := f.worker.Next(t).GetWorkflowRunId(); got != excess {
			t.Errorf("the worker has got the run %s, want the waiting call %s", got, excess)
		}
	})
}

func TestWorkerIsToldToEndACallThatMustNotRunAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, _ := newLiveFixture(t)
		run := f.queue("a")
		f.worker.Next(t)
		f.cluster.Advance(f.cluster.View().Settings().DeliveryTimeout)
		if code := f.describe(run).GetCode(); code != taskerror.WorkerLost || f.worker.Next(t).GetActionType() != compat.ActionType_CANCEL_STEP_RUN {
			t.Errorf("the call has the code %q, and its worker has got no cancellation", code)
		}
	})
}

func TestGetCallNamesTheInstanceAndTheNewCodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t)
		first := f.begin("a")
		f.worker.Completed(t, first, "{}")
		second, gone := f.begin("a"), f.call("gone", "a")
		f.cluster.Advance(2 * time.Second)
		f.cluster.LoseLease(t, worker, "killed")
		a, b, c := f.describe(first.GetWorkflowRunId()), f.describe(second.GetWorkflowRunId()), f.describe(gone)
		if a.GetInstanceId() == "" || !a.GetIsNewInstance() || b.GetInstanceId() != a.GetInstanceId() || b.GetIsNewInstance() || c.GetInstanceId() != "" {
			t.Errorf("got the calls %v, %v and %v", a, b, c)
		}
		if b.GetCode() != taskerror.WorkerLost || c.GetCode() != taskerror.NoMethod || !strings.Contains(c.GetError(), `"gone"`) {
			t.Errorf("got the calls %v and %v", b, c)
		}
	})
}

func TestRegisterChecksTheClassesOfAWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		chat := &limpetv1.WorkerClass{Space: "chat", Version: 3, NeverEvicts: true}
		f, worker := newLiveFixture(t, chat)
		if got := f.cluster.View().MustWorker(worker).Class("chat"); got.Version != 3 || !got.NeverEvicts || got.KeepsUntilIdle {
			t.Errorf("the worker has the class %+v", got)
		}
		const field = "header " + limpetv1.HeaderClasses
		for _, c := range []struct {
			field   string
			classes []*limpetv1.WorkerClass
		}{
			{": space", []*limpetv1.WorkerClass{{Space: "other"}}},
			{": space", []*limpetv1.WorkerClass{chat, chat}},
			{": space", []*limpetv1.WorkerClass{transporttest.WithUnknownFields(&limpetv1.WorkerClass{Space: "chat"}, 99)}},
			{": version", []*limpetv1.WorkerClass{{Space: "chat", Version: -1}}},
		} {
			header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: c.classes})
			_, err := f.registerWithClasses(header)
			transporttest.WantError(t, err, transporttest.Invalid(field+c.field))
		}
		_, err := f.registerWithClasses([]byte{0xff})
		transporttest.WantError(t, err, transporttest.Invalid(field))
	})
}

func TestStoppingWorkerGivesADeadlineToTheKeysThatItKeeps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t, &limpetv1.WorkerClass{Space: "chat", KeepsUntilIdle: true})
		f.worker.Completed(t, f.begin("a"), "{}")
		for _, deadline := range []int64{0, 10_000, 10_000} {
			if _, err := f.member.DrainWorker(asProcess(t.Context()), &limpetv1.DrainWorkerRequest{WorkerId: string(worker), DeadlineMs: deadline}); err != nil {
				t.Fatal(err)
			}
		}
		f.cluster.Advance(8 * time.Second)
		f.worker.Completed(t, f.begin("a"), "{}")
		f.cluster.Advance(time.Second)
		if free := f.worker.Next(t); free.GetActionId() != "chat-free:free" {
			t.Errorf("the worker has got %v", free)
		}
	})
}

func TestSharedCallsAreInACircleOnlyIfTheyWait(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, worker := newLiveFixture(t)
		a, b := f.begin("a"), f.begin("b")
		f.call("peek", "b")
		peek, nextOfA := f.worker.Next(t), f.queue("a")
		circlesOf := func(waits ...*limpetv1.CallWait) (got []string) {
			for _, c := range new(circles.Finder).Report(f.cluster.View(), &limpetv1.ReportWaitsRequest{WorkerId: string(worker), Waits: waits}).GetCircles() {
				got = append(got, strings.Join(c.GetKeys(), " "))
			}
			return got
		}
		forPeek := &limpetv1.CallWait{TaskRunId: a.GetTaskRunExternalId(), Key: "chat/a", RunId: peek.GetWorkflowRunId()}
		if got := circlesOf(forPeek, &limpetv1.CallWait{TaskRunId: b.GetTaskRunExternalId(), Key: "chat/b", RunId: nextOfA}); got != nil {
			t.Errorf("got the circles %q, although the shared call can end", got)
		}
		got := circlesOf(forPeek, &limpetv1.CallWait{TaskRunId: peek.GetTaskRunExternalId(), Key: "chat/b", RunId: nextOfA})
		if !slices.Equal(got, []string{"chat/b chat/a chat/b"}) {
			t.Errorf("got the circles %q for a shared call that waits for its caller's key", got)
		}
	})
}

func TestStreamedValueIsMarkedForReaders(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f, _ := newLiveFixture(t)
		task := f.begin("a")
		put := func(chunks ...*limpetv1.TextChunk) error {
			_, err := f.member.PutText(transporttest.Context(t), &limpetv1.PutTextRequest{TaskRunId: task.GetTaskRunExternalId(), Chunks: chunks})
			return err
		}
		transporttest.WantError(t, put(&limpetv1.TextChunk{Text: "{", IsJson: true}), transporttest.Invalid("chunks.text"))
		if err := put(&limpetv1.TextChunk{Text: "[1]"}, &limpetv1.TextChunk{Index: 1, Text: "[1]", IsJson: true}); err != nil {
			t.Fatal(err)
		}
		events, err := f.client.Dispatcher.SubscribeToWorkflowEvents(t.Context(), &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: new(task.GetWorkflowRunId())})
		if err != nil {
			t.Fatal(err)
		}
		var marks []bool
		for _, e := range transporttest.NewInbox(events.Recv).Arrived(t) {
			if e.GetEventPayload() == "[1]" {
				marks = append(marks, e.GetLimpetIsJson())
			}
		}
		if !slices.Equal(marks, []bool{false, true}) {
			t.Errorf("the chunks have the marks %v", marks)
		}
	})
}
