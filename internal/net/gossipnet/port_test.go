package gossipnet_test

import (
	"bytes"
	"encoding/binary"
	"io"
	"log"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/testtools/gossiptest"
)

// testHost is a machine in a simulated network. Several memberlists share its gossip port.
type testHost struct {
	tb      testing.TB
	mock    *memberlist.MockTransport
	port    *gossipnet.Port
	lists   []*memberlist.Memberlist
	refused atomic.Int64
	lines   atomic.Int64 // number of log lines of memberlist, without debug messages
}

// Write implements io.Writer for memberlist's log.
func (h *testHost) Write(line []byte) (int, error) {
	if !bytes.Contains(line, []byte("[DEBUG]")) {
		h.lines.Add(1)
	}
	return len(line), nil
}

func newHost(tb testing.TB, network *memberlist.MockNetwork, name string) *testHost {
	tb.Helper()
	h := &testHost{tb: tb, mock: network.NewTransport(name)}
	h.port = gossipnet.Share(h.mock, func(string, string) { h.refused.Add(1) })
	return h
}

func (h *testHost) join(label, name string, keys ...[]byte) *memberlist.Memberlist {
	h.tb.Helper()
	mc := memberlist.DefaultLANConfig()
	mc.Name, mc.Logger = name, log.New(h, "", 0)
	ring, err := gossipnet.NewKeys(keys)
	if err != nil {
		h.tb.Fatal(err)
	}
	if _, err = h.port.Ring(label, ring, mc); err != nil {
		h.tb.Fatal(err)
	}
	list, err := memberlist.Create(mc)
	if err != nil {
		h.tb.Fatal(err)
	}
	h.lists = append(h.lists, list)
	return list
}

func (h *testHost) addr() string {
	ip, port, _ := h.mock.FinalAdvertiseAddr("", 0)
	return (&memberlist.Node{Addr: ip, Port: uint16(port)}).Address()
}

// stopHosts shuts down all memberlists before it closes the ports, so that none waits for a closed port.
func stopHosts(hosts ...*testHost) {
	for _, h := range hosts {
		for _, list := range h.lists {
			_ = list.Shutdown()
		}
	}
	time.Sleep(time.Minute) // memberlist does not wait for its goroutines
	for _, h := range hosts {
		if err := h.port.Close(); err != nil {
			h.tb.Error(err)
		}
	}
}

func TestTwoRingsShareAPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network memberlist.MockNetwork
		a, b := newHost(t, &network, "a"), newHost(t, &network, "b")
		defer stopHosts(a, b)
		a1, a2 := a.join("one", "a1", testKey), a.join("two", "a2", otherKey)
		b1, b2 := b.join("one", "b1", testKey), b.join("two", "b2", otherKey)
		for _, list := range []*memberlist.Memberlist{b1, b2} {
			if _, err := list.Join([]string{a.addr()}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		for _, list := range []*memberlist.Memberlist{a1, a2, b1, b2} {
			ring := list.LocalNode().Name[1:]
			for _, m := range list.Members() {
				if m.Name[1:] != ring {
					t.Errorf("%s is a member of ring %s", m.Name, ring)
				}
			}
			if got := list.NumMembers(); got != 2 {
				t.Errorf("%s has %d members, want 2", list.LocalNode().Name, got)
			}
		}
		if err := a2.Shutdown(); err != nil { // the other ring must not be affected
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if got := []int{b1.NumMembers(), b2.NumMembers()}; got[0] != 2 || got[1] != 1 {
			t.Errorf("%d members after the end of one ring, want 2 and 1", got)
		}
	})
}

func TestRingRejectsOtherKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network memberlist.MockNetwork
		a, b := newHost(t, &network, "a"), newHost(t, &network, "b")
		defer stopHosts(a, b)
		list := a.join("nodes", "a", testKey)
		if _, err := b.join("nodes", "b", otherKey).Join([]string{a.addr()}); err == nil {
			t.Error("joined with another key")
		}
		if got := list.NumMembers(); got != 1 {
			t.Errorf("%d members, want 1", got)
		}
	})
}

type ping struct {
	SeqNo uint32
	Node  string
}

func compound(parts ...[]byte) []byte {
	out := []byte{gossiptest.Compound, byte(len(parts))}
	for _, p := range parts {
		out = binary.BigEndian.AppendUint16(out, uint16(len(p)))
	}
	return append(out, bytes.Join(parts, nil)...)
}

