package agent

import (
	"crypto/subtle"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

const wrongTokenText = "this port of an agent accepts only the token that the agent gave to its program, in HATCHET_CLIENT_TOKEN"

// hasToken reports whether a call contains the token of the program. Other users of this machine can connect to the
// agent too. Without this check, the cluster would take their calls for calls of the worker.
func hasToken(token string, authorization []string) bool {
	if len(authorization) == 0 {
		return false
	}
	scheme, shown, _ := strings.Cut(strings.TrimSpace(authorization[0]), " ")
	return strings.EqualFold(scheme, "bearer") && subtle.ConstantTimeCompare([]byte(strings.TrimSpace(shown)), []byte(token)) == 1
}

// checkToken rejects calls without the program's token before it reads any message.
func (p *proxy) checkToken(srv any, stream grpc.ServerStream) error {
	conn := netlimit.ConnOfCall(stream.Context())
	if !hasToken(p.token, metadata.ValueFromIncomingContext(stream.Context(), "authorization")) {
		conn.CountRefusal()
		return status.Error(codes.Unauthenticated, wrongTokenText)
	}
	conn.MarkAuthenticated()
	return p.handle(srv, stream)
}

// requireToken rejects HTTP requests without the program's token.
func requireToken(token string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn := netlimit.FromContext(r.Context())
		if !hasToken(token, r.Header.Values("Authorization")) {
			conn.CountRefusal()
			http.Error(w, `{"errors":[{"description":"`+wrongTokenText+`"}]}`, http.StatusUnauthorized)
			return
		}
		conn.MarkAuthenticated()
		next.ServeHTTP(w, r)
	})
}
