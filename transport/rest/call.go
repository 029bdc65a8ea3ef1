package rest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// A call starts a run, and answers with its result. It is for programs without an SDK.
//
// This file starts the run, or finds the run of a repeated call. call_wait.go waits for it, call_events.go streams its
// output, and call_answer.go describes its result. A waiting caller has no state in the cluster, so after an error it can
// continue at any node: with the run's address, with its Idempotency-Key, or with the ID of its last event.
//
// A method of a stateful class is an ordinary workflow with the name CLASS.METHOD, whose sticky key is input.key in the
// space CLASS. Its input is {"key": KEY, "input": ARGUMENT}, and its output is {"output": RESULT}.

const (
	idempotencyHeader = "Idempotency-Key"
	// maxIdempotencyHeader limits the header, in bytes.
	maxIdempotencyHeader = 255
	// defaultIdempotencyTTL is short, because all keys are in the memory of every node.
	defaultIdempotencyTTL = time.Hour
	maxIdempotencyTTL     = 7 * 24 * time.Hour

	// methodKeyExpression is the expression for the sticky key of every method.
	methodKeyExpression = "input.key"
	callRoutesHint      = "use POST /api/v1/call/CLASS/KEY/METHOD with an escaped key, POST /api/v1/call/WORKFLOW, or GET /api/v1/calls/RUN"
	// maxNamesInHint limits how many methods an error lists.
	maxNamesInHint = 20
)

// callRequest is a checked request to start a run.
type callRequest struct {
	workflow  *state.Workflow
	stickyKey string // empty unless a method is called
	input     []byte
}

