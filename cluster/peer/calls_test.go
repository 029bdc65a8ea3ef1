package peer

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestCallsUseOneConnectionPerNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		a, b := w.openNode("node-1", testKey), w.openNode("node-2", testKey)
		type refusal struct {
			group  uint32
			reason limpetv1.PeerRefused_Reason
		}
		refused, traced, broken := make(chan refusal, 9), make(chan *limpetv1.PeerTraced, 9), make(chan bool, 9)
		calls := NewCalls(a.Port, "test", func(group uint32, r *limpetv1.PeerRefused) { refused <- refusal{group, r.GetReason()} }, func() { broken <- true })
		calls.OnTraced = func(r *limpetv1.PeerTraced) { traced <- r }
		for i := range 3 { // the other node returns each frame
			answer, sent, err := calls.Ask(t.Context(), "node-2", b.addr, &limpetv1.PeerFrame{Group: 4})
			if err != nil || !sent || answer.GetGroup() != 4 || answer.GetId() != uint64(i)+1 {
				t.Fatalf("request %d: got %v, %v, %v", i, answer, sent, err)
			}
		}
		if len(b.connectedNodes) != 1 {
			t.Errorf("got %d connections for three requests, want 1", len(b.connectedNodes))
		}
		conn, err := calls.Conn(t.Context(), "node-2", b.addr)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(
			conn.Write(&limpetv1.PeerFrame{Group: 3, Body: &limpetv1.PeerFrame_Refused{Refused: &limpetv1.PeerRefused{Reason: limpetv1.PeerRefused_OVERLOADED}}}),
			conn.Write(&limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Traced{Traced: &limpetv1.PeerTraced{}}}),
		); err != nil {
			t.Fatal(err)
		}
		if got := <-refused; got != (refusal{3, limpetv1.PeerRefused_OVERLOADED}) {
			t.Errorf("got refusal %+v, want the leader's refusal for group 3", got)
		}
		<-traced
		if _, sent, err := calls.Ask(t.Context(), "node-3", b.addr, &limpetv1.PeerFrame{}); sent || !errors.Is(err, ErrWrongNode) {
			t.Errorf("wrong node name: got sent %v, %v", sent, err)
		}
		_ = conn.conn.Close()
		<-broken
		if _, err := conn.Call(t.Context(), &limpetv1.PeerFrame{}); err == nil {
			t.Error("got no error from a broken connection")
		}
		if _, _, err := calls.Ask(t.Context(), "node-2", b.addr, &limpetv1.PeerFrame{}); err != nil || len(b.connectedNodes) != 2 {
			t.Errorf("got error %v and %d connections after the first one broke, want 2", err, len(b.connectedNodes))
		}
		if len(calls.slots) != 1 {
			t.Errorf("got %d slots, want 1", len(calls.slots))
		}
		calls.Close()
		if _, err := calls.Conn(t.Context(), "node-2", b.addr); !errors.Is(err, errClosed) || len(calls.slots) != 0 {
			t.Errorf("got error %v and %d slots after Close, want errClosed and 0", err, len(calls.slots))
		}
	})
}

// Raft and gossip send the address of the port to other nodes, so it must be the advertised one.
func TestPortReturnsItsAdvertisedAddress(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		b := w.openNode("node-1", testKey)
		for want, p := range map[string]*Port{b.addr: b.Port, "127.0.0.1:1": w.newDialOnlyPort()} {
			if got := p.Addr(); got.String() != want || got.Network() != "tcp" {
				t.Errorf("got address %s %s, want %s", got.Network(), got, want)
			}
		}
		for _, target := range []string{"no-name", "node-1@" + b.addr} {
			conn, err := b.Dial(raft.ServerAddress(target), 0)
			if (err == nil) != (target != "no-name") {
				t.Errorf("dialing %s: got error %v", target, err)
			}
			if err == nil {
				_ = conn.Close()
			}
		}
	})
}

