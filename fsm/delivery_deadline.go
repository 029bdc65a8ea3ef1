package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// largeAssignmentBytes is the size from which an assignment gets more time than the delivery timeout.
	largeAssignmentBytes = 64 << 10
	// timePerByte is a little more than a byte needs on a link of 1 Mbit/s.
	timePerByte = 10 * time.Microsecond
	// maxCheckedAssignments limits the work for one assignment, because a worker can hold thousands.
	maxCheckedAssignments = 256
)

// deliveryDeadline returns when a task run returns to the queue if its new worker doesn't report its start. A large
// assignment also gets the time that it needs on a slow link, behind the worker's other undelivered assignments.
func deliveryDeadline(v state.View, t *state.TaskRun, w state.WorkerID) state.Instant {
	deadline := v.Now().Add(v.Settings().DeliveryTimeout)
	size := assignmentBytes(v, t)
	if size < largeAssignmentBytes || !v.Has(feature.SlowDeliveries) {
		return deadline
	}
	for _, other := range undeliveredAssignments(v, w) {
		size += assignmentBytes(v, other)
	}
	return deadline.Add(time.Duration(size) * timePerByte)
}

// extendDelivery moves the deadline of an overdue task run to the deadline of an earlier, large assignment. It
// reports whether there is such an assignment.
func (m *Machine) extendDelivery(t *state.TaskRun) bool {
	s, next := m.st, *t
	if !s.Has(feature.SlowDeliveries) {
		return false
	}
	for _, other := range undeliveredAssignments(s.View, t.Worker) {
		isAhead := other.AssignedWall <= t.AssignedWall
		if isAhead && other.Deadline > next.Deadline && assignmentBytes(s.View, other) >= largeAssignmentBytes {
			next.Deadline = other.Deadline
		}
	}
	if next.Deadline <= s.Now() {
		return false
	}
	s.SetTaskRun(&next)
	return true
}

func undeliveredAssignments(v state.View, w state.WorkerID) (found []*state.TaskRun) {
	checked := 0
	for t := range v.Assignments(w) {
		if t.Status == state.Assigned {
			found = append(found, t)
		}
		if checked++; checked == maxCheckedAssignments {
			break
		}
	}
	return found
}

// assignmentBytes returns the size of the input of a task run, with the outputs of its parents.
func assignmentBytes(v state.View, t *state.TaskRun) int {
	run := v.MustRun(t.Run)
	size := len(run.Input)
	for _, i := range v.Task(t).Parents {
		if parent, ok := v.TaskRun(run.Tasks[i]); ok {
			size += len(parent.Output)
		}
	}
	return size
}