// Anyone with a token has the key of the ring. Messages that memberlist would unpack or allocate without a limit must
// therefore not reach it.
func TestCostlyMessagesAreRejected(t *testing.T) {
	asked := gossiptest.Message(gossiptest.Ping, ping{SeqNo: 1, Node: "a"})
	packed := gossiptest.Message(gossiptest.Compress, struct {
		Algo byte
		Buf  []byte
	}{0, make([]byte, 1000)})
	crc := append([]byte{gossiptest.Checksum, 0, 0, 0, 0}, packed...)
	type promise struct {
		Nodes, UserStateLen int
		Join                bool
	}
	for _, c := range []struct {
		what    string
		message []byte
		streams bool
		refused int64
	}{
		{"a ping", asked, false, 0},
		{"two pings", compound(asked, asked), false, 0},
		{"a compressed message", packed, false, 1},
		{"a compressed message with a checksum", crc, false, 1},
		{"a compressed message beside a ping", compound(asked, packed), false, 1},
		{"a compound in a compound", compound(compound(asked)), false, 1},
		{"a message of users", gossiptest.Message(gossiptest.User, ping{}), false, 1},
		{"a ping", asked, true, 0},
		{"a compressed message", packed, true, 1},
		{"a message of users of 1 TiB", gossiptest.Message(gossiptest.User, struct{ UserMsgLen int }{1 << 40}), true, 1},
		{"a million members in some bytes", gossiptest.Message(gossiptest.PushPull, promise{Nodes: 1 << 20}), true, 1},
		{"a name of 4 GiB in a ping", []byte("\x00\x82\xa5SeqNo\x01\xa4Node\xdb\xff\xff\xff\xff"), true, 1},
		{"a state of 20 MiB in some bytes", gossiptest.Message(gossiptest.PushPull, promise{UserStateLen: 20 << 20}), true, 1},
	} {
		t.Run(c.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network memberlist.MockNetwork
				a, insider := newHost(t, &network, "a"), newHost(t, &network, "insider")
				defer stopHosts(a, insider)
				a.join("ring", "a", testKey)
				if c.streams {
					conn, err := insider.mock.DialTimeout(a.addr(), time.Second)
					if err != nil {
						t.Fatal(err)
					}
					_, _ = conn.Write(gossiptest.Stream(testKey, "ring", c.message))
					answer, _ := io.ReadAll(conn)
					if answered := len(answer) > 0; answered == (c.refused > 0) {
						t.Errorf("got an answer of %d bytes", len(answer))
					}
				} else if _, err := insider.mock.WriteTo(gossiptest.Packet(testKey, "ring", c.message), a.addr()); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if got := a.refused.Load(); got != c.refused {
					t.Errorf("got %d rejected messages, want %d", got, c.refused)
				}
			})
		})
	}
}

// Memberlist panics if a member sends too few protocol versions. Anyone with a worker's token could stop a node with
// one such message, so the message must be rejected.
func TestMemberWithoutVersionsIsRejected(t *testing.T) {
	type head struct {
		Nodes, UserStateLen int
		Join                bool
	}
	type member struct {
		Name            string
		Addr, Meta, Vsn []byte
		Port            uint16
		Incarnation     uint32
		State           int
	}
	for _, told := range [][]byte{nil, {1}, {1, 5, 2, 0, 0}, gossiptest.Version()} {
		pushPull := gossiptest.Message(gossiptest.PushPull, head{Nodes: 1})
		pushPull = append(pushPull, gossiptest.Message(0, member{Name: "b", Addr: []byte{127, 0, 0, 1}, Port: 9, Incarnation: 1, Vsn: told})[1:]...)
		alive := gossiptest.Message(gossiptest.Alive, gossiptest.MemberMessage{Incarnation: 7, Node: "b", Addr: []byte{127, 0, 0, 1}, Port: 9, Vsn: told})
		t.Run(strconv.Itoa(len(told)), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var network memberlist.MockNetwork
				a, insider := newHost(t, &network, "a"), newHost(t, &network, "insider")
				defer stopHosts(a, insider)
				list := a.join("ring", "a", testKey)
				conn, err := insider.mock.DialTimeout(a.addr(), time.Second)
				if err != nil {
					t.Fatal(err)
				}
				_, _ = conn.Write(gossiptest.Stream(testKey, "ring", pushPull))
				_, _ = io.Copy(io.Discard, conn)
				if _, err := insider.mock.WriteTo(gossiptest.Packet(testKey, "ring", alive), a.addr()); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				whole := len(told) == len(gossiptest.Version())
				if got := a.refused.Load(); whole != (got == 0) || whole != (list.NumMembers() == 2) {
					t.Errorf("got %d rejected messages and %d members", got, list.NumMembers())
				}
			})
		})
	}
}

func TestInvalidPacketsAreNotLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 5000
		var network memberlist.MockNetwork
		a, stranger := newHost(t, &network, "a"), newHost(t, &network, "stranger")
		defer stopHosts(a, stranger)
		a.join("ring", "a", testKey)
		for i := range count {
			bad := [][]byte{[]byte("garbage"), gossiptest.Packet(testKey, "ring", nil)[:20], {0xf4}, {0xf4, 200}, []byte("\xf4\x05other and more"), {0}}[i%6]
			if _, err := stranger.mock.WriteTo(bad, a.addr()); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if lines, refused := a.lines.Load(), a.refused.Load(); lines != 0 || refused != count {
			t.Errorf("memberlist logged %d lines, and %d of %d packets were rejected, want no lines, and all packets rejected", lines, refused, count)
		}
	})
}

func TestIncompleteMessagesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network memberlist.MockNetwork
		a, b := newHost(t, &network, "a"), newHost(t, &network, "b")
		defer stopHosts(a, b)
		a.join("ring", "a", testKey)
		dial := func() net.Conn {
			conn, err := b.mock.DialTimeout(a.addr(), time.Second)
			if err != nil {
				t.Fatal(err)
			}
			return conn
		}
		t.Log("half messages")
		for size, limit := range map[int]int64{20 << 20: 0, 8 << 20: 8 << 20} {
			var held atomic.Int64
			for range 40 {
				conn := dial()
				go func() {
					_, _ = conn.Write(gossiptest.StreamHeader("ring", size))
					for left := size - 1; left > 0; {
						n, err := conn.Write(make([]byte, min(left, 64<<10)))
						held.Add(int64(n))
						if left -= n; err != nil { // the port has closed the connection
							held.Add(int64(left - size + 1))
							return
						}
					}
				}()
			}
			synctest.Wait()
			if got := held.Load(); got > limit {
				t.Errorf("40 incomplete messages of %d MiB: port keeps %d MiB, want up to %d", size>>20, got>>20, limit>>20)
			}
			time.Sleep(time.Minute)
		}
		if _, err := b.join("ring", "b", testKey).Join([]string{a.addr()}); err != nil {
			t.Errorf("member joins after the others have left: %v", err)
		}
	})
}
