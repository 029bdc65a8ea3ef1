package scheduler_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// A task of a pinned run normally goes to the pinned worker; see "Pins" in docs/reference/rules.md. A SOFT task leaves a paused
// worker at once, and a full one after a short wait.
func TestPlacementOfPinnedTasks(t *testing.T) {
	const s = "flow w SOFT a b<a\nworker one 1 w\nrun r w on=one\nsettle\nworker two 1 w\n"
	checkPlacements(t, "", []placementCase{
		{"SOFT, worker has room", s + "done r.a", "r.b on one PINNED"},
		{"SOFT, worker is full", s + "run q w on=one", ""},
		{"SOFT, worker is full for too long", s + "run q w on=one\nsleep 500ms", "q.a on two OVERFLOW"},
		{"SOFT, another run has waited too long for the full worker", strings.Replace(s, "two 1", "two 2", 1) + "run q w on=one\nsleep 500ms\nrun p w on=one", "q.a on two OVERFLOW"},
		{"SOFT, worker has room again after a long wait", s + "run q w on=one\nsleep 500ms\ndone r.a", "q.a on one PINNED"},
		{"SOFT, worker is paused", s + "pause one\ndone r.a", "r.b on two OVERFLOW"},
		{"SOFT, worker is paused and suspect", s + "pause one\ndone r.a\ndetach one", "r.b on two OVERFLOW"},
		{"SOFT, worker is suspect", s + "done r.a\ndetach one", ""},
		{"SOFT, worker is suspect for a long time", s + "done r.a\ndetach one\nsleep 1s", ""},
		{"SOFT, worker is lost", s + "done r.a\nlose one", "r.b on two PIN_MOVED"},
		{"SOFT, worker is draining", s + "run q w on=one\ndrain one", "q.a on two PIN_MOVED"},
	})
	const big = "flow w SOFT a\nflow big SOFT a*2\nworker one 2 w big\nrun r w on=one\nsettle\nworker two 2 w big\nrun q big on=one"
	checkPlacements(t, "", []placementCase{
		{"SOFT, worker has too few free slots", big, ""},
		{"SOFT, worker has too few free slots for too long", big + "\nsleep 500ms", "q.a on two OVERFLOW"},
	})
	const h = "flow w HARD a b<a\nworker one 1 w\nrun r w on=one\nsettle\nworker two 1 w\n"
	checkPlacements(t, "", []placementCase{
		{"HARD, worker has room", h + "done r.a", "r.b on one PINNED"},
		{"HARD, worker is full for a long time", h + "run q w on=one\nsleep 1s", ""},
		{"HARD, worker is paused", h + "pause one\ndone r.a", ""},
		{"HARD, worker is suspect", h + "done r.a\ndetach one", ""},
		{"HARD, worker is lost", h + "done r.a\nlose one", ""},
		{"HARD, worker is draining", h + "drain one\ndone r.a", "r.b on one PINNED"},
	})
}

// A run that moves goes to a worker that can run all of its unfinished tasks and has room for the queued ones. A single
// task run that overflows goes to the least loaded worker.
func TestPlacementOfMovedRuns(t *testing.T) {
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b\nworker one 2 w\nrun r w on=one\nsettle\n", []placementCase{
		{
			"room for all tasks", "worker busy 4 w x\nrun q x\nsettle\nworker idle 1 w\nlose one",
			"r.a on busy PIN_MOVED, r.b on busy PINNED",
		},
		{
			"room for all queued tasks", "flow z SOFT a b<a c<a\nworker was 1 z\nrun p z on=was\nsettle\n" +
				"worker large 4 z x\nrun y x\nsettle\nworker small 1 z\ndone p.a\nlose was",
			"p.b on large PIN_MOVED, p.c on large PINNED",
		},
		{"worker that can run all tasks", "worker part 9 w:a w:x\nworker all 2 w\nlose one", "r.a on all PIN_MOVED, r.b on all PINNED"},
		{"room for one task only", "worker part 1 w:a\nlose one", "r.a on part PIN_MOVED"},
		{
			"room for all queued tasks, but no worker can run all of them", "worker busy 4 w:a x\nrun q x\nsettle\nworker idle 1 w:a\nlose one",
			"r.a on busy PIN_MOVED",
		},
		{"no room on any worker", "worker full 1 w x\nrun q x\nsettle\nlose one", ""},
	})
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b\nworker one 2 w\nrun p w on=one\nsettle\nrun r w on=one\n", []placementCase{
		{"single tasks that have waited too long", "worker busy 4 w x\nrun q x\nsettle\nworker idle 1 w\nsleep 1s", "r.b on idle OVERFLOW, r.a on busy OVERFLOW"},
	})
}

