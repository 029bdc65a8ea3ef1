package recovery

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/lostdata"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Reasons why CheckRecovery refuses a recovery. Its errors also match [member.ErrRefused].
const (
	ErrNewerLog        = clusterapi.SentinelError("another directory has a newer log")
	ErrOtherCluster    = clusterapi.SentinelError("the data belongs to another cluster")
	ErrSameNode        = clusterapi.SentinelError("two directories belong to the same node")
	ErrNodeAnswers     = clusterapi.SentinelError("a node of the cluster seems to be running")
	ErrDamagedSnapshot = clusterapi.SentinelError("the newest snapshot is damaged")
)

// refuse returns an error that matches [member.ErrRefused] and reason. Its text explains the refusal to the operator.
func refuse(reason clusterapi.SentinelError, format string, args ...any) error {
	return clusterapi.Mark(fmt.Errorf("%w: %s", member.ErrRefused, fmt.Sprintf(format, args...)), reason)
}

// CheckRecovery returns an error if the cluster shouldn't be recovered from this node together with the others, for
// example because another node has a newer log or a node of the cluster is still running.
func (s *StoppedNode) CheckRecovery(ctx context.Context, others ...*StoppedNode) error {
	if s.snapshotDamage != nil {
		return s.snapshotDamage
	}
	for _, o := range others {
		if s.isBehind(o) {
			return refuse(ErrNewerLog, "%s, of node %q, has a newer log (term %d, entry %d) than %s (term %d, entry %d): recover from the newer one",
				o.Dir, o.Name, o.Term, o.Index, s.Dir, s.Term, s.Index)
		}
		if s.ClusterID != "" && o.ClusterID != "" && o.ClusterID != s.ClusterID {
			return refuse(ErrOtherCluster, "%s belongs to cluster %s, but %s belongs to %s: use only the directories of one cluster, and let the other nodes join it with empty data directories", o.Dir, o.ClusterID, s.Dir, s.ClusterID)
		}
		if o.Name == s.Name {
			return refuse(ErrSameNode, "%s and %s both belong to node %q: use only one of them", s.Dir, o.Dir, s.Name)
		}
	}
	const patience = time.Second
	for _, server := range s.Servers {
		if string(server.ID) == s.Name {
			continue
		}
		connecting, cancel := context.WithTimeout(ctx, patience)
		conn, err := s.Dial(connecting, string(server.Address))
		cancel()
		if err != nil {
			continue
		}
		_ = conn.Close()
		return refuse(ErrNodeAnswers, "a program answers at %s, the peer address of node %q. If it is the node and it has lost its data, stop it until the recovery is done. If it has its data, the node is not lost: start all remaining nodes, and if they find no leader, stop them and recover from all of them",
			server.Address, server.ID)
	}
	return nil
}

// openHistory opens the history of finished runs without any limits. The node may have been configured to keep more
// than the default, and this may be the only remaining copy.
func (s *StoppedNode) openHistory() (*history.Store, error) {
	keepAll := history.Bounds{MaxAge: 100 * 365 * 24 * time.Hour, MaxBytes: math.MaxInt64}
	return history.Open(history.Config{Dir: filepath.Join(s.Dir, history.Folder), Bounds: keepAll})
}

