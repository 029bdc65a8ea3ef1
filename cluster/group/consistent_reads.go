package group

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// readRetryPause is the pause before a failed read asks the leader again.
	readRetryPause = 25 * time.Millisecond
	// readTimeout limits each request to the leader, and each wait for an entry. An entry that was lost with its leader
	// never arrives.
	readTimeout = time.Second
	// catchUpTimeout limits how long a read waits for a node that has just started.
	catchUpTimeout = 3 * time.Second
)

const errOldLeader = clusterapi.SentinelError("the version of the leader does not support this request")

// Barrier waits until this node has applied all entries that were committed when Barrier was called. A read of View
// after that is linearizable. If ctx ends first, the error wraps [clusterapi.ErrUnavailable].
func (g *Group) Barrier(ctx context.Context) error {
	var last error
	for {
		err := g.catchUp(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("wait for the latest state: %w: %w", clusterapi.ErrUnavailable, context.Cause(ctx)), last)
		case <-g.cfg.Closed:
			return fmt.Errorf("wait for the latest state: %w", clusterapi.ErrClosed)
		case <-time.After(readRetryPause):
		}
	}
}

// CaughtUp waits until this node has applied all entries that were committed before it started. Without this, lists
// from a restarted node could miss data that other nodes have already shown. If there is no majority, CaughtUp returns
// after catchUpTimeout, so that operators can still see the old state.
func (g *Group) CaughtUp(ctx context.Context) {
	if g.caughtUp.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if g.Barrier(ctx) == nil {
		g.caughtUp.Store(true)
	}
}

// catchUp asks the leader for the newest entry, and waits until this node has applied it.
func (g *Group) catchUp(ctx context.Context) error {
	ask := g.ReadIndex
	if !g.Leads() {
		ask = g.cfg.AskReadIndex
	}
	instant, err := ask(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return g.AwaitApplied(ctx, instant)
}

// ReadIndex returns the instant of the newest entry that a read must see. An instant is a cluster time that identifies
// one entry. ReadIndex fails on nodes that aren't the leader. It reads the instant before it confirms the leadership:
// every write that was acknowledged before this call has the same or an earlier instant, and no other leader can have
// committed a write by then. The entry may not be committed yet, but then waiting for it is harmless.
func (g *Group) ReadIndex(ctx context.Context) (state.Instant, error) {
	l := g.currentLeadership.Load()
	if l == nil {
		return 0, clusterapi.ErrNotLeader
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	instant := l.proposer.Newest()
	select {
	case <-l.readConfirmations.awaitNext():
		return instant, nil
	case <-l.ended:
		return 0, clusterapi.ErrNotLeader
	case <-ctx.Done():
		return 0, fmt.Errorf("verify leadership: %w", context.Cause(ctx))
	}
}

// leadershipConfirmations let reads wait for the confirmation that this node is still the leader. Only one confirmation
// runs at a time. All reads that arrived before it started share its result. Later reads wait for the next
// confirmation.
type leadershipConfirmations struct {
	requested chan struct{} // capacity 1; receives a value when nextConfirmed is set

	mu            sync.Mutex
	nextConfirmed chan struct{} // closed after the next confirmation; nil if no read waits for it
}

func newConfirmations() *leadershipConfirmations {
	return &leadershipConfirmations{requested: make(chan struct{}, 1)}
}

// awaitNext returns a channel that is closed after the next successful confirmation that starts after this call.
func (c *leadershipConfirmations) awaitNext() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nextConfirmed == nil {
		c.nextConfirmed = make(chan struct{})
		c.requested <- struct{}{}
	}
	return c.nextConfirmed
}

// run calls confirm whenever a read waits for a confirmation. It returns the reason when ctx ends or confirm fails.
func (c *leadershipConfirmations) run(ctx context.Context, confirm func(context.Context) error) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-c.requested:
		}
		c.mu.Lock()
		reads := c.nextConfirmed
		c.nextConfirmed = nil
		c.mu.Unlock()
		if err := confirm(ctx); err != nil {
			return err
		}
		close(reads)
	}
}

// confirmReads confirms that this node is still the leader whenever a read waits for that, until ctx ends.
func (g *Group) confirmReads(ctx context.Context, l *leadership) error {
	var asked sync.WaitGroup
	defer asked.Wait()
	// Raft's queue of VerifyLeader requests has 64 places, and its heartbeats stop while the queue is full. Raft
	// doesn't read the queue during a disk write, so there is never more than one request at a time.
	free := make(chan struct{}, 1)
	free <- struct{}{}
	return l.readConfirmations.run(ctx, func(ctx context.Context) error {
		began := time.Now()
		mayAsk := free // nil after the request; until then, the regular heartbeats can confirm the leadership too
		for {
			sure, changed := g.cfg.Acks.WasLeaderAt(raft.ServerID(g.cfg.Name), g.Configuration().Servers(), l.term, began)
			if sure {
				return nil
			}
			select {
			case <-mayAsk:
				mayAsk = nil
				f := g.raft.VerifyLeader() // this also sends heartbeats immediately
				asked.Go(func() {
					_ = Await(ctx, f) // [quorum.Acks] counts the answers of the followers, so the result doesn't matter
					free <- struct{}{}
				})
			case <-changed:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	})
}

// AskReadIndex requests [Group.ReadIndex] from the leader. call sends a request to the leader and returns its answer.
func AskReadIndex(ctx context.Context, group uint32, call func(context.Context, *limpetv1.PeerFrame) (*limpetv1.PeerFrame, error)) (state.Instant, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	f, err := call(ctx, &limpetv1.PeerFrame{Group: group, Body: &limpetv1.PeerFrame_ReadIndexRequest{ReadIndexRequest: &limpetv1.ReadIndexRequest{}}})
	if err != nil {
		return 0, fmt.Errorf("ask the leader for the read index: %w", err)
	}
	switch a := f.GetReadIndexAnswer(); {
	case a == nil:
		return 0, errOldLeader
	case a.GetError() != "":
		return 0, errors.New(a.GetError())
	default:
		return state.Instant(a.GetInstant()), nil
	}
}

// AnswerReadIndex returns this leader's answer to a request by [AskReadIndex].
func (g *Group) AnswerReadIndex(ctx context.Context) *limpetv1.PeerFrame {
	a := &limpetv1.ReadIndexAnswer{}
	if instant, err := g.ReadIndex(ctx); err != nil {
		a.Error = err.Error()
	} else {
		a.Instant = int64(instant)
	}
	return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ReadIndexAnswer{ReadIndexAnswer: a}}
}
