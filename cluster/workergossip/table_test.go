package workergossip

import (
	"fmt"
	"maps"
	"net"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// Processes that are alive must stay in the table, however long they run. Otherwise, the node would forget that it has
// reached them, and notice their death late.
func TestOnlyDeadAndLeftMembersAreForgotten(t *testing.T) {
	for name, c := range map[string]struct {
		last   processState
		forgot bool
	}{"alive": {processAlive, false}, "dead": {processDead, true}, "left": {processLeft, true}} {
		t.Run(name, func(t *testing.T) {
			table, at := newTable(), time.Unix(1000, 0)
			put := func(name string, s processState) { table.recordMember(&memberlist.Node{Name: name}, s, at) }
			put("w", processAlive)
			table.setAnswered("w")
			put("w", c.last)
			at = at.Add(forgetAfter)
			put("another", processAlive)
			if m, ok := table.get("w"); !ok || m.state != c.last || !m.hasAnswered {
				t.Errorf("after %v: got known %v, %+v", forgetAfter, ok, m)
			}
			at = at.Add(removeExpiredInterval)
			put("another", processAlive)
			if _, ok := table.get("w"); ok == c.forgot {
				t.Errorf("after %v: got known %v", forgetAfter+removeExpiredInterval, ok)
			}
		})
	}
}

// newMemberlistNode returns a member with the given metadata, as memberlist stores it.
func newMemberlistNode(t *testing.T, name string, port uint16, says *limpetv1.GossipMeta) *memberlist.Node {
	t.Helper()
	id, err := gossipnet.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	said, err := proto.Marshal(says)
	if err != nil {
		t.Fatal(err)
	}
	return &memberlist.Node{Name: name, Addr: net.IPv4(10, 0, 0, 1), Port: port, Meta: id.Sign("10.0.0.1:1", said)}
}

// The addresses of all living members are known, but only workers are counted and pinged.
func TestTableFollowsMembers(t *testing.T) {
	table := newTable()
	node := newMemberlistNode(t, "node", 1, &limpetv1.GossipMeta{Role: roleNode})
	worker := newMemberlistNode(t, "worker", 2, &limpetv1.GossipMeta{Role: roleWorker})
	leaves := newMemberlistNode(t, "worker", 3, &limpetv1.GossipMeta{Role: roleWorker, Leaving: true})
	for i, c := range []struct {
		what     func(*memberlist.Node)
		who      *memberlist.Node
		known    []string
		in       [3]int64
		deaths   int64
		unpinged []string
	}{
		{table.NotifyJoin, node, []string{"10.0.0.1:1"}, [3]int64{}, 0, nil},
		{table.NotifyJoin, worker, []string{"10.0.0.1:1", "10.0.0.1:2"}, [3]int64{1, 0, 0}, 0, []string{"worker"}},
		{table.NotifyLeave, worker, []string{"10.0.0.1:1"}, [3]int64{0, 1, 0}, 1, nil},
		{table.NotifyLeave, worker, []string{"10.0.0.1:1"}, [3]int64{0, 1, 0}, 1, nil}, // the same death reported again
		{table.NotifyUpdate, leaves, []string{"10.0.0.1:1", "10.0.0.1:3"}, [3]int64{1, 0, 0}, 1, nil},
		{table.NotifyLeave, leaves, []string{"10.0.0.1:1"}, [3]int64{0, 0, 1}, 1, nil},
		{table.NotifyLeave, node, nil, [3]int64{0, 0, 1}, 1, nil},
	} {
		c.what(c.who)
		known := slices.Sorted(maps.Keys(table.addrs.Known()))
		in, deaths := table.count()
		woken := len(table.newProcesses) == 1
		if woken {
			<-table.newProcesses
		}
		if unpinged := table.takeUnpinged(); !slices.Equal(known, c.known) || in != c.in || deaths != c.deaths || !slices.Equal(unpinged, c.unpinged) || woken != (len(unpinged) > 0) {
			t.Errorf("step %d: got addresses %q, want %q; workers %v with %d deaths, want %v and %d; to ping %q, want %q", i, known, c.known, in, deaths, c.in, c.deaths, unpinged, c.unpinged)
		}
	}
	at := time.Unix(1000, 0)
	joined, _ := table.get("worker")
	table.recordMember(worker, processDead, at)
	if got, _ := table.get("worker"); !reflect.DeepEqual(got, processEntry{state: processDead, joinedAt: joined.joinedAt, changedAt: at, addr: &net.UDPAddr{IP: worker.Addr, Port: 2}}) {
		t.Errorf("got %+v, want a dead member with its address", got)
	}
}

// Anyone with a worker's token can invent names of processes. So the size of the table must be limited.
func TestNumberOfMembersIsLimited(t *testing.T) {
	table, at := newTable(), time.Unix(1000, 0)
	for i := range 2*gossipnet.MaxMembers + 1 {
		table.recordMember(&memberlist.Node{Name: fmt.Sprint(i)}, processAlive, at)
	}
	if in, _ := table.count(); in[processAlive] != 2*gossipnet.MaxMembers {
		t.Errorf("got %d members, want the limit", in[processAlive])
	}
	table.recordMember(&memberlist.Node{Name: "0"}, processDead, at)
	if m, _ := table.get("0"); m.state != processDead {
		t.Error("the state of a known member didn't change at the limit")
	}
}
