package state

import (
	"cmp"
	"iter"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Pause is the pause of a workflow. Until it ends, queued task runs of the workflow are not assigned to workers.
type Pause struct {
	Since Instant
	Wall  int64
	// Expires is true if task runs are cancelled during the pause once they have been queued for longer than TTL. Time
	// in the queue before the pause counts too.
	Expires bool
	TTL     time.Duration
	// DropCrons and DropScheduled keep schedules from starting runs during the pause.
	DropCrons, DropScheduled bool
}

// Fields implements codec.Object.
func (p *Pause) Fields(c *codec.Codec) {
	codec.Num(c, 1, &p.Since)
	codec.Num(c, 2, &p.Wall)
	codec.Flag(c, 3, &p.Expires)
	codec.Num(c, 4, &p.TTL)
	codec.Flag(c, 5, &p.DropCrons)
	codec.Flag(c, 6, &p.DropScheduled)
}

// Until returns the time at which the pause cancels a task run that was queued at the given time. It returns 0 if the
// pause cancels no task runs.
func (p *Pause) Until(queued Instant) Instant {
	if !p.Expires {
		return 0
	}
	return max(1, queued.Add(p.TTL))
}

// Drops reports whether a schedule starts no runs during the pause.
func (p *Pause) Drops(x *Schedule) bool {
	if p == nil {
		return false
	}
	if x.Cron != "" {
		return p.DropCrons
	}
	return p.DropScheduled
}

// PauseOf returns the pause of the workflow that a task run belongs to, or nil if the workflow is not paused. A pause
// doesn't apply to free runs, because a drain would end without them, unless it has paused them before level 8.
//
//go:noinline
func (v View) PauseOf(t *TaskRun) *Pause {
	if tablesOf(v).pausedWorkflows == 0 {
		return nil
	}
	if r, ok := v.Run(t.Run); ok && v.IgnoresPause(r, t) {
		return nil
	}
	if version, ok := v.Version(t.Version); ok {
		if w, ok := v.WorkflowByID(version.Workflow); ok {
			return w.Pause
		}
	}
	return nil
}

// IgnoresPause reports whether the task run t of the run r goes on while its workflow is paused. Besides free runs, that applies
// to a call that may have saved its result in a store of the user, and hasn't reported it. It would block its key, because no
// other call may pass it: the store remembers only the latest call.
func (v View) IgnoresPause(r *Run, t *TaskRun) bool {
	hasUnknownOutcome := !t.Commits && (t.Requeues > 0 || t.Cause == cause.ExecutionTimeout)
	mustKeepTurn := hasUnknownOutcome && v.Has(feature.YieldedTurns) && r.UsesKey() && v.MustVersion(r.Version).IsMethod() && !v.IsSharedCall(r)
	return !t.Paused && (v.IsGuarded(r) || mustKeepTurn)
}

// WantsWorker reports whether the task run is queued, and neither a pause nor its key holds it back. It may still have to
// wait for a limit before it can get a worker.
func (t *TaskRun) WantsWorker() bool { return t.Status == Queued && !t.Paused && !t.WaitsForKey }

// FailsIn returns the time until a queued task run exceeds its schedule timeout, or 0 if it has none.
func (t *TaskRun) FailsIn(now Instant) time.Duration {
	if t.ScheduleBy == 0 {
		return 0
	}
	return t.ScheduleBy.Sub(now)
}

// pausedKey orders the task runs that wait for the end of a pause: by workflow, then oldest run first.
type pausedKey struct {
	workflow WorkflowID
	seq      Seq
	task     TaskRunID
}

func lessPaused(a, b pausedKey) bool {
	return cmp.Or(cmp.Compare(a.workflow, b.workflow), cmp.Compare(a.seq, b.seq), cmp.Compare(a.task, b.task)) < 0
}

func (v View) pausedKeyOf(t *TaskRun) pausedKey {
	k := pausedKey{seq: t.QueueSeq, task: t.ID}
	if version, ok := v.Version(t.Version); ok {
		k.workflow = version.Workflow
	}
	return k
}

// Paused iterates over the task runs that wait for the end of a workflow's pause, oldest run first. The state must not
// change during the iteration.
func (v View) Paused(w WorkflowID) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachPaused(w, yield) }
}

func (v View) eachPaused(w WorkflowID, yield func(*TaskRun) bool) {
	tablesOf(v).pausedTasks.Ascend(pausedKey{workflow: w}, func(k pausedKey) bool {
		if k.workflow != w {
			return false
		}
		t, ok := tablesOf(v).tasks().Get(k.task)
		return !ok || yield(t)
	})
}

