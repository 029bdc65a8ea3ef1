package state

import (
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// Events returns the history of the task run, ordered by attempt.
func (t *TaskRun) Events() taskevent.List {
	a := taskevent.Attempt{Number: t.Attempt, Worker: string(t.Worker), Queued: t.QueuedWall, Assigned: t.AssignedWall, Started: t.StartedWall}
	if t.Batch != nil {
		a.InBatch, a.Batch = true, int(t.Batch.Size)
	}
	if t.Status.Final() {
		a.End = taskevent.Event{Kind: taskevent.Completed + taskevent.Kind(t.Status-Completed), Cause: t.Cause, Wall: t.FinishedWall, Text: t.Error, Why: t.Why}
	}
	return t.Past.With(a)
}

// A run stores about maxRunEvents events, which its task runs share equally. But each task run can store at least
// minTaskEvents and at most maxTaskEvents.
const (
	maxRunEvents  = 1000
	maxTaskEvents = 100
	minTaskEvents = 12
)

// AddTaskEvents adds events to the history of the current attempt. The caller must own t. Events that the fields of t
// already describe, such as its assignment, must not be added.
func (s *State) AddTaskEvents(t *TaskRun, events ...taskevent.Event) {
	for i := range events {
		e := &events[i]
		e.Attempt, e.Wall, e.Text = t.Attempt, tablesOf(s.View).stamp.Wall, refusal.Clip(e.Text, refusal.MaxText)
	}
	r, _ := tablesOf(s.View).runs().Get(t.Run)
	t.Past = t.Past.Add(min(maxTaskEvents, max(minTaskEvents, maxRunEvents/len(r.Tasks))), events...)
}

// NextAttempt stores the history of the current attempt, adds events at its end, and begins the next attempt. The
// caller must own t.
func (s *State) NextAttempt(t *TaskRun, events ...taskevent.Event) {
	t.Error = refusal.Clip(t.Error, refusal.MaxText)
	t.Past = t.Events()
	s.AddTaskEvents(t, events...)
	t.Attempt++
	t.QueuedWall, t.AssignedWall, t.StartedWall, t.Times = 0, 0, 0, nil
}
