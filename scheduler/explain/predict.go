package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// These limits keep the plan of a drain cheap. maxListedRuns limits the runs and tasks that it lists, maxExaminedRuns
// the runs that it examines, and maxComparedTasks the tasks that it compares with other workers.
const (
	maxListedRuns    = 100
	maxExaminedRuns  = 20_000
	maxComparedTasks = 100_000
)

// drainOutcomes lists what can happen to a run when its worker is drained. Outcomes that need an operator come first.
var drainOutcomes = []string{"times_out", "waits", "moves", "finishes"} //nolint:gochecknoglobals // never changed

const (
	outcomeTimesOut = iota
	outcomeWaits
	outcomeMoves
	outcomeFinishes
)

// PlanDrain predicts what would happen to the runs and sticky keys of a worker if an operator drained it now. It
// changes nothing. deadline is the time until the drain ends in any case, or 0.
func (Explainer) PlanDrain(v state.View, w *state.Worker, deadline time.Duration) *limpetv1.PlanDrainResponse {
	plan := planDrain(v, w)
	finishPlan(v, plan, deadline)
	return plan
}

// finishPlan describes and counts the calls among all runs of a plan, and then shortens the list of runs.
func finishPlan(v state.View, plan *limpetv1.PlanDrainResponse, deadline time.Duration) {
	describePlannedCalls(v, plan, deadline)
	plan.Runs = plan.GetRuns()[:min(len(plan.GetRuns()), maxListedRuns)]
}

func planDrain(v state.View, w *state.Worker) *limpetv1.PlanDrainResponse {
	type planned struct {
		*limpetv1.PlannedRun
		rank int
	}
	var all []planned
	seen := map[state.RunID]bool{}    // never iterated, because the order of a map is random
	known := map[string]destination{} // by cohort; never iterated, because the order of a map is random
	add := func(id state.RunID) bool {
		if r, ok := v.Run(id); ok && !seen[id] && !r.Status.Final() {
			seen[id] = true
			x, rank := predictDrain(v, w, r, known)
			all = append(all, planned{x, rank})
		}
		return len(all) < maxExaminedRuns
	}
	for t := range v.Assignments(w.ID) {
		if !add(t.Run) {
			break
		}
	}
	for p := range v.PinsOf(w.ID) {
		if !add(p.Run) {
			break
		}
	}
	slices.SortStableFunc(all, func(a, b planned) int { return cmp.Compare(a.rank, b.rank) })
	out := &limpetv1.PlanDrainResponse{WorkerId: string(w.ID), WorkerName: w.Name, OnlyHere: tasksOnlyOnWorker(v, w), Keys: planKeys(v, w)}
	for _, x := range all {
		out.Runs = append(out.Runs, x.PlannedRun)
		out.Outcomes = addToVerdictCount(out.GetOutcomes(), x.GetOutcome())
	}
	return out
}

// destination describes where tasks with the same requirements could run after their worker was drained.
type destination struct {
	worker      *state.Worker // the best other worker with enough free slots, or nil
	canRunLater bool          // whether another worker could run the tasks, if it had enough free slots
}

func findDestination(v state.View, w *state.Worker, t *state.TaskRun) (out destination) {
	var best verdict
	r := v.MustRun(t.Run)
	folder := folderOfRun(v, r)
	for x := range newTenantWorkers(v, t.Tenant).compareWorkers(t) {
		if x.worker.ID == w.ID || !x.worker.IsServing() || !fsm.CanRun(v, x.worker, t) {
			continue
		}
		if folder != nil && x.worker.Disk != folder.Disk {
			out.canRunLater = out.canRunLater || !folder.IsHard
			continue
		}
		fitsInTotal, fitsNow := true, true
		if r.UsesKey() {
			fitsInTotal, fitsNow = fitsAfterMove(v, x.worker, r.Sticky.ID)
		}
		if !fitsInTotal {
			continue
		}
		out.canRunLater = true
		if r.UsesKey() && (!fitsNow || staysOutdated(v, x.worker, w, r.Sticky.ID)) {
			continue
		}
		if x.worker.Fits(v.Task(t).Slots) && (best.worker == nil || x.isPreferredTo(&best)) {
			best = x
		}
	}
	out.worker = best.worker
	return out
}

// isPreferredTo reports whether the scheduler would choose the worker of x, if it and the worker of o both had room.
func (x *verdict) isPreferredTo(o *verdict) bool {
	if x.score != o.score {
		return x.score > o.score
	}
	return scheduler.LessLoaded(x.worker, o.worker)
}

