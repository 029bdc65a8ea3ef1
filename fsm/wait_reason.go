package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
)

// WaitReason returns the most important reason why a task run isn't running. Package say turns it into a sentence with
// advice.
func WaitReason(v state.View, t *state.TaskRun) cause.Reason { return WaitReasons(v, t)[0] }

// WaitReasons returns all reasons why a task run isn't running, at least one. The reason that must be resolved first
// comes first.
func WaitReasons(v state.View, t *state.TaskRun) []cause.Reason { return WaitReasonsAmong(v, t, nil) }

// WaitReasonsAmong is like [WaitReasons], for callers that explain many task runs of one tenant. To save time, they
// group the workers of the tenant once with [GroupWorkers], and pass the groups in workers.
func WaitReasonsAmong(v state.View, t *state.TaskRun, workers []WorkerGroup) []cause.Reason {
	if t.WaitsForKey {
		return []cause.Reason{deferralReason(v, v.MustRun(t.Run).Sticky.ID)}
	}
	if why, ok := limits.WaitReason(v, t); ok {
		return []cause.Reason{why}
	}
	if hold := v.HoldOf(t); hold != nil && t.Status == state.Evicted {
		return holdReasons(v, t, *hold)
	}
	if t.Status == state.Running {
		if why := findStall(v, t); why != nil {
			return []cause.Reason{*why}
		}
	}
	if t.Status != state.Queued {
		return []cause.Reason{unqueuedReason(v, t)}
	}
	if t.Paused {
		return []cause.Reason{pauseReason(v, t)}
	}
	p, ok := v.Pin(t.Run)
	if !ok {
		return unpinnedReasons(v, t, workers)
	}
	out := pinReasons(v, t, p)
	if v.Has(feature.FullWaitReasons) && p.Strategy == definition.StrategySoft && canUseAnyWorker(v, t, p) {
		return append(unpinnedReasons(v, t, workers), out...)
	}
	return out
}

// canUseAnyWorker reports whether a queued task run of a SOFT run can use any worker, because it no longer waits for
// the pinned one.
func canUseAnyWorker(v state.View, t *state.TaskRun, p *state.Pin) bool {
	w, ok := v.Worker(p.Worker)
	return !ok || t.Overflow || w.Unavailable()
}

// WaitCode returns the reason why a task run that isn't queued is not running, or [cause.NotWaiting].
func WaitCode(t *state.TaskRun) cause.Code {
	switch {
	case t.Status == state.Blocked && t.Waiting > 0:
		return cause.ParentsPending
	case t.Status == state.Blocked && len(t.Conds) > 0:
		return cause.ConditionsPending
	case t.Status == state.Blocked:
		return cause.FailurePending
	case t.IsHeldInDoubt():
		return t.Why.Code
	case isInCrashPause(t):
		return cause.CrashPause
	case t.Status == state.Backoff:
		return cause.RetryBackoff
	case t.Status == state.Assigned:
		return cause.DispatchedNotStarted
	case t.Status == state.Evicted:
		return cause.StepsPending
	}
	return cause.NotWaiting
}

// pauseReason returns the reason why a task run of a paused workflow waits.
func pauseReason(v state.View, t *state.TaskRun) cause.Reason {
	version := v.MustVersion(t.Version)
	if t.Deadline == 0 {
		return cause.Because(cause.WorkflowPaused, version.Name)
	}
	return cause.Because(cause.PausedUntil, version.Name, formatDuration(t.Deadline.Sub(v.Now())))
}

// unqueuedReason returns the reason why a task run that isn't queued is not running.
func unqueuedReason(v state.View, t *state.TaskRun) cause.Reason {
	switch code := WaitCode(t); code { //nolint:exhaustive // the other codes need no details
	case cause.ParentsPending:
		return cause.Because(code, itoa(t.Waiting))
	case cause.FailurePending:
		r := v.MustRun(t.Run)
		return cause.Because(code, itoa(r.Open-1)) // the number of unfinished tasks, without the on-failure task itself
	case cause.ConditionsPending:
		return cause.Because(code, describeMissingEvent(v, t)...).From(openConditionReasons(v, t)...)
	case cause.StepsPending:
		waits, event := openStepReasons(v, t)
		return cause.Because(code, event...).From(waits...)
	case cause.RetryBackoff, cause.CrashPause:
		return cause.Because(code, itoa(t.Attempt-1), formatDuration(t.Deadline.Sub(v.Now()))).From(lastEndReason(t).reason())
	case cause.StepInDoubt:
		return cause.Because(code, t.Why.Args[0])
	case cause.DispatchedNotStarted:
		return cause.Because(code, string(t.Worker))
	default:
		return cause.Because(code)
	}
}

