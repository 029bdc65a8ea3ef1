package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A new run must store all data from its trigger, because the trigger itself is not stored.
func TestRunCopiesDataOfTrigger(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(`
		workflow p NONE a
		workflow w SOFT a b<a
		worker one 5 p w
		trigger parent p
		start parent.a
		sleep 7s`)
	parent := p.task("parent.a")
	w, _ := p.m.View().Workflow(testTenant, "w")
	spec := &limpetv1.RunSpec{
		RunId: p.id("r"), Workflow: "W", Input: []byte(`{"n":1}`), Metadata: []byte(`{"m":1}`), Priority: 2,
		ParentRunId: string(parent.Run), ParentTaskRunId: string(parent.ID), ChildKey: "k", ChildIndex: 7, OnLost: limpetv1.OnLost_ON_LOST_FAIL,
		Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "gpu", Text: "yes"}, Weight: 3}},
	}
	p.apply(triggerCommand(spec))
	got, _ := p.m.View().Run(state.RunID(p.id("r")))
	want := &state.Run{
		ID: state.RunID(p.id("r")), Tenant: testTenant, Workflow: w.ID, Version: w.Latest, Seq: got.Seq, Status: state.Queued, Priority: 2,
		Input: []byte(`{"n":1}`), Metadata: []byte(`{"m":1}`), ParentRun: parent.Run, ParentTaskRun: parent.ID, ChildIndex: 7,
		ChildKey: fmt.Sprintf("%s/%s/k", parent.ID, w.ID), OnLost: definition.OnLostFail, PreferredWorker: state.WorkerID(p.id("one")), Open: 2,
		Labels: []state.LabelWish{{Label: state.Label{Key: "gpu", Text: "yes"}, Weight: 3}}, CreatedAt: p.now, CreatedWall: int64(p.now) + 1,
		Tasks: []state.TaskRunID{p.task("r.a").ID, p.task("r.b").ID},
	}
	if diff := cmp.Diff(want, got, cmpopts.IgnoreUnexported(state.Run{})); diff != "" {
		t.Errorf("the run differs (-want +got):\n%s", diff)
	}
	if a, b := p.task("r.a"), p.task("r.b"); a.Run != got.ID || a.Index != 0 || b.Index != 1 || b.Waiting != 1 || b.Version != w.Latest || b.Tenant != testTenant {
		t.Errorf("the task runs are %+v and %+v; want r.a without parents, and r.b waiting for it", a, b)
	}
	verifyReplay(t, p.testCluster)
	p.playText("workflow waits NONE a:wait=event/go\ntrigger s waits")
	if !slices.Contains(p.effects, fsm.Effect{Kind: fsm.RunChanged, ID: p.id("s")}) {
		t.Errorf("readers of the new run are not woken: %v", p.effects)
	}
}

func TestDefaultPriority(t *testing.T) {
	for _, c := range []struct{ trigger, workflow, want int32 }{{0, 0, 1}, {0, 3, 3}, {2, 3, 2}, {3, 0, 3}, {1, 2, 1}} {
		b := newTestCluster(t)
		def := newDefinition("w", "a")
		def.DefaultPriority = c.workflow
		b.apply(putDefinition(b, def))
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w", Priority: c.trigger})
		if r, _ := b.m.View().Run(state.RunID(b.id("r"))); r.Priority != c.want {
			t.Errorf("trigger %d, workflow %d: priority %d, want %d", c.trigger, c.workflow, r.Priority, c.want)
		}
	}
}

