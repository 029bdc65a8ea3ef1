package rest_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/seam"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// fixedStatusNode is a node that reports a fixed cluster status.
type fixedStatusNode struct {
	*transporttest.Node
	status seam.ClusterStatus
}

func (a *fixedStatusNode) ClusterStatus(context.Context, seam.StatusDetail) (seam.ClusterStatus, error) {
	return a.status, nil
}

func TestClusterStatusHasAllFields(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		node := &fixedStatusNode{Node: b.node, status: seam.ClusterStatus{ClusterID: "c", Leader: "n2", Nodes: []seam.NodeStatus{{
			Name: "n2", State: "leader", Voter: true, Gossip: "alive", PeerAddr: "peer:1", GRPCAddr: "grpc:2", HTTPAddr: "http:3", Version: "v4", Term: 5,
			Commit: 6, Applied: 7, Seq: 8, StateHash: "09", Workers: 10, Since: 11500 * time.Millisecond, Error: "none",
		}}}}
		checks := []seam.Check{{Name: "disk", Wrong: "it is full", Next: "free some"}, {Name: "clock", Next: "never said"}, {Name: "peers", Wrong: "one is away"}}
		b.handler = rest.New(rest.Config{Backend: node, Verifier: node.Verifier, Metrics: node.Metrics, Checks: func() []seam.Check { return checks }})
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
