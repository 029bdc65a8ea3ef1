package cluster

import (
	"context"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

// The requests of another node share a few goroutines with its reads and probes, so they must not wait long for a permit.
const (
	// maxHashWait is longer than the other node waits for a status. That node then uses the status without the hash.
	maxHashWait = time.Second
	// maxHistoryWait is shorter than the other node waits for a finished run, so that it gets the reason.
	maxHistoryWait = maxHistorySilence * 3 / 4
	// maxCatchUpWait is how long a request for finished runs waits until this node's state is as new as the sender's.
	maxCatchUpWait = maxHistorySilence / 5
)

// withPermitForPeer calls work, which answers another node, with a permit for expensive work. It returns an error if it gets
// no permit within maxWait. The budget treats all other nodes as one caller.
func (n *Node) withPermitForPeer(ctx context.Context, maxWait time.Duration, work func(context.Context)) error {
	ctx, end := n.cfg.Budget.BeginPatient(ctx, cpubudget.Caller{Tenant: "nodes"})
	defer end()
	soon, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if err := cpubudget.Acquire(soon); err != nil {
		return err
	}
	work(ctx)
	return nil
}

// answerStatus answers another node's request for the status of this node. If the node is too busy for a hash, the answer has
// no body, because a leader that compares states would take a missing hash for a different one.
func (n *Node) answerStatus(ctx context.Context, r *limpetv1.NodeStatusRequest) *limpetv1.PeerFrame {
	f := &limpetv1.PeerFrame{}
	if a := n.NodeStatus(ctx, r); !r.GetWithHash() || a.GetStateHash() != "" {
		f.Body = &limpetv1.PeerFrame_NodeStatusAnswer{NodeStatusAnswer: a}
	}
	return f
}

// hashState returns the hash of a state, or "" if this node is too busy. The hash keeps its permit until it is complete,
// because the leader delays commands while it compares the states.
func (n *Node) hashState(ctx context.Context, at *group.Applied) (hash string) {
	_ = n.withPermitForPeer(ctx, maxHashWait, func(ctx context.Context) {
		hash = fmt.Sprintf("%016x", at.Hash())
		cpubudget.Release(ctx) // ctx can belong to a call at this node, which goes on to wait for the other nodes
	})
	return hash
}

// answerHistory answers another node's search for a finished run. Only reading a stored run needs a permit.
func (n *Node) answerHistory(ctx context.Context, r *limpetv1.HistoryRequest) (a *limpetv1.HistoryAnswer) {
	isBehind := !n.catchesUp(ctx, r.GetWaitInstant())
	answer := func(context.Context) { a = n.history.Answer(r, n.cfg.Name, forward.MaxCommandBytes) }
	if !n.history.Has(r.GetId()) {
		answer(ctx)
	} else if n.withPermitForPeer(ctx, maxHistoryWait, answer) != nil {
		return &limpetv1.HistoryAnswer{Error: busyAnswer}
	}
	a.IsBehind = isBehind
	return a
}

const busyAnswer = "the node is busy with calls that need much processor time; try again later"

// answerHistoryCopy answers a node that copies this node's history.
func (n *Node) answerHistoryCopy(ctx context.Context, r *limpetv1.HistoryCopyRequest) (a *limpetv1.HistoryCopyAnswer) {
	if !n.catchesUp(ctx, r.GetWaitInstant()) {
		return &limpetv1.HistoryCopyAnswer{Error: "the node has not applied the latest changes"}
	}
	if n.withPermitForPeer(ctx, maxHistoryWait, func(context.Context) { a = n.history.AnswerCopy(r) }) != nil {
		return &limpetv1.HistoryCopyAnswer{Error: busyAnswer}
	}
	return a
}

// catchesUp reports whether this node applies the entry with a cluster time within maxCatchUpWait.
func (n *Node) catchesUp(ctx context.Context, instant int64) bool {
	ctx, cancel := context.WithTimeout(ctx, maxCatchUpWait)
	defer cancel()
	return n.group.AwaitApplied(ctx, state.Instant(instant)) == nil
}

// beginHistoryRead waits for a permit if this node's history has the run with the given id, because a run can have megabytes.
// The permit is charged to the call in ctx, or else to the tenant. The returned context contains it. The caller must
// call end when it has read the run.
func (n *Node) beginHistoryRead(ctx context.Context, tenant state.TenantID, id string) (within context.Context, end func(), err error) {
	if !n.history.Has(id) {
		return ctx, func() {}, nil
	}
	ctx, endWork := n.cfg.Budget.Begin(ctx, cpubudget.Caller{Tenant: string(tenant)})
	return ctx, func() {
		cpubudget.Release(ctx)
		endWork()
	}, cpubudget.Acquire(ctx)
}
