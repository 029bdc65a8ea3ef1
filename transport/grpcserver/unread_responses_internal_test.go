package grpcserver

import (
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// fakeConn is a connection that is closed when its channel is closed.
type fakeConn chan struct{}

func (c fakeConn) Close() error { close(c); return nil }

func (fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

func (fakeConn) Groups() []fairshare.Group { return nil }

func (c fakeConn) Closed() bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Without a limit, unread responses filled the memory: 250 calls for a run of 4 MB took 1 GB of a node, and one
// connection can have 10,000 calls.
func TestConnectionWithMostUnreadBytesIsClosed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const size = 1 << 20
		var logged strings.Builder
		u := newUnreadLimiter(10*size+1000, hclog.New(&hclog.LoggerOptions{Output: &logged}), "closed") // each encoded message is slightly larger than size
		c := codec{encoding.GetCodecV2(proto.Name), u}
		send := func(conn fakeConn) mem.BufferSlice {
			t.Helper()
			data, err := c.Marshal(withReceiver(conn, &compat.Event{Payload: strings.Repeat("x", size)}))
			if err != nil {
				t.Fatal(err)
			}
			var got compat.Event
			if err := c.Unmarshal(data, &got); err != nil || len(got.GetPayload()) != size {
				t.Fatalf("got a payload of %d bytes, error %v", len(got.GetPayload()), err)
			}
			return data
		}
		slow, good, more := make(fakeConn), make(fakeConn), make(fakeConn)
		var unread []mem.BufferSlice
		for range 7 {
			unread = append(unread, send(slow))
		}
		read := []mem.BufferSlice{send(good), send(good)}
		for range 100 {
			send(more).Free()
		}
		if synctest.Wait(); slow.Closed() {
			t.Fatal("a connection was closed below the limit")
		}
		read = append(read, send(good), send(good))
		if synctest.Wait(); !slow.Closed() {
			t.Fatal("the connection that reads nothing is still open")
		}
		if got := logged.String(); strings.Count(got, "from=127.0.0.1:1 ") != 1 {
			t.Errorf("got the log %q, want one line with the address of the connection", got)
		}
		select {
		case <-good:
			t.Error("a connection with fewer unread bytes was closed")
		case <-more:
			t.Error("a connection without unread bytes was closed")
		default:
		}
		for _, data := range append(unread, read...) {
			data.Free()
		}
		if u.pool.Used() != 0 || len(u.byConn) != 0 {
			t.Errorf("got %d unread bytes of %d connections after everything was read, want 0", u.pool.Used(), len(u.byConn))
		}
	})
}

// Responses that a client had not read when its connection ended were once counted forever. Because of them, the node
// closed connections of other clients until it was restarted.
func TestClosedConnectionsDontCountAsUnread(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const size = 1 << 20
		u := newUnreadLimiter(8*size, hclog.NewNullLogger(), "closed")
		for range 100 {
			gone := make(fakeConn)
			u.addBytes(gone, size)
			close(gone)
		}
		good := make(fakeConn)
		for range 100 {
			u.removeBytes(good, u.addBytes(good, 2*size), 2*size)
		}
		synctest.Wait() // the node closes connections in other goroutines
		if good.Closed() {
			t.Error("the connection of a client that reads everything was closed")
		}
	})
}
