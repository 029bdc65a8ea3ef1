package clusterapi

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Standing is what a node knows about the cluster without asking other nodes.
type Standing struct {
	Leader state.NodeID // empty without a leader
	Term   uint64
	// Behind is the time since the last contact with a leader. It is 0 on the leader.
	Behind time.Duration
	// Voters is the number of nodes with a vote. Alive is the number of voters that are alive
	// according to gossip.
	Voters, Alive int
	// Quorum is true if enough voters are alive to elect a leader, and this node has contact with
	// one.
	Quorum bool
	// Saturated is true if the leader accepts new runs only as fast as others end.
	Saturated bool
	// Members contains the nodes that this node knows by gossip.
	Members []Member
}

// Member is the state of a node in gossip.
type Member struct {
	Name  string
	State string // alive, dead or left
}