// predictDrain predicts what happens to run r if worker w is drained. rank is the index of the outcome in
// drainOutcomes. known caches the destinations, because all tasks with the same requirements have the same one.
func predictDrain(v state.View, w *state.Worker, r *state.Run, known map[string]destination) (out *limpetv1.PlannedRun, rank int) {
	version := v.MustVersion(r.Version)
	out = &limpetv1.PlannedRun{RunId: string(r.ID), Workflow: version.Name, Strategy: v.StrategyOf(r).String(), StickyKey: stickyKeyName(r), WithinMs: -1}
	end := func(outcome int, why string) (*limpetv1.PlannedRun, int) {
		out.Outcome, out.Why = drainOutcomes[outcome], why
		return out, outcome
	}
	if r.Sticky != nil && !r.UsesKey() {
		return end(outcomeFinishes, fmt.Sprintf("the run frees the sticky key %q on this worker", stickyKeyName(r)))
	}
	followsKey := r.UsesKey() && r.Sticky.Stage != state.KeyStaying
	if b, ok := bindingOf(v, r); ok && b.Worker == w.ID && b.End == 0 && followsKey && w.Class(b.ID.Space()).KeepsUntilIdle {
		return end(outcomeFinishes, fmt.Sprintf("the worker serves the sticky key %q until it is idle", stickyKeyName(r)))
	}
	if b, ok := bindingOf(v, r); ok && b.Worker == w.ID && !followsKey {
		return end(outcomeFinishes, fmt.Sprintf("the run has started, so its sticky key %q stays until the run has ended", stickyKeyName(r)))
	}
	if p, ok := v.Pin(r.ID); ok && p.Strategy == definition.StrategyHard && !followsKey {
		return end(outcomeFinishes, "the run is pinned HARD, so all of its tasks run on this worker; if it is unfinished at the deadline of the drain, its on_lost setting applies: "+v.OnLost(r).String())
	}
	next := nextTask(v, r)
	if next == nil {
		return end(outcomeFinishes, "its remaining tasks are already on this worker and finish there")
	}
	cohort := v.CohortOf(next)
	if f := folderOfRun(v, r); f != nil {
		cohort += fmt.Sprintf(" %s %t", f.Disk, f.IsHard)
	}
	if r.UsesKey() {
		cohort += " " + amountOfKey(v, r.Sticky.ID).String()
	}
	to, ok := known[cohort]
	if !ok {
		to = findDestination(v, w, next)
		known[cohort] = to
	}
	name := v.Task(next).Name
	switch {
	case to.worker != nil && followsKey:
		out.ToWorker, out.ToWorkerName = string(to.worker.ID), to.worker.Name
		return end(outcomeMoves, fmt.Sprintf("the run has not started, so it follows its sticky key %q; %s has room now", stickyKeyName(r), to.worker.Name))
	case to.worker != nil:
		out.ToWorker, out.ToWorkerName = string(to.worker.ID), to.worker.Name
		return end(outcomeMoves, fmt.Sprintf("the task %s can go to %s, which has room now", name, to.worker.Name))
	case to.canRunLater:
		return end(outcomeWaits, "the task "+name+" waits until another worker has room")
	}
	if next.Status == state.Queued && next.ScheduleBy != 0 {
		out.WithinMs = next.FailsIn(v.Now()).Milliseconds()
	}
	return end(outcomeTimesOut, "no other live and active worker can run the task "+name)
}

// nextTask returns the task run of a run that needs a worker next. It prefers queued task runs to those that wait for
// their parents. It returns nil if workers already hold all unfinished task runs.
func nextTask(v state.View, r *state.Run) (next *state.TaskRun) {
	version := v.MustVersion(r.Version)
	for i, id := range r.Tasks {
		t, ok := v.TaskRun(id)
		if !ok || t.Status.Final() || t.Status.Held() || i == version.OnFailure {
			continue
		}
		if t.Status == state.Queued {
			return t
		}
		if next == nil {
			next = t
		}
	}
	return next
}

// tasksOnlyOnWorker lists the tasks, of all workflows of the tenant, that w could run but no other connected and active
// worker.
func tasksOnlyOnWorker(v state.View, w *state.Worker) (out []*limpetv1.OnlyHere) {
	looks := 0
	for flow := range v.Workflows(w.Tenant) {
		version, ok := v.Version(flow.Latest)
		if !ok || w.FreesClassWith(flow) { // only the worker of a key frees it
			continue
		}
		for i := range version.Tasks {
			def := &version.Tasks[i]
			if looks++; looks > maxComparedTasks || len(out) == maxListedRuns {
				return out
			}
			if !fsm.CanRunTask(v, w, def) || canRunElsewhere(v, w, def) {
				continue
			}
			why := fmt.Sprintf("no other live and active worker with the action %q has the required labels and slots", def.Action)
			if version.IsMethod() {
				why = "no other live and active worker has this method"
			}
			out = append(out, &limpetv1.OnlyHere{Workflow: version.Name, Task: def.Name, Why: why})
		}
	}
	return out
}

