package check_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

type ev = history.Event

// assignedEvent returns an event which says that an attempt was assigned to a worker.
func assignedEvent(task string, attempt int32, worker string) ev {
	return ev{Kind: history.Assigned, Run: "r", TaskRun: task, Attempt: attempt, Worker: worker, Epoch: 1}
}

func completedEvent(task string, attempt int32, worker string) ev { //nolint:unparam // the same parameters as assignedEvent
	return ev{
		Kind: history.Ended, Run: "r", TaskRun: task, Attempt: attempt, Worker: worker, Status: history.Completed,
		Output: check.Output(task, attempt, worker),
	}
}

func hardRunEvent(kind history.Kind, worker string) ev {
	return ev{Kind: kind, Run: "r", TaskRun: "t", Worker: worker, Strategy: history.Hard}
}

func softPinEvent(kind history.Kind, worker, cause string) ev {
	return ev{Kind: kind, Run: "r", TaskRun: "t", Worker: worker, Strategy: history.Soft, Cause: cause}
}

func leaseEvent(status, mode string, epoch int64) ev {
	return ev{Kind: history.Lease, Worker: "a", Status: status, Mode: mode, Epoch: epoch}
}

func withTime(e ev, when time.Duration) ev {
	e.At = when
	return e
}

var reportCallEvent = ev{Kind: history.Report, Op: history.OpCompleted, TaskRun: "t", Incarnation: "w-1"}

func reportedEvent(when time.Duration) ev {
	return ev{Kind: history.Reported, Op: history.OpCompleted, TaskRun: "t", Incarnation: "w-1", At: when}
}

func receivedAssignment(process string, attempt int32) ev {
	return ev{Kind: history.Received, TaskRun: "t", Incarnation: process, Attempt: attempt}
}

var workerAttachEvent = ev{Kind: history.WorkerAttach, Worker: "w"}

func receivedEvent(when time.Duration) ev {
	return ev{Kind: history.Received, TaskRun: "t", Worker: "w", At: when}
}

func runFinalEvent(output string) ev {
	return ev{Kind: history.RunFinal, Run: "r", Status: history.Completed, Output: output}
}

// hardTaskEvent returns an event about a task run of a HARD run. In events of the kind Ended, the task run has completed.
func hardTaskEvent(kind history.Kind, task, worker string) ev {
	return ev{Kind: kind, Run: "r", TaskRun: task, Worker: worker, Strategy: history.Hard, Status: history.Completed}
}

func deliveredEvent(client, output string) ev {
	return ev{Kind: history.Delivered, Run: "r", Client: client, Status: history.Completed, Output: output}
}

var (
	testEndedEvent      = ev{Kind: history.TestEnded}
	triggeredEvent      = ev{Kind: history.OK, Op: history.OpTrigger, Run: "r", Client: "c"}
	refusedTriggerEvent = ev{Kind: history.Refused, Op: history.OpTrigger, Call: "x", Client: "c"}
	finalRunEvent       = ev{Kind: history.InFinalState, Run: "r", Status: history.Completed}
	subscribedEvent     = ev{Kind: history.Subscribed, Run: "r", Client: "c"}
	gaveUpEvent         = ev{Kind: history.GaveUp, Run: "r", Client: "c"}
	replayEvent         = ev{Kind: history.Invoke, Op: history.OpReplay, Run: "r"}
	replayedEvent       = ev{Kind: history.Replayed, Run: "r"}
	restartedEvent      = ev{Kind: history.Restarted, Run: "r"}
	releaseEvent        = ev{Kind: history.Invoke, Op: history.OpRelease, Run: "r"}
	readCallEvent       = ev{Kind: history.Invoke, Op: history.OpRead, Run: "r", Call: "x"}
	readNotFoundEvent   = ev{Kind: history.OK, Op: history.OpRead, Run: "r", Call: "x"}
	twoSlotsWorkerEvent = ev{Kind: history.WorkerStart, Worker: "w", Slots: 2}

	cancelEvent       = ev{Kind: history.Invoke, Op: history.OpCancel, Run: "r", Call: "y", Client: "c"}
	cancelAllEvent    = ev{Kind: history.Invoke, Op: history.OpCancelAll, Run: "r", Call: "y", Client: "c"}
	cancelledEvent    = ev{Kind: history.OK, Op: history.OpCancel, Run: "r", Call: "y", Client: "c"}
	taskBeginEvent    = ev{Kind: history.TaskBegin, TaskRun: "t", Worker: "w", At: 8 * time.Second}
	timedOutEvent     = ev{Kind: history.Ended, TaskRun: "t", Worker: "w", At: 9 * time.Second, Cause: "EXECUTION_TIMEOUT"}
	runningEvent      = ev{Kind: history.Running, TaskRun: "t", Limit: 3 * time.Second}
	extendedEvent     = ev{Kind: history.Reported, Op: history.OpExtend, Status: history.Accepted, TaskRun: "t", Limit: 2 * time.Second}
	unsubscribedEvent = ev{Kind: history.Lease, Worker: "a", Status: history.LeaseSuspect, Cause: "UNSUBSCRIBED"}
	exitedEvent       = ev{Kind: history.Lease, Worker: "a", Status: history.LeaseLost, Cause: "PROCESS_EXITED"}
)

func streamEndedEvent(code string) ev {
	return ev{Kind: history.StreamEnded, Op: history.OpResults, Client: "c", Node: "n1", Status: code}
}

func unpinnedEvent(by, lacks string) ev {
	return ev{Kind: history.Unpinned, Run: "r", Worker: "a", Cause: by, Detail: lacks}
}

// laterTestEndedEvent is an event for the end of a history, several seconds after all other events.
var laterTestEndedEvent = ev{Kind: history.TestEnded, At: 11 * time.Second}

func executionTimeoutEvent(seconds int) ev {
	return ev{Kind: history.Ended, TaskRun: "t", Since: time.Duration(seconds) * time.Second, Cause: "EXECUTION_TIMEOUT"}
}

func overflowEvent(seconds int) ev {
	return ev{Kind: history.Assigned, Run: "r", TaskRun: "t", Worker: "b", Since: time.Duration(seconds) * time.Second, Limit: 2 * time.Second}
}

func workerStartEvent(incarnation string) ev {
	return ev{Kind: history.WorkerStart, Worker: "a", Incarnation: incarnation}
}

func assignedToUnsuitable(lacks string) ev {
	return ev{Kind: history.Assigned, TaskRun: "t", Worker: "a", Detail: lacks, Index: 9}
}

// rateUnitsEvent returns an event which says that a task run used units of a rate limit. The limit allows 3 units in
// each window of 10 ns, and the current window began at the time opened.
func rateUnitsEvent(task string, units int, opened time.Duration) history.Event {
	return history.Event{Kind: history.RateUnitsSpent, TaskRun: task, Units: map[string]int{"k": units}, Limits: map[string]int{"k": 3}, Since: opened, Limit: 10}
}

// batchJoinedEvent returns an event which says that a task run was assigned to a worker as a member of a batch. A batch
// may have up to two members, and only one batch of each group may be in progress.
func batchJoinedEvent(task, batch, group, worker string) history.Event {
	return history.Event{Kind: history.BatchJoined, TaskRun: task, Call: batch, Detail: group, Worker: worker, Limits: map[string]int{check.BatchSize: 2, check.BatchRuns: 1}}
}

