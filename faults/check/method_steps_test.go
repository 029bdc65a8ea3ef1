package check_test

import (
	"github.com/limpet-dev/limpet/faults/history"
)

// plantedMethodStepHistories returns the rows of plantedHistories for the steps of methods. See inOrder for the times.
func plantedMethodStepHistories() []plantedHistory {
	// runs returns the four events of a step whose function runs: the call, the beginning, the end and the return.
	runs := func(base ev, output string) (events []ev) {
		base.Output, base.Status = output, history.Completed
		for _, base.Kind = range []history.Kind{history.MethodStepCalled, history.StepFunctionBegan, history.StepFunctionEnded, history.MethodStepReturned} {
			events = append(events, base)
		}
		return events
	}
	skips := func(base ev, output string) []ev {
		events := runs(base, output)
		if output == "" {
			events[3].Status = history.StepInterrupted
		}
		return []ev{events[0], events[3]}
	}
	var (
		first, second     = ev{Call: "c", TaskRun: "t"}, ev{Call: "c", TaskRun: "t", Attempt: 1}
		nextTry, newTimer = ev{Call: "c", TaskRun: "u"}, ev{Call: "d", TaskRun: "u"}
		once, onceAgain   = ev{Call: "c", TaskRun: "t", Mode: history.AtMostOnceStep}, ev{Call: "c", TaskRun: "t", Attempt: 1, Mode: history.AtMostOnceStep}
		a, b, paid        = runs(first, "a"), runs(second, "b"), runs(once, "a")
		ends              = one(ev{Kind: history.Ended, TaskRun: "t"})
	)
	inner, innerAgain, innerOfOther := first, second, first
	inner.Task, innerAgain.Task, innerOfOther.Task = "1:tool/pay", "1:tool/pay", "2:tool/pay"
	withID := func(base ev, id string) []ev {
		base.Detail = id
		return runs(base, "")[:2]
	}
	// soonAfterEnd moves the end of the attempt to the time of the next event.
	soonAfterEnd := func(events []ev) history.History {
		h := inOrder(ends, events)
		h[0].At = h[1].At
		return h
	}
	return []plantedHistory{
		{"later attempts and tries get the value", "I43", "", inOrder(a, skips(second, "a"), skips(nextTry, "a"))},
		{"a step without a result runs again", "I43", "", inOrder(a[:3], b)},
		{"the answer to a stored step is late", "I43", "", inOrder(a[:3], ends, skips(second, "a"), a[3:])},
		{"a new timer has its own steps", "I43", "", inOrder(a, runs(newTimer, "b"))},
		{"a later attempt runs the function", "I43", "runs its function again", inOrder(a, b[:2])},
		{"the next try runs the function", "I43", "runs its function again", inOrder(a, runs(nextTry, "b")[:2])},
		{"the same attempt runs the function", "I43", "runs its function again", inOrder(a, a[:2])},
		{"a later attempt misses a stored step", "I43", "attempt 1 has run its function again", inOrder(a[:3], b[:2], a[3:])},
		{"a value changes", "I43", `and COMPLETED "b"`, inOrder(a, skips(second, "b"))},
		{"a new timer gets an old step", "I43", "no function of this step", inOrder(a, skips(newTimer, "a"))},

		{"an outer function runs again", "I43", "", inOrder(a[:2], runs(inner, "i"), b[:2], skips(innerAgain, "i"), b[2:])},
		{"an inner function runs again", "I43", "runs its function again", inOrder(a[:2], runs(inner, "i"), b[:2], runs(innerAgain, "j"))},
		{"an inner step has the value of another outer step", "I43", "no function of this step", inOrder(runs(inner, "i"), skips(innerOfOther, "i"))},
		{"an ID changes", "I43", `had "x" before`, inOrder(withID(inner, "x"), withID(innerAgain, "y"))},
		{"two steps share an ID", "I43", "of another step", inOrder(withID(inner, "x"), withID(innerOfOther, "x"))},
		{"an ID stays", "I43", "", inOrder(withID(inner, "x"), withID(innerOfOther, "y"), withID(innerAgain, "x"))},
		{"a part of the items counts as the outcome", "I43", "no function of this step", inOrder(runs(first, "a b")[:3], skips(second, "a"))},

		{"an ended attempt stores", "I43", "when it was over", inOrder(a[:2], ends, a[2:])},
		{"an overtaken attempt stores", "I43", "when it was over", inOrder(a[:2], b[:1], a[2:])},
		{"an ended attempt finishes its function", "I43", "", inOrder(a[:2], b, a[2:3])},
		{"an ended attempt begins a function", "I43", "has not stopped", inOrder(ends, a[:2])},
		{"an attempt has only just ended", "I43", "", soonAfterEnd(a[:2])},
		{"an ended attempt begins an at-most-once function", "I43", "has not stopped", soonAfterEnd(paid[:2])},

		{"an at-most-once step is interrupted", "I43", "", inOrder(paid[:2], skips(onceAgain, ""))},
		{"only the start is stored", "I43", "", inOrder(paid[:1], skips(onceAgain, ""))},
		{"an at-most-once function begins twice", "I43", "has begun again", inOrder(paid[:2], runs(onceAgain, "b"))},
		{"a finished step is interrupted", "I43", "and INTERRUPTED", inOrder(paid, skips(onceAgain, ""))},
		{"a new step is interrupted", "I43", "no attempt has begun it", inOrder(skips(once, ""))},
	}
}
