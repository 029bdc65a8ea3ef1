package state

import (
	"maps"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/definition"
)

// The scheduler should check the pinned task runs of a worker only if it may be able to assign them.
func TestWorkersThatNeedAttention(t *testing.T) {
	for _, c := range []struct {
		lease   LeaseState
		mode    Mode
		drained bool
		free    string // expected results for a worker with a free slot: + if the scheduler must visit it for a HARD task run, a SOFT one, a SOFT one that may run on any worker, and a child of a task run on the worker
		full    string // the same without a free slot
	}{
		{LeaseLive, ModeActive, false, "++++", "--++"},
		{LeaseLive, ModePaused, false, "-++-", "-++-"},
		{LeaseLive, ModeDraining, false, "++++", "++++"},
		{LeaseLive, ModeDraining, true, "-+++", "-+++"},
		{LeaseSuspect, ModeActive, false, "----", "----"},
		{LeaseSuspect, ModePaused, false, "-++-", "-++-"},
		{LeaseSuspect, ModeDraining, false, "-++-", "-++-"},
		{LeaseLost, ModeActive, false, "-++-", "-++-"},
		{LeaseLost, ModePaused, false, "-++-", "-++-"},
		{LeaseLost, ModeDraining, true, "-++-", "-++-"},
	} {
		for used, want := range []string{c.free, c.full} {
			var got strings.Builder
			for what := range 4 {
				s := New()
				w := &Worker{ID: "b", Mode: c.mode, Drained: c.drained, Lease: Lease{State: c.lease}, Slots: []definition.Slots{{Units: 1}}, Used: []definition.Slots{{Units: int32(used)}}}
				if what < 3 {
					n := parkedTaskCounts{}
					n.byQueue[what] = 1
					tablesOf(s.View).parkedCounts.Set("b", n)
				} else {
					tablesOf(s.View).slotBorrowers.Set(slotBorrowerKey{worker: "b"})
					tablesOf(s.View).lenders.Set(heldTaskKey{worker: "b"})
				}
				tablesOf(s.View).slotBorrowers.Set(slotBorrowerKey{worker: "c"}) // for another worker
				tablesOf(s.View).lenders.Set(heldTaskKey{worker: "c"})
				got.WriteString(map[bool]string{true: "+", false: "-"}[s.needsSchedulerAttention(w)])
			}
			if got.String() != want {
				t.Errorf("%s, %s, drained: %t, %d slots in use: %s, want %s", c.lease, c.mode, c.drained, used, got.String(), want)
			}
		}
	}
}

// UpdateUsedSlots changes a worker in place only if no copy of the state contains it.
func TestSlotUpdatesDoNotChangeViews(t *testing.T) {
	s := New()
	slots := []definition.Slots{{Type: "default", Units: 20}}
	s.SetWorker(&Worker{ID: "w", Slots: slots, Used: []definition.Slots{{Type: "default"}}, Lease: Lease{State: LeaseLive}})
	one := []definition.Slots{{Type: "default", Units: 1}}
	use := func() *Worker {
		w, _ := tablesOf(s.View).workers.Get("w")
		return s.UpdateUsedSlots(w, one, 1, 0)
	}
	var views []View
	for n := range int32(5) {
		use()
		if first := use(); use() != first {
			t.Error("a worker that no view contains was copied")
		}
		views = append(views, s.Clone().View)
		for i, v := range views {
			if w, _ := v.Worker("w"); w.Used[0].Units != 3*int32(i+1) {
				t.Fatalf("after %d copies, view %d has %d units in use, want %d", n+1, i, w.Used[0].Units, 3*(i+1))
			}
		}
	}
	w, _ := tablesOf(s.View).workers.Get("w")
	if s.UpdateUsedSlots(w, one, -1, 7); tablesOf(s.View).freeWorkers.Len() != 1 {
		t.Errorf("%d workers are free, want 1", tablesOf(s.View).freeWorkers.Len())
	}
	w, _ = tablesOf(s.View).workers.Get("w")
	if k, _ := tablesOf(s.View).freeWorkers.First(freeWorkerKey{}); w.Used[0].Units != 14 || w.LastAssigned != 7 || k != (freeWorkerKey{w.profile, w.Load(), 7, "w"}) {
		t.Errorf("after one unit was freed, the worker is %+v, with the index entry %+v; want 14 units in use, and an entry with the new load", w, k)
	}
	if bad := s.Check(); len(bad) > 1 { // the only expected problem: the worker counts 14 units as used, but holds no task runs
		t.Errorf("%v", bad)
	}
}

func TestCountChildRuns(t *testing.T) {
	s := New()
	for i, r := range []*Run{{ID: "1", ParentTaskRun: "a"}, {ID: "2", ParentTaskRun: "b"}, {ID: "3", ParentTaskRun: "a"}, {ID: "4"}, {ID: "5", ParentTaskRun: "a"}} {
		r.Seq, r.Status = Seq(i), Completed
		s.SetRun(r)
	}
	deleted, _ := s.Run("3")
	s.DeleteRun(deleted)
	for parent, want := range map[TaskRunID]int{"a": 2, "b": 1, "c": 0, "": 0} {
		if got := s.CountChildRuns(parent); got != want {
			t.Errorf("task run %q: got %d child runs, want %d", parent, got, want)
		}
	}
}

// A restore from a backup skips attempt numbers without changing the status.
func TestAssignedAttemptsFollowTheTaskRun(t *testing.T) {
	s := New()
	s.SetRun(&Run{ID: "r"})
	for _, attempt := range []int32{0, 100} {
		s.SetTaskRun(&TaskRun{ID: "t", Run: "r", Worker: "w", Status: Running, Attempt: attempt})
		if got := maps.Collect(s.AssignedAttempts("w")); len(got) != 1 || got["t"] != attempt {
			t.Errorf("got the attempts %v, want only attempt %d of t", got, attempt)
		}
	}
}
