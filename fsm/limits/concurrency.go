package limits

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file moves claims through the stages in the package's diagram, and applies the strategies of concurrency limits.
// Stored claims must not be changed, so functions that change a claim accept it by value or copy it.

// advance takes the places of a claim in the order of its keys, until it must wait for a place or for a worker. queued
// means that a task run of the claim is ready for a worker. Without such a task run, the claim waits only at limits
// that cancel runs. advance returns false if a limit has cancelled the run or task run.
func (l *Limiter) advance(c *limitstate.Claim, queued bool) bool {
	s, claim := l.st, *c
	for ; int(claim.Taken) < claim.CountNeeded(); claim.Taken++ {
		k := claim.Keys[claim.Taken]
		switch k.Strategy {
		case definition.CancelInProgress:
			if !l.displaceOldestHolders(claim, k.Key) {
				return false
			}
		case definition.CancelNewest:
			if l.isFull(k.Key) && !claim.Readmitted {
				l.cancelNewcomer(claim, k.Key)
				return false
			}
		case definition.CancelQueuedExceptOldest, definition.CancelQueuedExceptNewest:
			waiters := slices.DeleteFunc(s.WaitingAt(k.Key), func(other *limitstate.Claim) bool { return other.ID() == claim.ID() })
			if l.isFull(k.Key) || len(waiters) > 0 {
				return l.competeWithWaiters(claim, k, waiters)
			}
		case definition.GroupRoundRobin, definition.RateLimitUnits, definition.BatchGroupKey: // BatchGroupKey is listed only for the linter, because SortKeys has removed it from the keys
			if queued {
				l.joinQueue(claim)
			} else {
				l.setStage(claim, limitstate.Idle)
			}
			return true
		}
	}
	l.setStage(claim, limitstate.Holding)
	return true
}

func (l *Limiter) setStage(c limitstate.Claim, stage limitstate.Stage) {
	c.Stage = stage
	l.st.SetClaim(&c)
}

// isFull reports whether all places that a concurrency limit declares for a key are taken.
func (l *Limiter) isFull(key string) bool { return l.st.CountsAt(key).Holding >= l.st.DeclaredMax(key) }

// isAtCancellingLimit reports whether the next place that a claim needs belongs to a limit that cancels runs.
func isAtCancellingLimit(c *limitstate.Claim) bool { return c.NextKeys()[0].TakenWithoutWorker() }

// isPinnedWorkerAway reports whether the run of a claim is pinned HARD to a worker that accepts no tasks now.
func (l *Limiter) isPinnedWorkerAway(c *limitstate.Claim) bool {
	if !c.Hard {
		return false
	}
	w, ok := l.st.Worker(c.Worker)
	return !ok || !w.AcceptsHardPins()
}

// joinQueue lets a claim wait for its next places. If there is room and no other claim waits, it is admitted at once.
func (l *Limiter) joinQueue(c limitstate.Claim) {
	s := l.st
	full := s.FirstFullKey(&c)
	c.Stage, c.FullKey = limitstate.Waiting, int32(max(0, full))
	switch {
	case isAtCancellingLimit(&c): // advance has already found that there is no free place, or that others come first
	case l.isPinnedWorkerAway(&c):
		c.Stage = limitstate.WorkerAway
	case full < 0 && !s.MustQueue(&c):
		c.Stage = limitstate.Admitted
	}
	s.SetClaim(&c)
}

// displaceOldestHolders gives a claim a place at key, even if the limit is full. Then it cancels the oldest holders
// until the limit is no longer exceeded. It returns false if the claim itself is cancelled.
func (l *Limiter) displaceOldestHolders(c limitstate.Claim, key string) bool {
	s := l.st
	c.Taken++
	s.SetClaim(&c)
	for s.CountsAt(key).Holding > s.DeclaredMax(key) {
		oldest, winner := s.OldestHolder(key, ""), c.Run
		if oldest.ID() == c.ID() { // the new claim is itself the oldest, so a newer run keeps its place
			winner = s.OldestHolder(key, c.ID()).Run
		}
		l.cancel(oldest, cause.DisplacedByLimit, winner, key)
	}
	_, survived := s.Claim(c.ID()) // a child run can be cancelled together with its parent
	return survived
}

// competeWithWaiters applies a limit that lets only the oldest or only the newest claim wait. It either cancels c and
// returns false, or queues c and cancels the waiters. A claim that has had a place before neither cancels the waiters
// nor is cancelled.
func (l *Limiter) competeWithWaiters(c limitstate.Claim, k limitstate.Key, waiters []*limitstate.Claim) bool {
	if c.Readmitted {
		l.joinQueue(c)
		return true
	}
	wins := func(waiter *limitstate.Claim) bool {
		return k.Strategy == definition.CancelQueuedExceptOldest || waiter.Seq > c.Seq
	}
	if slices.ContainsFunc(waiters, wins) {
		l.cancelNewcomer(c, k.Key)
		return false
	}
	l.joinQueue(c)
	for _, waiter := range waiters {
		l.cancel(waiter, cause.DisplacedByLimit, c.Run, k.Key)
	}
	_, survived := l.st.Claim(c.ID()) // a child run can be cancelled together with its parent
	return survived
}