func TestEndedCallsAndConnectionsAreRemoved(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newTestNetwork(t)
		p := w.newDialOnlyPort()
		mine, theirs := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, theirs) }()
		conn := p.trackConn(mine, true)
		c := &Conn{Frames: NewFrames(conn), pendingCalls: map[uint64]chan *limpetv1.PeerFrame{}, done: make(chan struct{})}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := c.Call(ctx, &limpetv1.PeerFrame{}); !errors.Is(err, context.Canceled) || len(c.pendingCalls) != 0 {
			t.Errorf("got error %v and %d calls after a cancelled call, want context.Canceled and none", err, len(c.pendingCalls))
		}
		if err := conn.Close(); err != nil || len(p.openConns) != 0 {
			t.Errorf("got error %v and %d connections after Close, want neither", err, len(p.openConns))
		}
		p.EndRaft()
		for _, own := range []bool{true, false} { // EndRaft prevents new connections of this node's Raft, but not those of other nodes
			mine, theirs := net.Pipe()
			late := p.trackConn(mine, own)
			if (late == nil) != own {
				t.Errorf("after EndRaft got the connection %[2]v for own %[1]v", own, late)
			}
			_, _ = mine.Close(), theirs.Close()
		}
	})
}

func TestHandshakeDeadlineDoesNotEndTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, err := newIdentity("node-1", [][]byte{testKey})
		if err != nil {
			t.Fatal(err)
		}
		near, far := net.Pipe()
		came := make(chan *secureConn, 1)
		go func() {
			s, err := handshakeAsListener(far, id)
			if err != nil {
				t.Error(err)
			}
			came <- s
		}()
		a, err := handshakeAsDialer(t.Context(), near, id.dialerConfig("node-1", framesProtocol, ""), time.Second)
		if err != nil {
			t.Fatal(err)
		}
		b := <-came
		time.Sleep(time.Minute)
		for _, way := range [][2]*secureConn{{a, b}, {b, a}} {
			go func() { _, _ = way[0].Write([]byte("x")) }()
			if _, err := way[1].Read(make([]byte, 1)); err != nil {
				t.Errorf("got error %v after a minute, want none", err)
			}
		}
		_, _ = a.Close(), b.Close()
	})
}

// If the connection is busy with a large frame, callers must not wait longer than they want. A long answer may need
// much time.
func TestCallsOverASlowConnection(t *testing.T) {
	const rate = 100 << 10 // bytes per second
	large := &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Commands{Commands: &limpetv1.PeerCommands{Commands: [][]byte{make([]byte, 10*rate)}}}}
	for _, c := range []struct {
		name    string
		silence time.Duration
		before  *limpetv1.PeerFrame // frame that is being written when the call begins
		answer  func(conn net.Conn) // behavior of the other node; if nil, it reads slowly
		limit   time.Duration       // timeout of the caller
		after   time.Duration       // expected duration of the call
		err     error
	}{
		{"a call behind a large frame", forever, large, nil, 500 * time.Millisecond, 500 * time.Millisecond, context.DeadlineExceeded},
		{"a long answer", time.Second, nil, func(conn net.Conn) {
			f := &limpetv1.PeerFrame{Id: 1, Body: large.GetBody()}
			b, _ := proto.Marshal(f)
			b = append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...)
			for len(b) > 0 {
				n := min(len(b), rate/10)
				time.Sleep(100 * time.Millisecond)
				_, _ = conn.Write(b[:n])
				b = b[n:]
			}
		}, time.Minute, 10 * time.Second, nil},
		{"no answer", time.Second, nil, func(net.Conn) {}, time.Minute, time.Second, errNoAnswer},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				near, far := net.Pipe()
				p := &Calls{onBroken: func() {}}
				conn := &Conn{Frames: NewFrames(newStallLimitedConn(near)), pendingCalls: map[uint64]chan *limpetv1.PeerFrame{}, done: make(chan struct{})}
				go p.readAnswers(conn)
				go func() {
					if c.answer == nil {
						readSlowly(far, rate, 0)
						return
					}
					if _, err := NewFrames(far).Read(); err == nil {
						c.answer(far)
					}
				}()
				if c.before != nil {
					go func() { _ = conn.Write(c.before) }()
					synctest.Wait()
				}
				ctx, cancel := context.WithTimeout(t.Context(), c.limit)
				defer cancel()
				began := time.Now()
				_, err := conn.call(ctx, c.silence, &limpetv1.PeerFrame{})
				if took := time.Since(began); !errors.Is(err, c.err) || took < c.after || took > c.after+c.after/5 {
					t.Errorf("got error %v after %v, want %v after %v", err, took, c.err, c.after)
				}
				_, _ = near.Close(), far.Close()
				time.Sleep(time.Minute)
			})
		})
	}
}
