package rest

import (
	"context"
	"encoding/json"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
)

// The routes of this file start a run, and answer with its result. They are for programs without an SDK.
//
// This file reads the request for [class.Start]. call_wait.go waits with a [class.Waiter], call_events.go streams the run's
// output, and call_answer.go describes its result. A waiting caller has no state in the cluster, so after an error it can
// continue at any node: with the run's address, with its Idempotency-Key, or with the ID of its last event.

const (
	idempotencyHeader = "Idempotency-Key"
	maxIdempotencyTTL = 7 * 24 * time.Hour

	callRoutesHint = "use POST /api/v1/call/CLASS/KEY/METHOD with an escaped key, POST /api/v1/call/WORKFLOW, GET /api/v1/calls/RUN, " +
		"or GET /api/v1/calls/CLASS/KEY"
)

// callRequest is a checked request to start a run.
type callRequest struct {
	workflow  *state.Workflow
	stickyKey string // empty unless a method is called
	input     []byte
	// limitReached is the error for the request, unless it repeats an earlier call. It is usually nil.
	limitReached error
}

// callWorkflow starts a run of a workflow, with the body as its input.
func (s *server) callWorkflow(r *http.Request, tenant state.TenantID) (any, error) {
	return s.waitFor(r, tenant, func() (state.RunID, error) {
		name := r.PathValue("workflow")
		if err := input.Name("workflow", name); err != nil {
			return "", err
		}
		body, err := s.readOptionalBody(r, int64(s.MaxMessage))
		if err != nil {
			return "", err
		}
		var c callRequest
		if c.input, err = input.Payload("body", body); err != nil {
			return "", err
		}
		view, found, ok, err := call.Find(r.Context(), s.calls, func(v state.View) (*state.Workflow, bool) { return v.Workflow(tenant, name) })
		if err != nil {
			return "", err
		}
		if !ok {
			return "", unknownWorkflowError(r.Context(), view, tenant, name)
		}
		c.workflow = found
		return s.startCall(r, tenant, c)
	})
}

// callMethod calls a method of a stateful class for one key, with the body as its argument.
func (s *server) callMethod(r *http.Request, tenant state.TenantID) (any, error) {
	return s.waitFor(r, tenant, func() (state.RunID, error) {
		className, key, method := r.PathValue("class"), r.PathValue("key"), r.PathValue("method")
		if err := class.CheckMethodCall(className, key, method); err != nil {
			return "", err
		}
		body, err := s.readOptionalBody(r, int64(s.MaxMessage))
		if err != nil {
			return "", err
		}
		if first, _ := utf8.DecodeRune(body); unicode.IsLetter(first) && !json.Valid(body) {
			return "", input.Invalid("body", string(body), "must be JSON", `a text needs double quotes, as in curl -d '"hello"'`)
		}
		c := callRequest{stickyKey: key}
		if c.input, err = class.MethodInput("body", key, body); err != nil {
			return "", err
		}
		view, found, err := class.FindMethod(r.Context(), s.calls, tenant, className, method)
		if err != nil {
			return "", err
		}
		switch ticket := ticketIn(r.Context()); {
		case found != nil && ticket != nil:
			c.limitReached = checkUnfinishedCalls(view, ticket, found)
		case ticket != nil: // a browser gets no hint, so the search for one would be wasted
			return "", apierror.NotFound("method", method, "no such method is registered", "")
		case found == nil:
			return "", class.UnknownMethodError(r.Context(), view, tenant, className, method)
		}
		c.workflow = found
		return s.startCall(r, tenant, c)
	})
}

// getCall waits for a run that has been started before.
func (s *server) getCall(r *http.Request, tenant state.TenantID) (any, error) {
	id, err := input.ID("run", r.PathValue("run"))
	if err != nil {
		return nil, err
	}
	return s.waitFor(r, tenant, func() (state.RunID, error) { return state.RunID(id), nil })
}

// cancelCall cancels a run, and answers with its state. A run that has ended stays as it is.
func (s *server) cancelCall(r *http.Request, tenant state.TenantID) (any, error) {
	id, err := input.ID("run", r.PathValue("run"))
	if err != nil {
		return nil, err
	}
	view, run, err := s.findCall(r.Context(), tenant, state.RunID(id))
	if err == nil && !run.Status.Final() {
		if ticketIn(r.Context()) != nil {
			err = s.calls.CancelByTicket(r.Context(), tenant, run.ID)
		} else {
			_, err = s.calls.CancelTasks(r.Context(), tenant, "", []string{id}, nil)
		}
		if err == nil {
			view, run, err = s.calls.Run(r.Context(), tenant, "run", run.ID)
		}
	}
	if err != nil {
		return nil, err
	}
	return s.describeCall(r.Context(), view, run)
}

// listNodeAddresses returns the gRPC addresses of the nodes. Libraries ask for them if the address in their token is down.
func (s *server) listNodeAddresses(*http.Request, state.TenantID) (any, error) {
	addresses := []string{}
	if s.Membership != nil {
		for _, n := range s.Membership().Nodes {
			if n.GRPC != "" {
				addresses = append(addresses, n.GRPC)
			}
		}
	}
	return map[string][]string{"grpc": addresses}, nil
}

func unknownWorkflowError(ctx context.Context, view state.View, tenant state.TenantID, name string) error {
	if err := cpubudget.Acquire(ctx); err != nil { // the search for a hint reads all workflows
		return err
	}
	var names []string
	for w := range view.Workflows(tenant) {
		if method, ok := strings.CutPrefix(strings.ToLower(w.Name), strings.ToLower(name)+"."); ok && view.MustVersion(w.Latest).IsCallable() {
			return apierror.NotFound("workflow", name, "this is a class, and not a workflow", "call a method: POST /api/v1/call/"+name+"/KEY/"+method)
		}
		names = append(names, w.Name)
	}
	return apierror.NotFound("workflow", name, "no workflow with this name is registered", class.HintForUnknownName(name, names))
}