// cancelNewcomer cancels the run or task run of a claim that has just arrived at a limit without room for it.
func (l *Limiter) cancelNewcomer(c limitstate.Claim, key string) {
	l.st.SetClaim(&c)
	var winner state.RunID
	if holder := l.st.OldestHolder(key, c.ID()); holder != nil {
		winner = holder.Run
	}
	l.cancel(&c, cause.LimitReached, winner, key)
}

// cancel cancels the task runs of a claim, because the run winner has the place at key instead.
func (l *Limiter) cancel(c *limitstate.Claim, end cause.End, winner state.RunID, key string) {
	l.host.EndTaskRuns(l.taskRunsToEnd(c, true), state.Cancelled, end, end.Because(string(winner), clip(limitstate.KeyValue(key))))
	l.st.DeleteClaim(c.ID()) // needed if the run had already ended; otherwise, its end has deleted the claim
}

// fail fails the task runs of a claim. If the claim belongs to a run, the on-failure task of the run still runs.
func (l *Limiter) fail(c *limitstate.Claim, end cause.End, why cause.Reason) {
	tasks := l.taskRunsToEnd(c, false)
	l.st.DeleteClaim(c.ID()) // otherwise, the limit could block the on-failure task
	l.updateWaitsForLimit(c)
	l.host.EndTaskRuns(tasks, state.Failed, end, why)
}

