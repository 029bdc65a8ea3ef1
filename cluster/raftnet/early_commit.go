package raftnet

import (
	"sync"

	"github.com/hashicorp/raft"
)

// withEarlyCommit returns the request to send to a follower. If the entries are committed as soon as this follower has
// stored them, the result is a copy of req whose commit index includes them. The follower then applies them at once,
// and needs no notification. Otherwise, the result is req.
//
// An entry of the leader's own term is committed when a majority of the voters has stored it, even if the leader
// doesn't know that yet. Raft sends an entry only after the leader has stored it, and a follower uses the commit index
// of a request only after it has stored the entries. With up to three voters, these two nodes are a majority.
func (t *Transport) withEarlyCommit(follower raft.ServerID, req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	node := t.node.Load()
	if node == nil || len(req.Entries) == 0 {
		return req
	}
	last := req.Entries[len(req.Entries)-1]
	switch {
	case last.Index <= req.LeaderCommitIndex:
		return req
	case last.Term != req.Term: // an entry of an earlier term can be replaced even after a majority has stored it
		return req
	case last.Type != raft.LogCommand: // Raft may send a change of the voters before GetConfiguration returns it
		return req
	}
	// Read the servers first. If the term is unchanged afterwards, they are the configuration of this leader.
	servers := (*node).GetConfiguration().Configuration().Servers
	if (*node).CurrentTerm() != req.Term || !isMajority(servers, raft.ServerID(req.ID), follower) {
		return req
	}
	early := *req
	early.LeaderCommitIndex = last.Index
	return &early
}

// isMajority reports whether the leader and one follower are a majority of the voters.
func isMajority(servers []raft.Server, leader, follower raft.ServerID) bool {
	voters, votes := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if s.ID == leader || s.ID == follower {
			votes++
		}
	}
	return votes > voters/2
}

// logMatches stores, for each follower, the latest entry up to which its log is known to match the leader's. It learns
// this from the answers to the entries that this node has sent as the leader of a term. Nothing is known about a
// follower that got no entries. The stored values are only hints, because a follower may have truncated its log for
// another leader since then.
type logMatches struct {
	mu            sync.Mutex
	latestMatches map[raft.ServerID]matchedEntry
	newMatch      chan struct{} // capacity 1; signals that a follower has stored entries whose commit it must still learn
}

// matchedEntry is an entry of a follower's log, and the term of the leader that sent it.
type matchedEntry struct {
	term, index uint64
	isCommitted bool // whether the follower knows that the entry is committed
}

func newMatches() *logMatches {
	return &logMatches{latestMatches: map[raft.ServerID]matchedEntry{}, newMatch: make(chan struct{}, 1)}
}

// record stores up to which entry a follower has the log, according to its answer to a request. Answers may arrive in a
// different order than the requests were sent.
func (m *logMatches) record(id raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) {
	n := len(req.Entries)
	if n == 0 || !resp.Success || resp.Term != req.Term {
		return
	}
	index := req.Entries[n-1].Index
	got := matchedEntry{term: req.Term, index: index, isCommitted: req.LeaderCommitIndex >= index}
	m.mu.Lock()
	defer m.mu.Unlock()
	last := m.latestMatches[id]
	if isLaterInTerm := got.term == last.term && got.index > last.index; got.term > last.term || isLaterInTerm {
		m.latestMatches[id] = got
		if !got.isCommitted {
			signal(m.newMatch)
		}
	}
}

// get returns the latest entry that a follower is known to have.
func (m *logMatches) get(id raft.ServerID) (last matchedEntry, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	last, known = m.latestMatches[id]
	return last, known
}

// Behind returns how many of the entries up to index a follower may lack. known is false if the follower hasn't
// confirmed any entry from this node yet.
func (t *Transport) Behind(id raft.ServerID, index uint64) (missing uint64, known bool) {
	last, known := t.matches.get(id)
	return index - min(index, last.index), known
}

// needsNotification reports whether a follower should be told now that the entry with this index is committed. It
// shouldn't if it knows that already, or if it has confirmed earlier entries but not yet this one.
func (m *logMatches) needsNotification(id raft.ServerID, index uint64) bool {
	last, known := m.get(id)
	waitsForCommit := last.index >= index && !last.isCommitted
	return !known || waitsForCommit
}
