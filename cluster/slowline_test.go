package cluster_test

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/cluster/raftnet"
)

// slowNetwork is a network in memory. Each connection transfers bytesPerSecond in each direction.
type slowNetwork struct {
	bytesPerSecond int
	sentBytes      atomic.Int64
	listeners      map[string]chan net.Conn // listeners by address
}

func (l *slowNetwork) dial(ctx context.Context, addr string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case l.listeners[addr] <- &slowConn{far, l}:
		return &slowConn{near, l}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// slowConn delays each write by the time that the network needs to transfer it.
type slowConn struct {
	net.Conn

	slowNetwork *slowNetwork
}

func (c *slowConn) Write(b []byte) (done int, err error) {
	for len(b) > 0 && err == nil {
		n := min(len(b), 64<<10)
		time.Sleep(time.Duration(n) * time.Second / time.Duration(c.slowNetwork.bytesPerSecond))
		n, err = c.Conn.Write(b[:n])
		c.slowNetwork.sentBytes.Add(int64(n))
		done, b = done+n, b[n:]
	}
	return done, err
}

// memoryListener accepts the connections of one node in a slowNetwork.
type memoryListener struct {
	addr   string
	conns  chan net.Conn
	closed chan struct{}
}

func (e *memoryListener) Network() string { return "memory" }
func (e *memoryListener) String() string  { return e.addr }
func (e *memoryListener) Addr() net.Addr  { return e }
func (e *memoryListener) Close() error    { close(e.closed); return nil }

func (e *memoryListener) Accept() (net.Conn, error) {
	select {
	case c := <-e.conns:
		return c, nil
	case <-e.closed:
		return nil, net.ErrClosed
	}
}

// raftServer runs Raft with the same transport as a real node.
type raftServer struct {
	*raft.Raft
	close func()
}

func openRaftServer(t *testing.T, l *slowNetwork, name string, store *raft.InmemStore) *raftServer {
	t.Helper()
	e := &memoryListener{addr: name + ":1", conns: make(chan net.Conn), closed: make(chan struct{})}
	l.listeners[e.addr] = e.conns
	port, err := peer.New(peer.Config{Name: name, Keys: [][]byte{[]byte("0123456789abcdef")}, Listener: e, Dial: l.dial, Log: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	go port.Run()
	inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: port, MaxPool: 3, Timeout: 10 * time.Second, Logger: hclog.NewNullLogger()})
	transport := raftnet.New(inner, raftnet.Config{
		Acks: &quorum.Acks{}, Handover: time.Second, LimitStalls: func(r io.Reader) io.Reader { return r },
		Target: func(id raft.ServerID, at raft.ServerAddress) raft.ServerAddress { return peer.Target(id, at) },
	})
	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.Logger, cfg.NoLegacyTelemetry = raft.ServerID(name), hclog.NewNullLogger(), true
	r, err := raft.NewRaft(cfg, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), transport)
	if err != nil {
		t.Fatal(err)
	}
	transport.SetNode(r)
	return &raftServer{r, func() {
		down := r.Shutdown()
		port.EndRaft()
		if err := down.Error(); err != nil {
			t.Error(err)
		}
		_ = transport.Close()
		transport.CloseStreams()
		port.Shutdown()
	}}
}

// Raft sends many entries in one message. On a slow connection, such a message takes longer than a timeout, and must
// not be sent again and again.
func TestNewNodeCatchesUpOverSlowNetwork(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name          string
		entries, size int
		rate          int // bytes per second
	}{
		{"70 entries of 1 MiB at 5 MiB/s", 70, mib, 5 * mib},
		{"20 entries of 4 MiB at 5 MiB/s", 20, 4 * mib, 5 * mib},
		{"an entry of 4 MiB at 0.2 MiB/s", 1, 4 * mib, mib / 5},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &slowNetwork{bytesPerSecond: c.rate, listeners: map[string]chan net.Conn{}}
				// Virtual time stops when this function returns, so the network must first finish its last write.
				defer time.Sleep(time.Second)
				store := raft.NewInmemStore()
				first := raft.Configuration{Servers: []raft.Server{{ID: "node-1", Address: "node-1:1"}}}
				logs, data := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(first)}}, make([]byte, c.size)
				for i := range c.entries {
					logs = append(logs, &raft.Log{Index: uint64(i) + 2, Term: 1, Data: data})
				}
				if err := store.StoreLogs(logs); err != nil {
					t.Fatal(err)
				}
				if err := store.SetUint64([]byte("CurrentTerm"), 1); err != nil {
					t.Fatal(err)
				}
				leader := openRaftServer(t, l, "node-1", store)
				defer leader.close()
				<-leader.LeaderCh()
				other := openRaftServer(t, l, "node-2", raft.NewInmemStore())
				defer other.close()
				if err := leader.AddNonvoter("node-2", "node-2:1", 0, 0).Error(); err != nil {
					t.Fatal(err)
				}
				total := c.entries * c.size
				needs := time.Duration(total) * time.Second / time.Duration(c.rate)
				for began := time.Now(); other.LastIndex() < leader.LastIndex(); time.Sleep(100 * time.Millisecond) {
					if time.Since(began) > needs+needs/4+time.Second {
						t.Errorf("after %v and %d of %d MiB: got entry %d of %d", time.Since(began), l.sentBytes.Load()/mib, total/mib, other.LastIndex(), leader.LastIndex())
						return
					}
				}
				if sent := l.sentBytes.Load(); sent > int64(total+total/10) {
					t.Errorf("sent %d bytes for a log of %d", sent, total)
				}
			})
		})
	}
}
