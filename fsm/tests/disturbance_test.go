package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// featureInUse is a script that leaves runs in the middle of using a feature. It triggers at least the runs r and s of
// one workflow. The line "workers" registers three workers with two slots each, of which only the first is
// active until the script ends. Tasks that wait for an event wait for the key go.
type featureInUse struct {
	name, script string
	// wait is the longest time for which the feature can make all runs wait although workers are free, for example a backoff.
	wait time.Duration
}

// featuresInUse returns a row for each feature that reserves something for a run, or makes it wait.
func featuresInUse() []featureInUse {
	const (
		two     = "\nworkers\ntrigger r w\ntrigger s w"
		three   = two + "\ntrigger t w"
		cleanup = "\nworkflow free HARD f\ncleanup w free"
		keyed   = "\nworkflow forget NONE f\nworkers\ntrigger r w sticky=c/1\ntrigger s w sticky=c/1\ntrigger t w sticky=c/2"
		stored  = "workflow c.a NONE a:key=input.key;turns;stored;retries=1\nworkflow forget NONE f\nworkers\ntrigger first c.a sticky=c/1\n"
	)
	return []featureInUse{
		{"tasks without a pin", "workflow w NONE a b<a c<a" + three, 0},
		{"HARD", "workflow w HARD a b<a c<b" + three + "\ncomplete r.a", 0},
		{"HARD with on_lost=fail", "workflow w HARD a b<a f:onfailure\non-lost w fail" + three, 0},
		{"HARD with on_lost=repin", "workflow w HARD a b<a c<b\non-lost w repin" + three + "\ncomplete r.a", 0},
		{"HARD with on_lost=restart", "workflow w HARD a b<a c<b\non-lost w restart" + three + "\ncomplete r.a", 0},
		{"SOFT", "workflow w SOFT a b<a c<a d<a" + three + "\ncomplete r.a", 0},
		{"retries", "workflow w HARD a:retries=3;backoff=2 b<a" + two + "\nfail r.a", 8 * time.Second},
		{"a released slot", "workflow w SOFT a b<a" + three + "\nrelease-slot r.a", 0},
		{"children with lent slots", "workflow w HARD a b<a\nworkflow kid HARD a" + two + "\nstart r.a\ntrigger c kid parent=r.a desired=one key=1\ntrigger d kid parent=r.a desired=one key=2", 0},
		{"children that are cancelled too", "workflow w SOFT a\nworkflow kid SOFT a b<a\ncancel-children on" + two + "\ntrigger c kid parent=r.a key=1\ntrigger d kid parent=r.a key=2", 0},
		{"a durable task that waits", "workflow w HARD a:durable;retries=1 b<a" + three + "\nwait r.a event/go\nwait s.a event/go", 0},
		{"an evicted HARD task", "workflow w HARD a:durable b<a\non-lost w repin" + two + "\nwait r.a event/go\nevict r.a", 0},
		{"an evicted SOFT task that sleeps", "workflow w SOFT a:durable b<a" + two + "\nwait r.a sleep/5s\nevict r.a", 5 * time.Second},
		{"an evicted parent", "workflow w HARD a:durable\nworkflow kid HARD a\non-lost w restart" + two + "\nspawn r.a c=kid d=kid\nevict r.a", 0},
		{"an evicted parent that fails with its worker", "workflow w HARD a:durable\nworkflow kid HARD a\non-lost w fail" + two + "\nspawn r.a c=kid\nevict r.a", 0},
		{"a hold at a limit", "workflow w SOFT a:durable;limit=1 b<a" + three + "\nwait r.a event/go\nevict r.a changed", 15 * time.Second},
		{"an evicted task at a limit", "workflow w HARD a:durable;limit=1 b<a" + three + "\nwait r.a event/go\nevict r.a", 0},
		{"a limit of runs", "workflow w HARD a:runlimit=1 b<a" + three, 0},
		{"a limit of runs that wait for a slot", "workflow w NONE a:runlimit=9;slots=2 b<a" + three + "\ntrigger u w", 0},
		{"a limit of tasks", "workflow w SOFT a b<a:limit=1;retries=1" + three + "\ncomplete r.a\ncomplete s.a", 0},
		{"limits of runs and of tasks", "workflow w HARD a:runlimit=2 b<a:limit=1\non-lost w repin" + three + "\ncomplete r.a\ncomplete s.a", 0},
		{"a limit that cancels running runs", "workflow w HARD a:runlimit=2/in-progress b<a" + three, 0},
		{"a limit that cancels new runs", "workflow w SOFT a:limit=1/newest;retries=1 b<a" + two, 0},
		{"a limit that keeps the newest queued run", "workflow w HARD a:runlimit=1/keep-newest b<a" + three, 0},
		{"a limit that keeps the oldest queued task", "workflow w NONE a:limit=1/keep-oldest b<a" + three, 0},
		{"a parked key", strings.Replace(stored, "trigger first", "import c/1 n=1\nimport c/2 n=2\npark c/1 c/2\ntrigger r", 1) + "trigger s c.a sticky=c/1\ntrigger t c.a sticky=c/new", 0},
		{"a rate limit", "rate api 1 3s\nworkflow w HARD a:rate=api;retries=1 b<a" + three, 3 * time.Second},
		{"batches", "workflow w NONE a:batch=2/2s;retries=1" + three, 2 * time.Second},
		{"HARD batches", "workflow w HARD a b<a:batch=2/2s\non-lost w repin" + three + "\ncomplete r.a\ncomplete s.a", 2 * time.Second},
		{"SOFT batches at a limit", "workflow w SOFT a b<a:batch=2/2s;limit=3" + three + "\ncomplete r.a", 2 * time.Second},
		{"conditions", "workflow w HARD a b<a:wait=event/go c<a:wait=sleep/3s d<a:skip=parent/a/true" + two + "\ncomplete r.a", 3 * time.Second},
		{"cleanup runs", "workflow w HARD a b<a:wait=event/go" + cleanup + three + "\ncomplete r.a", 0},
		{"cleanup runs after a restart", "workflow w HARD a:runlimit=2 b<a\non-lost w restart" + cleanup + three + "\ncomplete r.a", 0},
		{"sticky keys at a limit", "workflow w NONE a:runlimit=1 b<a f:onfailure" + keyed + "\ncomplete r.a", 0},
		{"SOFT sticky keys", "workflow w SOFT a b<a c<a d<a" + keyed + "\ncomplete r.a", 0},
		{"a closing key with cleanup runs", "workflow w HARD a:limit=1 b<a\non-lost w restart" + cleanup + keyed + "\ncomplete r.a\nrelease-key c/1", 0},
		{"an evicted task with a key", "workflow w NONE a:durable\non-lost w repin" + keyed + "\nwait r.a event/go\nevict r.a", 0},
		{"a stored call before a timer's call", stored + "trigger r c.a sticky=c/1\ncommit first.a n=1 timer:t=a/0s\nsleep 1ms\ntrigger s c.a sticky=c/1", 0},
		{"the call of a timer", stored + "commit first.a n=1 event=1 timer:t=a/0s\nsleep 1ms\nname-timer c/1 t r\ntrigger s c.a sticky=c/1", 0},
		{"a paused workflow", "workflow w HARD a b<a:limit=1" + three + "\nhold w\ncomplete r.a", 0},
	}
}

