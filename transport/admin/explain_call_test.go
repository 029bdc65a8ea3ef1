package admin_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

func (c *servedClass) explain(id string) *limpetv1.Explanation {
	c.t.Helper()
	e, err := c.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: id})
	must(c.t)(e, err)
	return e
}

func TestExplainListsFailingTimersOfAKeyThatIsNotInMemory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		timers := []*limpetv1.TimerSetting{{Name: "due", Method: "unknown"}, {Name: "later", Method: "unknown", AfterMs: 60_000}}
		keys := []*limpetv1.ImportedKey{{Space: "cart", Key: "k", Commit: &limpetv1.Commit{Timers: timers}}}
		must(t)(c.admin.ImportStoredKeys(c.ctx, &limpetv1.ImportStoredKeysRequest{Keys: keys}))
		c.cluster.Advance(time.Second)
		e := c.explain("cart/k")
		if got := factsAbout(e, "timers"); len(got) != 1 || !strings.HasPrefix(got[0], `"due"`) || e.GetClassName() != "cart" {
			t.Errorf("got %v, want the class and only the timer that was due", e)
		}
		reader := auth.WithClaims(t.Context(), &auth.Claims{Tenant: c.cluster.Tenant, Role: auth.RoleRead})
		if e, _ := c.admin.Explain(reader, &limpetv1.ExplainRequest{Id: "cart/k"}); len(factsAbout(e, "timers")) > 0 {
			t.Errorf("the role read got %v, want no timers", e)
		}
	})
}

func TestExplainHasOneObjectionToAWorkerWithoutTheMethod(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		c.client.Listen(t, c.client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "w", Actions: []string{"renamed.say:say"}}))
		c.say("k")
		if got := c.explain("chat/k").GetWorkers()[0].GetReasons(); len(got) != 1 || got[0].GetCode() != cause.ActionMissing.Name() {
			t.Errorf("got the objections %v, want only the missing method", got)
		}
	})
}

func TestExplainHidesTheConcurrencyLimitOfASharedMethod(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		putChat(t, c.client.Conn, &limpetv1.ClassOptions{Shared: true})
		c.client.Listen(t, c.client.Register(t, &compat.WorkerRegisterRequest{
			WorkerName: "w", Actions: []string{"chat.say:say"}, SlotConfig: map[string]int32{limpetv1.SharedSlotType: limpetv1.SharedSlots},
		}))
		c.say(slices.Repeat([]string{"k"}, limpetv1.SharedSlots+1)...)
		list, err := c.admin.ListWaiting(c.ctx, &limpetv1.ListWaitingRequest{Code: cause.LimitFull.Name(), Limit: 10})
		must(t)(list, err)
		why := c.explain(list.GetTasks()[0].GetRunId()).GetReasons()[0]
		if why.GetCode() != cause.LimitFull.Name() || list.GetGroups()[0].GetLabel() == "" || strings.Contains(why.String(), "input.key") {
			t.Errorf("got %v and %v, want a label, and no expression", why, list)
		}
	})
}

func TestExplainCountsWarmAndNewKeysInOneQueue(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 0, 1, &limpetv1.WorkerClass{})
		for _, key := range []string{"warm1", "warm2"} {
			c.say(key)
			c.end(w, "1,1,0", "")
		}
		inOrder := []string{"warm1", "new1", "warm2", "new2"}
		c.say(append([]string{"running"}, inOrder...)...)
		for i, key := range inOrder {
			if got := c.explain("chat/" + key).GetQueue(); got.GetPosition() != int64(i+1) || got.GetAheadByPins() != 0 {
				t.Errorf("the call of %s has the place %v, want position %d", key, got, i+1)
			}
		}
	})
}

func TestKeyWhoseCallsWaitForAnotherKeyIsNotBlamed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 1, 10, &limpetv1.WorkerClass{NeverEvicts: true})
		for range 2 {
			c.say("k")
			a := w.Next(t)
			w.Started(t, a)
			c.client.Trigger(t, &compatv1.TriggerWorkflowRequest{
				Name: "chat.say", Input: `{"key":"without room"}`, ParentId: new(a.GetWorkflowRunId()), ParentTaskRunExternalId: new(a.GetTaskRunExternalId()), ChildIndex: new(int32(0)),
			})
			if e := c.explain("chat/k"); len(factsAbout(e, "warning")) > 0 || len(factsAbout(e, "waits")) != 1 {
				t.Errorf("got the facts %v, want the unfinished call, and no warning", e.GetFacts())
			}
			c.cluster.Advance(c.cluster.View().Settings().ExecutionTimeout)
			w.Next(t) // the cancellation
		}
		if got := factsAbout(c.explain("chat/k"), "warning"); len(got) > 0 {
			t.Errorf("after two timeouts, got the warnings %q", got)
		}
	})
}

func TestKeyWhoseCallsTimeOutIsAProblemUntilACallReturns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newServedClass(t)
		w := c.addWorker("a", 0, 10, &limpetv1.WorkerClass{})
		var runs []string
		want := func(count int) {
			t.Helper()
			status, err := c.admin.GetClusterStatus(c.ctx, &limpetv1.GetClusterStatusRequest{WithProblems: true})
			must(t)(status, err)
			problems, warnings := status.GetProblems(), factsAbout(c.explain("chat/k"), "warning")
			if len(problems) != count || len(warnings) != count || count > 0 && (problems[0].GetRun() != runs[0] || !strings.Contains(warnings[0], runs[0])) {
				t.Errorf("after the timeouts of %q, got %v and %q, want %d of each, with the first call", runs, problems, warnings, count)
			}
		}
		for _, count := range []int{0, 1, 1} {
			c.say("k")
			a := w.Next(t)
			w.Started(t, a)
			runs = append(runs, a.GetWorkflowRunId())
			if got := factsAbout(c.explain(a.GetWorkflowRunId()), "warning"); len(got) != count {
				t.Errorf("the running call has the warnings %q, want %d", got, count)
			}
			c.cluster.Advance(c.cluster.View().Settings().ExecutionTimeout)
			w.Next(t) // the cancellation
			want(count)
		}
		c.cluster.Advance(time.Minute) // the key may still be loading, so it waits this long for a repeated call
		c.cluster.Advance(2 * time.Minute)
		if status, err := c.admin.GetClusterStatus(c.ctx, &limpetv1.GetClusterStatusRequest{WithProblems: true}); err != nil || len(status.GetProblems()) > 0 {
			t.Errorf("without calls, got the problems %v and the error %v", status.GetProblems(), err)
		}
		c.say("k")
		want(1)
		c.end(w, "0,0,0", "")
		want(0)
	})
}
