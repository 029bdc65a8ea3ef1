package rest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/textfile"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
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

// sendError counts and logs an error, and sends it to the client.
func (s *server) sendError(w http.ResponseWriter, r *http.Request, err error) {
	item := errorItem{Description: input.ShortenError(err.Error())}
	if refusal, ok := apierror.RefusalOf(err); ok {
		s.Metrics.Refused(refusal.Code)
		item.Reason, item.Field, item.Got = refusal.Reason(), input.Shorten(refusal.Field), input.Shorten(refusal.Got)
		want, hint := refusal.Sentence()
		item.Want, item.Hint = input.ShortenError(want), input.ShortenError(hint)
	}
	status := statusOf(err)
	s.Logger.Debug("request", "method", r.Method, "path", r.URL.Path, "status", status, "error", apierror.ErrorForLog(err))
	switch status {
	case http.StatusUnauthorized:
		w.Header().Set("WWW-Authenticate", "Bearer")
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		w.Header().Set("Retry-After", retryAfter(err))
	}
	s.writeJSON(w, status, errorAnswer{[]errorItem{item}})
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

// decodeStrict decodes the JSON object in a request's body and rejects unknown members. If a misspelt condition were
// ignored, a filter would match far more than the caller meant.
func (s *server) decodeStrict(r *http.Request, into any) error {
	body, err := s.readBody(r, maxBodySize)
	if err != nil {
		return err
	}
	if err := decode(body, into); err != nil {
		return err
	}
	if name, found := findUnknownMember(body, into); found {
		return unknownMemberError(name)
	}
	return nil
}

func unknownMemberError(name string) error {
	return input.Invalid("body", name, "unknown field", "check the spelling; api/openapi.yaml lists the fields of this request")
}

// findUnknownMember returns the name of a member in a valid JSON object for which the struct into has no field. It also
// searches the objects within the object.
func findUnknownMember(body []byte, into any) (name string, found bool) {
	known := json.NewDecoder(bytes.NewReader(body))
	known.DisallowUnknownFields()
	err := known.Decode(into)
	if err == nil {
		return "", false
	}
	name = strings.TrimPrefix(err.Error(), "json: unknown field ")
	if plain, err := strconv.Unquote(name); err == nil {
		name = plain
	}
	return name, true
}

// decodeUpTo decodes a JSON object from a body of up to limit bytes. It only warns about unknown members, because
// newer SDKs may send more, and earlier releases accepted them.
func (s *server) decodeUpTo(r *http.Request, limit int64, into any) error {
	body, err := s.readBody(r, limit)
	if err != nil {
		return err
	}
	if decodesExactly(body, into) {
		return checkUTF8(body)
	}
	if err := decode(body, into); err != nil {
		return err
	}
	s.warnOfUnknownMembers(r, body, into)
	return nil
}

func (s *server) readBody(r *http.Request, limit int64) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, limit))
	if err != nil {
		if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
			s.Metrics.Oversized.Inc()
			return nil, &httpError{http.StatusRequestEntityTooLarge, fmt.Sprintf("the request body exceeds the limit of %d bytes", limit)}
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, errBodyTooSlow
		}
		return nil, &httpError{http.StatusBadRequest, fmt.Sprintf("could not read the request body: %v", err)}
	}
	if len(body) >= cpubudget.LargePayload || auth.CostOf(r.Pattern) == auth.Expensive {
		if err := cpubudget.Acquire(r.Context()); err != nil {
			return nil, err
		}
	}
	if len(body) > 1 && (body[0] >= utf8.RuneSelf || body[0] == 0 || body[1] == 0) { // probably UTF-16 or a byte order mark, from a file that was saved on Windows
		body = textfile.Convert(body)
	}
	if len(strings.TrimSpace(string(body))) == 0 {
		return nil, input.Invalid("body", "", "must be a JSON object, but is empty", "")
	}
	return body, nil
}

func decode(body []byte, into any) error {
	err := json.Unmarshal(body, into)
	if err == nil {
		return checkUTF8(body)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return input.Invalid(validMemberNameOr("body", wrong.Field), wrong.Value, "must be of JSON type "+jsonType(wrong.Type.Kind().String()), "")
	}
	if wrong, ok := errors.AsType[*json.SyntaxError](err); ok {
		return input.Invalid("body", string(body), fmt.Sprintf("must be valid JSON: %v at byte %d", wrong, wrong.Offset), "")
	}
	return input.Invalid("body", string(body), "must be valid JSON: "+err.Error(), "")
}

// checkUTF8 returns an error that names the member if a JSON object is not valid UTF-8. Workers receive the text over
// gRPC, which accepts only UTF-8.
func checkUTF8(body []byte) error {
	if utf8.Valid(body) {
		return nil
	}
	var members map[string]json.RawMessage
	_ = json.Unmarshal(body, &members) // decode has already parsed it
	for _, name := range slices.Sorted(maps.Keys(members)) {
		if _, err := input.JSON(validMemberNameOr("body", name), members[name]); err != nil {
			return err
		}
	}
	_, err := input.JSON("body", body)
	return err
}

// memberNamePattern matches texts that look like the name of a JSON member.
var memberNamePattern = regexp.MustCompile(`^[A-Za-z_][\w.-]*$`)

// validMemberNameOr returns name if it looks like the name of a member, and other if not. Names come from the caller: they
// may be empty, or read like a part of the error message.
func validMemberNameOr(other, name string) string {
	if memberNamePattern.MatchString(name) {
		return name
	}
	return other
}

// jsonType returns the JSON name of a Go kind.
func jsonType(kind string) string {
	switch kind {
	case "bool":
		return "boolean"
	case "slice":
		return "array"
	case "struct", "map":
		return "object"
	default:
		return kind
	}
}

// newRefusal returns an error for a request that has the right form, but can't be served. It cuts got to 200 bytes, and
// replaces invalid UTF-8 in it.
func newRefusal(code fsm.Code, field, got, want, hint string) error {
	const limit = 200
	return &fsm.Refusal{Code: code, Field: field, Got: input.Clean(input.Cut(got, limit)), Want: want, Hint: hint}
}
