package admin_test

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// oneProcess adds the same incarnation to all calls, so that a worker can drain itself.
type oneProcess struct{}

func (oneProcess) RequireTransportSecurity() bool { return false }

func (oneProcess) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{limpetv1.HeaderIncarnation: "process"}, nil
}

// newRoomCluster returns a cluster with the class "room". Its method run has one retry after a backoff, and its method say has
// a start_timeout of 20 seconds.
func newRoomCluster(t *testing.T) *keyCluster {
	t.Helper()
	k := newKeyCluster(t)
	k.client = k.node.Client(t, grpc.WithPerRPCCredentials(oneProcess{}))
	for _, task := range []*compatv1.CreateTaskOpts{
		{ReadableId: "run", Action: "room.run:run", Timeout: "10m", Retries: 1, BackoffFactor: new(float32(8)), BackoffMaxSeconds: new(int32(8))},
		{ReadableId: "say", Action: "room.say:say", ScheduleTimeout: new("20s")},
	} {
		k.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "room." + task.GetReadableId(), Tasks: []*compatv1.CreateTaskOpts{task},
			Concurrency: &compatv1.Concurrency{
				Name: new("limpet.key.room"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
				LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
			},
		})
	}
	for _, name := range []string{"room-free", "sugar-free"} {
		k.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "free", Action: name + ":free"}}})
	}
	return k
}

// addRoomWorker starts a worker with one slot, and with room for two keys.
func (k *keyCluster) addRoomWorker(name string) (state.WorkerID, *transporttest.Stream) {
	k.t.Helper()
	id := k.client.Register(k.t, &compat.WorkerRegisterRequest{
		WorkerName: name, Actions: []string{"room.run:run", "room.say:say", "room-free:free"}, SlotConfig: map[string]int32{"default": 1},
		Labels: map[string]*compat.WorkerLabels{"limpet.key.room": {StrValue: new("max=2 free=room-free state=memory")}},
	})
	return id, k.client.Listen(k.t, id)
}

func (k *keyCluster) callRoom(key, method string) string {
	k.t.Helper()
	return string(k.client.Trigger(k.t, &compatv1.TriggerWorkflowRequest{Name: "room." + method, Input: fmt.Sprintf(`{"key":%q}`, key)}))
}

func (k *keyCluster) getRun(id string) *limpetv1.GetRunResponse {
	k.t.Helper()
	res, err := k.admin.GetRun(k.ctx, &limpetv1.GetRunRequest{Id: id})
	must(k.t)(res, err)
	return res
}

var wordsOfWorkflows = regexp.MustCompile(`(?i)\b(tasks?|pin|pinned|HARD|free run|concurrency|sticky|space|on_lost|action)\b`)

// wantCallWords checks that the sentences of an explanation contain all texts in want, and no words of workflows.
func wantCallWords(t *testing.T, e *limpetv1.Explanation, want ...string) {
	t.Helper()
	texts := []string{e.GetPlacement().GetSummary(), e.GetError()}
	for _, f := range e.GetFacts() {
		texts = append(texts, f.GetText())
	}
	for _, r := range e.GetReasons() {
		texts = slices.Concat(texts, []string{r.GetSummary(), r.GetClearsWhen(), r.GetAction()}, r.GetEvidence())
	}
	for _, w := range e.GetWorkers() {
		for _, o := range w.GetReasons() {
			texts = append(texts, w.GetName()+" "+o.GetText())
		}
	}
	all := strings.Join(texts, "\n")
	if word := wordsOfWorkflows.FindString(all); word != "" || e.GetClassName() != "room" {
		t.Errorf("the explanation has the class %q, and the word %q:\n%s", e.GetClassName(), word, all)
	}
	for _, text := range want {
		if !strings.Contains(all, text) {
			t.Errorf("the explanation lacks %q:\n%s", text, all)
		}
	}
}

