package admin

import (
	"context"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// explainNodeStatus explains the state of a node, from its own status and the status of the other nodes.
func explainNodeStatus(st clusterapi.ClusterStatus, n *clusterapi.NodeStatus) *limpetv1.Explanation {
	out := &limpetv1.Explanation{Kind: "node", Id: string(n.Name), Name: string(n.Name), State: n.State, StateSeconds: -1}
	if n.Since > 0 {
		out.StateSeconds = n.Since.Seconds()
	}
	add := func(why cause.Reason, evidence ...string) {
		out.Reasons = append(out.Reasons, nodeReason(why, evidence...))
	}
	if st.Leader == "" {
		add(noQuorumReason(st))
	}
	switch {
	case n.Error != "":
		add(cause.Because(cause.NodeUnreachable), n.Error, "gossip state: "+n.Gossip)
	case n.State == clusterapi.StateAbstaining:
		add(cause.Because(cause.NodeAbstains), fmt.Sprintf("applied log entries: %d", n.Applied))
	case !n.Voter:
		add(cause.Because(cause.NodeWithoutVote), fmt.Sprintf("applied log entries: %d", n.Applied))
	}
	if n.DiskFails {
		add(cause.Because(cause.DiskFails))
	}
	if len(out.GetReasons()) > 0 {
		out.Primary = out.GetReasons()[0].GetCode()
	}
	return out
}

// noQuorumReason returns the reason that there is no leader, and how many voting nodes are reachable.
func noQuorumReason(st clusterapi.ClusterStatus) (cause.Reason, string) {
	voters, alive := 0, 0
	for i := range st.Nodes {
		if !st.Nodes[i].Voter {
			continue
		}
		if voters++; st.Nodes[i].Error == "" && st.Nodes[i].State != clusterapi.StateAbstaining {
			alive++
		}
	}
	return cause.Because(cause.NoQuorum), fmt.Sprintf("%d of %d voting nodes are reachable, and %d are needed", alive, voters, voters/2+1)
}

func nodeReason(why cause.Reason, evidence ...string) *limpetv1.ExplainedReason {
	g := say.GuideTo(why, "", "")
	return &limpetv1.ExplainedReason{Code: why.Code.Name(), Class: string(g.Urgency), Summary: g.Summary, ClearsWhen: g.Clears, Action: g.Do, ActionSolves: g.Solves, Evidence: evidence}
}

// reasonsProlongedByElection contains the reasons for waiting that can last longer after an election. A new leader first gives
// silent workers time to reconnect, before it declares them lost.
var reasonsProlongedByElection = map[string]bool{ //nolint:gochecknoglobals // never changed
	cause.PinStreamDown.Name(): true, cause.DispatchedNotStarted.Name(): true, cause.WorkerSuspect.Name(): true,
}

// statusTimeout limits how long an explanation waits for the status of the nodes.
const statusTimeout = 2 * time.Second

// addLeaderReasons adds reasons that are not part of the state: that there is no leader, or that this node has only
// just become the leader. If there is no leader, this becomes the primary reason, because nothing else can change until
// there is a leader.
func (s *Service) addLeaderReasons(ctx context.Context, e *limpetv1.Explanation, current bool) {
	if s.cfg.LeaderSettles != nil && reasonsProlongedByElection[e.GetPrimary()] {
		if left := s.cfg.LeaderSettles(); left > 0 {
			e.Reasons = append(e.GetReasons(), nodeReason(cause.Because(cause.LeaderSettling, left.Round(time.Second).String())))
		}
	}
	if current {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	if st, err := s.calls.ClusterStatus(ctx, clusterapi.WithoutHashes); err == nil && st.Leader == "" {
		e.Reasons = append([]*limpetv1.ExplainedReason{nodeReason(noQuorumReason(st))}, e.GetReasons()...)
		e.Primary = e.GetReasons()[0].GetCode()
	}
}
