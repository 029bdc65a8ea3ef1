package rest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
)

const apiPrefix = "/api/v1/"

// keepPath makes sure that a request to the API reaches the route that its path names, or none. Paths contain users'
// text, such as keys. [http.ServeMux] would redirect a path with the segments "", "." or ".." to a shorter one, and
// clients would send their token and body there.
func (s *server) keepPath(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		escaped := input.EscapedPath(r.URL)
		if cleaned := path.Clean(escaped); cleaned != escaped {
			// A base URL with a final slash leads to an empty segment. No user's text comes before the name of the route.
			joined := joinPrefixSlashes(escaped)
			switch {
			case !strings.HasPrefix(joined, apiPrefix) && !strings.HasPrefix(cleaned, apiPrefix):
			case strings.TrimSuffix(joined, "/") != cleaned:
				hint := "escape each name and key as a part of a URL, such as a%2Fb for a/b"
				if strings.HasPrefix(joined, statePath) {
					hint = stateRoutesHint
				}
				s.sendError(w, r, input.Invalid("path", escaped, `must not have an empty segment, "." or ".."`, hint))
				return
			default:
				escaped = joined
				r.URL.Path, _ = url.PathUnescape(joined) // the server has already checked the escapes
			}
		}
		r.URL.RawPath = escaped
		next.ServeHTTP(w, r)
	})
}

// joinPrefixSlashes removes the empty segments of a path that come before its third name, such as "call" in /api/v1/call.
func joinPrefixSlashes(escaped string) string {
	segments := strings.Split(escaped, "/")
	kept := segments[:0]
	for i, segment := range segments {
		if segment != "" || i == 0 || len(kept) > strings.Count(apiPrefix, "/") {
			kept = append(kept, segment)
		}
	}
	return strings.Join(kept, "/")
}

// checkHost rejects requests whose Host header is not in the Hosts setting, if there is one. This prevents DNS
// rebinding: a foreign web page makes its own name resolve to this node, and reads the paths that need no token through
// the browser of somebody inside the network. The attack does not work with IP addresses or localhost, so they are
// always accepted.
//
// It also rejects the hosts and the origins of ports. So even a proxy that sends these hosts to the wrong port gives their pages
// neither the API nor the dashboard.
func (s *server) checkHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch domain := s.Tickets.PortDomain; {
		case domain.CanBePort(r.Host):
			s.sendError(w, r, &httpError{http.StatusMisdirectedRequest, "only the port for browsers serves the hosts under port-domain; send them to the address in the setting browser"})
			return
		case domain.CanBePort(r.Header.Get("Origin")):
			s.sendError(w, r, errPortOrigin)
			return
		case len(s.Hosts) == 0:
			next.ServeHTTP(w, r)
			return
		}
		host := r.Host
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
		host = strings.TrimSuffix(strings.ToLower(host), ".")
		_, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err != nil && host != "localhost" && !slices.ContainsFunc(s.Hosts, func(h string) bool { return strings.EqualFold(h, host) }) {
			s.sendError(w, r, &httpError{http.StatusMisdirectedRequest, "this node does not accept the host name in the Host header; add the name to the setting http-hosts, or use the node's IP address"})
			return
		}
		next.ServeHTTP(w, r)
	})
}

// envelopeSize is the room for the JSON or the form around a payload, in bytes.
const envelopeSize = 1 << 16

// maxPayloadSize limits the body of a request with the input of a run or an event, in bytes. It allows the same input as gRPC.
func (s *server) maxPayloadSize() int64 { return int64(s.MaxMessage) + envelopeSize }

// MaxBodySize returns the limit for the body of other requests, in bytes: a quarter of maxMessage, but less than 1 MiB only
// if maxMessage is less.
func MaxBodySize(maxMessage int) int64 { return int64(max(maxMessage/4, min(maxMessage, 1<<20))) }

func (s *server) maxBodySize() int64 { return MaxBodySize(s.MaxMessage) }

// checkInput checks the input of a run in a JSON body, and returns it.
func (s *server) checkInput(text []byte) ([]byte, error) {
	if err := input.MessageSize("input", len(text), s.MaxMessage); err != nil {
		return nil, err
	}
	return input.Payload("input", text)
}

// decodeStrict decodes the JSON object in a request's body and rejects unknown members. If a misspelt condition were
// ignored, a filter would match far more than the caller meant.
func (s *server) decodeStrict(r *http.Request, into any) error {
	body, err := s.readBody(r, s.maxBodySize())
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
	body, err := s.readOptionalBody(r, limit)
	if err == nil && len(bytes.TrimSpace(body)) == 0 {
		return nil, input.Invalid("body", "", "must be a JSON object, but is empty", "")
	}
	return body, err
}

// readOptionalBody is like readBody, but accepts an empty body.
func (s *server) readOptionalBody(r *http.Request, limit int64) ([]byte, error) {
	if r.ContentLength > limit {
		return nil, s.bodyError(&http.MaxBytesError{Limit: limit}, limit)
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, r.Body, limit))
	if err != nil {
		return nil, s.bodyError(err, limit)
	}
	if len(body) >= cpubudget.LargePayload || auth.CostOf(r.Pattern) == auth.Expensive {
		if err := cpubudget.Acquire(r.Context()); err != nil {
			return nil, err
		}
	}
	if len(body) > 1 && (body[0] >= utf8.RuneSelf || body[0] == 0 || body[1] == 0) { // probably UTF-16 or a byte order mark, from a file that was saved on Windows
		body = textfile.Convert(body)
	}
	return body, nil
}

// bodyError returns the error for the client after reading a body of up to limit bytes has failed with err.
func (s *server) bodyError(err error, limit int64) error {
	if reached, ok := errors.AsType[*http.MaxBytesError](err); ok {
		s.Metrics.Oversized.Inc()
		if reached.Limit == int64(s.MaxMessage) && !s.isForBrowsers {
			return &httpError{http.StatusRequestEntityTooLarge, bodyTooLargeError(limit).Error() + " (the nodes' setting max-message)"}
		}
		return bodyTooLargeError(min(limit, reached.Limit))
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return errBodyTooSlow
	}
	if network, ok := errors.AsType[*net.OpError](err); ok {
		err = network.Err // without the addresses
	}
	return &httpError{http.StatusBadRequest, fmt.Sprintf("could not read the request body: %v", err)}
}

func bodyTooLargeError(limit int64) error {
	return &httpError{http.StatusRequestEntityTooLarge, fmt.Sprintf("the request body exceeds the limit of %d bytes", limit)}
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