// Task runs that can't start don't hide a later one that waits for the same worker, however many they are, and even if
// each has requirements of its own.
func TestTaskRunStartsBehindAnyNumberOfBlockedOnes(t *testing.T) {
	for _, sticky := range []string{"HARD", "SOFT"} {
		for _, before := range []int{0, 63, 64, 65, 300} {
			for _, areEqual := range []bool{true, false} {
				s := schedulertest.NewScript(t)
				s.Play("flow large " + sticky + " a*2\nflow w " + sticky + " a\nworker one 2 large w\nrun p w\nsettle")
				for i := range before {
					s.Play("run q large on=one" + map[bool]string{false: fmt.Sprintf(" like=zone:%d:1", i)}[areEqual])
				}
				s.Play("run r w on=one")
				if got, want := assignments(s), "r.a on one PINNED"; got != want {
					t.Errorf("%s, behind %d task runs (equal: %t): got %q, want %q", sticky, before, areEqual, got, want)
				}
				if got := decideWithSteps(s, 200); !slices.Equal(got, []string{"r"}) {
					t.Errorf("%s, behind %d task runs (equal: %t): short passes assigned %v, want r", sticky, before, areEqual, got)
				}
				if bad := s.FSM.View().Check(); len(bad) > 0 {
					t.Error(bad)
				}
			}
		}
	}
}

// Behind the blocked task runs, the order of the queue still applies.
func TestOrderBehindBlockedTaskRuns(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow large HARD a*4\nflow v HARD a\nflow w HARD a\nworker one 4 large v w\nrun p w\nsettle\n" + strings.Repeat("run q large on=one\n", 70) +
		"run first w on=one\nrun second v on=one\nrun third w on=one\nrun fourth v on=one")
	if got, want := decideWithSteps(s, 1e6), []string{"first", "second", "third"}; !slices.Equal(got, want) {
		t.Errorf("assigned %v, want %v", got, want)
	}
}

