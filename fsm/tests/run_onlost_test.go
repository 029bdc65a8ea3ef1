package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

func TestParseOnLost(t *testing.T) {
	for text, want := range map[string]definition.OnLost{"wait": definition.OnLostWait, "FAIL": definition.OnLostFail, "Repin": definition.OnLostRepin, "restart": definition.OnLostRestart} {
		got, ok := definition.ParseOnLost(text)
		if !ok || got != want {
			t.Errorf("%q is parsed as %q, %t, want the policy with this name", text, got, ok)
		}
		if again, _ := definition.ParseOnLost(got.String()); again != want {
			t.Errorf("%q is formatted as %q, want a name that is parsed as the same policy", text, got)
		}
	}
	for _, text := range []string{"", "never"} {
		if got, ok := definition.ParseOnLost(text); ok || got != definition.OnLostUnset || got.String() != "" {
			t.Errorf("%q is parsed as %q, want an error", text, got)
		}
	}
}

func setOnLostCommand(o limpetv1.OnLost) func(*scenarioPlayer) fsm.Command {
	return func(*scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{TenantId: testTenant, Workflow: "W", OnLost: o, Actor: "ops"}}}
	}
}

func TestInvalidOnLostPolicyIsRefused(t *testing.T) {
	expectRefusals(t, "workflow w HARD a", setOnLostCommand(3), []refusalCase{
		{"unknown workflow", "", func(c fsm.Command) { c.GetSetWorkflow().Workflow = "x" }, `NOT_FOUND workflow "x": WORKFLOW_UNKNOWN`},
		{"unset", "", func(c fsm.Command) { c.GetSetWorkflow().OnLost = 0 }, `INVALID on_lost "0": ON_LOST_UNKNOWN`},
		{"negative", "", func(c fsm.Command) { c.GetSetWorkflow().OnLost = -1 }, `INVALID on_lost "-1": ON_LOST_UNKNOWN`},
		{"after the last rule", "", func(c fsm.Command) { c.GetSetWorkflow().OnLost = 5 }, `INVALID on_lost "5": ON_LOST_UNKNOWN`},
		{"overflows a byte", "", func(c fsm.Command) { c.GetSetWorkflow().OnLost = 257 }, `INVALID on_lost "257": ON_LOST_UNKNOWN`},
		{"setting for cancelled runs after the last one", "", func(c fsm.Command) { c.GetSetWorkflow().OnLost, c.GetSetWorkflow().Cancelled = 0, 4 }, `INVALID on_lost "0": ON_LOST_UNKNOWN`},
		{"negative setting for cancelled runs", "", func(c fsm.Command) { c.GetSetWorkflow().OnLost, c.GetSetWorkflow().Cancelled = 0, -1 }, `INVALID on_lost "0": ON_LOST_UNKNOWN`},
	})
}

func TestInvalidOnLostPolicyOfRunIsRefused(t *testing.T) {
	expectRefusals(t, "workflow w HARD a", func(p *scenarioPlayer) fsm.Command {
		return triggerCommand(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", OnLost: 3})
	}, []refusalCase{
		{"negative", "", func(c fsm.Command) { c.GetTriggerRuns().Runs[0].OnLost = -1 }, `INVALID on_lost "-1": ON_LOST_UNKNOWN`},
		{"after the last rule", "", func(c fsm.Command) { c.GetTriggerRuns().Runs[0].OnLost = 5 }, `INVALID on_lost "5": ON_LOST_UNKNOWN`},
		{"overflows a byte", "", func(c fsm.Command) { c.GetTriggerRuns().Runs[0].OnLost = 257 }, `INVALID on_lost "257": ON_LOST_UNKNOWN`},
	})
}

func TestCancelledSettingOfWorkflow(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a", "on-lost w fail")
	for _, to := range []limpetv1.Cancelled{limpetv1.Cancelled_CANCELLED_ERROR, limpetv1.Cancelled_CANCELLED_EMPTY} {
		res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{TenantId: testTenant, Workflow: "w", Cancelled: to, Actor: "ops"}}})
		w, _ := p.m.View().Workflow(testTenant, "w")
		if res.Refusal != nil || res.IDs[0] != string(w.ID) || w.Cancelled != to || w.Policy() != definition.OnLostFail {
			t.Errorf("%s: the command returns %+v, and the workflow is %+v; want both settings changed", to, res, w)
		}
	}
	if got, want := p.answerQuery([]string{"audit"}), "ops workflow set cancelled w CANCELLED_ERROR->CANCELLED_EMPTY ; ops workflow set cancelled w CANCELLED_UNSET->CANCELLED_ERROR ; ops workflow set on_lost w wait->fail "; got != want {
		t.Errorf("the audit has %q, want %q", got, want)
	}
}