// disturbance is something that happens to the run r, or to its worker. In the script, TASK is the first unfinished task
// run of r, FLOW is its workflow, WORKER is the worker that r is on, and OTHER is the next worker. The state machine may refuse
// the commands.
type disturbance struct{ name, script string }

// disturbances returns the disturbances that can affect the state v.
func disturbances(v state.View) (all []disturbance) {
	if v.StoredTotal().Keys > 0 {
		all = []disturbance{{"deletion of the key", "delete-key c/1"}, {"import of the key", "import c/1 replace n=7 timer:t=a/1h"}}
	}
	if v.StoredTotal().ParkedKeys > 0 {
		all = append(all, disturbance{"load of the key", "load c/1"})
	}
	return append(all, []disturbance{
		{"progress", "complete TASK"},
		{"failure", "fail TASK"},
		{"drain", "drain WORKER"},
		{"drain with a deadline", "drain WORKER 1s\nsleep 1s"},
		{"goodbye", "leave WORKER"},
		{"pause of the worker", "pause WORKER\nsleep 1s"},
		{"reconnect", "detach WORKER\nsleep 1s\nattach WORKER"},
		{"lost worker", "lose WORKER"},
		{"new process", "exit WORKER\nworker WORKER 2 ACTIONS identity=WORKER incarnation=NEW"},
		{"cancel", "cancel r"},
		{"cancel of a task", "cancel TASK"},
		{"timeout", "start TASK\nsleep 1m"},
		{"replay", "replay r"},
		{"retry", "cancel r\nretry r continue"},
		{"retry from the history", "cancel r\narchive\nretry r continue"},
		{"eviction", "wait TASK event/go\nevict TASK"},
		{"move", "move r OTHER"},
		{"release", "release r"},
		{"pause of the workflow", "hold FLOW"},
		{"restore of a backup", "restore-backup"},
	}...)
}

var disturbedWorkers = []string{"one", "two", "three"}

