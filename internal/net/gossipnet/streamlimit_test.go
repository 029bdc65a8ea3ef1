package gossipnet_test

import (
	"net"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/testtools/gossiptest"
)

// connWithAddr is a connection with a remote address that the test chooses.
type connWithAddr struct {
	net.Conn
	addr *net.TCPAddr
}

// RemoteAddr implements net.Conn.
func (f connWithAddr) RemoteAddr() net.Addr { return f.addr }

// siteCount is the number of IP addresses from which the test opens streams without a valid message. Fewer addresses
// could not use up the total limit, because each address has a limit of its own.
const siteCount = 6

// openStream opens a stream from one of the siteCount addresses to the port. It returns the caller's end of the stream.
func (h *testHost) openStream(i int) net.Conn {
	near, far := net.Pipe()
	if err := h.mock.IngestStream(connWithAddr{near, &net.TCPAddr{IP: net.IPv4(10, 0, 0, byte(i%siteCount)), Port: i}}); err != nil {
		h.tb.Fatal(err)
	}
	return far
}

// A member must be able to join even if others hold all streams or all memory for messages.
func TestMemberCanJoinDuringFlood(t *testing.T) {
	places := netlimit.DivideDescriptors().Gossip
	const message, piece = 8 << 20, 64 << 10
	for _, c := range []struct {
		what             string
		streams, refused int
		hold             func(net.Conn)
	}{
		{"that say nothing", 2 * places, places, func(net.Conn) {}},
		{"with half messages", siteCount, 1, func(conn net.Conn) {
			_, _ = conn.Write(gossiptest.StreamHeader("ring", message))
			for range message/piece - 1 {
				if _, err := conn.Write(make([]byte, piece)); err != nil {
					return
				}
			}
		}},
	} {
		t.Run(c.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network memberlist.MockNetwork
				a, b := newHost(t, &network, "a"), newHost(t, &network, "b")
				defer stopHosts(a, b)
				a.join("ring", "a", testKey)
				for i := range c.streams {
					conn := a.openStream(i)
					defer func() { _ = conn.Close() }()
					go c.hold(conn)
				}
				synctest.Wait()
				if got := a.refused.Load(); got < int64(c.refused) {
					t.Errorf("got %d rejected streams, want at least %d", got, c.refused)
				}
				if _, err := b.join("ring", "b", testKey).Join([]string{a.addr()}); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
