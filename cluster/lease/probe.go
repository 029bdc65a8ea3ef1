package lease

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// probeTimeout limits how long the leader waits for the answers of the nodes. It is longer than a node needs for
	// all its pings.
	probeTimeout = 1500 * time.Millisecond
	// probeRetryPause is the pause before a worker is probed again.
	probeRetryPause = probeTimeout + time.Second
	// maxProbes limits how many workers are probed at the same time. When a node dies, all its workers must be probed.
	maxProbes = 32
)

// Finding is the conclusion after all nodes have pinged the process of a worker.
type Finding uint8

// Findings of a probe of a worker's process.
const (
	Unsure Finding = iota // the answers of the nodes don't suffice for a decision
	Alive                 // a node has reached the process
	Gone                  // no node can reach the process any more, or it has reported that it stops
)

// Probes counts finished probes by their findings.
type Probes [Gone + 1]atomic.Int64

// Server is a server in Raft's configuration.
type Server struct {
	Name  state.NodeID
	Addr  string // address of its peer port
	Voter bool
}

// Nodes provides access to all nodes of the cluster.
type Nodes interface {
	// Servers returns the servers in the newest configuration, including this node.
	Servers() []Server
	// Probe lets a node ping the process of a worker. member is the worker's name in gossip. It returns nil if the node
	// doesn't answer.
	Probe(ctx context.Context, s Server, member string) *limpetv1.ProbeAnswer
}

// probe asks all living nodes about the process of a worker. The process is alive if a node reaches it. It is gone if
// all living nodes answer, none reaches it, and one of them has reached it before or knows that it left gossip.
// Otherwise, or if the living nodes have no majority of the voters, the finding is Unsure. isDead reports whether a
// node is certainly dead.
func probe(ctx context.Context, nodes Nodes, isDead func(state.NodeID) bool, member string) (Finding, *cause.Reason) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	servers := nodes.Servers()
	answers := make(chan *limpetv1.ProbeAnswer, len(servers))
	asked, voters, askedVoters := 0, 0, 0
	for _, s := range servers {
		if s.Voter {
			voters++
		}
		if isDead(s.Name) {
			continue
		}
		asked++
		if s.Voter {
			askedVoters++
		}
		asking.Go(func() { answers <- nodes.Probe(ctx, s, member) })
	}
	if askedVoters < voters/2+1 {
		return Unsure, nil
	}
	unanswered, silent, left := 0, 0, 0
	for range asked {
		answer := <-answers
		switch {
		case answer == nil:
			unanswered++
		case answer.GetVerdict() == limpetv1.ProbeAnswer_ALIVE:
			return Alive, nil
		case answer.GetVerdict() == limpetv1.ProbeAnswer_SILENT:
			silent++
		case answer.GetVerdict() == limpetv1.ProbeAnswer_LEFT:
			left++
		}
	}
	switch {
	case unanswered > 0:
		return Unsure, nil
	case left > 0:
		reason := cause.Because(cause.ProcessSaidGoodbye)
		return Gone, &reason
	case silent > 0:
		reason := cause.Because(cause.ProcessAnswersNobody, strconv.Itoa(asked))
		return Gone, &reason
	}
	return Unsure, nil
}
