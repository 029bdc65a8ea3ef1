package member

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// roleNode is the role that nodes publish in their gossip metadata.
const roleNode = "node"

// State is the state of a node according to gossip.
type State uint8

// States of a node.
const (
	Alive State = iota
	Dead
	Left // the node announced that it leaves
)

// String returns "alive", "dead" or "left".
func (s State) String() string {
	switch s {
	case Dead:
		return "dead"
	case Left:
		return "left"
	case Alive:
	}
	return "alive"
}

// Member is a node that gossip has named.
type Member struct {
	Name  string
	State State
	Addr  string // gossip address
	// Meta is the metadata that the node publishes. It must not be changed.
	Meta *limpetv1.GossipMeta
}

// memberTable stores the latest gossip about each node. Memberlist calls it while holding its own lock, so the methods
// only record what they are told. Readers check the table when changed receives a value, or regularly.
type memberTable struct {
	self           string
	keys           *Keys
	changed        chan struct{} // capacity 1: receives a value after a node has changed
	laterStartSeen chan struct{} // capacity 1: receives a value if other nodes ignore this node's messages because they know a later start of it

	mu             sync.Mutex
	membersByName  map[string]Member
	foreignMembers map[string]Member // known nodes of other clusters, by name
	latestStarts   map[string]int64  // number of each node's latest proven start, by name
	clusterID      string
	conflicts      map[string]*nameConflictReport // by the name that two nodes share
	onMember       func(Member)                   // receives each change of a node; it must not block
	logConflict    func(text string)              // writes a message about a conflict to the node's log
}

const (
	// maxConflicts limits how many names are stored that several nodes share.
	maxConflicts = 32
	// conflictDuration is how long a conflict is reported after the last sign of it. Gossip repeats a conflict several
	// times a second while both nodes run.
	conflictDuration = 30 * time.Second
)

// nameConflictReport is the latest report of gossip about two nodes with the same name.
type nameConflictReport struct {
	text                string
	lastReport          time.Time
	conflictLogThrottle logThrottle
}

func newTable(self string, keys *Keys, logConflict func(string)) *memberTable {
	return &memberTable{
		self: self, keys: keys, changed: make(chan struct{}, 1), laterStartSeen: make(chan struct{}, 1),
		membersByName: map[string]Member{}, foreignMembers: map[string]Member{}, latestStarts: map[string]int64{}, conflicts: map[string]*nameConflictReport{}, logConflict: logConflict,
	}
}

// findMember returns the member with the given name.
func (t *memberTable) findMember(name string) (Member, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, ok := t.membersByName[name]
	return m, ok
}

