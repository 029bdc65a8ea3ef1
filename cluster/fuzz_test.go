package cluster

import (
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/peer"
)

// encodeFrames encodes messages in the format of the peer port.
func encodeFrames(list ...proto.Message) (out []byte) {
	for _, m := range list {
		b, err := proto.Marshal(m)
		if err != nil {
			panic(err)
		}
		out = append(binary.BigEndian.AppendUint32(out, uint32(len(b))), b...)
	}
	return out
}

// FuzzPeerFrames connects to a node as another node would, and then sends arbitrary data. The node must keep running.
func FuzzPeerFrames(f *testing.F) {
	b := newLoopbackCluster(f, 1, nil)
	b.start(b.names...)
	b.awaitReady()
	node := b.leader()
	command := func(c *limpetv1.Command) []byte {
		c.RequestId = []byte("0123456789abcdef")
		data, err := proto.Marshal(c)
		if err != nil {
			f.Fatal(err)
		}
		return data
	}
	for _, m := range []*limpetv1.PeerFrame{
		{Body: &limpetv1.PeerFrame_Commands{Commands: &limpetv1.PeerCommands{Resent: []uint32{0}, Commands: [][]byte{
			command(clustertest.RegisterWorker(1)), command(clustertest.Bootstrap()), command(&limpetv1.Command{}), {0xff},
		}}}},
		{Body: &limpetv1.PeerFrame_Vouchers{Vouchers: &limpetv1.PeerVouchers{Vouchers: []*limpetv1.Voucher{{WorkerId: "w", AgeMillis: 1 << 40}}}}},
		{Id: 7, Body: &limpetv1.PeerFrame_NodeStatusRequest{NodeStatusRequest: &limpetv1.NodeStatusRequest{WithHash: true, WaitInstant: -1}}},
		{Id: 7, Body: &limpetv1.PeerFrame_ReadIndexRequest{}},
		{Id: 7, Body: &limpetv1.PeerFrame_BootstrapRequest{BootstrapRequest: &limpetv1.BootstrapRequest{Names: []string{"x", ""}, Expect: -1}}},
		{Id: 7, Body: &limpetv1.PeerFrame_MembershipRequest{MembershipRequest: &limpetv1.MembershipRequest{Node: "nobody"}}},
		{Id: 7, Body: &limpetv1.PeerFrame_ProbeRequest{ProbeRequest: &limpetv1.ProbeRequest{Member: "nobody"}}},
		{Id: 7, Body: &limpetv1.PeerFrame_HistoryRequest{}},
	} {
		f.Add(encodeFrames(m))
	}
	f.Add([]byte{0xff, 0xff, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, data []byte) {
		here, there := net.Pipe()
		server := peer.NewServer(peerHandler{node}, hclog.NewNullLogger())
		done := make(chan struct{})
		go func() { server.Serve(t.Context(), here, "other"); close(done) }()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		_ = there.SetWriteDeadline(time.Now().Add(time.Minute))
		_, _ = there.Write(append(encodeFrames(&limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Hello{Hello: &limpetv1.PeerHello{Node: "other"}}}), data...))
		_ = there.Close()
		<-done
		if got := node.NodeStatus(t.Context(), &limpetv1.NodeStatusRequest{}); got.GetState() == "" {
			t.Error("got no status from the node")
		}
	})
}
