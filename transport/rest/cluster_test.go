package rest_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// fixedStatusNode is a node that reports a fixed cluster status.
type fixedStatusNode struct {
	*transporttest.Node
	status clusterapi.ClusterStatus
}

func (a *fixedStatusNode) ClusterStatus(context.Context, clusterapi.StatusDetail) (clusterapi.ClusterStatus, error) {
	return a.status, nil
}

func TestClusterStatusHasAllFields(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		node := &fixedStatusNode{Node: b.node, status: clusterapi.ClusterStatus{ClusterID: "c", Leader: "n2", Nodes: []clusterapi.NodeStatus{{
			Name: "n2", State: "leader", Voter: true, Gossip: "alive", PeerAddr: "peer:1", GRPCAddr: "grpc:2", HTTPAddr: "http:3", Version: "v4", Term: 5,
			Commit: 6, Applied: 7, Seq: 8, StateHash: "09", Workers: 10, Since: 11500 * time.Millisecond, Error: "none",
		}}}}
		checks := []clusterapi.Check{{Name: "disk", Wrong: "it is full", Next: "free some"}, {Name: "clock", Next: "never said"}, {Name: "peers", Wrong: "one is away"}}
		b.handler = rest.New(rest.Config{Backend: node, Verifier: node.Verifier, Metrics: node.Metrics, Checks: func() []clusterapi.Check { return checks }})
		const want = `{"cluster_id":"c","leader":"n2","nodes":[{"name":"n2","state":"leader","voter":true,"gossip":"alive","peer_addr":"peer:1","grpc_addr":"grpc:2","http_addr":"http:3",` +
			`"version":"v4","term":5,"commit":6,"applied":7,"seq":8,"state_hash":"09","workers":10,"uptime_seconds":11.5,"error":"none"}]}`
		if got := b.do(http.MethodGet, "/api/v1/cluster", "").Body.String(); strings.TrimSpace(got) != want {
			t.Errorf("the answer is\n%s, want\n%s", got, want)
		}
		const report = "[-] disk: it is full; next: free some\n[+] clock ok\n[-] peers: one is away\n[+] ready ok\n"
		if w := b.do(http.MethodGet, "/readyz?verbose", ""); w.Code != http.StatusOK || !strings.HasPrefix(w.Body.String(), report) {
			t.Errorf("got the checks %d %s, want all of them", w.Code, w.Body)
		}
		node.status.Leader = ""
		b.handler = rest.New(rest.Config{Backend: node, Verifier: node.Verifier, Metrics: node.Metrics})
		if w := b.do(http.MethodGet, "/readyz?leader", ""); w.Code != http.StatusServiceUnavailable {
			t.Errorf("got %d %s without a leader, want 503", w.Code, w.Body)
		}
	})
}

// slowStatusNode is a node whose requests for the status of the cluster wait for a value from the test.
type slowStatusNode struct {
	*transporttest.Node

	leaders chan state.NodeID // an empty name makes the request fail
}

func (n slowStatusNode) ClusterStatus(ctx context.Context, _ clusterapi.StatusDetail) (clusterapi.ClusterStatus, error) {
	select {
	case leader := <-n.leaders:
		if leader == "" {
			return clusterapi.ClusterStatus{}, clusterapi.ErrUnavailable
		}
		return clusterapi.ClusterStatus{Leader: leader}, nil
	case <-ctx.Done():
		return clusterapi.ClusterStatus{}, ctx.Err()
	}
}

// Only one caller at a time requests the status. The next caller must get its turn however that request ends.
func TestPublicStatusIsRequestedAgainAfterEachOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		node := slowStatusNode{b.node, make(chan state.NodeID)}
		b.handler = rest.New(rest.Config{Backend: node, Verifier: node.Verifier, Metrics: node.Metrics})
		load := func(ctx context.Context) *transporttest.Pending[*httptest.ResponseRecorder] {
			return transporttest.Start(func() (*httptest.ResponseRecorder, error) {
				return b.serve(httptest.NewRequestWithContext(ctx, http.MethodGet, "/status.json", nil)), nil
			})
		}
		want := func(call *transporttest.Pending[*httptest.ResponseRecorder], leader string) {
			t.Helper()
			w, _ := call.Now(t)
			if leader == "" {
				wantError(t, w, withStatus(http.StatusServiceUnavailable))
			} else if !strings.Contains(w.Body.String(), `"leader":"`+leader+`"`) {
				t.Errorf("got %d %s, want the leader %s", w.Code, w.Body, leader)
			}
		}

		for _, leader := range []string{"n1", "n2", "n1"} {
			ctx, leave := context.WithCancel(t.Context())
			asking, queued := load(ctx), load(ctx)
			leave()
			want(asking, "")
			want(queued, "")

			failing, first, second := load(t.Context()), load(t.Context()), load(t.Context())
			node.leaders <- ""
			want(failing, "")
			node.leaders <- state.NodeID(leader)
			want(first, leader)
			want(second, leader)

			time.Sleep(time.Second - 1)
			want(load(t.Context()), leader)
			time.Sleep(time.Nanosecond)
		}
	})
}
