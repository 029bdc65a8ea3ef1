package explain_test

import (
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// panicOnFatal turns a fatal error into a panic. playIfAccepted recovers from it, so that a test can try commands that
// the state machine may reject.
type panicOnFatal struct{ testing.TB }

type fatalCalled struct{}

func (panicOnFatal) Fatal(...any)          { panic(fatalCalled{}) }
func (panicOnFatal) Fatalf(string, ...any) { panic(fatalCalled{}) }

func playIfAccepted(s *schedulertest.Script, line string) {
	was := s.TB
	s.TB = panicOnFatal{was}
	defer func() {
		s.TB = was
		if x := recover(); x != nil && x != (fatalCalled{}) {
			panic(x)
		}
	}()
	s.Play(line)
}

// randomScriptedMachine returns a test machine with three workflows and four workers, after a series of random events.
func randomScriptedMachine(t *testing.T, rt *rapid.T) *schedulertest.Script {
	t.Helper()
	s := schedulertest.NewScript(t)
	s.Play("flow n NONE a b<a*2\nflow s SOFT a b c<a\nflow h HARD a b<a need=gpu:yes")
	workers := []string{"w0", "w1", "w2", "w3"}
	for _, w := range workers {
		words := rapid.SampledFrom([]string{"n s h", "gpu=yes n s h", "gpu=yes h", "n:a s", "gpu=no s:a s:b h"}).Draw(rt, "actions")
		s.Play(fmt.Sprintf("worker %s %d %s", w, rapid.IntRange(1, 3).Draw(rt, "slots"), words))
	}
	var runs []string
	for i := range rapid.IntRange(3, 25).Draw(rt, "steps") {
		w := rapid.SampledFrom(workers).Draw(rt, "worker")
		switch verb := rapid.SampledFrom([]string{"run", "run", "run", "on", "lose", "detach", "attach", "pause", "drain", "resume", "settle", "settle", "sleep", "done", "done", "child"}).Draw(rt, "verb"); verb {
		case "run", "on", "child":
			name, more := fmt.Sprintf("r%d", i), ""
			if verb == "on" {
				more = " on=" + w
			}
			if verb == "child" && len(runs) > 0 {
				more = " child=" + rapid.SampledFrom(runs).Draw(rt, "parent") + ".a"
			}
			playIfAccepted(s, fmt.Sprintf("run %s %s%s priority=%d", name, rapid.SampledFrom([]string{"n", "s", "h"}).Draw(rt, "flow"), more, rapid.IntRange(1, 3).Draw(rt, "priority")))
			if s.IDsByName[name] != "" {
				runs = append(runs, name)
			}
		case "settle":
			s.Play("settle")
		case "sleep":
			s.Play("sleep " + rapid.SampledFrom([]string{"100ms", "600ms", "40s"}).Draw(rt, "time"))
		case "done":
			if len(runs) > 0 {
				playIfAccepted(s, "done "+rapid.SampledFrom(runs).Draw(rt, "run")+"."+rapid.SampledFrom([]string{"a", "b"}).Draw(rt, "task"))
			}
		default:
			playIfAccepted(s, verb+" "+w)
		}
	}
	return s
}

// acceptsAssignment reports whether the state machine would accept an assignment of the task run to the worker now.
func acceptsAssignment(v state.View, t *state.TaskRun, w *state.Worker) bool {
	for _, c := range []fsm.Command{fsm.NewAssign(t, w, scheduler.ReasonLeastLoaded, false), fsm.NewBorrow(t, w, scheduler.ReasonParent)} {
		if fsm.Fork(v).Draft(state.Stamp{Instant: v.Now(), Wall: v.Wall()}).Try(c) == nil {
			return true
		}
	}
	return false
}

// An explanation must call a worker eligible exactly if the state machine would accept the assignment. Every waiting
// task run must have a reason.
func TestExplanationsMatchStateMachine(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		s := randomScriptedMachine(t, rt)
		v := s.FSM.View()
		waiting := map[string]int{}
		for task := range v.TaskRuns() {
			e := explain.Explainer{}.TaskRun(v, task)
			waits := !task.Status.Final() && task.Status != state.Running
			if w, ok := v.Worker(task.Worker); ok && task.Status == state.Running && w.Lease.State == state.LeaseSuspect {
				if e.GetPrimary() != cause.WorkerSuspect.Name() {
					rt.Fatalf("%s of %s runs on a disconnected worker, but the reasons don't mention it: %v", v.Task(task).Name, s.NameOf(string(task.Run)), e.GetReasons())
				}
				continue
			}
			if waits != (e.GetPrimary() != "") || (waits && (e.GetPrimary() == "NONE" || e.GetReasons()[0].GetSummary() == "")) {
				rt.Fatalf("%s of %s is %s, but its primary reason is %q", v.Task(task).Name, s.NameOf(string(task.Run)), task.Status, e.GetPrimary())
			}
			if waits {
				waiting[e.GetPrimary()]++
				for i, why := range fsm.WaitReasons(v, task) { // WaitReasons checks each worker separately, while the explanation checks groups of equal workers
					if want := say.GuideTo(why, string(task.Run), string(task.Worker)).Summary; len(e.GetReasons()) <= i || e.GetReasons()[i].GetSummary() != want {
						rt.Fatalf("%s of %s: reason %d of %v, want %q", v.Task(task).Name, s.NameOf(string(task.Run)), i, e.GetReasons(), want)
					}
				}
			}
			if task.Status != state.Queued {
				continue
			}
			for _, x := range e.GetWorkers() {
				w, _ := v.Worker(state.WorkerID(x.GetId()))
				if got, want := x.GetVerdict() == "eligible", acceptsAssignment(v, task, w); got != want {
					rt.Fatalf("%s of %s on %s: eligible = %t, but the state machine accepts it = %t; objections: %v",
						v.Task(task).Name, s.NameOf(string(task.Run)), w.Name, got, want, x.GetReasons())
				}
			}
		}
		listed := map[string]int{}
		for _, g := range (explain.Explainer{}).Waiting(v, schedulertest.Tenant, "", 1000).GetGroups() {
			listed[g.GetCode()] += int(g.GetCount())
		}
		if fmt.Sprint(listed) != fmt.Sprint(waiting) {
			rt.Fatalf("the list counts %v, but the explanations count %v", listed, waiting)
		}
	})
}

