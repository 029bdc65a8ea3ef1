package admin_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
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