type plantedHistory struct {
	name, invariant, want string
	h                     history.History
}

// plantedHistories contains short histories. Some of them violate an invariant, and others nearly do. The text want is
// a part of the expected violation. It is empty if the history violates nothing.
var plantedHistories = []plantedHistory{
	{"a trigger that is kept", "I1", "", history.History{triggeredEvent, testEndedEvent, finalRunEvent}},
	{"a lost trigger", "I1", "is not known at the end", history.History{triggeredEvent, testEndedEvent}},
	{"a history cut short", "I1", "", history.History{triggeredEvent}},
	{"a lost event", "I1", "event e was acknowledged", history.History{{Kind: history.OK, Op: history.OpEvent, Detail: "e"}, testEndedEvent}},
	{"a kept event", "I1", "", history.History{{Kind: history.OK, Op: history.OpEvent, Detail: "e"}, testEndedEvent, {Kind: history.InFinalState, Detail: "e"}}},
	{"a call that was made twice", "I1", "call x made the runs r and s", history.History{
		testEndedEvent, {Kind: history.InFinalState, Run: "r", Call: "x"}, {Kind: history.InFinalState, Run: "s", Call: "x"},
	}},
	{"a refused call that made a run", "I1", "call x was refused to c and has made the run r", history.History{
		refusedTriggerEvent, testEndedEvent, {Kind: history.InFinalState, Run: "r", Call: "x"},
	}},
	{"a refused call that made none", "I1", "", history.History{refusedTriggerEvent, testEndedEvent, {Kind: history.InFinalState, Run: "r", Call: "y"}, {Kind: history.InFinalState, Run: "s"}}},
	{"an unknown call that made a run", "I1", "", history.History{
		{Kind: history.Unknown, Op: history.OpTrigger, Call: "x", Client: "c"}, testEndedEvent, {Kind: history.InFinalState, Run: "r", Call: "x"},
	}},
	{"a lost completion", "I1", "was accepted from worker w", history.History{
		assignedEvent("t", 0, "w"),
		{Kind: history.Reported, Op: history.OpCompleted, Status: history.Accepted, TaskRun: "t", Worker: "w"},
		{Kind: history.Ended, TaskRun: "t", Status: "QUEUED"},
		testEndedEvent,
	}},
	{"a kept completion", "I1", "", history.History{
		assignedEvent("t", 0, "w"),
		{Kind: history.Reported, Op: history.OpCompleted, Status: history.Accepted, TaskRun: "t", Worker: "w"},
		completedEvent("t", 0, "w"), testEndedEvent,
	}},

	{"a lost start", "I1", "has started was accepted from worker w", history.History{
		assignedEvent("t", 0, "w"),
		{Kind: history.Reported, Op: history.OpStarted, Status: history.Accepted, TaskRun: "t", Worker: "w"},
		{Kind: history.Running, TaskRun: "t", Attempt: 1, Worker: "w"},
		completedEvent("t", 1, "w"), testEndedEvent,
	}},
	{"a start that was acknowledged too early", "I1", "has started was accepted from worker w", history.History{
		assignedEvent("t", 0, "w"),
		{Kind: history.Reported, Op: history.OpStarted, Status: history.Accepted, TaskRun: "t", Worker: "w"},
		completedEvent("t", 0, "w"), testEndedEvent,
	}},
	{"a kept start", "I1", "", history.History{
		assignedEvent("t", 0, "w"),
		{Kind: history.Running, TaskRun: "t", Worker: "w"},
		{Kind: history.Reported, Op: history.OpStarted, Status: history.Accepted, TaskRun: "t", Worker: "w"},
		completedEvent("t", 0, "w"), testEndedEvent,
	}},
	{"a start of which only the end is known", "I1", "", history.History{
		assignedEvent("t", 0, "w"),
		{Kind: history.Ended, TaskRun: "t", Status: "QUEUED"},
		{Kind: history.Reported, Op: history.OpStarted, Status: history.Accepted, TaskRun: "t", Worker: "w"},
		testEndedEvent,
	}},

	{"one worker", "I2", "", history.History{hardRunEvent(history.Pinned, "a"), hardRunEvent(history.TaskBegin, "a"), hardRunEvent(history.TaskBegin, "a")}},
	{"two workers", "I2", "executed on the workers [a b]", history.History{hardRunEvent(history.TaskBegin, "a"), hardRunEvent(history.TaskBegin, "b")}},
	{"two workers after a release", "I2", "", history.History{
		hardRunEvent(history.Pinned, "a"), hardRunEvent(history.TaskBegin, "a"), releaseEvent, {Kind: history.Unpinned, Run: "r"}, hardRunEvent(history.Pinned, "b"), hardRunEvent(history.TaskBegin, "b"),
	}},
	{"three workers after a release", "I2", "with 1 releases", history.History{
		hardRunEvent(history.TaskBegin, "a"), releaseEvent, hardRunEvent(history.TaskBegin, "b"), hardRunEvent(history.TaskBegin, "c"),
	}},
	{"a moved pin", "I2", "went from worker a to b", history.History{hardRunEvent(history.Pinned, "a"), hardRunEvent(history.Pinned, "b")}},
	{"a pin that can never be met", "I2", "worker a, which has not registered w:c", history.History{
		{Kind: history.Pinned, Run: "r", Worker: "a", Strategy: history.Hard, Detail: "w:c"},
	}},

	{"moved after a loss", "I3", "", history.History{
		leaseEvent(history.LeaseLive, history.ModeActive, 1), softPinEvent(history.Pinned, "a", ""), leaseEvent(history.LeaseLost, history.ModeActive, 1), softPinEvent(history.Pinned, "b", "moved"),
	}},
	{"moved by a drain", "I3", "", history.History{
		softPinEvent(history.Pinned, "a", ""), leaseEvent(history.LeaseLive, history.ModeDraining, 1), softPinEvent(history.Pinned, "b", "moved"),
	}},
	{"moved from a live worker", "I3", "whose lease was live", history.History{
		leaseEvent(history.LeaseLive, history.ModeActive, 1), softPinEvent(history.Pinned, "a", ""), softPinEvent(history.Pinned, "b", "moved"),
	}},
	{"an overflow", "I3", "", history.History{softPinEvent(history.Pinned, "a", ""), softPinEvent(history.Assigned, "b", "OVERFLOW")}},
	{"a secret overflow", "I3", "not as an overflow", history.History{softPinEvent(history.Pinned, "a", ""), softPinEvent(history.Assigned, "b", "LEAST_LOADED")}},
	{"no pin", "I3", "has no pin", history.History{softPinEvent(history.Assigned, "b", "LEAST_LOADED")}},

	{"attempts in order", "I4", "", history.History{assignedEvent("t", 0, "a"), {Kind: history.Ended, TaskRun: "t"}, assignedEvent("t", 1, "b"), completedEvent("t", 1, "b")}},
	{"two live assignments", "I4", "while worker a had attempt 0", history.History{assignedEvent("t", 0, "a"), assignedEvent("t", 1, "b")}},
	{"an attempt twice", "I4", "as attempt 0 after attempt 0", history.History{assignedEvent("t", 0, "a"), {Kind: history.Ended, TaskRun: "t"}, assignedEvent("t", 0, "b")}},
	{"a fenced completion", "I4", "with the output", history.History{
		assignedEvent("t", 1, "b"), {Kind: history.Ended, TaskRun: "t", Attempt: 1, Status: history.Completed, Output: check.Output("t", 0, "a")},
	}},
	{"an attempt on two workers", "I4", "by worker a and by worker b", history.History{
		{Kind: history.TaskBegin, TaskRun: "t", Worker: "a"}, {Kind: history.TaskBegin, TaskRun: "t", Worker: "b"},
	}},
	{"an epoch that falls", "I4", "went from 2 back to 1", history.History{leaseEvent(history.LeaseLive, "", 2), leaseEvent(history.LeaseLive, "", 1)}},
	{"an old epoch", "I4", "which is at 2", history.History{leaseEvent(history.LeaseLive, "", 2), assignedEvent("t", 0, "a")}},

	{"one leader", "I5", "", history.History{{Kind: history.Leader, Term: 2, Node: "n1"}, {Kind: history.Proposed, Term: 2, Node: "n1"}}},
	{"two leaders", "I5", "both led", history.History{{Kind: history.Leader, Term: 2, Node: "n1"}, {Kind: history.Leader, Term: 2, Node: "n2"}}},
	{"a stranger's entry", "I5", "whose leader was n1", history.History{{Kind: history.Leader, Term: 2, Node: "n1"}, {Kind: history.Proposed, Term: 2, Node: "n2"}}},
	{"an order that nobody logged", "I5", "which the log assigned to", history.History{assignedEvent("t", 0, "a"), {Kind: history.Received, TaskRun: "t", Attempt: 1, Worker: "a"}}},
	{"an order that was logged", "I5", "", history.History{{Kind: history.Received, TaskRun: "t", Worker: "a"}, assignedEvent("t", 0, "a")}},

	{"a body that nobody logged", "I5", "which the log assigned to", history.History{assignedEvent("t", 0, "a"), {Kind: history.TaskBegin, TaskRun: "u", Worker: "a"}}},
	{"a body that was logged", "I5", "", history.History{{Kind: history.TaskBegin, TaskRun: "t", Worker: "a"}, assignedEvent("t", 0, "a")}},

	{"an index and a seq", "I6", "", history.History{{Kind: history.Hash, Index: 9, Hash: "x", Node: "a"}, {Kind: history.Hash, Seq: 9, Hash: "y", Node: "a"}}},
	{"equal states", "I6", "", history.History{{Kind: history.Hash, Index: 9, Hash: "x", Node: "a"}, {Kind: history.Hash, Index: 9, Hash: "x", Node: "b"}, {Kind: history.Hash, Index: 10, Hash: "y", Node: "b"}}},
	{"states that differ", "I6", "after entry 9", history.History{{Kind: history.Hash, Index: 9, Hash: "x", Node: "a"}, {Kind: history.Hash, Index: 9, Hash: "y", Node: "b"}}},

	{"an end", "I7", "", history.History{testEndedEvent, finalRunEvent}},
	{"no end", "I7", "is RUNNING at the end", history.History{testEndedEvent, {Kind: history.InFinalState, Run: "r", Status: "RUNNING"}}},

	{"undelivered", "I7", "was not delivered to worker w", history.History{
		{Kind: history.WorkerAttach, Worker: "w"}, {Kind: history.DeadlineExpired, At: 5 * time.Second, Worker: "w", Cause: check.CauseDelivery},
	}},
	{"undelivered in a fault", "I7", "", history.History{
		{Kind: history.WorkerAttach, Worker: "w"}, {Kind: history.FaultBegin}, {Kind: history.DeadlineExpired, At: 5 * time.Second, Worker: "w", Cause: check.CauseDelivery},
	}},

	{"in time", "I8", "", history.History{{Kind: history.DeadlineExpired, At: 5 * time.Second, Since: 2 * time.Second, Limit: 3 * time.Second}}},
	{"early", "I8", "fired after 2s", history.History{{Kind: history.DeadlineExpired, At: 5 * time.Second, Since: 3 * time.Second, Limit: 3 * time.Second}}},

	{"a report in time", "I8b", "", history.History{reportCallEvent, reportedEvent(20 * time.Second)}},
	{"a late report", "I8b", "the answer to a report (completed t w-1) came 21s late", history.History{reportCallEvent, reportedEvent(21 * time.Second)}},
	{"a report that a fault held up", "I8b", "", history.History{
		reportCallEvent, {Kind: history.FaultBegin, At: time.Second}, {Kind: history.FaultEnd, At: time.Minute}, reportedEvent(70 * time.Second),
	}},
	{"a report that was late before the fault", "I8b", "came 30s late", history.History{
		reportCallEvent, {Kind: history.FaultBegin, At: 30 * time.Second}, {Kind: history.FaultEnd, At: 40 * time.Second}, reportedEvent(41 * time.Second),
	}},
	{"a report of a process that died", "I8b", "", history.History{reportCallEvent, {Kind: history.WorkerStop, Incarnation: "w-1"}, {Kind: history.TestEnded, At: time.Minute}}},
	{"a report without an answer", "I8b", "came 1m0s late", history.History{reportCallEvent, {Kind: history.TestEnded, At: time.Minute}}},
	{"a late answer", "I8b", "the answer to a call (x c)", history.History{
		{Kind: history.Invoke, Call: "x", Client: "c"}, {Kind: history.OK, Call: "x", Client: "c", At: time.Minute},
	}},
	{"a late result", "I8b", "the result of a run (r c) came 30s late", history.History{subscribedEvent, withTime(runFinalEvent("1"), 30*time.Second), withTime(deliveredEvent("c", "1"), time.Minute)}},
	{"a result of a run that was replayed", "I8b", "", history.History{
		subscribedEvent, runFinalEvent("1"), replayedEvent, withTime(runFinalEvent("1"), 50*time.Second), withTime(deliveredEvent("c", "1"), time.Minute),
	}},
	{"a result that is requested after a replay", "I8b", "", history.History{
		runFinalEvent("1"), replayedEvent, subscribedEvent, withTime(runFinalEvent("1"), 50*time.Second), withTime(deliveredEvent("c", "1"), time.Minute),
	}},
	{"a result that was late before a replay", "I8b", "(r c) came 30s late", history.History{
		subscribedEvent, runFinalEvent("1"), withTime(replayedEvent, 30*time.Second),
	}},
	{"a late result after a replay", "I8b", "(r c) came 50s late", history.History{
		subscribedEvent, runFinalEvent("1"), replayedEvent, withTime(runFinalEvent("1"), 10*time.Second), withTime(deliveredEvent("c", "1"), time.Minute),
	}},
	{"a late order", "I8b", "the delivery of a task run (t 0 w)", history.History{workerAttachEvent, assignedEvent("t", 0, "w"), receivedEvent(time.Minute)}},
	{"an order without a stream", "I8b", "", history.History{assignedEvent("t", 0, "w"), workerAttachEvent, receivedEvent(time.Minute)}},
	{"a late deadline", "I8b", "the execution timeout (t w) came 50s late", history.History{
		{Kind: history.DeadlineExpired, Cause: "the execution timeout", TaskRun: "t", Worker: "w", At: time.Minute, Limit: 10 * time.Second},
	}},
	{"a deadline that may expire early", "I8b", "", history.History{
		{Kind: history.DeadlineExpired, Cause: "the loss of a lease", Worker: "w", At: time.Minute, Limit: 10 * time.Second, Due: 40 * time.Second},
	}},
	{"a deadline that may expire early, and is late", "I8b", "the loss of a lease (w) came 21s late", history.History{
		{Kind: history.DeadlineExpired, Cause: "the loss of a lease", Worker: "w", At: time.Minute, Limit: 10 * time.Second, Due: 39 * time.Second},
	}},
	{"a timer that is a little late although nothing is in the way", "I8b", "the end of a drain (w) came 6s late", history.History{
		{Kind: history.Overdue, Cause: "the end of a drain", Worker: "w", At: 56 * time.Second, Since: 40 * time.Second, Limit: 10 * time.Second},
	}},
	{"the same soon after a fault", "I8b", "", history.History{
		{Kind: history.FaultBegin, At: 20 * time.Second},
		{Kind: history.FaultEnd, At: 37 * time.Second},
		{Kind: history.Overdue, Cause: "the end of a drain", Worker: "w", At: 56 * time.Second, Since: 40 * time.Second, Limit: 10 * time.Second},
	}},
	{"an assignment that does not come", "I8b", "the assignment of a task run", history.History{
		{Kind: history.Overdue, Cause: "the assignment of a task run", TaskRun: "t", At: time.Minute},
	}},

	{"a result", "I9", "", history.History{subscribedEvent, runFinalEvent("1"), deliveredEvent("c", "1"), testEndedEvent, finalRunEvent}},
	{"who gave up before the end", "I9", "", history.History{subscribedEvent, gaveUpEvent, runFinalEvent("1"), testEndedEvent, finalRunEvent}},
	{"who gave up after the end", "I9", "was not told", history.History{subscribedEvent, runFinalEvent("1"), gaveUpEvent, testEndedEvent, finalRunEvent}},
	{"no result", "I9", "was not told", history.History{subscribedEvent, runFinalEvent("1"), testEndedEvent, finalRunEvent}},
	{"two results", "I9", "as COMPLETED 1 and as COMPLETED 2", history.History{deliveredEvent("c", "1"), deliveredEvent("d", "2")}},
	{"a result each of two ends", "I9", "", history.History{runFinalEvent("1"), deliveredEvent("c", "1"), replayEvent, runFinalEvent("2"), deliveredEvent("d", "2")}},
	{"an invented result", "I9", "which it never was", history.History{runFinalEvent("1"), deliveredEvent("c", "2")}},

	{"a place that one run leaves to another", "I15", "", history.History{
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 1, Limits: map[string]int{"run": 1}},
		{Kind: history.Assigned, Run: "a", TaskRun: "a2", Index: 2, Limits: map[string]int{"run": 1}},
		{Kind: history.Assigned, Run: "b", TaskRun: "b1", Index: 3, Limits: map[string]int{"run": 1}},
		{Kind: history.RunFinal, Run: "a", Index: 3},
	}},
	{"a place that a run leaves before its replay", "I15", "", history.History{
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 1, Limits: map[string]int{"run": 1}},
		{Kind: history.EndedAndReplayed, Run: "a", Index: 2},
		{Kind: history.Assigned, Run: "b", TaskRun: "b1", Index: 2, Limits: map[string]int{"run": 1}},
	}},
	{"a replayed run beside the run that took its place", "I15", `2 are under way`, history.History{
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 1, Limits: map[string]int{"run": 1}},
		{Kind: history.EndedAndReplayed, Run: "a", Index: 2},
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 2, Limits: map[string]int{"run": 1}},
		{Kind: history.Assigned, Run: "b", TaskRun: "b1", Index: 2, Limits: map[string]int{"run": 1}},
	}},
	{"one run too many", "I15", `2 are under way, and the limit "run" allows 1`, history.History{
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 1, Limits: map[string]int{"run": 1}},
		{Kind: history.Assigned, Run: "b", TaskRun: "b1", Index: 2, Limits: map[string]int{"run": 1}},
		{Kind: history.RunFinal, Run: "a", Index: 3},
	}},
	{"task runs one after the other", "I15", "", history.History{
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 1, Limits: map[string]int{"task": 1}},
		{Kind: history.Ended, Run: "a", TaskRun: "a1", Index: 2},
		{Kind: history.Assigned, Run: "a", TaskRun: "a2", Index: 2, Limits: map[string]int{"task": 1}},
	}},
	{"one task run too many", "I15", `2 are under way, and the limit "task" allows 1`, history.History{
		{Kind: history.Assigned, Run: "a", TaskRun: "a1", Index: 1, Limits: map[string]int{"task": 1}}, {Kind: history.Assigned, Run: "a", TaskRun: "a2", Index: 2, Limits: map[string]int{"task": 1}},
	}},
	{"a tick after the other", "I14", "", history.History{{Kind: history.ScheduleFired, Call: "s", Detail: "1", Run: "a"}, {Kind: history.ScheduleFired, Call: "s", Detail: "2", Run: "b"}}},
	{"a tick that starts two runs", "I14", "the tick of schedule s at 1 has started the runs a and b", history.History{{Kind: history.ScheduleFired, Call: "s", Detail: "1", Run: "a"}, {Kind: history.ScheduleFired, Call: "s", Detail: "1", Run: "b"}}},
	{"a tick that starts none", "I14", "the tick of schedule s at 1 was due and has started no run", history.History{{Kind: history.ScheduleFired, Call: "s", Detail: "1"}}},
	{"units within the limit", "I18", "", history.History{
		rateUnitsEvent("a", 2, 0), rateUnitsEvent("b", 1, 0), {Kind: history.RateUnitsReturned, TaskRun: "b", Units: map[string]int{"k": 1}}, rateUnitsEvent("c", 1, 0), rateUnitsEvent("d", 3, 10),
	}},
	{"a unit too many", "I18", "4 units of the rate limit \"k\" are spent in a window, and 3 are allowed", history.History{rateUnitsEvent("a", 2, 0), rateUnitsEvent("b", 2, 0)}},
	{"a window that begins early", "I18", "the one before began 9ns earlier", history.History{rateUnitsEvent("a", 2, 0), rateUnitsEvent("b", 2, 9)}},
	{"batches one after the other", "I20", "", history.History{
		batchJoinedEvent("a", "1", "x", "w"), batchJoinedEvent("b", "1", "x", "w"), batchJoinedEvent("c", "2", "y", "w"), {Kind: history.Ended, TaskRun: "a"}, {Kind: history.Ended, TaskRun: "b"}, batchJoinedEvent("a", "3", "x", "v"),
	}},
	{"steps with their results", "I21", "", history.History{stepStoredEvent("1/1", "", 0), stepStoredEvent("1/1", "a", 1), stepTakenEvent("1/1", "a"), stepStoredEvent("1/1", "a", 1)}},
	{"a result that isn't stored", "I21", "has the result \"a\", and attempt 0 got \"b\"", history.History{stepStoredEvent("1/1", "a", 1), stepTakenEvent("1/1", "b")}},
	{"the own memo of an attempt that is over", "I21", "", history.History{{Kind: history.Ended, TaskRun: "t"}, stepStoredEvent("1/1", "a", 0), stepTakenEvent("1/1", "b")}},
	{"a step with two results", "I21", "had result 1, \"a\", and now has result 1, \"b\"", history.History{stepStoredEvent("1/1", "a", 1), stepStoredEvent("1/1", "b", 1)}},
	{"a step with two requests", "I21", "has changed from", history.History{stepStoredEvent("1/1", "", 0), {Kind: history.StepStored, TaskRun: "t", Call: "1/1", Task: "other"}}},
	{"a child run of two steps", "I21", "have the same child run", history.History{{Kind: history.StepStored, Call: "1/1", From: "c"}, {Kind: history.StepStored, Call: "1/2", From: "c"}}},
	{"a branch", "I21", "", history.History{{Kind: history.Invoke, Op: history.OpReplay, Step: 2}, {Kind: history.StepStored, Call: "2/2", Step: 2}}},
	{"a branch that begins early", "I21", "was taken anew as 2/1", history.History{{Kind: history.Invoke, Op: history.OpReplay, Step: 2}, {Kind: history.StepStored, Call: "2/1", Step: 1}}},
	{"an acknowledged step", "I22", "", history.History{stepStoredEvent("1/1", "", 0), {Kind: history.StepAnswered, TaskRun: "t", Call: "1/1"}}},
	{"a step of another attempt", "I22", "is not stored for this attempt", history.History{stepStoredEvent("1/1", "", 0), {Kind: history.StepAnswered, TaskRun: "t", Call: "1/1", Attempt: 1}}},
	{"an eviction of another attempt", "I22", "has not asked for that", history.History{{Kind: history.EvictionRequested}, {Kind: history.Ended, Status: history.Evicted, Attempt: 1}}},
	{"an eviction from a draining worker", "I22", "", history.History{
		{Kind: history.Assigned}, {Kind: history.Lease, Mode: history.ModeDraining}, {Kind: history.Ended, Status: history.Evicted},
	}},
	{"a hold after the stream of steps has ended", "I22", "", history.History{
		{Kind: history.Assigned}, {Kind: history.StepStreamClosed}, {Kind: history.Held, Cause: history.HeldForStop}, {Kind: history.Ended, Status: history.Evicted},
	}},
	{"a hold after the stream of another worker has ended", "I22", "has not asked for that", history.History{
		{Kind: history.Assigned}, {Kind: history.StepStreamClosed, Worker: "b"}, {Kind: history.Held, Cause: history.HeldForStop}, {Kind: history.Ended, Status: history.Evicted},
	}},
	{"no hold after the stream of steps has ended", "I22", "has not asked for that", history.History{
		{Kind: history.Assigned}, {Kind: history.StepStreamClosed}, {Kind: history.Ended, Status: history.Evicted},
	}},
	{"a hold without room", "I22", "", history.History{{Kind: history.Held, Cause: history.HeldForRoom}, {Kind: history.Ended, Status: history.Evicted}}},
	{"a hold for unchanged code", "I21", "held for changed code", history.History{{Kind: history.Held, Cause: history.HeldForChangedCode}}},
	{"a failed step that a replay takes anew", "I21", "", history.History{
		stepStoredEvent("1/1", history.Failed, 1), {Kind: history.Invoke, Op: history.OpReplay}, {Kind: history.StepWithdrawn, TaskRun: "t", Call: "1/1"}, stepStoredEvent("1/1", "a", 2),
	}},
	{"a withdrawal without a replay", "I21", "without a replay", history.History{stepStoredEvent("1/1", history.Failed, 1), {Kind: history.StepWithdrawn, TaskRun: "t", Call: "1/1"}}},
	{"a withdrawn result", "I21", "had not failed", history.History{stepStoredEvent("1/1", "a", 1), {Kind: history.StepWithdrawn, TaskRun: "t", Call: "1/1"}}},
	{"an eviction after a result", "I23", "", history.History{stepStoredEvent("1/1", "a", 1), stepTakenEvent("1/1", "a"), {Kind: history.EvictedAfterStep, TaskRun: "t", Call: "1/1"}}},
	{"an eviction without a result", "I23", "stays evicted", history.History{{Kind: history.EvictedAfterStep, TaskRun: "t", Call: "1/1"}}},
	{"a repeated message", "I23", "again", history.History{{Kind: history.StepStored, Call: "1/1", Cause: "has received the event {} again"}}},
	{"a wrong event", "I23", "which it doesn't wait for", history.History{{Kind: history.StepStored, Call: "1/1", Detail: "{}"}}},
	{"a stray answer", "I24", "got an answer, which", history.History{{Kind: history.StrayMessage, Detail: "an answer"}}},
	{"a stop after the end", "I24", "", history.History{{Kind: history.Ended}, {Kind: history.AttemptStopped}}},
	{"a stop of the current attempt", "I24", "is not over", history.History{{Kind: history.Ended}, {Kind: history.AttemptStopped, Attempt: 1}}},
	{"results in the wrong order", "I24", "got result 1 after result 2", history.History{
		stepStoredEvent("1/1", "a", 2), stepStoredEvent("1/2", "b", 1), stepTakenEvent("1/1", "a"), stepTakenEvent("1/2", "b"),
	}},
	{"a result that overtakes another one during a fault", "I24", "got result 1 after result 2", history.History{
		{Kind: history.FaultBegin}, stepStoredEvent("1/1", "a", 2), stepStoredEvent("1/2", "b", 1), withTime(stepTakenEvent("1/1", "a"), time.Second), withTime(stepTakenEvent("1/2", "b"), time.Second),
	}},
	{"attempts with the same results", "I25", "", history.History{resultSeenEvent(0, "1/1"), resultSeenEvent(1, "1/1"), resultSeenEvent(1, "1/2"), resultSeenEvent(0, "1/2")}},
	{"attempts with different winners", "I25", "where attempt 0 got", history.History{resultSeenEvent(0, "1/1"), resultSeenEvent(1, "1/2")}},
	{"another order after a withdrawal", "I25", "", history.History{resultSeenEvent(0, "1/1"), {Kind: history.StepWithdrawn, Call: "1/1", Attempt: 1}, resultSeenEvent(1, "1/2")}},
	{"a refusal that doesn't repeat", "I25", "where attempt 0 got \"refused\"", history.History{
		{Kind: history.AnswerSeen, Output: history.StepWasRefused}, {Kind: history.AnswerSeen, Output: history.Accepted, Attempt: 1},
	}},
	{"a stop that answers a step", "I26", "", history.History{
		{Kind: history.FrameSent, Op: history.FrameWait}, {Kind: history.FrameReceived, Op: history.FrameStop}, {Kind: history.TestEnded, At: time.Minute},
	}},
	{"a stop that answers an eviction", "I26", "its eviction frame", history.History{
		{Kind: history.FrameSent, Op: history.FrameEviction}, {Kind: history.FrameReceived, Op: history.FrameStop}, {Kind: history.TestEnded, At: time.Minute},
	}},
	{"a frame during a fault", "I26", "", history.History{{Kind: history.FaultBegin}, {Kind: history.FrameSent, Op: history.FrameMemo}, {Kind: history.TestEnded, At: time.Minute}}},
	{"a failed wait for Go", "I26", "", history.History{{Kind: history.WaitFailed, Detail: "go"}}},
	{"a failed wait for Python", "I26", "takes for a success", history.History{{Kind: history.WaitFailed, Detail: "python"}}},
	{"a task that sleeps forever", "I27", "nothing can wake it", history.History{{Kind: history.CannotWake}}},
	{"an incomplete explanation", "I27", "leaves out", history.History{{Kind: history.NotExplained}}},
	{"an approval that was sent", "I27", "", history.History{{Kind: history.ApprovalAwaited}, {Kind: history.InFinalState, Status: history.Completed}}},
	{"an approval that nobody has asked for", "I27", "never finished its work", history.History{{Kind: history.ApprovalAwaited}, {Kind: history.InFinalState, Status: "RUNNING"}}},
	{"a step that is refused", "I21", "was refused: it differs", history.History{{Kind: history.StepRefused, TaskRun: "t", Detail: "it differs"}}},
	{"a member too many", "I20", "batch 1 has 3 members, and may have 2", history.History{batchJoinedEvent("a", "1", "x", "w"), batchJoinedEvent("b", "1", "x", "w"), batchJoinedEvent("c", "1", "x", "w")}},
	{"a batch too many", "I20", "2 batches of the group \"x\" are under way, and 1 may be", history.History{batchJoinedEvent("a", "1", "x", "w"), batchJoinedEvent("b", "2", "x", "w")}},
	{"a batch of two groups", "I20", "batch 1 has members of the group \"x\" with worker w, and of \"y\" with w", history.History{batchJoinedEvent("a", "1", "x", "w"), batchJoinedEvent("b", "1", "y", "w")}},
	{"a member of two batches", "I20", "task run a is in batch 2, and has not ended in 1", history.History{batchJoinedEvent("a", "1", "x", "w"), batchJoinedEvent("a", "2", "y", "w")}},
	{"keys one after the other", "I16", "", history.History{
		{Kind: history.KeyAcquired, Call: "k", Run: "a", Limit: 2, Cause: check.KeyUntilEnd},
		{Kind: history.RunFinal, Run: "a", At: 5},
		{Kind: history.KeyAcquired, Call: "k", Run: "b", Since: 1, Limit: 2},
		{Kind: history.KeyCollision, Run: "b", Since: 7},
		{Kind: history.KeyAcquired, Call: "k", Run: "c", Since: 3},
	}},
	{"a key that two runs have", "I16", "run b has begun with the idempotency key \"k\", which run a has for another 1ns", history.History{
		{Kind: history.KeyAcquired, Call: "k", Run: "a", Limit: 2}, {Kind: history.RunFinal, Run: "a", At: 5}, {Kind: history.KeyAcquired, Call: "k", Run: "b", Since: 1, Limit: 2},
	}},
	{"a key of a run that ended and was replayed in one entry", "I16", "", history.History{
		{Kind: history.KeyAcquired, Call: "k", Run: "a", Limit: 9, Cause: check.KeyUntilEnd}, {Kind: history.EndedAndReplayed, Run: "a", At: 2}, {Kind: history.KeyAcquired, Call: "k", Run: "b", Since: 1, Limit: 2},
	}},
	{"a key that is kept after the end", "I16", "c was refused for the idempotency key of run a, which had ended 2ns before", history.History{
		{Kind: history.KeyAcquired, Call: "k", Run: "a", Limit: 9, Cause: check.KeyUntilEnd},
		{Kind: history.RunFinal, Run: "a", At: 5},
		{Kind: history.KeyCollision, Client: "c", Run: "a", Since: 7},
	}},
	{"runs by the filters that an event passes", "I17", "", history.History{
		{Kind: history.EventFiltered, Call: "e", Limits: map[string]int{"a": 1, "b": 1, "c": 0}},
		{Kind: history.EventTriggered, Call: "e", From: "a", Run: "1"},
		{Kind: history.EventTriggered, Call: "e", From: "b", Run: "2"},
		{Kind: history.EventTriggered, Call: "other", Run: "3"},
	}},
	{"a filter that starts no run", "I17", "event e has started 0 runs by the filter a, and should have started 1", history.History{{Kind: history.EventFiltered, Call: "e", Limits: map[string]int{"a": 1}}}},
	{"a filter that starts two", "I17", "event e has started 2 runs by the filter a, and should have started 1", history.History{
		{Kind: history.EventFiltered, Call: "e", Limits: map[string]int{"a": 1}}, {Kind: history.EventTriggered, Call: "e", From: "a", Run: "1"}, {Kind: history.EventTriggered, Call: "e", From: "a", Run: "2"},
	}},
	{"a run without a filter", "I17", `event e has started a run by the filter "", which its workflow did not have for it`, history.History{
		{Kind: history.EventFiltered, Call: "e"}, {Kind: history.EventTriggered, Call: "e", Run: "1"},
	}},
	{"a call for a webhook before and after it was deleted", "I19", "", history.History{
		{Kind: history.Invoke, Op: history.OpCallWebhook, Task: "w", Call: "1"},
		{Kind: history.OK, Op: history.OpDeleteWebhook, Task: "w"},
		{Kind: history.OK, Op: history.OpCallWebhook, Task: "w", Call: "1"},
		{Kind: history.Invoke, Op: history.OpCallWebhook, Task: "w", Call: "2"},
		{Kind: history.Refused, Op: history.OpCallWebhook, Task: "w", Call: "2"},
	}},
	{"an event by a deleted webhook", "I19", "c has made an event by the webhook w, which was deleted", history.History{
		{Kind: history.OK, Op: history.OpDeleteWebhook, Task: "w"}, {Kind: history.Invoke, Op: history.OpCallWebhook, Task: "w", Call: "2"}, {Kind: history.OK, Op: history.OpCallWebhook, Task: "w", Call: "2", Client: "c"},
	}},
	{"a tick before its time", "I14", "the tick of schedule s at 1 has started its run 1s early", history.History{{Kind: history.ScheduleFired, Call: "s", Detail: "1", Run: "a", Limit: time.Second}}},
	{"a worker of the same tenant", "I13", "", history.History{{Kind: history.Lease, Worker: "w", Tenant: "a"}, {Kind: history.Assigned, Worker: "w", TaskRun: "t", Tenant: "a"}}},
	{"a body at a worker of another tenant", "I13", `task run t of tenant "b" is executed by worker w of tenant "a"`, history.History{
		{Kind: history.Lease, Worker: "w", Tenant: "a"}, {Kind: history.TaskBegin, Worker: "w", Run: "r", TaskRun: "t"}, {Kind: history.InFinalState, Run: "r", Tenant: "b"},
	}},
	{"a body at a worker of its tenant", "I13", "", history.History{
		{Kind: history.Lease, Worker: "w", Tenant: "a"}, {Kind: history.TaskBegin, Worker: "w", Run: "r", TaskRun: "t"}, {Kind: history.InFinalState, Run: "r", Tenant: "a"},
	}},
	{"a worker of another tenant", "I13", `task run t of tenant "b" is given to worker w of tenant "a"`, history.History{
		{Kind: history.Lease, Worker: "w", Tenant: "a"}, {Kind: history.Assigned, Worker: "w", TaskRun: "t", Tenant: "b"},
	}},
	{"full", "I10", "", history.History{twoSlotsWorkerEvent, assignedEvent("t", 0, "w"), assignedEvent("u", 0, "w"), completedEvent("t", 0, "w"), assignedEvent("v", 0, "w")}},
	{"over full", "I10", "2 slots of type default; assignments take 3", history.History{twoSlotsWorkerEvent, assignedEvent("t", 0, "w"), assignedEvent("u", 0, "w"), assignedEvent("v", 0, "w")}},
	{"lent slots", "I10", "", history.History{
		twoSlotsWorkerEvent, assignedEvent("t", 0, "w"), assignedEvent("u", 0, "w"),
		{Kind: history.Assigned, TaskRun: "v", Worker: "w", Lender: "t", Epoch: 1},
	}},

	{"freed slots", "I10", "", history.History{
		twoSlotsWorkerEvent, assignedEvent("t", 0, "w"), assignedEvent("u", 0, "w"), {Kind: history.SlotsReleased, TaskRun: "t", Worker: "w"}, assignedEvent("v", 0, "w"),
	}},
	{"large tasks", "I10", "1 slots of type chip; assignments take 2", history.History{
		{Kind: history.WorkerStart, Worker: "w", Units: map[string]int{"default": 4, "chip": 1}},
		assignedEvent("t", 0, "w"),
		{Kind: history.Assigned, TaskRun: "u", Worker: "w", Epoch: 1, Units: map[string]int{"default": 2, "chip": 2}},
	}},

	{"cancelled for good", "I1", "", history.History{cancelEvent, cancelledEvent, {Kind: history.Ended, Run: "r", Status: history.Cancelled}}},
	{"a task after a cancel", "I1", "was told that it was cancelled, was assigned", history.History{cancelEvent, assignedEvent("t", 0, "w"), cancelledEvent, assignedEvent("t", 1, "w")}},
	{"a replay after a cancel", "I1", "", history.History{cancelEvent, cancelledEvent, replayEvent, assignedEvent("t", 1, "w")}},
	{"a child after a cancel", "I1", "task run u of run s", history.History{
		{Kind: history.OK, Op: history.OpTrigger, Parent: "r", Run: "s"}, cancelAllEvent, cancelledEvent, {Kind: history.Ended, Run: "s", TaskRun: "u", Status: history.Completed},
	}},
	{"a child that was not meant", "I1", "", history.History{
		{Kind: history.OK, Op: history.OpTrigger, Parent: "r", Run: "s"}, cancelEvent, cancelledEvent, {Kind: history.Ended, Run: "s", TaskRun: "u", Status: history.Completed},
	}},
	{"tried again after the last failure", "I1", "which has failed for good", history.History{
		{Kind: history.Reported, Op: history.OpFailedWithoutRetry, Status: history.Accepted, Run: "r", TaskRun: "t"}, assignedEvent("t", 1, "w"),
	}},

	{"a run that starts again", "I2", "", history.History{
		hardTaskEvent(history.Assigned, "t", "a"), hardTaskEvent(history.Ended, "t", "a"), leaseEvent(history.LeaseLost, "", 1), unpinnedEvent(history.OnLost, ""), restartedEvent,
		hardTaskEvent(history.Assigned, "t", "b"), hardTaskEvent(history.Assigned, "u", "b"), runFinalEvent(""),
	}},
	{"a run that starts again and moves later", "I2", "", history.History{
		restartedEvent, hardTaskEvent(history.Assigned, "t", "b"), {Kind: history.Unpinned, Run: "r"}, hardTaskEvent(history.Assigned, "u", "c"), runFinalEvent(""),
	}},
	{"a run that starts again without its first task", "I2", "without running the tasks [t] again", history.History{
		hardTaskEvent(history.Assigned, "t", "a"), hardTaskEvent(history.Ended, "t", "a"), restartedEvent, hardTaskEvent(history.Assigned, "u", "b"), runFinalEvent(""),
	}},
	{"a run that starts again on two workers", "I2", "had started again on worker b, and then used worker c too", history.History{
		restartedEvent, hardTaskEvent(history.Assigned, "t", "b"), hardTaskEvent(history.Assigned, "u", "c"),
	}},
	{"a pin cleared after a loss", "I2", "", history.History{leaseEvent(history.LeaseLost, "", 1), unpinnedEvent(history.OpReplay, "")}},
	{"a pin cleared by a replay", "I2", "whose lease was suspect, was cleared by replay", history.History{leaseEvent(history.LeaseSuspect, "", 1), unpinnedEvent(history.OpReplay, "chips")}},
	{"a pin cleared by on_lost", "I2", "whose lease was live, was cleared by on-lost", history.History{leaseEvent(history.LeaseLive, "", 1), unpinnedEvent(history.OnLost, "")}},
	{"a pin to a worker without chips", "I2", "", history.History{leaseEvent(history.LeaseLive, "", 1), unpinnedEvent(history.OnLost, "chips")}},

	{"back in a new epoch", "I4", "", history.History{leaseEvent(history.LeaseLost, "", 1), leaseEvent(history.LeaseLive, "", 2)}},
	{"back in the old epoch", "I4", "was lost in epoch 1 and is live in it again", history.History{leaseEvent(history.LeaseLost, "", 1), leaseEvent(history.LeaseLive, "", 1)}},

	{"told of a cancel", "I7", "", history.History{workerAttachEvent, taskBeginEvent, timedOutEvent, {Kind: history.TaskInterrupted, TaskRun: "t", Worker: "w", At: 9100 * time.Millisecond}, laterTestEndedEvent}},
	{"told of a cancel during steps", "I7", "", history.History{workerAttachEvent, taskBeginEvent, timedOutEvent, {Kind: history.CancelledDuringSteps, TaskRun: "t", Worker: "w", At: 9100 * time.Millisecond}, laterTestEndedEvent}},
	{"not told of a cancel during steps", "I7", "was not told that attempt 0 of task run t is over", history.History{workerAttachEvent, taskBeginEvent, {Kind: history.StepFunctionBegan, TaskRun: "t", Worker: "w"}, timedOutEvent, laterTestEndedEvent}},
	{"not told of a cancel", "I7", "was not told that attempt 0 of task run t is over", history.History{workerAttachEvent, taskBeginEvent, timedOutEvent, laterTestEndedEvent}},
	{"not told in a fault", "I7", "", history.History{workerAttachEvent, taskBeginEvent, timedOutEvent, {Kind: history.FaultBegin, At: 9 * time.Second}, laterTestEndedEvent}},

	{"more time", "I8", "", history.History{runningEvent, extendedEvent, executionTimeoutEvent(5)}},
	{"more time that was not given", "I8", "fired after 4s; it had 3s and was given 2s more", history.History{runningEvent, extendedEvent, executionTimeoutEvent(4)}},
	{"patience", "I8", "", history.History{softPinEvent(history.Pinned, "a", ""), overflowEvent(2)}},
	{"no patience", "I8", "had to wait there for 2s", history.History{softPinEvent(history.Pinned, "a", ""), leaseEvent(history.LeaseLive, history.ModeActive, 1), overflowEvent(1)}},
	{"no patience for a paused worker", "I8", "", history.History{softPinEvent(history.Pinned, "a", ""), leaseEvent(history.LeaseLive, history.ModePaused, 1), overflowEvent(1)}},
	{"a process that has ended", "I8", "", history.History{workerStartEvent("1"), {Kind: history.WorkerStop, Incarnation: "1"}, exitedEvent}},
	{"a process of before", "I8", "because its process had, and 2 lives", history.History{workerStartEvent("1"), {Kind: history.WorkerStop, Incarnation: "1"}, workerStartEvent("2"), exitedEvent}},

	{"a worker that fits", "fit", "", history.History{leaseEvent(history.LeaseLive, history.ModeActive, 1), assignedToUnsuitable("")}},
	{"without its label", "fit", "does not have the label zone", history.History{assignedToUnsuitable("zone")}},
	{"a paused worker", "fit", "which is paused", history.History{leaseEvent(history.LeaseLive, history.ModePaused, 1), assignedToUnsuitable("")}},
	{"a worker that has left", "fit", "which has said goodbye", history.History{unsubscribedEvent, assignedToUnsuitable("")}},
	{"a worker that is back", "fit", "", history.History{unsubscribedEvent, leaseEvent(history.LeaseLive, history.ModeActive, 1), assignedToUnsuitable("")}},

	{"an order", "I11", "", history.History{receivedAssignment("w-1", 0), receivedAssignment("w-2", 0), receivedAssignment("w-1", 1)}},
	{"an order twice", "I11", "sent twice to process w-1", history.History{receivedAssignment("w-1", 0), {Kind: history.WorkerDetach, Incarnation: "w-2"}, receivedAssignment("w-1", 0)}},
	{"an order again over a new stream", "I11", "", history.History{receivedAssignment("w-1", 0), {Kind: history.WorkerDetach, Incarnation: "w-1"}, receivedAssignment("w-1", 0)}},

	{"a task that its SDK is late to speak of", "I7", "", history.History{
		workerAttachEvent, receivedEvent(time.Second), {Kind: history.DeadlineExpired, At: 9 * time.Second, TaskRun: "t", Worker: "w", Cause: check.CauseDelivery},
	}},
	{"a task that went to a process before", "I7", "was not delivered to worker w", history.History{
		receivedEvent(time.Second), {Kind: history.WorkerStop, Worker: "w"}, workerAttachEvent, {Kind: history.DeadlineExpired, At: 9 * time.Second, TaskRun: "t", Worker: "w", Cause: check.CauseDelivery},
	}},
	{"who cannot be told of a cancel", "I7", "", history.History{{Kind: history.WorkerStart, Worker: "w", Detail: history.IgnoresCancellation}, workerAttachEvent, taskBeginEvent, timedOutEvent, laterTestEndedEvent}},
	{"a result that an SDK has asked for again", "I8b", "", history.History{
		subscribedEvent, withTime(streamEndedEvent("Unavailable"), time.Second), withTime(runFinalEvent("1"), 2*time.Second), withTime(subscribedEvent, 40*time.Second), withTime(deliveredEvent("c", "1"), 41*time.Second),
	}},
	{"a late result after that", "I8b", "the result of a run (r c) came 50s late", history.History{
		subscribedEvent, withTime(streamEndedEvent("Unavailable"), time.Second), withTime(runFinalEvent("1"), 2*time.Second), withTime(subscribedEvent, 10*time.Second), withTime(deliveredEvent("c", "1"), time.Minute),
	}},
	{"a result as SDKs get it", "I9", "", history.History{
		runFinalEvent("COMPLETED 1;SKIPPED 2;FAILED ;"), deliveredEvent("d", "COMPLETED 1;SKIPPED 2;FAILED ;"), {Kind: history.Delivered, Run: "r", Client: "c", Output: "1;!;"},
	}},
	{"an invented result as SDKs get it", "I9", "which it never was", history.History{
		runFinalEvent("COMPLETED 1;FAILED ;"), {Kind: history.Delivered, Run: "r", Client: "c", Output: "1;2;"},
	}},
	{"a client that closes its channel", "I12", "", history.History{{Kind: history.StreamEnded, Op: history.OpResults, Client: "c", Status: "Canceled"}}},
	{"a node that sends an SDK away", "I12", "", history.History{streamEndedEvent("Unavailable")}},
	{"a node that ends a stream well", "I12", "node n1 ended a stream (results) that c needs with the code OK", history.History{streamEndedEvent("OK")}},

	{"a read that finds", "reads", "", history.History{triggeredEvent, readCallEvent, {Kind: history.OK, Op: history.OpRead, Run: "r", Call: "x", Status: "RUNNING"}}},
	{"a read that began before", "reads", "", history.History{readCallEvent, triggeredEvent, readNotFoundEvent}},
	{"a stale read", "reads", "did not find run r", history.History{triggeredEvent, readCallEvent, readNotFoundEvent}},
	{"a read behind another", "reads", "did not find run r", history.History{
		{Kind: history.OK, Op: history.OpRead, Run: "r", Call: "w", Status: "RUNNING"}, readCallEvent, readNotFoundEvent,
	}},
}

