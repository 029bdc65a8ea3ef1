package rest

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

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
		"body", "path", "query", "run", "wait", "after", "text", "Accept", idempotencyHeader, lastEventHeader, // parts of the request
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
