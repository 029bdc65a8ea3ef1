package rest_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestHealthChecks(t *testing.T) {
	up := func() (bool, string) { return true, "" }
	down := func() (bool, string) { return false, "no leader for 3s" }
	mute := func() (bool, string) { return false, "" }
	for _, c := range []struct {
		name   string
		node   int
		ready  func() (bool, string)
		path   string
		status int
		want   string
	}{
		{"live", 0, down, "/livez", 200, "ok"},
		{"live, the other name", 0, down, "/api/live", 200, "ok"},
		{"ready", 1, up, "/readyz", 200, "ok"},
		{"ready without a check", 0, nil, "/readyz", 200, "ok"},
		{"ready, the other name", 1, up, "/api/ready", 200, "ok"},
		{"not ready", 0, down, "/readyz", 503, "not ready: no leader for 3s"},
		{"not ready, the other name", 0, down, "/api/ready", 503, "no leader for 3s"},
		{"not ready for no reason", 0, mute, "/readyz", 503, "not ready: "},
		{"verbose", 0, up, "/readyz?verbose", 200, "[+] ready ok\nnode n1\nversion v1.2.3\nseq 1\nok\n"},
		{"verbose and not ready", 0, down, "/readyz?verbose", 503, "[-] ready: no leader for 3s"},
		{"leader", 0, up, "/readyz?leader", 200, "ok"},
		{"leader and not ready", 0, down, "/readyz?leader", 503, "no leader for 3s"},
		{"follower", 1, up, "/readyz?leader", 503, "n1"},
		{"follower, verbose", 1, up, "/readyz?leader&verbose", 503, "[+] ready ok\n[-] leader: "},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestClusterAt(t, c.node, c.ready)
				b.token = ""
				w := b.do(http.MethodGet, c.path, "")
				if w.Code != c.status || !strings.Contains(w.Body.String(), c.want) {
					t.Errorf("got %d %q, want %d %q", w.Code, w.Body, c.status, c.want)
				}
			})
		})
	}
}

func TestTokenAndTenantAreChecked(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		own := "/api/v1/tenants/" + string(b.cluster.Tenant)
		other := uuid.NewString()

		w := b.do(http.MethodGet, "/api/v1/tenants/"+other, "")
		wantError(t, w, withStatus(http.StatusForbidden).naming(other, string(b.cluster.Tenant)))
		wantError(t, b.do(http.MethodGet, "/api/v1/tenants/"+other+"/worker", ""), withStatus(http.StatusForbidden).naming(other))
		wantError(t, b.do(http.MethodPost, "/api/v1/stable/tenants/"+other+"/tasks/cancel", "{}"), withStatus(http.StatusForbidden).naming(other))
		if w := b.do(http.MethodGet, "/api/v1/tenants/"+strings.ToUpper(string(b.cluster.Tenant)), ""); w.Code != http.StatusOK {
			t.Errorf("the token's own tenant gets %d %s, want 200", w.Code, w.Body)
		}

		for _, token := range []string{"", "a.b"} {
			b.token = token
			for _, path := range []string{own, own + "/worker", "/api/v1/cluster", "/api/v1/workers/" + other} {
				w := b.do(http.MethodGet, path, "")
				wantError(t, w, withStatus(http.StatusUnauthorized))
				if w.Header().Get("WWW-Authenticate") == "" {
					t.Errorf("%s: the answer has no WWW-Authenticate header", path)
				}
			}
		}
	})
}

func TestNodeWithoutClusterReturnsUnavailable(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		empty := fsm.NewMachine().View()
		b.handler = rest.New(rest.Config{
			Backend: b.node, Metrics: b.node.Metrics,
			Verifier: auth.NewVerifier(func() state.View { return empty }, b.cluster.Wall),
		})
		w := b.do(http.MethodGet, "/api/v1/cluster", "")
		wantError(t, w, withStatus(http.StatusServiceUnavailable))
		if w.Header().Get("Retry-After") == "" {
			t.Error("the answer has no Retry-After header")
		}
	})
}

func TestRemovedNodeReturnsUnavailable(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		why := ""
		b.handler = rest.New(rest.Config{
			Backend: b.node, Verifier: b.node.Verifier, Metrics: b.node.Metrics, Outside: func() string { return why },
		})
		if w := b.do(http.MethodGet, "/api/v1/cluster", ""); w.Code != http.StatusOK {
			t.Fatalf("a node in the cluster answers %d %s, want 200", w.Code, w.Body)
		}
		why = "this node was removed"
		wantError(t, b.do(http.MethodGet, "/api/v1/cluster", ""), withStatus(http.StatusServiceUnavailable).naming(why))
	})
}

func TestListsWaitUntilNodeHasCaughtUp(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		waited := 0
		b.handler = rest.New(rest.Config{
			Backend: b.node, Verifier: b.node.Verifier, Metrics: b.node.Metrics, CaughtUp: func(context.Context) { waited++ },
		})
		for n, path := range []string{"/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows", "/api/v1/cluster"} {
			if w := b.do(http.MethodGet, path, ""); w.Code != http.StatusOK {
				t.Fatalf("%s: %d %s", path, w.Code, w.Body)
			}
			if waited != 1 {
				t.Errorf("after %d requests, %d have waited for the state, want only the list to wait", n+1, waited)
			}
		}
	})
}

