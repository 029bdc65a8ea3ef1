package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/lostdata"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/cluster/valuestore"
)

// StoppedNode is the data directory of a stopped node, for the recovery of a cluster that has lost its majority.
type StoppedNode struct {
	Dir, Name string
	ClusterID string // "" if the node stopped before it saved the id
	// Term and Index identify the newest entry of the node's log.
	Term, Index uint64
	// Written is when the newest command was written, by the leader's clock. It is zero if there is no command after
	// the latest snapshot.
	Written time.Time
	// WasAbstaining reports whether the node had lost data and had not caught up yet.
	WasAbstaining bool
	// Servers are the nodes of the cluster, according to this node.
	Servers []raft.Server
	// Dial connects to the peer port of another node, to find out whether that node is running. Open sets it to TCP.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Progress is called while a recovery copies stored values to another node's directory. Open sets a function that does nothing.
	Progress func(node string, bytes, total int64)

	store  *logstore.Store
	values *valuestore.Store
	// snapshotDamage is set if the newest snapshot can't be read, and the log lacks its entries. raft.RecoverCluster
	// would then use an older snapshot, and report no error. The node can still get the state of another node.
	snapshotDamage error
	// hasStaleLog is true if the node stopped after it had received a snapshot, and still has older, uncommitted entries after it.
	hasStaleLog bool
}

// Open opens a data directory, and prevents a node from starting on it until Close. It changes the directory only as
// the start of a node would.
func Open(dir string) (s *StoppedNode, err error) {
	dir = logstore.Home(dir)
	name, err := logstore.Owner(dir)
	if err != nil {
		return nil, err
	}
	s = &StoppedNode{Dir: dir, Name: name, Dial: peer.TCP{}.Dial, Progress: func(string, int64, int64) {}}
	if s.store, err = logstore.Open(logstore.Config{
		Dir: dir, Node: name, Snapshots: group.DefaultRaftConfig().SnapshotRetain, Disk: logstore.DefaultDisk(), Fatal: func(error) {}, Log: hclog.NewNullLogger(),
		OpenValues: s.openValues,
	}); err != nil {
		return nil, err
	}
	if err = s.readLog(); err != nil {
		return nil, errors.Join(fmt.Errorf("data directory %q: %w", dir, err), s.Close())
	}
	return s, nil
}

func (s *StoppedNode) openValues(snapshots raft.SnapshotStore) (err error) {
	// No other node waits for this one, so a slow disk gets much time.
	disk := logstore.DiskConfig{WriteDeadline: time.Minute, Failures: logstore.DefaultDisk().Failures}
	s.values, err = valuestore.Open(valuestore.Config{Dir: s.Dir, Disk: disk, Fatal: func(error) {}, Log: hclog.NewNullLogger()}, snapshots)
	return err
}

// Close closes the data directory, so that a node can use it again.
func (s *StoppedNode) Close() error {
	s.values.Close()
	return s.store.Close()
}

// readLog finds the newest entry of the log and the nodes of the cluster.
func (s *StoppedNode) readLog() error {
	id, err := s.store.Stable.Get([]byte(member.ClusterIDKey))
	if err != nil && !logstore.IsMissingKey(err) {
		return fmt.Errorf("read the id of the cluster: %w", err)
	}
	s.ClusterID = string(id)
	term, err := s.store.Term()
	if err != nil {
		return err
	}
	if s.WasAbstaining, err = lostdata.WasAbstaining(s.store.Stable, term); err != nil {
		return err
	}
	kept, err := s.store.Snapshots.List()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	if len(kept) > 0 { // the newest snapshot is first
		s.Term, s.Index, s.Servers = kept[0].Term, kept[0].Index, kept[0].Configuration.Servers
	}
	last, err := s.store.Logs.LastIndex()
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	if s.hasStaleLog = s.logContradicts(s.Index, s.Term); s.hasStaleLog {
		last = 0
	}
	if s.Index > last {
		s.snapshotDamage = s.checkSnapshot(kept[0].ID)
	}
	var packer compress.Packer
	for i := s.Index + 1; i <= last; i++ {
		var entry raft.Log
		if err := s.store.Logs.GetLog(i, &entry); err != nil {
			return fmt.Errorf("read entry %d of the log: %w", i, err)
		}
		switch entry.Type {
		case raft.LogConfiguration:
			s.Servers = raft.DecodeConfiguration(entry.Data).Servers
		case raft.LogCommand:
			e, err := packer.Decode(entry.Data)
			if err != nil {
				return fmt.Errorf("read entry %d of the log: %w", i, err)
			}
			s.Written = time.Unix(0, e.Stamp.Wall)
		case raft.LogNoop, raft.LogAddPeerDeprecated, raft.LogRemovePeerDeprecated, raft.LogBarrier:
		}
		s.Term, s.Index = entry.Term, entry.Index
	}
	if lost := s.store.LostFiles(); s.Index == 0 && lost != "" {
		return fmt.Errorf("%s: leave this directory out, and start its node after the recovery", lost)
	}
	if s.Index == 0 || len(s.Servers) == 0 {
		return errors.New("the directory has no log, because its node is new or has lost its data: leave it out, and start its node after the recovery")
	}
	return nil
}

// logContradicts reports whether the log can't be the continuation of a snapshot that ends with the given index and term.
func (s *StoppedNode) logContradicts(index, term uint64) bool {
	var entry raft.Log
	if s.store.Logs.GetLog(index, &entry) == nil {
		return entry.Term != term
	}
	return s.store.Logs.GetLog(index+1, &entry) == nil && entry.Term < term
}

// checkSnapshot returns a refusal if a snapshot can't be opened, or if its checksum is wrong.
func (s *StoppedNode) checkSnapshot(id string) error {
	_, content, err := s.store.Snapshots.Open(id)
	if err != nil {
		return refuse(ErrDamagedSnapshot, "snapshot %s in %s cannot be read (%v), and the log lacks its entries: leave this directory out, or restore a backup", id, s.Dir, err)
	}
	return content.Close()
}

// isBehind reports whether the other node has a newer log than this one, by the rule that Raft uses for elections.
func (s *StoppedNode) isBehind(other *StoppedNode) bool {
	return cmp.Or(cmp.Compare(s.Term, other.Term), cmp.Compare(s.Index, other.Index)) < 0
}

// SortByLog returns the nodes sorted by their logs, the newest log first.
func SortByLog(all []*StoppedNode) []*StoppedNode {
	return slices.SortedStableFunc(slices.Values(all), func(a, b *StoppedNode) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index))
	})
}

// LostNodes returns the names of the cluster's other nodes, except those in with.
func (s *StoppedNode) LostNodes(with ...*StoppedNode) string {
	var names []string
	for _, server := range s.Servers {
		if string(server.ID) != s.Name && !slices.ContainsFunc(with, func(o *StoppedNode) bool { return o.Name == string(server.ID) }) {
			names = append(names, string(server.ID))
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
