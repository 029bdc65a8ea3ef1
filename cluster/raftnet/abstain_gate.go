package raftnet

import "github.com/hashicorp/raft"

// Gate keeps a node out of Raft while its data may be incomplete. A refused message never reaches Raft.
type Gate interface {
	// CheckLeader returns an error if this node must refuse entries, heartbeats and snapshots from a leader of the term.
	CheckLeader(term uint64) error
	// CheckVote returns an error if this node must neither vote for the other node nor ask for its vote. isBinding is
	// false for a pre-vote.
	CheckVote(other raft.ServerID, isBinding bool) error
	// RecordRefusal receives the sender of each refused message.
	RecordRefusal(name raft.ServerID, addr raft.ServerAddress)
}

// checkIncoming returns an error if the gate refuses a request of another node.
func (t *Transport) checkIncoming(request any) (err error) {
	gate := t.cfg.Gate
	if gate == nil {
		return nil
	}
	var from *raft.RPCHeader
	switch r := request.(type) {
	case *raft.AppendEntriesRequest:
		from, err = &r.RPCHeader, gate.CheckLeader(r.Term)
	case *raft.InstallSnapshotRequest:
		from, err = &r.RPCHeader, gate.CheckLeader(r.Term)
	case *raft.RequestPreVoteRequest:
		from, err = &r.RPCHeader, gate.CheckVote(raft.ServerID(r.ID), false)
	case *raft.RequestVoteRequest:
		from, err = &r.RPCHeader, gate.CheckVote(raft.ServerID(r.ID), true)
	case *raft.TimeoutNowRequest: // the node would become a candidate
		from, err = &r.RPCHeader, gate.CheckVote(raft.ServerID(r.ID), false)
	}
	if err != nil {
		gate.RecordRefusal(raft.ServerID(from.ID), raft.ServerAddress(from.Addr))
	}
	return err
}

// refusal returns the answer to a request that the gate has refused. A candidate just gets no vote. A leader gets the
// error, because Raft counts every answer as contact with a follower.
func refusal(request any, why error) (answer any, err error) {
	switch r := request.(type) {
	case *raft.RequestPreVoteRequest:
		return &raft.RequestPreVoteResponse{RPCHeader: raft.RPCHeader{ProtocolVersion: r.ProtocolVersion}, Term: r.Term}, nil
	case *raft.RequestVoteRequest:
		return &raft.RequestVoteResponse{RPCHeader: raft.RPCHeader{ProtocolVersion: r.ProtocolVersion}, Term: r.Term}, nil
	}
	return nil, why
}

// mayAskForVote reports whether the gate lets this node ask another node for its vote.
func (t *Transport) mayAskForVote(other raft.ServerID, isBinding bool) bool {
	return t.cfg.Gate == nil || t.cfg.Gate.CheckVote(other, isBinding) == nil
}
