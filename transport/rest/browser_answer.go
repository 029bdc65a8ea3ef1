package rest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

// forBrowser returns the answer about the call of a method for a browser. Only an error with a code of the class keeps its message.
func (a callAnswer) forBrowser(view state.View, run *state.Run) callAnswer {
	out := callAnswer{Run: a.Run, Status: a.Status, Output: a.Output, Code: a.Code, Error: a.Error, URL: a.URL}
	if strings.HasPrefix(a.Code, taskerror.OwnPrefix) { // each error has a code
		out.Error = "the call has ended with " + a.Code + "; the details are in run " + a.Run
	}
	switch t, ok := view.TaskRun(run.Tasks[0]); {
	case !ok:
	case run.Status == state.Completed:
		out.Base64 = base64Paths(t.Output)
	case !run.Status.Final():
		out.WaitsForWorker = waitsForWorker(view, run.Sticky.ID, t)
	}
	return out
}

// base64Paths returns the paths of the strings in a method's result that are Go's bytes, or nil. Browsers get no other hints.
func base64Paths(output []byte) json.RawMessage {
	if !bytes.Contains(output, []byte(`"base64"`)) {
		return nil
	}
	var envelope struct {
		Hints struct {
			Base64 json.RawMessage `json:"base64"`
		} `json:"hints"`
	}
	_ = json.Unmarshal(output, &envelope) // an output of another form has no hints
	return envelope.Hints.Base64
}

// waitsForWorker reports whether the key of an unfinished call lacks a connected worker for it. It is false for a call that
// waits for its turn. Browsers don't get the reason, which can name workers and count other keys.
func waitsForWorker(view state.View, key state.KeyID, t *state.TaskRun) bool {
	workerID := t.Worker
	if !t.Status.Held() {
		binding, isBound := view.Binding(key)
		if !isBound {
			return !t.Paused
		}
		workerID = binding.Worker
	}
	w, ok := view.Worker(workerID)
	switch {
	case !ok || w.Lease.State != state.LeaseLive:
		return true
	case t.Status.Held():
		return false
	}
	return w.Mode == state.ModePaused || !w.HasAction(view.Task(t).Action)
}

// Errors quote exceptions, and name workers, nodes, limits and other methods. A browser gets only the texts that this file
// knows to be harmless.

// publicError returns the error that a browser may see instead of err.
func publicError(ctx context.Context, err error) error {
	if errors.Is(context.Cause(ctx), auth.ErrTicketExpired) {
		return auth.ErrTicketExpired
	}
	if own, ok := errors.AsType[*httpError](err); ok {
		if own.status == http.StatusRequestEntityTooLarge {
			return &httpError{own.status, own.text + ", which is the ticket's max_argument_bytes"}
		}
		return own
	}
	status := statusOf(err)
	if status == http.StatusUnauthorized {
		if refused, ok := errors.AsType[*auth.Error](err); ok {
			return auth.InvalidTicketError(refused.Flaw)
		}
	}
	no, isRefusal := apierror.RefusalOf(err)
	publicFields := []string{
		"body", "path", "query", "run", "wait", "attempt", "after", "text", "Accept", idempotencyHeader, lastEventHeader, // parts of the request
		"requests", "calls", "watchers", // limits of the port
	}
	if isRefusal && slices.Contains(publicFields, no.Field) {
		return err
	}
	text := "the cluster has refused the request"
	switch {
	case status == http.StatusNotFound && isRefusal && no.Field == "class":
		text = "no worker has registered the ticket's class as a stored class, and only these have events"
	case status == http.StatusNotFound && isRefusal && no.Field == "id":
		text = "the nodes that answer have no such run"
	case status == http.StatusNotFound:
		text = "no worker has registered this method of the ticket's class"
	case status == http.StatusTooManyRequests:
		text = "the cluster is too busy; try again later"
	case status == http.StatusServiceUnavailable:
		text = "the cluster is unavailable; try again with the same " + idempotencyHeader + ", because a call may have started"
	}
	if isRefusal {
		text += " (" + no.Reason() + ")"
	}
	return &httpError{status, text}
}