// openConditionReasons returns the conditions that a task run still waits for.
func openConditionReasons(v state.View, t *state.TaskRun) (out []cause.Reason) {
	def := v.Task(t)
	for i := range t.Conds {
		if t.Conds[i].State != state.CondOpen {
			continue
		}
		switch c := &def.Conditions[i]; c.Kind {
		case definition.CondSleep:
			out = append(out, cause.Because(cause.SleepPending, formatDuration(t.Conds[i].At.Sub(v.Now()))))
		case definition.CondEvent:
			out = append(out, eventReason(c.EventKey, c.EventScope, c.Expression, conditionsStartedAt(v, t)))
		case definition.CondParent:
			out = append(out, cause.Because(cause.VerdictPending, c.Expression))
		}
	}
	return out
}

// holdReasons returns why an evicted task with a hold waits. If no worker was ready after its last pause, they include the
// reasons for that.
func holdReasons(v state.View, t *state.TaskRun, hold cause.Reason) []cause.Reason {
	out := []cause.Reason{hold}
	l := v.MustDurableLog(t.ID)
	if hold.Code == cause.StepsInterrupted && v.AwaitsStep(l) {
		out = []cause.Reason{unqueuedReason(v, t), hold}
	}
	switch p, isPinned := v.Pin(t.Run); {
	case l.Checks == 0:
	case isPinned && p.Strategy == definition.StrategyHard:
		out = append(out, pinReasons(v, t, p)...)
	case !v.IsServed(t):
		out = append(out, unpinnedReasons(v, t, nil)...)
	}
	return out
}

// IsStalled reports whether a durable task is on its worker, but gets no further until it repeats a stored step.
// [WaitReason] then names the step.
func IsStalled(v state.View, t *state.TaskRun) bool {
	return t.Status == state.Running && findStall(v, t) != nil
}

// RunningTaskReasons returns what a durable task waits for while it is on its worker. The result is empty for other tasks.
func RunningTaskReasons(v state.View, t *state.TaskRun) (out []cause.Reason) {
	if why := findStall(v, t); why != nil {
		out = append(out, *why)
	}
	if l, ok := v.DurableLog(t.ID); ok && l.Attempt == t.Attempt {
		if waits, event := openStepReasons(v, t); len(waits) > 0 {
			out = append(out, cause.Because(cause.StepsPendingOnWorker, event...).From(waits...))
		}
	}
	return out
}

// maxNamedSteps limits how many steps are listed in the reason why a durable task waits.
const maxNamedSteps = 5

// openStepReasons returns the sleeps, events and child runs that a durable task waits for. event describes the first event,
// as [describeMissingEvent] does.
func openStepReasons(v state.View, t *state.TaskRun) (out []cause.Reason, event []string) {
	l, ok := v.DurableLog(t.ID)
	if !ok {
		return nil, nil
	}
	for x := range v.DurableSteps(t.ID) {
		if x.State != state.StepOpen || x.Attempt != l.Attempt || !l.Contains(x) {
			continue
		}
		if x.Kind == state.StepChild {
			out = append(out, cause.Because(cause.ChildPending, string(x.Child), truncate(x.Name, maxQuotedValue)))
		}
		for i := range x.Conds {
			switch c := &x.Conds[i]; {
			case c.State != state.CondOpen:
			case c.IsSleep():
				out = append(out, cause.Because(cause.SleepPending, formatDuration(c.At.Sub(v.Now()))))
			default:
				why := eventReason(c.EventKey, c.Scope, c.Expression, min(x.Wall, cmp.Or(c.Since, x.Wall)))
				if c.Dropped {
					why.Causes = append(why.Causes, cause.Because(cause.EventsDropped))
				}
				out = append(out, why)
				if event == nil {
					event = []string{c.EventKey, c.Scope, "JSON"} // the payload is the result of the wait, so the task may need it
				}
			}
		}
		if len(out) >= maxNamedSteps {
			return out[:maxNamedSteps], event
		}
	}
	return out, event
}

