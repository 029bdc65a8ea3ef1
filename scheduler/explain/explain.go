// Package explain reports why task runs, runs and sticky keys wait, and predicts the results of a new run or a drain. Like
// the scheduler, it is a pure function of the replicated state. It changes nothing.
//
//	explain.go    the explanations of task runs, runs, pins and workers (limpet explain)
//	key.go        the explanations of sticky keys; call.go words them for the calls of classes
//	workers.go    the objections to each worker; queue.go finds the position in the queue
//	facts.go      the evidence for each reason; history.go lists the earlier reasons
//	waitlist.go   all waiting task runs, grouped by reason
//	predict.go    what would happen to a new run, or to the runs of a drained worker
package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// Explainer reports why a task run waits, why a run has its worker, and what a worker is doing. It applies the rules
// that the scheduler and the state machine apply. Its methods only read the view and need no lock.
type Explainer struct{}

// The kinds of objects that an explanation can be about.
const (
	kindTask   = "task"
	kindRun    = "run"
	kindPin    = "pin"
	kindWorker = "worker"
	kindKey    = "key"
)

// maxListedTasks limits the task runs in the explanation of a run. maxFacts limits the evidence for one reason.
const (
	maxListedTasks = 20
	maxFacts       = 5
)

// TaskRun explains why a task run waits, or why it was assigned to its worker. For a queued task run, the explanation
// also lists the workers and the objections to each.
func (Explainer) TaskRun(v state.View, t *state.TaskRun) *limpetv1.Explanation {
	return explainTaskRun(newTenantWorkers(v, t.Tenant), t)
}

func explainTaskRun(v *tenantWorkers, t *state.TaskRun) *limpetv1.Explanation {
	e := explainTaskBriefly(v, t)
	if t.WantsWorker() {
		e.Workers, e.MoreWorkers = relevantVerdicts(v, t)
		e.Queue = queuePosition(v, t)
	}
	if why := fsm.DelayOfRunningCall(v.View, t); why != nil {
		e.Facts = delayFacts(*why)
	}
	e.History = waitHistory(v, t, e.GetPrimary())
	return e
}

// relevantVerdicts is like [workerVerdicts], but compares workers for a call only if no worker has its key.
func relevantVerdicts(v *tenantWorkers, t *state.TaskRun) ([]*limpetv1.WorkerVerdict, []*limpetv1.VerdictCount) {
	if !fsm.BelongsToClass(v.View, t) {
		return workerVerdicts(v, t)
	}
	if _, isPinned := v.Pin(t.Run); isPinned {
		return nil, nil
	}
	return workerVerdicts(v.forCall(t), t)
}

// Run explains a run by the task run that needs attention most. The explanation also lists the task runs of the run.
func (Explainer) Run(view state.View, r *state.Run) *limpetv1.Explanation {
	e, v := &limpetv1.Explanation{}, newTenantWorkers(view, r.Tenant)
	tasks := tasksByUrgency(v, r)
	if len(tasks) > 0 && !r.Status.Final() {
		e = explainTaskRun(v, tasks[0])
	}
	e.Kind, e.Id, e.RunId, e.State = kindRun, string(r.ID), string(r.ID), r.Status.String()
	setStateAge(e, elapsedSince(view, cmp.Or(r.FinishedWall, r.StartedWall, r.ReplayedWall, r.CreatedWall)))
	version, ok := v.Version(r.Version)
	if ok {
		e.Name, e.Workflow = version.Name, version.Name
	}
	e.Placement = pinPlacement(view, r)
	e.StickyKey = stickyKeyName(r)
	e.ClassName, e.Method = view.CallOf(r)
	if e.Restarts = r.Restarts; r.RestartWhy != nil {
		e.RestartReason = say.Reason(*r.RestartWhy)
	}
	for i, t := range tasks {
		if i == maxListedTasks {
			e.MoreTasks = int32(len(tasks) - i)
			break
		}
		e.Tasks = append(e.Tasks, explainTaskBriefly(v, t))
	}
	if t := firstWithStatus(tasks, r.Status); t != nil {
		e.Error = taskRunError(t)
	}
	return e
}