// The on-lost rule of a run takes precedence over the rule of its workflow. Both apply only to HARD runs.
func TestOnLostPolicies(t *testing.T) {
	given := "workflow w HARD a b\nworkflow s SOFT a b\nworker one 2 w s\nworker two 1 w:a\npause two\n"
	const (
		waits  = "\nlose one\n? r.a => QUEUED attempt=1\n? pin r => HARD one..."
		fails  = "\nlose one\n? r.a => FAILED attempt=1\n? r.b => FAILED attempt=1\n? r => FAILED\n? error r.a => PIN_LOST(a)[PIN_WORKER_LOST(HARD, one, one, r, 0s)[silence]]"
		repins = "\nlose one\n? r.a => QUEUED attempt=1\n? pin r => none\n? audit => limpet pin release r one-> ON_LOST_REPIN[PIN_WORKER_LOST(HARD, one, one, r, 0s)[silence]]; ops workflow set on_lost w wait->... ; limpet worker pause two active->paused "
	)
	playWithRestores(t, given, []scenario{
		{"no rule", "trigger r w" + waits},
		{"fail for the workflow", "on-lost w fail\ntrigger r w" + fails},
		{"fail for the run", "trigger r w on-lost=fail" + fails},
		{"wait for the run, fail for the workflow", "on-lost w fail\ntrigger r w on-lost=wait" + waits},
		{"repin for the run, fail for the workflow", "on-lost w fail\ntrigger r w on-lost=repin" + repins},
		{"repin for the workflow", "on-lost w repin\ntrigger r w" + repins},
		{"SOFT", "on-lost s fail\ntrigger r s\nlose one\n? r.a => QUEUED attempt=1"},
		{"a suspect worker", "on-lost w fail\ntrigger r w\ndetach one\n? r.a => ASSIGNED...\n? worker one => suspect..."},
	})
}

func TestNewPolicyAppliesToWaitingRuns(t *testing.T) {
	given := "workflow w HARD a\nworkflow other HARD a\nworker one 1 w other\nlose one\n"
	playWithRestores(t, given, []scenario{
		{"for a lost worker", "attach one\ntrigger r w\nlose one\non-lost w fail\n? r.a => FAILED attempt=1"},
		{"for the next loss", "attach one\ndetach one\ntrigger r w desired=one\non-lost w fail\n? r.a => QUEUED attempt=0\nlose one\n? r.a => FAILED attempt=0"},
		{"reset before the loss", "attach one\ndetach one\ntrigger r w desired=one\non-lost w fail\non-lost w wait\nlose one\n? r.a => QUEUED attempt=0"},
		{"changed before the loss", "attach one\ndetach one\ntrigger r w desired=one\non-lost w fail\non-lost w repin\nlose one\n? r.a => QUEUED attempt=0\n? pin r => none"},
		{"not for a run with its own rule", "attach one\ntrigger r w on-lost=wait\nlose one\non-lost w fail\n? r.a => QUEUED attempt=1"},
		{"not for other workflows", "attach one\ntrigger r other\nlose one\non-lost w fail\n? r.a => QUEUED attempt=1"},
		{"not for runs without a worker", "trigger r w\non-lost w fail\n? r.a => QUEUED attempt=0"},
	})
}

