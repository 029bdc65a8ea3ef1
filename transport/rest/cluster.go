package rest

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/transport/apierror"
)

const (
	// maxStatusAge is the maximum age of the status that callers without a token get. Without this cache, they could keep
	// all nodes busy.
	maxStatusAge = time.Second
	// statusTimeout limits how long the node waits for the status of the other nodes.
	statusTimeout = 5 * time.Second
)

type clusterAnswer struct {
	ClusterID string       `json:"cluster_id"`
	Leader    string       `json:"leader"` // empty if there is no leader
	Nodes     []nodeAnswer `json:"nodes"`
}

type nodeAnswer struct {
	Name          string  `json:"name"`
	State         string  `json:"state"`
	Voter         bool    `json:"voter"`
	Gossip        string  `json:"gossip"`
	PeerAddr      string  `json:"peer_addr"`
	GRPCAddr      string  `json:"grpc_addr"`
	HTTPAddr      string  `json:"http_addr"`
	Version       string  `json:"version"`
	Term          uint64  `json:"term"`
	Commit        uint64  `json:"commit"`
	Applied       uint64  `json:"applied"`
	Seq           uint64  `json:"seq"`
	StateHash     string  `json:"state_hash"`
	Workers       int     `json:"workers"` // workers whose lease the node holds; -1 if unknown
	UptimeSeconds float64 `json:"uptime_seconds"`
	Error         string  `json:"error"`
}

type publicStatusAnswer struct {
	Leader string             `json:"leader"`
	Node   string             `json:"node"` // the node that answers
	Nodes  []publicNodeStatus `json:"nodes"`
}

type publicNodeStatus struct {
	Name  string `json:"name"`
	State string `json:"state"`
}

// getCluster returns the full status of the cluster, freshly requested from all nodes.
func (s *server) getCluster(r *http.Request, _ state.TenantID) (any, error) {
	if _, err := s.calls.OperatorTenant(r.Context()); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), statusTimeout)
	defer cancel()
	status, err := s.calls.ClusterStatus(ctx, clusterapi.WithHashes)
	if err != nil {
		return nil, apierror.Unavailable("get the status of the nodes: %v", err)
	}
	out := clusterAnswer{ClusterID: status.ClusterID, Leader: string(status.Leader), Nodes: []nodeAnswer{}}
	for i := range status.Nodes {
		n := &status.Nodes[i]
		out.Nodes = append(out.Nodes, nodeAnswer{
			Name: string(n.Name), State: n.State, Voter: n.Voter, Gossip: n.Gossip,
			PeerAddr: n.PeerAddr, GRPCAddr: n.GRPCAddr, HTTPAddr: n.HTTPAddr, Version: n.Version,
			Term: n.Term, Commit: n.Commit, Applied: n.Applied, Seq: uint64(n.Seq), StateHash: n.StateHash,
			Workers: n.Workers, UptimeSeconds: n.Since.Seconds(), Error: n.Error,
		})
	}
	return out, nil
}

// servePublicStatus returns the part of the cluster's status that callers without a token can see.
func (s *server) servePublicStatus(w http.ResponseWriter, r *http.Request) {
	status, err := s.clusterStatus.get(r.Context())
	if err != nil {
		s.sendError(w, r, err)
		return
	}
	out := publicStatusAnswer{Leader: string(status.Leader), Node: string(s.Backend.Name()), Nodes: []publicNodeStatus{}}
	for i := range status.Nodes {
		out.Nodes = append(out.Nodes, publicNodeStatus{string(status.Nodes[i].Name), status.Nodes[i].State})
	}
	s.writeJSON(w, http.StatusOK, out)
}

// statusCache stores the latest status for callers without a token. Only one caller at a time requests a new status.
type statusCache struct {
	backend   clusterapi.Backend
	lock      chan struct{} // a lock: the goroutine that received its only value can use the fields below
	status    clusterapi.ClusterStatus
	updatedAt time.Time
}

func newStatusCache(b clusterapi.Backend) *statusCache {
	c := &statusCache{backend: b, lock: make(chan struct{}, 1)}
	c.lock <- struct{}{}
	return c
}

func (c *statusCache) get(ctx context.Context) (clusterapi.ClusterStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	select {
	case <-c.lock:
	case <-ctx.Done():
		return clusterapi.ClusterStatus{}, fmt.Errorf("get the status of the cluster: %w", ctx.Err())
	}
	defer func() { c.lock <- struct{}{} }()
	if !c.updatedAt.IsZero() && time.Since(c.updatedAt) < maxStatusAge {
		return c.status, nil
	}
	status, err := c.backend.ClusterStatus(ctx, clusterapi.WithoutHashes)
	if err != nil {
		return status, fmt.Errorf("get the status of the nodes: %w", err)
	}
	c.status, c.updatedAt = status, time.Now()
	return status, nil
}