// canRunElsewhere reports whether a connected and active worker other than w could run a task.
func canRunElsewhere(v state.View, w *state.Worker, def *definition.Task) bool {
	for p := range v.Profiles(w.Tenant, def.Action) {
		others := p.Serving
		if p.Key == w.Profile() && w.IsServing() {
			others--
		}
		if others > 0 && fsm.CanRunTask(v, p.Worker(), def) {
			return true
		}
	}
	return false
}

// maxPlanPasses limits how often Decide is called for one planned run. Only a backlog that the scheduler has not
// examined yet needs more than a few calls.
const maxPlanPasses = 16

// PlanRun predicts where the tasks of a new run would be assigned. It applies trigger, the command that starts the run,
// to a copy of the state, and lets the scheduler assign task runs there. The answer explains the first task runs of the
// run. It is nil if the command starts no run; the result of the command then contains the reason.
//
// If a worker has room for only some of the tasks that start together, their IDs decide which of them start first. So
// another run of the same workflow can start other tasks first.
func (Explainer) PlanRun(v state.View, trigger fsm.Command) (*limpetv1.PlanRunResponse, fsm.Result) {
	m := fsm.Fork(v)
	draft := m.Draft(state.Stamp{Instant: v.Now(), Wall: v.Wall()})
	res := draft.Add(trigger)[0]
	if res.Refusal != nil || res.Ignored {
		return nil, res
	}
	run := draft.View().MustRun(state.RunID(res.IDs[0]))
	version := draft.View().MustVersion(run.Version)
	before, passes := newTenantWorkers(m.View(), run.Tenant), 0
	scheduler.AssignUntilDone(draft, func() bool {
		passes++
		return passes == maxPlanPasses || !slices.ContainsFunc(run.Tasks, func(id state.TaskRunID) bool {
			return draft.View().MustTaskRun(id).WantsWorker()
		})
	})
	after := newTenantWorkers(m.View(), run.Tenant)
	out := &limpetv1.PlanRunResponse{Workflow: version.Name, Strategy: after.StrategyOf(run).String()}
	for i, id := range run.Tasks {
		t := after.MustTaskRun(id)
		if t.Status == state.Blocked && (t.Waiting > 0 || i == version.OnFailure) {
			out.Later++
			continue
		}
		e := explainTaskRun(after, t)
		if e.GetPlacement() != nil {
			e.Reasons, e.Primary, e.Deadline = nil, "", nil // the task is only planned, so the wait for its start means nothing
			switch {
			case e.GetMethod() == "":
				e.Workers, e.MoreWorkers = workerVerdicts(before, t)
			case t.Reason != scheduler.ReasonPinned:
				e.Workers, e.MoreWorkers = workerVerdicts(before.forCall(t), t)
			}
		}
		setStateAge(e, 0)
		removeRunID(e, string(run.ID))
		out.Tasks = append(out.Tasks, e)
	}
	return out, res
}

// removeRunID removes the ID of a planned run from an explanation, because users can't look it up.
func removeRunID(e *limpetv1.Explanation, id string) {
	e.Id, e.RunId = "", ""
	for _, r := range e.GetReasons() {
		if strings.Contains(r.GetAction(), id) {
			r.Action, r.ActionSolves, r.Caution = "", false, ""
		}
		r.ClearsWhen = strings.ReplaceAll(r.GetClearsWhen(), "run "+id, "this run")
		for i, fact := range r.GetEvidence() {
			r.Evidence[i] = strings.ReplaceAll(fact, "run "+id, "this run")
		}
	}
}

// describePlannedCalls explains the outcomes of a drain in the words of classes, for the runs that belong to a class.
func describePlannedCalls(v state.View, plan *limpetv1.PlanDrainResponse, deadline time.Duration) {
	for _, x := range plan.GetRuns() {
		r := v.MustRun(state.RunID(x.GetRunId()))
		class, method := v.CallOf(r)
		switch {
		case class == "":
		case method == "":
			x.Why = "the worker is closing the instance of the key"
		default:
			describePlannedCall(v, x, v.MustTaskRun(r.Tasks[0]), deadline)
			if f := folderOfRun(v, r); f != nil {
				describeCallWithoutDisk(x, f)
			}
		}
		if x.GetMayBeInterrupted() {
			plan.MayBeInterrupted++
		}
	}
}