// A run may wait for its worker, and at the same time for a place at a limit or for its batch. If the worker is lost,
// the on-lost rule of its workflow applies.
func TestOnLostPolicyOfRunsThatWaitForLimits(t *testing.T) {
	policy := &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{TenantId: testTenant, Workflow: "w", OnLost: limpetv1.OnLost_ON_LOST_FAIL}}}
	for name, f := range map[string]batchWorkflow{
		"limit": {limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}},
		"batch": {batch: &limpetv1.Batch{MaxSize: 9, MaxInterval: int64(time.Hour)}},
	} {
		for _, lostFirst := range []bool{false, true} {
			f.sticky = limpetv1.Strategy_STRATEGY_HARD
			b := newBatchCluster(t, f, 9, 9)
			for _, x := range []struct {
				run, worker string
				onLost      limpetv1.OnLost
			}{{"there", "two", 0}, {"a", "one", 0}, {"own", "one", limpetv1.OnLost_ON_LOST_WAIT}, {"b", "one", 0}} {
				b.trigger(&limpetv1.RunSpec{RunId: b.id(x.run), Workflow: "w", DesiredWorker: b.id(x.worker), OnLost: x.onLost})
			}
			if lostFirst {
				b.loseWorker("one")
				b.apply(policy)
			} else {
				b.apply(policy)
				b.loseWorker("one")
			}
			for _, run := range []string{"a", "b"} {
				if x := b.task(run); x.Status != state.Failed || x.Cause != cause.PinLost || x.Why == nil || len(x.Why.Causes) != 1 || x.Why.Causes[0].Code != cause.PinWorkerLost {
					t.Errorf("%s, lost first: %t: run %s is %s because of %+v, want it failed because of the lost worker", name, lostFirst, run, x.Status, x.Why)
				}
			}
			if own, there := b.task("own").Status, b.task("there").Status; own != state.Queued || there.Final() {
				t.Errorf("%s, lost first: %t: the run with its own rule is %s, and the run on the other worker is %s; want both to continue to wait or run", name, lostFirst, own, there)
			}
			verifyReplay(t, b)
		}
	}
}

// The on-lost rule applies when the last running task of the run has ended. Otherwise, two workers could run tasks of
// the run at the same time.
func TestOnLostPolicyWaitsForActiveTasks(t *testing.T) {
	given := "workflow w HARD a b:label=disk=ssd;required c<b\nworker one 1 disk=ssd w\ntrigger r w\n? r.a => ASSIGNED attempt=0 on one...\n"
	playWithRestores(t, given, []scenario{
		{"fail", "on-lost w fail\nlabel one disk=hdd\n? r.b => QUEUED attempt=0\ncomplete r.a\n? r.b => FAILED attempt=0\n? r.c => CANCELLED attempt=0\n? r => FAILED"},
		{"repin", "on-lost w repin\nlabel one disk=hdd\n? pin r => HARD one...\nworker two 1 disk=ssd w\ncomplete r.a\n? r.b => ASSIGNED attempt=0 on two LABEL_WEIGHT"},
		{"a drained worker that is still connected", "on-lost w fail\ndrain one 1s\nsleep 1s\n? r.a => FAILED attempt=1\n? r.b => FAILED attempt=0"},
	})
}

func TestRestartPolicy(t *testing.T) {
	given := "workflow w HARD a b<a:retries=1 c<b f:onfailure\nworkflow child NONE x\nworker one 3 w\non-lost w restart\ntrigger r w\n"
	playWithRestores(t, given, []scenario{
		{"all tasks run again on another worker", `
			complete r.a
			complete r.b
			start r.c
			worker two 3 w
			lose one
			? pin r => HARD two (pinned anew) moves=1 overflows=0
			? r.a => ASSIGNED attempt=1 on two...
			? r.b => BLOCKED attempt=1
			? r.c => BLOCKED attempt=1
			? r => QUEUED
			? audit => limpet run restart r one-> ON_LOST_RESTART[LEASE_LOST(one, one)[silence]]; ops workflow set on_lost w wait->restart 
			complete r.a 0
			? refusal => STALE retry_count "0": ATTEMPT_OVER(1)
			complete r.c 0
			? refusal => STALE retry_count "0": ATTEMPT_OVER(1)
			complete r.a
			complete r.b
			? r.c => ASSIGNED attempt=1 on two PINNED
			complete r.c
			? r => COMPLETED`},
		{"retries start afresh", `
			complete r.a
			fail r.b
			worker two 3 w
			lose one
			complete r.a
			? r.b => ASSIGNED attempt=2 on two PINNED
			fail r.b
			? r.b => ASSIGNED attempt=3 on two PINNED
			fail r.b
			? r.b => FAILED attempt=3`},
		{"without a completed task, the run is only released", `
			start r.a
			worker two 3 w
			lose one
			? r.a => ASSIGNED attempt=1 on two...
			? audit => limpet pin release r one-> ON_LOST_RESTART[LEASE_LOST(one, one)[silence]]; ops workflow set on_lost w wait->restart `},
		{"the on-failure task of a failed run goes to another worker", `
			complete r.a
			fail r.b
			fail r.b
			? r.f => ASSIGNED attempt=0 on one PINNED
			worker two 3 w
			lose one
			? r.f => ASSIGNED attempt=1 on two...
			? r.a => COMPLETED attempt=0...
			complete r.f
			? r => FAILED`},
		{"a drained worker that is still connected", `
			complete r.a
			worker two 3 w
			drain one 1s
			sleep 1s
			? r.a => ASSIGNED attempt=1 on two...`},
		{"the rule is set while the run waits", `
			on-lost w wait
			complete r.a
			worker two 3 w
			lose one
			? r.b => QUEUED attempt=1
			on-lost w restart
			? r.a => ASSIGNED attempt=1 on two...`},
		{"child runs continue, and the restarted task gets new ones", `
			trigger s child parent=r.a key=k
			complete r.a
			worker two 3 w
			lose one
			? s => QUEUED
			trigger u child parent=r.a key=k
			? same s u => false`},
		{"the run fails after three restarts", `
			complete r.a
			worker two 3 w
			lose one
			complete r.a
			worker three 3 w
			lose two
			complete r.a
			worker four 3 w
			lose three
			complete r.a
			worker five 3 w
			? r.b => ASSIGNED attempt=3 on four PINNED
			lose four
			? r.b => FAILED attempt=4
			? error r.b => PIN_LOST/RESTARTS(b, 3, PIN_WORKER_LOST)[LEASE_LOST(four, four)[silence]]
			? r.f => ASSIGNED attempt=0 on five...
			complete r.f
			? r => FAILED
			replay r
			complete r.a
			lose five
			worker six 3 w
			? r.a => ASSIGNED attempt=5 on six...`},
	})
}

