package limpet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file has the places in which steps are taken: a method, and each run of a step's function.
//
// Nodes store an inner step like any other, under a name that begins with its outer steps; see [limpetv1.InnerStepName]. Each run
// of an outer function counts its names from 1, and so finds the inner steps of earlier runs, also within one attempt.

var errStepAfterOuterStep = errors.New("limpet: the function of the outer step has returned, so its inner step has outlived it and is discarded: " +
	"wait for all inner steps before the function returns")

// stepScope counts the steps of a method, or of one run of a step's function. The mutex of the steps protects its maps and flags.
type stepScope struct {
	owner *runningStep // nil for the method
	// next contains, by own name, the step that the name identifies now.
	next    map[string]*methodStep
	running map[*methodStep]reservation
	// isClosed is true once the scope refuses further steps. hasEnded is true once it no longer waits for its running steps.
	isClosed, hasEnded bool
}

// reservation describes an unfinished call of Step.
type reservation struct {
	contextErr func() error // the method Err of the step's context
	released   chan struct{}
}

// stepKey identifies a step in a call. The name of an inner step contains NUL, so messages use title or String.
type stepKey struct {
	name  string
	count int32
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

// closedError returns the error for a step that comes too late for the scope.
func (scope *stepScope) closedError() error {
	if scope.owner == nil {
		return NonRetryable(errStepAfterMethod)
	}
	return NonRetryable(errStepAfterOuterStep)
}

// isOutlived reports whether the function of the scope, or of an outer step, has ended. The mutex of the steps must be locked.
func (scope *stepScope) isOutlived() bool {
	return scope.owner != nil && (scope.hasEnded || scope.owner.scope.isOutlived())
}

// checkOuterSteps returns an error if the steps of a scope have outlived one of their outer functions.
func (s *methodSteps) checkOuterSteps(scope *stepScope) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if scope.isOutlived() {
		return scope.closedError()
	}
	return nil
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

// checkNesting returns an error if the cluster can't store an inner step. The steps must be loaded.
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

// endScope refuses further steps of a method or a function that has returned. If it has failed or its attempt is cancelled,
// endScope lets the running steps store their outcomes, so that a retry doesn't repeat their effects. Otherwise, it logs one
// warning if a step is running and isn't cancelled.
func (s *methodSteps) endScope(scope *stepScope, hasFailed bool) {
	s.mu.Lock()
	scope.isClosed = true
	running := maps.Clone(scope.running)
	s.mu.Unlock()
	if len(running) > 0 && (hasFailed || s.isCancelled()) {
		s.awaitSteps(running)
	} else {
		s.warnOfRunningStep(running)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if scope.hasEnded = true; scope.owner != nil && len(scope.next) > 0 {
		// The outcome or the error of the outer step now contains every decision that these errors have caused.
		maps.DeleteFunc(s.kept, func(step *methodStep, _ *keptErrors) bool { return step.isInside(scope.owner.methodStep) })
	}
}

func (s *methodSteps) awaitSteps(running map[*methodStep]reservation) {
	grace, cancel := context.WithTimeout(s.task.worker.reportContext, stepGrace)
	defer cancel()
	for _, r := range running { // even a cancelled step may be storing its outcome
		select {
		case <-r.released:
		case <-grace.Done():
		}
	}
}

func (s *methodSteps) warnOfRunningStep(running map[*methodStep]reservation) {
	for step, r := range running {
		switch {
		case r.contextErr() != nil:
			continue
		case step.outer != nil:
			s.warnOfOutlivedStep(step.stepKey)
		default:
			s.task.worker.log.Warn("limpet: a method has returned while its step is running, so the step's outcome isn't stored; wait for the step before the method returns",
				"step", step.name, "key", s.task.scope.key, "run", s.task.RunID())
		}
		return
	}
}

func (s *methodSteps) warnOfOutlivedStep(step stepKey) {
	s.warnOnce("outlived", step.name, fmt.Sprintf("the step %s has outlived the function of its outer step, so its outcome isn't stored. "+
		"Wait for all inner steps before the function returns", step.title()))
}