// eventReason returns the reason for waiting for an event. since is the wall time from which events count.
func eventReason(key, scope, expression string, since int64) cause.Reason {
	event := cause.Because(cause.EventPending, key, time.Unix(0, since).UTC().Format("15:04:05"))
	if scope != "" {
		event.Causes = append(event.Causes, cause.Because(cause.EventScopePending, scope))
	}
	if expression != "" && expression != "true" {
		event.Causes = append(event.Causes, cause.Because(cause.EventMatchPending, truncate(expression, maxQuotedValue)))
	}
	return event
}

// describeMissingEvent describes the event that a task run waits for before it can start: its key, its scope, and the
// word JSON if the event also needs a payload. It returns nil if the task run waits for no event.
func describeMissingEvent(v state.View, t *state.TaskRun) []string {
	def := v.Task(t)
	for i := range t.Conds {
		c := &def.Conditions[i]
		if t.Conds[i].State != state.CondOpen || c.Kind != definition.CondEvent || c.Action != definition.ActionQueue {
			continue
		}
		if c.Expression == "" {
			return []string{c.EventKey, c.EventScope, ""}
		}
		return []string{c.EventKey, c.EventScope, "JSON"}
	}
	return nil
}

// conditionsStartedAt returns the time from which events count for the conditions of a task run: the end of its last
// parent, or the creation of the run.
func conditionsStartedAt(v state.View, t *state.TaskRun) int64 {
	r := v.MustRun(t.Run)
	wall := r.CreatedWall
	for _, i := range v.Task(t).Parents {
		parent := v.MustTaskRun(r.Tasks[i])
		wall = max(wall, parent.FinishedWall)
	}
	return wall
}

// pinReasons returns the reasons why the pinned worker doesn't run the task run.
func pinReasons(v state.View, t *state.TaskRun, p *state.Pin) (out []cause.Reason) {
	w, ok := v.Worker(p.Worker)
	if !ok {
		return []cause.Reason{cause.Because(cause.PinWorkerForgotten, p.Strategy.String(), string(p.Worker))}
	}
	r := v.MustRun(t.Run)
	against := collectObjections(candidate{view: v, worker: w, task: v.Task(t), run: r})
	add := func(code cause.Code, more ...string) *cause.Reason {
		out = append(out, cause.Because(code, append([]string{p.Strategy.String(), truncate(w.Name, maxQuotedValue), string(w.ID), string(p.Run)}, more...)...))
		return &out[len(out)-1]
	}
	if w.Lease.State == state.LeaseLost {
		code, more := lostPinReason(v, w)
		add(code, more...).Causes = []cause.Reason{leaseReason(v, w)}
	}
	if against[totalSlotsIndex].code != "" {
		add(cause.PinWorkerTooSmall)
	}
	for _, lacks := range []objection{against[actionIndex], against[labelsIndex]} {
		if lacks.code != "" {
			add(cause.PinLabelsUnmet).Causes = []cause.Reason{lacks.reason()}
		}
	}
	if r.Sticky != nil && len(out) == 0 && (candidate{view: v, worker: w, run: r}).checkOwnWorker(true).code != "" {
		add(cause.PinLabelsUnmet).Causes = []cause.Reason{runObjections(v, w, v.MustVersion(r.Version), r, 1)[0].reason()}
	}
	if w.Lease.State == state.LeaseSuspect {
		add(cause.PinStreamDown, formatDuration(v.Now().Sub(w.Lease.Since))).Causes = []cause.Reason{leaseReason(v, w)}
	}
	hasDrained := w.Drained && w.Status() == state.WorkerDrained
	if v.Has(feature.StoppedWorkerReasons) && (w.StatusMode() != w.Mode || hasDrained) {
		against[modeIndex] = objection{} // the reason about the lease says everything
	}
	if code, ok := pinnedWorkerModeReasons[against[modeIndex].code]; ok {
		add(code)
	}
	if against[stepStreamIndex].code != "" {
		add(cause.PinStepStreamClosed, formatDuration(v.Now().Sub(w.Steps.ClosedAt)))
	}
	if against[freeSlotsIndex].code != "" {
		add(cause.PinWorkerFull)
	}
	if len(out) == 0 {
		add(cause.BehindInQueue)
	}
	return out
}

// pinnedWorkerModeReasons maps the code for a drained, paused or draining worker to the reason why a run that is
// pinned to this worker waits.
var pinnedWorkerModeReasons = map[cause.Code]cause.Code{ //nolint:gochecknoglobals // a table that is never changed
	cause.WorkerDrained: cause.PinWorkerDrained, cause.WorkerPaused: cause.PinWorkerPaused, cause.WorkerDraining: cause.PinWorkerDraining,
}

