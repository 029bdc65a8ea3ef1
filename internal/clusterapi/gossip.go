package clusterapi

import "time"

// Membership contains what a worker process needs to join the gossip of the cluster.
type Membership struct {
	ClusterID string
	// Label and Keys are the label and the encryption keys of gossip. The first key encrypts
	// messages, and all keys decrypt them.
	Label string
	Keys  [][]byte
	Nodes []MemberNode
	// LeaseTTL is the time after which a silent worker loses its lease.
	LeaseTTL time.Duration
}

// MemberNode contains the addresses of a node, as host:port.
type MemberNode struct {
	Name, GRPC, HTTP, Gossip string
	Alive                    bool
}
