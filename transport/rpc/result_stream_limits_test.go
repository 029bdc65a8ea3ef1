package rpc_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// newNodeAtWaitLimit returns a node whose result streams can together wait for ten runs. Two streams with different tokens use
// this limit: fair waits for one run, and most for nine.
func newNodeAtWaitLimit(t *testing.T) (node *transporttest.Node, runs []state.RunID, fair, most *resultSubscription) {
	t.Helper()
	cluster := transporttest.New(t, transporttest.Config{MaxAwaitedRuns: 10})
	node = cluster.Nodes[0]
	client, hoarder := node.Client(t), node.ClientWith(t, node.Token(t, auth.RoleRead))
	client.PutWorkflow(t, oneTaskWorkflow("w"))
	for range 9 {
		runs = append(runs, client.Trigger(t, triggerRequest("w", "{}")))
	}
	fair, most = subscribe(t, client, runs[0]), subscribe(t, hoarder, runs...)
	most.sendRunID(runs[0]) // request the same run twice, which must count only once
	fair.waitUntilServed()
	most.waitUntilServed()
	return node, runs, fair, most
}

// Each run id needs a few hundred bytes on the node, and a caller can have thousands of streams with 100,000 ids each.
func TestStreamWithMostRunsIsEvicted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, runs, fair, most := newNodeAtWaitLimit(t)
		fair.sendRunID(runs[1])
		_, err := most.stream.Recv()
		transporttest.WantError(t, err, transporttest.Error{Code: codes.Unavailable, Names: []string{`workflow_run_id "9 runs"`, "10 runs"}})
		for _, run := range runs {
			fair.sendRunID(run)
		}
		fair.waitUntilServed() // the other stream has ended, so this one can wait for all nine runs
	})
}

// If the client doesn't read, its stream can't end and release its memory, so the node closes the connection.
func TestUnreadEvictedStreamLosesConnection(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		node, runs, fair, most := newNodeAtWaitLimit(t)
		for range 300 { // more answers than the stream can buffer
			most.sendRunID(state.RunID(strings.Repeat("no run", 30)))
		}
		synctest.Wait()
		fair.sendRunID(runs[1])
		fair.waitUntilServed()
		time.Sleep(time.Second - time.Nanosecond)
		synctest.Wait()
		if n := node.Connections.Counts().Open; n != 2 {
			t.Errorf("got %d open connections, want 2", n)
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		if n := node.Connections.Counts().Open; n != 1 {
			t.Errorf("got %d open connections, want only the other client's", n)
		}
		fair.waitUntilServed()
	})
}
