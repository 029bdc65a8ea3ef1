package port

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// ErrorHeader marks an error of Limpet, because a server can send the same statuses. Its value is a [metrics.PortOutcome] in upper
// case. Servers can't set it.
const ErrorHeader = "Limpet-Error"

// MarkRefused marks the answer to a request that was refused before [Gateway.Forward].
func MarkRefused(h http.Header) { h.Set(ErrorHeader, strings.ToUpper(metrics.PortRefused.String())) }

// failure is an error for a caller.
type failure struct {
	status  int
	outcome metrics.PortOutcome
	// text is for all callers. detail can name workers and quote the server's output, so callers with a ticket don't get it.
	text, detail string
	retryAfter   time.Duration
}

// Error implements the error interface.
func (f *failure) Error() string {
	if f.detail == "" {
		return f.text
	}
	return f.text + ": " + f.detail
}

// retryAfterWait is the time after which a caller that has waited in vain should return. The load goes on meanwhile.
const retryAfterWait = 5 * time.Second

// After these errors, the server has not seen the request.
var (
	errStopping = unavailableError("this node is shutting down; use another node")
	errNoLeader = unavailableError("this node can't reach a leader, so it doesn't know the key's instance; try again, or use another node")
)

// After these errors, the server may have acted on the request.
var (
	errInstanceGone = cutError("the key's instance has ended before it has answered")
	errKeyLeaves    = cutError("the key leaves its worker, and its server has not answered within the port's grace, or within half of the drain's remaining time")
	errCutOff       = cutError(fmt.Sprintf("this node has had no leader for %v, so it has closed its connections; use another node", MaxStaleness))
	errNodeStopped  = cutError("this node has shut down before the server has answered")
	errCallerLeft   = &failure{status: http.StatusServiceUnavailable, outcome: metrics.PortCancelled, text: "the request was cancelled, or its ticket has ended"}
	errBadBody      = &failure{status: http.StatusBadRequest, outcome: metrics.PortCancelled, text: "the body of the request is incomplete or malformed"}
)

func unavailableError(text string) error {
	return &failure{status: http.StatusServiceUnavailable, outcome: metrics.PortUnavailable, text: text}
}

func cutError(text string) error {
	return &failure{status: http.StatusBadGateway, outcome: metrics.PortCut, text: text}
}

// isCut reports whether the node has ended a connection on purpose.
func isCut(err error) bool {
	f, ok := errors.AsType[*failure](err)
	return ok && (f.outcome == metrics.PortCut || f.outcome == metrics.PortRefused)
}

func invalidCallerError(err error) error {
	return &failure{status: http.StatusUnauthorized, outcome: metrics.PortRefused, text: "the token or ticket is no longer valid", detail: err.Error()}
}

func timeoutError(reason string) error {
	return &failure{
		status: http.StatusServiceUnavailable, outcome: metrics.PortUnavailable, retryAfter: retryAfterWait,
		text: fmt.Sprintf("the key's instance was not ready within %d seconds", MaxWait/time.Second), detail: reason,
	}
}

func stillStartingError(detail string) error {
	return &failure{
		status: http.StatusServiceUnavailable, outcome: metrics.PortUnavailable, retryAfter: retryAfterWait,
		text: "the port's server doesn't listen yet", detail: input.Clean(detail),
	}
}

func loadError(run state.RunID, message string) error {
	return &failure{status: http.StatusBadGateway, outcome: metrics.PortLoadFailed, text: "the key's instance could not be loaded (run " + string(run) + ")", detail: message}
}

// futileLoadsError is for a key that admits no requests after its loads. problems names the servers that have ended, if there are any.
func futileLoadsError(problems string) error {
	detail := fmt.Sprintf("%d loads have completed, but the worker has no instance with ports", maxFutileLoads) + cmp.Or(problems, "; see the worker's log")
	return &failure{status: http.StatusBadGateway, outcome: metrics.PortLoadFailed, text: "the key's instance could not be loaded", detail: detail}
}

func serverError(detail string) error {
	return &failure{status: http.StatusBadGateway, outcome: metrics.PortServerFailed, text: "the port's server has failed", detail: input.Clean(detail)}
}

