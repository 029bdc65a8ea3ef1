package limpettest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file has the steps of methods, with the rules and limits of a real cluster. The worker checks the limits of single steps,
// and their number.

const (
	stepOverheadBytes = 200
	maxStepErrorBytes = 4 << 10
	stepPageBytes     = 1 << 20
)

// KillOption configures [Cluster.KillWorkerAfterStep].
type KillOption func(*stepKill)

// StepCount selects among the steps of a call that have the same name. The default is 1, for the first step.
func StepCount(count int) KillOption { return func(k *stepKill) { k.count = count } }

// BeforeStoring kills the worker after the function of the step has returned, but before its outcome is stored. So the function
// runs again, or the step is interrupted if it has [limpet.AtMostOnce].
func BeforeStoring() KillOption { return func(k *stepKill) { k.isBeforeStoring = true } }

type stepKill struct {
	name            string
	count           int
	isBeforeStoring bool
}

// KillWorkerAfterStep kills the worker once, when it has stored the outcome of a step with this name, and before [limpet.Step]
// returns. The call continues on a new worker, as after [Cluster.KillWorker]. An empty name selects the next step that has an
// outcome to store, whatever its count is. An inner step is selected by its own name.
// If the step never occurs, the test fails when it ends.
func (c *Cluster) KillWorkerAfterStep(name string, opts ...KillOption) {
	c.tb.Helper()
	kill := &stepKill{name: name, count: 1}
	for _, o := range opts {
		o(kill)
	}
	if kill.count < 1 {
		c.tb.Fatalf("limpettest: StepCount is %d: must be at least 1", kill.count)
	}
	c.node.update(func() { c.node.stepKill = kill })
}

// checkStepKill fails a test that would pass although the step of its planned kill has never occurred.
func (c *Cluster) checkStepKill() {
	var kill *stepKill
	c.node.update(func() { kill = c.node.stepKill })
	if kill == nil || c.tb.Failed() || c.tb.Skipped() {
		return
	}
	step := "step"
	if kill.name != "" {
		step = fmt.Sprintf("step %q with the count %d", kill.name, kill.count)
	}
	c.tb.Errorf("limpettest: KillWorkerAfterStep has killed no worker, because no %s had an outcome to store: check the name, and plan the kill before the call", step)
}

func (k *stepKill) matches(step *limpetv1.MethodStep) bool {
	if k == nil || step.GetStatus() == limpetv1.MethodStep_STARTED || isError(step) {
		return false
	}
	_, own := limpetv1.SplitStepName(step.GetName())
	return k.name == "" || k.name == own && k.count == int(step.GetCount())
}

// stepList contains the steps of a run, or of all tries of a timer.
type stepList struct {
	steps     []*limpetv1.MethodStep // in the order in which they were first stored
	positions map[stepName]int
	// bytes is the size of the steps without their streamed text, which has a limit of its own.
	bytes, textBytes int
	// errors contains the errors of steps and the failures of calls, which aren't outcomes, and have limits of their own.
	errors []*limpetv1.MethodStep
	// lastWriter is the number of the latest attempt that has stored a step. See [run.attemptNumbers].
	lastWriter int
	// hasAtMostOnceStep is true once the start of a step is stored.
	hasAtMostOnceStep bool
	// folder is the ID of the folder that the key had at the first start or outcome, or empty.
	folder string
}

func isError(step *limpetv1.MethodStep) bool {
	return step.GetStatus() >= limpetv1.MethodStep_RAISED
}

func isFailedCall(step *limpetv1.MethodStep) bool {
	return step.GetStatus() == limpetv1.MethodStep_CALL_FAILED
}

// hasFailedCall reports whether the method has gone on after the failure of a call.
func (l *stepList) hasFailedCall(runID string) bool {
	return slices.ContainsFunc(l.errors, func(step *limpetv1.MethodStep) bool { return isFailedCall(step) && step.GetName() == runID })
}

func (l *stepList) isEmpty() bool { return len(l.steps)+len(l.errors) == 0 }

// putError stores an error, unless the request is a repetition.
func (l *stepList) putError(step *limpetv1.MethodStep) error {
	bytes := sizeOfStep(step)
	for _, other := range l.errors {
		if other.GetOrder() == step.GetOrder() && other.GetName() == step.GetName() && other.GetCount() == step.GetCount() {
			other.IsKept = other.GetIsKept() && step.GetIsKept()
			return nil
		}
		bytes += sizeOfStep(other)
	}
	if len(l.errors) >= limpetv1.MaxCallStepErrors || bytes > limpetv1.MaxCallStepErrorBytes {
		return status.Errorf(codes.InvalidArgument, "a call can store only %d errors of steps, with %d bytes together", limpetv1.MaxCallStepErrors, limpetv1.MaxCallStepErrorBytes)
	}
	l.errors = append(l.errors, step)
	return nil
}

// forgetPassingErrors lets the retry of a failed attempt run its independent steps again.
func (l *stepList) forgetPassingErrors() {
	l.errors = slices.DeleteFunc(l.errors, func(step *limpetv1.MethodStep) bool {
		return !step.GetIsKept() && (step.GetStatus() == limpetv1.MethodStep_RAISED || step.GetStatus() == limpetv1.MethodStep_CANCELLED)
	})
}

