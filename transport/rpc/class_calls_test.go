package rpc_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/circles"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// classFixture has a worker for the method chat.say, which has one retry.
type classFixture struct {
	*fixture

	t      *testing.T
	member limpetv1.MemberClient
	worker *transporttest.Stream
}

func newClassFixture(t *testing.T) *classFixture {
	t.Helper()
	f := newFixture(t, &compatv1.CreateWorkflowVersionRequest{
		Name: "chat.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "call", Action: "chat.say:call", Timeout: "60s", Retries: 1}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
	return &classFixture{f, t, limpetv1.NewMemberClient(f.client.Conn), f.client.Listen(t, f.client.Register(t, workerRequest("chat.say:call")))}
}

func (f *classFixture) queue(key string) string {
	return string(f.client.Trigger(f.t, triggerRequest("chat.say", `{"key":"`+key+`"}`)))
}

func (f *classFixture) begin(key string) *compat.AssignedAction {
	f.queue(key)
	task := f.worker.Next(f.t)
	f.worker.Started(f.t, task)
	return task
}

func TestStartCallStartsOneRunForEachIdempotencyKeyAndStickyKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newClassFixture(t)
		start := func(input, key string) (string, error) {
			trigger, _ := proto.Marshal(triggerRequest("chat.say", input))
			res, err := f.member.StartCall(transporttest.Context(t), &limpetv1.StartCallRequest{Trigger: trigger, IdempotencyKey: key})
			return res.GetRunId(), err
		}
		first, _ := start(`{"key":"a","input":1}`, "k")
		again, _ := start(`{"key":"a","input":1}`, "k")
		other, err := start(`{"key":"b","input":1}`, "k")
		if err != nil || first != again || first == other {
			t.Errorf("got the runs %s, %s and %s, and the error %v", first, again, other, err)
		}
		run, err := f.member.GetCall(transporttest.Context(t), &limpetv1.GetCallRequest{RunId: other})
		if run.GetWorkflow() != "chat.say" || run.GetKey() != "b" || run.GetCode() != "" {
			t.Errorf("got the call %v and the error %v", run, err)
		}
		for _, c := range [][3]string{
			{`{"key":"a","input":2}`, "k", "another input"},
			{`{"input":1}`, "k", "trigger.input"},
			{`{"key":"a"}`, "", "idempotency_key"},
			{`{"key":"a"}`, strings.Repeat("k", 256), "255"},
		} {
			if _, err := start(c[0], c[1]); !strings.Contains(status.Convert(err).Message(), c[2]) {
				t.Errorf("%s with the key %.9q: got %v, want an error with %q", c[0], c[1], err, c[2])
			}
		}
	})
}

func TestPutTextIgnoresRepetitionsAndEarlierAttempts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newClassFixture(t)
		task := f.begin("a")
		f.worker.Failed(t, task, "once")
		f.worker.Next(t)
		put := func(attempt int32, texts ...string) error {
			r := &limpetv1.PutTextRequest{TaskRunId: task.GetTaskRunExternalId(), Attempt: attempt}
			for i, text := range texts {
				r.Chunks = append(r.Chunks, &limpetv1.TextChunk{Index: int64(i), Text: text})
			}
			_, err := f.member.PutText(transporttest.Context(t), r)
			return err
		}
		for _, err := range []error{put(0, "late"), put(1, "x"), put(1, "x", "y")} {
			if err != nil {
				t.Fatal(err)
			}
		}
		for i, want := range []string{"x", "y"} {
			if c, ok := f.cluster.View().Chunk(state.TaskRunID(task.GetTaskRunExternalId()), 1, int64(i)); !ok || string(c.Message) != want {
				t.Errorf("chunk %d is %v, want %q", i, c, want)
			}
		}
		if err := put(1, make([]string, limpetv1.MaxChunksPerCall+1)...); status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v for too many chunks", err)
		}
	})
}

