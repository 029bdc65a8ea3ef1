package member

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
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

// responsiveTimeout is how recently a server must have answered the leader to count as responsive.
const responsiveTimeout = 2 * time.Second

// hasRecentLog reports whether a server lacks at most maxMissing of the newest log entries.
func (n *Nodes) hasRecentLog(id raft.ServerID, maxMissing uint64) bool {
	if string(id) == n.cfg.Name {
		return true
	}
	missing, known := n.cfg.Leadership.Behind(id)
	return known && missing <= maxMissing
}

// updateHealth checks all servers and records since when each one has been healthy. It returns the server that should
// get its vote now, or "".
func (c *serverManager) updateHealth() (next string) {
	n := c.nodes
	servers := n.Servers()
	list := make([]VoteCandidate, len(servers))
	for i, s := range servers {
		list[i] = VoteCandidate{Name: string(s.ID), Voter: s.Suffrage == raft.Voter, IsAlive: n.isResponsive(s.ID), IsCurrent: n.hasRecentLog(s.ID, maxMissingEntries)}
	}
	next = c.voterTracker.Next(n.cfg.Now(), list)
	healthySince := map[string]time.Time{}
	for _, s := range list {
		if since, ok := c.voterTracker.HealthySince(s.Name); ok {
			healthySince[s.Name] = since
		}
	}
	n.healthySince.Store(&healthySince)
	return next
}

// Health returns the state of all servers as this leader sees them, or nil if this node isn't the leader.
func (n *Nodes) Health() (out []*limpetv1.ServerHealth) {
	healthySince := n.healthySince.Load()
	if !n.cfg.Leadership.Leads() || healthySince == nil {
		return nil
	}
	now := n.cfg.Now()
	for _, s := range n.Servers() {
		h := &limpetv1.ServerHealth{Name: string(s.ID), Answers: n.isResponsive(s.ID)}
		if string(s.ID) != n.cfg.Name {
			h.Behind, _ = n.cfg.Leadership.Behind(s.ID)
		}
		if since, ok := (*healthySince)[h.GetName()]; ok {
			h.WellNanos = int64(now.Sub(since))
		}
		out = append(out, h)
	}
	return out
}

// describeHealth describes the state of a server for operators. votes reports whether the server has a vote. quorum
// reports whether a majority of all voters would answer if this server had a vote.
func describeHealth(h *limpetv1.ServerHealth, votes, quorum bool) (healthy bool, words string) {
	left := Probation - time.Duration(h.GetWellNanos())
	switch {
	case !h.GetAnswers():
		return false, "does not answer the leader"
	case h.GetBehind() > maxMissingEntries:
		return false, fmt.Sprintf("%d log entries behind", h.GetBehind())
	case votes:
		return true, "healthy"
	case h.GetWellNanos() == 0:
		return false, "receiving the log"
	case left > 0:
		return true, fmt.Sprintf("healthy, can vote in %s", left.Round(time.Second))
	case !quorum:
		return true, "healthy, can vote when most of the other nodes answer"
	}
	return true, "healthy, can vote soon"
}

// isResponsive reports whether a server has answered this leader recently. It is always true for the leader itself.
func (n *Nodes) isResponsive(id raft.ServerID) bool {
	return string(id) == n.cfg.Name || n.cfg.Leadership.Answered(id, time.Now().Add(-responsiveTimeout))
}