// Pin explains why a run is pinned to its worker, and which of its task runs wait there.
func (x Explainer) Pin(v state.View, p *state.Pin) *limpetv1.Explanation {
	r := v.MustRun(p.Run)
	e := x.Run(v, r)
	e.Kind, e.State, e.Error = kindPin, p.Strategy.String(), ""
	setStateAge(e, v.Now().Sub(p.Since))
	return e
}

// Worker explains why a worker accepts no new task runs, if so, which task runs wait for it, and which sticky keys it holds.
func (Explainer) Worker(v state.View, w *state.Worker) *limpetv1.Explanation {
	e := &limpetv1.Explanation{
		Kind: kindWorker, Id: string(w.ID), Name: w.Name, State: w.StatusText(),
	}
	setStateAge(e, workerStateAge(v, w))
	if w.StatusMode() == state.ModeDraining && w.DrainBy != 0 && !w.Drained {
		e.Deadline = newWaitDeadline(v, "drain", w.DrainBy)
	}
	for _, why := range fsm.UnavailableReasons(v, w) {
		x := explainReason(why, adviseOnWorker(w, say.GuideTo(why, "", string(w.ID))))
		switch why.Code { //nolint:exhaustive // the others need no evidence
		case cause.LeaseNotLive, cause.WorkerStopped:
			x.Evidence = append(x.Evidence, leaseFact(v, w))
		case cause.StepStreamClosed:
			closedFor := v.Now().Sub(w.Steps.ClosedAt).Round(time.Second)
			x.Evidence = []string{"its stream to " + string(w.Steps.Node) + " ended " + closedFor.String() + " ago"}
		case cause.SlotsTaken:
			x.Evidence = slotHolders(v, w, w.Slots)
		}
		e.Reasons = append(e.Reasons, x)
	}
	if len(e.GetReasons()) > 0 {
		e.Primary = e.GetReasons()[0].GetCode()
	}
	e.Waiting, e.Facts = waitingGroupsOf(v, w), append(keysOfWorkerFacts(v, w), diskOfWorkerFacts(v, w)...)
	return e
}

// workerStateAge returns for how long a worker has had its status and, if it is paused or draining, this mode.
func workerStateAge(v state.View, w *state.Worker) time.Duration {
	age := v.Now().Sub(w.Lease.Since)
	if n := len(w.Past); n > 0 && w.StatusMode() != state.ModeActive {
		return min(age, max(0, elapsedSince(v, w.Past[n-1].Wall)))
	}
	return age
}

// tasksByUrgency returns the task runs of a run, the most urgent first: queued task runs that need an operator, other
// queued task runs, task runs that wait for a retry or are at a worker, evicted and blocked ones, and finished ones.
func tasksByUrgency(v *tenantWorkers, r *state.Run) []*state.TaskRun {
	rank := func(t *state.TaskRun) int {
		switch t.Status {
		case state.Queued:
			return say.UrgencyOf(v.waitReasons(t)[0].Code).Rank()
		case state.Backoff, state.Assigned:
			return 4
		case state.Running, state.Evicted:
			return 5
		case state.Blocked:
			return 6
		case state.Failed, state.Cancelled:
			return 7
		case state.Completed, state.Skipped:
		}
		return 8
	}
	type ranked struct {
		*state.TaskRun
		rank int
	}
	var list []ranked
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok {
			list = append(list, ranked{t, rank(t)})
		}
	}
	slices.SortStableFunc(list, func(a, b ranked) int { return cmp.Compare(a.rank, b.rank) })
	out := make([]*state.TaskRun, len(list))
	for i := range list {
		out[i] = list[i].TaskRun
	}
	return out
}