// describePlannedCall explains the outcome of the call t. deadline is the time until the drain ends in any case, or 0.
func describePlannedCall(v state.View, x *limpetv1.PlannedRun, t *state.TaskRun, deadline time.Duration) {
	const interrupted = "if the deadline interrupts it, it starts again on another worker, unless its method is at_most_once"
	left := t.ExecuteBy.Sub(v.Now())
	switch outcome := x.GetOutcome(); {
	case outcome == drainOutcomes[outcomeTimesOut]:
		x.Why = "no other live and active worker has the method, so the call fails at its start_timeout"
	case outcome == drainOutcomes[outcomeWaits]:
		x.Why = "the call waits until another worker has room for its key"
	case outcome == drainOutcomes[outcomeMoves]:
		x.Why = fmt.Sprintf("the call follows its key; %s has room now", x.GetToWorkerName())
	case deadline > 0 && t.Status == state.Running && left > deadline:
		x.MayBeInterrupted = true
		x.Why = fmt.Sprintf("the call can run for another %s; %s", roundedText(left), interrupted)
	case deadline > 0 && t.Status != state.Running:
		x.MayBeInterrupted = true
		x.Why = "the call waits for an attempt on this worker, and continues on another worker if the deadline comes first"
	case v.IsSharedCall(v.MustRun(t.Run)):
		x.Why = "the shared call runs while its key stays, and starts again on another worker if the key leaves first"
	default:
		x.Why = "the key stays on the worker until the call has ended"
	}
}

// maxListedKeys limits the sticky keys of one space that the plan of a drain lists.
const maxListedKeys = 100

// planKeys describes, by space, the sticky keys that a drain would take from a worker.
func planKeys(v state.View, w *state.Worker) (out []*limpetv1.PlannedKeys) {
	kinds := classKinds(v, w.Tenant)
	for _, c := range v.SpacesOn(w.ID) {
		x := &limpetv1.PlannedKeys{Space: c.Space, Count: int64(c.Keys), FreeWorkflow: w.KeyOptions(c.Space).Free}
		x.Saved, x.Why = predictFreeRuns(v, w, c.Space)
		kind := kinds[c.Space]
		x.IsClass = kind != noClass
		if isSavedOnClose := kind == memoryClass && x.GetSaved(); kind == storedClass || isSavedOnClose {
			x.Why = kind.savingText() + foldersInDrainText(v, w, c.Space)
		}
		if w.Class(c.Space).KeepsUntilIdle {
			x.Why = "their class keeps them until they are idle, or until shortly before the deadline; " + x.GetWhy()
		}
		for _, phase := range []state.BindingPhase{state.BindingBusy, state.BindingFinishing, state.BindingDueWithRuns} {
			x.Busy += int64(v.CountInPhase(w.ID, phase, c.Space))
			addKeyNames(v, w, phase, x)
		}
		for _, phase := range []state.BindingPhase{state.BindingStuck, state.BindingFreeing, state.BindingDue, state.BindingIdle} {
			addKeyNames(v, w, phase, x)
		}
		out = append(out, x)
	}
	return out
}

// addKeyNames adds the keys of one phase to the plan for a space, as far as the plan has room.
func addKeyNames(v state.View, w *state.Worker, phase state.BindingPhase, plan *limpetv1.PlannedKeys) {
	for b := range v.BindingsInPhase(w.ID, phase, plan.GetSpace()) {
		if len(plan.GetKeys()) == maxListedKeys {
			return
		}
		plan.Keys = append(plan.Keys, b.ID.Key())
	}
}

// predictFreeRuns reports whether free runs can save the state of a worker's keys in a space, and explains the answer.
func predictFreeRuns(v state.View, w *state.Worker, space string) (saved bool, why string) {
	const lost = "their state is not saved, because "
	free := w.KeyOptions(space).Free
	if free == "" {
		return false, fmt.Sprintf(lost+"the worker has no label %s with the option free", limpetv1.StickyKeyPrefix+space)
	}
	if w.Lease.State == state.LeaseLost {
		return false, lost + "the worker is not connected"
	}
	if no := fsm.CheckFreeWorkflow(v, w, free); no != nil {
		return false, lost + "no free run can start: " + no.Error()
	}
	return true, fmt.Sprintf("a run of %q saves the state of each key before the key moves", free)
}

// staysOutdated reports whether the worker w would still be outdated for a key after a drain of the worker drained.
func staysOutdated(v state.View, w, drained *state.Worker, id state.KeyID) bool {
	space := id.Space()
	if !v.IsOutdatedFor(w, id) {
		return false
	}
	for other := range v.WorkersOfClass(w.Tenant, space) {
		counts := other.ID != drained.ID && !other.IsLostOrDraining()
		if counts && other.Class(space).Version > w.Class(space).Version {
			return true
		}
	}
	return false
}
