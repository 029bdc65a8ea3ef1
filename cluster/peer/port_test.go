package peer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	testKey  = []byte("0123456789abcdef0123456789abcdef")
	otherKey = []byte("fedcba9876543210fedcba9876543210")
)

// testNetwork opens the ports and connections of a test.
type testNetwork struct {
	tb     testing.TB
	listen func() (net.Listener, error) // opens a new port
	dial   func(ctx context.Context, addr string) (net.Conn, error)
}

// newTestNetwork returns a network in memory that delivers all data at once.
func newTestNetwork(tb testing.TB) *testNetwork {
	tb.Helper()
	testkit.RequireVirtualTime(tb)
	host, port := nettest.New(rand.New(rand.NewPCG(1, 1)), nettest.Quality{}).NewNodeEndpoint("n1"), 0
	tb.Cleanup(host.Close)
	return &testNetwork{tb: tb, dial: host.Dial, listen: func() (net.Listener, error) {
		port++
		return host.Listen(":" + strconv.Itoa(port))
	}}
}

// testNode is a port that answers each frame with the same frame, and records the names of connected nodes.
type testNode struct {
	*Port
	addr           string
	connectedNodes chan string
}

func (w *testNetwork) openNode(name string, keys ...[]byte) *testNode {
	tb := w.tb
	tb.Helper()
	ln, err := w.listen()
	if err != nil {
		tb.Fatal(err)
	}
	b := &testNode{addr: ln.Addr().String(), connectedNodes: make(chan string, 8)}
	b.Port, err = New(Config{Name: name, Keys: keys, Listener: ln, Dial: w.dial, Log: hclog.NewNullLogger(), Serve: func(conn net.Conn, from string) {
		defer func() { _ = conn.Close() }()
		b.connectedNodes <- from
		for f := NewFrames(conn); ; {
			got, err := f.Read()
			if err != nil || f.Write(got) != nil {
				return
			}
		}
	}})
	if err != nil {
		tb.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		b.Run()
	}()
	tb.Cleanup(func() {
		b.Shutdown()
		<-done
	})
	return b
}

// ask sends a request to another node, and returns the error.
func (b *testNode) ask(t *testing.T, name, addr string) error {
	t.Helper()
	calls := NewCalls(b.Port, "test", func(uint32, *limpetv1.PeerRefused) {}, func() {})
	defer calls.Close()
	c, err := calls.Conn(t.Context(), name, addr)
	if err != nil {
		return err
	}
	_, err = c.Call(t.Context(), &limpetv1.PeerFrame{})
	return err
}

func TestBothNodesMustProveTheKey(t *testing.T) {
	for _, c := range []struct {
		name             string
		dialer, listener [][]byte
		ok               bool
	}{
		{"one key", [][]byte{testKey}, [][]byte{testKey}, true},
		{"dev nodes without key", [][]byte{nil}, [][]byte{nil}, true},
		{"another key", [][]byte{otherKey}, [][]byte{testKey}, false},
		{"no key at the dialer", [][]byte{nil}, [][]byte{testKey}, false},
		{"no key at the listener", [][]byte{testKey}, [][]byte{nil}, false},
		{"keys that change, seen by the dialer", [][]byte{testKey, otherKey}, [][]byte{otherKey, testKey}, true},
		{"a new key that is not yet accepted", [][]byte{otherKey, testKey}, [][]byte{testKey}, false},
		{"an old key that is still accepted", [][]byte{testKey}, [][]byte{testKey, otherKey}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newTestNetwork(t)
				dialer, listener := w.openNode("node-1", c.dialer...), w.openNode("node-2", c.listener...)
				err := dialer.ask(t, "node-2", listener.addr)
				if (c.ok && err != nil) || (!c.ok && !errors.Is(err, ErrWrongKey)) {
					t.Errorf("got error %v for frames", err)
				}
				if c.ok && <-listener.connectedNodes != "node-1" {
					t.Error("the listener got a wrong name for the dialer")
				}
				conn, err := dialer.Dial(Target("node-2", raft.ServerAddress(listener.addr)), time.Second)
				if (c.ok && err != nil) || (!c.ok && !errors.Is(err, ErrWrongKey)) {
					t.Errorf("got error %v for Raft", err)
				}
				if err == nil {
					_ = conn.Close()
				}
			})
		})
	}
}

func TestKeyCanBeChangedInSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, b := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
		for _, step := range [][][]byte{{testKey, otherKey}, {otherKey, testKey}, {otherKey}} {
			for _, n := range []*testNode{a, b} {
				if err := n.SetKeys(step); err != nil {
					t.Fatal(err)
				}
				if err := errors.Join(a.ask(t, "node-2", b.addr), b.ask(t, "node-1", a.addr)); err != nil {
					t.Fatal(err)
				}
			}
		}
		if late := w.openNode("node-3", testKey); !errors.Is(late.ask(t, "node-1", a.addr), ErrWrongKey) {
			t.Error("a node with the old key was accepted")
		}
	})
}

// After a recovery, old nodes may return with a quorum and a higher term. Their Raft would make the nodes of the
// recovered cluster followers.
func TestRaftOfAnotherClusterIsRefused(t *testing.T) {
	for _, c := range []struct {
		name, dialer, listener, later string
		ok                            bool
	}{
		{"one cluster", "a", "a", "a", true},
		{"another", "a", "b", "b", false},
		{"a dialer without a cluster, or of an earlier version", "", "b", "b", true},
		{"a listener without a cluster", "a", "", "a", true},
		{"a listener that joins another cluster later", "a", "", "b", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newTestNetwork(t)
				dialer, listener := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
				dialer.SetCluster(c.dialer)
				listener.SetCluster(c.listener)
				go func() {
					for {
						conn, err := listener.Accept()
						if err != nil {
							return
						}
						listener.SetCluster(c.later)
						_, _ = conn.Write([]byte("x"))
					}
				}()
				conn, err := dialer.Dial(Target("node-2", raft.ServerAddress(listener.addr)), 10*time.Second)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = conn.Close() }()
				_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second))
				_, err = conn.Read(make([]byte, 1))
				if (c.ok && err != nil) || (!c.ok && (err == nil || errors.Is(err, os.ErrDeadlineExceeded))) {
					t.Errorf("got error %v when reading from the listener's Raft", err)
				}
				if err := dialer.ask(t, "node-2", listener.addr); err != nil {
					t.Errorf("got error %v for frames, which all nodes may exchange", err)
				}
			})
		})
	}
}

// If the connections of a removed cluster key stayed open, a removed node could continue to send commands and Raft
// messages.
func TestRemovedKeyClosesConnections(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a := w.openNode("node-1", otherKey, testKey)
		stays, goes := w.openNode("node-2", otherKey), w.openNode("node-3", testKey, otherKey)
		var conns []net.Conn
		for _, b := range []*testNode{stays, goes} {
			raw, err := b.dial(t.Context(), "node-1", a.addr, framesProtocol, time.Second)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = raw.Close() }()
			conns = append(conns, raw)
			<-a.connectedNodes
		}
		if err := a.SetKeys([][]byte{otherKey}); err != nil {
			t.Fatal(err)
		}
		for i, ok := range []bool{true, false} {
			f := NewFrames(conns[i])
			_ = conns[i].SetReadDeadline(time.Now().Add(10 * time.Second))
			err := f.Write(&limpetv1.PeerFrame{Id: 1})
			if err == nil {
				_, err = f.Read()
			}
			if (err == nil) != ok || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("connection %d: %v", i, err)
			}
		}
	})
}

// startRelay forwards one connection to another address. It passes all data to the function seen, and forwards the
// result. startRelay returns the address of the relay.
func (w *testNetwork) startRelay(to string, seen func(b []byte) []byte) (addr string) {
	t := w.tb
	t.Helper()
	ln, err := w.listen()
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		far, err := w.dial(context.Background(), to)
		if err != nil {
			return
		}
		back := make(chan struct{})
		go func() {
			defer close(back)
			_, _ = io.Copy(conn, far)
			_ = conn.Close()
		}()
		buf := make([]byte, 64<<10)
		for {
			n, err := conn.Read(buf)
			if err != nil {
				break
			}
			if _, err := far.Write(seen(buf[:n])); err != nil {
				break
			}
		}
		_, _ = conn.Close(), far.Close()
		<-back
	}()
	t.Cleanup(func() {
		_ = ln.Close()
		<-ended
	})
	return ln.Addr().String()
}

