package rest

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// event describes an event and the runs that it started.
type event struct {
	Metadata resourceMeta    `json:"metadata"`
	Tenant   string          `json:"tenantId"`
	Key      string          `json:"key"`
	Payload  json.RawMessage `json:"payload"`
	Extra    json.RawMessage `json:"additionalMetadata,omitempty"`
	Scope    string          `json:"scope,omitempty"`
	SeenAt   time.Time       `json:"seenAt"`
	Summary  eventSummary    `json:"workflowRunSummary"`
	Runs     []eventRun      `json:"triggeredRuns"`
	Starts   []eventEffect   `json:"workflows"`
	Webhook  string          `json:"triggeringWebhookName,omitempty"`
}

// eventSummary counts the runs that the event started. Runs that are no longer stored are not counted.
type eventSummary struct {
	Running   int `json:"running"`
	Queued    int `json:"queued"`
	Succeeded int `json:"succeeded"`
	Failed    int `json:"failed"`
	Cancelled int `json:"cancelled"`
}

type eventRun struct {
	ID     string `json:"workflowRunId"`
	Filter string `json:"filterId,omitempty"`
}

// eventEffect describes the effect of the event on one workflow.
type eventEffect struct {
	Workflow string `json:"workflowId"`
	Name     string `json:"workflowName,omitempty"`
	Outcome  string `json:"outcome"`
	Message  string `json:"message"`
	Run      string `json:"workflowRunId,omitempty"`
	Filter   string `json:"filterId,omitempty"`
}

func (s *server) getEvent(r *http.Request, tenant state.TenantID) (any, error) {
	view, e, err := s.findStoredEvent(r, tenant)
	if err != nil {
		return nil, err
	}
	return describeEvent(view, e), nil
}

func describeEvent(view state.View, e *state.Event) event {
	out := event{
		Metadata: newResourceMeta(e.ID, e.Wall, e.Wall), Tenant: string(e.Tenant), Key: e.Key, Payload: e.Payload, Extra: e.Metadata, Scope: e.Scope,
		SeenAt: time.Unix(0, e.Wall).UTC(), Runs: []eventRun{}, Starts: []eventEffect{}, Webhook: e.Webhook,
	}
	for _, x := range e.Starts {
		row := eventEffect{Workflow: string(x.Workflow), Outcome: x.Cause.String(), Filter: string(x.Filter)}
		if w, ok := view.WorkflowByID(x.Workflow); ok {
			row.Name = w.Name
		}
		row.Message = call.DescribeEventStart(view, &x)
		if x.Cause == cause.Started {
			run := e.RunOf(x.Workflow, x.Filter)
			row.Run = string(run)
			out.Runs = append(out.Runs, eventRun{row.Run, row.Filter})
			out.Summary.count(view, run)
		}
		out.Starts = append(out.Starts, row)
	}
	return out
}

func (s *eventSummary) count(view state.View, id state.RunID) {
	run, ok := view.Run(id)
	if !ok {
		return
	}
	switch run.Status {
	case state.Completed:
		s.Succeeded++
	case state.Failed:
		s.Failed++
	case state.Cancelled:
		s.Cancelled++
	case state.Running, state.Assigned, state.Backoff, state.Evicted:
		s.Running++
	case state.Queued, state.Blocked, state.Skipped:
		s.Queued++
	}
}

type eventList struct {
	Rows       []event    `json:"rows"`
	Pagination pagination `json:"pagination"`
}

type eventKeys struct {
	Rows       []string   `json:"rows"`
	Pagination pagination `json:"pagination"`
}

// eventQuery selects events. Empty fields match all events.
type eventQuery struct {
	since, until int64 // time at which the event was pushed, in Unix nanoseconds
	keys, scopes []string
	ids          []string
	workflows    []state.WorkflowID
	statuses     []state.Status // statuses of the runs that the event started
	search       runfilter.Search
}

func (q *query) readEventQuery() *eventQuery {
	return q.readEventQueryWith("workflowIds", "workflowRunStatuses", q.list("workflowRunStatuses"))
}