// The reported queue positions must match the order in which the scheduler assigns task runs.
func TestQueuePositionsMatchAssignments(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow n NONE a\nflow m NONE a\nworker w 1 n m\nrun x n\nsettle\nrun a n priority=1\nrun b m priority=3\nrun c n priority=3\nrun d m priority=2")
	var got []string
	for _, name := range []string{"a", "b", "c", "d"} {
		q := explainTask(s, name+".a").GetQueue()
		got = append(got, fmt.Sprintf("%s %d", name, q.GetPosition()))
	}
	if want := []string{"a 4", "b 1", "c 2", "d 3"}; !slices.Equal(got, want) {
		t.Errorf("got positions %v, want %v", got, want)
	}
	for _, next := range []string{"b", "c", "d", "a"} {
		held := ""
		for task := range s.FSM.View().Assignments(state.WorkerID(s.IDsByName["w"])) {
			held = string(task.ID)
		}
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: held}}})
		if s.Play("settle"); explainTask(s, next+".a").GetState() != "ASSIGNED" {
			t.Errorf("%s was not assigned next", next)
		}
	}
}

// Two tenants may use the same action name. Queue positions must count only task runs of the own tenant.
func TestQueuePositionCountsOwnTenantOnly(t *testing.T) {
	const other = "22222222-2222-4222-8222-222222222222"
	s := schedulertest.NewScript(t)
	s.Play("flow n NONE a\nworker w 1 n\nrun x n\nsettle")
	s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{TenantId: other, Name: "other", Create: true}}})
	s.RegisterWorkflowOf(other, "n", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	for range 3 {
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: other, Runs: []*limpetv1.RunSpec{{RunId: s.NewID(), Workflow: "n"}}}}})
	}
	s.Play("run mine n")
	if q := explainTask(s, "mine.a").GetQueue(); q.GetPosition() != 1 {
		t.Errorf("got position %v, want 1", q)
	}
}