// explainTaskBriefly is like explainTaskRun, but leaves out the comparison of all workers, the position in the queue,
// and the history of the wait.
func explainTaskBriefly(v *tenantWorkers, t *state.TaskRun) *limpetv1.Explanation {
	def := v.Task(t)
	e := &limpetv1.Explanation{Kind: kindTask, Id: string(t.ID), Name: def.Name, State: t.Status.String(), RunId: string(t.Run)}
	setStateAge(e, unknownDuration)
	if version, ok := v.Version(t.Version); ok {
		e.Workflow = version.Name
	}
	switch t.Status {
	case state.Queued:
		setStateAge(e, v.Now().Sub(t.QueuedAt))
		kind := "schedule_timeout"
		if t.Paused {
			kind = "queue_ttl"
		}
		e.Deadline = newWaitDeadline(v.View, kind, t.ScheduleBy)
	case state.Assigned:
		setStateAge(e, elapsedSince(v.View, t.AssignedWall))
		e.Deadline = newWaitDeadline(v.View, "delivery_timeout", t.Deadline)
	case state.Running:
		setStateAge(e, elapsedSince(v.View, t.StartedWall))
		e.Deadline = newWaitDeadline(v.View, "execution_timeout", t.ExecuteBy)
	case state.Evicted:
		if past := t.Past; len(past) > 0 { // the eviction is its latest event
			setStateAge(e, elapsedSince(v.View, past[len(past)-1].Wall))
		}
		e.Deadline = newWaitDeadline(v.View, "retry", t.Deadline)
	case state.Backoff:
		e.Deadline = newWaitDeadline(v.View, "retry", t.Deadline)
	case state.Blocked:
		e.Deadline = newWaitDeadline(v.View, "sleep", t.Deadline)
	case state.Completed, state.Failed, state.Cancelled, state.Skipped:
		setStateAge(e, elapsedSince(v.View, t.FinishedWall))
		e.Error = taskRunError(t)
	}
	if !t.Status.Final() && t.Status != state.Running {
		for _, why := range v.waitReasons(t) {
			x := explainTaskReason(v.View, t, why)
			if v.IsCall(t) {
				x.Evidence = factsForCall(v, t, why)
			} else {
				x.Evidence = factsForReason(v, t, why)
			}
			e.Reasons = append(e.Reasons, x)
		}
	}
	if w, ok := v.Worker(t.Worker); ok && t.Status.Held() && w.Lease.State == state.LeaseSuspect {
		why := cause.Because(cause.WorkerSuspect, w.Name, roundedText(v.Now().Sub(w.Lease.Since)))
		if because := w.StatusReason(); because != nil {
			why = why.From(*because)
		}
		x := explainTaskReason(v.View, t, why)
		if !v.IsCall(t) { // the summary has all the facts that matter for a call
			x.Evidence = pinFacts(v.View, t, why)
		}
		e.Reasons = append(e.GetReasons(), x)
	}
	if t.Status == state.Running {
		for _, why := range fsm.RunningTaskReasons(v.View, t) {
			e.Reasons = append(e.Reasons, explainTaskReason(v.View, t, why))
		}
	}
	if len(e.GetReasons()) > 0 {
		e.Primary = e.GetReasons()[0].GetCode()
	}
	if r, ok := v.Run(t.Run); ok && r.Sticky != nil {
		e.StickyKey = stickyKeyName(r)
		e.ClassName, e.Method = v.CallOf(r)
	}
	e.Placement = explainPlacement(v.View, t)
	return e
}

// firstWithStatus returns the task run that ended first with the status as, which is the status of the run. It ignores
// task runs that ended only because a parent task had failed or was cancelled. It returns nil if there is none or if
// the run is unfinished.
func firstWithStatus(tasks []*state.TaskRun, as state.Status) (found *state.TaskRun) {
	for _, t := range tasks {
		causedStatus := as.Final() && t.Status == as && t.Cause != cause.ParentEnded
		if causedStatus && (found == nil || t.FinishedWall < found.FinishedWall) {
			found = t
		}
	}
	return found
}

// taskRunError returns why a task run failed, was cancelled or was skipped.
func taskRunError(t *state.TaskRun) string { return say.End(t.Cause, t.Error, t.Why) }

