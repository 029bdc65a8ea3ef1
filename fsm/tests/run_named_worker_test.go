package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// namedCluster has a workflow with the one task "t". Its workers have a name in the test, and another one in the cluster.
type namedCluster struct {
	*testCluster
	workflow string
}

func newNamedCluster(t *testing.T, workflow string, sticky limpetv1.Strategy) namedCluster {
	t.Helper()
	b := namedCluster{newTestCluster(t), workflow}
	b.registerWorkflow(workflow, sticky, []taskSpec{{name: "t"}})
	b.start("other", "other")
	return b
}

// start connects a worker with one slot.
func (b namedCluster) start(id, name string, changes ...func(*limpetv1.RegisterWorker)) {
	b.t.Helper()
	c := &limpetv1.RegisterWorker{
		WorkerId: b.id(id), Name: name, Actions: []string{b.workflow + ":t"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
	}
	for _, change := range changes {
		change(c)
	}
	res := b.registerWorker(c)
	b.names[id], b.incarnation[id] = res.IDs[0], c.GetIncarnation()
	b.attach(id, "n1")
}

// pauseItself pauses a worker as an SDK does before it stops.
func (b namedCluster) pauseItself(id string) {
	b.t.Helper()
	if no := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
		TenantId: testTenant, WorkerId: b.id(id), Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED, ByWorker: true, Incarnation: b.incarnation[id],
	}}}).Refusal; no != nil {
		b.t.Fatal(no)
	}
}

func (b namedCluster) run(id, worker string) fsm.Result {
	return b.trigger(&limpetv1.RunSpec{RunId: b.id(id), Workflow: b.workflow, NamedWorker: worker})
}

func (b namedCluster) pin(run string) state.Pin {
	if p, ok := b.m.Peek().Pin(state.RunID(b.id(run))); ok {
		return *p
	}
	return state.Pin{}
}

func (b namedCluster) wantPin(run, worker string) {
	b.t.Helper()
	if got := b.pin(run).Worker; string(got) != b.id(worker) {
		b.t.Errorf("run %s is pinned to %q, want %s", run, b.nameOf(string(got)), worker)
	}
}

func withIdentity(incarnation string) func(*limpetv1.RegisterWorker) {
	return func(c *limpetv1.RegisterWorker) { c.Identity, c.Generation, c.Incarnation = "box", "1", incarnation }
}

func TestWhichWorkerANameFinds(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(b namedCluster) // the worker "a" has the name "gpu"
		value   string               // empty for the ID of "a"
		want    string
		refusal cause.Code
	}{
		"ID":      {want: "a"},
		"name":    {value: "gpu", want: "a"},
		"unknown": {value: "gp", refusal: cause.NamedWorkerUnknown},
		"paused":  {value: "gpu", want: "a", prepare: func(b namedCluster) { b.changeWorkerMode("a", limpetv1.WorkerMode_WORKER_MODE_PAUSED) }},
		"suspect": {value: "gpu", want: "a", prepare: func(b namedCluster) { b.detach("a") }},
		"lost":    {refusal: cause.NamedWorkerEnded, prepare: func(b namedCluster) { b.loseWorker("a") }},
		"draining": {value: "gpu", refusal: cause.NamedWorkerDraining, prepare: func(b namedCluster) {
			b.trigger(&limpetv1.RunSpec{RunId: b.id("busy"), Workflow: b.workflow, NamedWorker: "gpu"})
			b.drain("a", "")
		}},
		"two live":         {value: "gpu", refusal: cause.NamedWorkerAmbiguous, prepare: func(b namedCluster) { b.start("b", "gpu") }},
		"ID of one of two": {want: "a", prepare: func(b namedCluster) { b.start("b", "gpu") }},
		"restarted":        {value: "gpu", want: "b", prepare: func(b namedCluster) { b.detach("a"); b.start("b", "gpu") }},
		"replaced":         {value: "gpu", want: "b", prepare: func(b namedCluster) { b.run("busy", "gpu"); b.drain("a", ""); b.start("b", "gpu") }},
		"paused and active": {value: "gpu", want: "b", prepare: func(b namedCluster) {
			b.changeWorkerMode("a", limpetv1.WorkerMode_WORKER_MODE_PAUSED)
			b.start("b", "gpu")
		}},
		"stopping":                   {value: "gpu", refusal: cause.NamedWorkerStopping, prepare: func(b namedCluster) { b.pauseItself("a") }},
		"stopping, and restarted":    {value: "gpu", want: "b", prepare: func(b namedCluster) { b.pauseItself("a"); b.start("b", "gpu"); b.detach("b") }},
		"stopping, with an identity": {value: "box", want: "b", prepare: func(b namedCluster) { b.start("b", "old", withIdentity("x")); b.pauseItself("b") }},
		"lost, beside a longer name": {value: "gpu", refusal: cause.NamedWorkerEnded, prepare: func(b namedCluster) { b.start("b", "my_gpu"); b.loseWorker("a") }},
		"two lost": {value: "gpu", refusal: cause.NamedWorkerEnded, prepare: func(b namedCluster) {
			b.start("b", "gpu")
			b.loseWorker("a")
			b.loseWorker("b")
		}},
		"lost, with an identity": {value: "box", want: "b", prepare: func(b namedCluster) { b.start("b", "old", withIdentity("x")); b.loseWorker("b") }},
		"renamed": {value: "new", want: "b", prepare: func(b namedCluster) {
			b.start("b", "old", withIdentity("x"))
			b.loseWorker("b")
			b.start("c", "new", withIdentity("y"))
		}},
		"namespace":       {value: "cpu", want: "b", prepare: func(b namedCluster) { b.start("b", "my_dev_cpu") }},
		"other namespace": {value: "cpu", refusal: cause.NamedWorkerUnknown, prepare: func(b namedCluster) { b.start("b", "prod_cpu") }},
		"with and without namespace": {value: "cpu", want: "b", prepare: func(b namedCluster) {
			b.start("b", "my_dev_cpu")
			b.start("c", "cpu", func(c *limpetv1.RegisterWorker) { c.Actions = []string{"flow:t"} })
		}},
		"without the action": {value: "cpu", refusal: cause.DesiredWorkerUnfit, prepare: func(b namedCluster) {
			b.start("b", "cpu", func(c *limpetv1.RegisterWorker) { c.Actions = []string{"flow:t"} })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newNamedCluster(t, "my_dev_flow", 0)
			b.start("a", "gpu")
			if c.prepare != nil {
				c.prepare(b)
			}
			if c.value == "" {
				c.value = b.id("a")
			}
			switch no := b.run("r", c.value).Refusal; {
			case c.refusal == "" && no == nil:
				b.wantPin("r", c.want)
			case no == nil || no.Why.Code != c.refusal || no.Field != "additional_metadata.limpet.worker" || no.Got != c.value:
				t.Errorf("got the refusal %+v, want %q", no, c.refusal)
			}
		})
	}
}