// The history of a task run remains available after the task run has been assigned.
func TestHistoryOfWaitReasons(t *testing.T) {
	spans := func(e *limpetv1.Explanation) (out []string) {
		for _, h := range e.GetHistory() {
			out = append(out, fmt.Sprintf("%s %gs", h.GetCode(), h.GetSeconds()))
		}
		return out
	}
	s := schedulertest.NewScript(t)
	s.Play("flow h HARD a\nflow n NONE a\nsleep 1s\nrun early n\nsleep 2s\nworker w 1 h n\nsleep 0s\nrun x h on=w\nrun r h on=w\nsleep 3s\nlose w\nsleep 4s")
	for _, c := range []struct{ play, task, want string }{
		{"", "r.a", "[PIN_WORKER_FULL 3s PIN_WORKER_LOST 4s]"},
		{"attach w\nsleep 5s", "r.a", "[PIN_WORKER_FULL 3s PIN_WORKER_LOST 4s BEHIND_IN_QUEUE 5s]"},
		{"", "early.a", "[NO_WORKER_REGISTERED 2s SLOTS_FULL 3s NO_WORKER_ALIVE 4s BEHIND_IN_QUEUE 5s]"},
	} {
		s.Play(c.play)
		if got := fmt.Sprint(spans(explainTask(s, c.task))); got != c.want {
			t.Errorf("after %q %s waited for %s, want %s", c.play, c.task, got, c.want)
		}
	}
}

// Each task of a planned run must go to the worker that the plan named, for the same reason, if the run starts with the
// same command. If the plan is refused, so is the run.
func TestPlannedRunMatchesAssignment(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		s := randomScriptedMachine(t, rt)
		flow, on := rapid.SampledFrom([]string{"n", "s", "h"}).Draw(rt, "planned"), ""
		if rapid.Bool().Draw(rt, "requests a worker") {
			on = rapid.SampledFrom([]string{"w0", "w1", "w2", "w3"}).Draw(rt, "desired")
		}
		start := newStartCommand(s, flow, on, 3)
		v := s.FSM.View()
		before := v.Hash()
		plan, res := planRun(s, v, start)
		if v.Hash() != before || s.FSM.View().Hash() != before {
			rt.Fatal("PlanRun changed the state")
		}
		if got := s.FSM.ApplyCommands([]fsm.Command{start}).Results[0]; !reflect.DeepEqual(got, res) {
			rt.Fatalf("got result %+v, but the plan has %+v", got, res)
		}
		if res.Refusal != nil {
			return
		}
		s.Play("settle")
		v = s.FSM.View()
		run, _ := v.Run(plannedRunID)
		s.IDsByName["planned"] = plannedRunID
		if got := len(plan.GetTasks()) + int(plan.GetLater()); got != len(run.Tasks) {
			rt.Fatalf("the plan has %d tasks, want %d", got, len(run.Tasks))
		}
		for _, task := range plan.GetTasks() {
			now, _ := v.TaskRun(state.TaskRunID(s.TaskRunIDOf("planned." + task.GetName())))
			p := task.GetPlacement()
			if task.GetState() != now.Status.String() || p.GetWorker() != string(now.Worker) || p.GetCode() != now.Reason {
				rt.Fatalf("task %s is planned as %s on %q (%s), but is %s on %q (%s)", task.GetName(),
					task.GetState(), s.NameOf(p.GetWorker()), p.GetCode(), now.Status, s.NameOf(string(now.Worker)), now.Reason)
			}
		}
	})
}

// API calls plan runs from the newest state, several at the same time, while the machine applies entries. Each plan
// must be complete nevertheless.
func TestPlanRunWhileStateChanges(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow s SOFT a b c<a\nflow h HARD a\nworker w 500 s h\nworker v 500 s h\nrun r s\nrun q h")
	var newest atomic.Pointer[state.View]
	publish := func() { newest.Store(new(s.FSM.View())) }
	publish()
	var planners sync.WaitGroup
	var left atomic.Int64
	for range 4 {
		left.Add(1)
		planners.Go(func() {
			defer left.Add(-1)
			for range 25 {
				if plan, res := planRun(s, *newest.Load(), newStartCommand(s, "s", "", 0)); res.Refusal != nil || len(plan.GetTasks()) != 2 {
					t.Errorf("got plan %v, refusal %v", plan, res.Refusal)
				}
			}
		})
	}
	for left.Load() > 0 {
		s.Trigger("s")
		s.Trigger("h")
		publish()
		s.AssignAll()
		publish()
	}
	planners.Wait()
}

