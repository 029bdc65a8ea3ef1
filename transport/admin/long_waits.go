package admin

import (
	"cmp"
	"maps"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
)

// This file finds the classes and workflows whose work has waited for long, and the reason. The problems contain only the code of
// the reason, because its arguments can name the keys and workers of other tenants.

// The waits from which work is a problem. They are well below the default schedule timeout of five minutes, at which queued work
// fails, and no longer than the waits of the alerts, which send operators to `limpet check`. See also isExpectedWait.
const (
	minTimerLateness = 30 * time.Second
	minCallWait      = time.Minute
	minTaskWait      = 2 * time.Minute
)

// maxQueueReads limits the queued task runs that one search reads. It reads at least the first of each queue.
const maxQueueReads = 40_000

// waitingWork identifies the timers or the calls of a class, or the task runs of a workflow.
type waitingWork struct {
	tenant  state.TenantID
	name    string
	problem string
}

// findLongWaits returns up to one more than maxProblems problems, the longest wait first. It leaves out the timers of a class
// without a worker, which has a problem of its own.
func findLongWaits(keys state.KeyReader) (out []*limpetv1.WorkflowProblem, _ error) {
	v := keys.View
	oldest, waits := map[waitingWork]*state.TaskRun{}, map[waitingWork]time.Duration{}
	for _, t := range firstQueuedTasks(v) {
		work := workOf(v, t)
		if other := oldest[work]; (other == nil || t.QueuedWall < other.QueuedWall) && !isExpectedWait(v, t) {
			oldest[work] = t
		}
	}
	for work, t := range oldest {
		wait := time.Duration(v.Wall() - t.QueuedWall)
		if work.problem == limpetv1.ProblemCallsWait && wait >= minCallWait || work.problem == limpetv1.ProblemTasksWait && wait >= minTaskWait {
			waits[work] = wait
		}
	}
	due, err := classstats.FindDueTimers(keys, "")
	for _, d := range due {
		if d.Lateness >= minTimerLateness && hasStoringWorker(v, d.Class.Tenant(), d.Class.Space()) {
			waits[waitingWork{d.Class.Tenant(), d.Class.Space(), limpetv1.ProblemTimersLate}] = d.Lateness
		}
	}
	longestFirst := func(a, b waitingWork) int {
		return cmp.Or(cmp.Compare(waits[b], waits[a]), cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.name, b.name), cmp.Compare(a.problem, b.problem))
	}
	for _, work := range slices.SortedFunc(maps.Keys(waits), longestFirst) {
		tenant, isLive := v.LiveTenant(work.tenant)
		if !isLive || len(out) > maxProblems {
			continue
		}
		p := &limpetv1.WorkflowProblem{Tenant: tenant.Name, Workflow: work.name, Code: work.problem, WaitMs: waits[work].Truncate(time.Second).Milliseconds()}
		if t := oldest[work]; t != nil {
			p.Run, p.Reason = string(t.Run), reasonOfLongWait(v, t)
		}
		out = append(out, p)
	}
	return out, err
}

// isExpectedWait reports whether a task run has a long schedule timeout, and has used less than 80% of it. The manual advises
// such a timeout for work that is meant to queue, for example behind a limit. Timers have a date to keep, whatever their timeout.
func isExpectedWait(v state.View, t *state.TaskRun) bool {
	timeout := cmp.Or(v.Task(t).ScheduleTimeout, v.Settings().ScheduleTimeout)
	return timeout > settings.Default().ScheduleTimeout && time.Duration(v.Wall()-t.QueuedWall) < timeout/5*4 && !v.MustRun(t.Run).IsTimerCall()
}

func workOf(v state.View, t *state.TaskRun) waitingWork {
	switch r := v.MustRun(t.Run); {
	case r.IsTimerCall():
		return waitingWork{t.Tenant, r.Sticky.ID.Space(), limpetv1.ProblemTimersLate}
	case v.IsCall(t):
		return waitingWork{t.Tenant, r.Sticky.ID.Space(), limpetv1.ProblemCallsWait}
	}
	return waitingWork{t.Tenant, v.MustVersion(t.Version).Name, limpetv1.ProblemTasksWait}
}

// reasonOfLongWait returns the code of the reason why t waits. A parked key and a key's line of calls get codes of their own,
// because their remedies differ from the remedies for workflows.
func reasonOfLongWait(v state.View, t *state.TaskRun) string {
	switch why := fsm.WaitReason(v, t); {
	case why.Code == cause.KeyOnDisk:
		return limpetv1.ReasonKeyOnDisk
	case fsm.CallAhead(v, t, why) != nil:
		return cause.CallsInLine.Name()
	default:
		return why.Code.Name()
	}
}

// firstQueuedTasks returns the first task runs that wait for each worker, limit and key. An operator wants the waits of a paused
// workflow, so the result has only the calls of its timers, which explain why the timers are late.
func firstQueuedTasks(v state.View) (tasks []*state.TaskRun) {
	few := max(1, maxQueueReads/max(1, v.MaxQueueSummaries()))
	for l := range v.QueueSummaries(few) {
		tasks = append(tasks, l.First...)
	}
	for l := range v.LimitSummaries(1) {
		tasks = append(tasks, l.First...)
	}
	for _, l := range v.PausedSummaries(few) {
		tasks = append(tasks, l.First...)
	}
	reads := 0
	for _, tenant := range v.Tenants() {
		for id := range v.KeysWithRuns(tenant.ID, "") {
			if reads++; reads > maxQueueReads {
				break
			}
			if r := v.OldestKeyRun(id, state.KeyDeferred); r != nil {
				for _, task := range r.Tasks {
					tasks = append(tasks, v.MustTaskRun(task))
				}
			}
		}
	}
	return slices.DeleteFunc(tasks, func(t *state.TaskRun) bool {
		return t.Status != state.Queued || t.Paused && !v.MustRun(t.Run).IsTimerCall()
	})
}
