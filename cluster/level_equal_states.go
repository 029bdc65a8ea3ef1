package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// raiseTimeout limits the time to pause the leader's duties and to resume them, in addition to the comparison of the states.
	raiseTimeout = 10 * time.Second
	// raiseRetryMin is the pause after a failed attempt. It is long because clients' calls wait during an attempt. The
	// pause doubles after each failure, up to raiseRetryMax.
	raiseRetryMin = time.Minute
	raiseRetryMax = time.Hour
	// leadingCheckInterval is the interval at which awaitLeading checks whether the leader's duties are running again.
	leadingCheckInterval = 20 * time.Millisecond
)

// levelRaise is the state of the attempts to raise the level of the cluster's rules. Only one attempt runs at a time.
type levelRaise struct {
	isRunning   atomic.Bool
	nextAttempt time.Time // time before which no attempt may start
	pause       time.Duration
}

// CheckFeature returns nil if the cluster has a feature. Otherwise it returns a refusal that names the old nodes.
func (n *Node) CheckFeature(f feature.Feature) *fsm.Refusal { return n.nodes.CheckFeature(f) }

// raiseLevel raises the level of the cluster's rules in the background. All nodes must start a new level with the same
// state. Nodes that replayed the log of an old release from different points may have different states, so the leader
// compares the states first. If they differ, all servers get the leader's state as a snapshot at the new level.
func (n *Node) raiseLevel(level int) {
	r := &n.levelRaise
	if !r.isRunning.CompareAndSwap(false, true) {
		return
	}
	n.wg.Go(func() {
		defer r.isRunning.Store(false)
		if n.awakeClock.Now().Before(r.nextAttempt) {
			return
		}
		err := n.raiseWithEqualStates(n.ctx, level)
		if err == nil {
			r.pause = 0
			return
		}
		r.pause = min(max(raiseRetryMin, 2*r.pause), raiseRetryMax)
		if errors.Is(err, clusterapi.ErrNoRoom) { // no call has waited
			r.pause = raiseRetryMin
		}
		r.nextAttempt = n.awakeClock.Now().Add(r.pause)
		if n.ctx.Err() == nil {
			n.log.Warn("failed to start the next level, retrying", "level", level, "again_in", r.pause, "error", err)
		}
	})
}

// raiseWithEqualStates raises the level if all servers have the same state. Otherwise, it replaces the states of all
// servers with the leader's state at the new level.
func (n *Node) raiseWithEqualStates(ctx context.Context, level int) error {
	if needed := levels.NeededRoom(n.View().Level(), level, n.View().StoredTotal().Bytes); needed > 0 {
		for _, s := range n.QuickStatus(ctx) {
			if err := levels.CheckRoom(needed, string(s.Name), s.DiskFree, s.DiskSize); err != nil {
				return err
			}
		}
	}
	short, cancel := context.WithTimeout(ctx, raiseTimeout+member.CompareTimeout(n.View()))
	defer cancel()
	resume, err := n.group.PauseProposals(short)
	if err != nil {
		return fmt.Errorf("pause the leader's proposals: %w", err)
	}
	// Followers may have applied entries that this node hasn't applied yet. The barrier waits for them.
	if err := n.group.Configuration().Barrier(short); err != nil {
		resume()
		return fmt.Errorf("apply the entries in flight: %w", err)
	}
	result := n.nodes.CompareStates(short)
	resume()
	if result == member.NotCompared {
		return errors.New("not all nodes returned the hash of their state")
	}
	now := n.awaitLeading(short)
	switch {
	case now == nil:
		return fmt.Errorf("resume leadership after the comparison: %w", context.Cause(short))
	case result == member.SomeDiffer:
		n.log.Warn("nodes have different states, replacing all with the state of the leader", "level", level)
		return n.replaceState(ctx, func(now state.View) (state.View, error) { return n.prepareLevel(ctx, now, level) })
	}
	now.Propose(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: int32(level)}}})
	return nil
}

// prepareLevel returns the state now at a higher level, and saves the values of this state for its snapshot. No entry may be
// applied meanwhile.
func (n *Node) prepareLevel(ctx context.Context, now state.View, level int) (state.View, error) {
	next, writes := fsm.WithLevel(now, level)
	wait, release := n.values.Checkpoint(now.ValuesID())
	defer release()
	if err := wait(ctx); err != nil {
		return state.View{}, err
	}
	return next, n.values.Derive(now.ValuesID(), writes, next.ValuesID())
}

// awaitLeading waits until this node runs the leader's duties again, after they were paused. It returns nil if ctx ends
// first.
func (n *Node) awaitLeading(ctx context.Context) *leader {
	for range awake.Ticks(ctx, leadingCheckInterval) {
		if now := n.leader.Load(); now != nil {
			return now
		}
	}
	return nil
}

// replaceState replaces the state of all servers with the result of next, which gets the current state. This node must
// be the leader. During the replacement, it is the only server that can vote. So the replacement continues even if ctx
// ends, until the other servers can vote again.
func (n *Node) replaceState(ctx context.Context, next func(now state.View) (state.View, error)) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restoreTimeout)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)() //nolint:contextcheck // the node's shutdown ends the replacement too
	resume := func() {}
	defer func() { resume() }() // only when a majority can vote again, because one disk must not confirm entries
	return n.nodes.RunAsOnlyVoter(ctx, func(ctx context.Context) error {
		end, err := n.group.PauseProposals(ctx)
		if err == nil {
			resume = end
		}
		return err
	}, func(ctx context.Context) error { return n.group.Replace(ctx, n.cfg.DataDir, next) })
}
