package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file makes a later attempt take the same path as the earlier ones.
//
// A method can react to the error of a step, for example by paying with a wallet after the card has failed. Each later attempt must
// then get the same error, or it charges the card too. Storing each error at once would cost a write in each round of a retry loop,
// and a retry of the method would never retry the step. So an error is pending until the method goes on to other work: a step with
// another name, or a call.
//
// A stored error isn't an outcome. The step keeps its count and its ID, so a retry keeps its idempotency key. A later attempt gets
// one error for each use of the step, and then the outcome.
//
// A run of an outer function is to its inner steps what an attempt is to the steps of the method. Each run gets all kept errors, and
// the pending errors are dropped when it ends. The other stored errors are passing: they belong to one run, and a later attempt that
// skips this run also skips them. So if a failed run has had passing errors, its own error is stored before the next run begins.
// Otherwise, a later attempt would give them to the wrong run.

// pendingErrors contains the errors of one step that aren't stored yet.
type pendingErrors struct {
	// scope is the method or the run of the outer function that has got the errors.
	scope   *stepScope
	records []*limpetv1.MethodStep
	bytes   int
	// isOverfull is true if records lacks errors, because the cluster would refuse them anyway.
	isOverfull bool
}

// failLater completes the record of an error, which has the status RAISED or CANCELLED, and makes it pending. It returns the copy of
// failure. items is the JSON array of a yielding step, or "".
func (u stepUse) failLater(step *methodStep, record *limpetv1.MethodStep, failure error, items string) error {
	s := u.steps
	if record.GetStatus() == limpetv1.MethodStep_RAISED && !isPanicOfStep(failure) {
		s.logOriginalError(step, failure)
	}
	record.Error, record.Value = encodeStepError(failure, s.counters(step))
	copied := s.copyError(step, readStoredError(record))
	record.Value, record.IsKept = withItems(record.GetValue(), items), !u.isIndependent
	s.markFailed(step, u.isAtMostOnce)
	s.mu.Lock()
	defer s.mu.Unlock()
	if step.lastError, step.scope.lastErrors[step] = record, record.GetOrder(); step.scope.isOutlived() {
		return copied
	}
	pending := cmp.Or(s.pending[step], new(pendingErrors))
	s.pending[step], pending.scope = pending, step.scope
	if pending.isOverfull = pending.isOverfull || len(pending.records) >= limpetv1.MaxCallStepErrors || pending.bytes > limpetv1.MaxCallStepErrorBytes; !pending.isOverfull {
		pending.records, pending.bytes = append(pending.records, record), pending.bytes+len(record.GetValue())
	}
	return copied
}

// storePending is called before a step or a call begins in the function of owner, which is nil for the method. It stores the pending
// errors of the steps for which isDue returns true, and the failures of calls.
func (s *methodSteps) storePending(owner *runningStep, isDue func(*methodStep) bool) error {
	// A goroutine must also wait for the errors that another goroutine is storing, because its own work may depend on them.
	s.storingErrors <- struct{}{}
	defer func() { <-s.storingErrors }()
	for {
		step, record, isOverfull := s.firstPendingError(owner, isDue)
		switch {
		case step == nil:
			return s.storeFailedCalls(owner, func(f *failedCall) limpetv1.MethodStep_Status { return s.statusBeforeWork(f, owner) })
		case isOverfull:
			return s.refuseUnstoredError(owner, "an error of the step "+step.title(),
				fmt.Sprintf("a call can store only %d errors, with %d bytes together", limpetv1.MaxCallStepErrors, limpetv1.MaxCallStepErrorBytes))
		}
		if err := s.storeError(owner, step, record); err != nil {
			return err
		}
		s.mu.Lock()
		if pending := s.pending[step]; pending != nil && len(pending.records) > 0 && pending.records[0] == record { // another goroutine can have dropped it
			pending.records = pending.records[1:]
		}
		s.mu.Unlock()
	}
}

// firstPendingError returns a step that isDue selects, with its oldest pending error. The error stays pending, so that it isn't lost
// if its request fails.
func (s *methodSteps) firstPendingError(owner *runningStep, isDue func(*methodStep) bool) (_ *methodStep, _ *limpetv1.MethodStep, isOverfull bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for step, pending := range s.pending {
		if len(pending.records) == 0 {
			delete(s.pending, step)
		} else if isDue(step) && !pending.scope.hasGivenUp(owner) {
			step = s.causeOfCancellation(step)
			return step, s.pending[step].records[0], s.pending[step].isOverfull
		}
	}
	return nil, nil, false
}

// causeOfCancellation returns the step whose pending error must be stored before the oldest one of step. That is step itself, unless
// it was cancelled after an error in its scope. A later attempt needs this error to cancel the step again, even if the method only
// retries the step that has failed. The mutex must be locked.
func (s *methodSteps) causeOfCancellation(step *methodStep) *methodStep {
	own := s.pending[step]
	if own.records[0].GetStatus() == limpetv1.MethodStep_CANCELLED {
		for other, pending := range s.pending {
			if pending.scope == own.scope && len(pending.records) > 0 && pending.records[0].GetOrder() < own.records[0].GetOrder() {
				return other
			}
		}
	}
	return step
}

// isKeptError reports whether an error outlasts a failed attempt, and a failed run of its outer function.
func isKeptError(record *limpetv1.MethodStep) bool {
	return record.GetIsKept() || record.GetStatus() == limpetv1.MethodStep_UNSTORABLE
}

