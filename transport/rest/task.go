package rest

import (
	"net/http"
	"strconv"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxAttempt is the largest attempt number that a request can contain.
const maxAttempt = 1 << 30

// getTask describes a task run or one of its earlier attempts. SDKs count attempts from 1.
func (s *server) getTask(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	attempt := q.number("attempt", 0, 1, maxAttempt)
	if q.err != nil {
		return nil, q.err
	}
	view, t, err := s.findTask(r, tenant)
	if err != nil {
		return nil, err
	}
	if latest := int(retryCount(view, t.ID, t.Attempt)) + 1; attempt != 0 && attempt != latest {
		if t = reconstructAttempt(view, t, int32(attempt-1)); t == nil {
			return nil, newRefusal(fsm.CodeNotFound, "attempt", strconv.Itoa(attempt),
				"no such attempt; the latest attempt is "+strconv.Itoa(latest), "omit it for the latest attempt")
		}
	}
	run, _ := view.Run(t.Run)
	return newDescriber(view, true).task(run, t), nil
}

// findTask returns the task run in the path of a request, from the state or from the history. The returned view
// contains the task run and its run.
func (s *server) findTask(r *http.Request, tenant state.TenantID) (view state.View, t *state.TaskRun, err error) {
	id, err := input.ID("task", r.PathValue("task"))
	if err != nil {
		return view, nil, err
	}
	return s.calls.TaskRun(r.Context(), tenant, "task", state.TaskRunID(id))
}

// defaultEvents is the default number of returned events.
const defaultEvents = 1000

type taskEventList struct {
	Pagination pagination  `json:"pagination"`
	Rows       []taskEvent `json:"rows"`
}

// taskEvent describes an event in the history of a task run.
type taskEvent struct {
	Number  int       `json:"id"`
	TaskRun string    `json:"taskId"`
	At      time.Time `json:"timestamp"`
	Kind    string    `json:"eventType"`
	Code    string    `json:"code"`
	Cause   string    `json:"cause,omitempty"`
	Message string    `json:"message"`
	Error   string    `json:"errorMessage,omitempty"`
	Output  string    `json:"output,omitempty"`
	Worker  string    `json:"workerId,omitempty"`
	Name    string    `json:"taskDisplayName"`
	Retry   int32     `json:"retryCount"`
	Attempt int32     `json:"attempt"`
}

// eventType returns the type of an event for SDKs. They reject an answer with an unknown type.
func eventType(e taskevent.Event) string {
	switch e.Kind {
	case taskevent.PinMoved:
		return "REASSIGNED"
	case taskevent.Overflowed:
		return "REQUEUED_NO_WORKER"
	case taskevent.Completed:
		return "FINISHED"
	case taskevent.Evicted:
		return "DURABLE_EVICTED"
	case taskevent.Replayed:
		if e.Cause != 0 { // the run was started again, because its worker was lost
			return "REASSIGNED"
		}
		return "RETRIED_BY_USER"
	case taskevent.Omitted, taskevent.Queued, taskevent.Assigned, taskevent.Started, taskevent.SlotReleased, taskevent.Failed,
		taskevent.Cancelled, taskevent.Skipped, taskevent.Retrying, taskevent.Reassigned, taskevent.WaitingForBatch, taskevent.BatchFlushed:
	}
	return e.Name()
}

// events returns the history of a task run in order. If the cluster has dropped some events to save memory, the message
// of the next event mentions this, because clients have no event type for it.
func (d *describer) events(t *state.TaskRun) []taskEvent {
	var out []taskEvent
	gap, evicted := "", false
	for _, e := range t.Events() {
		if e.Kind == taskevent.Omitted {
			gap = "; " + say.TaskEvent(e)
			continue
		}
		x := taskEvent{
			TaskRun: string(t.ID), At: time.Unix(0, e.Wall).UTC(), Kind: eventType(e), Code: e.Name(), Message: say.TaskEvent(e) + gap,
			Worker: e.Worker, Name: d.view.Task(t).Name, Retry: retryCount(d.view, t.ID, e.Attempt),
		}
		x.Attempt = x.Retry + 1
		if evicted && e.Kind == taskevent.Queued {
			x.Kind = "DURABLE_RESTORING"
		}
		evicted = e.Kind == taskevent.Evicted
		if gap = ""; e.Cause != 0 {
			x.Cause = e.Cause.String()
		}
		latest := t.Status.Final() && e.Attempt == t.Attempt
		switch e.Kind {
		case taskevent.Failed, taskevent.Cancelled, taskevent.Reassigned, taskevent.Replayed:
			if x.Error = say.End(e.Cause, e.Text, e.Why); latest {
				x.Error = call.ErrorText(t)
			}
		case taskevent.Completed:
			if latest {
				x.Output = string(t.Output)
			}
		case taskevent.Omitted, taskevent.Queued, taskevent.PinMoved, taskevent.Overflowed, taskevent.Assigned, taskevent.Started,
			taskevent.SlotReleased, taskevent.Skipped, taskevent.Retrying, taskevent.WaitingForBatch, taskevent.BatchFlushed, taskevent.Evicted:
		}
		out = append(out, x)
	}
	return out
}

// listTaskEvents lists the events of one task run.
func (s *server) listTaskEvents(r *http.Request, tenant state.TenantID) (any, error) {
	limit, offset, err := readEventPage(r)
	if err != nil {
		return nil, err
	}
	view, t, err := s.findTask(r, tenant)
	if err != nil {
		return nil, err
	}
	return pageOfEvents((&describer{view: view}).events(t), limit, offset), nil
}

// listRunEvents lists the events of all task runs of a run.
func (s *server) listRunEvents(r *http.Request, tenant state.TenantID) (any, error) {
	limit, offset, err := readEventPage(r)
	if err != nil {
		return nil, err
	}
	view, run, err := s.findRun(r, tenant)
	if err != nil {
		return nil, err
	}
	d := &describer{view: view}
	var all []taskEvent
	for _, t := range d.tasks(run) {
		all = append(all, d.events(t)...)
	}
	return pageOfEvents(all, limit, offset), nil
}

func readEventPage(r *http.Request) (limit, offset int, err error) {
	q := newQuery(r)
	limit, offset = q.limitAndOffset(defaultEvents)
	return limit, offset, q.err
}

func pageOfEvents(all []taskEvent, limit, offset int) taskEventList {
	for i := range all {
		all[i].Number = i + 1
	}
	out := taskEventList{Pagination: newPagination(limit, offset, len(all)), Rows: []taskEvent{}}
	out.Rows = append(out.Rows, all[min(offset, len(all)):min(offset+limit, len(all))]...)
	return out
}

// reconstructAttempt reconstructs an earlier attempt of a task run from its events. The first attempt has the number 0, and an
// evicted task continues its attempt later. reconstructAttempt returns nil if there are no events for this attempt.
func reconstructAttempt(view state.View, t *state.TaskRun, attempt int32) *state.TaskRun {
	old := *t
	old.Output, old.Cause, old.Error, old.Why, old.Past = nil, cause.EndNone, "", nil, nil
	old.QueuedWall, old.AssignedWall, old.StartedWall, old.FinishedWall = 0, 0, 0, 0
	found := false
	for _, e := range t.Events() {
		if e.Kind == taskevent.Omitted || retryCount(view, t.ID, e.Attempt) != attempt {
			continue
		}
		found, old.Attempt = true, e.Attempt
		switch e.Kind {
		case taskevent.Queued:
			old.QueuedWall = e.Wall
		case taskevent.Assigned:
			old.AssignedWall, old.Worker = e.Wall, state.WorkerID(e.Worker)
		case taskevent.Started:
			old.StartedWall = e.Wall
		case taskevent.Completed, taskevent.Failed, taskevent.Cancelled, taskevent.Skipped:
			old.Status = state.Completed + state.Status(e.Kind-taskevent.Completed)
			old.Cause, old.Error, old.Why, old.FinishedWall = e.Cause, e.Text, e.Why, e.Wall
		case taskevent.Reassigned:
			old.Status, old.Cause, old.Error, old.Why, old.FinishedWall = state.Cancelled, e.Cause, e.Text, e.Why, e.Wall
		case taskevent.Omitted, taskevent.PinMoved, taskevent.Overflowed, taskevent.SlotReleased, taskevent.Retrying, taskevent.Replayed, taskevent.WaitingForBatch, taskevent.BatchFlushed, taskevent.Evicted:
		}
	}
	if !found {
		return nil
	}
	return &old
}