// callWorkflow starts a run of a workflow, with the body as its input.
func (s *server) callWorkflow(r *http.Request, tenant state.TenantID) (any, error) {
	return s.waitFor(r, tenant, func() (state.RunID, error) {
		name := r.PathValue("workflow")
		if err := input.Name("workflow", name); err != nil {
			return "", err
		}
		body, err := s.readOptionalBody(r, maxPayloadSize)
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
		class, key, method := r.PathValue("class"), r.PathValue("key"), r.PathValue("method")
		for _, err := range []error{input.Name("class", class), input.Text("key", key, definition.MaxStickyKeyBytes), input.Name("method", method)} {
			if err != nil {
				return "", err
			}
		}
		body, err := s.readOptionalBody(r, maxPayloadSize)
		if err != nil {
			return "", err
		}
		if first, _ := utf8.DecodeRune(body); unicode.IsLetter(first) && !json.Valid(body) {
			return "", input.Invalid("body", string(body), "must be JSON", `a text needs double quotes, as in curl -d '"hello"'`)
		}
		c := callRequest{stickyKey: key}
		if c.input, err = methodInput(key, body); err != nil {
			return "", err
		}
		view, found, ok, err := call.Find(r.Context(), s.calls, func(v state.View) (*state.Workflow, bool) {
			w, ok := v.Workflow(tenant, class+"."+method)
			return w, ok && isMethod(v.MustVersion(w.Latest))
		})
		if err != nil {
			return "", err
		}
		if !ok {
			return "", unknownMethodError(r.Context(), view, tenant, class, method)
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

// isMethod reports whether a version of a workflow is a method of a stateful class.
func isMethod(v *state.Version) bool {
	return v.KeyExpression == methodKeyExpression && len(v.Tasks) == 1 && strings.HasPrefix(strings.ToLower(v.Name), strings.ToLower(v.KeySpace)+".")
}

// methodInput returns the input of the run for a call of a method. An empty body means that there is no argument, so
// the method can use its default value.
func methodInput(key string, body []byte) ([]byte, error) {
	quoted, err := json.Marshal(key)
	if err != nil {
		return nil, err
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return slices.Concat([]byte(`{"key":`), quoted, []byte("}")), nil
	}
	argument, err := input.JSON("body", body)
	if err != nil {
		return nil, err
	}
	return slices.Concat([]byte(`{"key":`), quoted, []byte(`,"input":`), argument, []byte("}")), nil
}

func unknownWorkflowError(ctx context.Context, view state.View, tenant state.TenantID, name string) error {
	if err := cpubudget.Acquire(ctx); err != nil { // the search for a hint reads all workflows
		return err
	}
	var names []string
	for w := range view.Workflows(tenant) {
		if method, ok := strings.CutPrefix(strings.ToLower(w.Name), strings.ToLower(name)+"."); ok && isMethod(view.MustVersion(w.Latest)) {
			return apierror.NotFound("workflow", name, "this is a class, and not a workflow", "call a method: POST /api/v1/call/"+name+"/KEY/"+method)
		}
		names = append(names, w.Name)
	}
	return apierror.NotFound("workflow", name, "no workflow with this name is registered", hintForUnknownName(name, names))
}

func unknownMethodError(ctx context.Context, view state.View, tenant state.TenantID, class, method string) error {
	if err := cpubudget.Acquire(ctx); err != nil { // the search for a hint reads all workflows
		return err
	}
	var classes, methods []string
	for w := range view.Workflows(tenant) {
		v := view.MustVersion(w.Latest)
		if !isMethod(v) {
			continue
		}
		classes = append(classes, v.KeySpace)
		if strings.EqualFold(v.KeySpace, class) && len(methods) < maxNamesInHint {
			methods = append(methods, v.Name[min(len(v.Name), len(v.KeySpace)+1):])
		}
	}
	if len(methods) == 0 {
		return apierror.NotFound("class", class, "no class with this name is registered", hintForUnknownName(class, classes))
	}
	slices.Sort(methods)
	return apierror.NotFound("method", method, "the class has no such method", "use one of: "+strings.Join(methods, ", "))
}

func hintForUnknownName(name string, known []string) string {
	if near := input.Closest(name, known); near != "" {
		return "did you mean " + strconv.Quote(near) + "?"
	}
	return "start a worker that registers it, or check the name and its namespace"
}

// startCall starts the run of a call. If the call repeats one with the same Idempotency-Key, startCall returns the run of
// the earlier call.
func (s *server) startCall(r *http.Request, tenant state.TenantID, c callRequest) (state.RunID, error) {
	spec := &limpetv1.RunSpec{Workflow: c.workflow.Name, Input: c.input}
	q := newQuery(r)
	spec.Metadata, spec.OnLost = q.runMetadata()
	ttl := q.duration("idempotency_ttl", defaultIdempotencyTTL, time.Second, maxIdempotencyTTL)
	if q.err != nil {
		return "", q.err
	}
	var err error
	if spec.CallerKey, err = callerKey(r, c); err != nil {
		return "", err
	}
	if spec.GetCallerKey() != "" {
		spec.CallerKeyTtl = int64(ttl)
	} else if q.text("idempotency_ttl") != "" {
		return "", input.Invalid("idempotency_ttl", q.text("idempotency_ttl"), "needs the header "+idempotencyHeader, "")
	}
	// A repeated call needs no log entry, so it also succeeds while the cluster refuses new runs.
	holder, err := s.findKeyHolder(r.Context(), tenant, spec.GetCallerKey())
	if err != nil {
		return "", err
	}
	if holder != "" {
		return holder, s.checkRepeatedCall(r, tenant, holder, c.input)
	}
	if spec.RunId, err = call.NewID(); err != nil {
		return "", err
	}
	id, err := s.calls.Trigger(r.Context(), tenant, spec)
	if taken, ok := errors.AsType[*apierror.CollisionError](err); ok {
		// The run can also have met the workflow's own idempotency key, which is an error.
		holder = state.RunID(taken.Collisions[0].HolderRunID)
		if x, ok := s.Backend.View().KeyHold(tenant, spec.GetCallerKey()); ok && x.Run == holder {
			return holder, s.checkRepeatedCall(r, tenant, holder, c.input)
		}
	}
	return state.RunID(id), err
}

// callerKey returns the idempotency key for the header Idempotency-Key, or "" if the request has none. The key includes
// the workflow and the sticky key, so that two conversations can number their messages independently.
func callerKey(r *http.Request, c callRequest) (string, error) {
	values := r.Header.Values(idempotencyHeader)
	switch {
	case len(values) == 0:
		return "", nil
	case len(values) > 1:
		return "", input.Invalid(idempotencyHeader, strings.Join(values, ", "), "must be sent only once", "")
	case values[0] == "":
		return "", input.Invalid(idempotencyHeader, "", "must not be empty", "use a new UUID for each call, and the same one to repeat the call")
	}
	if err := input.Text(idempotencyHeader, values[0], maxIdempotencyHeader); err != nil {
		return "", err
	}
	scope := sha256.Sum256([]byte(c.workflow.Name + "\x00" + c.stickyKey))
	return fmt.Sprintf("call/%x/%s", scope[:12], values[0]), nil
}

// findKeyHolder returns the run that holds an idempotency key. It returns "" if this node knows of none.
func (s *server) findKeyHolder(ctx context.Context, tenant state.TenantID, key string) (state.RunID, error) {
	if _, ok := s.Backend.View().KeyHold(tenant, key); !ok {
		return "", nil
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil { // the key may have been released through another node
		return "", err
	}
	if x, ok := s.Backend.View().KeyHold(tenant, key); ok {
		return x.Run, nil
	}
	return "", nil
}

// checkRepeatedCall returns an error unless the run that holds the Idempotency-Key has the given input.
func (s *server) checkRepeatedCall(r *http.Request, tenant state.TenantID, holder state.RunID, in []byte) error {
	key := r.Header.Get(idempotencyHeader)
	_, run, err := s.calls.Run(r.Context(), tenant, "run", holder)
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeNotFound {
		return newRefusal(fsm.CodeConflict, idempotencyHeader, key, "an earlier call with this key has started run "+string(holder)+", but no node that answers has its result",
			"use a new key only if the call should run again")
	}
	if err == nil && !isSameJSON(run.Input, in) {
		return newRefusal(fsm.CodeConflict, idempotencyHeader, key, "an earlier call with this key had another body, and has started run "+string(holder),
			"use a new key for each new call")
	}
	return err
}

// isSameJSON reports whether two JSON texts differ only in white space, escapes and the order of members.
func isSameJSON(a, b []byte) bool {
	parse := func(text []byte) (value any) {
		in := json.NewDecoder(bytes.NewReader(text))
		in.UseNumber()
		_ = in.Decode(&value) // callers have checked the text
		return value
	}
	return bytes.Equal(a, b) || reflect.DeepEqual(parse(a), parse(b))
}

// runMetadata returns the metadata of a new run and its policy for lost workers, from parameters like metadata=KEY:VALUE.
func (q *query) runMetadata() ([]byte, limpetv1.OnLost) {
	entries := map[string]string{}
	for _, entry := range q.list("metadata") {
		key, value, hasColon := strings.Cut(entry, ":")
		if _, isRepeated := entries[key]; !hasColon || key == "" || isRepeated {
			q.addError(input.Invalid("metadata", entry, "must be KEY:VALUE, with each key only once", "for example metadata=user:ada"))
		}
		q.addError(input.Text("metadata", entry, maxBodySize))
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