// explainTaskReason explains a reason why a task run waits, with advice that fits its key and its worker.
func explainTaskReason(v state.View, t *state.TaskRun, why cause.Reason) *limpetv1.ExplainedReason {
	g := fsm.GuideTo(v, t, why)
	if r, ok := v.Run(t.Run); ok && r.Sticky != nil {
		g = g.ForStickyKey(stickyKeyName(r), releaseLetsRunGo(v, r))
	}
	if p, ok := v.Pin(t.Run); ok {
		w, _ := v.Worker(p.Worker)
		g = adviseOnWorker(w, g)
	}
	return explainReason(why, g)
}

// adviseOnWorker adapts a guide if the worker w drains because its program is stopping. w can be nil.
func adviseOnWorker(w *state.Worker, g say.Guide) say.Guide {
	if w != nil && w.OwnMode && w.Mode == state.ModeDraining {
		return g.ForStoppingWorker(string(w.ID))
	}
	return g
}

func explainReason(why cause.Reason, g say.Guide) *limpetv1.ExplainedReason {
	return &limpetv1.ExplainedReason{
		Code: why.Code.Name(), Label: g.Label, Class: string(g.Urgency), Summary: g.Summary, ClearsWhen: g.Clears,
		Action: g.Do, ActionSolves: g.Solves, Caution: g.Caution,
	}
}

// newWaitDeadline describes the time at which a wait ends; kind is the type of the timeout. It returns nil if at is 0,
// which means that the wait has no limit.
func newWaitDeadline(v state.View, kind string, at state.Instant) *limpetv1.WaitDeadline {
	if at == 0 {
		return nil
	}
	in := at.Sub(v.Now())
	out := &limpetv1.WaitDeadline{Kind: kind, AtMs: (v.Wall() + int64(in)) / int64(time.Millisecond)}
	out.InSeconds = in.Seconds() //det:ok reported only, not replicated
	return out
}

// unknownDuration stands for a duration that the state does not record.
const unknownDuration = -time.Second

// elapsedSince returns how much time has passed since wall, a wall-clock time in Unix nanoseconds. It returns
// unknownDuration if wall is 0.
func elapsedSince(v state.View, wall int64) time.Duration {
	if wall == 0 {
		return unknownDuration
	}
	return time.Duration(v.Wall() - wall)
}

// setStateAge stores for how long the explained object has been in its present state. If d is unknownDuration, the
// explanation contains -1 second.
func setStateAge(e *limpetv1.Explanation, d time.Duration) {
	e.StateSeconds = d.Seconds() //det:ok reported only, not replicated
}

// explainPlacement explains why a task run was assigned to its current worker or, after its end, to its last one. It
// returns nil if the task run is waiting.
func explainPlacement(v state.View, t *state.TaskRun) *limpetv1.Placement {
	if isWaiting := !t.Status.Held() && !t.Status.Final(); t.Worker == "" || isWaiting {
		return nil
	}
	out := &limpetv1.Placement{Worker: string(t.Worker), WorkerName: workerName(v, t.Worker), Code: t.Reason}
	def := v.Task(t)
	for p := range v.Profiles(t.Tenant, def.Action) {
		out.WorkersNow += int64(p.Count())
		if p.Worker().CouldFit(def.Slots) && meetsWishes(v.Wishes(t), p.Labels) {
			out.CandidatesNow += int64(p.Serving)
		}
	}
	if w, ok := v.Worker(t.Worker); ok {
		out.LabelScore, _ = scheduler.LabelScore(v.Wishes(t), w.Labels)
	}
	pin, ok := v.Pin(t.Run)
	if ok {
		out.Pin = pinOrigin(v, pin)
	}
	out.Summary = placementSummary(v, t, pin, out)
	return out
}

