package gossipnet_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

var (
	testKey  = bytes.Repeat([]byte{1}, 32)
	otherKey = bytes.Repeat([]byte{2}, 32)
)

func TestNodeProofs(t *testing.T) {
	said := []byte("a node, with peers at 10.0.0.2:7077")
	good := gossipnet.SignNode(testKey, "node-2", "10.0.0.2:7946", 7, said)
	changed := bytes.Clone(good)
	changed[0]++
	restarted := bytes.Clone(good)
	restarted[len(said)]++
	for _, c := range []struct {
		what, name, addr string
		claim            []byte
		ok               bool
	}{
		{"the node itself", "node-2", "10.0.0.2:7946", good, true},
		{"no proof", "node-2", "10.0.0.2:7946", said, false},
		{"nothing", "node-2", "10.0.0.2:7946", nil, false},
		{"the proof of another name", "node-3", "10.0.0.2:7946", good, false},
		{"the proof of another address", "node-2", "10.0.0.3:7946", good, false},
		{"name and address that run into each other", "node-21", "0.0.0.2:7946", good, false},
		{"other words", "node-2", "10.0.0.2:7946", changed, false},
		{"another start", "node-2", "10.0.0.2:7946", restarted, false},
		{"another key", "node-2", "10.0.0.2:7946", gossipnet.SignNode(otherKey, "node-2", "10.0.0.2:7946", 7, said), false},
	} {
		t.Run(c.what, func(t *testing.T) {
			start, err := gossipnet.VerifyNode([][]byte{bytes.Repeat([]byte{3}, 32), testKey}, c.name, c.addr, c.claim)
			if c.ok != (err == nil) || (c.ok && start != 7) {
				t.Errorf("got start %d, %v", start, err)
			}
		})
	}
	if got := gossipnet.NodeMetadata(good); !bytes.Equal(got, said) {
		t.Errorf("got metadata %q, want the metadata without the proof", got)
	}
}

func identity(tb testing.TB) gossipnet.Identity {
	tb.Helper()
	id, err := gossipnet.NewIdentity()
	if err != nil {
		tb.Fatal(err)
	}
	return id
}

func node(name string, port uint16, meta []byte) *memberlist.Node {
	return &memberlist.Node{Name: name, Addr: net.IPv4(127, 0, 0, 1).To4(), Port: port, Meta: meta}
}

func TestMemberProofs(t *testing.T) {
	victim, thief := identity(t), identity(t)
	const addr = "127.0.0.1:1"
	good := victim.Sign(addr, []byte("here"))
	changed := append([]byte("gone"), good[4:]...)
	for _, c := range []struct {
		what string
		n    *memberlist.Node
		ok   bool
	}{
		{"the member itself", node(victim.Name(), 1, good), true},
		{"no proof", node(victim.Name(), 1, []byte("here")), false},
		{"at another address", node(victim.Name(), 2, good), false},
		{"other words", node(victim.Name(), 1, changed), false},
		{"signed by another member", node(victim.Name(), 1, thief.Sign(addr, []byte("gone"))), false},
		{"under a name of its choice", node("node-1", 1, good), false},
	} {
		t.Run(c.what, func(t *testing.T) {
			var members gossipnet.Members
			if err := members.NotifyAlive(c.n); c.ok != (err == nil) {
				t.Error(err)
			}
			// If a member has sent a valid proof, later messages with an invalid proof must still be rejected.
			if err := members.NotifyAlive(node(victim.Name(), 1, good)); err != nil {
				t.Error(err)
			}
			if err := members.NotifyAlive(c.n); c.ok != (err == nil) {
				t.Errorf("after a valid proof of the member: %v", err)
			}
		})
	}
	if got := gossipnet.MemberMetadata(good); string(got) != "here" {
		t.Errorf("got metadata %q, want here", got)
	}
}

func TestMemberLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := gossipnet.Members{Limit: 10}
		old := identity(t)
		known := node(old.Name(), 1, old.Sign("127.0.0.1:1", nil))
		if err := members.NotifyAlive(known); err != nil {
			t.Fatal(err)
		}
		join := func() error {
			id := identity(t)
			return members.NotifyAlive(node(id.Name(), 1, id.Sign("127.0.0.1:1", nil)))
		}
		for i := range members.Limit - 1 {
			if err := join(); err != nil {
				t.Fatal(fmt.Errorf("member %d: %w", i, err))
			}
		}
		if err := join(); !errors.Is(err, gossipnet.ErrTooManyMembers) {
			t.Errorf("one member too many: got %v, want an error about too many members", err)
		}
		if err := members.NotifyAlive(known); err != nil {
			t.Errorf("known member: %v, want no error", err)
		}
		time.Sleep(time.Hour) // members that send nothing for so long are forgotten
		if err := members.NotifyAlive(known); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Hour)
		if err := join(); err != nil {
			t.Errorf("new member an hour later: %v, want no error", err)
		}
		came := 0
		for range 120 { // without a limit, memberlist would keep all of these members
			time.Sleep(time.Minute)
			for range members.Limit {
				if join() == nil {
					came++
				}
			}
		}
		if most := 4 * members.Limit; came > most {
			t.Errorf("accepted %d members in two hours, want up to %d", came, most)
		}
	})
}
