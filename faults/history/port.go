package history

import (
	"cmp"
	"time"
)

// PortInstance identifies an instance of a key, as its server names it in each answer.
type PortInstance struct {
	Key    string `json:"key"`
	Worker string `json:"worker"`
	Fence  int64  `json:"fence"`
	// Loaded is the Unix time of the load in nanoseconds. It orders the instances that have the same fence.
	Loaded int64 `json:"loaded"`
}

// IsLaterThan reports whether i is a successor of other, which is an instance of the same key.
func (i PortInstance) IsLaterThan(other PortInstance) bool {
	return cmp.Or(cmp.Compare(i.Fence, other.Fence), cmp.Compare(i.Loaded, other.Loaded)) > 0
}

// PortAnswer is an answer of a key's server, as a client saw it: the body of a plain answer, one line of a streamed answer,
// or the reply to a WebSocket message.
type PortAnswer struct {
	// Key and Node say where the client has sent its request. Kind is the way in which it has asked.
	Key  string `json:"key"`
	Node string `json:"node"`
	Kind string `json:"kind"`
	// Request is a number that no other request or message has. Echo is the number that the server has answered.
	Request int64 `json:"request"`
	Echo    int64 `json:"echo"`
	// The server wrote the answer between Sent and Arrived. Sent is the time at which the client began to send the request or
	// message. For a line of a stream, it is the time at which the server began to write the line.
	Sent    time.Duration `json:"sent"`
	Arrived time.Duration `json:"arrived"`
	From    PortInstance  `json:"from"`
}

// NodeCut is a time in which a fault froze a node, or cut it off from other nodes.
type NodeCut struct {
	Node  string        `json:"node"`
	Began time.Duration `json:"began"`
	Ended time.Duration `json:"ended"`
	// IsPartial is true if the fault has left the node a way to a majority, so that it may have had a leader.
	IsPartial bool `json:"is_partial,omitempty"`
}
