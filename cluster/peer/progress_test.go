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

	"github.com/limpet-dev/limpet/internal/testkit"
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
				if c.fails != errors.Is(err, os.ErrDeadlineExceeded) || !c.fails && n != size {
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