// taskRunsToEnd returns the task run of a claim, or the task runs of the run if the claim belongs to a run. The latter
// include the on-failure task only if withOnFailure is true.
func (l *Limiter) taskRunsToEnd(c *limitstate.Claim, withOnFailure bool) (tasks []*state.TaskRun) {
	s := l.st
	r := s.MustRun(c.Run)
	v := s.MustVersion(r.Version)
	for i, id := range r.Tasks {
		endsWithRun := c.Task == "" && (withOnFailure || i != v.OnFailure)
		if t, ok := s.TaskRun(id); ok && (c.Task == id || endsWithRun) {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// admitWaitingClaims admits the claims that wait at key while the limit has room for them. Admitted claims for which it
// no longer has room wait again.
func (l *Limiter) admitWaitingClaims(key string) {
	s, isRate := l.st, limitstate.IsRateKey(key)
	if !s.MayHaveRequestsAt(key) {
		return
	}
	if !isRate {
		for _, queueKey := range s.QueuesAt(key) {
			l.admitWaitingClaims(queueKey)
		}
	}
	for {
		var excess *limitstate.Claim
		if isRate {
			excess = s.AdmittedWithoutUnits(key)
		} else if s.CountsAt(key).Holding >= s.MaxHolders(key) {
			if excess = s.AdmittedAt(key); excess == nil {
				return
			}
		}
		if excess != nil {
			l.setStage(*excess, limitstate.Waiting)
			l.updateWaitsForLimit(excess)
			continue
		}
		next := s.NextToAdmit(key)
		if next == nil {
			return
		}
		l.admit(*next)
	}
}

// admit ends the wait of a claim, so that its task runs can get workers. If another of its keys is full, the claim
// waits there instead. At a limit that cancels queued runs, it takes the place at once.
func (l *Limiter) admit(c limitstate.Claim) {
	if full := l.st.FirstFullKey(&c); full >= 0 {
		c.FullKey = int32(full)
		l.st.SetClaim(&c)
		return
	}
	if isAtCancellingLimit(&c) {
		c.Taken++
		if !l.advance(&c, l.hasQueuedTask(&c)) {
			return
		}
	} else {
		c.Stage = limitstate.Admitted
		l.st.SetClaim(&c)
	}
	l.updateWaitsForLimit(&c)
}

// hold takes the remaining places and the units of an admitted claim.
func (l *Limiter) hold(c limitstate.Claim) {
	c.Borrows = slices.ContainsFunc(c.NextKeys(), func(k limitstate.Key) bool { return limitstate.ClaimAbove(k.Key) != "" && l.isFull(k.Key) })
	l.takeUnits(&c)
	c.Stage, c.Taken = limitstate.Holding, int32(c.CountNeeded())
	l.st.SetClaim(&c)
}

// makeIdle releases the places of a task run that can't start for some time, and returns the stored claim. The claim
// keeps its places at limits that cancel runs, because these limits compare new runs with the holders.
func (l *Limiter) makeIdle(c *limitstate.Claim) *limitstate.Claim {
	idle := c.Keep(limitstate.KeepForPause)
	idle.Stage = limitstate.Idle
	l.st.SetClaim(idle)
	return idle
}

// withdrawRunClaim ends the wait of a run for places if none of its task runs is queued for a worker. A wait at a limit
// that cancels queued runs continues. The search for a queued task run begins at the index from.
func (l *Limiter) withdrawRunClaim(id state.RunID, from int) {
	c, ok := l.st.Claim(limitstate.RunClaim(id))
	if ok && c.Stage > limitstate.Idle && c.Stage != limitstate.Holding && !l.hasQueuedTaskFrom(c, from) && !isAtCancellingLimit(c) {
		l.setStage(*c, limitstate.Idle)
	}
}

// requestAgain releases the places of a claim, except at limits that cancel runs, and requests them again. queued and
// the result have the same meaning as for advance. A task run requests no places while its run waits for a place,
// because it couldn't start.
func (l *Limiter) requestAgain(c *limitstate.Claim, queued bool) bool {
	c = c.Keep(limitstate.KeepForPause)
	if c.Task == "" || !l.isRunBlocked(c.Run) {
		return l.advance(c, queued)
	}
	idle := c.Keep(limitstate.KeepForRun)
	idle.Readmitted = c.Readmitted || idle.Taken < c.Taken
	idle.Stage = limitstate.Idle
	l.st.SetClaim(idle)
	return true
}

// isRunBlocked reports whether the claim of a run keeps its task runs from getting workers.
func (l *Limiter) isRunBlocked(id state.RunID) bool {
	c, ok := l.st.Claim(limitstate.RunClaim(id))
	return ok && c.Stage <= limitstate.Waiting
}

// handlePinChange requests the places of a claim again, after the pin of its run has changed, or after the pinned
// worker has begun or stopped accepting tasks. A holder keeps its places, unless it is a task run whose worker is away.
func (l *Limiter) handlePinChange(id limitstate.ClaimID) {
	c, ok := l.st.Claim(id)
	if !ok || c.Stage <= limitstate.Idle {
		return
	}
	keepsPlaces := c.Stage == limitstate.Holding && (c.Task == "" || !l.isPinnedWorkerAway(c))
	if !keepsPlaces && l.hasQueuedTask(c) && l.requestAgain(c, true) {
		l.updateWaitsForLimit(c)
	}
}

// updateWaitsForLimit updates the field WaitsForLimit of the queued task runs of a claim, after the claim has changed. It
// reads only the IDs in c, so c may be outdated.
func (l *Limiter) updateWaitsForLimit(c *limitstate.Claim) {
	s := l.st
	runBlocked := l.isRunBlocked(c.Run)
	for _, id := range l.taskRunIDs(c) {
		t, ok := s.TaskRun(id)
		if !ok || !t.WantsWorker() {
			continue
		}
		// A task run requests no places while its run waits for a place. So when the run begins or stops waiting, the
		// requests of its task runs must end or begin.
		if own, ok := s.ClaimOfTaskRun(t); ok && c.Task == "" && runBlocked != (own.Stage == limitstate.Idle) && !l.requestAgain(own, true) {
			continue // a limit has cancelled the task run
		}
		t = s.MustTaskRun(id)
		if waits := s.BlockingClaim(t) != nil; waits != t.WaitsForLimit {
			task := *t
			task.WaitsForLimit, task.Overflow = waits, false
			task.Batch = l.newBatchMember(t, s.Task(t)) // the wait for a batch begins when the limits allow the task run to start
			task.Deadline = l.host.NextDeadline(&task)
			s.SetTaskRun(&task)
		}
	}
}

// hasQueuedTask reports whether any task run of a claim is queued for a worker.
func (l *Limiter) hasQueuedTask(c *limitstate.Claim) bool { return l.hasQueuedTaskFrom(c, 0) }

// hasQueuedTaskFrom is like hasQueuedTask, but looks at the task runs from an index on first. A cancellation ends the
// task runs in their order, so a search from the beginning would visit all ended ones again for each of them.
func (l *Limiter) hasQueuedTaskFrom(c *limitstate.Claim, from int) bool {
	isQueued := func(id state.TaskRunID) bool {
		t, ok := l.st.TaskRun(id)
		return ok && t.WantsWorker()
	}
	ids := l.taskRunIDs(c)
	from = min(from, len(ids))
	return slices.ContainsFunc(ids[from:], isQueued) || slices.ContainsFunc(ids[:from], isQueued)
}

// taskRunIDs returns the task run of a claim, or all task runs of the run if the claim belongs to a run.
func (l *Limiter) taskRunIDs(c *limitstate.Claim) []state.TaskRunID {
	if c.Task != "" {
		return []state.TaskRunID{c.Task}
	}
	r := l.st.MustRun(c.Run)
	return r.Tasks
}
