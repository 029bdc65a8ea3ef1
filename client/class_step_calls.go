package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// This file applies the rules of steps to a method's calls of other keys.
//
// The cluster finds the calls of earlier attempts by their child keys. After a failed attempt, it continues a failed call, unless the
// method has gone on after that failure. So a failure is pending like the error of a step; see class_step_history.go.

// childName identifies a call in all attempts of the method that makes it.
type childName struct{ workflow, key string }

func newChildName(workflow, key string) childName { return childName{naming.Fold(workflow), key} }

// earlierCall is a call of an earlier attempt. The mutex of the steps protects isAsked.
type earlierCall struct {
	*limpetv1.ChildKeyInfo

	isAsked bool
}

// childCall is a call that a method has started.
type childCall struct {
	caller       *taskContext
	title, runID string
	// earlierRunID is the run that an earlier attempt has started for the call, or "". isFound is true if the call has got that run.
	earlierRunID string
	isFound      bool
	// isSettled is true once the cluster knows whether the failure stays, or the call is continued.
	isSettled atomic.Bool
}

// failedCall is a pending failure of a call.
type failedCall struct {
	*childCall

	reason string
	// owner is the function that has got the failure, or nil for the method.
	owner *runningStep
}

// stepsForCall returns the steps of the method to which task belongs. It returns nil if no rule of this file can apply yet, so that
// the usual call costs nothing.
func stepsForCall(task *taskContext) *methodSteps {
	if task == nil || task.scope == nil || task.scope.isHook {
		return nil
	}
	if steps := task.scope.steps.Load(); steps != nil || !hasEarlierWork(task) {
		return steps
	}
	return methodStepsOf(task)
}

func hasEarlierWork(task *taskContext) bool {
	return announces(task, limpetv1.MetadataPinSteps) || announces(task, limpetv1.MetadataPinChildren)
}

// announces reports whether the assignment has an entry. Most calls lack it, and skip the decoding.
func announces(task *taskContext, entry string) bool {
	return strings.Contains(task.action.GetAdditionalMetadata(), entry) && task.Metadata()[entry] != nil
}

// prepareChildRun returns an error unless the method to which ctx belongs may start a run. It stores the pending errors, because the
// fallback of a step can be a run. call is nil unless the run is a call of a method.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func prepareChildRun(ctx context.Context, name childName, call *childCall) error {
	task := parentOf(ctx)
	s := stepsForCall(task)
	if s == nil {
		return nil
	}
	if s.task.Err() != nil { // a cancelled attempt can store nothing, but it can still try to clean up with a call
		return s.checkRefusal(task.step)
	}
	if err := s.checkContext(ctx, task.step, ""); err != nil {
		return err
	}
	if err := s.loadAnnounced(); err != nil {
		return err
	}
	if call != nil {
		if err := s.askForCall(ctx, task.step, name, call); err != nil {
			return err
		}
	}
	if err := cmp.Or(s.checkRefusal(task.step), context.Cause(ctx)); err != nil {
		return err
	}
	return s.storePending(task.step, func(failed *methodStep) bool { return task.step == nil || !task.step.retries(failed) })
}

// askForCall sets call.isFound, and lets a new call of an at-most-once method wait for the work of earlier attempts.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) askForCall(ctx context.Context, owner *runningStep, name childName, call *childCall) error {
	s.mu.Lock()
	if earlier := s.earlierCalls[name]; earlier != nil {
		earlier.isAsked, call.isFound, call.earlierRunID = true, !earlier.GetIsContinued(), earlier.GetRunId()
		s.announceChange()
	}
	s.mu.Unlock()
	if unasked, _, _ := s.findUnaskedWork(); call.isFound || unasked == "" {
		return nil
	}
	var method *limpetv1.GetMethodResponse
	err := s.send(s.task, "read the options of a method", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
		method, err = node.GetMethod(ctx, &limpetv1.GetMethodRequest{Workflow: name.workflow})
		return false, err
	})
	if err != nil || !method.GetIsAtMostOnce() {
		return err
	}
	return s.awaitEarlierWork(ctx, owner, "call "+call.title)
}

// loadCalls reads the calls of earlier attempts, if the assignment announces some.
func (s *methodSteps) loadCalls(ctx context.Context) (calls []*limpetv1.ChildKeyInfo, _ error) {
	a := s.task.action
	request := &limpetv1.LoadChildKeysRequest{TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId()}
	for hasMore := announces(s.task, limpetv1.MetadataPinChildren); hasMore; hasMore = request.GetAfter() != "" {
		var page *limpetv1.LoadChildKeysResponse
		err := s.send(ctx, "load the calls of earlier attempts", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
			page, err = node.LoadChildKeys(ctx, request)
			return page.GetIsStale(), err
		})
		if err != nil {
			return nil, err
		}
		calls, request.After = append(calls, page.GetChildren()...), page.GetNext()
	}
	return calls, nil
}

// addEarlierCalls remembers the loaded calls. steps contains the loaded steps. The mutex must be locked.
func (s *methodSteps) addEarlierCalls(calls []*limpetv1.ChildKeyInfo, steps []*limpetv1.MethodStep) {
	s.earlierCalls = make(map[childName]*earlierCall, len(calls))
	for _, info := range calls {
		call := &earlierCall{ChildKeyInfo: info}
		s.earlierCalls[newChildName(info.GetWorkflow(), info.GetKey())] = call
		if info.GetIsAtMostOnce() && !info.GetIsContinued() && !strings.HasPrefix(info.GetKey(), limpetv1.HookChildKeyPrefix) {
			s.unaskedCalls = append(s.unaskedCalls, call)
		}
	}
	if len(s.unaskedCalls) > 0 {
		s.stepsByID = findStepIDs(CallID(s.task), steps)
	}
}

