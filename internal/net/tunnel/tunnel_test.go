//nolint:thelper,forcetypeassert // the functions that get t are the bodies of tests, and a stream carries only one type
package tunnel_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-yamux/v5"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// messageEnd is one end of a stream of messages without a buffer.
type messageEnd struct {
	in, out chan *limpetv1.TunnelData
	ended   <-chan struct{}
	isCut   *atomic.Bool // while it is set, messages get lost
}

func (e messageEnd) SendMsg(m any) error {
	if e.isCut.Load() {
		return nil
	}
	select {
	case e.out <- proto.CloneOf(&m.(*tunnel.Message).TunnelData):
		return nil
	case <-e.ended:
		return io.EOF
	}
}

func (e messageEnd) RecvMsg(into any) error {
	select {
	case m := <-e.in:
		into.(*tunnel.Message).Data = m.GetData()
		return nil
	case <-e.ended:
		return io.EOF
	}
}

func newMessageEnds(t *testing.T) (a, b messageEnd, end func()) {
	ctx, cancel := context.WithCancel(t.Context())
	a = messageEnd{make(chan *limpetv1.TunnelData), make(chan *limpetv1.TunnelData), ctx.Done(), &atomic.Bool{}}
	return a, messageEnd{a.out, a.in, a.ended, a.isCut}, cancel
}

type testTunnel struct {
	opener, acceptor *tunnel.Session
	isCut            *atomic.Bool
	served           chan error
}

func newTunnel(t *testing.T, handle tunnel.Handler) *testTunnel {
	a, b, end := newMessageEnds(t)
	opener, err := tunnel.NewOpener(tunnel.NewConn(a, end))
	check(t, err)
	acceptor, err := tunnel.NewAcceptor(tunnel.NewConn(b, end))
	check(t, err)
	served := make(chan error, 1)
	var serving sync.WaitGroup
	serving.Go(func() { served <- acceptor.Serve(handle) })
	t.Cleanup(func() { _ = opener.Close(); serving.Wait() })
	return &testTunnel{opener, acceptor, a.isCut, served}
}

func check(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// route leads from an opener to the connections of a server.
type route struct {
	*testTunnel
	accepted chan net.Conn
}

// newRoute returns a route through a tunnel and the given number of relays. pair creates each connection to the server.
func newRoute(t *testing.T, relays int, pair func() (net.Conn, net.Conn)) route {
	accepted := make(chan net.Conn, 1)
	first := newTunnel(t, func(context.Context, *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
		near, far := pair()
		accepted <- far
		return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_CONNECTED}, near
	})
	for range relays {
		next := first.opener
		first = newTunnel(t, func(ctx context.Context, r *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
			stream, answer, err := next.Open(ctx, r)
			if err != nil {
				return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_NO_TUNNEL}, nil
			}
			return answer, stream
		})
	}
	return route{first, accepted}
}

func (r route) connect(t *testing.T) (caller *tunnel.Stream, server net.Conn) {
	t.Helper()
	return r.connectTo(t, "ada")
}

func (r route) connectTo(t *testing.T, key string) (caller *tunnel.Stream, server net.Conn) {
	t.Helper()
	caller, _, err := r.opener.Open(t.Context(), &limpetv1.PortRequest{Key: key, Port: "web"})
	check(t, err)
	server = <-r.accepted
	t.Cleanup(func() { _ = server.Close() })
	return caller, server
}

// onEachRoute runs a test in virtual time, without a relay and with one. The test must take exactly the given time.
func onEachRoute(t *testing.T, takes time.Duration, test func(*testing.T, route)) {
	for relays, name := range []string{"direct", "relayed"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				test(t, newRoute(t, relays, net.Pipe))
				if got := time.Since(start); got != takes {
					t.Errorf("took %v, want %v", got, takes)
				}
			})
		})
	}
}

