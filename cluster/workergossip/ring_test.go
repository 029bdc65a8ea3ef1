package workergossip

import (
	"context"
	"io"
	"log"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/testtools/gossiptest"
)

var testKey = []byte("0123456789abcdef0123456789abcdef")

// worker is a worker's process, which takes part in gossip.
type worker struct {
	Ring // provides the delegate methods that do nothing

	id      gossipnet.Identity
	addr    string
	leaving atomic.Bool
	list    *memberlist.Memberlist
}

// NodeMeta implements memberlist.Delegate.
func (w *worker) NodeMeta(int) []byte {
	said, _ := proto.Marshal(&limpetv1.GossipMeta{Role: roleWorker, Leaving: w.leaving.Load()})
	return w.id.Sign(w.addr, said)
}

// testNetwork is a network in memory with a node, a worker that the node has reached, and an attacker who has the key
// for the gossip with workers.
type testNetwork struct {
	t         *testing.T
	network   memberlist.MockNetwork
	ports     []*gossipnet.Port
	node      *Ring
	worker    *worker
	attacker  *memberlist.MockTransport
	blocksUDP atomic.Bool
}

func newMemberlistConfig() *memberlist.Config {
	mc := memberlist.DefaultLANConfig()
	mc.ProbeInterval, mc.ProbeTimeout = 400*time.Millisecond, 200*time.Millisecond
	mc.DeadNodeReclaimTime = time.Millisecond // real nodes use this value too
	mc.Logger = log.New(io.Discard, "", 0)
	return mc
}

func newTestNetwork(t *testing.T) *testNetwork {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	w := &testNetwork{t: t, worker: &worker{}}
	w.attacker = w.network.NewTransport("thief")
	keys, err := gossipnet.NewKeys([][]byte{testKey})
	must(err)
	for _, name := range []string{"node", "worker", "other"} { // MockNetwork accepts no new transports after the first message
		w.ports = append(w.ports, gossipnet.Share(firewall{w.network.NewTransport(name), &w.blocksUDP}, nil))
	}
	w.node, err = Open(w.ports[0], keys, newMemberlistConfig(), strings.Repeat("v", memberlist.MetaMaxSize)) // memberlist panics if the metadata is too long
	must(err)
	mc := newMemberlistConfig()
	w.worker.id, err = gossipnet.NewIdentity()
	must(err)
	mc.Name, mc.Delegate = w.worker.id.Name(), w.worker
	w.worker.addr, err = w.ports[1].Ring(Label, keys, mc)
	must(err)
	w.worker.list, err = memberlist.Create(mc)
	must(err)
	_, err = w.worker.list.Join([]string{w.node.list.LocalNode().Address()})
	must(err)
	ctx, cancel := context.WithCancel(t.Context())
	go w.node.PingNew(ctx)
	time.Sleep(time.Second)
	cancel()
	if !w.node.Reached(w.worker.id.Name()) {
		t.Fatal("the node has not reached the worker")
	}
	return w
}

func (w *testNetwork) isGone(name string) bool {
	_, isGone := w.node.GoneFor(name)
	return isGone
}

// firewall is a transport that can drop the packets that it should send.
type firewall struct {
	memberlist.Transport

	blocksUDP *atomic.Bool
}

// WriteTo implements memberlist.Transport.
func (f firewall) WriteTo(b []byte, addr string) (time.Time, error) {
	if f.blocksUDP.Load() {
		return time.Now(), nil
	}
	return f.Transport.WriteTo(b, addr)
}

func (w *testNetwork) stop() {
	_, _ = w.node.Close(), w.worker.list.Shutdown()
	time.Sleep(time.Minute) // some goroutines of memberlist end after Shutdown
	for _, p := range w.ports {
		if err := p.Close(); err != nil {
			w.t.Error(err)
		}
	}
}

// send sends a message to the node, as anyone with a worker's token can do.
func (w *testNetwork) send(kind byte, life gossiptest.MemberMessage) {
	w.t.Helper()
	packet := gossiptest.Packet(testKey, Label, gossiptest.Message(kind, life))
	if _, err := w.attacker.WriteTo(packet, w.node.list.LocalNode().Address()); err != nil {
		w.t.Fatal(err)
	}
	synctest.Wait()
}

func TestForgedMessagesDoNotEndWorker(t *testing.T) {
	const last = 1<<32 - 1 // the worker can't contradict a message with the highest incarnation
	is := func(w *testNetwork, port int, said []byte) {
		w.send(gossiptest.Alive, gossiptest.MemberMessage{
			Incarnation: last, Node: w.worker.id.Name(), Addr: w.worker.list.LocalNode().Addr, Port: uint16(port), Meta: said, Vsn: gossiptest.Version(),
		})
	}
	dies := func(w *testNetwork, from string) {
		w.send(gossiptest.Dead, gossiptest.MemberMessage{Incarnation: last, Node: w.worker.id.Name(), From: from})
		time.Sleep(time.Second)
	}
	const elsewhere = 9
	goodbye, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleWorker, Leaving: true})
	if err != nil {
		t.Fatal(err)
	}
	attacker, err := gossipnet.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	for what, forge := range map[string]func(*testNetwork){
		"dead":                       func(w *testNetwork) { dies(w, "somebody") },
		"left":                       func(w *testNetwork) { dies(w, w.worker.id.Name()) },
		"another address":            func(w *testNetwork) { is(w, elsewhere, w.worker.NodeMeta(0)) },
		"dead, then another address": func(w *testNetwork) { dies(w, "somebody"); is(w, elsewhere, w.worker.NodeMeta(0)) },
		"leaving": func(w *testNetwork) {
			is(w, int(w.worker.list.LocalNode().Port), attacker.Sign(w.worker.addr, goodbye))
			dies(w, w.worker.id.Name())
		},
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newTestNetwork(t)
				defer w.stop()
				forge(w)
				for range 5 {
					if got := w.node.Probe(t.Context(), w.worker.id.Name()); got != limpetv1.ProbeAnswer_ALIVE {
						t.Fatalf("got %s for a worker that answers, want ALIVE", got)
					}
					time.Sleep(5 * time.Second)
				}
			})
		})
	}
}

func TestWorkerCanAnnounceThatItLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		defer w.stop()
		w.worker.leaving.Store(true)
		if err := w.worker.list.UpdateNode(time.Second); err != nil {
			t.Fatal(err)
		}
		if err := w.worker.list.Leave(time.Second); err != nil {
			t.Fatal(err)
		}
		if got := w.node.Probe(t.Context(), w.worker.id.Name()); got != limpetv1.ProbeAnswer_LEFT {
			t.Errorf("got %s, want LEFT", got)
		}
	})
}

func TestNodeIsNotCountedAsWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		defer w.stop()
		id, err := gossipnet.NewIdentity()
		if err != nil {
			t.Fatal(err)
		}
		said, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleNode, PeerAddr: "127.0.0.1:9"})
		if err != nil {
			t.Fatal(err)
		}
		w.send(gossiptest.Alive, gossiptest.MemberMessage{
			Incarnation: 1, Node: id.Name(), Addr: []byte{127, 0, 0, 1}, Port: 9, Meta: id.Sign("127.0.0.1:9", said), Vsn: gossiptest.Version(),
		})
		if in, _ := w.node.Count(); in != [3]int64{1, 0, 0} {
			t.Errorf("got counts %v, want only the worker", in)
		}
	})
}

// If a process doesn't answer, it counts as gone only if this node has reached it before.
func TestProbeOfSilentProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		defer w.stop()
		name := w.worker.id.Name()
		stranger, err := gossipnet.NewIdentity()
		if err != nil {
			t.Fatal(err)
		}
		said, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleWorker})
		if err != nil {
			t.Fatal(err)
		}
		w.send(gossiptest.Alive, gossiptest.MemberMessage{
			Incarnation: 1, Node: stranger.Name(), Addr: []byte{127, 0, 0, 1}, Port: 9, Meta: stranger.Sign("127.0.0.1:9", said), Vsn: gossiptest.Version(),
		})
		if w.isGone(name) || w.isGone("nobody") || w.node.Reached(stranger.Name()) {
			t.Errorf("got gone %v for a worker that answers", w.isGone(name))
		}
		if err := w.worker.list.Shutdown(); err != nil { // the worker doesn't announce that it leaves
			t.Fatal(err)
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for _, c := range []struct {
			who  string
			ctx  context.Context //nolint:containedctx // the argument for Probe
			want limpetv1.ProbeAnswer_Verdict
			took time.Duration
		}{
			{name, t.Context(), limpetv1.ProbeAnswer_SILENT, maxPings * newMemberlistConfig().ProbeTimeout},
			{stranger.Name(), t.Context(), limpetv1.ProbeAnswer_UNKNOWN, 0},
			{"nobody", t.Context(), limpetv1.ProbeAnswer_UNKNOWN, 0},
			{name, ended, limpetv1.ProbeAnswer_UNKNOWN, 0},
		} {
			began := time.Now()
			if got := w.node.Probe(c.ctx, c.who); got != c.want || time.Since(began) != c.took {
				t.Errorf("%s: got %s after %v, want %s after %v", c.who, got, time.Since(began), c.want, c.took)
			}
		}
		time.Sleep(time.Minute)
		if !w.isGone(name) {
			t.Error("the stopped worker isn't gone in gossip")
		}
	})
}

// A worker that joined at one node must become known to all nodes.
func TestNodesFindEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		defer w.stop()
		keys, err := gossipnet.NewKeys([][]byte{testKey})
		if err != nil {
			t.Fatal(err)
		}
		other, err := Open(w.ports[2], keys, newMemberlistConfig(), "test")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = other.Close() }()
		ctx, cancel := context.WithCancel(t.Context())
		asked, known := 0, w.node.list.LocalNode().Address()
		go other.Join(ctx, func() []string {
			if asked++; asked == 1 {
				return nil // no nodes are known at first
			}
			return []string{known}
		})
		time.Sleep(10 * time.Second)
		cancel()
		synctest.Wait()
		if got := other.Probe(t.Context(), w.worker.id.Name()); got != limpetv1.ProbeAnswer_ALIVE {
			t.Errorf("got %s from the other node, want ALIVE", got)
		}
		if asked < 4 || asked > 11 { // there is one search every one to three seconds
			t.Errorf("got %d searches in ten seconds, want 4 to 11", asked)
		}
	})
}

func TestWorkerIsNotSilentIfOnlyUDPIsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestNetwork(t)
		defer w.stop()
		w.blocksUDP.Store(true)
		if got := w.node.Probe(t.Context(), w.worker.id.Name()); got != limpetv1.ProbeAnswer_UNKNOWN {
			t.Errorf("got %s, want UNKNOWN", got)
		}
		successor := *w.worker.list.LocalNode()
		successor.Name = "successor"
		w.node.table.recordMember(&successor, processAlive, time.Now())
		if got := w.node.Probe(t.Context(), w.worker.id.Name()); got != limpetv1.ProbeAnswer_SILENT {
			t.Errorf("with a later process at its address: got %s, want SILENT", got)
		}
	})
}
