package raftnet

import "github.com/hashicorp/raft"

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
