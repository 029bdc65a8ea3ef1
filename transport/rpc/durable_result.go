package rpc

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/request"
)

// Every attempt of a task gets its results in the order in which the steps ended:
//
//   - A result waits until the attempt has repeated all steps that the task took before this result existed. The task took
//     them without the result then, so it will do that again, however slow it is.
//   - The SDKs for Python and TypeScript hold back all later results if they get one that the task doesn't await. So they
//     get a result only when they ask for it, which they do right after the answer to the step. TypeScript always asks.
//     Python doesn't for a child run that nobody awaits. Later results pass such a step only when the worker's own frames
//     show that it won't ask; see hasPassed.
const (
	// askDelay is how long a request for a result can be on its way. Within this time after a result, a request for it
	// doesn't mean that the result was lost.
	askDelay = time.Second
	// passSpan is the time between two lists of awaited results after which a missing step counts as not awaited. Python
	// sends its list every five seconds.
	passSpan = 4 * time.Second
	// unawaitedDelay is how long later results wait for a step that an earlier attempt has not awaited.
	unawaitedDelay = askDelay / 2
	// lagFactor lengthens passSpan and unawaitedDelay on an overloaded machine, where frames wait for seconds. They grow by
	// this factor times the longest time that the worker has needed to ask within the last lagMemory.
	lagFactor = 4
	lagMemory = time.Minute
	// maxStepPosition is the highest position that a stored step can have, and the start of the ranks of answers.
	maxStepPosition = 1 << 14
	// stopDelay is the time after which the function of an ended task is stopped if it still waits.
	stopDelay = time.Second
)

// resendAfter contains the times after which a result is sent again to a worker that never asks.
var resendAfter = []time.Duration{time.Second, 10 * time.Second} //nolint:gochecknoglobals // a table that is never changed

// stepPosition identifies a step within its task.
type stepPosition struct{ branch, node int64 }

// invocation is one attempt of a durable task on this stream. The stream's mu protects its fields.
type invocation struct {
	task    state.TaskRunID
	run     state.RunID // empty if this node doesn't know the task run yet
	attempt int32
	// evicting is true while the cluster processes a request that ends the attempt.
	evicting bool
	frames   []queuedFrame // the first frame is being processed
	unsent   int           // number of results that are due, but still wait for a permit or for earlier results
	// lastAnswered is when the worker last got the answer to a step.
	lastAnswered time.Time
	// continuedAt is when the worker last got a memo or an error, after which the function continues without a result.
	continuedAt time.Time
	// lastFrame is the time of the latest frame of the task.
	lastFrame time.Time
	steps     map[stepPosition]*stepDelivery
	// answers is the number of answers with steps on this stream, and lastAsked is the highest rank of a step whose result
	// the worker has asked for.
	answers, lastAsked int64
	// firstList is when the first list of awaited results arrived after the latest answer, and passedAt is when a list
	// arrived at least passSpan later. Both can be zero.
	firstList, passedAt time.Time
	lag                 *askLag // of the stream
	// hasStepped is true after the attempt's first step on this stream. beganHere is true if that was the first step of the
	// task. Then the attempt has no results from another stream.
	hasStepped, beganHere bool
	stall                 stall
	// endedAt is when the stream saw that the task was cancelled or had failed while it waited, or zero. The mutex
	// delivering protects this field.
	endedAt time.Time
	// handled is the Order up to which the ended steps need no further check. Their results were sent, or the worker
	// doesn't need them. handled is reset when the task changes to another branch.
	handled, branch int64
	lastSent        int64 // the highest Order of a result that was sent
	// again contains the steps whose results must be checked again, even if they are handled.
	again map[stepPosition]struct{}
	// unconfirmed contains the steps whose results may have to be repeated, because the task has shown no reaction.
	unconfirmed []stepPosition
}

// askLag is the longest recent time between an answer and the request for its result. The stream's mu protects it.
type askLag struct {
	longest    time.Duration
	measuredAt time.Time
}

func (l *askLag) record(lag time.Duration) {
	if lag >= l.longest || time.Since(l.measuredAt) > lagMemory {
		l.longest, l.measuredAt = lag, time.Now()
	}
}

// margin returns how much longer than usual a request can be on its way.
func (l *askLag) margin() time.Duration {
	if time.Since(l.measuredAt) > lagMemory {
		return 0
	}
	return lagFactor * l.longest
}

