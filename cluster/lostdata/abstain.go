// Package lostdata keeps a node out of elections while it may have forgotten a vote or a log entry.
package lostdata

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// ErrAbstains means that a node refused a message of Raft, because its data may be incomplete.
	ErrAbstains = clusterapi.SentinelError("the node takes no part until a leader has brought its data up to date")
	// ErrNotCompared means that a node that has just started refused a message of an election.
	ErrNotCompared = clusterapi.SentinelError("the node has not asked the other node yet whether its own data is an old copy")
)

// Config configures a [Voter].
type Config struct {
	// Name is the name of this node. Incarnation is a text that changes with each of its starts.
	Name, Incarnation string
	// Stable stores the voter's record.
	Stable raft.StableStore
	// Term is the term that Raft has stored, or 0 if it has stored none.
	Term uint64
	// LostFiles explains which files of the data directory were missing. It is "" if the directory is complete or empty.
	LostFiles string
	// Election is Raft's election timeout.
	Election time.Duration
	Log      hclog.Logger
}

// Host connects a [Voter] to its node.
type Host interface {
	// Position returns the current state of Raft on this node.
	Position() Position
	// Servers returns the servers in Raft's newest configuration, with their current addresses.
	Servers() []raft.Server
	// Members returns the peer addresses of the nodes that are alive in gossip, by name.
	Members() map[string]string
	// ClusterID returns the id of this node's cluster, or "".
	ClusterID() string
	// PeerAddr returns the address of this node's peer port.
	PeerAddr() string
	// Ask sends a request to the node name at addr, and returns its answer after the node has proven its name.
	Ask(ctx context.Context, name, addr string, request *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, sent bool, err error)
	// CommitBarrier commits a new, empty entry. It returns the term of the entry and an index that is at least the
	// entry's. It fails if this node isn't the leader.
	CommitBarrier(ctx context.Context) (term, index uint64, err error)
	// AllowCandidacy sets whether Raft starts an election when it has no leader. It must not block.
	AllowCandidacy(allow bool)
	// DataComplete is called when the node doesn't abstain: after its start, and after it has caught up.
	DataComplete()
}

// Position is the state of Raft on a node.
type Position struct {
	IsLeader bool
	Term     uint64
	Last     uint64 // index of the newest stored entry
	Commit   uint64 // index of the newest committed entry
	Applied  uint64 // index of the newest entry that Raft has passed to the state machine
}

// Voter decides whether this node takes part in Raft. Its methods are safe for concurrent use.
//
// Raft is correct only if no node forgets its term, its vote or an entry that it has acknowledged. A node with an empty
// data directory can't know whether it is new or has forgotten all of these, so it abstains in both cases:
//
//  1. It refuses all messages of Raft, and starts no election.
//  2. It asks the leader for a confirmation. The leader commits a barrier, which this node can't have acknowledged. So
//     a majority without this node follows that leader. No other leader can have used a forgotten vote, and none can
//     use one later, because this majority refuses candidates that lack the barrier.
//  3. It accepts entries from the leaders of the barrier's term and of later terms. These leaders have all committed
//     entries, and this node acknowledges an entry only when it has the leader's whole log up to that entry.
//  4. When it has applied the barrier, it has every entry for which a leader has counted it, and it votes again.
//
// A new cluster has no leader that could confirm its nodes. The node that forms it has the first configuration, and all
// others get that from a leader. So a node that has a configuration and is still in [firstTerm] proves that the cluster
// never had a leader, and that there is nothing to forget.
//
// A node can't notice that its data directory is an old copy. So nodes report their progress to each other, and store
// these reports (see [mark]). A node that starts with less than another node remembers abstains too. It exchanges votes
// with a node only after it has asked that node.
type Voter struct {
	cfg  Config
	host Host // set by Start

	// minLeaderTerm is the lowest term of a leader whose messages this node accepts. It is read for every message, and
	// written while mu is held.
	minLeaderTerm atomic.Uint64
	// saveLock is held while the record is written. It is taken before mu, and is a channel because the write can be slow.
	saveLock chan struct{}

	mu           sync.Mutex
	record       record
	isUnsaved    bool // whether record has changes that should be written at once
	hasNewMarks  bool // whether record has changes that can wait for markSaveInterval
	startedAt    time.Time
	startIndex   uint64          // index of the newest entry at the start of this process
	confirmation *confirmation   // nil unless this node abstains and a leader has confirmed it
	isConfirmed  bool            // whether this process has abstained and ended that, so that its data needs no comparison
	uncompared   map[string]bool // the servers that have not answered a report of this process yet
	hasVoted     bool            // whether this process has taken part in an election
	oldCopy      string          // the node that remembers more than this node had at its start
	votedAsCopy  bool            // whether this process took part in an election before it learned that its data is an old copy
	caller       peerAt          // the latest node whose message of Raft this node has refused
	peers        map[string]*peerState
	abstainers   map[string]time.Time // when each other node last reported that it abstains
	commits      map[string]uint64    // commit index in the latest report of each other node, even if the node abstains
}

// confirmation identifies a barrier that was committed without this node.
type confirmation struct{ term, index uint64 }

// peerAt is another node, and the time at which it called this one.
type peerAt struct {
	name, addr string
	at         time.Time
}

const (
	// firstTerm is the term of a cluster's first configuration. Every leader has a later term.
	firstTerm = 1
	// noLeader is a value of Voter.minLeaderTerm that no term reaches.
	noLeader = ^uint64(0)
	// callerTimeout is how long a refused message of Raft shows that this node belongs to a running cluster.
	callerTimeout = 10 * time.Second
)

