package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// memberList provides access to the nodes of the cluster. [member.Nodes] implements it.
type memberList interface {
	Member(name string) (m member.Member, known bool)
	Servers() []raft.Server
	Others() []raft.Server
	PeerAddrOf(s raft.Server) (addr string)
}

// workerProcesses provides access to the worker processes in this node's gossip. [workergossip.Ring] implements it.
type workerProcesses interface {
	GoneFor(name string) (d time.Duration, isGone bool)
	Probe(ctx context.Context, name string) limpetv1.ProbeAnswer_Verdict
	Count() (inState [3]int64, deaths int64)
}

// peerCaller sends requests to other nodes. [peer.Calls] implements it.
type peerCaller interface {
	Ask(ctx context.Context, name, addr string, f *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, sent bool, err error)
	AskWhileActive(ctx context.Context, silence time.Duration, name, addr string, f *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, err error)
}

// maxHistorySilence limits the time between two parts of a finished run from another node. The whole transfer may take
// longer, because a run can have several megabytes.
const maxHistorySilence = time.Second

// maxCopySilence is the same limit for copies of the history. No caller waits for them, and the other node needs more time.
const maxCopySilence = 3 * time.Second

// nodeRequests sends requests from this node to the others: to find out whether a worker's process is alive, and to get
// finished runs that are missing in this node's history.
type nodeRequests struct {
	Name      state.NodeID // name of this node
	Members   memberList
	Processes workerProcesses
	Calls     peerCaller
	// Probes counts the finished probes.
	Probes lease.Probes
	// Heartbeats and LeaseClocks are this node's part of the clock report to a new leader.
	Heartbeats  *lease.Heartbeats
	LeaseClocks lease.Copy
}

// NodeState implements [lease.Gossip].
func (n *nodeRequests) NodeState(name state.NodeID) lease.NodeState {
	m, ok := n.Members.Member(string(name))
	switch {
	case !ok:
		return lease.NodeUnknown
	case m.State == member.Dead:
		return lease.NodeDead
	case m.State == member.Left:
		return lease.NodeLeft
	}
	return lease.NodeAlive
}

// GoneFor implements [lease.Gossip].
func (n *nodeRequests) GoneFor(process string) (time.Duration, bool) {
	return n.Processes.GoneFor(process)
}

// Servers implements [lease.Nodes].
func (n *nodeRequests) Servers() []lease.Server {
	servers := n.Members.Servers()
	out := make([]lease.Server, len(servers))
	for i, s := range servers {
		out[i] = lease.Server{Name: state.NodeID(s.ID), Addr: n.Members.PeerAddrOf(s), Voter: s.Suffrage == raft.Voter}
	}
	return out
}

// Probe implements [lease.Nodes].
func (n *nodeRequests) Probe(ctx context.Context, s lease.Server, process string) *limpetv1.ProbeAnswer {
	if s.Name == n.Name {
		return n.ProbeLocally(ctx, process)
	}
	f, _, err := n.Calls.Ask(ctx, string(s.Name), s.Addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ProbeRequest{ProbeRequest: &limpetv1.ProbeRequest{Member: process}}})
	if err != nil {
		return nil
	}
	return f.GetProbeAnswer()
}

// ProbeLocally pings a worker's process and returns the result of this node alone.
func (n *nodeRequests) ProbeLocally(ctx context.Context, process string) *limpetv1.ProbeAnswer {
	return &limpetv1.ProbeAnswer{Verdict: n.Processes.Probe(ctx, process)}
}

// AskClocks implements [lease.Nodes].
func (n *nodeRequests) AskClocks(ctx context.Context, s lease.Server, r *limpetv1.LeaseClocksRequest) *limpetv1.LeaseClocksAnswer {
	if s.Name == n.Name {
		return n.AnswerClocks(r)
	}
	f, _, err := n.Calls.Ask(ctx, string(s.Name), s.Addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_LeaseClocksRequest{LeaseClocksRequest: r}})
	if err != nil {
		return nil
	}
	return f.GetLeaseClocksAnswer()
}

// AnswerClocks handles a request of the leader about this node's copy of its clocks.
func (n *nodeRequests) AnswerClocks(r *limpetv1.LeaseClocksRequest) *limpetv1.LeaseClocksAnswer {
	return n.LeaseClocks.Answer(r, n.Heartbeats, time.Now())
}

// WorkerGossip returns counts of the worker processes in this node's gossip, and of the probes.
func (n *nodeRequests) WorkerGossip() clusterapi.WorkerGossip {
	state, deaths := n.Processes.Count()
	return clusterapi.WorkerGossip{
		Alive: state[0], Dead: state[1], Left: state[2], Deaths: deaths,
		ProbedAlive: n.Probes[lease.Alive].Load(), ProbedGone: n.Probes[lease.Gone].Load(), ProbedUnsure: n.Probes[lease.Unsure].Load(),
	}
}

// Others implements [history.Nodes].
func (n *nodeRequests) Others() (others []history.Node) {
	for _, s := range n.Members.Others() {
		others = append(others, history.Node{Name: string(s.ID), Addr: n.Members.PeerAddrOf(s)})
	}
	return others
}

// AskHistory implements [history.Nodes].
func (n *nodeRequests) AskHistory(ctx context.Context, to history.Node, r *limpetv1.HistoryRequest) (*limpetv1.HistoryAnswer, error) {
	f, err := n.Calls.AskWhileActive(ctx, maxHistorySilence, to.Name, to.Addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_HistoryRequest{HistoryRequest: r}})
	return f.GetHistoryAnswer(), err
}

// AskCopy sends a request of the history's copier. The answer is nil if the node's version doesn't support the request.
func (n *nodeRequests) AskCopy(ctx context.Context, to history.Node, r *limpetv1.HistoryCopyRequest) (*limpetv1.HistoryCopyAnswer, error) {
	f, err := n.Calls.AskWhileActive(ctx, maxCopySilence, to.Name, to.Addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_HistoryCopyRequest{HistoryCopyRequest: r}})
	return f.GetHistoryCopyAnswer(), err
}