// storeError stores an error that isn't the outcome of its step. If it exceeds a limit, the call fails. owner is the function that
// needs the error to be stored, or nil for the method.
func (s *methodSteps) storeError(owner *runningStep, step *methodStep, record *limpetv1.MethodStep) error {
	s.mu.Lock()
	step.markStoredError(record) // a request that fails can still have stored the error
	if isKeptError(record) && step.outer != nil && !slices.Contains(s.storedErrors[step.stepKey], record) {
		s.storedErrors[step.stepKey] = append(s.storedErrors[step.stepKey], record)
	}
	s.mu.Unlock()
	_, err := s.sendStep(step.stepKey, record)
	if tooLarge, ok := errors.AsType[*StateError](err); ok {
		return s.refuseUnstoredError(owner, "an error of the step "+step.title(), tooLarge.Message)
	}
	return err
}

// markStoredError notes in a step and its outer steps that the cluster has an error. The mutex of the steps must be locked.
func (step *methodStep) markStoredError(record *limpetv1.MethodStep) {
	if isKeptError(record) {
		step.hasLastingError = true
		return
	}
	if record.GetOrder() > step.lastError.GetOrder() {
		step.lastError = record
	}
	for outer := step.outer; outer != nil; outer = outer.outer {
		outer.hasPassingErrors = true
	}
}

// storeUnstorable records that the result of an ordinary step's function can't be stored, so that later attempts don't repeat its
// effect. It returns failure with advice, unless the request fails.
func (s *methodSteps) storeUnstorable(step *methodStep, outcome *limpetv1.MethodStep, failure *StateError) error {
	record := &limpetv1.MethodStep{Status: limpetv1.MethodStep_UNSTORABLE, DurationUs: outcome.GetDurationUs(), Order: outcome.GetOrder()}
	record.Error, record.Value = encodeStepError(failure, s.counters(step))
	s.mu.Lock()
	step.scope.lastErrors[step] = record.GetOrder()
	s.mu.Unlock()
	if err := s.storeError(step.scope.owner, step, record); err != nil {
		return err
	}
	return &StateError{failure.Code, fmt.Sprintf("%s; the function has run, so later attempts get this error until you remove it with %s",
		failure.Message, s.forgetCommand(step.stepKey))}
}

// takeStoredError returns the oldest stored error of a step that its scope hasn't got yet, or nil. It removes a passing error, and
// the passing errors that inner steps had in the failed run of the function.
func (s *methodSteps) takeStoredError(step *methodStep) *limpetv1.MethodStep {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := s.storedErrors[step.stepKey]
	i := slices.IndexFunc(queue, func(e *limpetv1.MethodStep) bool { return e.GetOrder() > step.scope.lastErrors[step] })
	if i < 0 {
		return nil
	}
	record, prefix := queue[i], step.innerName("")
	if !isKeptError(record) {
		s.storedErrors[step.stepKey] = slices.Delete(queue, i, i+1)
	}
	for key, inner := range s.storedErrors {
		if strings.HasPrefix(key.name, prefix) {
			s.storedErrors[key] = slices.DeleteFunc(inner, func(e *limpetv1.MethodStep) bool { return !isKeptError(e) && e.GetOrder() < record.GetOrder() })
		}
	}
	step.markStoredError(record)
	step.scope.lastErrors[step] = record.GetOrder()
	return record
}

// repeatError does what the step has done when it had this stored error.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (u stepUse) repeatError(ctx context.Context, step *methodStep, record *limpetv1.MethodStep) error {
	s, stored := u.steps, readStoredError(record)
	s.markReplayed(step)
	s.markFailed(step, u.isAtMostOnce)
	s.restoreCounters(step, stored.Go.Counters)
	if record.GetStatus() == limpetv1.MethodStep_UNSTORABLE {
		code := CodeBadState
		if stored.Go.State != nil {
			code = stored.Go.State.Code
		}
		return &StateError{code, fmt.Sprintf("%s; this error is from an earlier attempt, and the function didn't run again; to run it again, remove the error with %s",
			stored.Message, s.forgetCommand(step.stepKey))}
	}
	s.noteStoredError(step, record)
	if u.yields && stored.Items != nil { // the loop may need the items to cancel the step
		if err := u.deliver(step, string(stored.Items)); err != nil {
			return err
		}
	}
	if record.GetStatus() == limpetv1.MethodStep_CANCELLED {
		if s.awaitCancellation(ctx, step); stored.Go.Chain == nil { // another language has stored the error
			return cmp.Or(context.Cause(ctx), s.checkAttempt())
		}
	}
	if stored.Go.IsPanic {
		panic(s.copyError(step, stored))
	}
	return s.copyError(step, stored)
}

// awaitCancellation waits until the method cancels a step again, or the attempt ends.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) awaitCancellation(ctx context.Context, step *methodStep) {
	advice := "To run its function again, use " + s.forgetCommand(step.stepKey)
	if s.isFirstWarning("cancelled", step.name) {
		s.task.putLog("INFO", fmt.Sprintf("limpet: the method has cancelled the step %s before, and has gone on. So the step doesn't run, "+
			"but waits until it is cancelled again. %s", step.title(), advice), func(error) {})
	}
	select {
	case <-ctx.Done():
	case <-s.task.Done():
	}
	if s.task.Err() != nil {
		s.warnOnce("uncancelled", step.name, fmt.Sprintf("the attempt has ended while the step %s was waiting to be cancelled, as in an earlier attempt. %s", step.title(), advice))
	}
}

// markReplayed notes that a step was answered without its function, which therefore can't ask for its inner steps.
func (s *methodSteps) markReplayed(step *methodStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replayed[step.innerName("")] = true
	s.announceChange()
}

// isAnswered reports whether one of the outer steps in a stored name was answered without its function. The mutex must be locked.
func (s *methodSteps) isAnswered(name string) bool {
	outer, _ := limpetv1.SplitStepName(name)
	for depth := range outer {
		if s.replayed[limpetv1.JoinStepName(outer[:depth+1], "")] {
			return true
		}
	}
	return false
}
