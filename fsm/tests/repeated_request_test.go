package fsm_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// A caller that gets no answer repeats its request, and must get the answer to the first one. This includes refusals,
// even if the command would succeed by now.
func TestARepeatedRequestGetsTheFirstAnswer(t *testing.T) {
	b := newTestCluster(t)
	run := b.nextID()
	create := func(request string) fsm.Command {
		c := triggerCommand(&limpetv1.RunSpec{RunId: run, Workflow: "w"})
		c.RequestId, c.Remember = []byte(request), true
		return c
	}
	refused := b.apply(create("one"))
	if no := refused.Refusal; no == nil || no.Code != fsm.CodeNotFound || no.Field == "" || no.Got != "w" || no.Error() == "" {
		t.Fatalf("without the workflow, the request returns %+v", refused)
	}
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	again := b.apply(create("one"))
	if diff := cmp.Diff(refused.Refusal, again.Refusal); diff != "" || !again.Ignored || again.RequestID != "one" || again.Seq <= refused.Seq {
		t.Errorf("the repeated request returns %+v, which differs from the first answer: %s", again, diff)
	}
	first, second := b.apply(create("two")), b.apply(create("two"))
	if first.Refusal != nil || first.Ignored || !second.Ignored || !cmp.Equal(first.IDs, second.IDs) || second.Refusal != nil {
		t.Errorf("the request returns %+v, and the repeated request %+v; want the same IDs, and the second one ignored", first, second)
	}
	if third := b.apply(create("three")); !third.Ignored || b.m.View().Counts().Runs != 1 {
		t.Errorf("another request with the same run ID returns %+v, want it ignored", third)
	}
	verifyReplay(t, b)
}

// Refusals that ask the caller to try again later are not remembered, so that the repeated request can succeed.
func TestTemporaryRefusalIsNotRemembered(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1}))
	first := b.nextID()
	b.apply(triggerCommand(&limpetv1.RunSpec{RunId: first, Workflow: "w"}))
	more := triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
	more.RequestId, more.Remember = []byte("more"), true
	if res := b.apply(more); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted || fsm.WasApplied(b.m.View(), more) {
		t.Fatalf("at the limit of live runs, the request returns %+v, remembered: %t; want a temporary refusal that is not remembered", res, fsm.WasApplied(b.m.View(), more))
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{first}}}})
	if res := b.apply(more); res.Refusal != nil || res.Ignored || !fsm.WasApplied(b.m.View(), more) {
		t.Errorf("after the other run has ended, the request returns %+v, remembered: %t; want it accepted and remembered", res, fsm.WasApplied(b.m.View(), more))
	}
	// A registration that is refused because another process still uses the identity can also succeed later. So this
	// refusal isn't remembered either.
	claim := func(incarnation string) *limpetv1.Command {
		return &limpetv1.Command{RequestId: []byte("claim " + incarnation), Remember: true, Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: testTenant, WorkerId: b.nextID(), Name: "one", Identity: "place", Incarnation: incarnation,
		}}}
	}
	one, two := claim("p1"), claim("p2")
	b.names["one"], b.incarnation["one"] = b.apply(one).IDs[0], "p1"
	b.attach("one", "node-1")
	if res := b.apply(two); res.Refusal == nil || res.Refusal.Code != fsm.CodeBusy || fsm.WasApplied(b.m.View(), two) {
		t.Fatalf("while another process has the identity, the request returns %+v, remembered: %t; want a temporary refusal that is not remembered", res, fsm.WasApplied(b.m.View(), two))
	}
	b.loseWorker("one")
	if res := b.apply(two); res.Refusal != nil || !fsm.WasApplied(b.m.View(), two) {
		t.Errorf("after the other process is lost, the request returns %+v; want it accepted and remembered", res)
	}
}

// A client with many requests used to displace the stored answers of others. Their repeated requests were then applied
// twice.
func TestHowLongRequestsAreRemembered(t *testing.T) {
	const most = 100_000
	noted := func(text string) fsm.Command {
		return &limpetv1.Command{RequestId: []byte(text), Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: testTenant}}}
	}
	for _, c := range []struct {
		name  string
		after time.Duration
		more  int // number of requests above the limit of stored results
		want  bool
	}{
		{"few", 2*time.Minute - 1, 0, true},
		{"few, and old", 2 * time.Minute, 0, false},
		{"many", 20*time.Second - 1, 1, true},
		{"many, and no longer retried", 20 * time.Second, 1, false},
		{"the maximum", 20 * time.Second, 0, true},
	} {
		b := newTestCluster(t)
		b.skipsInvariantChecks = true
		b.now = b.now.Add(time.Hour)
		b.apply(noted("mine"))
		b.apply(generate(most-1+c.more, func(i int) fsm.Command { return noted(fmt.Sprint(i)) })...)
		b.now = b.now.Add(c.after)
		b.apply()
		if got := fsm.WasApplied(b.m.View(), noted("mine")); got != c.want {
			t.Errorf("%s: the request is remembered: %t, want %t", c.name, got, c.want)
		}
	}
}