// startCall starts the run of a call. If the call repeats one with the same Idempotency-Key, startCall returns the run of
// the earlier call.
func (s *server) startCall(r *http.Request, tenant state.TenantID, c callRequest) (state.RunID, error) {
	runID, err := call.NewID()
	if err != nil {
		return "", err
	}
	spec := &limpetv1.RunSpec{RunId: runID, Workflow: c.workflow.Name, Input: c.input}
	q := newQuery(r)
	spec.Metadata, spec.OnLost = q.runMetadata()
	ttl := q.duration("idempotency_ttl", class.DefaultIdempotencyTTL, time.Second, maxIdempotencyTTL)
	if q.err != nil {
		return "", q.err
	}
	if ticket := ticketIn(r.Context()); ticket != nil {
		spec.User, spec.TicketFence, ttl = ticket.User, ticket.Fence, ticketIdempotencyTTL
	}
	var key *class.IdempotencyKey
	switch keys := r.Header.Values(idempotencyHeader); {
	case len(keys) > 1:
		return "", input.Invalid(idempotencyHeader, strings.Join(keys, ", "), "must be sent only once", "")
	case len(keys) == 1:
		key = new(parseIdempotencyKey(keys[0]))
		key.StickyKey, key.TTL, key.ErrorIfNew = c.stickyKey, ttl, c.limitReached
	case c.limitReached != nil:
		return "", c.limitReached
	case q.text("idempotency_ttl") != "":
		return "", input.Invalid("idempotency_ttl", q.text("idempotency_ttl"), "needs the header "+idempotencyHeader, "")
	}
	id, err := class.Start(r.Context(), s.calls, tenant, spec, key)
	return state.RunID(id), err
}

// runMetadata returns the metadata of a new run and its policy for lost workers, from parameters like metadata=KEY:VALUE.
func (q *query) runMetadata() ([]byte, limpetv1.OnLost) {
	entries := map[string]string{}
	for _, entry := range q.list("metadata") {
		key, value, hasColon := strings.Cut(entry, ":")
		if _, isRepeated := entries[key]; !hasColon || key == "" || isRepeated {
			q.addError(input.Invalid("metadata", entry, "must be KEY:VALUE, with each key only once", "for example metadata=user:ada"))
		}
		q.addError(input.Text("metadata", entry, http.DefaultMaxHeaderBytes))
		entries[key] = value
	}
	if len(entries) == 0 {
		return nil, limpetv1.OnLost_ON_LOST_UNSET
	}
	encoded, err := json.Marshal(entries)
	q.addError(err)
	metadata, onLost, err := request.Metadata("metadata", encoded)
	q.addError(err)
	return metadata, onLost
}

// listMember matches a member of a header with a list. Commas in quoted strings separate nothing. A string without its
// last quote runs to the end, because a search for the end of each such string would take quadratic time.
var listMember = regexp.MustCompile(`(?:"(?:[^"\\]|\\.)*"?|[^,"])+`)

// prefersEvents reports whether the header Accept gives server-sent events a higher weight than JSON. With equal weights,
// events win only if the header names their type.
func prefersEvents(r *http.Request) bool {
	accept := strings.Join(r.Header.Values("Accept"), ",")
	if accept == "" || accept == "*/*" || accept == "application/json" { // the usual values need no parser
		return false
	}
	weights := map[string]float64{}
	for _, member := range listMember.FindAllString(accept, -1) {
		name, parameters, err := mime.ParseMediaType(member)
		if err != nil {
			continue
		}
		weight, err := strconv.ParseFloat(parameters["q"], 64)
		if err != nil {
			weight = 1
		}
		weights[name] = max(weights[name], weight)
	}
	// The most specific range decides (RFC 9110, section 12.5.1).
	weightOf := func(ranges ...string) float64 {
		for _, name := range ranges {
			if weight, ok := weights[name]; ok {
				return weight
			}
		}
		return 0
	}
	events, json := weightOf(eventStreamType, "text/*", "*/*"), weightOf("application/json", "application/*", "*/*")
	winsTie := events == json && weights[eventStreamType] > 0
	return events > json || winsTie
}

// structuredString matches a string of a structured field with optional parameters (RFC 8941). Its group is the text
// between the quotes.
var structuredString = regexp.MustCompile(`^"((?:[^"\\]|\\["\\])*)"(?:; *[a-z*][a-z0-9_.*-]*(?:=(?:"(?:[^"\\]|\\["\\])*"|[^\s",;]+))?)*$`)

// parseIdempotencyKey returns the key in the value of the header Idempotency-Key. The standard form is a quoted string, but
// most clients send the bare text. Both forms name the same key.
func parseIdempotencyKey(value string) class.IdempotencyKey {
	text := value
	if match := structuredString.FindStringSubmatch(value); match != nil {
		text = strings.ReplaceAll(strings.ReplaceAll(match[1], `\"`, `"`), `\\`, `\`)
	}
	quoted := `"` + strings.ReplaceAll(strings.ReplaceAll(text, `\`, `\\`), `"`, `\"`) + `"`
	if structuredString.MatchString(text) { // without its quotes, this text would be the spelling of another key
		text = quoted
	}
	return class.IdempotencyKey{Field: idempotencyHeader, Text: text, Spellings: slices.Compact([]string{value, quoted})}
}