func tcpPairs(tb testing.TB) func() (net.Conn, net.Conn) {
	listener, err := new(net.ListenConfig).Listen(tb.Context(), "tcp", "127.0.0.1:0")
	check(tb, err)
	tb.Cleanup(func() { _ = listener.Close() })
	return func() (net.Conn, net.Conn) {
		near, dialErr := new(net.Dialer).DialContext(tb.Context(), "tcp", listener.Addr().String())
		far, acceptErr := listener.Accept()
		if err := errors.Join(dialErr, acceptErr); err != nil {
			tb.Error(err)
		}
		return near, far
	}
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return data
}

func wantAll(t *testing.T, r io.Reader, want []byte) {
	t.Helper()
	if conn, ok := r.(net.Conn); ok { // the pings keep virtual time going, so a deadlock would be no failure
		_ = conn.SetReadDeadline(time.Now().Add(time.Hour))
	}
	if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, want) {
		t.Errorf("read %d bytes and %v, want the %d written bytes and an orderly end", len(got), err, len(want))
	}
}

// flood writes until a write fails. It returns the count of the written bytes, and a channel for the error.
func flood(w io.Writer) (*atomic.Int64, <-chan error) {
	written, failed := &atomic.Int64{}, make(chan error, 1)
	go func() {
		for data := make([]byte, 10_000); ; {
			n, err := w.Write(data)
			if written.Add(int64(n)); err != nil {
				failed <- err
				return
			}
		}
	}()
	return written, failed
}

// wantFailure waits until a write of flood has failed.
func wantFailure(t *testing.T, failed <-chan error) {
	t.Logf("the write has failed: %v", <-failed)
}

func TestBytesBeforeCloseArrive(t *testing.T) {
	for _, size := range []int{0, 1, 100_000, 3 << 20} {
		data := randomBytes(size)
		onEachRoute(t, 0, func(t *testing.T, r route) {
			caller, server := r.connect(t)
			go func() { _, _ = caller.Write(data); _ = caller.Close() }()
			synctest.Wait()
			wantAll(t, server, data)

			caller, server = r.connect(t)
			go func() { _, _ = server.Write(data); _ = server.Close() }()
			synctest.Wait()
			wantAll(t, caller, data)
		})
	}
}

func TestPausedDownloadOutlastsItsServer(t *testing.T) {
	onEachRoute(t, 10*time.Minute, func(t *testing.T, r route) {
		caller, server := r.connect(t)
		data := randomBytes(400_000)
		go func() { _, _ = server.Write(data); _ = server.Close() }()
		time.Sleep(10 * time.Minute)
		wantAll(t, caller, data)
	})
}

func TestLastBytesReachServerThatIsWriting(t *testing.T) {
	onEachRoute(t, 0, func(t *testing.T, r route) {
		caller, server := r.connect(t)
		_, err := caller.Write([]byte("goodbye"))
		check(t, errors.Join(err, caller.Close()))
		_, err = server.Write(make([]byte, 4<<20))
		check(t, err)
		wantAll(t, server, []byte("goodbye"))
	})
}

func TestStalledReaderHoldsOnlyItsWindowAndBlocksNoOtherStream(t *testing.T) {
	onEachRoute(t, 0, func(t *testing.T, r route) {
		stalled, server := r.connect(t)
		written, failed := flood(server)
		synctest.Wait()
		if n := written.Load(); n > 1<<20 {
			t.Errorf("the server has written %d bytes that nobody reads", n)
		}
		caller, other := r.connect(t)
		data := randomBytes(2 << 20)
		go func() { _, _ = other.Write(data); _ = other.Close() }()
		wantAll(t, caller, data)

		check(t, stalled.Close())
		wantFailure(t, failed)
	})
}

// stalledUploads are streams whose servers read nothing.
type stalledUploads struct {
	callers []*tunnel.Stream
	servers []net.Conn
	sent    atomic.Int64
}

