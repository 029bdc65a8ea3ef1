package member

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

const (
	// Probation is how long a new server must be healthy before it gets a vote. hashicorp/raft-autopilot uses the same
	// time.
	Probation = 10 * time.Second
	// maxHealthCheckGap is the longest allowed time between two calls of Next. After a longer gap, the health of the
	// servers in between is unknown, so their probation starts again.
	maxHealthCheckGap = 3 * time.Second
	// maxMissingEntries is how many log entries a node may lack when it gets its vote.
	maxMissingEntries = 250
)

// VoteCandidate is the state of a server, as the leader sees it.
type VoteCandidate struct {
	Name  string
	Voter bool
	// IsAlive reports whether the server has answered recently. It is always true for the leader itself.
	IsAlive bool
	// IsCurrent reports whether the server's log has almost all of the newest entries.
	IsCurrent bool
}

// VoteTracker records since when each server has been healthy. A server is healthy if it is alive and current. The zero
// value is ready to use.
type VoteTracker struct {
	lastUpdateTime time.Time
	healthySince   map[string]time.Time
}

// Next records the state of all servers, and returns the server that should get a vote now, or "". This is the server
// that has been healthy for the longest time, but at least for Probation. It gets the vote only if a majority of all
// voters, including the new one, is alive.
func (w *VoteTracker) Next(now time.Time, servers []VoteCandidate) (name string) {
	if now.Sub(w.lastUpdateTime) > maxHealthCheckGap {
		w.healthySince = nil
	}
	w.lastUpdateTime = now
	healthy := map[string]time.Time{}
	voters, alive := 0, 0
	for _, s := range servers {
		if s.Voter {
			voters++
			if s.IsAlive {
				alive++
			}
		}
		if !s.IsAlive || !s.IsCurrent {
			continue
		}
		since, ok := w.healthySince[s.Name]
		if !ok {
			since = now
		}
		healthy[s.Name] = since
		if !s.Voter && now.Sub(since) >= Probation && (name == "" || since.Before(healthy[name])) {
			name = s.Name
		}
	}
	w.healthySince = healthy
	if alive+1 <= (voters+1)/2 {
		return ""
	}
	return name
}

// HealthySince returns since when a server has been healthy. healthy is false if the latest call of Next found it
// unhealthy.
func (w *VoteTracker) HealthySince(name string) (at time.Time, healthy bool) {
	at, healthy = w.healthySince[name]
	return at, healthy
}

// promoteVoter makes a new node a voter after it has been healthy for long enough.
func (c *serverManager) promoteVoter(ctx context.Context) {
	n := c.nodes
	name := c.updateHealth()
	if name == "" {
		return
	}
	if err := n.grantVote(ctx, name); err != nil && ctx.Err() == nil {
		n.log.Warn("failed to give a node its vote, retrying", "node", name, "error", err)
	}
}

// grantVote makes a node a voter, if the node is still in the configuration.
func (n *Nodes) grantVote(ctx context.Context, name string) error {
	unlock, err := n.lockMembership(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	for _, s := range n.Servers() {
		if string(s.ID) == name && s.Suffrage != raft.Voter {
			err := n.addVoter(ctx, s)
			if err == nil {
				n.log.Info("node can vote now", "node", name)
			}
			return err
		}
	}
	return nil
}

const errAbstains = clusterapi.SentinelError("the node has not caught up yet")

// addVoter gives a server its vote, unless the server abstains. The leader's own view of the server can be from before
// the loss of its disk, and as the second voter, such a server could never be confirmed.
func (n *Nodes) addVoter(ctx context.Context, s raft.Server) error {
	ask, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()
	status, err := n.askStatus(ask, string(s.ID), n.PeerAddrOf(s), &limpetv1.NodeStatusRequest{})
	switch {
	case err != nil:
		return err
	case status.GetAbstains():
		return errAbstains
	}
	return n.cfg.Raft.AddVoter(ctx, s.ID, s.Address)
}