func TestNamedWorkerKeepsTheStrategyOfTheWorkflow(t *testing.T) {
	for sticky, want := range []definition.Strategy{definition.StrategyHard, definition.StrategySoft, definition.StrategyHard} {
		b := newNamedCluster(t, "flow", limpetv1.Strategy(sticky))
		b.start("a", "gpu")
		b.run("r", "gpu")
		b.wantPin("r", "a")
		if got := b.pin("r").Strategy; got != want {
			t.Errorf("a workflow with the strategy %d got a %s pin, want %s", sticky, got, want)
		}
	}
}

func TestNamedAndDesiredWorkerMustAgree(t *testing.T) {
	b := newNamedCluster(t, "flow", 0)
	b.start("a", "gpu")
	b.start("b", "gpu")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "flow", NamedWorker: "gpu", DesiredWorker: b.id("b")})
	b.wantPin("r", "b")
	no := b.trigger(&limpetv1.RunSpec{RunId: b.id("r2"), Workflow: "flow", NamedWorker: "other", DesiredWorker: b.id("b")}).Refusal
	if no == nil || no.Why.Code != cause.NamedWorkerContradicted {
		t.Errorf("got the refusal %+v", no)
	}
}

func TestDrainingWorkerTakesNamedChildrenOfItsTasks(t *testing.T) {
	b := newNamedCluster(t, "flow", 0)
	b.start("a", "gpu")
	b.run("parent", "gpu")
	parent := b.task("parent")
	b.drain("a", "")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("child"), Workflow: "flow", NamedWorker: "gpu", ParentTaskRunId: string(parent.ID)})
	b.wantPin("child", "a")
}

func TestOnLostAppliesToNamedWorkerWithoutStrategy(t *testing.T) {
	b := newNamedCluster(t, "flow", 0)
	b.start("a", "gpu")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("fails"), Workflow: "flow", NamedWorker: "gpu", OnLost: limpetv1.OnLost_ON_LOST_FAIL})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("moves"), Workflow: "flow", NamedWorker: "gpu", OnLost: limpetv1.OnLost_ON_LOST_REPIN})
	b.run("waits", "gpu")
	b.loseWorker("a")
	b.wantPin("waits", "a")
	b.wantPin("moves", "other")
	if b.task("fails").Status != state.Failed || b.task("waits").Status != state.Queued {
		t.Errorf("got the statuses %s and %s", b.task("fails").Status, b.task("waits").Status)
	}
}

func TestReplayLooksUpTheNameOfALostWorkerAgain(t *testing.T) {
	b := newNamedCluster(t, "flow", 0)
	replay := func() *fsm.Refusal {
		return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{b.id("r")}}}}).Refusal
	}
	b.start("a", "gpu")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "flow", NamedWorker: "gpu", OnLost: limpetv1.OnLost_ON_LOST_FAIL})
	b.loseWorker("a")
	if no := replay(); no == nil || no.Why.Code != cause.ReplayLacksWorker || b.task("r").Status != state.Failed {
		t.Errorf("without the worker, got the refusal %+v", no)
	}
	b.start("b", "gpu")
	for range 2 {
		if no := replay(); no != nil {
			t.Fatal(no)
		}
		b.wantPin("r", "b")
		b.start("c", "gpu") // the name is no longer needed
	}
}

func TestBranchLooksUpTheNameOfALostWorkerAgain(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a:durable", "worker other 1 w", "worker gpu 1 w")
	p.trigger(&limpetv1.RunSpec{RunId: p.id("r"), Workflow: "w", NamedWorker: "gpu"})
	p.playText(`memo r.a m
		complete r.a
		lose gpu
		branch r.a 1
		? refusal => CONFLICT task_external_id ... REPLAY_LACKS_WORKER...`)
}