// start begins an upload of data, and waits until it can't go on.
func (u *stalledUploads) start(t *testing.T, r route, key string, data []byte) {
	caller, server := r.connectTo(t, key)
	u.callers, u.servers = append(u.callers, caller), append(u.servers, server)
	go func() {
		n, _ := caller.Write(data)
		u.sent.Add(int64(n))
		_ = caller.CloseWrite()
	}()
	synctest.Wait()
}

// abort ends the uploads, and returns the number of bytes that they have sent.
func (u *stalledUploads) abort() int64 {
	for _, caller := range u.callers {
		caller.Abort()
	}
	synctest.Wait()
	return u.sent.Load()
}

func TestUploadsToAServerThatDoesNotReadShareALimit(t *testing.T) {
	const uploads, own, forKey = 200, 32 << 10, 4 << 20
	data := randomBytes(2 << 20)
	onEachRoute(t, 0, func(t *testing.T, r route) {
		var stalled, other, later stalledUploads
		before := heap()
		for range uploads {
			stalled.start(t, r, "ada", data)
		}
		// A relay holds as much again, and a buffer can have twice the size of its bytes.
		if held := heap() - before; held > 4*(forKey+uploads*own) {
			t.Errorf("the tunnels hold %d MiB", held>>20)
		}
		wantAll(t, stalled.servers[uploads-1], data) // although the others have borrowed all

		other.start(t, r, "bob", data)
		if n := other.abort(); n < 512<<10 {
			t.Errorf("another key could send only %d bytes ahead", n)
		}
		stalled.abort()
		later.start(t, r, "ada", data)
		if n := later.abort(); n < 512<<10 {
			t.Errorf("after the stalled uploads have ended, their key could send only %d bytes ahead", n)
		}
	})
}

// The confirmation of a large frame is delayed, but must come without a further frame.
func TestIdleStreamsReturnWhatTheyHaveBorrowed(t *testing.T) {
	const streams, pause = 40, time.Second
	message, data := randomBytes(200<<10), randomBytes(2<<20)
	onEachRoute(t, streams*pause, func(t *testing.T, r route) {
		for range streams {
			caller, server := r.connect(t)
			go func() { _, _ = io.Copy(io.Discard, server) }()
			_, err := caller.Write(message)
			check(t, err)
			time.Sleep(pause)
		}
		var later stalledUploads
		later.start(t, r, "ada", data)
		if n := later.abort(); n < 512<<10 {
			t.Errorf("beside idle streams, their key could send only %d bytes ahead", n)
		}
	})
}

func TestStalledKeysShareALimit(t *testing.T) {
	const keys, each, own, forAll = 20, 10, 32 << 10, 32 << 20
	data := randomBytes(1 << 20)
	testkit.AtOnce(t, func(t *testing.T) {
		r := newRoute(t, 0, net.Pipe)
		var stalled stalledUploads
		for i := range keys * each {
			stalled.start(t, r, strings.Repeat("k", i/each), data)
		}
		wantAll(t, stalled.servers[keys*each-1], data)
		if n := stalled.abort() - int64(len(data)); n > forAll+keys*each*own {
			t.Errorf("the callers have sent %d MiB that nobody reads", n>>20)
		}
	})
}

// Workers of 0.4.0 don't confirm the bytes that they have passed on.
func TestAcceptorWithoutConfirmationsGetsAllBytes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		near, far := net.Pipe()
		opener, err := tunnel.NewOpener(near)
		check(t, err)
		acceptor, err := yamux.Server(far, nil, nil)
		check(t, err)
		defer func() { _, _ = acceptor.Close(), opener.Close() }()
		data := randomBytes(5 << 20)
		go func() {
			if caller, _, err := opener.Open(t.Context(), &limpetv1.PortRequest{}); err == nil {
				_, _ = caller.Write(data)
				_ = caller.Close()
			}
		}()
		server, err := acceptor.AcceptStream()
		check(t, err)
		const emptyRequest, connected = "\x00\x00\x00\x00", "\x00\x00\x00\x02\x08\x01"
		_, err = io.WriteString(server, connected)
		check(t, err)
		wantAll(t, server, append([]byte(emptyRequest), data...))
	})
}