func placementSummary(v state.View, t *state.TaskRun, pin *state.Pin, p *limpetv1.Placement) string {
	switch t.Reason {
	case scheduler.ReasonPinned:
		if v.IsCall(t) {
			return onWorkerOfKey
		}
		if pin == nil {
			return "the run was pinned to " + p.GetWorkerName()
		}
		return fmt.Sprintf("the run is pinned %s to %s: %s", pin.Strategy, p.GetWorkerName(), pinReason(v, pin))
	case scheduler.ReasonPinMoved:
		return "the run moved to this worker because its previous worker was gone or draining"
	case scheduler.ReasonOverflow:
		return "the worker that the run is pinned to was full or paused, so only this task ran here"
	case scheduler.ReasonParent:
		return "a task on this worker started the run, and such runs stay on the same worker if it has room"
	case scheduler.ReasonDisk:
		return "the disk of this worker has the folder of the key"
	case scheduler.ReasonLabels:
		return fmt.Sprintf("this worker had the best score for the preferred labels of the task: %d", p.GetLabelScore())
	case scheduler.ReasonLeastLoaded:
		return "this worker had the lowest share of slots in use"
	}
	return ""
}

// pinReason returns why the run is pinned to its worker.
func pinReason(v state.View, p *state.Pin) string {
	if r, ok := v.Run(p.Run); ok && r.Sticky != nil && !r.UsesKey() {
		return fmt.Sprintf("it frees the state of the sticky key %q on this worker", stickyKeyName(r))
	}
	switch p.Cause {
	case state.PinKey:
		return "it follows its sticky key"
	case state.PinFirst:
		if first := pinningTask(v, p); first != "" {
			return "its first task, " + first + ", was assigned to this worker"
		}
		return "its first task was assigned to this worker"
	case state.PinDesired:
		return "the request that started the run chose this worker"
	case state.PinMoved:
		return "it moved from " + workerName(v, p.From) + ", which was gone or draining"
	case state.PinAgain:
		return "it was released from " + workerName(v, p.From) + " and pinned again"
	case state.PinOperator:
		return "an operator moved it to this worker"
	}
	return p.Cause.String()
}

// pinningTask returns the name of the task whose assignment created the pin. If that task has been retried, its
// assignment is newer than the pin, and pinningTask returns "".
func pinningTask(v state.View, p *state.Pin) string {
	r, ok := v.Run(p.Run)
	if !ok {
		return ""
	}
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok && t.AssignedWall == p.Wall && t.Worker == p.Worker {
			return v.Task(t).Name
		}
	}
	return ""
}

func pinOrigin(v state.View, p *state.Pin) *limpetv1.PinOrigin {
	out := &limpetv1.PinOrigin{
		Strategy: p.Strategy.String(), Worker: string(p.Worker), WorkerName: workerName(v, p.Worker), Cause: p.Cause.String(),
		Moves: p.Moves, Overflows: p.Overflows, From: string(p.From),
	}
	out.AgeSeconds = v.Now().Sub(p.Since).Seconds() //det:ok reported only, not replicated
	return out
}

// pinPlacement explains the pin of a run. It returns nil if the run has no pin.
func pinPlacement(v state.View, r *state.Run) *limpetv1.Placement {
	p, ok := v.Pin(r.ID)
	if !ok {
		return nil
	}
	out := &limpetv1.Placement{
		Worker: string(p.Worker), WorkerName: workerName(v, p.Worker), Code: scheduler.ReasonPinned, Pin: pinOrigin(v, p),
		Summary: fmt.Sprintf("pinned %s to %s: %s", p.Strategy, workerName(v, p.Worker), pinReason(v, p)),
	}
	if class, _ := v.CallOf(r); class != "" {
		out.Summary = onWorkerOfKey
	}
	return out
}

// workerName returns the name of a worker, or its ID if the state no longer has the worker.
func workerName(v state.View, id state.WorkerID) string {
	if w, ok := v.Worker(id); ok && w.Name != "" {
		return w.Name
	}
	return string(id)
}

func meetsWishes(wishes []state.LabelWish, labels []state.Label) bool {
	_, ok := scheduler.LabelScore(wishes, labels)
	return ok
}
