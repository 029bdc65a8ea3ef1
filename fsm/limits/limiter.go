package limits

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Host is the rest of the state machine. The methods that queue or end task runs call the limiter again, so the limiter
// must read claims and task runs again after such a call.
type Host interface {
	// StartRootTasks starts the task runs of r that have no parents.
	StartRootTasks(r *state.Run)
	// Enqueue queues a copy of a blocked task run.
	Enqueue(t *state.TaskRun)
	// Block stores t as blocked. t must be a copy that the caller owns.
	Block(t *state.TaskRun)
	// EndTaskRuns ends the unfinished task runs in tasks with the status Cancelled or Failed.
	EndTaskRuns(tasks []*state.TaskRun, status state.Status, end cause.End, why cause.Reason)
	// RequestEvaluation asks the leader to evaluate an expression. The result arrives in [Limiter.KeyEvaluated].
	RequestEvaluation(question *state.Case)
	// NextDeadline returns the time at which a queued task run needs its timer.
	NextDeadline(t *state.TaskRun) state.Instant
	// CanAccept reports whether a worker can accept a task run now. It ignores the pin of the run.
	CanAccept(w *state.Worker, t *state.TaskRun) bool
}

// Limiter applies the rules of limits to a state. Between commands, it has no data outside of this state.
type Limiter struct {
	st   *state.State
	host Host
	// newRuns contains the runs that the current command has created together with the values of their keys, the oldest
	// first. StartNextRun removes them.
	newRuns []newRun
}

// newRun is a run with the values of the expressions of its workflow's limits.
type newRun struct {
	id     state.RunID
	values []string
}

// NewLimiter returns a limiter that changes the state s.
func NewLimiter(s *state.State, host Host) Limiter { return Limiter{st: s, host: host} }

// RunCreated creates the claim of a new run whose workflow has limits. The caller must leave the task runs blocked: the
// limiter starts them when it has the keys. verdict is nil, or contains the values of the limits' expressions from the
// node that received the trigger.
func (l *Limiter) RunCreated(r *state.Run, v *state.Version, verdict *limpetv1.Verdict) {
	l.createClaim(r, nil, v.Limits, r.Seq, l.usableValues(v, verdict))
}

// RunReplayed gives a replayed run a new claim if its end has deleted the old one. The run then counts as the newest.
// r must be the run before the replay, because a reopened run without a stored claim seems to have an implied one.
// If needsKeys is true, the caller must leave the task runs blocked: the limiter starts them when it has the keys.
func (l *Limiter) RunReplayed(r *state.Run, v *state.Version) (needsKeys bool) {
	c, ok := l.st.ClaimOfRun(r)
	if len(v.Limits) > 0 && (!ok || c.Stage == limitstate.NeedsKeys) {
		l.createClaim(r, nil, v.Limits, l.st.NextRunSeq(), nil)
		c, ok = l.st.Claim(limitstate.RunClaim(r.ID))
	}
	return ok && c.Stage == limitstate.NeedsKeys
}

// RequestPlaces requests the places and units that a task run and its run need, before the task run is queued. It
// returns false if the task run must not be queued now, because a limit has cancelled it or its keys must be evaluated
// first. If the workflow is paused, the task run only takes places at limits that cancel runs. t must be a copy that
// the caller owns.
func (l *Limiter) RequestPlaces(t *state.TaskRun, def *definition.Task, paused bool) bool {
	s := l.st
	r := s.MustRun(t.Run)
	c, hasClaim := s.ClaimOfTaskRun(t)
	if len(def.Limits) > 0 && !hasClaim && !hasExpression(def.Limits) {
		l.createClaim(r, t, def.Limits, r.Seq, nil)
		c, hasClaim = s.ClaimOfTaskRun(t)
	}
	if len(def.Limits) > 0 && (!hasClaim || c.Stage == limitstate.NeedsKeys) {
		l.host.Block(t)
		if !hasClaim {
			l.createClaim(r, t, def.Limits, r.Seq, nil)
		}
		return false
	}
	if runClaim, ok := s.Claim(limitstate.RunClaim(t.Run)); ok && runClaim.Stage == limitstate.Idle && !paused {
		l.advance(runClaim, true)
	}
	if hasClaim && (c.Stage == limitstate.Idle || l.isPinnedWorkerAway(c)) {
		return l.requestAgain(c, !paused)
	}
	return true
}

// TaskQueued sets the fields WaitsForLimit and Batch of a task run that the caller is about to store as queued.
func (l *Limiter) TaskQueued(t *state.TaskRun, def *definition.Task) {
	t.WaitsForLimit = def.Limited() && l.st.BlockingClaim(t) != nil
	t.Batch = l.newBatchMember(t, def)
}

// TakePlaces takes all places and units for a task run that is being assigned to a worker, and all places for its run.
// If a limit has no room, it takes nothing and returns a refusal.
func (l *Limiter) TakePlaces(t *state.TaskRun) *refusal.Refusal {
	s := l.st
	ofRun, _ := s.Claim(limitstate.RunClaim(t.Run))
	ofTask, _ := s.ClaimOfTaskRun(t)
	claims := [...]*limitstate.Claim{ofRun, ofTask}
	for _, c := range claims {
		if c == nil || c.Stage == limitstate.Holding {
			continue
		}
		for _, k := range c.NextKeys() {
			if c.Stage != limitstate.Admitted || !s.HasCapacity(k) {
				return refusal.New(refusal.Stale, "task_run_id", string(t.ID), cause.Because(cause.NoPlace, clip(limitstate.KeyValue(k.Key))))
			}
		}
	}
	for _, c := range claims {
		if c != nil && c.Stage != limitstate.Holding {
			l.hold(*c)
		}
	}
	return nil
}