// TestFeaturesSurviveTwoDisturbances disturbs each feature in each way, and then again in each way, which includes the
// same way twice. The test cluster checks after each command that no effect or follow-up is missing. Afterwards all runs
// must end without waiting for a timeout, and must leave nothing reserved.
//
// The _Release test runs three quarters of the pairs of different disturbances, and this test runs the rest.
func TestFeaturesSurviveTwoDisturbances(t *testing.T) { disturbFeaturesTwice(t, false) }

func TestFeaturesSurviveTwoDisturbances_Release(t *testing.T) { disturbFeaturesTwice(t, true) }

func disturbFeaturesTwice(t *testing.T, forRelease bool) {
	t.Helper()
	for n, f := range featuresInUse() {
		t.Run(f.name, func(t *testing.T) {
			start := startFeature(t, f)
			for i, first := range disturbances(start.m.Peek()) {
				once := start.branch(t, first.name)
				once.disturb(first)
				once.restore()
				for j, second := range disturbances(start.m.Peek()) {
					if isForRelease := i != j && (n+i+j)%4 != 0; isForRelease != forRelease {
						continue
					}
					twice := once.branch(t, first.name+", then "+second.name)
					twice.disturb(second)
					twice.finishRuns(f.wait)
					twice.expectNothingReserved()
				}
			}
		})
	}
}

func startFeature(t *testing.T, f featureInUse) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.now = state.Instant(time.Second)
	for line := range strings.SplitSeq(f.script, "\n") {
		if line != "workers" {
			if p.playText(line); p.last.Refusal != nil {
				t.Fatalf("%s: %v", line, p.last.Refusal)
			}
			continue
		}
		for _, w := range disturbedWorkers {
			p.playText(fmt.Sprintf("worker %s 2 %s identity=%[1]s incarnation=first keys.c=max=1,free=forget", w, p.allWorkflows()))
		}
		p.playLines("pause two", "pause three")
	}
	p.playLines("resume two", "resume three")
	return p
}

func (p *scenarioPlayer) allWorkflows() string {
	return strings.Join(sortedKeys(p.actionsOfWorkflows), " ")
}

// namedTB adds the name of a case to fatal errors. A subtest for each case would make the output too long.
type namedTB struct {
	testing.TB
	name string
}

// Fatalf implements testing.TB.
func (t namedTB) Fatalf(format string, args ...any) {
	t.Helper()
	t.TB.Fatalf("%s: %s", t.name, fmt.Sprintf(format, args...))
}

// branch returns an independent copy of the player, whose failures begin with name.
func (p *scenarioPlayer) branch(t *testing.T, name string) *scenarioPlayer {
	t.Helper()
	return &scenarioPlayer{actionsOfWorkflows: p.actionsOfWorkflows, testCluster: &testCluster{
		t: namedTB{t, name}, m: p.m.Clone(), now: p.now, createdIDs: p.createdIDs, entries: slices.Clip(p.entries), history: slices.Clip(p.history),
		names: maps.Clone(p.names), incarnation: maps.Clone(p.incarnation), rows: p.rows,
	}}
}

// restore continues from a snapshot. All tables and indexes must be the same as before.
func (p *scenarioPlayer) restore() {
	p.t.Helper()
	restored := restoreFromSnapshot(p.t, p.m)
	if diff := tables.Differences(p.m.View(), restored.View()); len(diff) > 0 {
		p.t.Fatalf("a restored state differs from the live one (-live +restored): %s", strings.Join(diff, "\n"))
	}
	p.m = restored
}

func (p *scenarioPlayer) disturb(d disturbance) {
	p.t.Helper()
	v := p.m.Peek()
	r, ok := v.Run(state.RunID(p.id("r")))
	if !ok { // it had completed before it moved to the history
		return
	}
	var task *state.TaskRun
	for _, id := range r.Tasks {
		if task, _ = v.TaskRun(id); !task.Status.Final() {
			break
		}
	}
	worker := task.Worker
	if pin, ok := v.Pin(r.ID); ok && !task.Status.Held() {
		worker = pin.Worker
	}
	at := max(0, slices.Index(disturbedWorkers, p.nameOf(string(worker))))
	p.playText(strings.NewReplacer(
		"TASK", "r."+v.Task(task).Name, "WORKER", disturbedWorkers[at], "OTHER", disturbedWorkers[(at+1)%len(disturbedWorkers)],
		"ACTIONS", p.allWorkflows(), "NEW", p.nextID(), "FLOW", v.MustVersion(r.Version).Name,
	).Replace(d.script))
}

