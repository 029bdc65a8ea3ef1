package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file has the places in which steps are taken: a method, and each run of a step's function.
//
// Nodes store an inner step like any other, under a name that begins with its outer steps; see [limpetv1.InnerStepName]. Each run
// of an outer function counts its names from 1, and so finds the inner steps of earlier runs, also within one attempt.

var errStepAfterOuterStep = errors.New("limpet: the function of the step has returned, so no further step or call can use its context")

// stepScope counts the steps of a method, or of one run of a step's function. The mutex of the steps protects its maps and flags.
type stepScope struct {
	owner *runningStep // nil for the method
	// next contains, by own name, the step that the name identifies now.
	next map[string]*methodStep
	// running contains the reserved steps, with channels that are closed when they are released.
	running map[*methodStep]chan struct{}
	// failed contains the own names whose latest step has failed. The value is true if the name can't be used again.
	failed map[string]bool
	// lastErrors contains the order of the latest error that each step has returned in this scope.
	lastErrors map[*methodStep]int64
	// unseenFailure is the error of a yielding step whose loop was left. It becomes the error of the method or the function.
	unseenFailure error
	// isClosed is true once the scope refuses further steps. hasEnded is true once it no longer waits for its running steps.
	isClosed, hasEnded bool
	// hasFailed is true if the function has ended without a result.
	hasFailed bool
}

// scopeOf returns the scope of a function, or the method's scope for nil.
func (s *methodSteps) scopeOf(owner *runningStep) *stepScope {
	if owner == nil {
		return &s.method
	}
	return &owner.innerSteps
}

// stepKey identifies a step in a call. The name of an inner step contains NUL, so messages use title or String.
type stepKey struct {
	name  string
	count int32
}

func (k stepKey) compare(other stepKey) int {
	return cmp.Or(cmp.Compare(k.name, other.name), cmp.Compare(k.count, other.count))
}

// idIn returns the ID that the step has in a call.
func (k stepKey) idIn(call uuid.UUID) uuid.UUID {
	return uuid.NewSHA1(call, fmt.Appendf(nil, "%d:%s", k.count, k.name))
}

func (k stepKey) ownName() string {
	_, own := limpetv1.SplitStepName(k.name)
	return own
}

// innerName returns the stored name of an inner step. For "", it returns the prefix that all inner steps share.
func (k stepKey) innerName(name string) string {
	return limpetv1.InnerStepName(&limpetv1.StepName{Name: k.name, Count: k.count}, name)
}

// title returns the quoted name and the outer steps, such as `"pay" in "tool" (count 2)`.
func (k stepKey) title() string { return stepKey{k.name, 1}.String() }

// String is like title, but also has the step's own count if its name is repeated.
func (k stepKey) String() string {
	outer, own := limpetv1.SplitStepName(k.name)
	parts := []string{quoteStep(own, strconv.Itoa(int(k.count)))}
	for _, countAndName := range slices.Backward(outer) {
		count, name, _ := strings.Cut(countAndName, ":")
		parts = append(parts, quoteStep(name, count))
	}
	return strings.Join(parts, " in ")
}

func quoteStep(name, count string) string {
	if count == "1" {
		return strconv.Quote(name)
	}
	return fmt.Sprintf("%q (count %s)", name, count)
}

// isInside reports whether outer is one of the step's outer steps.
func (step *methodStep) isInside(outer *methodStep) bool {
	return step.outer != nil && (step.outer == outer || step.outer.isInside(outer))
}

// retries reports whether the work of the step is part of a retry of failed. A retry is no decision that a later attempt must repeat.
func (step *methodStep) retries(failed *methodStep) bool {
	return step == failed || step.isInside(failed)
}

// storedName returns the name under which the nodes store a step of the scope.
func (scope *stepScope) storedName(name string) string {
	if scope.owner == nil {
		return name
	}
	return scope.owner.innerName(name)
}

// stepAt returns the step with a name and a count. An inner step is the same in all runs of its outer function.
func (scope *stepScope) stepAt(name string, count int32) *methodStep {
	key := stepKey{scope.storedName(name), count}
	if scope.owner == nil {
		return &methodStep{stepKey: key}
	}
	return scope.owner.innerStep(key)
}