func TestPutTextsStoresTheTextOfSeveralAttempts(t *testing.T) {
	textOf := func(task *compat.AssignedAction, attempt int32, texts ...string) *limpetv1.PutTextRequest {
		r := &limpetv1.PutTextRequest{TaskRunId: task.GetTaskRunExternalId(), Attempt: attempt}
		for i, text := range texts {
			r.Chunks = append(r.Chunks, &limpetv1.TextChunk{Index: int64(i), Text: text})
		}
		return r
	}
	unknown := &compat.AssignedAction{TaskRunExternalId: "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"}
	type texts = []*limpetv1.PutTextRequest
	for name, c := range map[string]struct {
		// The tasks a and b are in their first attempt, and the task retried in its second.
		texts func(a, b, retried *compat.AssignedAction) texts
		code  codes.Code
		want  string
	}{
		"equal attempts": {func(a, b, _ *compat.AssignedAction) texts { return texts{textOf(a, 0, "x", "y"), textOf(b, 0, "z")} }, codes.OK, "xy|z|"},
		"different attempts": {func(a, b, retried *compat.AssignedAction) texts {
			return texts{textOf(a, 0, "x"), textOf(retried, 1, "y"), textOf(b, 0, "z")}
		}, codes.OK, "x|z|y"},
		"an earlier attempt": {func(a, _, retried *compat.AssignedAction) texts {
			return texts{textOf(retried, 0, "x"), textOf(a, 0, "y")}
		}, codes.OK, "y||"},
		"an unknown task run":   {func(a, _, _ *compat.AssignedAction) texts { return texts{textOf(unknown, 0, "x"), textOf(a, 0, "y")} }, codes.NotFound, "||"},
		"a text without chunks": {func(a, b, _ *compat.AssignedAction) texts { return texts{textOf(a, 0, "x"), textOf(b, 0)} }, codes.InvalidArgument, "||"},
		"no text":               {func(_, _, _ *compat.AssignedAction) texts { return nil }, codes.InvalidArgument, "||"},
		"too many chunks together": {func(a, b, _ *compat.AssignedAction) texts {
			return texts{textOf(a, 0, "x"), textOf(b, 0, make([]string, limpetv1.MaxChunksPerCall)...)}
		}, codes.InvalidArgument, "||"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newClassFixture(t)
				tasks := []*compat.AssignedAction{f.begin("a"), f.begin("b"), f.begin("c")}
				f.worker.Failed(t, tasks[2], "once")
				f.worker.Next(t)
				_, err := f.member.PutTexts(transporttest.Context(t), &limpetv1.PutTextsRequest{Texts: c.texts(tasks[0], tasks[1], tasks[2])})
				got := make([]string, len(tasks))
				for i, task := range tasks {
					for x := range f.cluster.View().Chunks(state.TaskRunID(task.GetTaskRunExternalId()), 0, 0) {
						got[i] += string(x.Message)
					}
				}
				if status.Code(err) != c.code || strings.Join(got, "|") != c.want {
					t.Errorf("got the error %v and the texts %q, want %v and %q", err, got, c.code, c.want)
				}
			})
		})
	}
}

func TestRepeatedPutTextsStoresTheTextThatItsFirstTryHasLeftOut(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newClassFixture(t)
		a, b := f.begin("a"), f.begin("b")
		put := func(tasks ...*compat.AssignedAction) {
			r := &limpetv1.PutTextsRequest{}
			for _, task := range tasks {
				r.Texts = append(r.Texts, &limpetv1.PutTextRequest{TaskRunId: task.GetTaskRunExternalId(), Chunks: []*limpetv1.TextChunk{{Text: "x"}}})
			}
			if _, err := f.member.PutTexts(metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderRequestID, "round-1"), r); err != nil {
				t.Fatal(err)
			}
		}
		put(a) // like a node that dies after its first command
		f.worker.Failed(t, a, "once")
		put(a, b)
		if _, ok := f.cluster.View().Chunk(state.TaskRunID(b.GetTaskRunExternalId()), 0, 0); !ok {
			t.Error("the text of b is missing")
		}
	})
}

