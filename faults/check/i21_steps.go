package check

import (
	"strings"

	"github.com/limpet-dev/limpet/faults/history"
)

// step identifies a step of a durable task.
type step struct{ taskRun, position string }

func stepOf(e history.Event) step { return step{e.TaskRun, e.Call} }

// attemptStep identifies a step as one attempt has taken it.
type attemptStep struct {
	step
	attempt int32
}

func attemptStepOf(e history.Event) attemptStep { return attemptStep{stepOf(e), e.Attempt} }

// Steps checks a part of invariant I21: the request of a step never changes, nor does its result once it has one, and
// each attempt gets this result. The functions of the simulated tasks always take the same steps, so the cluster must
// not refuse any as changed. They never start a child run twice, so a child run belongs to one step. A withdrawn
// step begins anew; see [Withdrawals].
//
// A parallel branch can reach a new step before another branch has repeated its steps. That looks like changed code, so
// such a task may be held. After a replay, it gets the refusal instead.
func Steps(h history.History) []Violation {
	f := violationList{invariant: "I21"}
	stored, owners, ended := map[step]history.Event{}, map[string]step{}, map[attempt]bool{}
	retakenBy := map[step]int32{}                                 // the first attempt after the latest withdrawal
	hasBranches, replayed := map[string]bool{}, map[string]bool{} // by run
	for _, e := range h {
		switch before, known := stored[stepOf(e)]; e.Kind {
		case history.Ended:
			ended[attemptOf(e)] = true
		case history.BranchesBegan:
			hasBranches[e.Run] = true
		case history.Invoke:
			replayed[e.Run] = replayed[e.Run] || e.Op == history.OpReplay
		case history.StepRefused:
			if !hasBranches[e.Run] || !replayed[e.Run] {
				f.add(e, "attempt %d of task run %s takes the same steps as before, and was refused: %s", e.Attempt, e.TaskRun, e.Detail)
			}
		case history.Held:
			if e.Cause == history.HeldForChangedCode && !hasBranches[e.Run] {
				f.add(e, "attempt %d of task run %s takes the same steps as before, and was held for changed code", e.Attempt, e.TaskRun)
			}
		case history.StepWithdrawn:
			delete(stored, stepOf(e))
			retakenBy[stepOf(e)] = e.Attempt
		case history.StepStored:
			if known && before.Task != e.Task {
				f.add(e, "step %s of task run %s has changed from %q to %q", e.Call, e.TaskRun, before.Task, e.Task)
			}
			if before.Output != "" && (before.Output != e.Output || before.Order != e.Order) {
				f.add(e, "step %s of task run %s had result %d, %q, and now has result %d, %q", e.Call, e.TaskRun, before.Order, before.Output, e.Order, e.Output)
			}
			if other, ok := owners[e.From]; ok && e.From != "" && other != stepOf(e) {
				f.add(e, "the steps %s and %s of task run %s have the same child run", other.position, e.Call, e.TaskRun)
			}
			stored[stepOf(e)], owners[e.From] = e, stepOf(e)
		case history.StepTaken:
			if e.Attempt < retakenBy[stepOf(e)] && e.Output == history.Failed {
				continue
			}
			// An attempt that is over may use its own value of a memo. It can't take another step or report a result.
			if before.Output != e.Output && (before.Order != 0 || !ended[attemptOf(e)]) {
				f.add(e, "step %s of task run %s has the result %q, and attempt %d got %q", e.Call, e.TaskRun, before.Output, e.Attempt, e.Output)
			}
		}
	}
	return f.list
}

// Withdrawals checks a part of invariant I21: only a failed step is withdrawn. Unless the step was refused, a user must
// have replayed its run, or the run must have started again after the loss of its worker.
func Withdrawals(h history.History) []Violation {
	f := violationList{invariant: "I21"}
	results, replayed := map[step]string{}, map[string]bool{}
	for _, e := range h {
		switch {
		case e.Kind == history.Restarted, e.Kind == history.Invoke && e.Op == history.OpReplay:
			replayed[e.Run] = true
		case e.Kind == history.StepStored:
			results[stepOf(e)] = e.Output
		case e.Kind != history.StepWithdrawn:
		case results[stepOf(e)] != history.Failed && results[stepOf(e)] != "": // an open step can fail in the same log entry
			f.add(e, "step %s of task run %s was withdrawn, and had not failed", e.Call, e.TaskRun)
		case e.Status != history.StepWasRefused && !replayed[e.Run]:
			f.add(e, "step %s of task run %s was withdrawn without a replay", e.Call, e.TaskRun)
		}
	}
	return f.list
}

// Branches checks a part of invariant I21: a step is only taken anew if a user ran the task again from this step or an
// earlier one, or if the run started again after the loss of its worker.
func Branches(h history.History) []Violation {
	f := violationList{invariant: "I21"}
	first := map[string]int64{} // run -> the first step that may be taken anew
	for _, e := range h {
		switch {
		case e.Kind == history.Restarted:
			first[e.Run] = 1
		case e.Step == 0:
		case first[e.Run] != 0 && e.Step >= first[e.Run]: // the step may be taken anew
		case e.Kind == history.Invoke:
			first[e.Run] = e.Step
		case e.Kind == history.StepStored && !strings.HasPrefix(e.Call, "1/"):
			f.add(e, "step %d of task run %s was taken anew as %s, and nobody asked for that", e.Step, e.TaskRun, e.Call)
		}
	}
	return f.list
}