// Recover creates a new cluster from this node and the others, with the state of this node. The cluster gets a new id.
// Lost nodes of the old cluster may have confirmed data that is missing here, so they can join only with an empty data
// directory.
func (s *StoppedNode) Recover(ctx context.Context, clusterID string, others ...*StoppedNode) error {
	servers := make([]raft.Server, 0, len(others)+1)
	for _, x := range append([]*StoppedNode{s}, others...) {
		i := slices.IndexFunc(s.Servers, func(server raft.Server) bool { return string(server.ID) == x.Name })
		if i < 0 {
			return fmt.Errorf("%w: node %q was removed from its cluster: recover from another node", member.ErrRefused, x.Name)
		}
		servers = append(servers, raft.Server{ID: s.Servers[i].ID, Address: s.Servers[i].Address})
	}
	if s.snapshotDamage != nil {
		return s.snapshotDamage
	}
	if s.hasStaleLog { // Raft would apply it to the snapshot
		if err := s.deleteLog(); err != nil {
			return err
		}
	}
	past, err := s.openHistory()
	if err != nil {
		return err
	}
	rc := raft.DefaultConfig()
	rc.LocalID, rc.Logger = raft.ServerID(s.Name), hclog.NewNullLogger()
	_, trans := raft.NewInmemTransport(servers[0].Address) // RecoverCluster uses only the address of this transport
	all := &recoveryFSM{machine: fsm.NewMachine(), values: s.values, history: past, clusterID: clusterID, nodeCount: len(servers)}
	all.saveValues = func(id state.ValuesID) error { return s.saveValues(ctx, id, others) }
	err = raft.RecoverCluster(rc, all, s.store.Logs, s.store.Stable, s.values.Snapshots(), trans, raft.Configuration{Servers: servers})
	if err = errors.Join(err, past.Close()); err != nil {
		return fmt.Errorf("recover the cluster from %q: %w", s.Dir, err)
	}
	if err := s.saveClusterID(clusterID); err != nil {
		return err
	}
	for _, o := range others {
		if err = o.copyState(s, trans); err == nil {
			err = o.saveClusterID(clusterID)
		}
		if err != nil {
			return fmt.Errorf("the cluster was recovered from %q, but its state could not be written to %q: recover again from %[1]q alone, and start the other nodes with empty directories: %[3]w", s.Dir, o.Dir, err)
		}
	}
	return nil
}

// saveValues creates a checkpoint with the recovered values in all directories. It stays until the directory is closed.
func (s *StoppedNode) saveValues(ctx context.Context, id state.ValuesID, others []*StoppedNode) error {
	wait, _ := s.values.Checkpoint(id)
	if err := wait(ctx); err != nil {
		return err
	}
	for _, o := range others {
		if err := s.values.CopyTo(ctx, o.values, id, func(bytes int64) { s.Progress(o.Name, bytes, id.Bytes) }); err != nil {
			if errors.Is(err, logstore.ErrDamaged) {
				return errors.New("nothing was changed, because a file of the stored state in this directory is damaged: recover without it")
			}
			return fmt.Errorf("nothing was changed, because the stored state could not be copied to %q: %w", o.Dir, err)
		}
	}
	return nil
}

// saveClusterID saves the id of the recovered cluster in the node's directory. If an earlier recovery had left this
// node behind, saveClusterID deletes the record of that. The node then votes, even if it was catching up.
func (s *StoppedNode) saveClusterID(clusterID string) error {
	stable := s.store.Stable
	if err := errors.Join(stable.Set([]byte(member.ClusterIDKey), []byte(clusterID)), stable.Set([]byte(member.LeftBehindKey), nil), lostdata.Reset(stable)); err != nil {
		return fmt.Errorf("write the id of the recovered cluster: %w", err)
	}
	return nil
}

func (s *StoppedNode) deleteLog() error {
	first, err := s.store.Logs.FirstIndex()
	last, err2 := s.store.Logs.LastIndex()
	if err = errors.Join(err, err2); err == nil && last > 0 {
		err = s.store.Logs.DeleteRange(first, last)
	}
	if err != nil {
		return fmt.Errorf("remove the old log: %w", err)
	}
	return nil
}