// Users see how often a run has started again, and why. The outputs of the earlier attempts are deleted.
func TestRestartedRunExplainsItself(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a b<a", "worker one 1 w", "trigger r w on-lost=restart", "complete r.a output={}", "lose one")
	if r := findRunR(p); r.Restarts != 1 || r.RestartWhy == nil || r.RestartWhy.Code.Name() != cause.LeaseLost.String() {
		t.Errorf("the run has started again %d times because of %+v, want once because of the lost lease", r.Restarts, r.RestartWhy)
	}
	a := p.task("r.a")
	if last := a.Past[len(a.Past)-1]; a.Output != nil || last.Kind != taskevent.Replayed || last.Cause != cause.PinLost || last.Worker != p.id("one") || last.Why == nil {
		t.Errorf("the first task has the output %s, and its last event is %+v", a.Output, last)
	}
}

// Nodes of older releases don't know the policy "restart". So it is refused until all nodes are upgraded, with the same
// refusal as in these releases.
func TestRestartPolicyNeedsLevel(t *testing.T) {
	const restart = limpetv1.OnLost_ON_LOST_RESTART
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, 5)}
	p.playLines("workflow w HARD a")
	for _, c := range []fsm.Command{setOnLostCommand(restart)(p), triggerCommand(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", OnLost: restart})} {
		p.expectRefusal(c, `INVALID on_lost "4": ON_LOST_UNKNOWN`)
		if got := fsm.FeatureOf(c).Level(); got != 6 {
			t.Errorf("%v needs level %d, want 6", c, got)
		}
	}
	push := pushEvents(&limpetv1.Event{Id: p.nextID(), Key: "k", OnLost: restart})
	if got := fsm.FeatureOf(push).Level(); got != 6 {
		t.Errorf("an event whose runs start again needs level %d, want 6", got)
	}
	if got := fsm.FeatureOf(setOnLostCommand(limpetv1.OnLost_ON_LOST_REPIN)(p)).Level(); got != 0 {
		t.Errorf("on_lost=repin needs level %d, want none", got)
	}
}

// View.OnLost returns the rule that applies to a run: its own rule, or else the rule of its workflow.
func TestPolicyOfRunPrecedesWorkflow(t *testing.T) {
	for play, want := range map[string]definition.OnLost{
		"trigger r w":                               definition.OnLostWait,
		"trigger r w\non-lost w repin":              definition.OnLostRepin,
		"trigger r w on-lost=fail":                  definition.OnLostFail,
		"on-lost w repin\ntrigger r w on-lost=wait": definition.OnLostWait,
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w HARD a")
		p.playText(play)
		if got := p.m.View().OnLost(findRunR(p)); got != want {
			t.Errorf("%q: the rule is %s, want %s", play, got, want)
		}
	}
}

func TestRunWithActiveTaskDoesNotDelayPolicyOfNextRun(t *testing.T) {
	playScenarios(t, []scenario{{"after a label is lost", `
		workflow w HARD a b:label=zone=north;required
		worker one 1 zone=north w
		on-lost w fail
		trigger r w desired=one
		trigger s w desired=one
		label one zone=south
		? r.b => QUEUED attempt=0
		? s.b => FAILED attempt=0
		complete r.a
		? r.b => FAILED attempt=0`}})
}