func TestCallsWaitForTheirTurn(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		_, worker := k.addRoomWorker("a")
		k.callRoom("17", "say")
		worker.Completed(t, worker.Next(t), "{}")
		front := k.callRoom("17", "run")
		task := worker.Next(t)
		worker.Started(t, task)
		first, _, _ := k.callRoom("17", "say"), k.callRoom("17", "say"), k.callRoom("17", "run")
		k.cluster.Advance(10 * time.Second)

		const line = "3 calls wait behind `run`, which has run for 10s"
		wantCallWords(t, k.explain("room/17"), line, "shared", "timeout", "limpet run cancel "+front)
		wantCallWords(t, k.explain(first), line)
		got := k.getRun(first)
		if r := got.GetRun(); r.GetWaitsFor() != "CONCURRENCY_LIMIT" || r.GetWaitsDetail() != "limpet.key.room" || r.GetWaitsBehind() != "run" || r.GetWaitsLabel() == "" || got.GetTasks()[0].GetWhy() != line {
			t.Errorf("got %v, want the released code and detail, and the words for a turn", got)
		}
		waiting, err := k.admin.ListWaiting(k.ctx, &limpetv1.ListWaitingRequest{})
		must(t)(waiting, err)
		wantMessage(t, "the group", waiting.GetGroups()[0], &limpetv1.WaitingGroup{
			Code: "CONCURRENCY_LIMIT", Class: "wait", Detail: "limpet.key.room", Count: 3, OldestMs: waiting.GetGroups()[0].GetOldestMs(),
			Label: "Waiting for their turn", Subject: "room", ExampleKey: "room/17", ExampleWhy: line,
		})

		k.cluster.Advance(10 * time.Second)
		wantCallWords(t, k.explain(first), "SCHEDULE_TIMEOUT: ", "start_timeout of 20s", "behind `run` (run "+front+")")
		worker.Failed(t, task, "ValueError: no\nTraceback (most recent call last):\n  File \"a.py\"")
		backoff := k.explain("room/17")
		wantCallWords(t, backoff, "1 call waits behind `run`, which has failed, and is tried again in 8s", "backoff")
		if evidence := backoff.GetReasons()[0].GetEvidence(); evidence[0] != "ValueError: no" {
			t.Errorf("got the evidence %q, want only the first line of the error", evidence)
		}

		failures, err := k.admin.ListFailures(k.ctx, &limpetv1.ListRunsRequest{})
		if must(t)(failures, err); len(failures.GetGroups()) != 1 || failures.GetGroups()[0].GetExampleKey() != "room/17" {
			t.Errorf("got the failures %v, want one group with the key", failures)
		}
		overview, err := k.admin.GetOverview(k.ctx, &limpetv1.GetOverviewRequest{})
		if must(t)(overview, err); overview.GetFailures()[0].GetStickyKey() != "room/17" {
			t.Errorf("got the failures %v, want them with the key", overview.GetFailures())
		}
	})
}

func TestCallsWaitForAWorkerASlotAndRoom(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		_, err := k.admin.Explain(k.ctx, &limpetv1.ExplainRequest{Id: "room/1"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "id", "room/1", "limpet key get room/1"))
		late := k.callRoom("1", "say")
		k.cluster.Advance(20 * time.Second)
		wantCallWords(t, k.explain(late), "start_timeout of 20s: no worker has this method")

		old, _ := k.addRoomWorker("old")
		must(t)(k.client.Dispatcher.Unsubscribe(transporttest.Context(t), &compat.WorkerUnsubscribeRequest{WorkerId: string(old)}))
		_, worker := k.addRoomWorker("a")
		k.callRoom("1", "say")
		worker.Completed(t, worker.Next(t), "{}")
		k.callRoom("2", "run")
		worker.Started(t, worker.Next(t))
		k.callRoom("2", "run")
		wantCallWords(t, k.explain("room/2"), "including the time to load the key", "calls `save` if the class has it")
		k.callRoom("1", "run")
		second := k.callRoom("1", "say")
		for _, id := range []string{"room/1", second} {
			wantCallWords(t, k.explain(id), "1 call waits behind `run`, which waits for a free slot on a", "`run` of the key \"room/2\" has run")
		}
		if groups := k.explain("a").GetWaiting(); len(groups) != 1 || groups[0].GetCode() != "PIN_WORKER_FULL" || groups[0].GetLabel() == "" {
			t.Errorf("got the groups %v, want PIN_WORKER_FULL with a label", groups)
		}
		k.callRoom("3", "run")
		full := k.explain("room/3")
		if wantCallWords(t, full, "max_keys", "add a worker"); full.GetPrimary() != "NO_ROOM_FOR_KEY" || len(full.GetWorkers()) != 1 {
			t.Errorf("got the reason %s and the workers %v, want NO_ROOM_FOR_KEY and only the live worker", full.GetPrimary(), full.GetWorkers())
		}
	})
}

