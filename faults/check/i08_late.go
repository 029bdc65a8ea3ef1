package check

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// Limits for Late. In the lab with real processes, the processes share a busy machine, so they need the higher limit.
// In the simulation, virtual time doesn't advance while a process works. MaxDelayInSimulation is long enough for an
// election and for a call to a node that failed in the previous fault.
const (
	MaxDelayOnMachine    = 20 * time.Second
	MaxDelayInSimulation = 5 * time.Second
)

// Only the leader handles deadlines and assignments, so they must happen sooner than everything else. Their limit is
// divided by leaderOnlyDivisor, unless a fault was active within the last undivided limit.
const leaderOnlyDivisor = 4

// Late returns a checker for invariant I8b: everything happens soon after it is due. For each answer, delivery,
// assignment and deadline, the parameter limit is the maximum delay. Time during a fault doesn't count, and the count
// begins again at the end of a fault.
func Late(limit time.Duration) func(history.History) []Violation {
	return func(h history.History) []Violation {
		f := violationList{invariant: "I8b"}
		reported := map[expectation]bool{}
		l := newLateChecker(limit, func(e history.Event, w expectation, took time.Duration) {
			if !reported[w] {
				reported[w] = true
				f.add(e, "%s (%s) came %v late, or has not come yet", w.description, strings.TrimSpace(w.subject+" "+w.waiter), took)
			}
		})
		for _, e := range h {
			l.record(e)
		}
		return f.list
	}
}

func newLateChecker(limit time.Duration, late func(history.Event, expectation, time.Duration)) *lateChecker {
	return &lateChecker{
		faultTracker: faultTracker{recoveryTime: limit}, report: late,
		dueSince: map[expectation]time.Duration{}, endedRuns: map[string]bool{}, subscribers: map[string][]string{}, connected: map[string]bool{},
	}
}

// expectation is something that must happen within the limit, for example the answer to a call.
type expectation struct {
	description string
	subject     string // the task run, run or call that must make progress
	waiter      string // the client or worker process that waits
}

// lateChecker keeps the list of all expectations that are not fulfilled yet, while it reads a history.
type lateChecker struct {
	faultTracker

	dueSince map[expectation]time.Duration // expectation -> time since which it is due
	// endedRuns contains the runs that have ended. subscribers maps each run to the clients that wait for its result.
	endedRuns   map[string]bool
	subscribers map[string][]string
	connected   map[string]bool // workers with an open stream
	// report is called for each expectation that took too long.
	report func(e history.Event, w expectation, took time.Duration)
}

// check reports an expectation as a violation if took exceeds the limit. The parameter took is the delay without the
// time of faults.
func (l *lateChecker) check(e history.Event, w expectation, took time.Duration) {
	if took > l.recoveryTime {
		l.report(e, w, took)
	}
}

func (l *lateChecker) expect(e history.Event, w expectation) {
	if _, ok := l.dueSince[w]; !ok {
		l.dueSince[w] = e.At
	}
}

func (l *lateChecker) markFulfilled(e history.Event, w expectation) {
	if since, ok := l.dueSince[w]; ok {
		l.check(e, w, l.undisturbedTime(since, e.At))
		delete(l.dueSince, w)
	}
}

// dropWhere removes the expectations for which ends returns true, because no client or worker waits for them any more.
func (l *lateChecker) dropWhere(ends func(w expectation) bool) {
	for w := range l.dueSince {
		if ends(w) {
			delete(l.dueSince, w)
		}
	}
}

func (l *lateChecker) record(e history.Event) {
	if e.Kind == history.FaultBegin || e.Kind == history.TestEnded { // check the open expectations now, because a fault resets the time that they have taken
		for w, since := range l.dueSince {
			l.check(e, w, l.undisturbedTime(since, e.At))
		}
	}
	l.faultTracker.record(e)
	report := expectation{"the answer to a report", e.Op + " " + e.TaskRun, e.Incarnation}
	call := expectation{"the answer to a call", e.Call, e.Client}
	result := expectation{"the result of a run", e.Run, e.Client}
	order := expectation{"the delivery of a task run", fmt.Sprint(e.TaskRun, " ", e.Attempt), e.Worker}
	overdue := expectation{e.Cause, strings.TrimSpace(e.TaskRun + " " + e.Worker), ""}
	switch e.Kind {
	case history.Report:
		l.expect(e, report)
	case history.Reported:
		l.markFulfilled(e, report)
	case history.WorkerStop, history.WorkerFreeze:
		l.dropWhere(func(w expectation) bool { return w.waiter == e.Incarnation || w.waiter == e.Worker })
	case history.Invoke:
		l.expect(e, call)
	case history.OK, history.Refused, history.Unknown:
		l.markFulfilled(e, call)
	case history.Subscribed:
		l.subscribers[e.Run] = append(l.subscribers[e.Run], e.Client)
		if l.endedRuns[e.Run] {
			l.expect(e, result)
		}
	case history.RunFinal:
		l.endedRuns[e.Run] = true
		for _, client := range l.subscribers[e.Run] {
			l.expect(e, expectation{result.description, e.Run, client})
		}
	case history.Replayed:
		// A node can't send the old result after the replay, so the clients wait for the next end of the run. Their
		// wait until the replay still counts.
		delete(l.endedRuns, e.Run)
		for _, client := range l.subscribers[e.Run] {
			l.markFulfilled(e, expectation{result.description, e.Run, client})
		}
	case history.Assigned:
		if l.connected[e.Worker] {
			l.expect(e, order)
		}
	case history.Received, history.Running, history.Ended:
		l.markFulfilled(e, order)
	case history.WorkerAttach:
		l.connected[e.Worker] = true
	case history.WorkerDetach:
		delete(l.connected, e.Worker)
		l.dropWhere(func(w expectation) bool { return w.waiter == e.Worker })
	case history.Delivered:
		l.markFulfilled(e, result)
		l.unsubscribe(e)
	case history.GaveUp:
		delete(l.dueSince, result)
		l.unsubscribe(e)
	case history.StreamEnded:
		if e.Op == history.OpResults {
			l.dropWhere(func(w expectation) bool { return w.description == result.description && w.waiter == e.Client })
			for run := range l.subscribers {
				l.unsubscribe(history.Event{Run: run, Client: e.Client})
			}
		}
	case history.DeadlineExpired:
		l.check(e, overdue, l.undisturbedTime(max(e.Since, e.Due-e.Limit), e.At)-e.Limit)
	case history.Overdue:
		l.check(e, overdue, l.undisturbedTime(e.Since, e.At)-e.Limit)
		if took := e.At - e.Since - e.Limit; l.isSettled(e.At) && took > l.recoveryTime/leaderOnlyDivisor {
			l.report(e, overdue, took)
		}
	}
}

// unsubscribe removes a client from the subscribers of a run.
func (l *lateChecker) unsubscribe(e history.Event) {
	l.subscribers[e.Run] = slices.DeleteFunc(l.subscribers[e.Run], func(client string) bool { return client == e.Client })
}