// Open reads whether this node abstains. It writes nothing. The caller must start Raft without candidacy if
// [Voter.Abstains] returns true, and then call [Voter.Start].
func Open(cfg Config) (*Voter, error) {
	r, err := readRecord(cfg.Stable, cfg.Term)
	if err != nil {
		return nil, err
	}
	r.Starts++
	// An empty node stores nothing before its confirmation. Otherwise, it would still abstain after an earlier release has
	// filled its directory.
	v := &Voter{
		cfg: cfg, record: r, isUnsaved: cfg.Term > 0 || !r.Abstains, saveLock: make(chan struct{}, 1),
		uncompared: map[string]bool{}, peers: map[string]*peerState{}, abstainers: map[string]time.Time{}, commits: map[string]uint64{},
	}
	if r.Abstains {
		v.minLeaderTerm.Store(noLeader)
	}
	return v, nil
}

// Start connects the voter to its node. The caller must call it before other nodes can reach this one, and then run
// [Voter.Run].
func (v *Voter) Start(host Host) {
	last, servers := host.Position().Last, host.Servers()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.host, v.startedAt, v.startIndex = host, time.Now(), last
	for _, s := range servers {
		if name := string(s.ID); name != v.cfg.Name {
			v.uncompared[name] = true
		}
	}
}

// Abstains reports whether this node takes no part in elections.
func (v *Voter) Abstains() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.record.Abstains
}

// CheckLeader returns an error if this node must refuse entries, heartbeats and snapshots from a leader of the term.
func (v *Voter) CheckLeader(term uint64) error {
	if term < v.minLeaderTerm.Load() {
		return ErrAbstains
	}
	return nil
}

// RecordRefusal records a node whose message of Raft this node has refused. Such a node has this node in its
// configuration, so this node reports to it, and forms no new cluster.
func (v *Voter) RecordRefusal(name raft.ServerID, addr raft.ServerAddress) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.caller = peerAt{string(name), string(addr), time.Now()}
}

// CheckVote returns an error if this node must neither vote for the other node nor ask for its vote. isBinding is false
// for a pre-vote.
func (v *Voter) CheckVote(other raft.ServerID, isBinding bool) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case v.record.Abstains:
		return ErrAbstains
	case v.uncompared[string(other)]:
		return ErrNotCompared
	case len(v.uncompared) > 0 && time.Since(v.startedAt) < v.cfg.Election: // a third node may be about to answer
		return ErrNotCompared
	}
	v.hasVoted = v.hasVoted || isBinding
	return nil
}

// FormCluster ends the abstention of a node that forms a new cluster, and calls bootstrap to write the first
// configuration. The caller must have checked that none of the new cluster's nodes has data.
func (v *Voter) FormCluster(bootstrap func() error) error {
	if err := v.endAbstention(0); err != nil {
		return err
	}
	defer v.updateCandidacy() // Raft starts an election at once if it has a configuration by then
	return bootstrap()
}

// updateCandidacy tells Raft whether this node abstains. It holds mu, so that Raft gets the latest value last.
func (v *Voter) updateCandidacy() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.host.AllowCandidacy(!v.record.Abstains)
}

// beginAbstention makes a node abstain whose data is an old copy. The caller must hold mu.
func (v *Voter) beginAbstention() {
	v.record.Abstains, v.isUnsaved = true, true
	v.minLeaderTerm.Store(noLeader)
}

// acceptConfirmation lets this node accept entries. Before that, it stores that the node abstains, because a node with a
// part of the log would look like any other after a restart.
func (v *Voter) acceptConfirmation(leader string, c confirmation) error {
	if err := v.save(nil); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.record.Abstains && v.confirmation == nil {
		v.confirmation = &c
		v.minLeaderTerm.Store(c.term)
		v.cfg.Log.Info("copying the data of the cluster; this node votes when it has caught up", "leader", leader, "until_entry", c.index)
	}
	return nil
}

// endAbstention stores that this node has all entries up to index, and then lets it answer all messages of Raft. The
// caller must call updateCandidacy.
func (v *Voter) endAbstention(index uint64) error {
	err := v.save(func(r *record) { r.Abstains, r.CaughtUpAt = false, index })
	if err != nil {
		return fmt.Errorf("store that the data of this node is complete: %w", err)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.confirmation, v.isConfirmed = nil, true
	clear(v.uncompared)
	v.minLeaderTerm.Store(0)
	return nil
}

// finishCatchingUp ends the abstention if this node has applied the barrier of its confirmation. It also ends it on a
// leader, which an old copy can become before another node notices it. No node could confirm a leader.
func (v *Voter) finishCatchingUp() {
	v.mu.Lock()
	abstains, c := v.record.Abstains, v.confirmation
	v.mu.Unlock()
	if !abstains {
		return
	}
	switch at := v.host.Position(); {
	case c != nil && at.Applied >= c.index:
		v.startVoting(c.index, "this node has caught up with the cluster")
	case at.IsLeader:
		v.startVoting(at.Commit, "this node stays the leader, although its data was an old copy")
	}
}

// startVoting ends the abstention of a node that has all entries up to index, and logs the reason.
func (v *Voter) startVoting(index uint64, reason string) {
	if err := v.endAbstention(index); err != nil {
		v.cfg.Log.Warn("this node can't vote yet, retrying", "error", err)
		return
	}
	v.updateCandidacy()
	v.host.DataComplete()
	v.cfg.Log.Info(reason)
}