// lostPinReason returns the reason why task runs wait for the lost worker w, to which their runs are pinned. more
// contains the values in the sentence for this reason. The reason depends on how the worker can return: an agent
// restarts its process, the process registers again, or it can't return.
func lostPinReason(v state.View, w *state.Worker) (code cause.Code, more []string) {
	since := formatDuration(v.Now().Sub(w.Lease.Since))
	anonymous, ofAgent, withIdentity := cause.PinWorkerLost, cause.PinAgentLost, cause.PinPlaceEmpty
	if v.Has(feature.StoppedWorkerReasons) && w.Status() == state.WorkerStopped {
		anonymous, ofAgent, withIdentity = cause.PinWorkerStopped, cause.PinAgentStopped, cause.PinPlaceStopped
	}
	switch agent := agentIdentity(w); {
	case w.IsSuperseded():
		return cause.PinStateGone, nil
	case v.Has(feature.StoppedWorkerReasons) && w.Status() == state.WorkerDrained && w.Drained:
		return cause.PinLeaseDrained, []string{since}
	case w.Identity == "":
		return anonymous, []string{since}
	case agent != "":
		return ofAgent, []string{since, agent}
	}
	return withIdentity, []string{since, w.Identity}
}

// leaseReason returns the reason why a worker's lease is suspect (its stream is interrupted) or lost. Below level 5,
// the state contains only a sentence about this, and leaseReason quotes it.
func leaseReason(v state.View, w *state.Worker) cause.Reason {
	if !v.Has(feature.ReasonCodes) {
		return cause.Quote(w.Lease.Reason)
	}
	if why := w.StatusReason(); why != nil && v.Has(feature.StoppedWorkerReasons) {
		return *why
	}
	return storedLeaseReason(&w.Lease)
}

// agentIdentity returns the identity of the agent that has started a worker, or an empty string if no agent has. The
// agent's workers have identities that consist of the agent's identity, a slash, and the name of the worker. The second
// worker with the same name also has "#2" at the end.
func agentIdentity(w *state.Worker) string {
	if at := strings.LastIndex(w.Identity, "/"+w.Name); at > 0 {
		if rest := w.Identity[at+1+len(w.Name):]; rest == "" || rest[0] == '#' {
			return w.Identity[:at]
		}
	}
	return ""
}

// maxNamedReasons limits how many workers the text of a reason names, and how many objections it lists for each worker.
const maxNamedReasons = 3

// WorkerGroup is a group of workers of one tenant that differ only in their free slots, and in labels that identify a
// single worker.
type WorkerGroup struct {
	Workers []*state.Worker // ordered by ID
}

// GroupWorkers groups the workers of a tenant. The workers must be ordered by ID.
func GroupWorkers(workers []*state.Worker) []WorkerGroup {
	type kind struct {
		profile string
		lease   state.LeaseState
		mode    state.Mode
		drained bool
		noSteps bool
	}
	out := []WorkerGroup{}
	at, last, i := map[kind]int{}, kind{}, -1 // never iterated, because the order of a map is random
	for _, w := range workers {
		if k := (kind{w.Profile(), w.Lease.State, w.Mode, w.Drained, w.Steps.Closed}); i < 0 || k != last { // neighbouring workers are often in the same group, which saves a lookup
			place, known := at[k]
			if !known {
				place = len(out)
				at[k], out = place, append(out, WorkerGroup{})
			}
			i, last = place, k
		}
		out[i].Workers = append(out[i].Workers, w)
	}
	return out
}

// NeedsSpecificWorker reports whether a task of the run asks for labels that identify a single worker. Then workers of
// the same group are not equal, because they differ in these labels.
func NeedsSpecificWorker(v state.View, t *state.TaskRun) bool {
	r := v.MustRun(t.Run)
	version := v.MustVersion(t.Version)
	for i := range version.Tasks {
		if slices.ContainsFunc(v.WishesOf(&version.Tasks[i], r), func(w state.LabelWish) bool { return strings.HasPrefix(w.Label.Key, state.IdentityPrefix) }) {
			return true
		}
	}
	return false
}