// allMembers returns all nodes that gossip has ever named, sorted by name.
func (t *memberTable) allMembers() []Member {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := make([]Member, 0, len(t.membersByName))
	for _, m := range t.membersByName {
		list = append(list, m)
	}
	slices.SortFunc(list, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// aliveMembers returns the nodes that are alive according to gossip, sorted by name.
func (t *memberTable) aliveMembers() []Member {
	return slices.DeleteFunc(t.allMembers(), func(m Member) bool { return m.State != Alive })
}

func (t *memberTable) recordMember(n *memberlist.Node, state State) {
	meta, err := decodeMeta(n.Meta)
	if err != nil {
		return
	}
	if meta.GetRole() != roleNode {
		return
	}
	m := Member{Name: n.Name, State: state, Addr: n.Address(), Meta: meta}
	t.mu.Lock()
	t.membersByName[n.Name] = m
	t.mu.Unlock()
	if t.onMember != nil {
		t.onMember(m)
	}
	signal(t.changed)
}

// NotifyJoin implements memberlist.EventDelegate.
func (t *memberTable) NotifyJoin(n *memberlist.Node) { t.recordMember(n, Alive) }

// NotifyUpdate implements memberlist.EventDelegate.
func (t *memberTable) NotifyUpdate(n *memberlist.Node) { t.recordMember(n, Alive) }

// NotifyLeave implements memberlist.EventDelegate.
func (t *memberTable) NotifyLeave(n *memberlist.Node) {
	// Memberlist doesn't say whether the node has left or died. So a node that leaves announces it in its metadata
	// first.
	if meta, err := decodeMeta(n.Meta); err == nil && meta.GetLeaving() {
		t.recordMember(n, Left)
		return
	}
	t.recordMember(n, Dead)
}

// NotifyConflict implements memberlist.ConflictDelegate. Memberlist calls it up to 1,000 times a second while two nodes
// have the same name.
func (t *memberTable) NotifyConflict(existing, other *memberlist.Node) {
	now := time.Now()
	t.mu.Lock()
	c := t.conflicts[existing.Name]
	if c == nil {
		if len(t.conflicts) >= maxConflicts {
			t.mu.Unlock()
			return
		}
		c = &nameConflictReport{}
		t.conflicts[existing.Name] = c
	}
	c.lastReport = now
	due := c.conflictLogThrottle.shouldLog(now)
	if due {
		c.text = fmt.Sprintf("two nodes have the name %q: %s and %s; give each its own name", existing.Name, existing.Address(), other.Address())
	}
	text := c.text
	t.mu.Unlock()
	if due {
		t.logConflict(text)
	}
}

// nameConflict returns a message about two running nodes with the same name, preferably the name of this node. It
// returns "" if there are none.
func (t *memberTable) nameConflict() (text string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(t.conflicts)) {
		c := t.conflicts[name]
		switch {
		case time.Since(c.lastReport) >= conflictDuration:
		case name == t.self:
			return c.text
		case text == "":
			text = c.text
		}
	}
	return text
}

const errEarlierStart = clusterapi.SentinelError("ignored an old message from before a restart")

// NotifyAlive implements memberlist.AliveDelegate. It accepts only nodes that prove the cluster key and don't belong to
// another cluster. It also rejects messages from before a node's latest start, because a recorded packet could
// otherwise restore an old address.
func (t *memberTable) NotifyAlive(n *memberlist.Node) error {
	start, err := gossipnet.VerifyNode(t.keys.derivedKeys(purposeProofs), n.Name, n.Address(), n.Meta)
	if err != nil {
		return err
	}
	meta, err := decodeMeta(n.Meta)
	if err != nil {
		return fmt.Errorf("read the gossip data of %q: %w", n.Name, err)
	}
	t.mu.Lock()
	mine, latest := t.clusterID, t.latestStarts[n.Name]
	t.latestStarts[n.Name] = max(start, latest)
	t.mu.Unlock()
	switch {
	case n.Name == t.self && start > latest:
		signal(t.laterStartSeen) // this node's clock was set back since its previous start
	case n.Name != t.self && start < latest:
		return fmt.Errorf("%w of node %q at %s", errEarlierStart, n.Name, n.Address())
	}
	if theirs := meta.GetClusterId(); mine != "" && theirs != "" && mine != theirs {
		t.addForeignMember(Member{Name: n.Name, Addr: n.Address(), Meta: meta})
		return fmt.Errorf("node %q at %s belongs to cluster %q, but this node belongs to %q: start it with an empty data directory, or with the gossip address of its own cluster",
			n.Name, n.Address(), theirs, mine)
	}
	return nil
}

// addForeignMember records a node of another cluster that has the same cluster key.
func (t *memberTable) addForeignMember(m Member) {
	const some = 32
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.foreignMembers[m.Name]; known || len(t.foreignMembers) < some {
		t.foreignMembers[m.Name] = m
	}
}

// foreignNodes returns the known nodes of other clusters that have the same cluster key, sorted by name.
func (t *memberTable) foreignNodes() []Member {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.foreignMembers), func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
}

// NotifyMerge implements memberlist.MergeDelegate. Other nodes may consider this node dead, and know a later start of
// it than this one. Then memberlist doesn't call NotifyAlive with that start, but only NotifyMerge.
func (t *memberTable) NotifyMerge(list []*memberlist.Node) error {
	for _, n := range list {
		if n.Name == t.self {
			_ = t.NotifyAlive(n)
		}
	}
	return nil
}

// newStartNumber returns the number for a new start of this node. It is greater than the numbers of all earlier starts
// that are known.
func (t *memberTable) newStartNumber(now time.Time) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latestStarts[t.self] = max(now.UnixNano(), t.latestStarts[t.self]+1)
	return t.latestStarts[t.self]
}

// startNumberOf returns a number that identifies the latest start of a node.
func (t *memberTable) startNumberOf(name string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.latestStarts[name]
}

// setCluster sets the id of this node's cluster. From then on, NotifyAlive rejects nodes of other clusters. It returns
// false if the id is already set.
func (t *memberTable) setCluster(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if id == t.clusterID {
		return false
	}
	t.clusterID = id
	return true
}

func decodeMeta(b []byte) (*limpetv1.GossipMeta, error) {
	var meta limpetv1.GossipMeta
	if err := proto.Unmarshal(gossipnet.NodeMetadata(b), &meta); err != nil {
		return nil, fmt.Errorf("decode gossip meta: %w", err)
	}
	return &meta, nil
}

// signal sends a value to a channel with capacity 1, unless there is one already.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
