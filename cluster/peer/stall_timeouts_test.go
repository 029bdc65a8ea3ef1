package peer

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// readSlowly reads rate bytes per second until the connection ends or total bytes have arrived. If total is 0, there is
// no limit.
func readSlowly(conn net.Conn, rate, total int) {
	for got := 0; total == 0 || got < total; {
		time.Sleep(time.Second)
		n, err := io.ReadFull(conn, make([]byte, rate))
		if got += n; err != nil {
			return
		}
	}
}

// A transfer may take longer than its deadline as long as it makes progress. For example, a message of 4 MiB needs 40 s
// on a connection with 100 KiB/s.
func TestDeadlineLimitsTimeWithoutProgress(t *testing.T) {
	const size, rate = 4 << 20, 100 << 10
	for _, c := range []struct {
		name       string
		stallLimit time.Duration // time until the deadline that the caller sets
		stops      int           // number of bytes after which the other end stops reading; 0 for never
		fails      bool
		within     time.Duration // maximum time until the error, after the other end has stopped
	}{
		{"a frame", writeTimeout, 0, false, 0},
		{"a message of Raft", maxStall, 0, false, 0},
		{"a snapshot", time.Hour, 0, false, 0},
		{"without a deadline", 0, 0, false, 0},
		{"a frame to a stalled node", writeTimeout, size / 2, true, writeTimeout + writeTimeout/checksPerWrite},
		{"a message of Raft to a stalled node", maxStall, size / 2, true, maxStall + maxStall/checksPerWrite},
		{"a snapshot to a stalled node", time.Hour, size / 2, true, maxStall + maxStall/checksPerWrite},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				near, far := net.Pipe()
				conn, stopped := newStallLimitedConn(near), make(chan time.Time, 1)
				go func() {
					readSlowly(far, rate, c.stops)
					stopped <- time.Now()
				}()
				if c.stallLimit != 0 {
					if err := conn.SetDeadline(time.Now().Add(c.stallLimit)); err != nil {
						t.Fatal(err)
					}
				}
				n, err := conn.Write(make([]byte, size))
				if c.fails != errors.Is(err, os.ErrDeadlineExceeded) || (!c.fails && n != size) {
					t.Errorf("got %d of %d bytes written: %v", n, size, err)
				}
				if c.fails {
					if took := time.Since(<-stopped); took > c.within {
						t.Errorf("got an error %v after the other end had stopped, want at most %v", took, c.within)
					}
				}
				_, _ = near.Close(), far.Close()
			})
		})
	}
}

// Raft sets the deadline for the answer before it sends the request. The time for sending a large request must not
// count.
func TestReadDeadlineBeginsAfterTheRequest(t *testing.T) {
	for _, c := range []struct {
		name  string
		after time.Duration // time between the arrival of the whole request and the answer
		ok    bool
	}{
		{"soon", maxStall - time.Second, true},
		{"too late", maxStall + 2*time.Second, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const size, rate = 1 << 20, 64 << 10 // the transfer takes 16 s
				near, far := net.Pipe()
				conn, ended := newStallLimitedConn(near), make(chan struct{})
				go func() {
					defer close(ended)
					readSlowly(far, rate, size)
					time.Sleep(c.after)
					_, _ = far.Write([]byte("ok"))
				}()
				if err := conn.SetDeadline(time.Now().Add(maxStall)); err != nil {
					t.Fatal(err)
				}
				answer := make(chan error, 1)
				go func() { // Raft's pipelines also read and write at the same time
					_, err := io.ReadFull(conn, make([]byte, 2))
					answer <- err
				}()
				if _, err := conn.Write(make([]byte, size)); err != nil {
					t.Fatal(err)
				}
				if err := <-answer; (err == nil) != c.ok {
					t.Errorf("got error %v for the answer", err)
				}
				_, _ = near.Close(), far.Close()
				<-ended
			})
		})
	}
}

// A machine that loses its power does not close its connections. When it has returned, other nodes must close the old
// connections, even in the middle of a snapshot transfer.
func TestConnectionsToAnEarlierProcessAreClosed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		node := w.openNode("node-1", testKey)
		var at atomic.Pointer[string] // current address of node-2
		node.cfg.Dial = func(ctx context.Context, _ string) (net.Conn, error) { return w.dial(ctx, *at.Load()) }
		dial := func(purpose string) *trackedConn {
			t.Helper()
			conn, err := node.dial(t.Context(), "node-2", "node-2:1", purpose, time.Second)
			if err != nil {
				t.Fatal(err)
			}
			return conn.(*trackedConn) //nolint:forcetypeassert // always true
		}
		isOpen := func(c *trackedConn) bool {
			node.mu.Lock()
			defer node.mu.Unlock()
			_, ok := node.openConns[c]
			return ok
		}
		before := w.openNode("node-2", testKey)
		at.Store(&before.addr)
		earlier := []*trackedConn{dial(raftProtocol), dial(raftProtocol), dial(framesProtocol)}
		for i, c := range earlier {
			if !isOpen(c) {
				t.Errorf("connection %d was closed while the process was running", i)
			}
		}
		after := w.openNode("node-2", testKey)
		at.Store(&after.addr)
		now := dial(raftProtocol)
		for i, c := range earlier {
			if isOpen(c) {
				t.Errorf("connection %d to the earlier process is still open", i)
			}
		}
		if !isOpen(now) {
			t.Error("the new connection was closed")
		}
		_ = now.Close()
	})
}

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