// PlanDrain predicts for each run of a worker whether it can move, has to wait, times out or finishes on the worker.
func TestPlanDrainOutcomes(t *testing.T) {
	for _, c := range []struct{ name, given, want string }{
		{"moves", "flow s SOFT a b<a\nworker w 1 s\nrun r s\nsettle\nworker v 1 s", "moves v"},
		{"waits", "flow s SOFT a b<a\nworker w 1 s\nrun r s\nsettle\nworker v 1 s\nrun x s\nsettle", "waits "},
		{"times out", "flow s SOFT a b<a\nworker w 1 s\nrun r s\nsettle\nworker v 1 s:a", "times_out "},
		{"finishes", "flow s SOFT a\nworker w 1 s\nrun r s\nsettle", "finishes "},
		{"HARD", "flow s HARD a b<a\nworker w 1 s\nrun r s\nsettle\nworker v 1 s", "finishes "},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := schedulertest.NewScript(t)
			s.Play(c.given)
			w, _ := s.FSM.View().Worker(state.WorkerID(s.IDsByName["w"]))
			plan := explain.Explainer{}.PlanDrain(s.FSM.View(), w, 0)
			if len(plan.GetRuns()) != 1 || plan.GetRuns()[0].GetOutcome()+" "+plan.GetRuns()[0].GetToWorkerName() != c.want {
				t.Errorf("got plan %v, want %s", plan, c.want)
			}
			if alone := len(plan.GetOnlyHere()) > 0; alone != (s.IDsByName["v"] == "" || c.name == "times out") {
				t.Errorf("unexpected OnlyHere: %v", plan.GetOnlyHere())
			}
		})
	}
}

// A task run of a paused workflow has no schedule timeout, so the time until it fails is unknown.
func TestPlanDrainDuringPause(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow s SOFT a b<a\nworker w 1 s\nrun r s\nsettle")
	s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{TenantId: schedulertest.Tenant, Workflow: "s", Paused: true}}})
	s.Play("done r.a\nsettle")
	w, _ := s.FSM.View().Worker(state.WorkerID(s.IDsByName["w"]))
	plan := explain.Explainer{}.PlanDrain(s.FSM.View(), w, 0)
	if runs := plan.GetRuns(); len(runs) != 1 || runs[0].GetOutcome() != "times_out" || runs[0].GetWithinMs() != -1 {
		t.Errorf("got plan %v, want one run with within_ms -1", plan)
	}
}

// PlanDrain computes the new worker only once for all tasks with the same requirements. It must not mix up tasks with
// different requirements.
func TestPlanDrainOfSeveralClasses(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow s SOFT a b<a\nflow q SOFT a b<a\nworker w 4 s q\nrun r1 s\nrun r2 q\nrun r3 s\nrun r4 q\nsettle\nworker v 1 s")
	w, _ := s.FSM.View().Worker(state.WorkerID(s.IDsByName["w"]))
	plan := explain.Explainer{}.PlanDrain(s.FSM.View(), w, 0)
	for _, r := range plan.GetRuns() {
		if want := map[string]string{"s": "moves v", "q": "times_out "}[r.GetWorkflow()]; r.GetOutcome()+" "+r.GetToWorkerName() != want {
			t.Errorf("run of %s: got %v, want %s", r.GetWorkflow(), r, want)
		}
	}
	if len(plan.GetRuns()) != 4 {
		t.Errorf("got %d runs in the plan, want 4", len(plan.GetRuns()))
	}
}

