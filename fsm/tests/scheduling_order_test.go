package fsm_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestChangedCursorStartsAgain(t *testing.T) {
	deep, fresh := state.CursorPosition{Worker: "w", RemainingRounds: 1, Done: true}, state.CursorPosition{Done: true}
	got := state.Cursor{Workers: deep, Cohorts: fresh}.AfterChange()
	if want := (state.Cursor{Workers: state.CursorPosition{Worker: "w", RemainingRounds: 2}}); got != want {
		t.Errorf("the cursor is %+v, want %+v", got, want)
	}
	if got := (state.Cursor{Workers: fresh, Cohorts: deep}).AfterChange(); got.Cohorts.RemainingRounds != 2 || got.Workers != (state.CursorPosition{}) {
		t.Errorf("with workers and cohorts swapped, the cursor is %+v, want two remaining rounds for the cohorts, and a zero position for the workers", got)
	}
	for turn, want := range map[state.CursorPosition]bool{{}: true, {RemainingRounds: 2, Done: true}: true, {Worker: "w"}: false, {Visit: state.VisitPosition{Skip: 1}}: false, {Head: state.QueueHead{Seq: 1}}: false} {
		if turn.AtStart() != want {
			t.Errorf("%+v is fresh: %t, want the opposite", turn, turn.AtStart())
		}
	}
}

func TestOrderOfQueueHeads(t *testing.T) {
	inOrder := []state.QueueHead{{Cohort: "z", Priority: 3, Seq: 9}, {Cohort: "y", Priority: 2, Seq: 1}, {Cohort: "x", Priority: 2, Seq: 2}, {Cohort: "a", Priority: 1}, {Cohort: "b", Priority: 1}}
	for i, a := range inOrder {
		for j, b := range inOrder {
			if a.Before(b) != (i < j) {
				t.Errorf("%+v is before %+v: %t; want the order of the list", a, b, a.Before(b))
			}
		}
	}
}

// firstRunsOfCohorts returns the first run of each cohort, in the order in which the scheduler considers them. The runs
// of a cohort have the same requirements for a worker.
func firstRunsOfCohorts(p *scenarioPlayer) string {
	var out []string
	v := p.m.View()
	for at, ok := v.NextCohort(state.QueueHead{}); ok; at, ok = v.NextCohort(at) {
		task, _ := v.TaskRun(at.Task)
		out = append(out, p.nameOf(string(task.Run)))
		if head, ok := v.CohortHead(at.Cohort); !ok || head != at {
			p.t.Errorf("the head of cohort %q is %+v, want %+v", at.Cohort, head, at)
		}
	}
	return strings.Join(out, " ")
}

func TestCohortsAreOrdered(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow a NONE x", "workflow b NONE x", "workflow c HARD x", "worker one 9 a b c")
	for _, c := range []struct{ play, want string }{
		{"pause one", ""},
		{"trigger a1 a", "a1"},
		{"trigger a2 a", "a1"},
		{"trigger b1 b", "a1 b1"},
		{"trigger b2 b priority=3", "b2 a1"},
		{"trigger red a label=c:red", "b2 a1 red"},
		{"trigger c1 c desired=one", "b2 a1 red"}, // the run waits for its worker
		{"cancel b2", "a1 b1 red"},
		{"cancel a1", "a2 b1 red"},
		{"cancel a2", "b1 red"},
	} {
		p.playLines(c.play)
		if got := firstRunsOfCohorts(p); got != c.want {
			t.Errorf("after %q the cohorts are %q, want %q", c.play, got, c.want)
		}
	}
	if _, ok := p.m.View().CohortHead("none"); ok {
		t.Error("an empty cohort has a head")
	}
	p.playLines("cancel b1", "cancel red")
	if p.m.View().HasWork() {
		t.Error("the scheduler has work, although all queued runs wait for a paused worker")
	}
	p.playLines("resume one")
	if !p.m.View().HasWork() {
		t.Error("the scheduler has no work, although the resumed worker has room for its run")
	}
	p.playLines("cancel c1")
	if p.m.View().HasWork() {
		t.Error("the scheduler has work after all runs have ended")
	}
	p.playLines("trigger a3 a")
	if !p.m.View().HasWork() {
		t.Error("the scheduler has no work, although a cohort has a queued run")
	}
}

// Task runs of pinned runs wait for the pinned worker. The scheduler visits this worker only if it has free slots, or
// if some of these task runs may use other workers.
func TestWorkersWithUsableParkedRuns(t *testing.T) {
	given := []string{"no-scheduler", "workflow n NONE a", "workflow s SOFT a", "workflow h HARD a", "worker one 1 n s h", "worker two 1 n s h", "trigger f n"}
	for _, c := range []struct{ name, play, want string }{
		{"no parked runs", "", ""},
		{"HARD, with room", "trigger r h desired=one", "one"},
		{"HARD, without room", "assign f.a one\ntrigger r h desired=one", ""},
		{"HARD, suspect", "trigger r h desired=one\ndetach one", ""},
		{"HARD, paused", "trigger r h desired=one\npause one", ""},
		{"HARD, draining", "trigger r h desired=one\ndrain one", "one"},
		{"HARD, draining without room, because its tasks may start children", "assign f.a one\ntrigger r h desired=one\ndrain one", "one"},
		{"HARD, lost", "trigger r h desired=one\nlose one", ""},
		{"SOFT, with room", "trigger r s desired=one", "one"},
		{"SOFT, without room", "assign f.a one\ntrigger r s desired=one", ""},
		{"SOFT, without room for too long", "assign f.a one\ntrigger r s desired=one\nsleep 1s", "one"},
		{"SOFT, suspect", "trigger r s desired=one\ndetach one\nsleep 1s", ""},
		{"SOFT, paused", "trigger r s desired=one\npause one", "one"},
		{"SOFT, lost", "trigger r s desired=one\nlose one", "one"},
		{"several", "trigger r s desired=one\ntrigger q h desired=two", "one two"},
		{"the last parked run is cancelled", "trigger r s desired=one\ncancel r", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines(given...)
			p.playText(c.play)
			var got []string
			v, after := p.m.View(), state.WorkerID("")
			for w, ok := v.NextWorkerToVisit(after); ok; w, ok = v.NextWorkerToVisit(after) {
				got, after = append(got, p.nameOf(string(w.ID))), w.ID
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("the workers to consider are %v, want %q", got, c.want)
			}
		})
	}
}

