package member

import (
	"io"
	"log"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// lingeringConn lets the other end write for up to a second after Close, like a TCP connection.
type lingeringConn struct{ net.Conn }

func (c lingeringConn) Close() error {
	_ = c.SetReadDeadline(time.Now().Add(time.Second))
	_, _ = io.Copy(io.Discard, c.Conn)
	return c.Conn.Close()
}

// lingeringTransport wraps accepted connections in lingeringConn.
type lingeringTransport struct {
	*fakeTransport

	accepted chan net.Conn
}

func (l *lingeringTransport) StreamCh() <-chan net.Conn { return l.accepted }

func (l *lingeringTransport) run() {
	for {
		select {
		case conn := <-l.streams:
			l.accepted <- lingeringConn{conn}
		case <-l.closed:
			return
		}
	}
}

// The operator must learn whether to upgrade the other nodes or to correct the cluster key.
func TestOlderReleaseIsDistinguishedFromOtherKey(t *testing.T) {
	other := []byte("fedcba9876543210fedcba9876543210")
	// startOlder starts gossip in the way of older releases, which used the ring of workers.
	startOlder := func(t *testing.T, w *fakeTransport, key []byte) (stop func()) {
		t.Helper()
		l := &lingeringTransport{w, make(chan net.Conn)}
		go l.run()
		mc := memberlist.DefaultLANConfig()
		mc.Name, mc.Label, mc.SecretKey, mc.Transport, mc.EnableCompression = "node-1", "limpet", deriveKeys([][]byte{key}, "limpet gossip 1")[0], l, false
		mc.AdvertiseAddr, mc.AdvertisePort, mc.Logger = "127.0.0.1", w.port, log.New(io.Discard, "", 0)
		list, err := memberlist.Create(mc)
		if err != nil {
			t.Fatal(err)
		}
		return func() {
			if err := list.Shutdown(); err != nil {
				t.Error(err)
			}
		}
	}
	for _, c := range []struct {
		name     string
		begin    func(t *testing.T, w *fakeTransport) (stop func())
		isOlder  bool
		otherKey bool
	}{
		{"an older release with the same key", func(t *testing.T, w *fakeTransport) func() { t.Helper(); return startOlder(t, w, testKey) }, true, false},
		{"an older release with another key", func(t *testing.T, w *fakeTransport) func() { t.Helper(); return startOlder(t, w, other) }, false, true},
		{"this release with another key", func(t *testing.T, w *fakeTransport) func() {
			t.Helper()
			cfg := GossipConfig{Listen: "127.0.0.1:0", Transport: func() (memberlist.Transport, error) { return w, nil }, Keys: NewKeys(other, nil), Meta: newMeta("x"), Wall: time.Now, Log: discardLogger()}
			g, err := openGossip(t.Context(), "node-1", cfg)
			if err != nil {
				t.Fatal(err)
			}
			return func() { _ = g.close() }
		}, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestCluster(t)
				w := &fakeTransport{cluster: b, port: 999, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn), closed: make(chan struct{})}
				b.transports[w.addr()] = w
				stop := c.begin(t, w)
				p := b.startNode("node-2", 3, state.NewestLevel)
				time.Sleep(5 * time.Minute)
				if got := p.OlderRelease(); (got != "") != c.isOlder || (c.isOlder && !strings.Contains(got, "127.0.0.1:999")) {
					t.Errorf("got older release %q", got)
				}
				if by, _ := p.KeyMismatch(); (by != "") != c.otherKey {
					t.Errorf("got key mismatch at %q, want one: %v", by, c.otherKey)
				}
				if why := p.FormationStatus(); strings.Contains(why, "127.0.0.1:999") != c.isOlder {
					t.Errorf("got formation status %q; it must name the other node only for an older release", why)
				}
				p.kill()
				stop()
				time.Sleep(time.Minute)
			})
		})
	}
}

func newMeta(addr string) *limpetv1.GossipMeta {
	return &limpetv1.GossipMeta{Role: roleNode, PeerAddr: addr}
}

func discardLogger() hclog.Logger { return hclog.NewNullLogger() }

// A join fails while a node restarts, and the node can be back before the search for older releases ends.
func TestRestartedNodeIsNoOlderRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		open := func(name string, port int) *gossip {
			w := &fakeTransport{cluster: b, port: port, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn), closed: make(chan struct{})}
			b.mu.Lock()
			b.transports[w.addr()] = w
			b.mu.Unlock()
			g, err := openGossip(t.Context(), name, GossipConfig{
				Listen: "127.0.0.1:0", Join: []string{"127.0.0.1:999"}, Transport: func() (memberlist.Transport, error) { return w, nil },
				Keys: NewKeys(testKey, nil), Meta: newMeta(name), Wall: time.Now, Log: discardLogger(),
			})
			if err != nil {
				t.Fatal(err)
			}
			return g
		}
		searching, restarted := open("node-1", 998), open("node-2", 999)
		searching.findOlderReleases(searching.missingSeeds())
		if got := searching.olderRelease(); got != "" {
			t.Errorf("got older release %q", got)
		}
		_, _ = searching.close(), restarted.close()
		time.Sleep(time.Minute)
	})
}
