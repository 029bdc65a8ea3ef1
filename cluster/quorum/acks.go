// Package quorum confirms that a leader still has the support of a majority.
package quorum

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Acks lets a leader prove that a majority still follows it. It records the send time of the latest message that each
// server has answered. Raft's own check of the leadership isn't sufficient for reads. It counts every answer that
// arrives, even one that was waiting in a buffer while this process or the network was paused. Another leader may have
// been elected and accepted writes during that time.
//
// The zero value is empty. The methods are safe for concurrent use.
type Acks struct {
	mu            sync.Mutex
	latestAcks    map[raft.ServerID]ack
	latestAnswers map[raft.ServerID]time.Time // send time of the latest message that each server has answered, even with a refusal
	nextAnswered  chan struct{}               // closed at the next answer; nil if no caller waits for an answer
}

// ack is the latest message that a server has answered as a follower.
type ack struct {
	sentAt time.Time // just before the message was sent
	term   uint64
}

// RecordConfirmation records that a server has answered a message of this leader as a follower in the given term. asked is the time
// just before the message was sent.
func (a *Acks) RecordConfirmation(id raft.ServerID, asked time.Time, term uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.recordAnswer(id, asked)
	if a.latestAcks == nil {
		a.latestAcks = map[raft.ServerID]ack{}
	}
	last, ok := a.latestAcks[id]
	isOfEarlierTerm, isEarlierInTerm := term < last.term, term == last.term && asked.Before(last.sentAt)
	if ok && (isOfEarlierTerm || isEarlierInTerm) {
		return // answers can arrive in another order than the messages
	}
	a.latestAcks[id] = ack{asked, term}
}

// RecordOtherAnswer records an answer that doesn't confirm the leadership, for example a refusal because of a newer term. asked is
// the time just before the message was sent.
func (a *Acks) RecordOtherAnswer(id raft.ServerID, asked time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.recordAnswer(id, asked)
}

// recordAnswer records the time of the answered message, and wakes the goroutines that wait for an answer. They see all
// changes that the caller makes before it unlocks mu. The caller must hold mu.
func (a *Acks) recordAnswer(id raft.ServerID, asked time.Time) {
	if a.latestAnswers == nil {
		a.latestAnswers = map[raft.ServerID]time.Time{}
	}
	if asked.After(a.latestAnswers[id]) {
		a.latestAnswers[id] = asked
	}
	if a.nextAnswered != nil {
		close(a.nextAnswered)
		a.nextAnswered = nil
	}
}

// HasAnsweredSince reports whether a server has answered any message that was sent at the given time or later. The returned
// channel is closed at the next answer of any server.
func (a *Acks) HasAnsweredSince(id raft.ServerID, at time.Time) (bool, <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	asked, ok := a.latestAnswers[id]
	return ok && !asked.Before(at), a.nextAnswer()
}

// WasLeaderAt reports whether this node, self, was still the leader at the given time. This is proven if a majority of the
// voters, including self, has answered messages in the given term that were sent at this time or later. The returned
// channel is closed at the next answer.
func (a *Acks) WasLeaderAt(self raft.ServerID, servers []raft.Server, term uint64, since time.Time) (bool, <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	voters, follow := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		got, ok := a.latestAcks[s.ID]
		if hasConfirmed := ok && got.term == term && !got.sentAt.Before(since); s.ID == self || hasConfirmed {
			follow++
		}
	}
	return follow > voters/2, a.nextAnswer()
}

// nextAnswer returns the channel that is closed at the next answer. The caller must hold mu.
func (a *Acks) nextAnswer() <-chan struct{} {
	if a.nextAnswered == nil {
		a.nextAnswered = make(chan struct{})
	}
	return a.nextAnswered
}