func TestListenWithPingsCountsAsHeartbeatOnlyWhileDataArrives(t *testing.T) {
	for name, c := range map[string]struct {
		headers     []string
		isWantAlive bool
	}{
		"silent worker":   {[]string{limpetv1.HeaderPings, "true"}, false},
		"behind an agent": {[]string{limpetv1.HeaderPings, "true", limpetv1.HeaderUserAgent, "grpc-python"}, true},
	} {
		testkit.Within(t, 9*time.Second, func(t *testing.T) {
			f := newFixture(t, oneTaskWorkflow("w"))
			id := f.client.Register(t, workerRequest("w:w"))
			if _, err := f.client.Dispatcher.Listen(metadata.AppendToOutgoingContext(t.Context(), c.headers...), &compat.WorkerListenRequest{WorkerId: string(id)}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(1500 * time.Millisecond)
			before := f.node.HeartbeatCount(id)
			time.Sleep(4 * time.Second)
			if isAlive := f.node.HeartbeatCount(id) > before; isAlive != c.isWantAlive {
				t.Errorf("%s: counts as alive: %v", name, isAlive)
			}
		})
	}
}

func TestOneWaitOfACircleEnds(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newClassFixture(t)
		a, b, c := f.begin("a"), f.begin("b"), f.begin("c")
		worker, _ := f.cluster.View().TaskRun(state.TaskRunID(a.GetTaskRunExternalId()))
		wait := func(task *compat.AssignedAction, key, run string) *limpetv1.CallWait {
			return &limpetv1.CallWait{TaskRunId: task.GetTaskRunExternalId(), Key: "chat/" + key, RunId: run}
		}
		var finder circles.Finder
		want := func(want []string, waits ...*limpetv1.CallWait) {
			t.Helper()
			var got []string
			for _, circle := range finder.Report(f.cluster.View(), &limpetv1.ReportWaitsRequest{WorkerId: string(worker.Worker), Waits: waits}).GetCircles() {
				got = append(got, strings.Join(circle.GetKeys(), " "))
			}
			if !slices.Equal(got, want) {
				t.Errorf("got the circles %q, want %q", got, want)
			}
		}
		nextOfA, nextOfB := f.queue("a"), f.queue("b")
		want(nil, wait(a, "a", b.GetWorkflowRunId()), wait(b, "b", c.GetWorkflowRunId()))
		want([]string{"chat/c chat/a chat/b chat/c"}, wait(a, "a", b.GetWorkflowRunId()), wait(b, "b", c.GetWorkflowRunId()), wait(c, "c", nextOfA))
		want([]string{"chat/a chat/b chat/a"}, wait(a, "a", nextOfB), wait(b, "b", nextOfA))
		want([]string{"chat/a chat/b chat/a"}, wait(a, "a", b.GetWorkflowRunId()), wait(b, "b", a.GetWorkflowRunId()))
		f.worker.Completed(t, b, "{}")
		want(nil, wait(a, "a", nextOfB), wait(b, "b", nextOfA))
	})
}

func TestLaterCallsGetRenewedFence(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newClassFixture(t)
		call := f.begin("a")
		task, _ := f.cluster.View().TaskRun(state.TaskRunID(call.GetTaskRunExternalId()))
		r := &limpetv1.RenewFenceRequest{WorkerId: string(task.Worker), TaskRunId: string(task.ID), Fence: task.Fence}
		_, err := limpetv1.NewMemberClient(f.node.Dial(t, f.node.Token(t, auth.RoleSDK))).RenewFence(transporttest.Context(t), r)
		transporttest.WantError(t, err, transporttest.Error{Code: codes.PermissionDenied})
		first, err := f.member.RenewFence(transporttest.Context(t), r)
		again, _ := f.member.RenewFence(transporttest.Context(t), r)
		if err != nil || first.GetFence() <= task.Fence || again.GetFence() != first.GetFence() {
			t.Fatalf("got the fences %d and %d, and %v; want one fence above %d", first.GetFence(), again.GetFence(), err, task.Fence)
		}
		f.worker.Completed(t, call, "{}")
		if got := f.begin("a").GetAdditionalMetadata(); !strings.Contains(got, strconv.FormatInt(first.GetFence(), 10)) {
			t.Errorf("the next call has the metadata %s, want the fence %d", got, first.GetFence())
		}
	})
}
