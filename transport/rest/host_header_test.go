package rest_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/rest"
)

func TestUnknownHostIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for _, hosts := range [][]string{nil, {"limpet.example.com"}} {
			b.handler = rest.New(rest.Config{Backend: b.node, Verifier: b.node.Verifier, Metrics: b.node.Metrics, Hosts: hosts})
			for host, own := range map[string]bool{
				"limpet.example.com": true, "Limpet.Example.com.:8888": true, "10.0.0.1:8888": true, "[::1]:8888": true, "[::1]": true, "localhost:8888": true,
				"rebound.attacker.net:8888": false, "10.0.0.1.attacker.net": false, "": false,
			} {
				r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/status.json", http.NoBody)
				r.Host = host
				w := httptest.NewRecorder()
				b.handler.ServeHTTP(w, r)
				if own || hosts == nil {
					if w.Code != http.StatusOK {
						t.Errorf("http-hosts %q: the host %q gets %d %s, want 200", hosts, host, w.Code, w.Body)
					}
					continue
				}
				wantError(t, w, withStatus(http.StatusMisdirectedRequest).naming("http-hosts"))
			}
		}
	})
}