func TestUnknownRouteIsNotFound(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.token = ""
		for _, c := range [][2]string{
			{http.MethodGet, "/api/v1/nothing"},
			{http.MethodDelete, "/api/v1/workers/x"},
			{http.MethodPost, "/livez"},
			{http.MethodGet, "/favicon.ico"},
		} {
			wantError(t, b.do(c[0], c[1], ""), withStatus(http.StatusNotFound).naming(c[0]+" "+c[1]))
		}
	})
}

func TestPanicReturnsInternalError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, 0, func() (bool, string) { panic("broken") })
		wantError(t, b.do(http.MethodGet, "/readyz", ""), withStatus(http.StatusInternalServerError))
	})
}

func TestCallsWithoutLeader(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		id := client.Register(t, workerRequest("w", "w:w"))
		b.cluster.SetLeader(false)
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // the caller has already disconnected

		send := func(method, path, body string) *httptest.ResponseRecorder {
			return b.serve(httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body)))
		}
		wantError(t, send(http.MethodPatch, "/api/v1/workers/"+string(id), `{"isPaused":true}`), withStatus(http.StatusServiceUnavailable).naming(string(id), apierror.ErrUnknownOutcome.Error()))
		wantError(t, send(http.MethodGet, "/api/v1/workers/"+uuid.NewString(), ""), withStatus(http.StatusServiceUnavailable).naming(call.ErrNotUpToDate.Error()))
		if w := send(http.MethodGet, "/api/v1/workers/"+string(id), ""); w.Code != http.StatusOK {
			t.Errorf("a worker that the node knows gets %d %s, want 200", w.Code, w.Body)
		}
	})
}

func TestGetCluster(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, 1, nil)
		var got struct {
			ClusterID string `json:"cluster_id"`
			Leader    string
			Nodes     []map[string]any
		}
		b.read(http.MethodGet, "/api/v1/cluster", "", &got)
		if got.ClusterID != b.cluster.View().ClusterID() || got.Leader != "n1" || len(got.Nodes) != 2 {
			t.Fatalf("the cluster is %+v, want two nodes with the leader n1", got)
		}
		for _, name := range []string{
			"name", "state", "voter", "gossip", "peer_addr", "grpc_addr", "http_addr", "version", "term", "commit",
			"applied", "seq", "state_hash", "workers", "uptime_seconds", "error",
		} {
			if _, ok := got.Nodes[1][name]; !ok {
				t.Errorf("a node has no %s: %v", name, got.Nodes[1])
			}
		}
		if got.Nodes[0]["state"] != "leader" || got.Nodes[1]["name"] != "n2" || got.Nodes[1]["state_hash"] == "" {
			t.Errorf("the nodes are %v, want n1 as the leader, and the hash of the state of n2", got.Nodes)
		}
	})
}

func TestSummaryAndRedirectNeedNoToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, 1, nil)
		b.token = ""
		w := b.do(http.MethodGet, "/status.json", "")
		const want = `{"leader":"n1","node":"n2","nodes":[{"name":"n1","state":"leader"},{"name":"n2","state":"follower"}]}`
		if w.Code != http.StatusOK || strings.TrimSpace(w.Body.String()) != want {
			t.Errorf("the summary is %d %s", w.Code, w.Body)
		}
		w = b.do(http.MethodGet, "/", "")
		if w.Code != http.StatusTemporaryRedirect || w.Header().Get("Location") != "/ui/" {
			t.Errorf("a browser is redirected with status %d to %s", w.Code, w.Header().Get("Location"))
		}
	})
}

func TestGetTenant(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		var got struct {
			Metadata struct {
				ID                   string
				CreatedAt, UpdatedAt time.Time
			}
			Name, Slug, Version string
		}
		b.read(http.MethodGet, "/api/v1/tenants/"+string(b.cluster.Tenant), "", &got)
		if got.Metadata.ID != string(b.cluster.Tenant) || !got.Metadata.CreatedAt.Equal(b.cluster.Wall()) || got.Metadata.UpdatedAt.IsZero() ||
			got.Name != "default" || got.Slug != "default" || got.Version != "V1" {
			t.Errorf("the tenant is %+v, want the tenant default of this cluster", got)
		}
	})
}

func TestCallsWithoutLeaderEndInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		worker := "/api/v1/workers/" + string(b.node.Client(t).Register(t, workerRequest("w", "w:w")))
		for _, c := range []struct {
			method, path, body string
			limit              time.Duration
			status             int // with a leader
		}{
			{http.MethodPatch, worker, `{"isPaused":true}`, 8 * time.Second, http.StatusOK}, // a stopping SDK waits for 10 s
			{http.MethodGet, "/api/v1/workers/" + uuid.NewString(), "", 3 * time.Second, http.StatusNotFound},
			{http.MethodPost, b.tenantPath("webhooks/unknown"), "{}", 3 * time.Second, http.StatusNotFound},
		} {
			b.cluster.SetLeader(false)
			testkit.Takes(t, c.limit, func() { wantError(t, b.do(c.method, c.path, c.body), withStatus(http.StatusServiceUnavailable)) })

			call := transporttest.Start(func() (int, error) { return b.do(c.method, c.path, c.body).Code, nil })
			call.WantWaiting(t)
			b.cluster.SetLeader(true)
			if got, _ := call.Now(t); got != c.status {
				t.Errorf("%s %s: got %d when the leader is back, want %d", c.method, c.path, got, c.status)
			}
		}
	})
}
