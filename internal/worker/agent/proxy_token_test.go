package agent

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// All users of a machine can connect to the proxy, so it must reject calls without the program's token. Otherwise,
// another user could register a worker that gets the identity of the program's worker, or send calls in the name of the
// worker.
func TestProxyNeedsTokenOfProgram(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		for _, token := range []string{"", "T", "t2"} {
			stranger := compat.NewDispatcherClient(b.dialProxy(t, token))
			if _, err := stranger.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: "w"}); status.Code(err) != codes.Unauthenticated {
				t.Errorf("Register with the token %q: got %v, want Unauthenticated", token, err)
			}
			s, err := stranger.ListenV2(t.Context(), &compat.WorkerListenRequest{WorkerId: "w"})
			if err == nil {
				_, err = s.Recv()
			}
			if status.Code(err) != codes.Unauthenticated {
				t.Errorf("ListenV2 with the token %q: got %v, want Unauthenticated", token, err)
			}
		}
		b.registerWorker(t)
		r := b.nodes[0].Next(t, "Register").Request.(*compat.WorkerRegisterRequest) //nolint:forcetypeassert // requests of Register have this type
		if got := r.GetLabels()[limpetv1.LabelIdentity].GetStrValue(); got != "gpu-1/w" {
			t.Errorf("the worker has the identity %q, want gpu-1/w", got)
		}
	})
}

func TestHTTPProxyNeedsTokenOfProgram(t *testing.T) {
	h := requireToken("t", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	for header, want := range map[string]int{"": http.StatusUnauthorized, "Bearer x": http.StatusUnauthorized, "t": http.StatusUnauthorized, "Bearer t": http.StatusNoContent} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/api/v1/x", http.NoBody)
		if header != "" {
			r.Header.Set("Authorization", header)
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("authorization %q: %d, want %d", header, w.Code, want)
		}
	}
}