// innerStep returns an inner step, and creates it if necessary. The mutex of the steps must be locked.
func (step *methodStep) innerStep(key stepKey) *methodStep {
	if step.inner[key] == nil {
		if step.inner == nil {
			step.inner = map[stepKey]*methodStep{}
		}
		step.inner[key] = &methodStep{stepKey: key, outer: step}
	}
	return step.inner[key]
}

// closedError returns the error for a step that comes too late for the scope. The mutex of the steps must be locked.
func (scope *stepScope) closedError() error {
	if scope.owner == nil {
		return NonRetryable(errStepAfterMethod)
	}
	err := NonRetryable(errStepAfterOuterStep)
	if !scope.isClosed { // the function has outlived an outer function, and can't finish its work
		scope.owner.denial = err
	}
	return err
}

// isOutlived reports whether the function of the scope, or of an outer step, has ended. The mutex of the steps must be locked.
func (scope *stepScope) isOutlived() bool {
	return scope.owner != nil && (scope.hasEnded || scope.owner.scope.isOutlived())
}

// hasGivenUp reports whether the scope has failed, and the work in the function of next isn't its own. Such work is no reaction to the
// scope's errors, so a retry may still run their steps again. The mutex of the steps must be locked.
func (scope *stepScope) hasGivenUp(next *runningStep) bool {
	return scope.hasFailed && scope.owner != next
}

// checkOpen returns an error if no further step can begin in a scope.
func (s *methodSteps) checkOpen(scope *stepScope) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if scope.isClosed || scope.isOutlived() {
		return scope.closedError()
	}
	return nil
}

// checkNesting returns an error if the cluster can't store an inner step.
func (s *methodSteps) checkNesting(step *methodStep) error {
	if step.outer == nil {
		return nil
	}
	if outer, _ := limpetv1.SplitStepName(step.name); len(outer) >= limpetv1.MaxStepDepth {
		return NonRetryable(fmt.Errorf("limpet: the step %s is nested too deeply: at most %d steps can be inside each other; call its function directly",
			step.title(), limpetv1.MaxStepDepth))
	}
	return nil
}

// endScope refuses further steps of a method or a function that has returned, and lets its running steps store their outcomes, so
// that a later attempt doesn't repeat their effects. It returns the scope's unseen failure.
func (s *methodSteps) endScope(scope *stepScope, hasFailed bool) error {
	s.mu.Lock()
	scope.isClosed, scope.hasFailed = true, hasFailed
	s.announceChange()
	running := maps.Clone(scope.running)
	s.mu.Unlock()
	if len(running) > 0 {
		s.awaitSteps(running)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if scope.hasEnded = true; scope.owner != nil && len(scope.next) > 0 {
		// No work has begun after these errors, so the outcome or the error of the outer step contains all their consequences.
		maps.DeleteFunc(s.pending, func(step *methodStep, _ *pendingErrors) bool { return step.isInside(scope.owner.methodStep) })
	}
	return scope.unseenFailure
}

func (s *methodSteps) awaitSteps(running map[*methodStep]chan struct{}) {
	grace, cancel := context.WithTimeout(s.task.worker.reportContext, stepGrace)
	defer cancel()
	for step, released := range running { // even a cancelled step may be storing its outcome
		select {
		case <-released:
		case <-grace.Done():
		}
		select {
		case <-released:
		default:
			s.warnOnce("outlived", step.name, fmt.Sprintf("the step %s still runs %v after its method or its outer function has returned, "+
				"so its outcome can be lost. Wait for all steps before returning", step.title(), stepGrace))
		}
	}
}

// endMethod ends the steps of a method that has returned failure or nil. It returns the error of the attempt.
func (s *methodSteps) endMethod(failure error) error {
	if unseen := s.endScope(&s.method, failure != nil); failure == nil {
		failure = unseen
	}
	if failure == nil && s.wasCancelled.Load() {
		failure = s.checkAttempt() // the method has ignored the cancellation, so its result lacks a step
	}
	if failure == nil && s.task.Err() == nil && announces(s.task, limpetv1.MetadataPinSteps) {
		failure = s.load()
	}
	if refusal := s.checkRefusal(nil); refusal != nil {
		return refusal
	}
	if failure != nil {
		return s.explainFailure(failure)
	}
	s.reportUnused()
	return nil
}