// TaskRetried is called when an attempt has ended after its start, and another attempt follows. The next attempt needs
// new units. If it is delayed, the task run releases its places until it is queued again.
func (l *Limiter) TaskRetried(t *state.TaskRun, delayed bool) {
	c, ok := l.st.ClaimOfTaskRun(t)
	if !ok {
		return
	}
	if c.UnitsTakenAt != 0 {
		spent := *c
		spent.UnitsTakenAt = 0
		c = l.makeIdle(&spent)
	}
	if delayed {
		l.makeIdle(c)
	}
}

// TaskEvicted is called when a durable task leaves its worker. Its next attempt continues the work, so it needs no new
// units.
func (l *Limiter) TaskEvicted(t *state.TaskRun) {
	if c, ok := l.st.ClaimOfTaskRun(t); ok && c.UnitsTakenAt != 0 {
		evicted := *c
		evicted.UnitsTakenAt = limitstate.UnitsUsed
		l.st.SetClaim(&evicted)
	}
}

// TaskPaused releases the places of a task run that has left the queue because its workflow is paused. A task run that
// waits at a limit that cancels queued runs keeps waiting. Otherwise it would count as the newest after the pause, and
// the limit could cancel it.
func (l *Limiter) TaskPaused(t *state.TaskRun) {
	c, ok := l.st.ClaimOfTaskRun(t)
	if ok && c.Stage > limitstate.Idle && (c.Stage != limitstate.Waiting || !isAtCancellingLimit(c)) {
		l.makeIdle(c)
	}
}

// RunPaused ends the wait of a run for places. Call it after [Limiter.TaskPaused] for the queued task runs.
func (l *Limiter) RunPaused(id state.RunID) { l.withdrawRunClaim(id, 0) }

// TurnYielded releases the place of a call between two attempts. The call requests it again when it is queued.
func (l *Limiter) TurnYielded(r *state.Run) {
	if c, ok := l.st.ClaimOfRun(r); ok && c.Stage == limitstate.Holding {
		l.makeIdle(c)
	}
}

// TaskEnded releases the places of a task run that has ended, or that a replay has reset. If the worker never started
// the attempt, the task run also returns its units.
func (l *Limiter) TaskEnded(t *state.TaskRun, started bool) {
	if c, ok := l.st.ClaimOfTaskRun(t); ok {
		l.st.DeleteClaim(c.ID())
		if c.UnitsTakenAt != 0 && !started {
			l.returnUnits(c)
		}
	}
	l.withdrawRunClaim(t.Run, t.Index)
}

// RunEnded releases the places of a run after its last task run has ended.
func (l *Limiter) RunEnded(id state.RunID) { l.st.DeleteClaim(limitstate.RunClaim(id)) }

// RunUnpinned lets a run that has just lost its pin request its places at once, and not with the next changes.
func (l *Limiter) RunUnpinned(id state.RunID) { l.handlePinChange(limitstate.RunClaim(id)) }

// HandleNextChange handles one change that the state has noted, for example a free place: it admits waiting claims, or
// chooses the leaders of batch queues. This can cause further changes. It returns false if no change was left. Each
// command and timer must end with calls of HandleNextChange until it returns false.
func (l *Limiter) HandleNextChange() bool {
	s := l.st
	change, ok := s.NextChange()
	if !ok {
		return false
	}
	switch mark, id := change[:1], change[1:]; mark {
	case state.MarkBatch:
		l.chooseBatchLeader(limitstate.ParseBatchQueue(id))
	case state.MarkGroup:
		l.chooseBatchLeaders(s.BatchQueuesOf(id))
	case state.MarkBatchWorker:
		l.chooseBatchLeaders(s.BatchQueuesFor(id))
	case state.MarkWorker:
		for _, c := range s.HardClaimsOf(id) {
			l.handlePinChange(c.ID())
		}
	case state.MarkClaim:
		l.handlePinChange(limitstate.ClaimID(id))
	default: // the change is the key of a limit
		l.admitWaitingClaims(change)
	}
	return true
}

// StartNextRun requests places for the oldest run that the current command has created with the values of its keys,
// and starts its task runs. It returns false if no such run was left. The caller must handle all changes before each
// call, so that older runs get free places first.
func (l *Limiter) StartNextRun() bool {
	s := l.st
	for len(l.newRuns) > 0 {
		next := l.newRuns[0]
		l.newRuns = l.newRuns[1:]
		c, ok := s.Claim(limitstate.RunClaim(next.id))
		if !ok || c.Stage != limitstate.NeedsKeys {
			continue // a limit has cancelled this run because of an earlier run in the list
		}
		r := s.MustRun(next.id)
		v := s.MustVersion(r.Version)
		claim := *c
		claim.Keys = slices.Clone(c.Keys)
		for i := range claim.Keys {
			claim.Keys[i] = r.ConcurrencyKey("", &v.Limits[i], next.values[i])
		}
		l.startWithKeys(r, &claim)
		return true
	}
	l.newRuns = nil
	return false
}