type queuedFrame struct {
	request *compatv1.DurableTaskRequest
	process func(*invocation, *compatv1.DurableTaskRequest)
	slots   int // number of the stream's slots that the frame uses
}

// stepDelivery describes what the worker has received about a step.
type stepDelivery struct {
	answered time.Time // when the worker got the answer to the step, or zero if that was on another stream
	// rank orders the steps by their answers. Steps from another stream come first, by their positions.
	rank  int64
	asked bool      // the worker has asked for the result
	sent  time.Time // when the result was sent last, or zero
	count int       // how often the result was sent
}

// ref returns the reference to a step that SDKs expect in answers.
func (i *invocation) ref(branch, node int64) *compatv1.DurableEventLogEntryRef {
	return &compatv1.DurableEventLogEntryRef{
		DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1, BranchId: branch, NodeId: node,
	}
}

// delivery returns the record of a step. The caller must hold the stream's mu.
func (i *invocation) delivery(at stepPosition) *stepDelivery {
	d := i.steps[at]
	if d == nil {
		d = &stepDelivery{rank: at.node}
		i.steps[at] = d
	}
	return d
}

// invocationOf returns the record of an attempt. A later attempt replaces the record of an earlier one.
func (s *durableStream) invocationOf(t state.TaskRunID, attempt int32) *invocation {
	s.mu.Lock()
	i := s.tasks[t]
	if i != nil && i.attempt >= attempt {
		if i.attempt > attempt {
			// A frame of an old invocation must not disturb the current one.
			i = &invocation{task: t, attempt: attempt, steps: map[stepPosition]*stepDelivery{}, lag: &s.lag}
		}
		s.mu.Unlock()
		return i
	}
	i = &invocation{task: t, attempt: attempt, steps: map[stepPosition]*stepDelivery{}, lag: &s.lag}
	s.tasks[t] = i
	s.mu.Unlock()
	if taskRun, ok := s.cfg.Backend.View().TaskRun(t); ok {
		s.watch(i, taskRun.Run)
	}
	return i
}

// watch makes the stream check the results of an invocation whenever its run changes.
func (s *durableStream) watch(i *invocation, run state.RunID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i.run == "" {
		i.run = run
		s.changes.Add(run)
	}
}

// forget removes the record of an invocation that has ended.
func (s *durableStream) forget(i *invocation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tasks[i.task] == i {
		delete(s.tasks, i.task)
	}
	watchesRun := func(id state.TaskRunID) bool { return s.tasks[id] != nil && s.tasks[id].run == i.run }
	if r, ok := s.cfg.Backend.View().Run(i.run); !ok || !slices.ContainsFunc(r.Tasks, watchesRun) {
		s.changes.Remove(i.run)
	}
}

// markAnswered records that the worker has got the answer to a frame with these steps.
func (s *durableStream) markAnswered(i *invocation, steps ...stepPosition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i.answers++
	i.lastAnswered, i.firstList, i.passedAt = time.Now(), time.Time{}, time.Time{}
	for _, at := range steps {
		d := i.delivery(at)
		d.answered, d.rank = i.lastAnswered, maxStepPosition+i.answers
	}
}

// ownWorker returns the worker with an ID if the stream comes from its process, and otherwise nil.
func (s *durableStream) ownWorker(view state.View, id state.WorkerID) *state.Worker {
	w, ok := view.Worker(id)
	if !ok || w.Tenant != s.tenant || !w.IsSameProcess(request.CallerForWorker(s.ctx, w)) {
		return nil
	}
	return w
}

// findTasks adds the durable tasks that the worker executes and that have taken steps through another node or on an
// earlier stream. Some SDKs never ask for the results of these steps. It is called again and again, because this node
// may not have applied the steps yet when the worker connects.
func (s *durableStream) findTasks() {
	s.mu.Lock()
	id := s.worker
	s.mu.Unlock()
	view := s.cfg.Backend.View()
	if s.ownWorker(view, id) == nil {
		return
	}
	for t := range view.Assignments(id) {
		if l, ok := view.DurableLog(t.ID); ok && l.Attempt == t.Attempt {
			s.invocationOf(t.ID, t.Attempt)
		}
	}
}