func TestACallOfARemovedMethodNamesNoAction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		worker := k.client.Listen(t, k.client.Register(t, &compat.WorkerRegisterRequest{
			WorkerName: "a", Actions: []string{"room.say:say"}, SlotConfig: map[string]int32{"default": 1},
		}))
		k.callRoom("1", "say")
		worker.Completed(t, worker.Next(t), "{}")
		if why := k.getRun(k.callRoom("1", "run")).GetTasks()[0].GetWhy(); !strings.Contains(why, "doesn't have this method") {
			t.Errorf("got the reason %q, want the missing method", why)
		}
	})
}

func TestDrainOfAWorkerWithCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		id, worker := k.addRoomWorker("a")
		k.callRoom("1", "run")
		worker.Started(t, worker.Next(t))
		for deadline, want := range map[time.Duration]int64{0: 0, time.Minute: 1, time.Hour: 0} {
			plan, err := k.admin.PlanDrain(k.ctx, &limpetv1.PlanDrainRequest{Worker: "a", DeadlineMs: deadline.Milliseconds()})
			must(t)(plan, err)
			if r := plan.GetRuns()[0]; plan.GetMayBeInterrupted() != want || r.GetMayBeInterrupted() != (want == 1) || r.GetOutcome() != "finishes" || r.GetStickyKey() != "room/1" {
				t.Errorf("deadline %s: got %v, want %d calls that may be interrupted", deadline, plan, want)
			}
		}

		k.callRoom("1", "say")
		must(t)(limpetv1.NewMemberClient(k.client.Conn).DrainWorker(transporttest.Context(t), &limpetv1.DrainWorkerRequest{WorkerId: string(id)}))
		wantCallWords(t, k.explain("room/1"), "1 call(s) must end on this worker first")
		if r := k.explain("a").GetReasons()[0]; r.GetCode() != "WORKER_DRAINING" || strings.Contains(r.GetAction()+r.GetClearsWhen(), "resume") {
			t.Errorf("got %v, want no advice to resume a worker that is stopping", r)
		}
	})
}

func TestWorkflowsNameTheirClass(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		res, err := k.admin.ListWorkflows(k.ctx, &limpetv1.ListWorkflowsRequest{})
		must(t)(res, err)
		want := map[string]string{"room.run": "room", "room.say": "room", "room-free": "room"}
		for _, w := range res.GetWorkflows() {
			if w.GetClassName() != want[w.GetName()] {
				t.Errorf("%s has the class %q, want %q", w.GetName(), w.GetClassName(), want[w.GetName()])
			}
		}
	})
}

func TestAFreeWorkflowWithoutMethodsIsNoClass(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		id := k.client.Register(t, &compat.WorkerRegisterRequest{
			WorkerName: "a", Actions: []string{"say:say", "sugar-free:free"}, SlotConfig: map[string]int32{"default": 1},
			Labels: map[string]*compat.WorkerLabels{"limpet.key.sugar": {StrValue: new("free=sugar-free")}},
		})
		worker := k.client.Listen(t, id)
		k.warmUp(worker, "sugar/1")
		k.call("ReleaseStickyKey", "name=sugar/1")
		if r := k.getRun(worker.Next(t).GetWorkflowRunId()).GetRun(); !r.GetFreesKey() || r.GetCall() != nil {
			t.Errorf("got %v, want a free run without the fields of a call", r)
		}
	})
}

func TestARunWithoutTheKeyIsNeverAtTheFrontOfItsLine(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newRoomCluster(t)
		k.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "say", Action: "say:say"}},
			Concurrency: &compatv1.Concurrency{Expression: "'all'", MaxRuns: new(int32(1)), LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN)},
		})
		_, worker := k.addWorker("a", "max=1")
		holder := string(k.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "say", Input: "{}"}))
		worker.Started(t, worker.Next(t))
		waiting := k.say("room/1")
		if e := k.explain("room/1"); e.GetRunId() != waiting || e.GetPrimary() != "CONCURRENCY_LIMIT" || !strings.Contains(e.GetReasons()[0].GetAction(), holder) {
			t.Errorf("got %v, want the run %s, which waits for the limit that %s holds", e, waiting, holder)
		}
	})
}
