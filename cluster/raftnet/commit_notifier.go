package raftnet

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// notifyRetryPause is the pause after a follower could not be notified.
	notifyRetryPause = 100 * time.Millisecond
	// A follower that lacks more than maxMissingEntries entries refuses the notification, and Raft's library logs a
	// warning. So this follower gets no other notification for farBehindPause.
	maxMissingEntries = 64
	farBehindPause    = 10 * time.Second
)

// Notifier notifies followers of a commit at once. Raft's own leader does so with the next entry, or after
// CommitTimeout without an entry. Clients and workers at a follower would have to wait for that. Followers of a
// cluster with up to three voters rarely need a notification; see [Transport.withEarlyCommit].
//
// The notification is one of Raft's own messages: an AppendEntries without entries, which the leader also sends after
// CommitTimeout. It is correct whenever it arrives. Its term is the term of the committed entry, so this node was the
// leader of that term. A follower in a later term refuses the message, and so does a follower without the entry.
type Notifier struct {
	send         func(raft.Server, *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error)
	header       raft.RPCHeader
	matches      *logMatches
	otherServers func() []raft.Server
	spawn        func(func())

	latestCommit atomic.Pointer[commit]
	wake         chan struct{}

	mu        sync.Mutex
	followers map[raft.ServerID]*followerState
}

// commit identifies a committed entry.
type commit struct{ index, term uint64 }

// followerState records the notifications that were sent to one follower.
type followerState struct {
	isCalling     bool      // whether a call to the follower is running
	notifiedIndex uint64    // index of the latest notification
	pauseUntil    time.Time // no notifications before this time
}

// NewNotifier returns a notifier for a leader. self is the leader's name, and others returns the followers. spawn must
// run a function in the background, because a call takes long if the follower doesn't answer.
func NewNotifier(t *Transport, self raft.ServerID, others func() []raft.Server, spawn func(func())) *Notifier {
	addr := t.EncodePeer(self, t.LocalAddr())
	return &Notifier{
		send: func(s raft.Server, req *raft.AppendEntriesRequest) (*raft.AppendEntriesResponse, error) {
			var resp raft.AppendEntriesResponse
			err := t.AppendEntries(s.ID, s.Address, req, &resp)
			return &resp, err
		},
		header:  raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: addr},
		matches: t.matches, otherServers: others, spawn: spawn,
		wake: make(chan struct{}, 1), followers: map[raft.ServerID]*followerState{},
	}
}

// Committed records a commit. term must be the term of this leadership.
func (n *Notifier) Committed(index, term uint64) {
	n.latestCommit.Store(&commit{index, term})
	signal(n.wake)
}

// Run notifies the followers until ctx ends. Calls that a follower does not answer may continue after that.
func (n *Notifier) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-n.wake:
		case <-n.matches.newMatch:
		}
		for _, s := range n.otherServers() {
			if n.beginCall(s.ID) {
				n.spawn(func() { n.notifyFollower(ctx, s) })
			}
		}
	}
}

// beginCall reports whether a call to a follower should begin now, and marks it as running. There is at most one call
// to each follower at a time. A follower that doesn't have the entry yet is notified later, because it would refuse the
// message and log a warning.
func (n *Notifier) beginCall(id raft.ServerID) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.followers[id]
	if p == nil {
		p = &followerState{}
		n.followers[id] = p
	}
	if p.isCalling || n.pendingCommit(id, p) == nil {
		return false
	}
	p.isCalling = true
	return true
}

// notifyFollower sends notifications to a follower until the follower knows the latest commit. It also stops after a
// failed or refused call, and if the follower lacks the entry.
func (n *Notifier) notifyFollower(ctx context.Context, s raft.Server) {
	for {
		c := n.nextCommit(ctx, s.ID)
		if c == nil {
			return
		}
		resp, err := n.send(s, &raft.AppendEntriesRequest{
			RPCHeader: n.header, Term: c.term,
			PrevLogEntry: c.index, PrevLogTerm: c.term, LeaderCommitIndex: c.index,
		})
		n.mu.Lock()
		p := n.followers[s.ID]
		isSlightlyBehind := err == nil && !resp.Success && resp.LastLog+maxMissingEntries >= c.index
		switch {
		case err != nil, isSlightlyBehind:
			p.pauseUntil = time.Now().Add(notifyRetryPause)
		case !resp.Success:
			p.pauseUntil = time.Now().Add(farBehindPause)
		default:
			p.notifiedIndex = c.index
		}
		n.mu.Unlock()
	}
}

// nextCommit returns the latest commit of which a follower must still be notified. If there is none, it returns nil and
// marks the call to the follower as ended.
func (n *Notifier) nextCommit(ctx context.Context, id raft.ServerID) *commit {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.followers[id]
	if c := n.pendingCommit(id, p); c != nil && ctx.Err() == nil {
		return c
	}
	p.isCalling = false
	return nil
}

// pendingCommit returns the latest commit if the follower needs a notification now, or nil. The caller must hold mu.
func (n *Notifier) pendingCommit(id raft.ServerID, p *followerState) *commit {
	c := n.latestCommit.Load()
	if c == nil || c.index <= p.notifiedIndex || time.Now().Before(p.pauseUntil) || !n.matches.needsNotification(id, c.index) {
		return nil
	}
	return c
}

// signal sends to a channel of capacity 1, unless a signal is pending.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