// findStepIDs returns, by their IDs, the stored steps, their outer steps, and the inner steps that their errors name.
func findStepIDs(callID string, steps []*limpetv1.MethodStep) map[string]stepKey {
	call, _ := uuid.Parse(callID) // reserve refuses all steps of a call without such an ID
	keys := map[string]stepKey{}
	var add func(key stepKey, inner []innerCounters)
	add = func(key stepKey, inner []innerCounters) {
		keys[key.idIn(call).String()] = key
		for _, c := range inner {
			add(stepKey{key.innerName(c.Name), c.Count}, c.Inner)
		}
	}
	for _, step := range steps {
		var counters childCounters
		if isErrorRecord(step) {
			counters = *cmp.Or(readStoredError(step).Go.Counters, &counters)
		}
		add(stepKey{step.GetName(), step.GetCount()}, counters.Inner)
		outer, _ := limpetv1.SplitStepName(step.GetName())
		for depth, countAndName := range outer {
			text, name, _ := strings.Cut(countAndName, ":")
			count, _ := strconv.ParseInt(text, 10, 32) // the node has checked it
			add(stepKey{limpetv1.JoinStepName(outer[:depth], name), int32(count)}, nil)
		}
	}
	return keys
}

// hasAskedFor reports whether this attempt has made an earlier call again, or has skipped the function that has made it. The mutex
// must be locked.
func (s *methodSteps) hasAskedFor(call *earlierCall) bool {
	const idLength = 36
	step, isKnown := s.stepsByID[call.GetKey()[:min(idLength, len(call.GetKey()))]]
	return call.isAsked || isKnown && s.isAnswered(step.innerName(""))
}

// storeErrorsWithCalls stores an error for each inner step of a function that has made calls, and has no lasting record. Without its
// name, a later attempt that skips the function couldn't tell that these calls belong to it.
func (s *methodSteps) storeErrorsWithCalls(run *runningStep) error {
	var failed map[*methodStep]*limpetv1.MethodStep
	s.mu.Lock()
	for _, inner := range run.inner {
		if last := inner.lastError; inner.outcome == nil && last != nil && inner.hasUnrecordedCalls() {
			if failed == nil {
				failed = map[*methodStep]*limpetv1.MethodStep{}
			}
			s.lastOrder++ // the error may be stored already, without being kept
			failed[inner] = &limpetv1.MethodStep{Status: last.GetStatus(), Error: last.GetError(), Value: last.GetValue(), Order: s.lastOrder, IsKept: true}
		}
	}
	s.mu.Unlock()
	for inner, record := range failed {
		if err := s.storeError(run.scope.owner, inner, record); err != nil {
			return err
		}
	}
	return nil
}

// hasUnrecordedCalls reports whether a step without an outcome or one of its inner steps has made calls, and has no lasting error.
// The mutex of the steps must be locked.
func (step *methodStep) hasUnrecordedCalls() bool {
	has := step.hasCalls.Load() && !step.hasLastingError
	for _, inner := range step.inner {
		has = has || inner.outcome == nil && inner.hasUnrecordedCalls()
	}
	return has
}

// handOver is called when a method gets the outcome of a call. failure is nil unless the call has failed or was cancelled. c is nil
// unless a method has started the call.
func (c *childCall) handOver(ctx context.Context, failure *RunError) {
	if c == nil || failure == nil && !c.isFound || c.caller.scope.hasEnded.Load() {
		return
	}
	task := taskOf(ctx)
	if task == nil || task.scope != c.caller.scope {
		task = c.caller
	}
	s := methodStepsOf(task)
	if c.isFound {
		s.noteFoundCall(c)
	}
	if failure != nil && !failure.HasCompleted {
		const maxReasonBytes = 500
		s.mu.Lock()
		defer s.mu.Unlock()
		s.failedCalls = append(s.failedCalls, &failedCall{c, input.Cut(input.Clean(failure.Message), maxReasonBytes), task.step})
	}
}

// record returns the request that is due before a step or a call begins in the function of next, or nil. next is nil for the method.
// Once the function that has got the failure has ended, the error of its step stands for the failure, and the next run of this
// function continues the call. The mutex of the steps must be locked.
func (f *failedCall) record(next *runningStep) *limpetv1.MethodStep {
	switch {
	case f.owner == nil || !f.owner.innerSteps.hasEnded:
		return &limpetv1.MethodStep{Status: limpetv1.MethodStep_CALL_FAILED, Order: 1, Error: f.title + ": " + f.reason}
	case next != nil && next.retries(f.owner.methodStep):
		return &limpetv1.MethodStep{Status: limpetv1.MethodStep_CALL_RETRIED, Order: 1}
	}
	return nil
}

// storeFailedCalls settles the pending failures that are due; see storePending.
func (s *methodSteps) storeFailedCalls(next *runningStep) error {
	var due []*failedCall
	var records []*limpetv1.MethodStep
	s.mu.Lock()
	s.failedCalls = slices.DeleteFunc(s.failedCalls, func(f *failedCall) bool { return f.isSettled.Load() || f.owner != nil && f.owner.outcome != nil })
	for _, f := range s.failedCalls {
		if record := f.record(next); record != nil {
			due, records = append(due, f), append(records, record)
		}
	}
	s.mu.Unlock()
	for i, f := range due {
		_, err := s.sendStep(stepKey{f.runID, 1}, records[i])
		if tooLarge, ok := errors.AsType[*StateError](err); ok {
			return s.refuseUnstoredError(next, fmt.Sprintf("the failure of the call %s (run %s)", f.title, f.runID), tooLarge.Message)
		} else if err != nil {
			return err
		}
		f.isSettled.Store(true)
	}
	return nil
}
