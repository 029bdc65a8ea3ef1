package member

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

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