// handleStatus handles the list of results that the worker waits for.
func (s *durableStream) handleStatus(r *compatv1.DurableTaskRequest) error {
	awaited, replaced := map[taskAttempt][]stepPosition{}, map[taskAttempt]bool{}
	err := grpcserver.HandleMessage(s.ctx, r, func(ctx context.Context) error {
		view, size := s.cfg.Backend.View(), proto.Size(r)
		for _, e := range r.GetWorkerStatus().GetWaitingEntries() {
			if err := cpubudget.YieldIfLarge(ctx, size); err != nil {
				return err
			}
			t, ok := view.TaskRun(state.TaskRunID(e.GetDurableTaskExternalId()))
			switch {
			case !ok || t.Tenant != s.tenant || e.GetInvocationCount() < 1:
			case t.Attempt >= e.GetInvocationCount():
				replaced[taskAttempt{t.ID, e.GetInvocationCount() - 1}] = true
			default:
				key := taskAttempt{t.ID, e.GetInvocationCount() - 1}
				awaited[key] = append(awaited[key], stepPosition{e.GetBranchId(), e.GetNodeId()})
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for old := range replaced {
		s.sendStop(&invocation{task: old.task, attempt: old.attempt}, "a later attempt of the task has replaced this one")
	}
	byTask := func(a, b taskAttempt) int { return cmp.Compare(a.task, b.task) }
	for _, key := range slices.SortedFunc(maps.Keys(awaited), byTask) {
		if s.markAsked(key, awaited[key]) {
			s.sendResults(key.task)
		}
	}
	return nil
}

// taskAttempt identifies an attempt of a task.
type taskAttempt struct {
	task    state.TaskRunID
	attempt int32
}

// markAsked records that the worker waits for the results of steps. It records all of them at once, also those that this
// node has not applied yet, because a missing step would count as not awaited. It returns false if this node has not
// applied the assignment or any step yet. The worker will then ask again.
func (s *durableStream) markAsked(key taskAttempt, steps []stepPosition) bool {
	view := s.cfg.Backend.View()
	l, hasLog := view.DurableLog(key.task)
	if t, ok := view.TaskRun(key.task); !ok || !hasLog || s.ownWorker(view, t.Worker) == nil {
		return false
	}
	i := s.invocationOf(key.task, key.attempt)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asksForResults = true
	for _, at := range steps {
		if at.node < 1 || at.node > maxStepPosition || at.branch != l.BranchOf(at.node) {
			continue
		}
		d := i.delivery(at)
		mayBePassed := d.sent.IsZero() && !d.asked // by later results
		mayBeLost := !d.sent.IsZero() && time.Since(d.sent) > askDelay
		if mayBePassed || mayBeLost {
			i.sendAgain(at)
		}
		if !d.asked && !d.answered.IsZero() {
			s.lag.record(time.Since(i.lastAnswered))
		}
		d.asked, i.lastAsked = true, max(i.lastAsked, d.rank)
	}
	switch {
	case i.firstList.IsZero():
		i.firstList = time.Now()
	case i.passedAt.IsZero() && time.Since(i.firstList) >= passSpan+s.lag.margin():
		i.passedAt = time.Now()
	}
	return true
}

func (s *durableStream) sendResultsOfRun(id state.RunID) {
	if r, ok := s.cfg.Backend.View().Run(id); ok {
		for _, t := range r.Tasks {
			s.sendResults(t)
		}
	}
}

// sendDelayedResults sends results that had to wait for others, and repeats those that a worker may not have received.
func (s *durableStream) sendDelayedResults() {
	s.mu.Lock()
	tasks := make([]state.TaskRunID, 0, len(s.tasks))
	for id, i := range s.tasks {
		if s.asksForResults {
			i.unconfirmed = nil
		}
		i.repeatUnconfirmed()
		tasks = append(tasks, id)
	}
	s.mu.Unlock()
	for _, id := range tasks {
		s.sendResults(id)
		s.endStall(id)
	}
}

// sendResults sends the results of ended steps that a task waits for, in the order in which the steps ended. So the
// task continues in the same order in each attempt.
func (s *durableStream) sendResults(id state.TaskRunID) {
	s.delivering.lock()
	defer s.delivering.unlock()
	s.mu.Lock()
	i := s.tasks[id]
	evicting := i != nil && i.evicting
	hasFrames := i != nil && len(i.frames) > 0
	s.mu.Unlock()
	if i == nil || evicting {
		return
	}
	view := s.cfg.Backend.View()
	t, ok := view.TaskRun(id)
	switch {
	case !ok || t.Tenant != s.tenant || t.Status.Final():
		if hasFrames {
			// This node may not have applied the start of the attempt yet.
			return
		}
		mayStillWait := ok && t.Tenant == s.tenant && t.Status != state.Completed && i.attempt <= t.Attempt
		if mayStillWait && !s.stopWaitingFunction(view, i) {
			return
		}
		s.forget(i)
		return
	case t.Attempt > i.attempt:
		// The attempt was replaced, for example because the lease of the worker was lost for a moment.
		if s.isEvicting(i) {
			// The worker has asked for the eviction since the check above.
			return
		}
		if !s.isRestarting(i) { // a restart sends the stop itself, after its answer to the eviction
			s.sendStop(i, "a later attempt of the task has replaced this one")
		}
		s.forget(i)
		return
	}
	s.watch(i, t.Run)
	l, ok := view.DurableLog(id)
	if !ok || l.Attempt != i.attempt {
		return
	}
	w := s.ownWorker(view, t.Worker)
	if w == nil {
		// Any caller can name a task in a frame, but only its worker may see its results.
		return
	}
	if s.life.delaysResults(i) {
		return
	}
	due := s.dueResults(view, l, i, w)
	for k, step := range due {
		if failure := s.sendResult(i, step, w); failure != "" {
			s.returnResults(i, due[k:])
			s.inBackground(i, func() { s.failTask(i, failure) })
			return
		}
	}
}

// sendResult sends the result of a step that dueResults has returned. Most SDKs take a failed wait for a successful one
// without data. For them, sendResult sends nothing, and returns the error with which the task must fail.
func (s *durableStream) sendResult(i *invocation, step *state.DurableStep, w *state.Worker) (failure string) {
	size := step.ResultSize()
	for _, r := range step.Results {
		size += len(r.Data)
	}
	s.sendBuilt(size, func() *compatv1.DurableTaskResponse {
		frame := s.completionFrame(completionOf(i, step, w))
		if r := frame.GetEntryCompleted(); r.GetIsFailure() && step.Kind == state.StepWait && !hasSDK(w, compat.SDKS_GO) {
			failure = "the wait in step " + itoa(step.Node) + " has failed: " + r.GetErrorMessage()
			return nil
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		i.unsent--
		// The wait for a permit may have been long.
		i.delivery(stepPosition{step.Branch, step.Node}).sent = time.Now()
		return frame
	})
	return failure
}

// returnResults takes back results that dueResults has returned, and that weren't sent.
func (s *durableStream) returnResults(i *invocation, steps []*state.DurableStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i.unsent -= len(steps)
	for _, step := range steps {
		i.sendAgain(stepPosition{step.Branch, step.Node})
	}
}

// stopWaitingFunction stops the function of a task that was cancelled or has failed while a step was open. Without
// this, the function would wait forever if its worker missed the cancellation. The cancellation gets stopDelay to
// arrive first, because programs can react only to it. stopWaitingFunction returns false if it must be called again
// later.
func (s *durableStream) stopWaitingFunction(view state.View, i *invocation) (done bool) {
	l, ok := view.DurableLog(i.task)
	if mayWait := ok && (l.Open != 0 || !i.endedAt.IsZero()); !mayWait {
		return true
	}
	if i.endedAt.IsZero() {
		i.endedAt = time.Now()
	}
	if time.Since(i.endedAt) < stopDelay {
		return false
	}
	s.sendStop(i, "the task has ended")
	return true
}

// dueResults returns the ended steps whose results must be sent now, and records that they are.
func (s *durableStream) dueResults(view state.View, l *state.DurableLog, i *invocation, w *state.Worker) (due []*state.DurableStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() {
		if i.unsent += len(due); len(due) > 0 {
			i.lastSent = max(i.lastSent, due[len(due)-1].Order)
		}
	}()
	if i.branch != l.Branch {
		i.branch, i.handled = l.Branch, 0
	}
	due = i.repeatedResults(view, l)
	next := view.NextStepToRepeat(l)
	for step := range view.EndedSteps(l.Task, i.handled) {
		if l.Contains(step) {
			if awaitsRepeat := next != nil && next.Precedes(step); step.Attempt != i.attempt || awaitsRepeat {
				return due
			}
			send, wait := i.checkResult(step, w)
			if wait {
				return due
			}
			if send {
				due = append(due, step)
			}
		}
		i.handled = step.Order
	}
	return due
}

// checkResult decides whether the result of a step of this attempt is sent now, and records it. If wait is true, this
// result and all later ones must wait. If both are false, the worker has the result or doesn't need it. The caller must
// hold the stream's mu.
func (i *invocation) checkResult(step *state.DurableStep, w *state.Worker) (send, wait bool) {
	at := stepPosition{step.Branch, step.Node}
	switch d := i.delivery(at); {
	case !d.sent.IsZero():
		return false, false
	case d.asked:
	case d.answered.IsZero() && len(i.frames) > 0:
		// The answer to the step must come first.
		return false, true
	case asksForEach(w):
		return false, !i.hasPassed(step, d, w)
	}
	i.markSent(at)
	return true, false
}

// hasPassed reports whether the function has continued after the answer to a step, without asking for its result. The
// caller must hold the stream's mu.
func (i *invocation) hasPassed(step *state.DurableStep, d *stepDelivery, w *state.Worker) bool {
	switch {
	case d.rank < i.lastAsked:
		return true
	case len(i.frames) > 0 && !i.evicting, !d.answered.IsZero() && hasSDK(w, compat.SDKS_TYPESCRIPT):
		return false
	case step.Unasked >= state.NeverAsked,
		step.Unasked >= state.SurelyUnasked && time.Since(i.lastAnswered) >= unawaitedDelay+i.lag.margin():
		return true
	}
	// A worker that was blocked sends its list before it reads the answer, and its request right after that.
	return !i.passedAt.IsZero() && time.Since(i.passedAt) >= askDelay+i.lag.margin()
}

// sendAgain makes dueResults check the result of a step again, as if it had not been sent. The caller must hold the
// stream's mu.
func (i *invocation) sendAgain(at stepPosition) {
	i.delivery(at).sent = time.Time{}
	if i.again == nil {
		i.again = map[stepPosition]struct{}{}
	}
	i.again[at] = struct{}{}
}

// repeatUnconfirmed marks results to be sent again if the task has not reacted to them in time. The caller must hold
// the stream's mu.
func (i *invocation) repeatUnconfirmed() {
	i.unconfirmed = slices.DeleteFunc(i.unconfirmed, func(at stepPosition) bool {
		d := i.delivery(at)
		if d.count > len(resendAfter) || !i.lastFrame.Before(d.sent) {
			return true
		}
		overdue := time.Since(d.sent) > resendAfter[d.count-1]
		if overdue {
			i.sendAgain(at)
		}
		return overdue
	})
}

// repeatedResults returns the handled steps whose results must be sent now, in the order in which they ended. The
// caller must hold the stream's mu.
func (i *invocation) repeatedResults(view state.View, l *state.DurableLog) (due []*state.DurableStep) {
	for at := range i.again {
		step, ok := view.DurableStep(l.Task, at.branch, at.node)
		isHandled := ok && step.Order != 0 && step.Order <= i.handled
		if isHandled && step.Attempt == i.attempt && l.Contains(step) && i.delivery(at).sent.IsZero() {
			i.markSent(at)
			due = append(due, step)
		}
	}
	i.again = nil
	slices.SortFunc(due, func(a, b *state.DurableStep) int { return cmp.Compare(a.Order, b.Order) })
	return due
}

// markSent records that the result of a step is sent. The caller must hold the stream's mu.
func (i *invocation) markSent(at stepPosition) {
	d := i.delivery(at)
	d.sent = time.Now()
	d.count++
	i.unconfirmed = append(i.unconfirmed, at)
}

// asksForEach reports whether the SDK of a worker asks for each result that a task waits for, also after it has
// connected again. These SDKs hold back all later results of a task if they get one that the task doesn't await.
func asksForEach(w *state.Worker) bool {
	return hasSDK(w, compat.SDKS_PYTHON) || hasSDK(w, compat.SDKS_TYPESCRIPT)
}

// hasSDK reports whether a worker uses an SDK for a language. w can be nil.
func hasSDK(w *state.Worker, language compat.SDKS) bool {
	return w != nil && strings.EqualFold(w.SDK, language.String())
}
