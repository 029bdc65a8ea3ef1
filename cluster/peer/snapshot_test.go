package peer

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/testkit"
)

// newDialOnlyPort returns a port without a listener.
func (w *testNetwork) newDialOnlyPort() *Port {
	t := w.tb
	t.Helper()
	p, err := New(Config{Name: "node-1", Keys: [][]byte{testKey}, Advertise: "127.0.0.1:1", Dial: w.dial, Log: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Raft's main goroutine reads the snapshot, so the node can't vote during a stall.
func TestStalledSnapshotTransferIsInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		port := w.newDialOnlyPort()
		pair := func() (*trackedConn, net.Conn) {
			mine, theirs := net.Pipe()
			return port.trackConn(mine, false), theirs
		}
		sends, sender := pair()
		lives, other := pair()
		frames, peer := pair()
		sends.recordData()
		lives.recordData()
		reads := func(from io.Reader) <-chan error {
			ended := make(chan error, 1)
			go func() {
				_, err := io.Copy(io.Discard, from)
				ended <- err
			}()
			return ended
		}
		snapshot, calls, talk := reads(port.LimitStalls(sends)), reads(lives), reads(frames)
		const pieces = 5
		for range pieces { // a slow transfer that makes progress must not be interrupted
			time.Sleep(snapshotStallTimeout - time.Second)
			for _, c := range []net.Conn{sender, other} {
				if _, err := c.Write([]byte("piece")); err != nil {
					t.Fatal(err)
				}
			}
		}
		time.Sleep(time.Second)
		if _, err := other.Write([]byte("vote")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(snapshotStallTimeout)
		if len(snapshot) == 0 {
			t.Error("the stalled transfer was not interrupted")
		}
		if len(calls)+len(talk) > 0 {
			t.Error("another connection was closed")
		}
		for _, c := range []net.Conn{sender, other, peer} {
			_ = c.Close()
		}
		for _, ended := range []<-chan error{snapshot, calls, talk} {
			if err := <-ended; err != nil && !errors.Is(err, io.ErrClosedPipe) {
				t.Error(err)
			}
		}
	})
}

const snapshotSize = 1 << 20

func snapshotRequest() *raft.InstallSnapshotRequest {
	return &raft.InstallSnapshotRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}, SnapshotVersion: 1, Size: snapshotSize}
}

// This node sends a snapshot, and the other node doesn't read it. The test for a snapshot that this node receives is in
// package cluster.
func TestEndRaftInterruptsASnapshotTransfer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		deaf, port := w.openNode("node-2", testKey), w.newDialOnlyPort()
		sender := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: port, Timeout: time.Hour, Logger: hclog.NewNullLogger()})
		t.Cleanup(func() { _ = sender.Close() })
		sent := make(chan error, 1)
		go func() {
			var resp raft.InstallSnapshotResponse
			sent <- sender.InstallSnapshot("node-2", Target("node-2", raft.ServerAddress(deaf.addr)), snapshotRequest(), &resp, &zeroReader{snapshotSize})
		}()
		<-deaf.raftConns
		synctest.Wait()
		port.EndRaft()
		if err := <-sent; err == nil {
			t.Error("got no error for the snapshot")
		}
		if conn, err := port.Dial(Target("node-2", raft.ServerAddress(deaf.addr)), time.Hour); err == nil {
			t.Errorf("got a new connection after EndRaft: %v", conn)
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
