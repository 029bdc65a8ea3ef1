package rest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// This file serves the event routes from the first version of the API, which SDKs still call. They show the same events
// as the newer routes.

// maxBulkEvents limits how many events one call can push, replay or cancel.
const maxBulkEvents = 1000

// eventV0 describes an event without its payload. Another route returns the payload.
type eventV0 struct {
	Metadata resourceMeta    `json:"metadata"`
	Tenant   string          `json:"tenantId"`
	Key      string          `json:"key"`
	Extra    json.RawMessage `json:"additionalMetadata,omitempty"`
	Summary  eventSummary    `json:"workflowRunSummary"`
}

type eventListV0 struct {
	Rows       []eventV0  `json:"rows"`
	Pagination pagination `json:"pagination"`
}

type eventBulkV0 struct {
	Metadata resourceMeta `json:"metadata"`
	Events   []eventV0    `json:"events"`
}

type eventDataV0 struct {
	Data string `json:"data"`
}

func describeEventV0(v state.View, e *state.Event) eventV0 {
	out := eventV0{Metadata: newResourceMeta(e.ID, e.Wall, e.Wall), Tenant: string(e.Tenant), Key: e.Key, Extra: e.Metadata}
	for _, x := range e.Starts {
		if x.Cause == cause.Started {
			out.Summary.count(v, e.RunOf(x.Workflow, x.Filter))
		}
	}
	return out
}

// eventRequestV0 is an event that a client pushes.
type eventRequestV0 struct {
	Key      string          `json:"key"`
	Data     json.RawMessage `json:"data"`
	Extra    json.RawMessage `json:"additionalMetadata"`
	Priority *int32          `json:"priority"`
	Scope    *string         `json:"scope"`
}

func (x *eventRequestV0) request() *compat.PushEventRequest {
	r := &compat.PushEventRequest{Key: x.Key, Payload: string(x.Data), Priority: x.Priority, Scope: x.Scope}
	if len(x.Extra) > 0 {
		r.AdditionalMetadata = new(string(x.Extra))
	}
	return r
}

// renameErrorFields replaces the names of fields in an error. Package call uses the names of the gRPC fields, and this
// API has others. names contains pairs of an old and a new name.
func renameErrorFields(err error, names ...string) error {
	no, ok := apierror.RefusalOf(err)
	if !ok {
		return err
	}
	out := *no
	out.Field = strings.NewReplacer(names...).Replace(no.Field)
	return &out
}

// pushEventsV0 pushes all events or none, and returns them as stored. fieldFormat is the beginning of field names in
// errors, such as "events[%d].", with a verb for the position of the wrong event. For a single event, it is empty.
func (s *server) pushEventsV0(r *http.Request, tenant state.TenantID, fieldFormat string, requests ...*compat.PushEventRequest) ([]eventV0, error) {
	cmd := &limpetv1.PushEvents{TenantId: string(tenant)}
	for i, x := range requests {
		place := fieldFormat
		if fieldFormat != "" {
			place = fmt.Sprintf(fieldFormat, i)
		}
		e, err := s.eventPusher().NewEvent(place, x)
		if err != nil {
			return nil, renameErrorFields(err, "additional_metadata", "additionalMetadata", "payload", "data")
		}
		cmd.Events = append(cmd.Events, e)
	}
	if _, err := s.eventPusher().Push(r.Context(), cmd); err != nil {
		return nil, err
	}
	view, out := s.Backend.View(), make([]eventV0, 0, len(requests))
	for _, x := range cmd.GetEvents() {
		if e, ok := view.Event(x.GetId()); ok {
			out = append(out, describeEventV0(view, e))
			continue
		}
		out = append(out, describeEventV0(view, &state.Event{ID: x.GetId(), Tenant: tenant, Key: x.GetKey(), Metadata: x.GetMetadata(), Wall: x.GetWall()}))
	}
	return out, nil
}

func (s *server) createEventV0(r *http.Request, tenant state.TenantID) (any, error) {
	var in eventRequestV0
	if err := s.decodeUpTo(r, s.maxPayloadSize(), &in); err != nil {
		return nil, err
	}
	out, err := s.pushEventsV0(r, tenant, "", in.request())
	if err != nil {
		return nil, err
	}
	return out[0], nil
}

func (s *server) createEventsV0(r *http.Request, tenant state.TenantID) (any, error) {
	var in struct {
		Events []eventRequestV0 `json:"events"`
	}
	if err := s.decodeUpTo(r, s.maxPayloadSize(), &in); err != nil {
		return nil, err
	}
	if err := checkCount("events", len(in.Events)); err != nil {
		return nil, err
	}
	requests := make([]*compat.PushEventRequest, len(in.Events))
	for i := range in.Events {
		requests[i] = in.Events[i].request()
	}
	out, err := s.pushEventsV0(r, tenant, "events[%d].", requests...)
	if err != nil {
		return nil, err
	}
	return eventBulkV0{out[0].Metadata, out}, nil
}

// checkCount returns an error if a list with n items is empty or too long.
func checkCount(field string, n int) error {
	if n == 0 || n > maxBulkEvents {
		return input.Invalid(field, fmt.Sprint(n), fmt.Sprintf("must contain 1 to %d items", maxBulkEvents), "")
	}
	return nil
}

