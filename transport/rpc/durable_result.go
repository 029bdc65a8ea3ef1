package rpc

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/request"
)

const (
	// askDelay is how long a result waits until the worker asks for it. Two SDKs hold back all later results of a task
	// if they get one that the task doesn't await.
	askDelay = time.Second
	// orderDelay is how long a result waits for an earlier one that the task has not asked for yet.
	orderDelay = 5 * time.Second
	// sureAfter is the time after which a worker has received a result, if its stream is still open. If this is wrong,
	// an evicted task waits for the next result.
	sureAfter = 2 * time.Second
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
	// evicting is true while the cluster processes the worker's request to evict the task.
	evicting bool
	frames   []queuedFrame // the first frame is being processed
	unsent   int           // number of results that are due, but still wait for a permit or for earlier results
	// lastAnswered is when the worker last got the answer to a step.
	lastAnswered time.Time
	// lastFrame is the time of the latest frame of the task.
	lastFrame time.Time
	steps     map[stepPosition]*stepDelivery
	lastAsked int64 // the highest position of a step whose result the worker has asked for
	// endedAt is when the stream saw that the task was cancelled or had failed while it waited, or zero. The mutex
	// delivering protects this field.
	endedAt time.Time
	// handled is the number of ended steps that need no further check, in the order in which they ended. Their results
	// were sent, or the worker doesn't need them. handled is reset when the task changes to another branch.
	handled, branch int64
	// again contains the steps whose results must be checked again, even if they are handled.
	again map[stepPosition]struct{}
	// unconfirmed contains the steps whose results may have to be repeated, because the task has shown no reaction.
	unconfirmed []stepPosition
}

type queuedFrame struct {
	request *compatv1.DurableTaskRequest
	process func(*invocation, *compatv1.DurableTaskRequest)
	slots   int // number of the stream's slots that the frame uses
}

// stepDelivery describes what the worker has received about a step.
type stepDelivery struct {
	answered time.Time // when the worker got the answer to the step
	earlier  bool      // the worker got the answer on another stream, and maybe the result too
	asked    bool      // the worker has asked for the result
	sent     time.Time // when the result was sent last, or zero
	count    int       // how often the result was sent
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
		d = &stepDelivery{}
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
			i = &invocation{task: t, attempt: attempt, steps: map[stepPosition]*stepDelivery{}}
		}
		s.mu.Unlock()
		return i
	}
	i = &invocation{task: t, attempt: attempt, steps: map[stepPosition]*stepDelivery{}}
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

func (s *durableStream) markAnswered(i *invocation, branch, node int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i.lastAnswered = time.Now()
	i.delivery(stepPosition{branch, node}).answered = i.lastAnswered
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
	awaited, replaced := map[state.TaskRunID]bool{}, map[replacedAttempt]bool{}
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
				replaced[replacedAttempt{t.ID, e.GetInvocationCount() - 1}] = true
			case s.markAsked(view, t, e):
				awaited[t.ID] = true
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
	for _, t := range slices.Sorted(maps.Keys(awaited)) {
		s.sendResults(t)
	}
	return nil
}

// replacedAttempt is an attempt of a task that a later one has replaced.
type replacedAttempt struct {
	task    state.TaskRunID
	attempt int32
}

