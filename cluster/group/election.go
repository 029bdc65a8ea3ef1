package group

import (
	"context"
	"fmt"
	"time"
)

// never is a timeout that doesn't expire.
const never = 50 * 365 * 24 * time.Hour

// timeouts returns Raft's timeouts for heartbeats and elections. Raft has no switch that keeps a voter from starting
// elections, so a node without candidacy waits forever for its leader. Refusing its requests for votes would not be
// enough: a node that is catching up can have an old configuration in which it is the only voter.
func (r *RaftConfig) timeouts(hasCandidacy bool) (heartbeat, election time.Duration) {
	if !hasCandidacy {
		return never, never
	}
	return r.Heartbeat, r.Election
}

// AllowCandidacy sets whether this node starts an election when it has no leader. If the node has no leader when its
// candidacy is allowed again, it starts an election at once.
func (g *Group) AllowCandidacy(allow bool) {
	rc := g.raft.ReloadableConfig()
	rc.HeartbeatTimeout, rc.ElectionTimeout = g.cfg.Raft.timeouts(allow)
	if err := g.raft.ReloadConfig(rc); err != nil {
		g.cfg.Fatal(fmt.Errorf("change the timeouts of Raft: %w", err))
	}
}

// CommitBarrier commits a new, empty entry. It returns the term of the entry and an index that is at least the entry's.
// It fails if this node isn't the leader.
func (g *Group) CommitBarrier(ctx context.Context) (term, index uint64, err error) {
	term = g.raft.CurrentTerm()
	if err := Await(ctx, g.raft.Barrier(changeTimeout)); err != nil {
		return 0, 0, err
	}
	index = g.raft.CommitIndex()
	if now := g.raft.CurrentTerm(); now != term {
		return 0, 0, fmt.Errorf("%w: the term changed from %d to %d", errTermEnded, term, now)
	}
	return term, index, nil
}