// A SOFT task run leaves its lost worker although no worker can run the task runs before it.
func TestSoftTaskRunMovesFromBehindBlockedOnes(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow rare SOFT a\nflow w SOFT a\nworker one 1 rare w\n" + strings.Repeat("run q rare on=one\n", 70) + "run r w on=one\nlose one\nworker two 1 w")
	if got, want := assignments(s), "r.a on two PIN_MOVED"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A child gets the slots of its parent although many older children, each with other requirements, can't use them.
func TestSlotsAreLentBehindManyUnsuitableChildren(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow p NONE a\nflow elsewhere SOFT a\nflow c SOFT a\nworker one 1 p c\nrun p p\nsettle")
	for i := range 100 {
		s.Play(fmt.Sprintf("run q elsewhere child=p.a like=zone:%d:1", i))
	}
	s.Play("run r c child=p.a")
	if got := assignments(s); !strings.HasPrefix(got, "r.a on one") {
		t.Errorf("got %q, want r.a on one", got)
	}
	if got := decideWithSteps(s, 1); !slices.Equal(got, []string{"r"}) {
		t.Errorf("short passes assigned %v, want r", got)
	}
}

// More than 64 task runs that fit on no worker must neither keep the scheduler busy forever, nor hide the task runs of
// other workers.
func TestPassEndsWithManyUnplaceableTaskRuns(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow large SOFT a*2\nflow w SOFT a\nworker one 2 large w\nworker two 1 w\n" + strings.Repeat("run q large on=one\n", 70) + "run r w on=two\nlose one\nlose two\nworker three 1 large w")
	if got := decideWithSteps(s, 1e6); len(got) != 1 || got[0] != "r" {
		t.Errorf("assigned runs %v, want r", got)
	}
}

// One call of Decide with enough steps assigns the task runs of all pinned workers. Several calls with few steps do so
// too.
func TestPassServesAllWorkers(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow w SOFT a\nworker one 1 w\nworker two 1 w\nworker three 1 w\nrun r w on=one\nrun q w on=two\nrun p w on=three")
	draft := fsm.Fork(s.FSM.View()).Draft(s.FSM.Stamp())
	if scheduler.DecideWithin(draft, state.Cursor{}, 1e6); draft.Len() != 3 {
		t.Errorf("got %d assignments in one pass, want 3", draft.Len())
	}
	if got := decideWithSteps(s, 1); len(got) != 3 {
		t.Errorf("short passes assigned %v, want all three runs", got)
	}
}

// All tasks of a large run are assigned, even if one call of Decide has too few steps for them.
func TestLargeRunIsAssignedInSeveralPasses(t *testing.T) {
	for _, sticky := range []string{"SOFT", "HARD"} {
		s := schedulertest.NewScript(t)
		s.Play("flow w " + sticky + " a b c d e f g h i j\nworker one 10 w\nrun r w")
		if got := len(decideWithSteps(s, 30)); got != 10 {
			t.Errorf("%s: assigned %d of 10 tasks", sticky, got)
		}
	}
}

// HARD task runs can only go to their own worker, which is cheap to check. So even a call of Decide with few steps must
// assign all of them.
func TestShortPassAssignsAllHardTaskRuns(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow w HARD a\nworker one 100 w\n" + strings.Repeat("run r w on=one\n", 100))
	if got := len(decideWithSteps(s, 10)); got != 100 {
		t.Errorf("assigned %d of 100 task runs", got)
	}
}

// If the steps run out among the SOFT task runs of a worker, the next call of Decide continues there, whether the
// earlier ones were assigned or not.
func TestParkedTaskRunsAreExaminedInSeveralPasses(t *testing.T) {
	for _, steps := range []int{1, 60, 200, 1e6} {
		s := schedulertest.NewScript(t)
		s.Play("flow w SOFT a\nflow gpu SOFT a*1+1\nworker one 90+90 gpu w\n")
		var want []string
		for i := range 20 {
			flow := []string{"w", "gpu"}[i%2]
			s.Play(fmt.Sprintf("run r%d %s on=one", i, flow))
			if flow == "w" {
				want = append(want, fmt.Sprintf("r%d", i))
			}
		}
		s.Play("lose one\nworker two 90 gpu w")
		if got := decideWithSteps(s, steps); strings.Join(got, " ") != strings.Join(want, " ") {
			t.Errorf("passes of %d steps assigned %v, want %v", steps, got, want)
		}
	}
}

// Free slots of another type must neither attract the scheduler nor hide a task run that can use them.
func TestHardRunsWaitForTheirTypeOfSlot(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow w HARD a\nworker one 1+2 w g:a\nrun r w on=one\nrun q w on=one\nsettle")
	if s.FSM.View().HasWork() {
		t.Error("the scheduler examines a run that waits for a default slot, although only other slots are free")
	}
	s.RegisterWorkflow("g", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a", Slots: []*limpetv1.SlotRequest{{Type: "gpu", Units: 1}}})
	for _, step := range [][2]string{{"run p g on=one", "p.a on one PINNED"}, {"settle\ndone r.a", "q.a on one PINNED"}} {
		if s.Play(step[0]); assignments(s) != step[1] {
			t.Errorf("after %q: got %q, want %q", step[0], assignments(s), step[1])
		}
	}
}

// If no worker of a group has the slots for one task, the group is still searched for a task that needs other slots.
func TestMissingSlotsDoNotHideOtherSlots(t *testing.T) {
	checkPlacements(t, "flow big NONE a*2\nflow also NONE a*2\nflow small NONE a\nworker one 3+1 big also small\nworker two 3+1 big also small\n", []placementCase{
		{"a smaller task", "run a big\nrun b big\nsettle\nrun c big\nrun d also\nrun e small", "e.a on one LEAST_LOADED"},
	})
}

// BenchmarkFullWorkers measures one call of Decide while the default slots of all workers are in use, their slots of
// another type are free, and runs wait: 64 HARD runs for each worker, or unpinned runs of 20 workflows.
func BenchmarkFullWorkers(b *testing.B) {
	for _, sticky := range []string{"HARD", "NONE"} {
		for _, workers := range []int{10, 100, 1000} {
			b.Run(fmt.Sprintf("sticky=%s/workers=%d", sticky, workers), func(b *testing.B) {
				s, flows := schedulertest.NewScript(b), []string{}
				for i := range 20 {
					s.Play(fmt.Sprintf("flow w%d %s a", i, sticky))
					flows = append(flows, fmt.Sprint("w", i))
				}
				for i := range workers {
					s.Play(fmt.Sprintf("worker n%d 1+1 %s", i, strings.Join(flows, " ")))
					for k := range 65 {
						s.Trigger(fmt.Sprint("w", k%20), func(r *limpetv1.RunSpec) {
							if sticky == "HARD" {
								r.DesiredWorker = s.IDsByName[fmt.Sprint("n", i)]
							}
						})
					}
				}
				s.AssignAll()
				v := s.FSM.View()
				for b.Loop() {
					scheduler.Decide(fsm.Fork(v).Draft(state.Stamp{Instant: v.Now()}), state.Cursor{})
				}
			})
		}
	}
}

// A child that needs fewer slots than its parent frees the rest in the middle of a pass, after the pass has found the
// worker full.
func TestSlotsThatALoanFreesFollowTheOrder(t *testing.T) {
	const before = `
		flow parent NONE t*2
		flow plain NONE t
		flow soft SOFT t
		flow hard HARD t
		worker other 1 zone=north soft
		worker one 2 parent plain soft hard
		run busy soft on=other
		run p parent
		settle`
	checkPlacements(t, before, []placementCase{
		{
			"a HARD run before a new run",
			"run new plain priority=3\nrun h hard on=one\nrun c soft on=one child=p.t",
			"c.t on one PINNED borrowed, h.t on one PINNED",
		},
		{
			"a SOFT run before a new run",
			"run new plain priority=3\nrun s soft on=one\nrun c hard on=one child=p.t",
			"c.t on one PINNED borrowed, s.t on one PINNED",
		},
		{
			"a high priority before a low one",
			// s looks for another worker before the loan, and finds none. It has the same action as high.
			"run s soft on=other need=zone:north\nsleep 5s\nrun low plain\nrun high soft priority=3\nrun c hard on=one child=p.t",
			"c.t on one PINNED borrowed, high.t on one LEAST_LOADED",
		},
	})
}
