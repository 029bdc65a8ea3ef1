package scheduler

import (
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxDecideSteps limits the steps of each part of a call of Decide: assigning task runs that wait for their pinned
// worker, choosing which other task runs to examine, displacing keys, assigning those task runs, assigning the remaining calls,
// and lending slots. Each part takes a few milliseconds at most. Without the limit, clients could delay every log entry with
// many labels, because the next entry has to wait for Decide.
const maxDecideSteps = 100_000

// taskRunCost is the number of steps that the scheduler counts for reading a task run and the labels that it asks for.
const taskRunCost = 50

// workerCheckCost is the number of steps for checking whether one worker can take a key.
const workerCheckCost = 10

// budget counts the steps of a call of Decide. One step is about the cost of reading one label or one record.
type budget struct {
	remainingSteps int
	// incomplete is true if the call of Decide has skipped task runs that may still find a worker.
	incomplete bool
}

func (b *budget) spend(steps int) { b.remainingSteps -= steps }

// isExhausted reports whether no steps are left. Then the remaining task runs are skipped, so isExhausted also sets
// incomplete.
func (b *budget) isExhausted() bool {
	b.incomplete = b.incomplete || b.remainingSteps <= 0
	return b.remainingSteps <= 0
}

// searchCost estimates the steps for finding a worker for the task run. It assumes that the least loaded worker of each
// group of equal workers is suitable. leastLoadedWorker adds the cost of any further workers. willPin is true if the
// assignment will pin the run. The search is then more expensive, because it first looks for a worker for the whole
// run.
func (d *decider) searchCost(t *state.TaskRun, willPin bool) int {
	if need := d.needOf(t); need != nil { // its search examines each worker, and for an amount also their keys
		workers := d.view.UsageOf(t.Tenant).Workers
		if need.Amount == 0 {
			return taskRunCost + workerCheckCost*workers
		}
		return taskRunCost*(1+workers) + d.view.CountKeysOf(t.Tenant, need.ID.Space())
	}
	each := 1 + len(d.view.Wishes(t))
	if d.hasRanking(t) { // the search counts its own steps
		run := d.view.MustRun(t.Run)
		return taskRunCost + each + len(run.Tasks)
	}
	open := d.candidatesForTask(t)
	cost := taskRunCost + each*len(open.profiles)
	if v, ok := d.view.Version(t.Version); ok && willPin && v.Sticky != definition.StrategyNone && len(open.profiles) > 0 {
		run := d.view.MustRun(t.Run)
		cost = 2*cost + open.examinedProfiles + len(run.Tasks)
		all := d.candidatesForRun(run, t)
		if v.Sticky == definition.StrategySoft && len(all.profiles) < len(open.profiles) {
			cost *= 2 // the workers that can run the whole run are searched first, and then all others
		}
	}
	return cost
}

// needOf returns the record of the key of a task run, or nil.
func (d *decider) needOf(t *state.TaskRun) *state.KeyNeed {
	if d.view.CountKeyNeeds() == 0 || !d.view.MustRun(t.Run).UsesKey() {
		return nil
	}
	return d.view.KeyNeed(d.view.MustRun(t.Run).Sticky.ID)
}

// nextPosition returns the position at which the next call of Decide continues in one of the two lists of a
// [state.Cursor]. This call began at from and stopped at to. reachedEnd is true if it reached the end of the list.
func (d *decider) nextPosition(from, to state.CursorPosition, reachedEnd bool) state.CursorPosition {
	whole := from.AtStart() && reachedEnd
	mayHaveHelpedUnread := d.addedCommands > 0 && !whole // an assignment can help task runs that this call has not read
	changed := d.incomplete || d.reachedMaxAssignments() || mayHaveHelpedUnread
	switch {
	case from.Done && changed:
		return state.CursorPosition{}
	case from.Done, whole && !changed:
		return state.CursorPosition{Done: true}
	case changed:
		to.RemainingRounds = 2
	default:
		to.RemainingRounds = max(1, from.RemainingRounds)
	}
	if reachedEnd {
		to.RemainingRounds--
		to.Done = to.RemainingRounds == 0
	}
	return to
}