func resultSeenEvent(attempt int32, position string) history.Event {
	return history.Event{Kind: history.ResultSeen, Attempt: attempt, Call: position, Detail: "step " + position}
}

func stepTakenEvent(position, output string) history.Event {
	return history.Event{Kind: history.StepTaken, Op: history.OpSteps, TaskRun: "t", Call: position, Output: output}
}

func stepStoredEvent(position, output string, order int64) history.Event {
	return history.Event{Kind: history.StepStored, TaskRun: "t", Call: position, Output: output, Order: order}
}

func TestCheckersFindPlantedViolations(t *testing.T) {
	checkers := map[string]func(history.History) []check.Violation{}
	caught := map[string]int{}
	for _, c := range check.All() {
		checkers[c.Invariant] = c.Check
	}
	for _, c := range slices.Concat(plantedHistories, plantedKeyHistories(), plantedCommitHistories(), plantedTimerHistories(), plantedEventHistories(), plantedSharedCallHistories(), plantedOptionHistories(), plantedMethodStepHistories(), plantedFolderHistories(), plantedResourceHistories()) {
		t.Run(c.invariant+" "+c.name, func(t *testing.T) {
			got := fmt.Sprint(checkers[c.invariant](c.h))
			if (c.want == "" && got != "[]") || !strings.Contains(got, c.want) {
				t.Errorf("found %s, want %q", got, c.want)
			}
			if c.want != "" {
				caught[c.invariant]++
			}
		})
	}
	for _, c := range check.All() {
		if caught[c.Invariant] == 0 {
			t.Errorf("no planted violation for %s", c.Invariant)
		}
	}
}

func TestRunUsesAllCheckers(t *testing.T) {
	h := history.History{{Kind: history.Hash, Index: 9, Hash: "x", Node: "a"}, {Kind: history.Hash, Index: 9, Hash: "y", Node: "b"}, triggeredEvent, testEndedEvent}
	got := map[string]bool{}
	for _, v := range check.Run(h) {
		got[v.Invariant] = true
	}
	if len(got) != 2 || !got["I1"] || !got["I6"] {
		t.Errorf("got violations of %v, want I1 and I6", got)
	}
}