// copyState replaces the state of this node with the recovered state. It deletes the log first. Otherwise, Raft would
// apply the old entries to the recovered state.
func (s *StoppedNode) copyState(from *StoppedNode, trans raft.Transport) error {
	kept, err := from.store.Snapshots.List()
	if err != nil || len(kept) == 0 {
		return fmt.Errorf("find the recovered state: %d snapshots: %w", len(kept), err)
	}
	meta, all, err := from.store.Snapshots.Open(kept[0].ID)
	if err != nil {
		return fmt.Errorf("read the recovered state: %w", err)
	}
	defer func() { _ = all.Close() }()
	if err := s.deleteLog(); err != nil {
		return err
	}
	own, err := s.store.Term()
	term, err2 := from.store.Term()
	if err = errors.Join(err, err2); err != nil {
		return err
	}
	if err := s.store.Stable.SetUint64([]byte(logstore.TermKey), max(own, term, meta.Term)); err != nil {
		return fmt.Errorf("write the term: %w", err)
	}
	sink, err := s.values.Snapshots().Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, trans)
	if err != nil {
		return fmt.Errorf("write the recovered state: %w", err)
	}
	if _, err := io.Copy(sink, all); err != nil {
		return errors.Join(fmt.Errorf("write the recovered state: %w", err), sink.Cancel())
	}
	return sink.Close()
}

// recoveryFSM rebuilds the state of a stopped node for raft.RecoverCluster.
type recoveryFSM struct {
	machine   *fsm.Machine
	packer    compress.Packer
	values    *valuestore.Store
	history   *history.Store
	clusterID string
	nodeCount int
	// saveValues stores the recovered values in the directories of all nodes.
	saveValues func(state.ValuesID) error
	err        error // all errors so far; raft.RecoverCluster ignores errors of entries
}

// Restore implements raft.FSM.
func (r *recoveryFSM) Restore(rc io.ReadCloser) error {
	m, err := fsm.ReadSnapshot(compress.ReadSnapshot(rc))
	if err == nil {
		err = r.values.Restore(m.View())
	}
	if err != nil {
		r.err = errors.Join(r.err, err) // remember the error: Raft tries an older snapshot now, but the log may lack the entries that follow it
		return err
	}
	r.machine = m
	return rc.Close()
}

// Apply implements raft.FSM.
func (r *recoveryFSM) Apply(l *raft.Log) any {
	e, err := r.packer.Decode(l.Data)
	if err != nil {
		r.err = errors.Join(r.err, fmt.Errorf("entry %d of the log: %w", l.Index, err))
		return nil
	}
	out := r.machine.Apply(e)
	r.history.Add(out.Forgotten)
	if len(out.ValueWrites) > 0 {
		r.writeValues(out.ValueWrites)
	}
	return nil
}

func (r *recoveryFSM) writeValues(writes []state.ValueWrite) {
	view := r.machine.View()
	r.values.Write(func() state.View { return view }, writes)
}

// Snapshot implements raft.FSM. Raft calls it before it changes the log or the snapshots, so an error is harmless.
func (r *recoveryFSM) Snapshot() (raft.FSMSnapshot, error) {
	if r.err != nil {
		return nil, r.err
	}
	old := r.machine.View()
	former := slices.Clone(old.FormerIDs())
	if id := old.ClusterID(); id != "" {
		former = append(former, id)
	}
	r.writeValues(r.machine.ContinueAfterRestore(fsm.RestoreOptions{
		ClusterID: r.clusterID, Former: former, Era: newEraNumber(old.Era()), Level: feature.Restore.Level(), Action: "recover",
		Wall: time.Now().UnixNano(), SavedWall: old.Wall(),
		Why: cause.Because(cause.ClusterRecovered, strconv.Itoa(r.nodeCount)),
	}))
	return r, errors.Join(r.saveValues(r.machine.View().ValuesID()), r.history.Flush())
}

// Persist implements raft.FSMSnapshot.
func (r *recoveryFSM) Persist(sink raft.SnapshotSink) error {
	out := compress.Snapshot(sink)
	if err := errors.Join(r.machine.View().WriteSnapshot(out), out.Close()); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return nil
}

// Release implements raft.FSMSnapshot.
func (*recoveryFSM) Release() {}
