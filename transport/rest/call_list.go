package rest

import (
	"encoding/json"
	"net/http"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/class"
)

const listCallsRoute = "GET " + callsPath + "{class}/{key}"

type unfinishedCalls struct {
	Calls []unfinishedCall `json:"calls"`
	Next  string           `json:"next,omitempty"`
}

type unfinishedCall struct {
	Run    string `json:"run_id"`
	Method string `json:"method"`
	Status string `json:"status"`
	User   string `json:"user,omitempty"`
	// Argument is empty for a call without one, and for all tickets, which can't read arguments in any other way either.
	Argument json.RawMessage `json:"argument,omitempty"`
	Created  time.Time       `json:"created_at"`
	URL      string          `json:"url"`
}

// listCalls returns a page of the calls of a key that run or wait. A ticket gets only the calls that it may read and cancel.
func (s *server) listCalls(r *http.Request, _ state.TenantID) (any, error) {
	q, ticket := newQuery(r), ticketIn(r.Context())
	req := &limpetv1.ListCallsRequest{Space: r.PathValue("class"), Key: r.PathValue("key"), After: q.text("after")}
	if q.err != nil {
		return nil, q.err
	}
	page, err := class.ListCalls(r.Context(), s.calls, req, func(view state.View, run *state.Run) bool {
		return ticket == nil || isCallOf(ticket, view, run)
	})
	if err != nil {
		return nil, err
	}
	out := unfinishedCalls{Calls: make([]unfinishedCall, len(page.GetCalls())), Next: page.GetNext()}
	for i, c := range page.GetCalls() {
		out.Calls[i] = unfinishedCall{
			Run: c.GetRunId(), Method: c.GetMethod(), Status: state.Queued.String(), User: c.GetUser(),
			Created: time.UnixMilli(c.GetCreatedUnixMs()).UTC(), URL: callsPath + c.GetRunId(),
		}
		if c.GetIsRunning() {
			out.Calls[i].Status = state.Running.String()
		}
		var members map[string]json.RawMessage
		if ticket == nil && json.Unmarshal([]byte(c.GetInput()), &members) == nil {
			out.Calls[i].Argument = members["input"]
		}
	}
	return out, nil
}
