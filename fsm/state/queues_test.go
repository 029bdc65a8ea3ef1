package state_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// queueID identifies a queue. It contains either the task runs of a cohort, which have the same requirements for a
// worker, or the task runs that are pinned to a worker.
type queueID struct {
	cohort string
	at     state.WorkerID
	hard   bool
}

// taskRunsByQueue returns the task runs in each queue, in the order in which the scheduler must try them.
func (w *randomState) taskRunsByQueue() map[queueID][]*state.TaskRun {
	out := map[queueID][]*state.TaskRun{}
	for _, t := range w.queued() {
		k := queueID{cohort: w.CohortOf(t)}
		if p := w.pins[t.Run]; p != nil {
			k = queueID{at: p.Worker, hard: p.Strategy == definition.StrategyHard}
		}
		out[k] = append(out[k], t)
	}
	for _, line := range out { // SOFT task runs that may already run on any worker come first
		slices.SortStableFunc(line, func(a, b *state.TaskRun) int { return cmp.Compare(overflowOrder(a), overflowOrder(b)) })
	}
	return out
}

func overflowOrder(t *state.TaskRun) int {
	if t.Overflow {
		return 0
	}
	return 1
}

func TestQueueSummaries(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		places := w.taskRunsByQueue()
		for _, few := range []int{1, 2, 1000} {
			left := maps.Clone(places)
			for l := range w.QueueSummaries(few) {
				k := queueID{at: l.Worker, hard: l.Hard}
				if l.Worker == "" {
					k.cohort = w.CohortOf(l.First[0])
				}
				line := left[k]
				delete(left, k)
				if l.Count != len(line) || len(l.First) != min(few, len(line)) {
					t.Errorf("%+v: got a count of %d and %d task runs, but %d wait", k, l.Count, len(l.First), len(line))
				}
				for i, x := range l.First {
					if !slices.Contains(line, x) || slices.Index(l.First, x) != i {
						t.Errorf("%+v: %s was returned, but waits elsewhere, or was returned twice", k, x.ID)
					}
				}
				if !l.Hard && l.Worker != "" { // SOFT task runs may be returned in any order
					continue
				}
				expectEqual(t, fmt.Sprintf("the first %d of %+v", few, k), l.First, first(line, few))
			}
			if len(left) > 0 {
				t.Errorf("missing queues: %v", slices.Collect(maps.Keys(left)))
			}
		}
		if n := w.MaxQueueSummaries(); n < len(places) {
			t.Errorf("MaxQueueSummaries() = %d, but there are %d queues", n, len(places))
		}
		for most := 1; most <= len(places); most++ {
			if n := len(collectUpTo(t, most, w.QueueSummaries(1))); n != most {
				t.Errorf("got %d queues, want %d", n, most)
			}
		}
	})
}

// The task runs of a queue are returned in the order in which they are served, and the caller can stop at any of them.
func TestQueuesAreReturnedInOrder(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		all := map[state.WorkerID]int{}
		for k, line := range w.taskRunsByQueue() {
			for _, most := range []int{1, 2, 1000} {
				got := w.Waiters(k.cohort)
				if k.cohort == "" {
					got = w.Parked(k.at, k.hard)
				}
				expectEqual(t, fmt.Sprintf("%d of %+v", most, k), collectUpTo(t, most, got), first(line, most))
			}
			if k.cohort == "" {
				all[k.at] += len(line)
			}
		}
		for id, n := range all {
			if got := w.CountParked(id); got != n {
				t.Errorf("%d task runs wait for %s, want %d", got, id, n)
			}
		}
		if got := maps.Collect(w.WorkersWithParked()); !maps.Equal(got, all) {
			t.Errorf("WorkersWithParked() = %v, want %v", got, all)
		}
	})
}

// CountCohortQueue and CountParkedQueue count the task runs that are served before a given one because of a higher
// priority, and those that are served before it because their run is older.
func TestCountsBeforeTaskRun(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		for k, line := range w.taskRunsByQueue() {
			for _, x := range w.queued() { // most of them wait in other queues
				want := state.QueueCounts{All: len(line)}
				for _, o := range line {
					switch {
					case k.cohort == "" && !k.hard && overflowOrder(o) != overflowOrder(x):
						want.Older += overflowOrder(x) - min(overflowOrder(x), overflowOrder(o))
					case w.priority(o) > w.priority(x):
						want.HigherPriority++
					case w.compareQueueOrder(o, x) < 0:
						want.Older++
					}
				}
				got := w.CountCohortQueue(k.cohort, x)
				if k.cohort == "" {
					got = w.CountParkedQueue(k.at, k.hard, x)
				}
				if got != want {
					t.Errorf("before %s: got %+v in %+v, want %+v", x.ID, got, k, want)
				}
			}
		}
	})
}

// OldestInCohort checks the first task run of each priority, and OldestWait the first task run of each queue. Both
// return the longest wait among these.
func TestOldestWait(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		oldest := w.Now()
		for k, line := range w.taskRunsByQueue() {
			since, seen := w.Now(), map[int32]bool{}
			for i, x := range line {
				if i == 0 || x.Overflow != line[i-1].Overflow {
					oldest = min(oldest, x.QueuedAt)
				}
				if p := w.priority(x); !seen[p] {
					seen[p], since = true, min(since, x.QueuedAt)
				}
			}
			if got := w.OldestInCohort(k.cohort); k.cohort != "" && got != since {
				t.Errorf("OldestInCohort(%s) = %d, want %d", k.cohort, got, since)
			}
		}
		if got, ok := w.OldestWait(); !ok || got != oldest {
			t.Errorf("OldestWait() = %d, %t, want %d", got, ok, oldest)
		}
	})
	w := newRandomState(t, 0)
	if got := w.OldestInCohort("nobody"); got != w.Now() {
		t.Errorf("OldestInCohort() = %d for an empty cohort, want the current time", got)
	}
	if since, ok := state.New().OldestWait(); ok {
		t.Errorf("OldestWait() = %d for an empty state, want false", since)
	}
}

// The scheduler must find each group of task runs with the same requirements once, in the order in which they are
// served. It must also find each worker whose pinned task runs it may be able to assign.
func TestSchedulerPassVisitsEachQueueOnce(t *testing.T) {
	forRandomStates(t, func(t *testing.T, w *randomState) {
		t.Helper()
		var want []state.QueueHead
		for k, line := range w.taskRunsByQueue() {
			if k.cohort != "" {
				want = append(want, state.QueueHead{Cohort: k.cohort, Priority: w.priority(line[0]), Seq: line[0].QueueSeq, Task: line[0].ID})
			}
		}
		slices.SortFunc(want, func(a, b state.QueueHead) int {
			return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.Cohort, b.Cohort))
		})
		var got []state.QueueHead
		for h, ok := w.NextCohort(state.QueueHead{}); ok && len(got) <= len(want); h, ok = w.NextCohort(h) {
			got = append(got, h)
			if same, _ := w.CohortHead(h.Cohort); same != h {
				t.Errorf("NextCohort returned %+v, but CohortHead returned %+v", h, same)
			}
		}
		expectEqual(t, "cohorts", got, want)

		var ids, awaited []state.WorkerID // the scheduler must visit these workers, because they have room for their pinned task runs
		for x, ok := w.NextWorkerToVisit(""); ok && len(ids) <= len(w.workers); x, ok = w.NextWorkerToVisit(x.ID) {
			ids = append(ids, x.ID)
		}
		for id := range w.WorkersWithParked() {
			awaited = append(awaited, id)
		}
		expectEqual(t, "workers", ids, awaited)
	})
}