// Each invalid field is refused with its name and value, in a single run and in one run of several. In the second case,
// no run starts.
func TestInvalidTriggerRefusesCommand(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(`
		workflow w SOFT a b<a
		workflow h HARD a b<a
		workflow n NONE a
		worker one 1 w h n
		register half 1 w:a h:a`)
	unserved := newDefinition("unserved", "a")
	unserved.Tasks[0].Durable = true
	unserved.Concurrency = []*limpetv1.Concurrency{{Strategy: 1}}
	p.apply(putDefinition(p.testCluster, unserved))
	for want, wrong := range map[string]func(*limpetv1.RunSpec){
		`INVALID %srun_id "7": MUST_BE_UUID`:                                             func(s *limpetv1.RunSpec) { s.RunId = "7" },
		`NOT_FOUND %sname "x": WORKFLOW_UNKNOWN/TRIGGER`:                                 func(s *limpetv1.RunSpec) { s.Workflow = "x" },
		`UNSUPPORTED %sname "unserved": FEATURE_NOT_SERVED(an old concurrency strategy)`: func(s *limpetv1.RunSpec) { s.Workflow = "unserved" },
		`INVALID %spriority "4": PRIORITY_OUT_OF_RANGE`:                                  func(s *limpetv1.RunSpec) { s.Priority = 4 },
		`INVALID %spriority "-1": PRIORITY_OUT_OF_RANGE`:                                 func(s *limpetv1.RunSpec) { s.Priority = -1 },
		`INVALID %son_lost "5": ON_LOST_UNKNOWN`:                                         func(s *limpetv1.RunSpec) { s.OnLost = 5 },
		`INVALID %son_lost "-256": ON_LOST_UNKNOWN`:                                      func(s *limpetv1.RunSpec) { s.OnLost = -256 },
		`INVALID %sdesired_worker_id "one": MUST_BE_UUID/WORKER`:                         func(s *limpetv1.RunSpec) { s.DesiredWorker = "one" },
		`INVALID %sdesired_worker_id "` + p.id("nobody") + `": WORKER_UNKNOWN/DESIRED`:   func(s *limpetv1.RunSpec) { s.DesiredWorker = p.id("nobody") },
		`INVALID %sdesired_worker_id "...": WORKFLOW_NOT_STICKY(n)`: func(s *limpetv1.RunSpec) {
			s.Workflow, s.DesiredWorker = "n", p.id("one")
		},
		`INVALID %sdesired_worker_id "...": WORKER_UNFIT/DESIRED(half, w)[ACTION_MISSING(w:b)]`: func(s *limpetv1.RunSpec) {
			s.DesiredWorker = p.id("half")
		},
		`INVALID %sdesired_worker_id "...": WORKER_UNFIT/DESIRED(one, h)[LABEL_MISSING(gpu)]`: func(s *limpetv1.RunSpec) {
			s.Workflow, s.DesiredWorker = "h", p.id("one")
			s.Labels = []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "gpu", Text: "yes"}, Required: true}}
		},
	} {
		good := func() *limpetv1.RunSpec {
			return &limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", Priority: 3, OnLost: 3, DesiredWorker: p.id("one")}
		}
		if res := p.apply(triggerCommand(good(), good())); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		bad := good()
		wrong(bad)
		p.expectRefusal(triggerCommand(bad), strings.Replace(want, "%s", "", 1))
		p.expectRefusal(triggerCommand(good(), bad, good()), strings.Replace(want, "%s", "workflows[1].", 1))
	}
}

// A SOFT run may be pinned to a worker without the required label. Its tasks then run on other workers.
func TestADesiredWorkerPinsTheRun(t *testing.T) {
	playScenarios(t, []scenario{
		{"SOFT, with any labels and slots", `
			workflow w SOFT a:slots=2
			worker one 1 w
			worker two 2 gpu=yes w
			trigger r w desired=one label=gpu:yes
			? pin r => SOFT one (desired at trigger) moves=0 overflows=0`},
		{"HARD", `
			workflow w HARD a:slots=2
			worker one 1 w
			worker two 2 w
			trigger r w desired=one
			? refusal => INVALID desired_worker_id "one": WORKER_UNFIT/DESIRED(one, w)[SLOTS_TOO_FEW(a)]
			trigger r w desired=two
			? pin r => HARD two (desired at trigger) moves=0 overflows=0
			? r.a => ASSIGNED attempt=0 on two PINNED`},
		{"suspect and lost workers", `
			workflow w HARD a
			worker one 1 w
			detach one
			trigger r w desired=one
			lose one
			trigger s w desired=one
			? pin r => HARD one (desired at trigger) moves=0 overflows=0
			? pin s => HARD one (desired at trigger) moves=0 overflows=0
			? s.a => QUEUED attempt=0`},
	})
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.now = 7
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w", DesiredWorker: b.id("one")})
	pin, _ := b.m.View().Pin(state.RunID(b.id("r")))
	if want := (state.Pin{
		Run: state.RunID(b.id("r")), Tenant: testTenant, Strategy: definition.StrategyHard, Worker: state.WorkerID(b.id("one")), Cause: state.PinDesired, Seq: b.last.Seq, Since: 7, Wall: 8,
	}); *pin != want {
		t.Errorf("the pin is %+v, want %+v", *pin, want)
	}
}

