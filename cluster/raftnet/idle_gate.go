package raftnet

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// maxIdleDelay limits how long a pipeline stays silent, so that the leader notices a broken connection.
const maxIdleDelay = time.Second

// minIdleTime is how long after the follower's answer a message can be delayed. A transfer of the leadership asks for messages
// until Raft has processed this answer, and waits until they are sent.
const minIdleTime = 10 * time.Millisecond

// IdleGate keeps the pipelines of an idle leader quiet. Besides its heartbeats, Raft repeats the commit index to each
// follower after every CommitTimeout. A longer CommitTimeout would slow down followers that are catching up. So the gate
// blocks Raft's sender when it repeats a message that the follower has confirmed:
//
//	event                              the waiting message is
//	the leader stores a new entry      dropped, because Raft sends the entry next
//	a heartbeat fails or is late       sent, as a second way to keep the leader's lease and the follower's contact
//	maxIdleDelay has passed            sent
//
// Heartbeats have their own goroutine and connection, so a failover takes as long as without the gate. A waiting message
// has no entries and no new commit index, so neither dropping nor delaying it can affect the log.
//
// A nil IdleGate delays nothing. The methods are safe for concurrent use.
type IdleGate struct {
	lateAfter time.Duration

	mu             sync.Mutex
	lastStored     uint64
	lastHeartbeats map[raft.ServerID]time.Time // when each follower has answered; missing after a failure
	waiting        map[*waitingSender]struct{}
}

// waitingSender is a sender that waits at the gate.
type waitingSender struct {
	follower raft.ServerID
	began    time.Time
	late     *time.Timer // each answered heartbeat resets it, so that the sender needn't wake up
	released chan struct{}
}

// NewIdleGate returns a gate for Raft's HeartbeatTimeout. Raft pauses for at most a fifth of it between heartbeats.
func NewIdleGate(heartbeatTimeout time.Duration) *IdleGate {
	return &IdleGate{lateAfter: heartbeatTimeout / 4, lastHeartbeats: map[raft.ServerID]time.Time{}, waiting: map[*waitingSender]struct{}{}}
}

// entryStored records the index of the newest entry in this node's log, and releases all senders.
func (g *IdleGate) entryStored(index uint64) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lastStored = index
	for sender := range g.waiting {
		close(sender.released)
	}
	clear(g.waiting)
}

// recordHeartbeat records the end of a heartbeat. ok is true if the follower has accepted it and this node still leads.
func (g *IdleGate) recordHeartbeat(follower raft.ServerID, ok bool) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if ok {
		g.lastHeartbeats[follower] = time.Now()
	} else {
		delete(g.lastHeartbeats, follower)
	}
	for sender := range g.waiting {
		switch {
		case sender.follower != follower:
		case ok && time.Since(sender.began) < maxIdleDelay:
			sender.late.Reset(g.lateAfter)
		default:
			close(sender.released)
			delete(g.waiting, sender)
		}
	}
}

// wait blocks while a follower needs no message. The follower has confirmed that all entries up to index are committed.
// wait reports whether the message must be sent afterwards.
func (g *IdleGate) wait(follower raft.ServerID, index uint64) (mustSend bool) {
	if g == nil {
		return true
	}
	g.mu.Lock()
	silence := time.Since(g.lastHeartbeats[follower])
	if g.lastStored != index || silence >= g.lateAfter {
		g.mu.Unlock()
		return true
	}
	sender := &waitingSender{follower: follower, began: time.Now(), late: time.NewTimer(g.lateAfter - silence), released: make(chan struct{})}
	g.waiting[sender] = struct{}{}
	g.mu.Unlock()
	select {
	case <-sender.late.C:
	case <-sender.released:
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	sender.late.Stop()
	delete(g.waiting, sender)
	return g.lastStored == index
}

// idlePipeline is a pipeline whose repeated messages wait at the gate.
type idlePipeline struct {
	raft.AppendPipeline
	gate     *IdleGate
	follower raft.ServerID

	lastSent      *raft.AppendEntriesRequest // only Raft's sender uses it
	lastConfirmed atomic.Pointer[confirmation]
}

// confirmation is a message that the follower has answered, with the time of the answer.
type confirmation struct {
	request *raft.AppendEntriesRequest
	at      time.Time
}

// AppendEntries implements raft.AppendPipeline. For a dropped message it returns no future. Raft doesn't use this
// result, and reads its answers from Consumer.
func (p *idlePipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.isRepetition(req) && !p.gate.wait(p.follower, req.PrevLogEntry) {
		return nil, nil
	}
	p.lastSent = req
	return p.AppendPipeline.AppendEntries(req, resp)
}

// isRepetition reports whether a message has no entries, and the follower has confirmed that its whole log is committed.
func (p *idlePipeline) isRepetition(req *raft.AppendEntriesRequest) bool {
	last := p.lastConfirmed.Load()
	return len(req.Entries) == 0 && last != nil && last.request == p.lastSent && p.lastSent.LeaderCommitIndex == req.PrevLogEntry &&
		time.Since(last.at) >= minIdleTime
}
