package limpet

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// leaderSearchPause is the shortest time between two searches for the leader.
	leaderSearchPause = 5 * time.Second
	// leaderQueryTimeout limits the wait for the answer of one node.
	leaderQueryTimeout = time.Second
)

// WithPreferLeader makes the client move to the leader, if the leader is among its endpoints. That saves one hop for each
// call. But the leader then does work that followers could do, and if it freezes, calls wait about two seconds. Open
// streams, such as a worker's stream of tasks, stay at their node. [New] returns an error if [WithCallStream] is false.
func WithPreferLeader() Option { return func(c *config) { c.prefersLeader = true } }

// seekLeader looks for the leader in the background, and makes it the current node. Calls continue meanwhile.
func (c *Client) seekLeader() {
	if c.hasSoughtLeader.Swap(true) {
		return
	}
	time.AfterFunc(leaderSearchPause, func() { c.hasSoughtLeader.Store(false) })
	for _, conn := range c.nodes.Configured() {
		go func() {
			if isLeader(conn) {
				c.nodes.Use(conn)
			}
		}()
	}
}

// isLeader reports whether a node accepts the client's token and is the leader.
func isLeader(conn *nodes.Conn) bool {
	ctx, cancel := context.WithTimeout(context.Background(), leaderQueryTimeout)
	defer cancel()
	stream, err := limpetv1.NewMemberClient(conn).StreamCalls(ctx)
	if err != nil {
		return false
	}
	first, err := stream.Recv()
	return err == nil && first.GetIsLeader()
}
