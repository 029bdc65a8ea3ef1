package explain

import (
	"cmp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file lists the waiting task runs of a tenant in groups, one for each reason and its subject: the worker, action, limit
// or workflow that the task runs wait for. The state keeps waiting task runs in six places. Waiting calls one method for
// each place, and response then sorts the groups and chooses the examples.
//
// The list must stay cheap when millions wait. So it finds the reason for only one of all task runs with the same
// requirements, and only counts the others. If a search stops at one of the limits below, its counts are marked as minimums.

const (
	// maxExaminedParked limits the examined task runs that wait for their pinned worker, and also the examined runs that wait
	// for their sticky key.
	maxExaminedParked = 5000
	// maxExaminedTasks limits the search for unfinished task runs that are not queued.
	maxExaminedTasks = 50_000
	// maxExaminedKeys limits the sticky keys that are searched for deferred runs.
	maxExaminedKeys = 20_000
	// maxCohorts limits how often waiting task runs are compared with all workers: once for each cohort, which contains
	// the task runs with the same requirements. Further cohorts are counted under the reason that was found for another
	// cohort with the same action.
	maxCohorts = 1000
	// maxWaitingGroups limits how many groups of waiting task runs an answer contains. Groups that need an operator come
	// first, then the largest.
	maxWaitingGroups = 100
)

// Waiting lists the waiting task runs of a tenant, grouped by the reason for which they wait. An empty code selects all
// reasons. The answer contains up to limit task runs, shared equally between the groups, and the number of task runs in
// each group.
func (Explainer) Waiting(v state.View, tenant state.TenantID, code string, limit int) *limpetv1.ListWaitingResponse {
	l := newWaitlist(v, tenant, code, limit+1)
	l.addUnpinnedTaskRuns()
	l.addWaitingForLimits()
	l.addTaskRunsOfPausedWorkflows()
	l.addDeferredTaskRuns()
	l.addParkedTaskRuns()
	l.addUnqueuedTaskRuns()
	return l.response(limit)
}

// waitingGroupsOf returns the task runs that wait for one worker, grouped by reason.
func waitingGroupsOf(v state.View, w *state.Worker) []*limpetv1.WaitingGroup {
	l := newWaitlist(v, w.Tenant, "", 0)
	l.examineParkedTaskRuns(w.ID, v.CountParked(w.ID))
	return l.response(0).GetGroups()
}

// waitGroupKey identifies a group of waiting task runs: the code of the reason for which they wait, and the name of the
// worker, action, limit or workflow that blocks them.
type waitGroupKey struct {
	code   cause.Code
	detail string
}

// newGroupKey returns the key for a reason. Codes with the same name share a group.
func newGroupKey(code cause.Code, detail string) waitGroupKey {
	return waitGroupKey{cause.Code(code.Name()), detail}
}

// waitGroup contains the number of task runs that wait for one reason, and some of them as examples.
type waitGroup struct {
	waitGroupKey
	urgency        say.Urgency
	taskRunCount   int
	countIsMinimum bool
	longestWait    time.Duration
	tasks          []*state.TaskRun
	// uncheckedWorker is set if the task runs of the group wait for this worker and were only counted. Then tasks is
	// empty until addExamples is called.
	uncheckedWorker state.WorkerID
	// label replaces the code of a group that waits for one worker, if all its task runs belong to classes.
	label string
}

// waitlist groups the waiting task runs of a tenant by the reason for which they wait.
type waitlist struct {
	view             state.View
	tenant           state.TenantID
	workers          *tenantWorkers
	onlyCode         string // list only groups with this code; empty for all
	maxTaskRuns      int    // maximum number of task runs to keep in each group
	groupsByReason   map[waitGroupKey]*waitGroup
	groups           []*waitGroup
	examinedParked   int // task runs that wait for their pinned worker
	examinedDeferred int // runs that wait for their sticky key
	parkedReasons    map[parkedKey]parkedReason
	conditionReasons map[workerCondition]cause.Code
}

// workerCondition contains the properties of a worker that usually decide why its pinned task runs wait. So the reason
// that was found for one worker is reused for other workers with the same workerCondition.
type workerCondition struct {
	profile      string
	lease        state.LeaseState
	mode         state.Mode
	drained      bool
	hasFreeSlots bool
}

func workerConditionOf(w *state.Worker) workerCondition {
	return workerCondition{w.Profile(), w.Lease.State, w.Mode, w.Drained, w.HasFree()}
}

// parkedKey identifies task runs that wait for the same pinned worker and have the same requirements. So they all wait
// for the same reason.
type parkedKey struct {
	worker     state.WorkerID
	cohort     string
	isOverflow bool
}

// parkedReason is the reason why the task runs of a [parkedKey] wait.
type parkedReason struct {
	group waitGroupKey
	label string // see [say.Guide]
}

func newWaitlist(v state.View, tenant state.TenantID, onlyReasonCode string, maxTaskRuns int) *waitlist {
	return &waitlist{
		view: v, tenant: tenant, workers: newTenantWorkers(v, tenant), onlyCode: onlyReasonCode, maxTaskRuns: maxTaskRuns,
		groupsByReason: map[waitGroupKey]*waitGroup{}, parkedReasons: map[parkedKey]parkedReason{}, conditionReasons: map[workerCondition]cause.Code{},
	}
}

func (l *waitlist) groupFor(of waitGroupKey) *waitGroup {
	if g, ok := l.groupsByReason[of]; ok {
		return g
	}
	g := &waitGroup{waitGroupKey: of, urgency: say.UrgencyOf(of.code)}
	l.groupsByReason[of], l.groups = g, append(l.groups, g)
	return g
}

// countInGroup adds count to the number of task runs that wait for a reason, and returns the group of this reason.
func (l *waitlist) countInGroup(of waitGroupKey, count int) *waitGroup {
	g := l.groupFor(of)
	g.taskRunCount += count
	return g
}

// addExample updates the longest wait of a group with the wait of a task run, and lists the task run if the group has
// room. It reports whether the group has room for more.
func (l *waitlist) addExample(g *waitGroup, t *state.TaskRun) bool {
	if t.Status == state.Queued {
		g.longestWait = max(g.longestWait, l.view.Now().Sub(t.QueuedAt))
	}
	if len(g.tasks) < l.maxTaskRuns {
		g.tasks = append(g.tasks, t)
	}
	return len(g.tasks) < l.maxTaskRuns
}

// addUnpinnedTaskRuns adds the queued task runs of unpinned runs. Task runs with the same requirements wait for the
// same reason, so only one of them is examined.
func (l *waitlist) addUnpinnedTaskRuns() {
	compared := 0
	groupByAction := map[string]waitGroupKey{} // never iterated, because the order of a map is random
	var at state.QueueHead
	for {
		h, ok := l.view.NextCohort(at)
		if !ok {
			return
		}
		at = h
		t, ok := l.view.TaskRun(h.Task)
		if !ok || t.Tenant != l.tenant {
			continue
		}
		action := l.view.Task(t).Action
		of, isKnown := groupByAction[action]
		if compared < maxCohorts || !isKnown {
			of = newGroupKey(l.workers.waitReasons(t)[0].Code, action)
			groupByAction[action] = of
			compared++
		}
		isFirst := l.groupsByReason[of] == nil
		g := l.countInGroup(of, l.view.CountCohortQueue(h.Cohort, t).All)
		if of.code == cause.HardDiskGone && (isFirst || g.urgency != say.Blocked) {
			g.urgency = urgencyOfDiskWait(l.view, t)
		}
		g.longestWait = max(g.longestWait, l.view.Now().Sub(l.view.OldestInCohort(h.Cohort)))
		for w := range l.view.Waiters(h.Cohort) {
			if !l.addExample(g, w) {
				break
			}
		}
	}
}

// addWaitingForLimits adds the task runs that wait for a concurrency limit, a rate limit or a batch.
func (l *waitlist) addWaitingForLimits() {
	for summary := range l.view.LimitSummaries(max(1, l.maxTaskRuns)) {
		if t := summary.First[0]; t.Tenant == l.tenant {
			v := l.view.MustVersion(t.Version)
			g := l.countInGroup(newGroupKey(fsm.WaitReason(l.view, t).Code, cmp.Or(summary.Name, v.Name)), summary.Count)
			for _, t := range summary.First {
				l.addExample(g, t)
			}
		}
	}
}

// addTaskRunsOfPausedWorkflows adds the task runs whose workflow is paused.
func (l *waitlist) addTaskRunsOfPausedWorkflows() {
	for _, summary := range l.view.PausedSummaries(max(1, l.maxTaskRuns)) {
		if t := summary.First[0]; t.Tenant == l.tenant {
			g := l.countInGroup(waitGroupKey{cause.WorkflowPaused, summary.Workflow.Name}, summary.Count)
			for _, t := range summary.First {
				l.addExample(g, t)
			}
		}
	}
}

// addDeferredTaskRuns adds the task runs that are in no queue because their sticky key defers them, for example
// while it is closing. Their groups are named after the space of the key.
func (l *waitlist) addDeferredTaskRuns() {
	firstGroup, examinedKeys := len(l.groups), 0
	for id := range l.view.KeysWithRuns(l.tenant, "") {
		if examinedKeys++; examinedKeys > maxExaminedKeys || l.examinedDeferred > maxExaminedParked {
			for _, g := range l.groups[firstGroup:] {
				g.countIsMinimum = true
			}
			return
		}
		l.addDeferredOfKey(id)
	}
}

// addDeferredOfKey adds the deferred task runs of one key. They all wait for the same reason.
func (l *waitlist) addDeferredOfKey(id state.KeyID) {
	var g *waitGroup
	unexamined := l.view.CountKeyRuns(id, state.KeyDeferred)
	for r := range l.view.KeyRuns(id, state.KeyDeferred) {
		if l.examinedDeferred++; l.examinedDeferred > maxExaminedParked {
			if g != nil {
				g.taskRunCount, g.countIsMinimum = g.taskRunCount+unexamined, true
			}
			return
		}
		unexamined--
		for _, task := range r.Tasks {
			t, ok := l.view.TaskRun(task)
			if !ok || !t.WaitsForKey {
				continue
			}
			if g == nil {
				g = l.groupFor(newGroupKey(l.workers.waitReasons(t)[0].Code, id.Space()))
			}
			g.taskRunCount++
			l.addExample(g, t)
		}
	}
}

// addParkedTaskRuns adds the task runs that wait for the worker to which their runs are pinned.
func (l *waitlist) addParkedTaskRuns() {
	l.workers.visitWorkersWithParked(func(id state.WorkerID, w *state.Worker, waiting int) {
		if w != nil {
			l.addParkedAtWorker(w, waiting)
		} else if _, known := l.view.Worker(id); !known {
			l.examineParkedTaskRuns(id, waiting) // the state no longer has the worker, but still has pins to it
		}
	})
}

// addParkedAtWorker adds the task runs that wait for worker w because their runs are pinned to it. pinnedCount is their
// number. If the list has already examined maxExaminedParked task runs, addParkedAtWorker only counts these, and
// assumes the reason that it found for another worker with the same workerCondition.
func (l *waitlist) addParkedAtWorker(w *state.Worker, pinnedCount int) {
	condition := workerConditionOf(w)
	if code, ok := l.conditionReasons[condition]; ok && l.examinedParked > maxExaminedParked {
		g := l.groupFor(waitGroupKey{code, w.Name})
		g.taskRunCount += pinnedCount
		g.countIsMinimum = true
		if len(g.tasks) == 0 {
			g.uncheckedWorker = w.ID
		}
		return
	}
	if g := l.examineParkedTaskRuns(w.ID, pinnedCount); g != nil {
		l.conditionReasons[condition] = g.code
	}
}

// examineParkedTaskRuns examines the task runs that wait for a worker because their runs are pinned to it, and adds
// them to the groups of their reasons. parkedCount is their number. It returns the group that it added to last.
func (l *waitlist) examineParkedTaskRuns(id state.WorkerID, parkedCount int) (last *waitGroup) {
	for _, hard := range []bool{true, false} {
		for t := range l.view.Parked(id, hard) {
			if t.Tenant != l.tenant {
				return nil
			}
			if l.examinedParked++; l.examinedParked > maxExaminedParked && last != nil {
				last.taskRunCount += parkedCount // the remaining ones most likely wait for the same reason
				last.countIsMinimum = true
				return last
			}
			parkedCount--
			k := parkedKey{id, l.view.CohortOf(t), t.Overflow}
			of, ok := l.parkedReasons[k]
			if !ok {
				why := fsm.WaitReason(l.view, t)
				of = parkedReason{newGroupKey(why.Code, workerName(l.view, id)), fsm.GuideTo(l.view, t, why).Label}
				l.parkedReasons[k] = of
			}
			last = l.countInGroup(of.group, 1)
			if last.taskRunCount == 1 || of.label == "" {
				last.label = of.label
			}
			l.addExample(last, t)
		}
	}
	return last
}

// addExamples lists some task runs of a group that were only counted so far.
func (l *waitlist) addExamples(g *waitGroup) {
	for _, hard := range []bool{true, false} {
		for t := range l.view.Parked(g.uncheckedWorker, hard) {
			if !l.addExample(g, t) {
				return
			}
		}
	}
}

// addUnqueuedTaskRuns adds unfinished task runs that are not queued: they wait for parents, for a condition, for their
// next attempt, for a worker to start them, or for a step of a durable task.
func (l *waitlist) addUnqueuedTaskRuns() {
	examined := 0
	for t := range l.view.TaskRuns() {
		if examined++; examined > maxExaminedTasks {
			for _, g := range l.groups {
				g.countIsMinimum = g.countIsMinimum || !hasQueuedTasks(g)
			}
			return
		}
		if t.Tenant != l.tenant || t.Status.Final() || t.Status == state.Queued {
			continue
		}
		if isWorking := t.Status == state.Running && !fsm.IsStalled(l.view, t); isWorking {
			continue
		}
		workflow := ""
		if v, ok := l.view.Version(t.Version); ok {
			workflow = v.Name
		}
		l.addExample(l.countInGroup(newGroupKey(unqueuedWaitCode(l.view, t), workflow), 1), t)
	}
}

// unqueuedWaitCode returns the reason why an unfinished task run waits that is not queued.
func unqueuedWaitCode(v state.View, t *state.TaskRun) cause.Code {
	if t.Status == state.Running { // a durable task that waits for a step
		return fsm.WaitReason(v, t).Code
	}
	if hold := v.HoldOf(t); t.Status == state.Evicted && hold != nil && hold.Code != cause.StepsInterrupted {
		return hold.Code
	}
	return fsm.WaitCode(t)
}

// sortKey returns a number by which groups of the same rank are sorted. Groups without queued task runs come last: they
// are often the largest, and an operator can do nothing about them.
func (g *waitGroup) sortKey() int {
	if g.longestWait == 0 {
		return 1
	}
	return 0
}

func hasQueuedTasks(g *waitGroup) bool { return len(g.tasks) > 0 && g.tasks[0].Status == state.Queued }

// response sorts the groups, and lists up to limit of their task runs.
func (l *waitlist) response(limit int) *limpetv1.ListWaitingResponse {
	out := &limpetv1.ListWaitingResponse{}
	slices.SortFunc(l.groups, func(a, b *waitGroup) int {
		return cmp.Or(
			cmp.Compare(a.urgency.Rank(), b.urgency.Rank()), cmp.Compare(a.sortKey(), b.sortKey()),
			cmp.Compare(b.taskRunCount, a.taskRunCount), // the largest first
			cmp.Compare(a.code, b.code), cmp.Compare(a.detail, b.detail),
		)
	})
	shown := l.groups
	if l.onlyCode != "" {
		shown = slices.DeleteFunc(slices.Clone(l.groups), func(g *waitGroup) bool { return string(g.code) != l.onlyCode })
	}
	if len(shown) > maxWaitingGroups { // for example, thousands of workers may each have a group
		shown, out.More = shown[:maxWaitingGroups], true
	}
	for _, g := range shown {
		if len(g.tasks) == 0 && g.uncheckedWorker != "" {
			l.addExamples(g)
		}
		out.Groups = append(out.Groups, l.groupMessage(g))
	}
	share := max(1, limit/max(1, len(shown))) // so that a large group does not hide the others
	for _, g := range shown {
		few := g.tasks[:min(len(g.tasks), share, limit-len(out.GetTasks()))]
		for _, t := range few {
			out.Tasks = append(out.Tasks, waitingTask(l.view, t, g))
		}
		out.More = out.GetMore() || g.taskRunCount > len(few)
	}
	return out
}

// groupMessage describes a group. For a group of calls, it also names their class or method, and one of their keys.
func (l *waitlist) groupMessage(g *waitGroup) *limpetv1.WaitingGroup {
	out := &limpetv1.WaitingGroup{
		Code: string(g.code), Class: string(g.urgency), Detail: g.detail, Count: int64(g.taskRunCount), AtLeast: g.countIsMinimum, OldestMs: g.longestWait.Milliseconds(),
		Label: g.label,
	}
	if len(g.tasks) == 0 || !l.view.IsCall(g.tasks[0]) {
		return out
	}
	t := g.tasks[0]
	key, version := l.view.MustRun(t.Run).Sticky.ID, l.view.MustVersion(t.Version)
	switch g.detail {
	case key.Space(), limpetv1.StickyKeyPrefix + key.Space():
		out.Subject = key.Space()
	case version.Name, l.view.Task(t).Action, state.MethodKeyExpression:
		out.Subject = version.Name
	default: // the group is about a worker, which can have several classes and workflows
		return out
	}
	why := l.workers.waitReasons(t)[0]
	guide := fsm.GuideTo(l.view, t, why)
	out.ExampleKey, out.ExampleWhy = key.Name(), guide.Summary
	if fsm.CallAhead(l.view, t, why) != nil {
		out.Label = "Waiting for their turn"
	} else if why.Code == cause.LimitFull {
		out.Label = guide.Label
	}
	return out
}

func waitingTask(v state.View, t *state.TaskRun, g *waitGroup) *limpetv1.WaitingTask {
	guide := fsm.GuideTo(v, t, fsm.WaitReason(v, t))
	out := &limpetv1.WaitingTask{
		TaskRunId: string(t.ID), RunId: string(t.Run), Task: v.Task(t).Name, Code: string(g.code), Detail: g.detail,
		Why: guide.Summary, Label: guide.Label, StickyKey: stickyKeyName(v.MustRun(t.Run)),
	}
	if version, ok := v.Version(t.Version); ok {
		out.Workflow = version.Name
	}
	if t.Status == state.Queued {
		out.WaitsMs = v.Now().Sub(t.QueuedAt).Milliseconds()
		out.FailsInSeconds = t.FailsIn(v.Now()).Seconds() //det:ok reported only, not replicated
	}
	return out
}
