package limpet

import (
	"context"
	"errors"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file refuses the steps and calls that could repeat an effect.
//
// A method that catches errors would take a refusal for a failed payment, and go on to its fallback. So a refusal also fails the call,
// no further step or call of the attempt begins, and the functions that have got it store no outcome.

// earlierWorkGrace is how long new at-most-once work waits for other goroutines to ask for the work of earlier attempts.
const earlierWorkGrace = 10 * time.Second

// refuse fails the call, and returns the attempt's first refusal. owner is the function that gets the error, or nil for the method.
func (s *methodSteps) refuse(owner *runningStep, code, message string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refuseLocked(owner, code, message)
}

func (s *methodSteps) refuseLocked(owner *runningStep, code, message string) error {
	if s.refusal == nil {
		s.refusal = &StateError{code, message}
		s.announceChange()
	}
	return owner.deny(s.refusal)
}

// checkRefusal returns the refusal of the attempt, or nil. owner is as in refuse.
func (s *methodSteps) checkRefusal(owner *runningStep) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refusal == nil {
		return nil
	}
	return owner.deny(s.refusal)
}

// deny returns err, and marks a function and its outer functions as incomplete, because a step or call of theirs has no answer. r is
// nil for the method. The mutex of the steps must be locked.
func (r *runningStep) deny(err error) error {
	for ; r != nil; r = r.scope.owner {
		r.denial = err
	}
	return err
}

// denyAfterCancellation returns the error of a step or a call with ctx. If the attempt is cancelled, the function of ctx stores no
// late result, because it may take this error for a failure although the work has taken effect.
func denyAfterCancellation(ctx context.Context, err error) error {
	if task := taskOf(ctx); task != nil && task.step != nil {
		if s := methodStepsOf(task); s.isCancelled() {
			s.mu.Lock()
			defer s.mu.Unlock()
			return task.step.deny(err)
		}
	}
	return err
}

// checkComplete returns an error if the outcome of a function must not be stored, because it depends on a denial. failure is the
// function's error, or nil.
func (s *methodSteps) checkComplete(run *runningStep, failure error) error {
	if refusal := s.checkRefusal(nil); refusal != nil && errors.Is(failure, refusal) {
		return s.checkRefusal(run)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return run.denial
}

// refuseUnstoredError fails a call whose later attempts would lack an error, and so could take another path.
func (s *methodSteps) refuseUnstoredError(owner *runningStep, title, problem string) error {
	return s.refuse(owner, CodeStateLimit, fmt.Sprintf("%s can't be stored, so a later attempt could take another path: %s. "+
		"Catch errors inside the step's function, and return a value that describes them", title, problem))
}

// checkContext returns an error if no step or call can begin with the context of owner's function. owner is nil for the method.
// name is the name of the step, or "" for a call.
func (s *methodSteps) checkContext(ctx context.Context, owner *runningStep, name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.refusal != nil:
		return owner.deny(s.refusal)
	case owner == nil || !owner.innerSteps.isClosed:
		return s.scopeOf(owner).unseenFailure
	case owner.innerSteps.hasFailed || ctx.Err() != nil || s.method.isClosed:
		// After a failure, parallel branches often reach their next steps, and a refusal would cost the call its retries.
		return owner.innerSteps.closedError()
	}
	use := "a call"
	if name != "" {
		use = fmt.Sprintf("the step %q", name)
	}
	return s.refuseLocked(nil, CodeStepRefused, fmt.Sprintf("%s uses the context of the step %s after its function has returned, so a later attempt could skip "+
		"or repeat it; before the function returns, wait for its goroutines and jobs, or cancel their context", use, owner.title()))
}

// markFailed notes that the name of a reserved step needs [Retry] from now on. If isFinal is true, it can't be used again at all.
func (s *methodSteps) markFailed(step *methodStep, isFinal bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	step.scope.failed[step.ownName()] = isFinal
}