func TestAnswerCanHaveTheOutputOfEightPorts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		want := &limpetv1.PortAnswer{Ports: slices.Repeat([]*limpetv1.PortStatus{{Output: strings.Repeat("x", 64<<10)}}, 8)}
		tun := newTunnel(t, func(context.Context, *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) { return want, nil })
		if _, got, err := tun.opener.Open(t.Context(), &limpetv1.PortRequest{WithOutput: true}); err != nil || !proto.Equal(got, want) {
			t.Errorf("got %d bytes and the error %v", proto.Size(got), err)
		}
	})
}

func TestEndOfStreamReachesServerThatDoesNotRead(t *testing.T) {
	stallAndEnd := func(end func(*tunnel.Stream), wait time.Duration) func(*testing.T, route) {
		return func(t *testing.T, r route) {
			caller, server := r.connect(t)
			_, failed := flood(caller)
			synctest.Wait()
			end(caller)
			if err := <-failed; !errors.Is(err, net.ErrClosed) {
				t.Errorf("the pending write returned %v", err)
			}
			time.Sleep(wait)
			synctest.Wait()
			if _, err := server.Write([]byte("x")); err == nil {
				t.Error("the server's connection is still open")
			}
		}
	}
	onEachRoute(t, 0, stallAndEnd((*tunnel.Stream).Abort, 0))
	onEachRoute(t, 5*time.Second, stallAndEnd(func(s *tunnel.Stream) { _ = s.Close() }, 5*time.Second))
}

func TestCutConnectionIsNoOrderlyEnd(t *testing.T) {
	for relays := range 2 {
		testkit.AtOnce(t, func(t *testing.T) {
			near, far := net.Pipe()
			caller, _ := newRoute(t, relays, func() (net.Conn, net.Conn) { return near, far }).connect(t)
			check(t, near.Close())
			if _, err := io.ReadAll(caller); err == nil {
				t.Error("the caller read an orderly end")
			}
		})
	}
}

func TestReadDeadline(t *testing.T) {
	onEachRoute(t, time.Second, func(t *testing.T, r route) {
		caller, _ := r.connect(t)
		check(t, caller.SetReadDeadline(time.Now().Add(time.Second)))
		if _, err := caller.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAnswersWithoutConnection(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		tun := newTunnel(t, func(_ context.Context, r *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
			return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_FAILED, Error: r.GetKey() + "\xff"}, nil
		})
		stream, answer, err := tun.opener.Open(t.Context(), &limpetv1.PortRequest{Key: "ada"})
		if stream != nil || err != nil || answer.GetError() != "ada\uFFFD" {
			t.Errorf("got %v, %v, %v", stream, answer, err)
		}
		if _, _, err := tun.opener.Open(t.Context(), &limpetv1.PortRequest{Key: strings.Repeat("k", 1<<16)}); err == nil {
			t.Error("a request above the limit was sent")
		}
		if _, _, err := tun.acceptor.Open(t.Context(), &limpetv1.PortRequest{}); err == nil {
			t.Error("the acceptor has opened a stream")
		}
	})
}

func TestHandlerEndsWhenOpenerGivesUp(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		near, far := net.Pipe()
		tun := newTunnel(t, func(ctx context.Context, _ *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn) {
			cancel()
			<-ctx.Done()
			return &limpetv1.PortAnswer{Outcome: limpetv1.PortAnswer_CONNECTED}, near
		})
		if _, _, err := tun.opener.Open(ctx, &limpetv1.PortRequest{}); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
		wantAll(t, far, nil)
	})
}

func TestSilentPeerEndsSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoute(t, 0, net.Pipe)
		caller, server := r.connect(t)
		time.Sleep(10 * time.Minute)
		r.isCut.Store(true)
		start := time.Now()
		if _, err := io.ReadAll(caller); err == nil {
			t.Error("the caller read an orderly end")
		}
		wantAll(t, server, nil)
		<-r.opener.Done()
		if err, took := <-r.served, time.Since(start); err == nil || took < 8*time.Second || took > 15*time.Second {
			t.Errorf("Serve returned %v after %v", err, took)
		}
	})
}

func TestServeReturnsNilAfterClose(t *testing.T) {
	onEachRoute(t, 0, func(t *testing.T, r route) {
		_, server := r.connect(t)
		check(t, r.acceptor.Close())
		check(t, <-r.served)
		wantAll(t, server, nil)
		if _, _, err := r.opener.Open(t.Context(), &limpetv1.PortRequest{}); err == nil {
			t.Error("a stream was opened after the end")
		}
	})
}

func TestConnJoinsWritesOnlyWhileMessageIsOnItsWay(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		a, b, end := newMessageEnds(t)
		conn := tunnel.NewConn(a, end)
		for _, text := range []string{"a", "b", "c"} {
			_, err := conn.Write([]byte(text))
			check(t, err)
			synctest.Wait()
		}
		for _, want := range []string{"a", "bc"} {
			if got := (<-b.in).GetData(); string(got) != want {
				t.Errorf("got the message %q, want %q", got, want)
			}
		}
		written, failed := flood(conn)
		synctest.Wait()
		if n := written.Load(); n > 2*tunnel.MaxMessageBytes {
			t.Errorf("the connection has accepted %d bytes that nobody reads", n)
		}
		if size := max(proto.Size(<-b.in), proto.Size(<-b.in)); size > tunnel.MaxMessageBytes {
			t.Errorf("a message has %d bytes", size)
		}
		check(t, conn.Close())
		wantFailure(t, failed)
	})
}

func TestServerAnswersAfterCloseWrite(t *testing.T) {
	for relays := range 2 {
		caller, server := newRoute(t, relays, tcpPairs(t)).connect(t)
		data := randomBytes(3 << 20)
		var sides sync.WaitGroup
		sides.Go(func() { _, _ = caller.Write(data); _ = caller.CloseWrite() })
		sides.Go(func() { wantAll(t, server, data); _, _ = server.Write(data); _ = server.Close() })
		wantAll(t, caller, data)
		sides.Wait()
	}
}

func TestRefusalOfUploadArrives(t *testing.T) {
	for relays := range 2 {
		caller, server := newRoute(t, relays, tcpPairs(t)).connect(t)
		_, failed := flood(caller)
		_, readErr := server.Read(make([]byte, 1))
		_, writeErr := server.Write([]byte("too large"))
		check(t, errors.Join(readErr, writeErr, server.Close()))
		wantFailure(t, failed)
		wantAll(t, caller, []byte("too large"))
	}
}

func heap() int64 {
	runtime.GC()
	runtime.GC() // the second collection empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestIdleStreamsHoldNoLargeBuffer(t *testing.T) {
	for name, pair := range map[string]func() (net.Conn, net.Conn){"pipe": net.Pipe, "tcp": tcpPairs(t)} {
		const streams = 200
		r, data, before := newRoute(t, 0, pair), make([]byte, 20_000), heap()
		for range streams {
			caller, server := r.connect(t)
			for _, ends := range [][2]net.Conn{{caller, server}, {server, caller}} {
				_, writeErr := ends[0].Write(data)
				_, readErr := io.ReadFull(ends[1], data)
				check(t, errors.Join(writeErr, readErr))
			}
		}
		if each := (heap() - before) / streams; each > 20_000 {
			t.Errorf("%s: an idle stream holds %d bytes at both ends", name, each)
		}
	}
}

func TestManyStreams_Release(t *testing.T) {
	testkit.SkipSlow(t)
	testkit.AtOnce(t, func(t *testing.T) {
		r := newRoute(t, 0, net.Pipe)
		for range 25_000 {
			r.connect(t)
		}
	})
}