func unknownPortError(name string, ports []*limpetv1.PortStatus) error {
	names := make([]string, len(ports))
	for i, p := range ports {
		names[i] = p.GetName()
	}
	return &failure{
		status: http.StatusNotFound, outcome: metrics.PortNotFound,
		text: fmt.Sprintf("the class has no port %q", input.Shorten(name)), detail: input.Shorten("use one of: "+strings.Join(names, ", ")) + "; write a slash in a key as %2F",
	}
}

func tooManyError(holder string, limit int) error {
	return &failure{
		status: http.StatusTooManyRequests, outcome: metrics.PortTooMany,
		text: fmt.Sprintf("%s already has %d open requests and WebSockets at this node; close some of them", holder, limit),
	}
}

func nodeFullError(limit int) error {
	return &failure{
		status: http.StatusServiceUnavailable, outcome: metrics.PortTooMany,
		text: "this node has too many connections to ports", detail: fmt.Sprintf("the limit is %d; use another node", limit),
	}
}

// failureOf converts an error of any package.
func failureOf(err error) *failure {
	if f, ok := errors.AsType[*failure](err); ok {
		return f
	}
	f := &failure{status: apierror.HTTPStatus(err), detail: input.ShortenError(err.Error()), retryAfter: apierror.RetryAfter(err)}
	switch f.status {
	case http.StatusNotFound:
		f.outcome, f.text = metrics.PortNotFound, "the class is unknown, or has no ports"
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		f.status, f.outcome, f.text = http.StatusServiceUnavailable, metrics.PortUnavailable, "the cluster can't load the key now"
	default:
		f.outcome, f.text = metrics.PortRefused, "the cluster has refused the request"
	}
	return f
}

// sendError sends an error in the form of the HTTP API.
func (g *Gateway) sendError(w http.ResponseWriter, r *http.Request, to *Request, err error) {
	f := failureOf(err)
	g.metrics.CountRequest(f.outcome)
	g.cfg.Logger.Debug("request for a port", "class", to.Key.Space(), "port", to.Port, "status", f.status, "error", f.text)
	var item struct {
		Description string `json:"description"`
		Reason      string `json:"reason"`
	}
	item.Description, item.Reason = f.Error(), strings.ToUpper(f.outcome.String())
	if to.IsPublic {
		item.Description = f.text
	}
	h := w.Header()
	h.Set(ErrorHeader, item.Reason)
	h.Set("Content-Type", "application/json")
	if IsForPerson(r) {
		h.Set("Content-Type", "text/plain; charset=utf-8")
	}
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	if f.status == http.StatusServiceUnavailable || f.status == http.StatusTooManyRequests {
		h.Set("Retry-After", strconv.Itoa(int((cmp.Or(f.retryAfter, time.Second)+time.Second-1)/time.Second)))
	}
	if r.ContentLength != 0 {
		closeAfterAnswer(w, r)
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(lastReadTimeout))
	}
	if w.WriteHeader(f.status); IsForPerson(r) {
		_, _ = io.WriteString(w, TextForPerson(item.Description)) //nolint:gosec // its type is text/plain, with nosniff
		return
	}
	// The clients of models' APIs, such as OpenAI's, show an error's text only if it is in error.message.
	forModelClients := map[string]string{"message": item.Description, "code": item.Reason}
	_ = json.NewEncoder(w).Encode(map[string]any{"errors": []any{item}, "error": forModelClients}) //nolint:errchkjson // the caller may have left
}

// IsForPerson reports whether a browser will show the answer to r as a page. An error must then be text, and not JSON.
func IsForPerson(r *http.Request) bool { return r.Header.Get("Sec-Fetch-Mode") == "navigate" }

// TextForPerson returns the whole body of such an error.
func TextForPerson(description string) string {
	return "This page can't be shown: " + description + ".\n"
}

// lastReadTimeout limits the time for which net/http reads the rest of a body that nobody needs.
const lastReadTimeout = time.Second

// closeAfterAnswer keeps the unread rest of a body from being taken for the caller's next request.
func closeAfterAnswer(w http.ResponseWriter, r *http.Request) {
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
	}
}
