package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// restoreVoteInterval is how often the leader checks whether a server has caught up with the log.
	restoreVoteInterval = 20 * time.Millisecond
	// restoreVotesTimeout is how long the leader waits until the servers have caught up. Slower servers get their votes
	// later, like new nodes.
	restoreVotesTimeout = 30 * time.Second
)

// RunAsOnlyVoter calls pause, removes the votes of all other servers, calls do, and restores the votes of the servers that
// are alive and have caught up with the log. While do runs, no other node can become leader, even if this node fails.
// pause must stop all proposals, because without the other votes, only this node's disk would confirm them. If pause
// fails, RunAsOnlyVoter returns its error and changes nothing.
func (n *Nodes) RunAsOnlyVoter(ctx context.Context, pause, do func(context.Context) error) error {
	unlock, err := n.lockMembership(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if !n.cfg.Leadership.Leads() {
		return clusterapi.ErrNotLeader
	}
	others := slices.DeleteFunc(n.Others(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	alive, abstaining := n.reachableNodes(ctx)
	// A majority of the remaining voters must confirm each step, so the servers that can't do that lose their votes first.
	// A server that abstains comes before a dead one, because it can't catch up while every majority needs it.
	rank := func(s raft.Server) int {
		switch {
		case abstaining[string(s.ID)]:
			return 0
		case !alive[string(s.ID)]:
			return 1
		}
		return 2
	}
	slices.SortStableFunc(others, func(a, b raft.Server) int { return rank(a) - rank(b) })
	if err := pause(ctx); err != nil {
		return err
	}
	for i, s := range others {
		if err := n.cfg.Raft.Demote(ctx, s.ID); err != nil {
			n.restoreVotes(ctx, others[:i+1])
			return fmt.Errorf("%w: remove the vote of node %q temporarily: %w", clusterapi.ErrUnavailable, s.ID, err)
		}
	}
	err = do(ctx)
	n.restoreVotes(ctx, slices.DeleteFunc(others, func(s raft.Server) bool { return !alive[string(s.ID)] }))
	return err
}

// restoreVotes makes the given servers voters again, each one when it has caught up with the log. It stops after
// restoreVotesTimeout, or when ctx ends. It never times out before a majority can vote: until then, only this node's
// disk has the committed entries.
func (n *Nodes) restoreVotes(ctx context.Context, to []raft.Server) {
	end, voters, most := time.Now().Add(restoreVotesTimeout), 1, (len(to)+1)/2+1
	// entriesInFlight is the number of newest entries that a server may lack, because under load there is always one in
	// flight.
	const entriesInFlight = 1
	for range awake.Ticks(ctx, restoreVoteInterval) {
		to = slices.DeleteFunc(to, func(s raft.Server) bool {
			if !n.isResponsive(s.ID) || !n.hasRecentLog(s.ID, entriesInFlight) {
				return false
			}
			err := n.addVoter(ctx, s)
			if err != nil && !errors.Is(err, errAbstains) {
				n.log.Warn("failed to restore the vote of a node, retrying", "node", s.ID, "error", err)
			}
			if err == nil {
				voters++
			}
			return err == nil
		})
		if len(to) == 0 {
			return
		}
		if voters >= most && time.Now().After(end) {
			break
		}
	}
	n.log.Warn("some nodes are still receiving the log and get their votes later", "count", len(to), "first", to[0].ID)
}