// finishRuns completes task runs until all runs have ended. If the runs stand still, it ends pauses and pushes the event go.
// If they still stand, it brings a worker back. Only then it lets time pass, each time for at most wait and the
// patience of SOFT runs. So the drains continue for as long as possible.
func (p *scenarioPlayer) finishRuns(wait time.Duration) {
	p.t.Helper()
	wait += p.m.Peek().Settings().SoftPatience
	lastProgress := p.now
	for range 200 {
		v := p.m.Peek()
		if v.Counts().LiveRuns == 0 {
			return
		}
		if reports := reportsOfAllWorkers(v); len(reports) > 0 {
			p.apply(reports...)
			lastProgress = p.now
			continue
		}
		if p.endOneWait() {
			continue
		}
		at, ok := v.NextTimer()
		if !ok || at.Sub(lastProgress) > wait {
			break
		}
		p.now = max(p.now, at)
		p.apply()
	}
	p.t.Fatalf("the runs don't end within %s: %s", wait, p.describeWaits())
}

// reportsOfAllWorkers returns the commands that complete all task runs on workers.
func reportsOfAllWorkers(v state.View) (reports []fsm.Command) {
	for w := range v.Workers() {
		for t := range v.Assignments(w.ID) {
			reports = append(reports, withEmptyCommit(v, t, reportCommand("completed", string(t.ID), t.Attempt, "")))
		}
	}
	return reports
}

// endOneWait loads a key, unpauses the workflow, pushes the awaited event, or brings a worker back. It returns false if none of these
// is needed.
func (p *scenarioPlayer) endOneWait() bool {
	p.t.Helper()
	v := p.m.Peek()
	if awaited := slices.Collect(v.AwaitedKeys("", "")); len(awaited) > 0 {
		p.playLines("load " + awaited[0].Name())
		return true
	}
	for w := range v.Workflows(testTenant) {
		if w.Pause != nil {
			p.playLines("let-go " + w.Name)
			return true
		}
	}
	if p.isEventAwaited() {
		p.playLines("push go")
		return true
	}
	for r := range v.Runs(false) {
		if t := v.MustTaskRun(r.Tasks[0]); t.Status == state.Backoff && t.LostWorkers == 2 {
			p.playLines("sleep " + t.Deadline.Sub(v.Now()).String())
			return true
		}
	}
	for _, name := range disturbedWorkers {
		switch w := p.worker(name); {
		case w.Lease.State != state.LeaseLive && (w.Mode != state.ModeDraining || w.OwnMode):
			p.playLines("attach " + name)
		case w.Mode != state.ModeActive:
			p.playLines("resume " + name)
		default:
			continue
		}
		return true
	}
	return false
}

func (p *scenarioPlayer) isEventAwaited() bool {
	v := p.m.Peek()
	for _, l := range v.StepListeners(testTenant, "go", "") {
		x, _ := v.StepByKey(l.Step)
		if t, _ := v.TaskRun(x.Task); t.Status == state.Evicted {
			return true
		}
	}
	return len(slices.Collect(v.Listeners(testTenant, "go"))) > 0
}

func (p *scenarioPlayer) describeWaits() string {
	v := p.m.Peek()
	var waits []string
	for r := range v.Runs(false) {
		for _, id := range r.Tasks {
			if t, _ := v.TaskRun(id); !t.Status.Final() {
				waits = append(waits, fmt.Sprintf("%s.%s is %s: %s", r.ID, v.Task(t).Name, t.Status, describeWaitReason(v, t)))
			}
		}
	}
	return p.namesForIDs(strings.Join(waits, "; "))
}

// expectNothingReserved fails the test if finished runs still occupy slots, places, batches or workers.
func (p *scenarioPlayer) expectNothingReserved() {
	p.t.Helper()
	v := p.m.View()
	for w := range v.Workers() {
		if w.Used[0].Units != 0 || len(slices.Collect(v.PinsOf(w.ID))) > 0 || w.Mode == state.ModeDraining && !w.Drained && w.Lease.State != state.LeaseLost {
			p.t.Fatalf("worker %s is %s and %s, and has %d used slots and the pins %v", w.Name, w.Mode, w.Lease.State, w.Used[0].Units, slices.Collect(v.PinsOf(w.ID)))
		}
	}
	for _, name := range []string{"claims", "claimEntries", "claimCounts", "cases", "waiting", "parked", "heldTasks", "pausedTasks", "slotBorrowers", "affectedByLoss", "eventConditions", "stepsOfChildren"} {
		if n := tables.Get(v, name).Addr().Interface().(interface{ Len() int }).Len(); n > 0 { //nolint:forcetypeassert // all tables have this method
			p.t.Fatalf("the table %s still has %d entries", name, n)
		}
	}
	if u := v.UsageOf(testTenant); u.Live != 0 || u.Bytes != 0 || !(*tables.Of[*limitstate.Batches](v, "batches")).Equal(nil) {
		p.t.Fatalf("the tenant still uses %+v, or a batch is left", u)
	}
}
