package cluster

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Traced returns the position of the last run whose trace was exported to OpenTelemetry. Runs are exported in the order
// in which they end. The result is the zero value if this node knows of no exported run.
func (n *Node) Traced() state.RunEnd {
	if at := n.lastTracedRun.Load(); at != nil {
		return *at
	}
	return state.RunEnd{}
}

// NoteTraced records that the traces of all runs up to at were exported, and informs the connected nodes. So the next
// leader can continue after this run.
func (n *Node) NoteTraced(at state.RunEnd) {
	n.recordLastTracedRun(at)
	n.peerServer.Broadcast(func() *limpetv1.PeerFrame {
		return &limpetv1.PeerFrame{Group: groupID, Body: &limpetv1.PeerFrame_Traced{Traced: &limpetv1.PeerTraced{Instant: int64(at.At), RunId: string(at.Run)}}}
	}, n.wg.Go)
}

// recordLastTracedRun stores the later one of two positions: the stored position and at. Messages of a former leader
// can arrive late.
func (n *Node) recordLastTracedRun(at state.RunEnd) {
	for {
		old := n.lastTracedRun.Load()
		if isLate := old != nil && !old.Before(at); isLate || n.lastTracedRun.CompareAndSwap(old, &at) {
			return
		}
	}
}