// A child of a sticky workflow prefers the worker of its parent, if the parent task is still on that worker.
func TestAChildPrefersTheWorkerOfItsParent(t *testing.T) {
	for _, c := range []struct{ sticky, stage, want string }{
		{"SOFT", "start r.a", "one"},
		{"HARD", "start r.a", "one"},
		{"NONE", "start r.a", ""},
		{"SOFT", "", "one"},
		{"SOFT", "complete r.a", ""},
		{"SOFT", "lose one", ""},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText("workflow p NONE a\nworkflow c " + c.sticky + " a\nworker one 1 p\ntrigger r p\n" + c.stage + "\ntrigger kid c parent=r.a")
		if r, _ := p.m.View().Run(state.RunID(p.id("kid"))); p.nameOf(string(r.PreferredWorker)) != c.want {
			t.Errorf("%s, after %q: the child prefers %q, want %q", c.sticky, c.stage, p.nameOf(string(r.PreferredWorker)), c.want)
		}
	}
}

// A trigger that is repeated after a lost answer returns the same runs, whatever has changed in the meantime.
func TestRepeatedTriggerReturnsSameRuns(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w HARD a\nworker one 5 w\ntrigger parent w\nstart parent.a")
	parent := string(p.task("parent.a").ID)
	run := func(index int32, key string) *limpetv1.RunSpec {
		return &limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", ParentTaskRunId: parent, ChildIndex: index, ChildKey: key, DesiredWorker: p.id("one")}
	}
	specs := []*limpetv1.RunSpec{run(0, ""), run(1, ""), run(0, "k"), run(1, "k"), run(1, ""), {RunId: p.nextID(), Workflow: "w", DesiredWorker: p.id("one")}}
	first := p.apply(triggerCommand(specs...))
	want := []string{specs[0].GetRunId(), specs[1].GetRunId(), specs[2].GetRunId(), specs[2].GetRunId(), specs[1].GetRunId(), specs[5].GetRunId()}
	if first.Refusal != nil || first.Ignored || !slices.Equal(first.IDs, want) {
		t.Fatalf("the first command returns %+v, want the runs %v", first, want)
	}
	var order []string
	for r := range p.m.View().Runs(false) {
		order = append(order, string(r.ID))
	}
	if want := []string{p.id("parent"), want[0], want[1], want[2], want[5]}; !slices.Equal(order, want) {
		t.Errorf("the runs are listed as %v, want %v", order, want)
	}
	specs = slices.Clone(specs) // the log still refers to the old specs
	for i, s := range specs {
		specs[i] = proto.CloneOf(s)
		specs[i].DesiredWorker = p.nextID() // a repeated trigger may name a worker that no longer exists
		if i < 5 {
			specs[i].RunId = p.nextID() // the key identifies a child
		}
	}
	specs[5].Workflow = "deleted"
	again := p.apply(triggerCommand(specs...))
	if again.Refusal != nil || !again.Ignored || !slices.Equal(again.IDs, want) {
		t.Errorf("the repeated command returns %+v, want the same runs, and Ignored", again)
	}
	more := p.apply(triggerCommand(specs[0], &limpetv1.RunSpec{RunId: p.id("new"), Workflow: "w"}))
	if more.Refusal != nil || more.Ignored || !slices.Equal(more.IDs, []string{want[0], p.id("new")}) {
		t.Errorf("a command with one new run returns %+v, want the existing run and the new one", more)
	}
	verifyReplay(t, p.testCluster)
}

// changedTaskRuns returns the task runs in the result of the latest command, as RUN.TASK.
func (p *scenarioPlayer) changedTaskRuns() string {
	var names []string
	for _, id := range p.last.IDs {
		t, _ := p.m.Peek().TaskRun(state.TaskRunID(id))
		names = append(names, p.nameOf(string(t.Run))+"."+p.m.Peek().Task(t).Name)
	}
	return strings.Join(names, " ")
}

