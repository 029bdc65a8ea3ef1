package grpcserver_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// busyNode is a node with a single permit for expensive work.
type busyNode struct {
	t      *testing.T
	budget *cpubudget.Budget
	client *transporttest.Client
}

func newBusyNode(t *testing.T, maxWaitingBytes int) *busyNode {
	t.Helper()
	budget := cpubudget.New(cpubudget.Config{Processors: 2})
	c := transporttest.New(t, transporttest.Config{Budget: budget, MaxWaitingBytes: maxWaitingBytes})
	return &busyNode{t, budget, c.Nodes[0].Client(t)}
}

// takePermit takes the permit for another tenant, and returns the function that gives it back.
func (n *busyNode) takePermit() (release func()) {
	n.t.Helper()
	ctx, end := n.budget.Begin(n.t.Context(), cpubudget.Caller{Tenant: "busy"})
	if err := cpubudget.Acquire(ctx); err != nil {
		n.t.Fatal("the permit is not free: ", err)
	}
	return end
}

// startPushes pushes events whose payloads have a little more than size bytes, one after the other.
func (n *busyNode) startPushes(number, size int) (calls []*transporttest.Pending[*compat.Event]) {
	r := &compat.PushEventRequest{Key: "k", Payload: `{"a":"` + strings.Repeat("x", size) + `"}`}
	for range number {
		calls = append(calls, transporttest.Start(func() (*compat.Event, error) { return n.client.Events.Push(n.t.Context(), r) }))
	}
	return calls
}

func (n *busyNode) wantEnded(calls []*transporttest.Pending[*compat.Event], code codes.Code) {
	n.t.Helper()
	for _, p := range calls {
		_, err := p.Now(n.t)
		transporttest.WantError(n.t, err, transporttest.Error{Code: code})
	}
}

// The memory is enough for two requests, any number of times. A third one at the same time closes the connection.
func TestLargeRequestsUseMemoryOnlyWhileTheyWait(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newBusyNode(t, cpubudget.LargePayload*5/2)
		for range 3 {
			release := n.takePermit()
			calls := n.startPushes(2, cpubudget.LargePayload)
			calls[1].WantWaiting(t)
			release()
			n.wantEnded(calls, codes.OK)
		}
		defer n.takePermit()()
		n.wantEnded(n.startPushes(3, cpubudget.LargePayload), codes.Unavailable)
	})
}

func TestSmallRequestsPassLargeOnesThatWait(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newBusyNode(t, 0)
		release := n.takePermit()
		large := n.startPushes(netlimit.ReadTurns+1, cpubudget.LargePayload)
		n.wantEnded(n.startPushes(netlimit.ReadTurns+1, 1), codes.OK)
		release()
		n.wantEnded(large, codes.OK)
	})
}

// The requests don't fit into the memory together. The node must read them later, and keep the connection.
func TestCrowdedNodeDelaysReading(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newBusyNode(t, 30*cpubudget.LargePayload)
		for range 2 {
			release := n.takePermit()
			calls := n.startPushes(31, cpubudget.LargePayload)
			release()
			n.wantEnded(calls, codes.OK)
		}
	})
}
