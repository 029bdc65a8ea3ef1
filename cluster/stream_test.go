package cluster

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// blockedReader returns no data until end is closed. It simulates a sender that stops in the middle of a snapshot.
type blockedReader struct{ begun, end chan struct{} }

func (s *blockedReader) Read([]byte) (int, error) {
	close(s.begun)
	<-s.end
	return 0, io.EOF
}

const snapshotSize = 1 << 20

func snapshotRequest() *raft.InstallSnapshotRequest {
	return &raft.InstallSnapshotRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, SnapshotVersion: 1, Size: snapshotSize}
}

func TestNodeClosesDuringIncomingSnapshot(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 1, nil)
		n := b.leader()
		delete(b.nodes, string(n.Name()))
		port, err := peer.New(peer.Config{Name: "node-2", Keys: [][]byte{testKey}, Advertise: "127.0.0.1:1", Dial: b.network.NewClientEndpoint("n2").Dial, Log: hclog.NewNullLogger()})
		if err != nil {
			t.Fatal(err)
		}
		sender := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: port, Timeout: time.Minute, Logger: hclog.NewNullLogger()})
		t.Cleanup(func() { _ = sender.Close() })
		data := &blockedReader{make(chan struct{}), make(chan struct{})}
		sent := make(chan error, 1)
		go func() {
			var resp raft.InstallSnapshotResponse
			sent <- sender.InstallSnapshot("node-1", peer.Target("node-1", raft.ServerAddress(n.peerPort.Addr().String())), snapshotRequest(), &resp, io.MultiReader(&zeroReader{snapshotSize / 2}, data))
		}()
		<-data.begun
		time.Sleep(10 * delay) // the node has received the first half
		testkit.Takes(t, 0, func() {
			if err := n.Close(t.Context()); err != nil {
				t.Error(err)
			}
		})
		close(data.end)
		if err := <-sent; err == nil {
			t.Error("the snapshot was sent completely")
		}
	})
}

// zeroReader returns a limited number of zero bytes.
type zeroReader struct{ remaining int }

func (z *zeroReader) Read(b []byte) (int, error) {
	if z.remaining == 0 {
		return 0, io.EOF
	}
	b = b[:min(len(b), z.remaining)]
	clear(b)
	z.remaining -= len(b)
	return len(b), nil
}
