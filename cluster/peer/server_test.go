package peer

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// echoHandler ignores reports of heartbeats (PeerVouchers), and answers all other frames with an empty frame.
type echoHandler struct{}

func (echoHandler) Receive(_ *Frames, _ string, f *limpetv1.PeerFrame) (request bool, err error) {
	return f.GetVouchers() == nil, nil
}

func (echoHandler) Answer(context.Context, string, *limpetv1.PeerFrame) *limpetv1.PeerFrame {
	return &limpetv1.PeerFrame{}
}

// connectToNewServer connects to a new server as node-2, and returns the frames of the connection. The connection is
// closed at the end of the test.
func connectToNewServer(t *testing.T) *Frames {
	t.Helper()
	return connectToServer(t, NewServer(echoHandler{}, hclog.NewNullLogger()))
}

func connectToServer(t *testing.T, s *Server) *Frames {
	t.Helper()
	mine, theirs := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Serve(t.Context(), theirs, "node-2")
	}()
	t.Cleanup(func() {
		_ = mine.Close()
		<-done
	})
	if err := mine.SetDeadline(time.Now().Add(10 * time.Second)); err != nil { // limits the duration of a failing test
		t.Fatal(err)
	}
	return NewFrames(mine)
}

func newHelloFrame(name string) *limpetv1.PeerFrame {
	return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Hello{Hello: &limpetv1.PeerHello{Node: name}}}
}

// If a node could choose another name than the one in its certificate, it could report heartbeats, and promise to form
// a cluster, in the name of another node.
func TestHelloMustMatchTheCertificate(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for name, ok := range map[string]bool{"node-2": true, "node-3": false, "": false} {
			f := connectToNewServer(t)
			if err := f.Write(newHelloFrame(name)); err != nil {
				t.Fatal(err)
			}
			err := f.Write(&limpetv1.PeerFrame{Id: 1})
			if err == nil {
				_, err = f.Read()
			}
			if ok != (err == nil) {
				t.Errorf("hello of node-2 with the name %q: got error %v", name, err)
			}
		}
	})
}

// Even if more requests wait than may be processed at once, the server must read later frames.
func TestWaitingRequestsDoNotBlockOtherFrames(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := connectToNewServer(t)
		frames := []*limpetv1.PeerFrame{newHelloFrame("node-2")}
		for i := range 2 * maxRequestsPerNode { // no request ends before its answer is read
			frames = append(frames, &limpetv1.PeerFrame{Id: uint64(i) + 1})
		}
		frames = append(frames, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Vouchers{Vouchers: &limpetv1.PeerVouchers{}}})
		for i, frame := range frames {
			if err := f.Write(frame); err != nil {
				t.Errorf("frame %d of %d was not read while requests waited: %v", i, len(frames), err)
				break
			}
		}
	})
}

// If one node does not read, Broadcast must still reach the others at once.
func TestBroadcastReachesAllConnectedNodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := NewServer(echoHandler{}, hclog.NewNullLogger())
		peers := []*Frames{connectToServer(t, s), connectToServer(t, s), connectToServer(t, s)}
		for _, f := range peers { // the answer shows that the server has registered the connection
			if err := errors.Join(f.Write(newHelloFrame("node-2")), f.Write(&limpetv1.PeerFrame{Id: 7})); err != nil {
				t.Fatal(err)
			}
			if a, err := f.Read(); err != nil || a.GetId() != 7 {
				t.Fatalf("got an answer with id %d, %v; want 7", a.GetId(), err)
			}
		}
		for i := range 2 * maxRequestsPerNode { // the server must accept further requests after answers
			err := peers[0].Write(&limpetv1.PeerFrame{Id: 8})
			if err == nil {
				_, err = peers[0].Read()
			}
			if err != nil {
				t.Fatalf("request %d: %v", i, err)
			}
		}
		var told sync.WaitGroup
		s.Broadcast(func() *limpetv1.PeerFrame { return &limpetv1.PeerFrame{Group: 5} }, told.Go)
		for i, f := range peers[1:] {
			if got, err := f.Read(); err != nil || got.GetGroup() != 5 {
				t.Errorf("peer %d got %v, %v", i+1, got, err)
			}
		}
		_ = peers[0].conn.Close()
		told.Wait()
		synctest.Wait()
		if len(s.conns) != 2 {
			t.Errorf("got %d connections after one was closed, want 2", len(s.conns))
		}
	})
}

// blockingHandler doesn't answer before the context ends.
type blockingHandler struct{ echoHandler }

func (blockingHandler) Answer(ctx context.Context, _ string, _ *limpetv1.PeerFrame) *limpetv1.PeerFrame {
	<-ctx.Done()
	return &limpetv1.PeerFrame{}
}

func TestRequestsAreCancelledWhenTheConnectionEnds(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := connectToServer(t, NewServer(blockingHandler{}, hclog.NewNullLogger())) // Serve must return when the test ends
		if err := errors.Join(f.Write(newHelloFrame("node-2")), f.Write(&limpetv1.PeerFrame{Id: 1}), f.Write(&limpetv1.PeerFrame{Id: 2})); err != nil {
			t.Fatal(err)
		}
	})
}

// Thousands of concurrent handshakes per second, which cost an attacker nothing, could delay the leader's heartbeats.
func TestHandshakesUseHalfAProcessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const strangers, each = 100, time.Millisecond
		d := make(handshakeLimiter, 1)
		var busy, done atomic.Int32
		start := time.Now()
		for range strangers {
			go func() {
				unlock := d.acquire()
				if n := busy.Add(1); n > 1 {
					t.Errorf("got %d concurrent handshakes, want 1", n)
				}
				time.Sleep(each)
				busy.Add(-1)
				done.Add(1)
				unlock()
			}()
		}
		time.Sleep(strangers * each)
		if got := done.Load(); got > strangers/2+1 {
			t.Errorf("got %d of %d handshakes in %s, want about half", got, strangers, time.Since(start))
		}
		time.Sleep(strangers*each + each) // the limiter is unlocked some time after the last handshake
		if got := done.Load(); got != strangers || len(d) != 0 {
			t.Errorf("got %d of %d handshakes, and %d that hold the limiter; want all, and none", got, strangers, len(d))
		}
	})
}

func TestClosedHandshakeIsNotProcessed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		v := &inboundHandshake{limiter: make(handshakeLimiter, 1), deadline: time.Now().Add(handshakeTimeout)}
		defer v.release()
		unlock := v.limiter.acquire()
		go func() {
			_, _ = far.Write([]byte{0x16})
			synctest.Wait()
			_ = near.Close() // while the handshake waits for the limiter
			unlock()
		}()
		if _, err := (&bufferedConn{Conn: near, inbound: v}).Read(make([]byte, 1)); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("got error %v, want ErrClosedPipe", err)
		}
	})
}