// A member that relays the leader's handshake to a real node must not get a usable connection to either of them.
func TestRelayCannotUseConnections(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		leader, node := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
		same := func(b []byte) []byte { return b }
		if err := leader.ask(t, "made-up", w.startRelay(node.addr, same)); !errors.Is(err, ErrWrongNode) {
			t.Errorf("got error %v for a relay to another node, want ErrWrongNode", err)
		}
		if err := leader.ask(t, "made-up", w.startRelay(leader.addr, same)); !errors.Is(err, ErrWrongNode) {
			t.Errorf("got error %v for a relay to the leader, want ErrWrongNode", err)
		}
		// A relay to the right node can neither read nor change the data.
		var captured bytes.Buffer
		if err := leader.ask(t, "node-2", w.startRelay(node.addr, func(b []byte) []byte {
			captured.Write(b)
			return b
		})); err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(captured.Bytes(), []byte("node-1")) {
			t.Error("the dialer's name is not encrypted")
		}
		var passed atomic.Int64
		conn, err := leader.dial(t.Context(), "node-2", w.startRelay(node.addr, func(b []byte) []byte {
			if passed.Add(int64(len(b))) < 0 { // negative after the test has enabled changes
				b[len(b)-1]++
			}
			return b
		}), framesProtocol, time.Second)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		passed.Store(-1 << 40)
		f := NewFrames(conn)
		if err := f.Write(&limpetv1.PeerFrame{Id: 1}); err != nil {
			t.Fatal(err)
		}
		if got, err := f.Read(); err == nil {
			t.Errorf("got answer %v to a frame that was changed by the relay", got)
		}
	})
}

// Nodes of the first releases begin with R or P, a byte 1 and 32 random bytes. The log must not claim that they have
// another cluster key.
func TestHandshakeOfAnOlderReleaseIsDetected(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		id, err := newIdentity("node-1", [][]byte{testKey})
		if err != nil {
			t.Fatal(err)
		}
		for text, want := range map[string]bool{"R\x01": true, "P\x01": true, "R\x02": false, "GET / HTTP/1.1": false, "\x16\x03": false} {
			near, far := net.Pipe()
			go func() {
				_, _ = io.WriteString(near, text+strings.Repeat("x", 32))
				_, _ = io.Copy(io.Discard, near)
				_ = near.Close()
			}()
			_ = far.SetDeadline(time.Now().Add(time.Second))
			_, err := handshakeAsListener(far, id)
			if errors.Is(err, errOlderRelease) != want || errors.Is(err, ErrWrongKey) || errors.Is(err, errRefused) {
				t.Errorf("%q: got error %v, want errOlderRelease: %v", text, err, want)
			}
			_ = far.Close()
		}
	})
}

func TestPortRefusesOtherProtocols(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		p := w.openNode("node-1", testKey)
		for _, text := range []string{"GET / HTTP/1.1\r\nHost: x\r\nAccept: everything\r\n\r\n", "P\x01345678901234567890123456789012"} {
			conn, err := w.dial(t.Context(), p.addr)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := io.WriteString(conn, text); err != nil {
				t.Fatal(err)
			}
			const alert = 7
			if got, _ := io.ReadAll(conn); len(got) > alert {
				t.Errorf("got answer %q to %q, want only a TLS alert", got, text)
			}
			_ = conn.Close()
		}
		if len(p.connectedNodes) > 0 {
			t.Error("a connection without a handshake was accepted")
		}
	})
}

func TestSilentConnectionsDoNotBlockNodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		p, node := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
		for range 2 * p.maxHandshakes {
			c, err := w.dial(t.Context(), p.addr)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = c.Close() }()
			synctest.Wait()
		}
		if err := node.ask(t, "node-1", p.addr); err != nil {
			t.Errorf("got error %v for a node", err)
		}
		p.mu.Lock()
		handshakes := p.handshakes.Len()
		p.mu.Unlock()
		if handshakes > p.maxHandshakes {
			t.Errorf("got %d handshakes, want at most %d", handshakes, p.maxHandshakes)
		}
	})
}

// countingConn counts the writes to a connection.
type countingConn struct {
	net.Conn
	writes atomic.Int64
}

// Write implements net.Conn.
func (c *countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

func TestFrameNeedsOneSystemCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, b := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
		var under *countingConn
		a.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := w.dial(ctx, addr)
			under = &countingConn{Conn: conn}
			return under, err
		}
		conn, err := a.dial(t.Context(), "node-2", b.addr, framesProtocol, time.Second)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		f := NewFrames(conn)
		for _, size := range []int{10, recordSize - 100, recordSize + 1, bufferSize / 2, 10} {
			before := under.writes.Load()
			sent := &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Commands{Commands: &limpetv1.PeerCommands{Commands: [][]byte{make([]byte, size)}}}}
			if err := f.Write(sent); err != nil {
				t.Fatal(err)
			}
			if got := under.writes.Load() - before; got != 1 {
				t.Errorf("a frame of %d bytes: got %d writes, want 1", size, got)
			}
			got, err := f.Read()
			if err != nil || len(got.GetCommands().GetCommands()[0]) != size {
				t.Fatalf("got an answer with %d commands, %v", len(got.GetCommands().GetCommands()), err)
			}
		}
	})
}
