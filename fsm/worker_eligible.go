package fsm

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// candidate is a worker that might run a task, with the data for checking whether it can.
type candidate struct {
	view    state.View
	worker  *state.Worker
	task    *definition.Task
	run     *state.Run     // nil to check only whether the worker has the action
	taskRun *state.TaskRun // nil to ignore the pin of the run
}

// objection is a reason why a worker can't run a task. name identifies the missing label or action, if there is one.
// The zero value means that there is no objection.
type objection struct {
	code cause.Code
	name string
}

func (o objection) reason() cause.Reason {
	if o.name == "" {
		return cause.Because(o.code)
	}
	return cause.Because(o.code, o.name)
}

// These checks, and checkPin, decide whether a worker can run a task. Assignments, the scheduler, pins, and the
// explanations for waiting task runs all use them. An objection from permanentChecks applies even if the worker is
// idle. An objection from temporaryChecks disappears when the worker has free slots, a live lease, another mode
// or an open stream of steps.
var (
	permanentChecks = [...]func(candidate) objection{checkAction, checkLabels, checkTotalSlots}              //nolint:gochecknoglobals // a table that is never changed
	temporaryChecks = [...]func(candidate) objection{checkLease, checkMode, checkStepStream, checkFreeSlots} //nolint:gochecknoglobals // a table that is never changed
)

// These constants are the indexes of the checks in the type objections.
const (
	actionIndex = iota
	labelsIndex
	totalSlotsIndex
	leaseIndex
	modeIndex
	stepStreamIndex
	freeSlotsIndex
	pinIndex
	numChecks
)

// objections contains the result of each check for one worker. collectObjections doesn't set the result for the pin,
// because that check may have to look at all tasks of a workflow.
type objections [numChecks]objection

func collectObjections(c candidate) (out objections) {
	for i, check := range permanentChecks {
		out[i] = check(c)
	}
	for i, check := range temporaryChecks {
		out[len(permanentChecks)+i] = check(c)
	}
	return out
}

// describeEndedLease replaces the objections about the lease and the mode of a worker with those that tell operators
// what to do. A drained worker doesn't reconnect until it is resumed, and resuming a worker whose process is gone
// doesn't help.
func (o *objections) describeEndedLease(w *state.Worker) {
	if w.StatusMode() != w.Mode {
		o[modeIndex] = objection{}
	}
	switch status := w.Status(); {
	case status == state.WorkerStopped:
		o[leaseIndex] = objection{code: cause.WorkerStopped}
	case status == state.WorkerDrained && w.Drained:
		o[leaseIndex] = objection{}
	}
}

func checkLease(c candidate) objection {
	if c.worker.Lease.State == state.LeaseLive {
		return objection{}
	}
	return objection{cause.LeaseNotLive, c.worker.Lease.State.String()}
}

// checkMode returns an objection if the worker is paused or draining. A draining worker still accepts the tasks of runs
// that are pinned HARD to it, or whose sticky key it has. worker_drain.go has a third case.
func checkMode(c candidate) objection {
	switch w := c.worker; {
	case w.Drained:
		return objection{code: cause.WorkerDrained}
	case w.Mode == state.ModePaused:
		return objection{code: cause.WorkerPaused}
	case w.Mode == state.ModeDraining:
		p, isPinned := c.view.Pin(c.run.ID)
		belongsHere := isPinned && p.Worker == w.ID && (p.Strategy == definition.StrategyHard || c.run.Sticky != nil)
		if !belongsHere && !c.isNeededForDrain() {
			return objection{code: cause.WorkerDraining}
		}
	}
	return objection{}
}

// checkStepStream returns an objection if the task is durable and couldn't take a step. Without a live lease, the
// objection would only distract from the lease.
func checkStepStream(c candidate) objection {
	if c.worker.Steps.Closed && c.task.Durable && c.worker.Lease.State == state.LeaseLive {
		return objection{code: cause.StepStreamClosed}
	}
	return objection{}
}

func checkAction(c candidate) objection {
	if c.worker.HasAction(c.task.Action) {
		return objection{}
	}
	return objection{cause.ActionMissing, c.task.Action}
}

// hasStoredAction reports whether a worker has registered the stored form of a method's action.
func hasStoredAction(w *state.Worker, action string) bool {
	return w.HasAction(action + limpetv1.StoredActionSuffix)
}

// hasMethod reports whether a worker has a method, whether or not its class is stored there.
func hasMethod(w *state.Worker, method *definition.Task) bool {
	return w.HasAction(strings.TrimSuffix(method.Action, limpetv1.StoredActionSuffix))
}

func checkLabels(c candidate) objection {
	if c.run == nil {
		return objection{}
	}
	isGroup := c.worker.ID == "" // a worker without an ID represents a group of equal workers
	if unmet := state.UnmetRequirement(c.view.WishesOf(c.task, c.run), c.worker.Labels, isGroup); unmet != nil {
		return objection{cause.LabelMissing, unmet.Label.Key}
	}
	return objection{}
}

