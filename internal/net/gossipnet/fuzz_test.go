package gossipnet_test

import (
	"io"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/internal/testtools/gossiptest"
)

// No message from someone with the gossip key may stop a member.
func FuzzMembers(f *testing.F) {
	type ask struct {
		SeqNo uint32
		Node  string
	}
	type head struct {
		Nodes, UserStateLen int
		Join                bool
	}
	type member struct {
		Name        string
		Addr        []byte
		Port        uint16
		Incarnation uint32
		State       int
		Vsn         []byte
	}
	life := gossiptest.MemberMessage{Incarnation: 7, Node: "b", Addr: []byte{127, 0, 0, 1}, Port: 9, From: "b", Vsn: gossiptest.Version()}
	pushPull := append(gossiptest.Message(gossiptest.PushPull, head{Nodes: 1, Join: true}),
		gossiptest.Message(0, member{Name: "b", Addr: []byte{127, 0, 0, 1}, Port: 9, Incarnation: 1, Vsn: gossiptest.Version()})[1:]...)
	for _, message := range [][]byte{
		gossiptest.Message(gossiptest.Ping, ask{1, "a"}), gossiptest.Message(gossiptest.Alive, life), gossiptest.Message(gossiptest.Dead, life),
		gossiptest.Message(gossiptest.Suspect, life), pushPull, compound(gossiptest.Message(gossiptest.Alive, life), gossiptest.Message(gossiptest.Dead, life)),
	} {
		f.Add(message, true)
		f.Add(message, false)
	}
	var network memberlist.MockNetwork
	a, insider := newHost(f, &network, "a"), newHost(f, &network, "insider")
	a.join("ring", "a", testKey)
	say := func(t *testing.T, message []byte) (answer []byte) {
		t.Helper()
		conn, err := insider.mock.DialTimeout(a.addr(), time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		if _, err := conn.Write(gossiptest.Stream(testKey, "ring", message)); err != nil {
			t.Fatal(err)
		}
		answer, _ = io.ReadAll(conn)
		return answer
	}
	f.Fuzz(func(t *testing.T, message []byte, streams bool) {
		if streams {
			_ = say(t, message)
		} else if _, err := insider.mock.WriteTo(gossiptest.Packet(testKey, "ring", message), a.addr()); err != nil {
			t.Fatal(err)
		}
		// The member must still answer a ping after the message.
		if len(say(t, gossiptest.Message(gossiptest.Ping, ask{2, "a"}))) == 0 {
			t.Errorf("the member stopped answering after %q", message)
		}
	})
}
