package rest

import (
	"net/http"
	"net/url"
	"path"
	"strings"

	"github.com/limpet-dev/limpet/internal/input"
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
