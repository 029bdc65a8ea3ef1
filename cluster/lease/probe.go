package lease

import (
	"context"
	"slices"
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
	// AskClocks sends a request to the [Copy] of a node. It returns nil if the node doesn't answer.
	AskClocks(ctx context.Context, s Server, r *limpetv1.LeaseClocksRequest) *limpetv1.LeaseClocksAnswer
}

// probe asks all living nodes about the process of a worker. The process is alive if a node reaches it. It is gone if
// all living nodes answer, none reaches it, and one of them has reached it before or knows that it left gossip.
// Otherwise, or if these nodes have no majority of the voters, the finding is Unsure.
//
// isDead reports whether a node is certainly dead. Gossip needs seconds for that, so the answer of a node for which
// isMissing is true isn't needed either. Such a node is still asked.
func probe(ctx context.Context, nodes Nodes, isDead, isMissing func(state.NodeID) bool, member string) (Finding, *cause.Reason) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	servers := nodes.Servers()
	majority := countVoters(servers)/2 + 1
	unanswered := slices.DeleteFunc(slices.Clone(servers), func(s Server) bool { return isDead(s.Name) })
	if countVoters(unanswered) < majority {
		return Unsure, nil
	}
	type reply struct {
		from   Server
		answer *limpetv1.ProbeAnswer
	}
	replies := make(chan reply, len(unanswered))
	for _, s := range unanswered {
		asking.Go(func() { replies <- reply{s, nodes.Probe(ctx, s, member)} })
	}
	var answered []Server
	verdicts := map[limpetv1.ProbeAnswer_Verdict]bool{}
	for range cap(replies) {
		r := <-replies
		if r.answer == nil {
			continue
		}
		verdicts[r.answer.GetVerdict()] = true
		answered = append(answered, r.from)
		unanswered = slices.DeleteFunc(unanswered, func(s Server) bool { return s == r.from })
		needsMoreAnswers := countVoters(answered) < majority || slices.ContainsFunc(unanswered, func(s Server) bool { return !isMissing(s.Name) })
		switch {
		case verdicts[limpetv1.ProbeAnswer_ALIVE]:
			return Alive, nil
		case needsMoreAnswers:
		case verdicts[limpetv1.ProbeAnswer_LEFT]:
			return Gone, new(cause.Because(cause.ProcessSaidGoodbye))
		case verdicts[limpetv1.ProbeAnswer_SILENT]:
			return Gone, new(cause.Because(cause.ProcessAnswersNobody, strconv.Itoa(len(answered))))
		}
	}
	return Unsure, nil
}

func countVoters(servers []Server) (n int) {
	for _, s := range servers {
		if s.Voter {
			n++
		}
	}
	return n
}
