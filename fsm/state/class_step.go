package state

import (
	"cmp"
	"iter"
	"slices"
)

// The steps of a method share the tables of durable tasks: the call has a [DurableLog] with IsOfMethod, and each step is a
// [DurableStep] of the kind [StepOfMethod]. So they are counted, saved and archived in the same way. The rules for durable tasks
// don't see such a log, because [View.DurableLog] hides it. fsm/class_step.go explains the rules.

// EarlierTry is the attempt of a step that an earlier try of its timer has run, or the failed call that its call continues.
const EarlierTry = -1

// StepErrorKind is the cause of an ordinary step's error.
type StepErrorKind uint8

const (
	// StepRaised means that the function has raised the error, and that the method has gone on.
	StepRaised StepErrorKind = iota + 1
	// StepUnstorable means that the function has returned a result that can't be stored.
	StepUnstorable
	// StepCancelled means that the method has cancelled the step, and has gone on.
	StepCancelled
	// StepCallFailed is no step. The call whose run is in Name has failed, and the method has gone on.
	StepCallFailed
)

// Value returns the result of a method's step as JSON, or the details of its error.
func (x *DurableStep) Value() []byte {
	if len(x.Results) == 0 {
		return nil
	}
	return x.Results[0].Data
}

// namedStepKey finds the position of a method's step by its name and count.
type namedStepKey struct {
	task  TaskRunID
	name  string
	count int32
	turn  int64 // 0 for the start or the outcome
	node  int64
}

func lessNamedStep(a, b namedStepKey) bool {
	return cmp.Or(cmp.Compare(a.task, b.task), cmp.Compare(a.name, b.name), cmp.Compare(a.count, b.count), cmp.Compare(a.turn, b.turn)) < 0
}

func namedStepKeyOf(x *DurableStep) namedStepKey {
	k := namedStepKey{task: x.Task, name: x.Name, count: x.Count, node: x.Node}
	if x.ErrorKind != 0 {
		k.turn = x.Turn
	}
	return k
}

// NamedStep returns the start or the outcome of the step of a call with a name and a count.
func (v View) NamedStep(t TaskRunID, name string, count int32) (*DurableStep, bool) {
	return v.StepError(t, name, count, 0)
}

// StepError returns the error of an ordinary step that has the given turn.
func (v View) StepError(t TaskRunID, name string, count int32, turn int64) (*DurableStep, bool) {
	k, ok := tablesOf(v).namedSteps.Get(namedStepKey{task: t, name: name, count: count, turn: turn})
	if !ok {
		return nil, false
	}
	return v.DurableStep(t, 1, k.node)
}

// CountMethodSteps returns the number of steps of a call, with their errors. It is 0 for other task runs.
func (v View) CountMethodSteps(t TaskRunID) int32 {
	if l, ok := v.StepLog(t); ok && l.IsOfMethod {
		return l.Steps
	}
	return 0
}

// MethodSteps iterates over the steps of a call in the order in which they were first stored, except for the first skip of
// them. The state must not change during the iteration.
func (v View) MethodSteps(t TaskRunID, skip int64) iter.Seq[*DurableStep] {
	return func(yield func(*DurableStep) bool) {
		for i, n := skip, int64(v.CountMethodSteps(t)); i < n; i++ {
			if x, ok := v.DurableStep(t, 1, i+1); !ok || !yield(x) {
				return
			}
		}
	}
}

// SetMethodStep adds a step to its call, or replaces the step at x.Node if that isn't 0. The caller must own x, and must not
// change it afterwards.
func (s *State) SetMethodStep(x *DurableStep) {
	l := DurableLog{Task: x.Task, Branch: 1, IsOfMethod: true}
	if old, ok := s.StepLog(x.Task); ok {
		l = *old
	}
	x.Kind, x.Branch, x.Node = StepOfMethod, 1, cmp.Or(x.Node, int64(l.Steps)+1)
	l.Attempt = max(l.Attempt, x.Attempt)
	s.SetDurableStep(&l, x)
}

// DeleteMethodSteps deletes the steps of a call for which matches returns true, and returns their number. The other steps move up,
// so no attempt may be reading pages of them.
func (s *State) DeleteMethodSteps(t TaskRunID, matches func(*DurableStep) bool) int {
	all := slices.Collect(s.MethodSteps(t, 0))
	kept := slices.DeleteFunc(all, matches)
	if len(kept) == len(all) {
		return 0
	}
	s.countDurableBytes(t, -s.deleteDurableLog(t))
	for _, old := range kept {
		x := *old
		x.Node = 0
		s.SetMethodStep(&x)
	}
	return len(all) - len(kept)
}

// stepsWithoutContents returns the log and the steps of an unrecorded call for the history, without values, errors and text.
func (a *Archived) stepsWithoutContents() ([]*DurableLog, []*DurableStep) {
	if len(a.DurableLogs) != 1 || !a.DurableLogs[0].IsOfMethod {
		return nil, nil
	}
	l, steps := *a.DurableLogs[0], slices.Clone(a.Steps)
	l.Bytes = 0
	for i, whole := range steps {
		x := *whole
		x.Results, x.Error, x.Streamed = nil, "", nil
		steps[i], l.Bytes = &x, l.Bytes+x.Size()
	}
	return []*DurableLog{&l}, steps
}

// checkNamedStep checks that the index finds the step of a method, and that only calls have such steps.
func (c *checker) checkNamedStep(x *DurableStep) {
	if k, _ := tablesOf(c.v).namedSteps.Get(namedStepKeyOf(x)); k != namedStepKeyOf(x) {
		c.addProblem("indexes: step %s of %s is not in \"namedSteps\"", x.Position(), x.Task)
	}
	if c.v.CountMethodSteps(x.Task) == 0 {
		c.addProblem("calls: step %s of %s is in the log of a durable task", x.Position(), x.Task)
	}
}
