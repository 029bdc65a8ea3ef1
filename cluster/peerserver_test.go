package cluster

import (
	"net"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The leader of one group must refuse messages for the leader of another group.
func TestMessagesForAnotherGroupAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := peerHandler{&Node{}}
		h.node.leader.Store(&leader{}) // using this leader would panic
		mine, theirs := net.Pipe()
		refused := make(chan *limpetv1.PeerFrame, 1)
		go func() {
			f, _ := peer.NewFrames(mine).Read()
			refused <- f
		}()
		command := []byte{0x0a, 2, 'i', 'd', 0x52, 0} // a command with the request id "id" and no content
		question, err := h.Receive(peer.NewFrames(theirs), "node-2", &limpetv1.PeerFrame{Group: 7, Body: &limpetv1.PeerFrame_Commands{
			Commands: &limpetv1.PeerCommands{Commands: [][]byte{command}},
		}})
		back := <-refused
		if r := back.GetRefused(); back.GetGroup() != 7 || question || err != nil || len(r.GetRequestIds()) != 1 || string(r.GetRequestIds()[0]) != "id" {
			t.Errorf("commands for another group: got %v, %v", r, err)
		}
		if _, err := h.Receive(nil, "node-2", &limpetv1.PeerFrame{Group: 7, Body: &limpetv1.PeerFrame_Vouchers{Vouchers: &limpetv1.PeerVouchers{}}}); err != nil {
			t.Error(err)
		}
		if a := h.Answer(t.Context(), "node-2", &limpetv1.PeerFrame{Group: 7, Body: &limpetv1.PeerFrame_ReadIndexRequest{ReadIndexRequest: &limpetv1.ReadIndexRequest{}}}); a.GetReadIndexAnswer().GetError() != clusterapi.ErrNotLeader.Error() {
			t.Errorf("request for another group: got %v", a)
		}
	})
}
