package cluster

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// peerHandler handles messages from other nodes.
type peerHandler struct{ node *Node }

// Receive implements peer.Handler. It handles messages that need no answer. If f is a request, which needs an answer,
// Receive does nothing and returns true.
func (h peerHandler) Receive(c *peer.Frames, from string, f *limpetv1.PeerFrame) (question bool, err error) {
	l := h.node.leader.Load()
	if f.GetGroup() != groupID {
		l = nil // the message is for the leader of a group that this node doesn't have
	}
	switch body := f.GetBody().(type) {
	case *limpetv1.PeerFrame_Commands:
		return false, enqueueCommands(l, c, f.GetGroup(), body.Commands)
	case *limpetv1.PeerFrame_Vouchers:
		if l != nil {
			l.leaseWatch.RecordBatch(state.NodeID(from), lease.ReadBatch(body.Vouchers))
			l.disks.record(from, body.Vouchers.GetDiskFree(), body.Vouchers.GetDiskSize())
			if m := body.Vouchers.GetMemory(); m != nil {
				l.RecordMemory(clusterapi.Memory{Node: from, Limit: m.GetLimit(), Used: m.GetUsed()})
			}
		}
		return false, nil
	}
	return true, nil
}

// enqueueCommands adds commands from another node to the leader's queue, and returns the refused ones to that node. l
// is nil if this node doesn't run the leader's duties.
func enqueueCommands(l *leader, c *peer.Frames, group uint32, f *limpetv1.PeerCommands) error {
	offers, unknown, err := forward.ReadFrame(f)
	if err != nil {
		return err
	}
	refusals := []forward.Refusal{unknown}
	if l != nil {
		refusals = append(refusals, l.Enqueue(offers)...)
	} else {
		refusals = append(refusals, forward.RefuseAll(offers))
	}
	for i := range refusals {
		if len(refusals[i].IDs) == 0 {
			continue
		}
		if err := c.Write(&limpetv1.PeerFrame{Group: group, Body: &limpetv1.PeerFrame_Refused{Refused: refusals[i].EncodeFrame()}}); err != nil {
			return err
		}
	}
	return nil
}

// askNodesToResendCommands informs all connected nodes that this node no longer handles commands as the leader, so that
// they send their unanswered commands again.
func (n *Node) askNodesToResendCommands() {
	n.peerServer.Broadcast(func() *limpetv1.PeerFrame {
		return &limpetv1.PeerFrame{Group: groupID, Body: &limpetv1.PeerFrame_Refused{Refused: &limpetv1.PeerRefused{}}}
	}, n.wg.Go)
}

// Answer implements peer.Handler. It answers a request from another node.
func (h peerHandler) Answer(ctx context.Context, from string, f *limpetv1.PeerFrame) *limpetv1.PeerFrame {
	n := h.node
	if f.GetGroup() != groupID {
		if f.GetReadIndexRequest() != nil {
			return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ReadIndexAnswer{ReadIndexAnswer: &limpetv1.ReadIndexAnswer{Error: clusterapi.ErrNotLeader.Error()}}}
		}
		return &limpetv1.PeerFrame{}
	}
	switch body := f.GetBody().(type) {
	case *limpetv1.PeerFrame_ReadIndexRequest:
		return n.group.AnswerReadIndex(ctx)
	case *limpetv1.PeerFrame_NodeStatusRequest:
		return n.answerStatus(ctx, body.NodeStatusRequest)
	case *limpetv1.PeerFrame_BootstrapRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_BootstrapAnswer{BootstrapAnswer: n.nodes.AnswerFormRequest(from, body.BootstrapRequest)}}
	case *limpetv1.PeerFrame_MembershipRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_MembershipAnswer{MembershipAnswer: n.nodes.AnswerMembershipRequest(ctx, body.MembershipRequest)}}
	case *limpetv1.PeerFrame_ProgressReport:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ProgressAnswer{ProgressAnswer: n.voter.Answer(ctx, from, body.ProgressReport)}}
	case *limpetv1.PeerFrame_ProbeRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ProbeAnswer{ProbeAnswer: n.nodeRequests.ProbeLocally(ctx, body.ProbeRequest.GetMember())}}
	case *limpetv1.PeerFrame_LeaseClocksRequest:
		if _, leader := n.group.Raft().LeaderWithID(); string(leader) != from && body.LeaseClocksRequest.GetStore() != nil {
			return &limpetv1.PeerFrame{} // a leader that was replaced has missed heartbeats
		}
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_LeaseClocksAnswer{LeaseClocksAnswer: n.nodeRequests.AnswerClocks(body.LeaseClocksRequest)}}
	case *limpetv1.PeerFrame_WaitsRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_WaitsAnswer{WaitsAnswer: n.waits.Report(n.View(), body.WaitsRequest)}}
	case *limpetv1.PeerFrame_HistoryRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_HistoryAnswer{HistoryAnswer: n.answerHistory(ctx, body.HistoryRequest)}}
	case *limpetv1.PeerFrame_HistoryCopyRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_HistoryCopyAnswer{HistoryCopyAnswer: n.answerHistoryCopy(ctx, body.HistoryCopyRequest)}}
	case *limpetv1.PeerFrame_ErasureTurnRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ErasureTurnAnswer{ErasureTurnAnswer: n.answerErasureTurn()}}
	default:
		return &limpetv1.PeerFrame{} // the request comes from a newer build
	}
}
