package member

import (
	"context"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Resume is like Start, but returns at once, and needs cfg.Logger. If last is not nil, the member replaces an earlier process
// that had cfg.Identity, listened on cfg.Bind, and got the answer last. It then answers pings before it has reached a node.
// If cfg.Bind is no longer free, the member chooses another address.
func Resume(ctx context.Context, cfg Config, last *limpetv1.GetNodesResponse) *Member {
	ctx, cancel := context.WithCancel(ctx)
	m := &Member{cfg: cfg, cancel: cancel, done: make(chan struct{})}
	m.cfg.Bind = ""
	if last != nil {
		m.setNodes(last)
		m.gossip, _ = openGossip(&cfg, "", last) // after an error, updateGossip tries again with another address
	}
	go func() {
		if last != nil {
			m.updateGossip(cfg.Bind, last)
		}
		m.run(ctx)
	}()
	return m
}

// CloseNow is like Close, but does not wait for a join, which takes seconds if ports are blocked.
func (m *Member) CloseNow() {
	if g := m.detachGossip(); g != nil {
		_ = g.close()
	}
}

// LeaveNow is like Leave, but tells each node directly instead of waiting for broadcasts, and does not wait for a join.
// A frozen node delays it by seconds, but does not delay the message to the other nodes.
func (m *Member) LeaveNow() {
	g := m.detachGossip()
	if g == nil {
		return
	}
	g.leaving.Store(true)
	_ = g.list.UpdateNode(time.Nanosecond) // only the wait for the broadcast times out
	known := g.members.Known()
	var pushes sync.WaitGroup
	for _, n := range m.Nodes() {
		if known[n.GetGossip()] {
			pushes.Go(func() { _, _ = g.list.Join([]string{n.GetGossip()}) })
		}
	}
	pushes.Wait()
	_ = g.close()
}

// detachGossip ends the updates, and returns the running gossip or nil. The caller must close the gossip.
func (m *Member) detachGossip() *gossip {
	m.cancel()
	m.mu.Lock()
	defer m.mu.Unlock()
	g := m.gossip
	m.gossip, m.gossipDisabled = nil, true
	return g
}
