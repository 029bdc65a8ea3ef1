package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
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

// generatedKeyPattern matches the child keys that [callCounter] creates outside of hooks. Its group is the ID of the call's step.
var generatedKeyPattern = regexp.MustCompile(`^(?:([0-9a-f-]{36})-\d+-[0-9a-f]{32}|[0-9a-f]{32}-\d+)$`)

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
	// hasEnded is true once the method has got the outcome.
	hasEnded atomic.Bool
}

// failedCall is a pending failure of a call.
type failedCall struct {
	*childCall

	reason string
	// receiver is the function that has got the failure, or nil for the method. owner is the same, unless an outer function or the
	// method has started the call. The failure is theirs then, because they start the call even if the receiver is skipped.
	owner, receiver *runningStep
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
	if s.hasEarlierWork {
		if err := s.load(); err != nil {
			return err
		}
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

// askForCall sets call.earlierRunID, and lets a new call of an at-most-once method wait for the work of earlier attempts.
//
//nolint:contextcheck // requests use the context of the method; see class_step_store.go
func (s *methodSteps) askForCall(ctx context.Context, owner *runningStep, name childName, call *childCall) error {
	s.mu.Lock()
	earlier := s.earlierCalls[name]
	if earlier != nil {
		earlier.isAsked, call.earlierRunID = true, earlier.GetRunId()
		s.announceChange()
	}
	s.mu.Unlock()
	if unasked, _, _ := s.findUnaskedWork(); unasked == "" || earlier != nil && !earlier.GetIsContinued() {
		return nil
	}
	method, err := s.methodOptions(name.workflow)
	if err != nil || !method.GetIsAtMostOnce() {
		return err
	}
	return s.awaitEarlierWork(ctx, owner, "call "+call.title)
}

// methodOptions asks a node for the options of a called method, once in each attempt.
func (s *methodSteps) methodOptions(workflow string) (method *limpetv1.GetMethodResponse, _ error) {
	known, _ := s.calledMethods.Load(workflow)
	if method, ok := known.(*limpetv1.GetMethodResponse); ok {
		return method, nil
	}
	err := s.send(s.task, "read the options of a method", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
		method, err = node.GetMethod(ctx, &limpetv1.GetMethodRequest{Workflow: workflow})
		return false, err
	})
	if err == nil {
		s.calledMethods.Store(workflow, method)
	}
	return method, err
}

// loadCalls reads the calls of earlier attempts, if the assignment announces some.
func (s *methodSteps) loadCalls() (calls []*limpetv1.ChildKeyInfo, _ error) {
	a := s.task.action
	request := &limpetv1.LoadChildKeysRequest{TaskRunId: a.GetTaskRunExternalId(), Attempt: a.GetRetryCount(), Proof: a.GetJobRunId()}
	for hasMore := announces(s.task, limpetv1.MetadataPinChildren); hasMore; hasMore = request.GetAfter() != "" {
		var page *limpetv1.LoadChildKeysResponse
		err := s.send(s.task, "load the calls of earlier attempts", func(ctx context.Context, node limpetv1.MemberClient) (isStale bool, err error) {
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
		if info.GetIsAtMostOnce() && !info.GetIsContinued() {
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
	match := generatedKeyPattern.FindStringSubmatch(call.GetKey())
	if match == nil { // the key from WithRunKey doesn't name its step, so any skipped function can have made the call
		return call.isAsked || len(s.replayed) > 0
	}
	step, isKnown := s.stepsByID[match[1]]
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
	has := step.childCount.Load() > step.firstChildIndex() && !step.hasLastingError
	for _, inner := range step.inner {
		has = has || inner.outcome == nil && inner.hasUnrecordedCalls()
	}
	return has
}

// handOver is called when a method gets the outcome of a call. failure is nil unless the call has failed or was cancelled. c is nil
// unless a method has started the call.
func (c *childCall) handOver(ctx context.Context, failure *RunError) {
	if c == nil {
		return
	}
	if c.hasEnded.Store(true); failure == nil && !c.isFound || c.caller.scope.hasEnded.Load() {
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
	if failure == nil || failure.HasCompleted {
		return
	}
	const maxReasonBytes = 500
	f := &failedCall{childCall: c, reason: input.Cut(input.Clean(failure.Message), maxReasonBytes), receiver: task.step}
	if caller := c.caller.step; caller != nil {
		for f.owner = f.receiver; f.owner != nil && f.owner.isInside(caller.methodStep); {
			f.owner = f.owner.scope.owner
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failedCalls = append(s.failedCalls, f)
}

// statusBeforeWork returns the status of the record that is due before a step or a call begins in the function of next, or 0. next is
// nil for the method. Once the owner of the failure has ended, the error of its step stands for the failure, and the next run of
// this function continues the call. The mutex must be locked.
func (s *methodSteps) statusBeforeWork(f *failedCall, next *runningStep) limpetv1.MethodStep_Status {
	switch scope := s.scopeOf(f.owner); {
	case !scope.hasEnded && !scope.hasGivenUp(next):
		return limpetv1.MethodStep_CALL_FAILED
	case scope.hasEnded && f.owner != nil && next != nil && next.retries(f.owner.methodStep):
		return limpetv1.MethodStep_CALL_RETRIED
	}
	return 0
}

// statusBeforeOutcome returns CALL_FAILED if the outcome of run can depend on the failure, although the call was started outside of
// run. Otherwise, it returns 0.
func (f *failedCall) statusBeforeOutcome(run *runningStep) limpetv1.MethodStep_Status {
	if f.receiver != nil && f.receiver.retries(run.methodStep) && (f.owner == nil || !f.owner.retries(run.methodStep)) {
		return limpetv1.MethodStep_CALL_FAILED
	}
	return 0
}

// belongsToFailedWork reports whether the method of task has failed, or one of the step functions around task.
func belongsToFailedWork(task *taskContext) bool {
	hasFailed := task.scope.hasFailed.Load()
	if s := task.scope.steps.Load(); s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		for run := task.step; run != nil; run = run.scope.owner {
			hasFailed = hasFailed || run.innerSteps.hasFailed
		}
	}
	return hasFailed
}

// dependsOnPendingFailure reports whether a late result of run would be stored without a failure on which it can depend.
func (s *methodSteps) dependsOnPendingFailure(run *runningStep) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.failedCalls, func(f *failedCall) bool { return !f.isSettled.Load() && f.statusBeforeOutcome(run) != 0 })
}

// storeFailedCalls settles the pending failures for which statusOf, which runs with the mutex locked, doesn't return 0. owner is as
// in storeError.
func (s *methodSteps) storeFailedCalls(owner *runningStep, statusOf func(*failedCall) limpetv1.MethodStep_Status) error {
	var due []*failedCall
	var records []*limpetv1.MethodStep
	s.mu.Lock()
	s.failedCalls = slices.DeleteFunc(s.failedCalls, func(f *failedCall) bool { return f.isSettled.Load() || f.owner != nil && f.owner.outcome != nil })
	for _, f := range s.failedCalls {
		if status := statusOf(f); status != 0 {
			due, records = append(due, f), append(records, &limpetv1.MethodStep{Status: status, Order: 1, Error: f.title + ": " + f.reason})
		}
	}
	s.mu.Unlock()
	for i, f := range due {
		_, err := s.sendStep(stepKey{f.runID, 1}, records[i])
		if tooLarge, ok := errors.AsType[*StateError](err); ok {
			return s.refuseUnstoredError(owner, fmt.Sprintf("the failure of the call %s (run %s)", f.title, f.runID), tooLarge.Message)
		} else if err != nil {
			return err
		}
		f.isSettled.Store(true)
	}
	return nil
}
