package workergossip

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

const (
	// forgetAfter is how long the table keeps a worker process after it died or left. By then, the leader has decided
	// about the leases of its workers.
	forgetAfter           = 10 * time.Minute
	removeExpiredInterval = time.Minute
)

// processState is the state of a process according to gossip. Only the process itself can announce that it leaves, but
// any member can report it as dead.
type processState uint8

const (
	processAlive processState = iota
	processDead
	processLeft
)

// processTable stores the worker processes that gossip reports. A process that joins or leaves changes only this table,
// and causes no log entry. Memberlist holds its own lock while it calls the Notify methods, so they must not call
// memberlist.
type processTable struct {
	newProcesses chan struct{}       // capacity 1: receives a value if there are new processes to ping
	addrs        gossipnet.Addresses // gossip addresses of workers and nodes

	mu               sync.Mutex
	byName           map[string]*processEntry
	unpinged         []string
	deaths           int64
	expiredRemovedAt time.Time
}

// processEntry is a process of one or more workers.
type processEntry struct {
	state     processState
	addr      net.Addr
	joinedAt  time.Time
	changedAt time.Time
	// hasAnswered reports whether the process has ever answered a ping of this node. Only then does its silence mean
	// that it is gone.
	hasAnswered bool
}

func newTable() *processTable {
	return &processTable{newProcesses: make(chan struct{}, 1), byName: map[string]*processEntry{}}
}

// recordMember records the state of a member. Memberlist has already verified the member's metadata.
func (t *processTable) recordMember(n *memberlist.Node, s processState, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.expiredRemovedAt) >= removeExpiredInterval {
		t.removeExpired(now)
	}
	m := t.byName[n.Name]
	if m == nil {
		if len(t.byName) >= 2*gossipnet.MaxMembers {
			return // this is probably a flood of invented names; the leases of unknown workers depend on heartbeats only
		}
		m = &processEntry{joinedAt: now}
		t.byName[n.Name] = m
		t.unpinged = append(t.unpinged, n.Name)
		select {
		case t.newProcesses <- struct{}{}:
		default:
		}
	}
	if s == processDead && m.state != processDead {
		t.deaths++
	}
	m.state, m.changedAt = s, now
	m.addr = &net.UDPAddr{IP: n.Addr, Port: int(n.Port)}
}

// removeExpired removes processes that died or left long ago.
func (t *processTable) removeExpired(now time.Time) {
	t.expiredRemovedAt = now
	for name, m := range t.byName {
		if m.state != processAlive && now.Sub(m.changedAt) > forgetAfter {
			delete(t.byName, name)
		}
	}
}

// get returns a copy of the table's entry for a process.
func (t *processTable) get(name string) (processEntry, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, ok := t.byName[name]
	if !ok {
		return processEntry{}, false
	}
	return *m, true
}

// hasSuccessor reports whether a process that has joined later has the address of m.
func (t *processTable) hasSuccessor(m processEntry) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, other := range t.byName {
		if other.joinedAt.After(m.joinedAt) && other.addr.String() == m.addr.String() {
			return true
		}
	}
	return false
}

func (t *processTable) setAnswered(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.byName[name]; m != nil {
		m.hasAnswered = true
	}
}

// takeUnpinged returns the processes that have joined since the previous call. They must be pinged once.
func (t *processTable) takeUnpinged() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := t.unpinged
	t.unpinged = nil
	return list
}

func (t *processTable) count() (inState [3]int64, deaths int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.byName {
		inState[m.state]++
	}
	return inState, t.deaths
}

// workerMeta returns the metadata of a worker, or nil for a node.
func workerMeta(n *memberlist.Node) *limpetv1.GossipMeta {
	var meta limpetv1.GossipMeta
	if proto.Unmarshal(gossipnet.MemberMetadata(n.Meta), &meta) != nil || meta.GetRole() != roleWorker {
		return nil
	}
	return &meta
}

// NotifyJoin implements memberlist.EventDelegate.
func (t *processTable) NotifyJoin(n *memberlist.Node) {
	t.addrs.NotifyJoin(n)
	if workerMeta(n) != nil {
		t.recordMember(n, processAlive, time.Now())
	}
}

// NotifyUpdate implements memberlist.EventDelegate.
func (t *processTable) NotifyUpdate(n *memberlist.Node) { t.NotifyJoin(n) }

// NotifyLeave implements memberlist.EventDelegate. Memberlist doesn't report whether the member has left or died, and
// any member could claim either. So a process that leaves announces it in its signed metadata first.
func (t *processTable) NotifyLeave(n *memberlist.Node) {
	t.addrs.NotifyLeave(n)
	switch meta := workerMeta(n); {
	case meta == nil:
	case meta.GetLeaving():
		t.recordMember(n, processLeft, time.Now())
	default:
		t.recordMember(n, processDead, time.Now())
	}
}