// workerCounts counts the workers that pass each check for a waiting task run. The first check that no worker passes
// explains why the task run waits.
type workerCounts struct {
	// Each number counts the workers that pass all checks up to this one. The checks are, in this order: the worker has
	// the action, it is connected and active, it has all required labels, it has enough slots when idle, it can run all
	// tasks of a HARD run, and it has enough free slots.
	withAction, available, withLabels, largeEnough, forAllTasks, withFreeSlots int
	// These numbers count the workers with the action that lack a required label, or that have too few slots even when
	// idle. They include workers that are not connected.
	withoutLabels, tooSmall int
	// withoutSteps counts the workers that would be available if their streams of steps were open.
	withoutSteps int
	// atMax counts the workers that pass all checks before the free slots, but have no room for the sticky key.
	// neverEvicting counts these full workers if they evict no key. outdated counts the workers that pass the same checks, but
	// have an older version of the class.
	atMax, neverEvicting, outdated int
	// avoided is a worker that has room and slots, but whose loads fail. It doesn't count in withFreeSlots.
	avoided *state.Worker
	// resource counts the workers that pass the same checks, but lack the amount of the key.
	resource resourceCounts
	// missingLabel is a required label that an available worker lacks. missingLabelWorker is the ID of this worker.
	missingLabel       string
	missingLabelWorker state.WorkerID
	// incapableReasons contains the reasons why workers can't run all tasks of a HARD run, one for each worker in
	// incapableIDs. Both lists are ordered by worker ID, and contain at most maxNamedReasons workers.
	incapableReasons []cause.Reason
	incapableIDs     []state.WorkerID
}

// countWorkers adds the workers in alike to the counts. These workers differ only in their free slots, so all other
// checks are made only for the first of them.
func (s *workerCounts) countWorkers(c candidate, version *state.Version, alike []*state.Worker) {
	c.worker = alike[0]
	count := len(alike)
	against := collectObjections(c)
	if against[actionIndex].code != "" {
		return
	}
	s.withAction += count
	if against[totalSlotsIndex].code != "" {
		s.tooSmall += count
	}
	if against[labelsIndex].code != "" {
		s.withoutLabels += count
	}
	if against[leaseIndex].code != "" || against[modeIndex].code != "" {
		return
	}
	if against[stepStreamIndex].code != "" {
		s.withoutSteps += count
		return
	}
	s.available += count
	if against[labelsIndex].code != "" {
		if last := alike[count-1].ID; last > s.missingLabelWorker {
			s.missingLabel, s.missingLabelWorker = against[labelsIndex].name, last
		}
		return
	}
	s.withLabels += count
	if against[totalSlotsIndex].code != "" {
		return
	}
	s.largeEnough += count
	if c.view.StrategyOf(c.run) == definition.StrategyHard {
		if gaps := runObjections(c.view, c.worker, version, c.run, maxNamedReasons); len(gaps) > 0 {
			s.addIncapableWorkers(alike, gaps)
			return
		}
		s.forAllTasks += count
	}
	for _, w := range alike {
		c.worker = w
		switch o := c.checkKey(); {
		case o.code == cause.WorkerOutdated:
			s.outdated++
		case o.code == cause.WorkerLacksResource, o.code == cause.WorkerTooSmallForKey, o.code == cause.WorkerLacksAmount:
			s.resource.add(c.view, w, c.run)
		case o.code != "":
			if s.atMax++; w.Class(o.name).NeverEvicts {
				s.neverEvicting++
			}
		case checkFreeSlots(c).code != "":
		case version.IsMethod() && c.run.UsesKey() && w.LoadFailuresOf(c.run.Sticky.ID.Space()).IsAvoided():
			if s.avoided == nil || w.ID < s.avoided.ID {
				s.avoided = w
			}
		default:
			s.withFreeSlots++
		}
	}
}

// addIncapableWorkers adds the workers in alike to incapableIDs and incapableReasons. gaps contains the reasons why
// they can't run all tasks of a HARD run.
func (s *workerCounts) addIncapableWorkers(alike []*state.Worker, gaps []objection) {
	for _, w := range alike[:min(maxNamedReasons, len(alike))] {
		at, _ := slices.BinarySearch(s.incapableIDs, w.ID)
		if at == maxNamedReasons {
			return
		}
		s.incapableIDs, s.incapableReasons = slices.Insert(s.incapableIDs, at, w.ID), slices.Insert(s.incapableReasons, at, incapableReason(w, gaps))
		most := min(maxNamedReasons, len(s.incapableReasons))
		s.incapableIDs, s.incapableReasons = s.incapableIDs[:most], s.incapableReasons[:most]
	}
}

