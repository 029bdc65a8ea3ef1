package check

import "github.com/limpet-dev/limpet/faults/history"

// Waits checks invariant I23: an event only ends a wait that accepts it, a loop of waits that look back receives each event
// once and the oldest first, and a durable task doesn't stay evicted after the end of a step whose result it has not
// received. It ignores steps that the task doesn't await. [Early] checks that no sleep ends early.
func Waits(h history.History) []Violation {
	f := violationList{invariant: "I23"}
	received := map[attemptStep]bool{}
	for _, e := range h {
		switch {
		case e.Kind == history.StepTaken, e.Kind == history.StepAnswered && e.Status == history.NotAwaited:
			received[attemptStepOf(e)] = true
		case e.Kind == history.StepStored && e.Detail != "":
			f.add(e, "step %s of task run %s has received the event %s, which it doesn't wait for", e.Call, e.TaskRun, e.Detail)
		case e.Kind == history.StepStored && e.Cause != "":
			f.add(e, "step %s of task run %s %s", e.Call, e.TaskRun, e.Cause)
		case e.Kind == history.EvictedAfterStep && !received[attemptStepOf(e)]:
			f.add(e, "task run %s stays evicted, although attempt %d has not received the result of step %s", e.TaskRun, e.Attempt, e.Call)
		}
	}
	return f.list
}