// readEventQueryWith reads the conditions for events from the URL. workflows and statuses are the names of two parameters, which
// differ between the current API and its first version. words contains the statuses that the request selects.
func (q *query) readEventQueryWith(workflows, statuses string, words []string) *eventQuery {
	out := &eventQuery{keys: q.list("keys"), scopes: q.list("scopes")}
	var errs [6]error
	out.since, errs[0] = parseTime("since", q.text("since"), 0)
	out.until, errs[1] = parseTime("until", q.text("until"), math.MaxInt64)
	out.ids, errs[2] = input.IDs[string]("eventIds", q.list("eventIds"))
	out.workflows, errs[3] = input.IDs[state.WorkflowID](workflows, q.list(workflows))
	out.statuses, errs[4] = runfilter.ParseStatuses(statuses, words)
	out.search.Pairs, errs[5] = runfilter.ParsePairs("additionalMetadata", q.list("additionalMetadata"))
	for _, err := range errs {
		if err != nil {
			q.addError(err)
		}
	}
	return out
}

func emptyOrContains[T comparable](some []T, x T) bool {
	return len(some) == 0 || slices.Contains(some, x)
}

func (q *eventQuery) matches(view state.View, e *state.Event) bool {
	return e.Wall >= q.since && e.Wall <= q.until && emptyOrContains(q.keys, e.Key) && emptyOrContains(q.scopes, e.Scope) && emptyOrContains(q.ids, e.ID) &&
		q.search.Matches(e.Metadata) && q.matchesRuns(view, e)
}

// matchesRuns reports whether the event started a run that matches the query.
func (q *eventQuery) matchesRuns(view state.View, e *state.Event) bool {
	return len(q.workflows)+len(q.statuses) == 0 || slices.ContainsFunc(e.Starts, func(x state.EventStart) bool {
		if x.Cause != cause.Started || !emptyOrContains(q.workflows, x.Workflow) {
			return false
		}
		run, ok := view.Run(e.RunOf(x.Workflow, x.Filter))
		return len(q.statuses) == 0 || (ok && slices.Contains(q.statuses, run.Status))
	})
}

// list returns the tenant's events for which selects returns true, newest first.
func (q *eventQuery) list(ctx context.Context, view state.View, t state.TenantID, selects func(state.View, *state.Event) bool) ([]*state.Event, error) {
	all := slices.DeleteFunc(view.Events(t), func(e *state.Event) bool { return q.search.CheckLimits(ctx) != nil || !selects(view, e) })
	return all, q.search.CheckLimits(ctx)
}

// listStoredEvents lists the stored events, newest first.
func (s *server) listStoredEvents(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	which := q.readEventQuery()
	limit, offset := q.limitAndOffset(defaultRows)
	if q.err != nil {
		return nil, q.err
	}
	view := s.Backend.View()
	all, err := which.list(r.Context(), view, tenant, which.matches)
	if err != nil {
		return nil, err
	}
	out, size := eventList{Rows: []event{}, Pagination: newPagination(limit, offset, len(all))}, 0
	for _, e := range all[min(offset, len(all)):min(offset+limit, len(all))] {
		size += approximateRowSize*(1+len(e.Starts)) + len(e.Payload) + len(e.Metadata)
		if err := checkAnswerSize(size, "request fewer rows"); err != nil {
			return nil, err
		}
		out.Rows = append(out.Rows, describeEvent(view, e))
	}
	return out, nil
}

// maxEventKeys limits the list of event keys, which has no pages.
const maxEventKeys = 1000

// listEventKeys lists the different keys of the newest stored events.
func (s *server) listEventKeys(_ *http.Request, tenant state.TenantID) (any, error) {
	out, seen := eventKeys{Rows: []string{}}, map[string]bool{}
	for e := range s.Backend.View().NewestEvents(tenant) {
		if !seen[e.Key] {
			seen[e.Key], out.Rows = true, append(out.Rows, e.Key)
		}
		if len(out.Rows) == maxEventKeys {
			break
		}
	}
	slices.Sort(out.Rows)
	out.Pagination = newPagination(max(1, len(out.Rows)), 0, len(out.Rows))
	return out, nil
}