// unpinnedReasons is called for a task run that may run on any worker. It returns the reasons why the task run waits.
func unpinnedReasons(v state.View, t *state.TaskRun, workers []WorkerGroup) (out []cause.Reason) {
	r := v.MustRun(t.Run)
	if r.NeededDisk() != "" {
		return []cause.Reason{diskWaitReason(v, t)}
	}
	version := v.MustVersion(t.Version)
	c := candidate{view: v, task: v.Task(t), run: r}
	var s workerCounts
	if workers == nil || NeedsSpecificWorker(v, t) {
		all := v.WorkersOf(t.Tenant)
		for i := range all {
			s.countWorkers(c, version, all[i:i+1])
		}
	} else {
		for _, alike := range workers {
			s.countWorkers(c, version, alike.Workers)
		}
	}
	add := func(holds bool, code cause.Code, args ...string) {
		if holds {
			out = append(out, cause.Because(code, args...))
		}
	}
	action := c.task.Action
	add(s.withAction == 0, cause.NoWorkerRegistered, action)
	add(s.withoutSteps > 0 && s.available == 0, cause.NoStepStream, itoa(s.withoutSteps), action)
	add(s.withAction > 0 && s.available+s.withoutSteps == 0, cause.NoWorkerAlive, itoa(s.withAction), action)
	add(s.available > 0 && s.withLabels == 0, cause.LabelsUnmet, itoa(s.available), action, s.missingLabel)
	add(s.withLabels > 0 && s.largeEnough == 0, cause.SlotCostTooBig, itoa(s.withLabels))
	if s.largeEnough > 0 && v.StrategyOf(r) == definition.StrategyHard {
		if s.largeEnough = s.forAllTasks; s.forAllTasks == 0 {
			return append(out, cause.Because(cause.NoWorkerForAllTasks).From(s.incapableReasons...))
		}
	}
	if s.largeEnough > 0 {
		return append(out, s.capacityReason(v, t))
	}
	// These reasons would keep the task run waiting even if the first reason were resolved.
	add(s.withAction > 0 && s.available == 0 && s.withoutLabels == s.withAction, cause.LabelsUnmetByAll, itoa(s.withAction), action)
	add(s.withAction > 0 && s.withLabels == 0 && s.tooSmall == s.withAction, cause.SlotCostTooBigForAll, itoa(s.withAction), action)
	return out
}

// capacityReason returns the reason why a task run waits although some workers could run it: they are busy, they have
// no room for the other waiting tasks of a SOFT run, or the task run is among the next to be assigned.
func (s *workerCounts) capacityReason(v state.View, t *state.TaskRun) cause.Reason {
	lacking := s.resource.withoutResource + s.resource.tooSmall + s.resource.full
	switch r, suitable := v.MustRun(t.Run), s.largeEnough-s.outdated-lacking; {
	case s.avoided != nil && s.withFreeSlots == 0:
		return cause.Because(cause.WorkerAvoided, r.Sticky.ID.Space(), truncate(s.avoided.Name, maxQuotedValue))
	case lacking > 0 && s.atMax == suitable:
		return s.resource.reason(v, r.Sticky.ID, s.atMax)
	case suitable == 0:
		newest, _ := v.NewestClassVersion(t.Tenant, r.Sticky.ID.Space())
		return cause.Because(cause.WorkersOutdated, r.Sticky.ID.Space(), itoa(newest))
	case s.neverEvicting == suitable:
		return cause.Because(cause.WorkersKeepKeys, r.Sticky.ID.Space(), itoa(suitable))
	case s.atMax == suitable:
		return cause.Because(cause.WorkersAtMax, r.Sticky.ID.Space(), itoa(s.atMax))
	case s.withFreeSlots == 0 || !v.Has(feature.FullWaitReasons):
		return cause.Because(cause.SlotsFull, itoa(suitable-s.atMax))
	case v.StrategyOf(r) == definition.StrategySoft && r.Sticky == nil && !t.Overflow:
		return cause.Because(cause.NoRoomForRun, itoa(s.withFreeSlots), formatDuration(t.Deadline.Sub(v.Now())))
	}
	return cause.Because(cause.NextInLine, itoa(s.withFreeSlots))
}

// incapableReason describes why a worker can't run all tasks of a HARD run. gaps contains the objections.
func incapableReason(w *state.Worker, gaps []objection) cause.Reason {
	why := cause.Because(cause.WorkerLacks, truncate(w.Name, maxQuotedValue), string(w.ID))
	for _, g := range gaps {
		why.Causes = append(why.Causes, g.reason())
	}
	return why
}