// findEvents returns the events whose IDs are in the request, each of them once.
func (s *server) findEvents(r *http.Request, tenant state.TenantID) (out []*state.Event, err error) {
	var in struct {
		IDs []string `json:"eventIds"`
	}
	if err = s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	if err = checkCount("eventIds", len(in.IDs)); err != nil {
		return nil, err
	}
	ids, err := input.IDs[string]("eventIds", in.IDs)
	if err != nil {
		return nil, err
	}
	seen := map[string]bool{}
	for i, id := range ids {
		var e *state.Event
		if seen[id] {
			continue
		}
		seen[id] = true
		if _, e, err = s.calls.Event(r.Context(), tenant, fmt.Sprintf("eventIds[%d]", i), id); err != nil {
			return nil, err
		}
		out = append(out, e)
	}
	return out, nil
}

// replayEventsV0 pushes stored events again, each as a new event.
func (s *server) replayEventsV0(r *http.Request, tenant state.TenantID) (any, error) {
	events, err := s.findEvents(r, tenant)
	if err != nil {
		return nil, err
	}
	requests, size := make([]*compat.PushEventRequest, len(events)), 0
	for i, e := range events {
		requests[i] = call.RepeatedEventRequest(e)
		size += len(e.Payload)
	}
	if err = input.Size("payloads of eventIds", size, 2*s.MaxMessage); err != nil {
		return nil, err
	}
	out, err := s.pushEventsV0(r, tenant, "events[%d].", requests...)
	if err != nil {
		return nil, err
	}
	return eventListV0{out, newPagination(len(out), 0, len(out))}, nil
}

// cancelEventsV0 cancels the unfinished runs that the given events started.
func (s *server) cancelEventsV0(r *http.Request, tenant state.TenantID) (any, error) {
	events, err := s.findEvents(r, tenant)
	if err != nil {
		return nil, err
	}
	view, ids, seen := s.Backend.View(), []string{}, map[state.RunID]bool{}
	for _, e := range events {
		for _, x := range e.Starts {
			id := e.RunOf(x.Workflow, x.Filter)
			if run, ok := view.Run(id); ok && x.Cause == cause.Started && !run.Status.Final() && !seen[id] {
				ids, seen[id] = append(ids, string(id)), true
			}
		}
	}
	out := struct {
		Runs []string `json:"workflowRunIds"`
	}{ids}
	if len(ids) == 0 {
		return out, nil
	}
	_, err = s.calls.CancelTasks(r.Context(), tenant, operatorName(r), ids, nil)
	return out, err
}

// statusesV0 maps the run statuses from the first version of the API to the current ones.
var statusesV0 = map[string]string{"PENDING": "QUEUED", "SUCCEEDED": "COMPLETED", "BACKOFF": "RUNNING"} //nolint:gochecknoglobals // a table that is never changed

// listEventsV0 lists events, newest first unless the caller asks for the reverse order.
func (s *server) listEventsV0(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	search, down := strings.ToLower(q.text("search")), q.oneOf("orderByDirection", "DESC", "ASC") == "DESC"
	q.oneOf("orderByField", "CREATEDAT")
	words := q.list("statuses")
	for i, word := range words {
		words[i] = cmp.Or(statusesV0[strings.ToUpper(word)], word)
	}
	which := q.readEventQueryWith("workflows", "statuses", words)
	limit, offset := q.limitAndOffset(defaultRows)
	if q.err != nil {
		return nil, q.err
	}
	view := s.Backend.View()
	all, err := which.list(r.Context(), view, tenant, func(view state.View, e *state.Event) bool {
		if !which.matches(view, e) {
			return false
		}
		if search == "" || strings.Contains(strings.ToLower(e.Key), search) {
			return true
		}
		which.search.AddCost(len(e.Payload))
		return strings.Contains(strings.ToLower(string(e.Payload)), search)
	})
	if err != nil {
		return nil, err
	}
	if !down {
		slices.Reverse(all)
	}
	out := eventListV0{Rows: []eventV0{}, Pagination: newPagination(limit, offset, len(all))}
	for _, e := range all[min(offset, len(all)):min(offset+limit, len(all))] {
		out.Rows = append(out.Rows, describeEventV0(view, e))
	}
	return out, nil
}

func (s *server) findStoredEvent(r *http.Request, tenant state.TenantID) (state.View, *state.Event, error) {
	id, err := input.ID("event", r.PathValue("event"))
	if err != nil {
		return state.View{}, nil, err
	}
	return s.calls.Event(r.Context(), tenant, "event", id)
}

func (s *server) getEventV0(r *http.Request, tenant state.TenantID) (any, error) {
	view, e, err := s.findStoredEvent(r, tenant)
	if err != nil {
		return nil, err
	}
	return describeEventV0(view, e), nil
}

// getEventData returns the payload of an event as text.
func (s *server) getEventData(r *http.Request, tenant state.TenantID) (any, error) {
	_, e, err := s.findStoredEvent(r, tenant)
	if err != nil {
		return nil, err
	}
	return eventDataV0{string(e.Payload)}, nil
}