func TestParkedRunsAreOrdered(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow s SOFT a", "workflow h HARD a", "worker one 1 s h", "worker two 1 s h",
		"trigger s1 s desired=one", "trigger s2 s desired=one priority=3", "sleep 1s",
		"trigger s3 s desired=one priority=3", "trigger s4 s desired=one", "trigger h1 h desired=one", "trigger h2 h desired=one priority=2", "trigger x s desired=two")
	parked := func(hard bool, most int) (out []string) {
		for task := range p.m.View().Parked(state.WorkerID(p.id("one")), hard) {
			if out = append(out, p.nameOf(string(task.Run))); len(out) == most {
				break
			}
		}
		return out
	}
	if hard, soft := parked(true, 9), parked(false, 9); !slices.Equal(hard, []string{"h2", "h1"}) || !slices.Equal(soft, []string{"s2", "s1", "s3", "s4"}) {
		t.Errorf("parked are the HARD runs %v and the SOFT runs %v; want them by priority and age, with overflowed SOFT runs first", hard, soft)
	}
	for n := range 4 {
		if got := parked(false, n+1); len(got) != n+1 {
			t.Errorf("the first %d parked runs are %v", n+1, got)
		}
	}
}

func TestFreeWorkersAreListedByLoad(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w NONE a b", "worker one 2 w", "worker two 2 w", "worker three 2 w", "worker four 2 w", "worker full 2 w", "worker off 2 w", "worker small 1 w",
		"trigger r w", "trigger s w", "assign r.a full", "assign r.b full", "assign s.a one", "detach off",
		"lose three", "attach three", "lose three", "attach three", "lose three", "attach three", "trigger q w", "assign q.a two", "complete q.a")
	free := func(i int, quiet bool) (out []string) {
		for w := range p.m.View().FreeWorkers(workerGroupsWithAction(p, "w:a")[i], quiet) {
			out = append(out, p.nameOf(string(w.ID)))
		}
		return out
	}
	alike := 0
	if workerGroupsWithAction(p, "w:a")[0].Slots[0].Units == 1 {
		alike = 1
	}
	// If two workers are equally loaded, the first one is the worker whose last assignment is longer ago.
	if got := free(alike, false); !slices.Equal(got, []string{"four", "two", "one"}) {
		t.Errorf("the free workers are %v, want four, two and one", got)
	}
	if got := free(alike, true); !slices.Equal(got, []string{"three"}) {
		t.Errorf("the free and quiet workers are %v, want three", got)
	}
	if got := free(1-alike, false); !slices.Equal(got, []string{"small"}) || len(free(1-alike, true)) != 0 {
		t.Errorf("the free workers of the other group are %v, and the quiet ones %v; want only worker small, and none", got, free(1-alike, true))
	}
	for _, c := range []struct {
		play string
		want bool
	}{{"pause small", false}, {"resume small", true}, {"trigger z w", true}, {"assign z.a small", false}, {"complete z.a", true}, {"detach small", false}} {
		p.playLines(c.play)
		if got := p.m.View().HasFree(workerGroupsWithAction(p, "w:a")[1-alike]); got != c.want {
			t.Errorf("after %q the group has a free worker: %t; want the result of the test case", c.play, got)
		}
	}
	if !p.m.View().HasFree(workerGroupsWithAction(p, "w:a")[alike]) {
		t.Error("the other group has no free worker")
	}
}

func TestObjections(t *testing.T) {
	given := "no-scheduler\nworkflow w HARD a:label=disk=ssd;required b\nworkflow s SOFT a b\nworker one 1 disk=ssd w s\ntrigger r w\ntrigger q s\n"
	for _, c := range []struct {
		name, play string
		want       cause.Code
	}{
		{"suitable", "", ""},
		{"suspect", "detach one", cause.LeaseNotLive},
		{"lost", "lose one", cause.LeaseNotLive},
		{"paused", "pause one", cause.WorkerPaused},
		{"draining, not pinned", "assign q.a one\ndrain one", cause.WorkerDraining},
		{"full", "assign q.a one", cause.SlotsTaken},
		{"label", "label one disk=hdd", cause.LabelMissing},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText(given + c.play)
		if got := fsm.RejectReason(p.m.View(), p.worker("one"), p.task("r.a")); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(given + "trigger p w label=zone:b\ntrigger h w desired=one\ndrain one")
	if got := fsm.RejectReason(p.m.View(), p.worker("one"), p.task("h.a")); got != "" {
		t.Errorf("a draining worker rejects a run that is pinned HARD to it: %s, want it accepted", got)
	}
	v := p.m.View()
	if a, b, c := v.Wishes(p.task("r.a")), v.Wishes(p.task("r.b")), v.Wishes(p.task("p.a")); len(a) != 1 || a[0].Label.Key != "disk" || len(b) != 0 || len(c) != 1 || c[0].Label.Key != "zone" {
		t.Errorf("the wishes for labels are %v, %v and %v; want disk, none and zone", a, b, c)
	}
}