type stepName struct {
	name  string
	count int32
}

func sizeOfStep(step *limpetv1.MethodStep) int {
	return stepOverheadBytes + len(step.GetName()) + len(step.GetValue()) + len(step.GetError())
}

// put stores a step, unless it has an outcome already. In that case, put returns this outcome.
func (l *stepList) put(step *limpetv1.MethodStep) (earlier *limpetv1.MethodStep, _ error) {
	step.Error, step.DurationUs = input.Cut(step.GetError(), maxStepErrorBytes), 0
	if isError(step) {
		return nil, l.putError(step)
	}
	name, bytes := stepName{step.GetName(), step.GetCount()}, l.bytes+sizeOfStep(step)
	position, exists := l.positions[name]
	if exists {
		if l.steps[position].GetStatus() != limpetv1.MethodStep_STARTED {
			return l.steps[position], nil
		}
		bytes -= sizeOfStep(l.steps[position])
	}
	if bytes > limpetv1.MaxCallStepBytes {
		return nil, status.Errorf(codes.InvalidArgument, "the steps of the call would have %d bytes, but the limit is %d", bytes, limpetv1.MaxCallStepBytes)
	}
	if step.GetStreamed() != "" && l.textBytes+len(step.GetStreamed()) > maxTextBytes {
		step.Streamed = "[null]"
	}
	l.textBytes += len(step.GetStreamed())
	if l.positions == nil {
		l.positions = map[stepName]int{}
	}
	if !exists {
		position, l.steps = len(l.steps), append(l.steps, nil)
	}
	step.IsAtMostOnce = exists || step.GetStatus() == limpetv1.MethodStep_STARTED
	l.steps[position], l.positions[name], l.bytes = step, position, bytes
	l.hasAtMostOnceStep = l.hasAtMostOnceStep || step.GetStatus() == limpetv1.MethodStep_STARTED
	return earlier, nil
}

// page returns the steps from a position on, and the position of the next page, or 0. The last page also has the errors.
func (l *stepList) page(first int) (steps []*limpetv1.MethodStep, next int64) {
	end := first
	for bytes := 0; end < len(l.steps) && bytes < stepPageBytes; end++ {
		bytes += sizeOfStep(l.steps[end]) + len(l.steps[end].GetStreamed())
	}
	if end < len(l.steps) {
		return slices.Clone(l.steps[first:end]), int64(end)
	}
	return slices.DeleteFunc(slices.Concat(l.steps[first:], l.errors), isFailedCall), 0
}

func (s memberService) LoadSteps(_ context.Context, request *limpetv1.LoadStepsRequest) (*limpetv1.LoadStepsResponse, error) {
	res := &limpetv1.LoadStepsResponse{StoresErrors: true}
	s.update(func() {
		r := s.runs[request.GetTaskRunId()]
		if res.IsStale = !r.isExecuting(request.GetAttempt()); !res.GetIsStale() && !request.GetOnlyCheck() {
			res.Steps, res.Next = r.steps.page(int(request.GetAfter()))
			if r.steps.folder != "" && r.steps.folder != s.storedKey(r.key).folder {
				res.Refusal = "the key has got a new, empty folder since this call has stored a step, so the files that its steps have written are gone: make a new call"
			}
		}
	})
	return res, nil
}

func (s memberService) PutStep(_ context.Context, request *limpetv1.PutStepRequest) (res *limpetv1.PutStepResponse, err error) {
	res = &limpetv1.PutStepResponse{}
	s.update(func() {
		r := s.runs[request.GetTaskRunId()]
		if res.IsStale = !r.isExecuting(request.GetAttempt()); res.GetIsStale() && !s.acceptsLateResult(r, request) {
			return
		}
		if request.GetStep().GetStatus() == limpetv1.MethodStep_CALL_RETRIED {
			s.retryCall(r, request.GetStep().GetName())
			return
		}
		kills := s.stepKill.matches(request.GetStep())
		if !kills || !s.stepKill.isBeforeStoring {
			res.Earlier, err = r.steps.put(request.GetStep())
			r.steps.lastWriter = r.attemptNumbers[request.GetAttempt()]
			if !isError(request.GetStep()) {
				r.steps.folder = cmp.Or(r.steps.folder, s.storedKey(r.key).folder)
			}
		}
		if kills && err == nil {
			s.stepKill, res.IsStale = nil, true
			s.loseWorker()
		}
	})
	return res, err
}

// acceptsLateResult reports whether an attempt that is over can still store a result. A killed worker can't, because a real process
// would be dead.
func (n *node) acceptsLateResult(r *run, request *limpetv1.PutStepRequest) bool {
	isAlive := !n.isLost && request.GetLate().GetWorkerId() == strconv.Itoa(n.process)
	return isAlive && request.GetStep().GetStatus() == limpetv1.MethodStep_DONE && r.steps.lastWriter <= r.attemptNumbers[request.GetAttempt()]
}

// ReportUnusedSteps does nothing, because the worker logs these steps too.
func (memberService) ReportUnusedSteps(context.Context, *limpetv1.ReportUnusedStepsRequest) (*limpetv1.ReportUnusedStepsResponse, error) {
	return &limpetv1.ReportUnusedStepsResponse{}, nil
}
