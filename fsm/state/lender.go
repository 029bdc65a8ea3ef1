package state

import "iter"

// The scheduler looks for slot loans in each log entry, but most parents with queued children have lent their slots
// already. So the index lenders contains only the parents that still occupy slots. Children with a sticky key can also
// borrow from other task runs, so keyBorrowerCounts shows the workers that need this wider search.

// indexBorrower adds a queued task run to the indexes for slot loans, or removes it.
func (s *State) indexBorrower(t *TaskRun, add bool) {
	keys, n := s.slotBorrowerKeysOf(t)
	for _, k := range keys[:n] {
		all := tablesOf(s.View)
		before := all.slotBorrowers.Len()
		updateIndex(&all.slotBorrowers, k, add)
		if s.MustRun(t.Run).UsesKey() {
			count, _ := all.keyBorrowerCounts.Get(k.worker)
			if count += all.slotBorrowers.Len() - before; count == 0 {
				all.keyBorrowerCounts.Delete(k.worker)
			} else {
				all.keyBorrowerCounts.Set(k.worker, count)
			}
		}
		s.updateLender(k.worker, k.parent)
	}
}

// reindexLender is called after a task run has changed from old to t.
func (s *State) reindexLender(old, t *TaskRun) {
	if tablesOf(s.View).slotBorrowers.Len() == 0 {
		return
	}
	if old.TakesSlots() == t.TakesSlots() && old.Worker == t.Worker {
		return
	}
	for _, version := range [...]*TaskRun{old, t} {
		if version.TakesSlots() {
			s.updateLender(version.Worker, t.ID)
		}
	}
}

// updateLender decides whether [View.Lenders] returns a task run for worker w.
func (s *State) updateLender(w WorkerID, id TaskRunID) {
	t, ok := s.TaskRun(id)
	updateIndex(&tablesOf(s.View).lenders, heldTaskKey{worker: w, task: id}, ok && t.Worker == w && s.isLender(t))
	s.updateSchedulerAttentionOf(w)
}

// isLender reports whether a task run occupies slots, and has a queued child that may need them.
func (v View) isLender(t *TaskRun) bool {
	if !t.TakesSlots() {
		return false
	}
	k, ok := tablesOf(v).slotBorrowers.First(slotBorrowerKey{worker: t.Worker, parent: t.ID})
	return ok && k.worker == t.Worker && k.parent == t.ID
}

// HasKeyBorrowers reports whether a queued child with a sticky key waits for worker w, or has its parent there.
//
//go:noinline
func (v View) HasKeyBorrowers(w WorkerID) bool {
	_, ok := tablesOf(v).keyBorrowerCounts.Get(w)
	return ok
}

// Lenders iterates over the task runs that occupy slots of a worker and whose child runs may use these slots, ordered by
// ID. It begins at the ID from, and does not visit the other task runs of the worker, because these may be far more. The
// state may change during the iteration.
func (v View) Lenders(w WorkerID, from TaskRunID) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachLender(w, from, yield) }
}

func (v View) eachLender(w WorkerID, from TaskRunID, yield func(*TaskRun) bool) {
	for {
		k, ok := tablesOf(v).lenders.First(heldTaskKey{worker: w, task: from})
		if !ok || k.worker != w || !yield(v.MustTaskRun(k.task)) {
			return
		}
		from = k.task + "\x00"
	}
}

// checkLenders checks the indexes lenders and keyBorrowerCounts.
func (c *checker) checkLenders() {
	s, lenders, counts := tablesOf(c.v), map[TaskRunID]bool{}, map[WorkerID]int{} // the maps are never iterated
	s.slotBorrowers.Scan(func(k slotBorrowerKey) bool {
		if parent, ok := c.v.TaskRun(k.parent); ok && parent.TakesSlots() && parent.Worker == k.worker {
			lenders[parent.ID] = true
			checkTaskIndexed(c, parent, "lenders", s.lenders, heldTaskKey{worker: k.worker, task: k.parent})
		}
		if child, ok := c.v.TaskRun(k.task); ok {
			if r, ok := c.v.Run(child.Run); ok && r.UsesKey() {
				counts[k.worker]++
			}
		}
		return true
	})
	s.keyBorrowerCounts.Scan(func(w WorkerID, n int) bool {
		if counts[w] != n {
			c.addProblem("indexes: worker %s has children with keys %d/%d (true/indexed)", w, counts[w], n)
		}
		return true
	})
	if len(lenders) != s.lenders.Len() || len(counts) != s.keyBorrowerCounts.Len() {
		c.addProblem("indexes: lenders %d/%d, workers of children with keys %d/%d (true/indexed)",
			len(lenders), s.lenders.Len(), len(counts), s.keyBorrowerCounts.Len())
	}
}
