package check

import (
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// MaxStepCheckAge is how long a library may rely on the answer that its attempt is current. So the function of an ordinary step
// can still begin for this time after the attempt has ended.
const MaxStepCheckAge = 500 * time.Millisecond

// MethodSteps checks invariant I43:
//
//   - All attempts of a call, and all tries of a timer, get the same outcome for a step.
//   - This outcome comes from the function of this step and this call, so a new timer gets no steps of an old one.
//   - No later attempt runs the function of a step that has returned.
//   - The function of an at-most-once step begins at most once.
//   - An attempt that is over stores nothing, and stops at its next step.
//   - Each execution of a function gets the same ID, which no other step has.
//
// The same rules apply to inner steps, and to yielding steps, whose outcome is all items of one execution.
//
// An attempt is over when the log has ended it, or when a later attempt has called a step. So the records of the workers are
// enough.
func MethodSteps(h history.History) []Violation {
	c := methodStepCheck{
		violationList: violationList{invariant: "I43"},
		steps:         map[methodStepID]*methodStep{}, firstCalls: map[attempt]int{}, ends: map[attempt]time.Duration{},
		owners: map[string]*methodStep{},
	}
	for i, e := range h {
		switch e.Kind {
		case history.Ended:
			c.endAttempt(attemptOf(e), e.At)
		case history.MethodStepCalled:
			c.noteCall(i, e)
		case history.StepFunctionBegan:
			c.checkFunction(e)
		case history.StepFunctionEnded:
			_, isOver := c.ends[attemptOf(e)]
			c.step(e).results[e.Output] = stepResult{attemptOf(e), isOver}
		case history.MethodStepReturned:
			c.checkOutcome(i, e)
		}
	}
	return c.list
}

type methodStepCheck struct {
	violationList

	steps      map[methodStepID]*methodStep
	firstCalls map[attempt]int // position in the history
	ends       map[attempt]time.Duration
	owners     map[string]*methodStep // by the ID that a function has got
}

type methodStepID struct{ call, name string }

// methodStep contains the events of one step in all attempts.
type methodStep struct {
	id      string
	calls   map[attempt]stepCall // the latest call of each attempt
	begins  []attempt
	results map[string]stepResult // by output
	// returned is the first outcome that a method has received, or nil. returnedAt is its position in the history.
	returned   *history.Event
	returnedAt int
}

// stepCall records whether the attempt was over when it called a step, and for how long.
type stepCall struct {
	isOver  bool
	overFor time.Duration
}

// stepResult names the attempt in which a function has ended, and says whether this attempt was over by then.
type stepResult struct {
	attempt

	isOver bool
}

func (c *methodStepCheck) step(e history.Event) *methodStep {
	id := methodStepID{e.Call, e.Task}
	if c.steps[id] == nil {
		c.steps[id] = &methodStep{calls: map[attempt]stepCall{}, results: map[string]stepResult{}}
	}
	return c.steps[id]
}

func (c *methodStepCheck) endAttempt(a attempt, at time.Duration) {
	if _, isOver := c.ends[a]; !isOver {
		c.ends[a] = at
	}
}

func (c *methodStepCheck) noteCall(position int, e history.Event) {
	a := attemptOf(e)
	if _, isKnown := c.firstCalls[a]; !isKnown {
		c.firstCalls[a] = position
		for earlier := range a.number {
			c.endAttempt(attempt{a.taskRun, earlier}, e.At)
		}
	}
	end, isOver := c.ends[a]
	c.step(e).calls[a] = stepCall{isOver, e.At - end}
}

func (c *methodStepCheck) checkFunction(e history.Event) {
	s, a, isOnce := c.step(e), attemptOf(e), e.Mode == history.AtMostOnceStep
	switch call := s.calls[a]; {
	case isOnce && len(s.begins) > 0:
		c.add(e, "the function of the at-most-once step %s of call %s has begun again, in attempt %d", e.Task, e.Call, e.Attempt)
	case s.returned != nil && (c.firstCalls[a] > s.returnedAt || a == attemptOf(*s.returned)):
		c.add(e, "step %s of call %s has returned at %v, and attempt %d of run %s runs its function again", e.Task, e.Call, s.returned.At, e.Attempt, e.Run)
	case call.isOver && (isOnce || call.overFor > MaxStepCheckAge):
		c.add(e, "attempt %d of run %s had been over for %v, and has not stopped at step %s", e.Attempt, e.Run, call.overFor, e.Task)
	}
	switch owner := c.owners[e.Detail]; {
	case len(s.begins) > 0 && s.id != e.Detail:
		c.add(e, "step %s of call %s has the ID %q, and had %q before", e.Task, e.Call, e.Detail, s.id)
	case e.Detail != "" && owner != nil && owner != s:
		c.add(e, "step %s of call %s has the ID %q of another step", e.Task, e.Call, e.Detail)
	}
	s.id, s.begins, c.owners[e.Detail] = e.Detail, append(s.begins, a), s
}

func (c *methodStepCheck) checkOutcome(position int, e history.Event) {
	s := c.step(e)
	if first := s.returned; first != nil {
		if first.Status != e.Status || first.Output != e.Output {
			c.add(e, "step %s of call %s has returned %s %q at %v, and %s %q in attempt %d of run %s",
				e.Task, e.Call, first.Status, first.Output, first.At, e.Status, e.Output, e.Attempt, e.Run)
		}
		return
	}
	s.returned, s.returnedAt = &e, position
	if e.Status == history.StepInterrupted {
		mayHaveStart := len(s.calls) > 1 || len(s.begins) > 0
		if e.Mode != history.AtMostOnceStep || !mayHaveStart {
			c.add(e, "step %s of call %s is interrupted, but no attempt has begun it as an at-most-once step", e.Task, e.Call)
		}
		return
	}
	result, isKnown := s.results[e.Output]
	switch {
	case !isKnown:
		c.add(e, "step %s of call %s has returned %q, which no function of this step has produced", e.Task, e.Call, e.Output)
	case result.isOver:
		c.add(e, "step %s of call %s has returned %q, which attempt %d has produced when it was over", e.Task, e.Call, e.Output, result.number)
	}
	for _, a := range s.begins {
		if isKnown && a.taskRun == result.taskRun && a.number > result.number {
			c.add(e, "step %s of call %s has the outcome of attempt %d, but attempt %d has run its function again", e.Task, e.Call, result.number, a.number)
		}
	}
}