// checkName refuses the name of a failed step, because another order would get the ID and the inner steps of the failed one. The
// mutex must be locked.
func (s *methodSteps) checkName(u stepUse) error {
	switch isFinal, hasFailed := u.scope.failed[u.name]; {
	case isFinal:
		return s.refuseLocked(u.scope.owner, CodeStepRefused, fmt.Sprintf("the step %s has AtMostOnce and has failed, so its name can't be used again, not even "+
			"with the option Retry: check whether it took effect. For other work, put an ID into the name", u.title()))
	case hasFailed && !u.isRetry:
		return s.refuseLocked(u.scope.owner, CodeStepRefused, fmt.Sprintf("the name of the step %s is used again after the step has failed: "+
			"pass the option Retry if it is the same work, or put an ID into the name if it is other work", u.title()))
	}
	return nil
}

// awaitEarlierWork refuses new at-most-once work while earlier attempts have begun such work that this attempt hasn't asked for,
// because the new work may be the same under another name. It returns nil if ctx is cancelled first, because the branch that
// would have asked is often cancelled too. A deadline doesn't end the wait, or the method would pay again with its fallback.
//
//nolint:contextcheck // checkAttempt checks the context of the method
func (s *methodSteps) awaitEarlierWork(ctx context.Context, owner *runningStep, title string) error {
	var timeout <-chan time.Time
	for hasTimedOut, done := false, ctx.Done(); ; {
		unasked, command, changed := s.findUnaskedWork()
		if err := s.checkRefusal(owner); err != nil || unasked == "" {
			return err
		}
		if err := s.checkEnclosingScopes(owner); err != nil {
			return err
		}
		if hasTimedOut {
			return s.refuse(owner, CodeStepRefused, fmt.Sprintf("the %s runs at most once, and can't begin: an earlier attempt has begun %s, which also runs "+
				"at most once, and this attempt hasn't asked for it. If both are the same work, deploy code that uses the old name or the old argument. "+
				"The earlier work %s, so use %s only if it has had no effect", title, unasked, repeatsEffect, command))
		}
		if timeout == nil {
			timeout = time.After(earlierWorkGrace)
		}
		select {
		case <-changed:
		case <-timeout:
			hasTimedOut = true
		case <-done:
			if done = nil; !errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return nil
			}
		case <-s.task.Done():
			return s.checkAttempt()
		}
	}
}

// checkEnclosingScopes returns an error if the function of owner, an outer function or the method has failed. It will then never ask
// for the earlier work, and a refusal would cost the call its retries. The functions in between store no outcome.
func (s *methodSteps) checkEnclosingScopes(owner *runningStep) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	failed := s.scopeOf(owner)
	for ; !failed.hasFailed; failed = failed.owner.scope {
		if failed.owner == nil {
			return nil
		}
	}
	err := failed.closedError()
	for r := owner; r != failed.owner; r = r.scope.owner {
		r.denial = err
	}
	return err
}

// findUnaskedWork describes an at-most-once step or call of an earlier attempt that this attempt hasn't asked for, or returns "".
// It also returns the command that forgets this work, and a channel that is closed when the answer may have changed.
func (s *methodSteps) findUnaskedWork() (title, command string, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.unaskedSteps) > 0 && (s.used[s.unaskedSteps[0]] || s.isAnswered(s.unaskedSteps[0].name)) {
		s.unaskedSteps = s.unaskedSteps[1:]
	}
	for len(s.unaskedCalls) > 0 && s.hasAskedFor(s.unaskedCalls[0]) {
		s.unaskedCalls = s.unaskedCalls[1:]
	}
	switch {
	case len(s.unaskedSteps) > 0:
		title, command = "the step "+s.unaskedSteps[0].String(), s.forgetCommand(s.unaskedSteps[0])
	case len(s.unaskedCalls) > 0:
		call := s.unaskedCalls[0]
		title, command = fmt.Sprintf("a call of %s (run %s)", call.GetWorkflow(), call.GetRunId()), s.addTimerHint(s.bareForgetCallCommand(call.GetRunId()))
	default:
		return "", "", nil
	}
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return title, command, s.changed
}

// announceChange wakes the callers of awaitEarlierWork. The mutex must be locked.
func (s *methodSteps) announceChange() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// isAtMostOnceRecord reports whether a stored step shows that at-most-once work has begun.
func isAtMostOnceRecord(step *limpetv1.MethodStep) bool {
	return step.GetIsAtMostOnce() || step.GetStatus() == limpetv1.MethodStep_STARTED || step.GetStatus() == limpetv1.MethodStep_FAILED
}
