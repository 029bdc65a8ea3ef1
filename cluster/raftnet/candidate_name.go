package raftnet

import (
	"strings"

	"github.com/hashicorp/raft"
)

// Raft stores its vote in a term as the address of the candidate. If two nodes swapped their addresses during an
// election, a third node could vote for both of them in one term. So the receiver of a vote request puts the
// candidate's name before the address. The messages between nodes, and the addresses in the configuration, stay as they
// are.

// addCandidateName puts the name of a candidate into the address in its request.
func addCandidateName(request any) {
	var head *raft.RPCHeader
	switch r := request.(type) {
	case *raft.RequestVoteRequest:
		head = &r.RPCHeader
	case *raft.RequestPreVoteRequest:
		head = &r.RPCHeader
	default:
		return
	}
	if len(head.ID) > 0 {
		head.Addr = []byte(string(head.ID) + "@" + string(head.Addr))
	}
}

// DecodePeer implements raft.Transport. While Raft has a leader, it rejects all other candidates, except during a
// handover of the leadership. It recognizes the leader by the address that DecodePeer returns for a candidate. So
// DecodePeer finds out by name whether the candidate is the leader.
func (t *Transport) DecodePeer(b []byte) raft.ServerAddress {
	name, addr, isCandidate := strings.Cut(string(b), "@")
	if !isCandidate {
		return raft.ServerAddress(b)
	}
	if f := t.node.Load(); f != nil {
		if r, ok := (*f).(interface {
			LeaderWithID() (raft.ServerAddress, raft.ServerID)
		}); ok {
			leader, id := r.LeaderWithID()
			switch {
			case leader == "":
			case string(id) == name:
				return leader
			case string(leader) == addr:
				return raft.ServerAddress(b)
			}
		}
	}
	return raft.ServerAddress(addr)
}
