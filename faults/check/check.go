package check

import (
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// Violation describes how a history violates an invariant.
type Violation struct {
	Invariant string        `json:"invariant"`
	At        time.Duration `json:"at"`
	Run       string        `json:"run,omitempty"`
	Text      string        `json:"text"`
}

// String returns a line with the invariant, the time and the description of the violation.
func (v Violation) String() string {
	return fmt.Sprintf("%s at %v: %s", v.Invariant, v.At, v.Text)
}

// Checker searches histories for violations of one invariant.
type Checker struct {
	Invariant string
	// Description is the invariant in one sentence.
	Description string
	Check       func(history.History) []Violation
}

// All returns all checkers, sorted by the numbers of their invariants. docs/reference/invariants.md explains the invariants.
func All() []Checker {
	return []Checker{
		{"I1", "An acknowledged trigger, completion or event is never lost.", combineChecks(Acknowledged, Stopped)},
		{"I2", "A HARD run's tasks never execute on two workers.", combineChecks(HardPins, ClearedPins, KeyedPins, Restarts)},
		{"I3", "A SOFT run's pin moves only after its worker's lease ended or drained; overflow is recorded as such.", SoftPins},
		{"I4", "At most one live assignment per task run; no completion from a fenced attempt is accepted.", Fencing},
		{"I5", "Only the leader of the current term assigns.", Leaders},
		{"I6", "Pins, leases and run states are identical on all nodes at equal index.", EqualStates},
		{"I7", "Every run reaches a terminal state once faults heal.", combineChecks(RunsEnd, Cancellations)},
		{"I8", "No lease or deadline fires early, whatever the wall clocks do.", combineChecks(Early, ExtendedTimeouts, SoftPatience, ProcessExits)},
		{"I8b", "What is due happens soon, once no fault is in the way.", Late(MaxDelayOnMachine)},
		{"I9", "A finished run's result is delivered to every subscriber, through any node, at least once, and always the same.", Results},
		{"I10", "A worker's slots are never exceeded.", Slots},
		{"I11", "An attempt is sent to a worker process once, unless its stream has ended since.", SentOnce},
		{"I12", "A stream that an SDK needs ends with the code after which the SDK opens another.", StreamCodes},
		{"I13", "No task run of one tenant is given to a worker of another.", Tenants},
		{"I14", "A tick of a schedule starts one run, not before its time.", Schedules},
		{"I15", "No more runs are under way than a concurrency limit allows.", Concurrency},
		{"I16", "While a run has an idempotency key no other run begins with it.", IdempotencyKeys},
		{"I17", "An event starts one run for each filter that it passes, and no other.", Filters},
		{"I18", "No more units of a rate limit are spent in a window than it allows.", RateLimits},
		{"I19", "A webhook that was deleted makes no event.", Webhooks},
		{"I20", "A batch has members of one group and worker, and no more of them than it may, and each is in one batch at a time.", Batches},
		{"I21", "A step of a durable task never changes, and all attempts get the same result for it.", combineChecks(Steps, Withdrawals, Branches)},
		{"I22", "An acknowledged step is stored, and only the current attempt of a durable task takes steps or evicts it.", StepAttempts},
		{"I23", "A durable task stops waiting exactly when a step that it waits for has ended.", Waits},
		{"I24", "A durable task gets one answer for each step, and its results in the order in which the steps ended.", StepMessages},
		{"I25", "All attempts of a durable task get the same answers, and the same results in the same order.", SameResults},
		{"I26", "Each frame for which an SDK waits gets an answer that this SDK reads, while its stream lives.", Answers},
		{"I27", "A task run that waits has something that can wake it, and its explanation names that.", Wakers},
		{"I28", "A sticky key is bound to one worker at a time, and its HARD tasks are on this worker.", Bindings},
		{"I29", "The fence of a sticky key never falls, and no two processes get the same one.", KeyFences},
		{"I30", "No HARD task of a sticky key runs beside its free run, and the key moves only after that run.", FreeRuns},
		{"I31", "A worker never gets more sticky keys than it has room for.", KeyRoom},
		{"I32", "A sticky key is warm only if a task has completed under its present binding.", WarmKeys},
		{"I33", "A sticky key leaves a live worker only after a free run, unless a deadline has passed or an operator has asked for it.", SavedKeys},
		{"I34", "The calls of one key start in order, except for calls that an ordinary task, a closing key or a draining worker waits for.", CallOrder},
		{"I35", "The state of a stored key contains each completed call once and in order, and no other call.", Commits},
		{"I36", "The call of a timer commits once and not early, unless the timer is removed before, and then never.", KeyTimers},
		{"I37", "A stored key doesn't expire early, nor while it has timers or unfinished runs.", Expiry},
		{"I38", "A shared call doesn't wait for a running call, and a closing key waits up to five seconds for its shared calls.", SharedCalls},
		{"I39", "No key goes to a worker while another worker with a lease has a higher version of the class, and isn't draining.", ClassVersions},
		{"I40", "The call of an at-most-once method is assigned once, unless it is replayed.", AtMostOnce},
		{"I41", "No key is evicted from a worker whose class never evicts.", KeptKeys},
		{"I42", "A key has exactly the events of its completed calls, in order, and the cursor of a state neither skips nor repeats an event.", KeyEvents},
		{"I43", "Once a step of a method has returned, all later attempts get its outcome and don't run its function; only the current attempt stores steps.", MethodSteps},
		{"I44", "A folder has the files of its key's previous instance, or is new and empty, and one instance has it at a time.", FolderFiles},
		{"I45", "A key keeps its folder until it is deleted or forgotten, or a SOFT key has waited for its disk in vain.", KeptFolders},
		{"I46", "The instances of a worker never hold more of a resource than it has.", Amounts},
		{"I47", "A key that fits on a worker gets there within a limited time.", Turns},
		{"I48", "No key is evicted in vain, and the freed amount goes to the key that has waited for it.", Evictions},
		{"I49", "A refused claim uses no retry, and its call waits without a slot.", RefusedClaims},
		{"I50", "After a failed load, the next attempt goes to another worker if one has room.", FailedLoads},
		{"fit", "A task goes only to a worker that may take it.", Eligibility},
		{"reads", "A run that somebody was told of is found by every later read, at any node.", Reads},
	}
}

// combineChecks returns a function that runs several checks, which each cover a part of the same invariant.
func combineChecks(parts ...func(history.History) []Violation) func(history.History) []Violation {
	return func(h history.History) (out []Violation) {
		for _, part := range parts {
			out = append(out, part(h)...)
		}
		return out
	}
}

// Run runs all checkers on a history.
func Run(h history.History) []Violation {
	var out []Violation
	for _, c := range All() {
		out = append(out, c.Check(h)...)
	}
	return out
}

// violationList contains the violations of one invariant that a checker has found.
type violationList struct {
	invariant string
	list      []Violation
}

func (f *violationList) add(e history.Event, format string, args ...any) {
	f.list = append(f.list, Violation{Invariant: f.invariant, At: e.At, Run: e.Run, Text: fmt.Sprintf(format, args...)})
}

// attempt identifies an attempt of a task run.
type attempt struct {
	taskRun string
	number  int32
}

func attemptOf(e history.Event) attempt { return attempt{e.TaskRun, e.Attempt} }

// isComplete reports whether the lab recorded events until the end of the test. If it returns false, a missing event is
// no violation.
func isComplete(h history.History) bool {
	for _, e := range slices.Backward(h) {
		if e.Kind == history.TestEnded {
			return true
		}
	}
	return false
}