// If very many task runs wait for pinned workers, the list of waiting task runs examines only some of them. It must
// still count all, and show examples from each group.
func TestWaitingListCountsAllPinnedTaskRuns(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("h", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a"})
	const workers, each = 70, 101
	for range workers {
		id := w.AddWorker(1, nil, "h:a")
		specs := make([]*limpetv1.RunSpec, each)
		for i := range specs {
			specs[i] = &limpetv1.RunSpec{RunId: w.NewID(), Workflow: "h", Input: []byte(`{}`), DesiredWorker: id}
		}
		w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: schedulertest.Tenant, Runs: specs}}})
	}
	w.AssignAll()
	now := state.Instant(time.Second)
	w.FSM.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: now, Wall: int64(now)}})
	l := explain.Explainer{}.Waiting(w.FSM.View(), schedulertest.Tenant, "PIN_WORKER_FULL", 1000)
	if n := len(l.GetGroups()); n != workers {
		t.Errorf("got %d groups, want one for each of %d workers", n, workers)
	}
	told := map[string]bool{}
	for _, x := range l.GetTasks() {
		told[x.GetDetail()] = true
	}
	for _, g := range l.GetGroups() {
		if g.GetCount() != each-1 || g.GetOldestMs() != 1000 || !told[g.GetDetail()] {
			t.Errorf("got %v, want %d task runs that have waited for 1 s, and some of them in the list", g, each-1)
		}
	}
}

// largeCluster returns a cluster of 10,000 busy workers with 100,000 waiting runs. Half of the runs may use any worker,
// and half are pinned.
func largeCluster(b *testing.B) *schedulertest.Machine {
	b.Helper()
	w := schedulertest.NewMachine(b)
	w.RegisterWorkflow("n", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.RegisterWorkflow("h", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b", Parents: []string{"a"}})
	const workers, runs = 10_000, 100_000
	ids := make([]string, workers)
	for i := range ids {
		ids[i] = w.AddWorker(1, nil, "h:a", "h:b", "n:a")
	}
	for at := 0; at < runs+workers; at += 1000 {
		specs := make([]*limpetv1.RunSpec, 1000)
		for i := range specs {
			specs[i] = &limpetv1.RunSpec{RunId: w.NewID(), Workflow: "n", Input: []byte(`{}`)}
			if at >= workers && i%2 == 0 {
				specs[i].Workflow, specs[i].DesiredWorker = "h", ids[(at+i)%workers]
			}
		}
		w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: schedulertest.Tenant, Runs: specs}}})
		if at < workers {
			w.AssignAll()
		}
	}
	return w
}

// BenchmarkExplain measures what `limpet explain` costs a node: for an unpinned task run, for a pinned one, and for the
// list of waiting task runs. It also measures `limpet plan run`.
func BenchmarkExplain(b *testing.B) {
	w := largeCluster(b)
	now := state.Instant(2 * time.Second) // short waits have no history
	w.FSM.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: now, Wall: int64(now)}})
	v := w.FSM.View()
	var open, pinned *state.TaskRun
	for t := range v.TaskRuns() {
		if _, ok := v.Pin(t.Run); t.Status == state.Queued && ok {
			pinned = t
		} else if t.Status == state.Queued {
			open = t
		}
	}
	for name, t := range map[string]*state.TaskRun{"open": open, "pinned": pinned} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if e := (explain.Explainer{}).TaskRun(v, t); e.GetPrimary() == "" || e.GetQueue().GetPosition() < 2 {
					b.Fatal(e)
				}
			}
		})
	}
	b.Run("plan", func(b *testing.B) {
		s := &schedulertest.Script{Machine: w}
		for b.Loop() {
			if plan, _ := planRun(s, v, newStartCommand(s, "n", "", 0)); plan.GetTasks()[0].GetPrimary() != cause.SlotsFull.Name() {
				b.Fatal(plan)
			}
		}
	})
	b.Run("waiting", func(b *testing.B) {
		for b.Loop() {
			if l := (explain.Explainer{}).Waiting(v, schedulertest.Tenant, "", 50); len(l.GetGroups()) < 2 {
				b.Fatal(l)
			}
		}
	})
}

func TestPlannedRunListsTasksAfterThoseThatStartLater(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow f NONE a b<a c d<c e\nworker w 9 f")
	if plan, _ := planRun(s, s.FSM.View(), newStartCommand(s, "f", "", 0)); len(plan.GetTasks()) != 3 || plan.GetLater() != 2 {
		t.Errorf("got the plan %v, want three tasks now and two later", plan)
	}
}