func TestCancelEndsDependentTasks(t *testing.T) {
	for _, c := range []struct {
		name, ids, want string
		ignored         bool
	}{
		{"a run", "r", "r.a r.c", false}, // r.b ends because r.a did
		{"one task", "r.c", "r.c", false},
		{"a task and its run", "r.c r", "r.c r.a", false},
		{"two runs, one twice", "r s r", "r.a r.c s.a s.c", false},
		{"a finished run and its task", "done done.a", "", true},
		{"a finished run and a live task", "done r.a", "r.a", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(`
				workflow w NONE a b<a c
				workflow d NONE a
				worker one 1 w d
				trigger done d
				complete done.a
				trigger r w
				trigger s w`)
			var ids []string
			for name := range strings.FieldsSeq(c.ids) {
				ids = append(ids, p.idOf(name))
			}
			cancel := func(tenant string, ids ...string) fsm.Command {
				return &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: tenant, Ids: ids, Actor: "ops", Reason: "too late"}}}
			}
			p.expectRefusal(cancel(testTenant, append(slices.Clone(ids), "x")...), `NOT_FOUND external_ids[`+fmt.Sprint(len(ids))+`] "x": RUN_UNKNOWN/CANCEL`)
			p.expectRefusal(cancel("another", ids...), `NOT_FOUND external_ids[0] "...": RUN_UNKNOWN/CANCEL`)
			res := p.apply(cancel(testTenant, ids...))
			if got := p.changedTaskRuns(); got != c.want || res.Ignored != c.ignored {
				t.Errorf("the cancel ends %q, ignored: %t; want %q", got, res.Ignored, c.want)
			}
			for name := range strings.FieldsSeq(c.want) {
				if got := p.task(name); got.Status != state.Cancelled || got.Error != "too late" || got.Cause.String() != "CANCEL_REQUESTED" {
					t.Errorf("%s is %s: %s, %s; want it cancelled with the reason of the command", name, got.Status, got.Cause, got.Error)
				}
			}
			if got := p.answerQuery([]string{"audit"}); (got == "") != c.ignored || !c.ignored && !strings.HasPrefix(got, "ops run cancel ") {
				t.Errorf("the audit has %q; want a record unless the command is ignored", got)
			}
			verifyReplay(t, p.testCluster)
		})
	}
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w NONE a\ntrigger r w\ncancel r\n? error r.a => CANCEL_REQUESTED\n? audit => ")
}

// Children are cancelled with the run of their parent, whatever the status of the parent task is.
func TestCancelIncludesChildrenOfEveryTask(t *testing.T) {
	for name, stage := range map[string][]string{
		"running parent":              nil,
		"completed parent":            {"complete r.a"},
		"failed parent":               {"fail r.a"},
		"parent with another attempt": {"lose one", "attach one"},
	} {
		for _, how := range []string{"never", "by the setting", "by the call"} {
			t.Run(name+"/"+how, func(t *testing.T) {
				p := &scenarioPlayer{testCluster: newTestCluster(t)}
				p.playLines("workflow p NONE a b<a z", "workflow c NONE x", "worker one 9 p", "worker two 9 c", "trigger r p", "start r.a",
					"trigger kid c parent=r.a key=k", "trigger grandkid c parent=kid.x key=k")
				p.playLines(stage...)
				want := "CANCELLED"
				switch how {
				case "never":
					want = "QUEUED"
					p.playLines("cancel r")
				case "by the setting":
					p.playLines("cancel-children on", "cancel r")
				case "by the call":
					p.playLines("cancel r children")
				}
				for _, run := range []string{"kid", "grandkid"} {
					if got := p.answerQuery([]string{run}); got != want {
						t.Errorf("%s is %s, want %s", run, got, want)
					}
				}
			})
		}
	}
}

// A cancel ends the children of the cancelled run, but no children of other runs.
func TestCancelKeepsChildrenOfOtherRuns(t *testing.T) {
	for _, gone := range []string{"r", "s"} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText(`
			workflow p NONE a b
			workflow c NONE x
			worker one 9 p c
			trigger r p
			trigger s p
			trigger kid-r c parent=r.b key=k
			trigger kid-s c parent=s.b key=k
			trigger next-r c parent=r.b key=l
			trigger next-s c parent=s.b key=l
			trigger free c
			cancel ` + gone + ` children`)
		for run, want := range map[string]string{"r": "r", "kid-r": "r", "next-r": "r", "next-s": "s", "s": "s", "kid-s": "s", "free": ""} {
			if got := p.answerQuery([]string{run}); (got == "CANCELLED") != (want == gone) {
				t.Errorf("after %s was cancelled with its children, %s is %s; want only children of the cancelled run to be cancelled", gone, run, got)
			}
		}
	}
}

// If a trigger names a worker, the machine checks the worker for every run in the command, even in the largest allowed
// command.
func TestDesiredWorkerInLargestCommand(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	def := newDefinition("w", generate(fsm.MaxTasks, func(i int) string { return fmt.Sprint(i) })...)
	def.Sticky = limpetv1.Strategy_STRATEGY_SOFT
	b.apply(putDefinition(b, def))
	runs := generate(50, func(int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"} })
	runs[49].DesiredWorker = b.nextID()
	b.expectRefusal(triggerCommand(runs...), `INVALID workflows[49].desired_worker_id "...": WORKER_UNKNOWN/DESIRED`)
}