// CountPaused returns how many task runs wait for the end of a workflow's pause.
//
//go:noinline
func (v View) CountPaused(w WorkflowID) int {
	return tablesOf(v).pausedTasks.Rank(pausedKey{workflow: w + "\x00"}) - tablesOf(v).pausedTasks.Rank(pausedKey{workflow: w})
}

// PausedSummary contains the number of task runs that wait for the end of a workflow's pause, and the first few of
// them.
type PausedSummary struct {
	Workflow *Workflow
	Count    int
	First    []*TaskRun
}

// PausedSummaries returns a [PausedSummary] for each workflow with task runs that wait for the end of its pause. The
// field First contains up to maxFirst of these task runs.
func (v View) PausedSummaries(maxFirst int) (out []PausedSummary) {
	k, ok := tablesOf(v).pausedTasks.Min()
	for ; ok; k, ok = tablesOf(v).pausedTasks.First(pausedKey{workflow: k.workflow + "\x00"}) {
		w, _ := tablesOf(v).workflows.Get(k.workflow)
		l := PausedSummary{Workflow: w, Count: v.CountPaused(k.workflow)}
		for t := range v.Paused(k.workflow) {
			if len(l.First) == maxFirst {
				break
			}
			l.First = append(l.First, t)
		}
		out = append(out, l)
	}
	return out
}

// eachPausedHardTask visits the paused task runs of a workflow to which its on_lost policy applies: their runs are
// pinned HARD and have no policy of their own.
func (v View) eachPausedHardTask(w WorkflowID, yield func(*TaskRun) bool) {
	v.eachPaused(w, func(t *TaskRun) bool {
		r, _ := v.Run(t.Run)
		k, ok := v.parkedTaskKeyOf(t)
		return !ok || k.list != parkHard || r.OnLost != definition.OnLostUnset || yield(t)
	})
}

// RetireWorkflow deletes a workflow that still has runs in memory. It can no longer be found, and events no longer
// start runs of it. Its runs keep their versions, limits and policies. [State.DeleteWorkflow] removes the rest.
func (s *State) RetireWorkflow(w *Workflow) {
	latest, ok := s.Version(w.Latest)
	if ok {
		s.unindexLatestVersion(w, latest)
	}
	n := *w
	n.Retired = true
	s.replaceWorkflow(&n)
	s.unindexName(w)
	if ok {
		s.indexIdleVersion(latest)
	}
}

// RetiredWorkflow returns a workflow that was deleted while it had runs in memory.
//
//go:noinline
func (v View) RetiredWorkflow(id WorkflowID) (*Workflow, bool) {
	w, ok := tablesOf(v).workflows.Get(id)
	return w, ok && w.Retired
}

// WorkflowEvenIfDeleted returns a workflow by its ID, even if it was deleted. It is for the timers that continue a
// pause, because runs of a deleted workflow can still be paused.
//
//go:noinline
func (v View) WorkflowEvenIfDeleted(id WorkflowID) (*Workflow, bool) {
	return tablesOf(v).workflows.Get(id)
}

// replaceWorkflow stores a workflow, and updates its timer and the number of paused workflows.
func (s *State) replaceWorkflow(w *Workflow) (old *Workflow, had bool) {
	if old, had = tablesOf(s.View).workflows.Set(w.ID, w); had {
		s.updatePauseIndexes(old, -1)
	}
	s.updatePauseIndexes(w, 1)
	return old, had
}

func (s *State) updatePauseIndexes(w *Workflow, by int) {
	if w.Pause != nil {
		tablesOf(s.View).pausedWorkflows += by
	}
	if by > 0 {
		s.setTimer(WorkflowTimer, w.SweepAt, string(w.ID))
	} else {
		s.stopTimer(WorkflowTimer, w.SweepAt, string(w.ID))
	}
}

// checkWorkflows checks the timers of workflows, and the task runs that wait for the end of a pause.
func (c *checker) checkWorkflows() {
	s, pauses, paused := tablesOf(c.v), 0, 0
	s.workflows.Scan(func(id WorkflowID, w *Workflow) bool {
		if w.Pause != nil {
			pauses++
		}
		if w.SweepAt != 0 {
			c.timers++
			if _, ok := s.timers.Get(Timer{WorkflowTimer, w.SweepAt, string(id)}); !ok {
				c.addProblem("indexes: workflow %s is not in \"timers\"", id)
			}
		}
		return true
	})
	s.tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		if t.Status == Queued && t.Paused {
			paused++
			checkTaskIndexed(c, t, "pausedTasks", s.pausedTasks, c.v.pausedKeyOf(t))
		}
		return true
	})
	if pauses != s.pausedWorkflows || paused != s.pausedTasks.Len() {
		c.addProblem("indexes: paused workflows %d/%d, paused task runs %d/%d (true/indexed)", pauses, s.pausedWorkflows, paused, s.pausedTasks.Len())
	}
}
