package rpc

import (
	"errors"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file contains the cases in which the node ends an attempt that the worker wants to continue. A task can catch any
// error, and would then continue in a way that later attempts don't repeat. So the node sends no error in these cases:
//
//	case                                  the node
//	-----------------------------------   ------------------------------------------------------------------------
//	there is no room for a step           repeats the command for a while, and then holds the task (fsm/durable_evict.go)
//	a step differs from the stored ones   holds the task. Only after a replay does the task get NON_DETERMINISM
//	the SDK can't raise a step's error    fails the task
//	the task waits on a draining worker   evicts the task
//
// # Trials
//
// A step that differs can also come from unchanged code: a parallel branch reaches a new step before another branch has
// repeated its stored ones. The node can't delay the answer until it knows, because SDKs send one step at a time. So some
// attempts of a task on hold are trials. The early step gets a placeholder as its answer, which starts nothing and has no
// result. If the attempt then repeats all stored steps, the node stores the early step too, and the task starts another
// attempt, which finds it. Otherwise, the task is put on hold again.

const (
	// roomPatience is how long a step waits for room on its worker. Its first pause is firstRoomPause, and each further one
	// is twice as long, up to a second.
	roomPatience   = 10 * time.Second
	firstRoomPause = 50 * time.Millisecond
	// trialPatience is how long a trial may go without a step, for each hold in a row.
	trialPatience = 5 * time.Second
	// drainPatience is how long a waiting task stays on a draining worker. Short waits end in this time.
	drainPatience = 2 * time.Second
)

// stall contains the fields of an invocation that only this file uses. The stream's mu protects them.
type stall struct {
	earlyStep    *limpetv1.Command // the first step of a trial that got a placeholder, or nil
	placeholders int64
	leavingSince time.Time // when the stream first saw that the worker drains or stops, or zero
}

// isTemporary reports whether a refused step can succeed later. Refusals of a whole call come from a busy leader.
func isTemporary(no *fsm.Refusal) bool {
	return fsm.IsTemporaryRefusal(no) && (no.Why.Code != "" || no.Field == "call")
}

// submitWhenRoom is like submit, but repeats the command while there is no room for it.
func (s *durableStream) submitWhenRoom(i *invocation, r *compatv1.DurableTaskRequest, what string, prepare prepareFunc) (fsm.Result, error) {
	giveUp, pause := time.Now().Add(s.patienceForRoom(i)), firstRoomPause
	for part := 0; ; {
		res, err := s.submit(i, r, what, part, prepare)
		if err == nil && len(res.IDs) == 0 && r.GetTriggerRuns() != nil {
			// Some of the child runs have started.
			part, pause = part+1, firstRoomPause
			continue
		}
		if no, ok := errors.AsType[*fsm.Refusal](err); !ok || !isTemporary(no) || time.Now().After(giveUp) {
			return res, err
		}
		select {
		case <-s.ctx.Done():
			return res, s.ctx.Err()
		case <-time.After(pause):
			pause = min(2*pause, time.Second)
		}
	}
}

// patienceForRoom returns how long a step can wait for room without a risk of the execution timeout.
func (s *durableStream) patienceForRoom(i *invocation) time.Duration {
	view := clusterapi.ViewNow(s.cfg.Backend)
	if t, ok := view.TaskRun(i.task); ok && t.ExecuteBy != 0 {
		return min(roomPatience, t.ExecuteBy.Sub(view.Now())/2)
	}
	return roomPatience
}

// roomHold returns the hold for a task whose step was refused for lack of room.
func roomHold(no *fsm.Refusal) *cause.Reason {
	why := no.Why
	if why.Code == "" {
		why = cause.Quote(no.Want)
	}
	return new(cause.Because(cause.StepWaitsForRoom).From(why))
}

// canHold reports whether a task is put on hold instead of getting an error. A user who has replayed a task waits for the outcome,
// and the published SDKs' programs catch the error for a changed step then.
func (s *durableStream) canHold(i *invocation, hasChanged bool) bool {
	view := s.cfg.Backend.View()
	l, ok := view.DurableLog(i.task)
	isUnattended := ok && !l.Replayed
	return view.Has(feature.DurableHolds) && (!hasChanged || isUnattended)
}

// handleChangedStep handles the command of a step that differs from the stored ones. It has the results of propose.
func (s *durableStream) handleChangedStep(i *invocation, no *fsm.Refusal, cmd *limpetv1.Command) (ids []string, ok bool) {
	view := s.cfg.Backend.View()
	t, ok := view.TaskRun(i.task)
	if !ok || t.Attempt != i.attempt || !view.IsTrial(t) {
		s.stopAttempt(i, new(cause.Because(cause.CodeChanged).From(no.Why)))
		return nil, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if i.stall.earlyStep == nil {
		i.stall.earlyStep = cmd
	}
	placeholder := func() []string {
		i.stall.placeholders++
		return []string{"1", itoa(maxStepPosition + i.stall.placeholders)}
	}
	if cmd.GetAddChildren() == nil {
		return placeholder(), true
	}
	for _, run := range cmd.GetAddChildren().GetRuns() {
		ids = append(append(ids, placeholder()...), run.GetRunId())
	}
	return ids, true
}

// endTrial ends a trial that has repeated all stored steps, and stores its early step. It returns false if the attempt can
// continue, because it is no such trial or has no placeholder.
func (s *durableStream) endTrial(i *invocation) (hasEnded bool) {
	view := s.cfg.Backend.View()
	t, ok := view.TaskRun(i.task)
	if !ok || t.Attempt != i.attempt {
		return false
	}
	s.mu.Lock()
	// Another stream may have sent placeholders.
	isContinuedTrial := !i.beganHere && view.IsTrial(t)
	early, hasPlaceholders := i.stall.earlyStep, i.stall.earlyStep != nil || isContinuedTrial
	s.mu.Unlock()
	if l, ok := view.DurableLog(i.task); !ok || !hasPlaceholders || l.Attempt != i.attempt || view.NextStepToRepeat(l) != nil {
		return false
	}
	if early != nil {
		// If the step isn't stored, the next attempt takes it again.
		_ = s.proposeAlone(i, "store a step of", &limpetv1.Command{Kind: early.GetKind()})
	}
	cmd := s.evictCommand(i, "its branches have taken their steps in another order")
	cmd.GetEvictTask().Unsure = true
	s.endAttempt(i, cmd, cmd.GetEvictTask().GetReason())
	return true
}

// endStall is called once a second. It ends a trial that takes no more steps, and evicts a waiting task whose worker is
// leaving.
func (s *durableStream) endStall(id state.TaskRunID) {
	view := s.cfg.Backend.View()
	t, isKnown := view.TaskRun(id)
	l, hasLog := view.DurableLog(id)
	if !isKnown || !hasLog || !t.Status.Held() || !view.Has(feature.DurableHolds) {
		return
	}
	w := s.ownWorker(view, t.Worker)
	s.mu.Lock()
	i := s.tasks[id]
	isIdle := w != nil && i != nil && i.attempt == t.Attempt && len(i.frames) == 0
	hasFailedTrial := isIdle && i.stall.earlyStep != nil && time.Since(i.lastFrame) >= trialPatience*time.Duration(l.Holds)
	mustLeave := isIdle && i.mustLeave(view, t, w) && i.isWaiting(view, l, w)
	s.mu.Unlock()
	switch {
	case hasFailedTrial:
		s.inBackground(i, func() { s.stopAttempt(i, view.HoldOf(t)) })
	case mustLeave:
		const why = "its worker is draining or stopping"
		s.inBackground(i, func() { s.endAttempt(i, s.evictCommand(i, why), why) })
	}
}

// mustLeave reports whether a task keeps its worker from ending. The caller must hold the stream's mu.
func (i *invocation) mustLeave(view state.View, t *state.TaskRun, w *state.Worker) bool {
	p, isPinned := view.Pin(t.Run)
	// An operator's drain waits for a HARD run anyway.
	isDraining := w.Mode == state.ModeDraining && (w.OwnMode || !isPinned || p.Strategy != definition.StrategyHard)
	isPausedBySDK := w.Mode == state.ModePaused && w.OwnMode
	if !isDraining && !isPausedBySDK {
		i.stall.leavingSince = time.Time{}
		return false
	}
	if i.stall.leavingSince.IsZero() {
		i.stall.leavingSince = time.Now()
	}
	// An SDK that stops pauses its worker, and evicts only the tasks that wait at this moment.
	beganLate := i.lastAnswered.After(i.stall.leavingSince.Add(-2 * durableCheckInterval))
	return time.Since(i.stall.leavingSince) >= drainPatience && (isDraining || beganLate)
}

// isWaiting reports whether the function of a task waits for an open step. The caller must hold the stream's mu.
func (i *invocation) isWaiting(view state.View, l *state.DurableLog, w *state.Worker) bool {
	for step := range view.DurableSteps(i.task) {
		if step.State != state.StepOpen || step.Kind == state.StepMemo || step.Attempt != i.attempt || !l.Contains(step) {
			continue
		}
		waitsUnasked := step.Kind == state.StepWait && !asksForEach(w)
		if i.delivery(stepPosition{step.Branch, step.Node}).asked || waitsUnasked {
			return true
		}
	}
	return false
}

// inBackground runs a function that ends an attempt, so that the stream's other tasks don't wait for the leader. It does
// nothing if the attempt is already ending.
func (s *durableStream) inBackground(i *invocation, end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !i.evicting {
		i.evicting = true
		s.ending.Go(end)
	}
}

// stopAttempt takes a task away from its worker, and holds it.
func (s *durableStream) stopAttempt(i *invocation, hold *cause.Reason) {
	cmd := s.evictCommand(i, "")
	cmd.GetEvictTask().Unsure = true
	if hold != nil {
		cmd.GetEvictTask().Hold = fsm.ReasonToProto(*hold)
	}
	s.endAttempt(i, cmd, "the task can't take its next step now, and tries again later; see `limpet explain`")
}

// failTask fails a task. Retries would fail in the same way.
func (s *durableStream) failTask(i *invocation, why string) {
	why = input.ShortenError(why)
	s.endAttempt(i, &limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{
		TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Error: why, NoRetry: true,
	}}}, why)
}

