package rest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/port"
)

// httpError is an error with an HTTP status.
type httpError struct {
	status int
	text   string
}

// Error implements the error interface.
func (p *httpError) Error() string { return p.text }

func statusOf(err error) int {
	if p, ok := errors.AsType[*httpError](err); ok {
		return p.status
	}
	return apierror.HTTPStatus(err)
}

// errorAnswer is the JSON form of errors that SDKs expect.
type errorAnswer struct {
	Errors []errorItem `json:"errors"`
}

// errorItem describes one error: a sentence for people and, if the error is a refusal, its parts for programs.
type errorItem struct {
	Description string `json:"description"`
	Reason      string `json:"reason,omitempty"`
	Field       string `json:"field,omitempty"`
	Got         string `json:"got,omitempty"`
	Want        string `json:"want,omitempty"`
	Hint        string `json:"hint,omitempty"`
}

// errorForCaller returns err, or at the port for browsers the part of it that strangers may see.
func (s *server) errorForCaller(ctx context.Context, err error) error {
	if s.isForBrowsers {
		return publicError(ctx, err)
	}
	return err
}

// pathForLog returns only the route for a browser, because a mistake in a URL can put the ticket into the path.
func (s *server) pathForLog(r *http.Request) string {
	if s.isForBrowsers {
		return r.Pattern
	}
	return r.URL.Path
}

// sendError counts and logs an error, and sends it to the client.
func (s *server) sendError(w http.ResponseWriter, r *http.Request, err error) {
	if refusal, ok := apierror.RefusalOf(err); ok {
		s.Metrics.Refused(refusal.Code)
	}
	shown := s.errorForCaller(r.Context(), err)
	item := errorItem{Description: input.ShortenError(shown.Error())}
	if refusal, ok := apierror.RefusalOf(shown); ok {
		item.Reason, item.Field, item.Got = refusal.Reason(), input.Shorten(refusal.Field), input.Shorten(refusal.Got)
		want, hint := refusal.Sentence()
		item.Want, item.Hint = input.ShortenError(want), input.ShortenError(hint)
	}
	status := statusOf(shown)
	s.Logger.Debug("request", "method", r.Method, "path", s.pathForLog(r), "status", status, "error", apierror.ErrorForLog(err))
	switch status {
	case http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", "Bearer")
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		w.Header().Set("Retry-After", retryAfter(err))
	case http.StatusRequestEntityTooLarge:
		s.refuseBody(w, r, errorAnswer{[]errorItem{item}})
		return
	}
	if w.Header().Get(port.ErrorHeader) != "" && port.IsForPerson(r) {
		s.writeText(w, status, port.TextForPerson(item.Description))
		return
	}
	s.writeJSON(w, status, errorAnswer{[]errorItem{item}})
}

// refuseBody sends a complete answer with status 413, without waiting for the rest of the request's body.
func (s *server) refuseBody(w http.ResponseWriter, r *http.Request, answer errorAnswer) {
	body, _ := json.Marshal(answer) //nolint:errchkjson // it has only strings
	body = append(body, '\n')
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.Header().Set("Connection", "close") // otherwise net/http would wait for the body before it answers
	w.WriteHeader(http.StatusRequestEntityTooLarge)
	_, _ = w.Write(body)
	_ = http.NewResponseController(w).Flush()
	if !s.isForBrowsers {
		// Many clients send the whole body before they read the answer. limitRequests limits its size.
		_, _ = io.Copy(io.Discard, r.Body)
	}
}

// retryAfter returns the value of the Retry-After header, in seconds. It rounds up, so that clients do not retry too
// early.
func retryAfter(err error) string {
	seconds := (apierror.RetryAfter(err) + time.Second - 1) / time.Second
	return strconv.FormatInt(max(1, int64(seconds)), 10)
}

func (s *server) writeJSON(w http.ResponseWriter, status int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		s.Logger.Error("failed to encode response", "type", fmt.Sprintf("%T", v), "error", err)
		http.Error(w, `{"errors":[{"description":"internal error; see the log of this node"}]}`, http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	// A write error means that the client has disconnected.
	_, _ = w.Write(append(body, '\n'))
}

func (s *server) writeText(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, text)
}

func writeBinary(w http.ResponseWriter, parts [][]byte) {
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.Itoa(size))
	for _, p := range parts {
		if _, err := w.Write(p); err != nil {
			return
		}
	}
}

// newRefusal returns an error for a request that has the right form, but can't be served. It cuts got to 200 bytes, and
// replaces invalid UTF-8 in it.
func newRefusal(code fsm.Code, field, got, want, hint string) error {
	const limit = 200
	return &fsm.Refusal{Code: code, Field: field, Got: input.Clean(input.Cut(got, limit)), Want: want, Hint: hint}
}

// maxAnswerSize limits the payloads in one answer, in bytes. An answer is built in memory as a whole, and contains some
// payloads several times.
const maxAnswerSize = 64 << 20

// approximateRowSize is the approximate size of a row without payloads.
const approximateRowSize = 1 << 10

// size estimates the size of a row in an answer, in bytes. If the row is a run with several tasks, the answer contains
// an additional row for each task.
func (at row) size(view state.View, payloads bool) int {
	rows := 1
	if at.task == nil && len(at.run.Tasks) > 1 {
		rows += len(at.run.Tasks)
	}
	n := rows * (approximateRowSize + len(at.run.Metadata))
	if !payloads {
		return n
	}
	n += len(at.run.Input)
	if at.task != nil {
		return n + len(at.task.Output) + len(call.ErrorText(at.task))
	}
	for _, id := range at.run.Tasks {
		if t, ok := view.TaskRun(id); ok {
			n += len(t.Output) + len(call.ErrorText(t))
		}
	}
	return n
}

// checkAnswerSize returns an error if an answer would be too large. The hint tells the caller how to get a smaller one.
func checkAnswerSize(size int, hint string) error {
	if size > maxAnswerSize {
		return input.Invalid("answer", strconv.Itoa(size)+" bytes", "exceeds the limit of "+strconv.Itoa(maxAnswerSize)+" bytes", hint)
	}
	return nil
}