func checkTotalSlots(c candidate) objection {
	if c.run == nil || c.worker.CouldFit(c.task.Slots) {
		return objection{}
	}
	return objection{cause.SlotsTooFew, c.task.Name}
}

func checkFreeSlots(c candidate) objection {
	if c.worker.Fits(c.task.Slots) {
		return objection{}
	}
	return objection{code: cause.SlotsTaken}
}

// permanentObjection returns the reason why a worker can't run a task of run r even if the worker is idle. If r is nil,
// it checks only whether the worker has the action.
func permanentObjection(v state.View, w *state.Worker, def *definition.Task, r *state.Run) objection {
	for _, check := range permanentChecks {
		if o := check(candidate{view: v, worker: w, task: def, run: r}); o.code != "" {
			return o
		}
	}
	return objection{}
}

// currentObjection returns the reason why a worker can't accept a task run now. It doesn't check the pin of the run.
func currentObjection(v state.View, w *state.Worker, t *state.TaskRun) objection {
	r, _ := v.Run(t.Run)
	c := candidate{view: v, worker: w, task: v.Task(t), run: r}
	for _, check := range permanentChecks {
		if o := check(c); o.code != "" {
			return o
		}
	}
	for _, check := range temporaryChecks {
		if o := check(c); o.code != "" {
			return o
		}
	}
	return objection{}
}

// runObjections returns up to limit reasons why a worker can't run all unfinished tasks of a run. If there are none, a
// HARD run can be pinned to the worker.
func runObjections(s state.View, w *state.Worker, v *state.Version, r *state.Run, limit int) (out []objection) {
	for i := range v.Tasks {
		if r != nil && int(r.Open) < len(r.Tasks) {
			if t, ok := s.TaskRun(r.Tasks[i]); ok && t.Status.Final() {
				continue
			}
		}
		if why := permanentObjection(s, w, &v.Tasks[i], r); why.code != "" && !slices.Contains(out, why) {
			if out = append(out, why); len(out) == limit {
				break
			}
		}
	}
	return out
}

// CanRunAll reports whether the worker could run all unfinished tasks of the run that t belongs to, if the worker were
// idle.
func CanRunAll(v state.View, w *state.Worker, t *state.TaskRun) bool {
	r, _ := v.Run(t.Run)
	version, _ := v.Version(t.Version)
	return len(runObjections(v, w, version, r, 1)) == 0
}

// CanRun reports whether the worker could run the task run if the worker were idle.
func CanRun(v state.View, w *state.Worker, t *state.TaskRun) bool {
	r, _ := v.Run(t.Run)
	return permanentObjection(v, w, v.Task(t), r).code == ""
}

// CanRunTask reports whether the worker could run a task if the worker were idle. It checks the labels that the task
// requires, but not the labels that a trigger can require for a single run.
func CanRunTask(v state.View, w *state.Worker, def *definition.Task) bool {
	return permanentObjection(v, w, def, &state.Run{}).code == ""
}

// RejectReason returns the reason why a worker can't accept a task run now, or an empty code if it can. It doesn't
// check the pin of the run.
func RejectReason(v state.View, w *state.Worker, t *state.TaskRun) cause.Code {
	return currentObjection(v, w, t).code
}

// Objections returns all reasons why a task run can't be assigned to a worker of its tenant now. If there are none, the
// state machine accepts the assignment, provided that the task run is queued and does not wait for a limit, a batch or
// the end of a pause.
func Objections(v state.View, w *state.Worker, t *state.TaskRun) (out []cause.Reason) {
	r, _ := v.Run(t.Run)
	c := candidate{view: v, worker: w, task: v.Task(t), run: r, taskRun: t}
	all := collectObjections(c)
	if all[freeSlotsIndex].code != "" {
		if p := findSlotLender(v, t, w); p != nil && w.WithSlots(v.Task(p).Slots, -1).Fits(c.task.Slots) {
			all[freeSlotsIndex] = objection{}
		}
	}
	all[pinIndex] = checkPin(c)
	all.describeEndedLease(w)
	for _, o := range all {
		if o.code != "" {
			out = append(out, o.reason())
		}
	}
	return out
}

// UnavailableReasons returns the reasons why a worker accepts no new task runs at all, or no durable ones.
func UnavailableReasons(v state.View, w *state.Worker) (out []cause.Reason) {
	all := collectObjections(candidate{view: v, worker: w, task: &definition.Task{Durable: true}, run: &state.Run{}})
	all.describeEndedLease(w)
	for _, o := range []objection{all[leaseIndex], all[modeIndex], all[stepStreamIndex]} {
		if o.code != "" {
			out = append(out, o.reason())
		}
	}
	if !w.HasFree() {
		out = append(out, cause.Because(cause.SlotsTaken))
	}
	return out
}