// endAttempt proposes a command that ends an attempt, and then tells the worker to stop the function.
func (s *durableStream) endAttempt(i *invocation, cmd *limpetv1.Command, why string) {
	s.setEvicting(i, true)
	if s.proposeUntilAnswered(i, cmd) {
		s.forget(i)
		s.sendStop(i, why)
	}
}

// proposeUntilAnswered repeats a command that ends an attempt until the cluster has answered, because the function may wait
// for a frame that no other code sends. It returns false if the stream has ended first.
func (s *durableStream) proposeUntilAnswered(i *invocation, cmd *limpetv1.Command) bool {
	for {
		err := s.proposeAlone(i, "stop", &limpetv1.Command{Kind: cmd.GetKind()})
		no, ok := errors.AsType[*fsm.Refusal](err)
		if isRefusedForGood := ok && !isTemporary(no); err == nil || isRefusedForGood {
			return true
		}
		select {
		case <-s.ctx.Done():
			return false
		case <-time.After(durableCheckInterval):
		}
	}
}

// proposeAlone proposes a command that answers no frame.
func (s *durableStream) proposeAlone(i *invocation, what string, cmd *limpetv1.Command) error {
	// Without its own work in the budget, the command would return the permit of a result that is being sent.
	ctx, end := cpubudget.Fork(s.ctx)
	defer end()
	cmd.RequestId = stepRequestID(s.tenant, i, "", 0)
	_, err := s.cluster.ProposeFor(ctx, what+" durable task "+string(i.task), stepTimeout, cmd)
	return err
}