// markAsked records that the worker waits for the result of a step. It returns false if this node has not applied the
// assignment or the step yet. The worker will then ask again.
func (s *durableStream) markAsked(view state.View, t *state.TaskRun, e *compatv1.DurableTaskAwaitedCompletedEntry) bool {
	if _, ok := view.DurableStep(t.ID, e.GetBranchId(), e.GetNodeId()); !ok || s.ownWorker(view, t.Worker) == nil {
		return false
	}
	i := s.invocationOf(t.ID, e.GetInvocationCount()-1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asksForResults = true
	at := stepPosition{e.GetBranchId(), e.GetNodeId()}
	d := i.delivery(at)
	d.asked = true
	i.lastAsked = max(i.lastAsked, e.GetNodeId())
	if time.Since(d.sent) > askDelay {
		// The worker asks again, so it has not received the result.
		i.sendAgain(at)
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
		s.sendStop(i, "a later attempt of the task has replaced this one")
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
	for _, step := range s.dueResults(view, l, i, w) {
		s.sendResult(i, step, w)
	}
}

// sendResult sends the result of a step that dueResults has returned.
func (s *durableStream) sendResult(i *invocation, step *state.DurableStep, w *state.Worker) {
	size := step.ResultSize()
	for _, r := range step.Results {
		size += len(r.Data)
	}
	s.sendBuilt(size, func() *compatv1.DurableTaskResponse {
		s.mu.Lock()
		i.unsent--
		// The wait for a permit may have been long.
		i.delivery(stepPosition{step.Branch, step.Node}).sent = time.Now()
		s.mu.Unlock()
		return s.completionFrame(completionOf(i, step, w))
	})
}

// stopWaitingFunction stops the function of a task that was cancelled or has failed while a step was open. Without
// this, the function would wait forever if its worker missed the cancellation. The cancellation gets stopDelay to
// arrive first, because programs can react only to it. stopWaitingFunction returns false if it must be called again
// later.
func (s *durableStream) stopWaitingFunction(view state.View, i *invocation) (done bool) {
	if l, ok := view.DurableLog(i.task); !ok || l.Open == 0 && i.endedAt.IsZero() {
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
	defer func() { i.unsent += len(due) }()
	if i.branch != l.Branch {
		i.branch, i.handled = l.Branch, 0
	}
	due = i.repeatedResults(view, l)
	for step := range view.EndedSteps(l.Task, i.handled) {
		switch {
		case !l.Contains(step):
		case step.Attempt != i.attempt:
			if step.Node > l.Node && time.Since(i.lastFrame) < orderDelay {
				// The task will probably take this step soon, and then its result must come first.
				return due
			}
			// The task may take this step later.
			continue
		default:
			send, wait := i.checkResult(view, l, step, w)
			if wait {
				return due
			}
			if send {
				due = append(due, step)
			}
		}
		if i.handled == step.Order-1 {
			i.handled++
		}
	}
	return due
}

// checkResult decides whether the result of a step of this attempt is sent now, and records it. If wait is true, this
// result and all later ones must wait. If both are false, the worker has the result or doesn't need it. The caller must
// hold the stream's mu.
func (i *invocation) checkResult(view state.View, l *state.DurableLog, step *state.DurableStep, w *state.Worker) (send, wait bool) {
	at := stepPosition{step.Branch, step.Node}
	d := i.delivery(at)
	if !d.sent.IsZero() {
		return false, false
	}
	if d.answered.IsZero() && !d.asked {
		if len(i.frames) > 0 {
			// The answer to the step must come first.
			return false, true
		}
		i.markAnsweredEarlier(view, l)
	}
	if (step.Kind == state.StepChild || d.earlier) && asksForEach(w) && !d.asked {
		// SDKs ask in the order of the steps.
		return false, step.Node > i.lastAsked && time.Since(d.answered) < askDelay
	}
	i.markSent(at)
	return true, false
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
		if ok && step.Order != 0 && step.Order <= i.handled && step.Attempt == i.attempt && l.Contains(step) && i.delivery(at).sent.IsZero() {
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

// markAnsweredEarlier records which of the ended steps the worker has taken on another stream. It marks all of them at
// once, so that their times of askDelay don't add up. The caller must hold the stream's mu.
func (i *invocation) markAnsweredEarlier(view state.View, l *state.DurableLog) {
	for step := range view.EndedSteps(l.Task, i.handled) {
		if step.Attempt != i.attempt || !l.Contains(step) {
			continue
		}
		if d := i.delivery(stepPosition{step.Branch, step.Node}); d.answered.IsZero() && !d.asked {
			i.lastAnswered = time.Now()
			d.answered, d.earlier = i.lastAnswered, true
		}
	}
}

// asksForEach reports whether the SDK of a worker asks for each result that a task waits for, also after it has
// connected again. These SDKs hold back all later results of a task if they get one that the task doesn't await.
func asksForEach(w *state.Worker) bool {
	return w != nil && (strings.EqualFold(w.SDK, compat.SDKS_PYTHON.String()) ||
		strings.EqualFold(w.SDK, compat.SDKS_TYPESCRIPT.String()))
}

// mayLackResult reports whether the worker may not have received the result of a step that has ended.
func (s *durableStream) mayLackResult(i *invocation) bool {
	view := s.cfg.Backend.View()
	l, ok := view.DurableLog(i.task)
	if !ok {
		return false
	}
	t := view.MustTaskRun(i.task)
	// w is nil if the task run has no worker.
	w, _ := view.Worker(t.Worker)
	s.mu.Lock()
	defer s.mu.Unlock()
	if i.unsent > 0 {
		return true
	}
	for step := range view.DurableSteps(i.task) {
		if step.Order == 0 || step.Attempt != i.attempt || !l.Contains(step) {
			continue
		}
		d := i.delivery(stepPosition{step.Branch, step.Node})
		switch {
		case (step.Kind == state.StepChild || d.earlier) && asksForEach(w) && !d.asked && d.sent.IsZero():
			// The task doesn't wait for this result.
		case d.sent.IsZero(), time.Since(d.sent) < sureAfter && i.lastStepBefore(d.sent):
			return true
		}
	}
	return false
}

// lastStepBefore reports whether the task has taken no step since a time. The frame with which it is evicted doesn't
// count.
func (i *invocation) lastStepBefore(at time.Time) bool { return !i.lastAnswered.After(at) }

// sendCompletion tells the worker that a step has ended.
func (s *durableStream) sendCompletion(r *compatv1.DurableTaskEventLogEntryCompletedResponse) {
	s.send(s.completionFrame(r))
}

// completionFrame returns the frame for the result of a step. If the worker can't receive such a large message, it gets
// an error instead. Otherwise, its stream would break, with all its durable tasks, and again after each new connection.
func (s *durableStream) completionFrame(r *compatv1.DurableTaskEventLogEntryCompletedResponse) *compatv1.DurableTaskResponse {
	frame := &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EntryCompleted{EntryCompleted: r}}
	if n := proto.Size(frame); n > s.cfg.MaxMessage {
		text := "the result of the step has " + itoa(n) + " bytes, but workers can receive at most " + itoa(s.cfg.MaxMessage) +
			"; store large data elsewhere and return a reference to it"
		r.Payload, r.IsFailure, r.ErrorMessage = nil, true, &text
	}
	return frame
}

// completionOf returns the frame with the result of a step. The payload is empty or a JSON object: anything else would
// break the stream of some SDKs, with all tasks of the worker.
func completionOf(i *invocation, step *state.DurableStep, w *state.Worker) *compatv1.DurableTaskEventLogEntryCompletedResponse {
	r := &compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: i.ref(step.Branch, step.Node)}
	fail := func(text string) *compatv1.DurableTaskEventLogEntryCompletedResponse {
		r.Payload, r.IsFailure, r.ErrorMessage = nil, true, &text
		return r
	}
	switch {
	case step.State == state.StepFailed:
		// A wait fails too if its events are too large.
		ended := &state.TaskRun{Status: state.Failed, Cause: step.Cause, Error: step.Error, Why: step.Why}
		return fail(call.ErrorText(ended))
	case step.Kind == state.StepWait:
		r.Payload = waitResult(step)
	default:
		r.Payload = childResult(step)
		if r.Payload[0] != '{' && (w == nil || !strings.EqualFold(w.SDK, compat.SDKS_TYPESCRIPT.String())) {
			return fail("the output of the child run " + string(step.Child) +
				" is not a JSON object, so the SDK of this worker cannot receive it")
		}
	}
	return r
}

// waitResult returns the data of the conditions that were met, by their keys.
func waitResult(step *state.DurableStep) []byte {
	met := map[string][]json.RawMessage{}
	for k := range step.Conds {
		c := &step.Conds[k]
		switch {
		case c.State != state.CondMet:
		case c.IsSleep():
			met[c.Key] = append(met[c.Key], json.RawMessage(`{"sleep_duration":`+string(encodeString(c.Text))+`}`))
		default:
			met[c.Key] = append(met[c.Key], objectOrEmpty(c.Data))
		}
	}
	b, err := encodeResult(map[string]any{"CREATE": met})
	if err != nil {
		// Payloads of events were checked when they arrived.
		return []byte(`{"CREATE":{}}`)
	}
	return b
}

// childResult returns the output of a run with one task, or an object with the outputs of all its tasks.
func childResult(step *state.DurableStep) []byte {
	if len(step.Results) == 1 && step.Results[0].Task == "" {
		if out := bytes.TrimSpace(step.Results[0].Data); len(out) > 0 && !bytes.Equal(out, []byte("null")) {
			return out
		}
		return []byte("{}")
	}
	out := map[string]json.RawMessage{}
	for _, r := range step.Results {
		out[r.Task] = r.Data
		if len(r.Data) == 0 {
			out[r.Task] = json.RawMessage("{}")
		}
	}
	b, err := encodeResult(out)
	if err != nil {
		// Outputs were checked when they were reported.
		return []byte("{}")
	}
	return b
}

// encodeResult encodes a value as JSON. Unlike json.Marshal, it doesn't replace characters such as < by escape
// sequences, because results with HTML would become much larger.
func encodeResult(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSpace(b.Bytes()), err
}

func objectOrEmpty(data []byte) json.RawMessage {
	if text := bytes.TrimSpace(data); len(text) > 0 && text[0] == '{' {
		return text
	}
	return json.RawMessage("{}")
}
