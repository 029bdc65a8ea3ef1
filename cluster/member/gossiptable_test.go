package member

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

var testKey = []byte("0123456789abcdef0123456789abcdef")

func gossipNode(name string, meta *limpetv1.GossipMeta) *memberlist.Node {
	meta.Role = roleNode
	b, err := proto.Marshal(meta)
	if err != nil {
		panic(err)
	}
	n := &memberlist.Node{Name: name, Addr: net.IPv4(127, 0, 0, 1), Port: 9}
	n.Meta = gossipnet.SignNode(NewKeys(testKey, nil).derivedKeys(purposeProofs)[0], name, n.Address(), 1, b)
	return n
}

func TestNodesOfOtherClustersAreRejected(t *testing.T) {
	table := newTable("self", NewKeys(testKey, nil), nil)
	stranger := gossipNode("x", &limpetv1.GossipMeta{ClusterId: "other"})
	if err := table.NotifyAlive(stranger); err != nil {
		t.Errorf("before this node has a cluster: %v", err)
	}
	table.setCluster("mine")
	if err := table.NotifyAlive(stranger); err == nil || !strings.Contains(err.Error(), `"other"`) {
		t.Errorf("node of another cluster: got %v, want an error with its id", err)
	}
	for _, id := range []string{"", "mine"} {
		if err := table.NotifyAlive(gossipNode("y", &limpetv1.GossipMeta{ClusterId: id})); err != nil {
			t.Errorf("cluster %q: %v", id, err)
		}
	}
}

func TestNodeMustProveItsLatestStart(t *testing.T) {
	next := []byte("fedcba9876543210fedcba9876543210")
	own := NewKeys(testKey, nil)
	table := newTable("node-1", own, nil)
	said, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleNode})
	if err != nil {
		t.Fatal(err)
	}
	claim := func(key []byte, start int64) error {
		n := &memberlist.Node{Name: "node-2", Addr: net.IPv4(10, 0, 0, 2), Port: 7946}
		n.Meta = gossipnet.SignNode(NewKeys(key, nil).derivedKeys(purposeProofs)[0], n.Name, n.Address(), start, said)
		return table.NotifyAlive(n)
	}
	expect := func(what string, err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", what, err, want)
		}
	}
	expect("a node", claim(testKey, 5), nil)
	expect("the same again", claim(testKey, 5), nil)
	expect("an older start", claim(testKey, 4), errEarlierStart)
	expect("a later start", claim(testKey, 6), nil)
	expect("the previous start", claim(testKey, 5), errEarlierStart)
	expect("another key", claim(next, 7), gossipnet.ErrInvalidProof)
	expect("no proof", table.NotifyAlive(&memberlist.Node{Name: "node-3", Meta: said}), gossipnet.ErrInvalidProof)
	if err := own.Set(next, [][]byte{testKey}); err != nil {
		t.Fatal(err)
	}
	expect("the new key", claim(next, 6), nil)
	expect("the old key, while it is accepted", claim(testKey, 6), nil)
	if err := own.Set(next, nil); err != nil {
		t.Fatal(err)
	}
	expect("the old key, when it is not", claim(testKey, 6), gossipnet.ErrInvalidProof)
}

// Gossip reports a name conflict up to 1,000 times a second, but the log must contain only a few messages about it.
func TestNameConflictIsReportedAndRarelyLogged(t *testing.T) {
	at := func(name string, host byte) *memberlist.Node {
		return &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, host), Port: 1}
	}
	synctest.Test(t, func(t *testing.T) {
		lines := 0
		table := newTable("self", NewKeys(testKey, nil), func(string) { lines++ })
		for range 60_000 { // as many reports as in a minute
			table.NotifyConflict(at("a", 1), at("a", 2))
			time.Sleep(time.Millisecond)
		}
		if lines != 4 {
			t.Errorf("got %d log lines in a minute, want 4", lines)
		}
		if want := `two nodes have the name "a": 10.0.0.1:1 and 10.0.0.2:1; give each its own name`; table.nameConflict() != want {
			t.Errorf("got %q, want %q", table.nameConflict(), want)
		}
		table.NotifyConflict(at("self", 3), at("self", 4))
		if got := table.nameConflict(); !strings.Contains(got, `"self": 10.0.0.3:1 and 10.0.0.4:1`) {
			t.Errorf("conflict of this node's name: got %q, want both addresses", got)
		}
		for i := range 10 * maxConflicts {
			table.NotifyConflict(at(fmt.Sprint("n", i), 1), at(fmt.Sprint("n", i), 2))
		}
		if len(table.conflicts) != maxConflicts {
			t.Errorf("got %d conflicts, want %d", len(table.conflicts), maxConflicts)
		}
		time.Sleep(conflictDuration)
		if got := table.nameConflict(); got != "" {
			t.Errorf("after the conflict has ended: got %q, want none", got)
		}
	})
}
