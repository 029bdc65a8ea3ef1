package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/cluster/logstore/journal"
	"github.com/limpet-dev/limpet/cluster/logstore/syncsink"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	lockFile = "limpet.lock"
	nameFile = "node-name"
	logFile  = "raft.db"

	maxNameLength = 256
)

// Stores contains the three stores that Raft needs.
type Stores struct {
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
}

// Config contains the settings of a [Store].
type Config struct {
	// Dir is the data directory. If it is empty, everything is kept in memory.
	Dir string
	// Node is the name of the node. A directory belongs to one node.
	Node string
	// Private lists patterns of other files in the directory that other users of the machine must not be able to read.
	Private []string
	// Snapshots is the number of snapshots to keep.
	Snapshots int
	// MemberFile is the name of a file that the directory has only after the node has been in a cluster. It may be "".
	MemberFile string
	// SetAside determines what happens if files of the directory are missing. If it is true, the remaining ones are moved
	// to a subdirectory, and the stores are empty; see [Store.LostFiles]. Otherwise, Open returns [ErrDamaged].
	SetAside bool
	// OpenValues is called with the snapshots when the directory is locked. If it returns a [journal.MissingFileError], it
	// may be called again after the files were set aside. It may be nil.
	OpenValues func(raft.SnapshotStore) error
	// Override replaces the stores on the disk, for simulations. It may be nil.
	Override *Stores
	// Disk determines when a write counts as failed.
	Disk DiskConfig
	// Fatal is called with [ErrDisk] or [ErrDamaged] when the node can no longer use its log and must stop.
	Fatal func(error)
	Log   hclog.Logger
}

// Store contains the stores of one node. Raft accesses them through a guard, which handles failed and slow writes.
type Store struct {
	Stores

	guard    *writeGuard
	cache    *entryCache
	failStop *journal.FailStop // nil unless the stores are on a disk
	journal  *journal.Store    // nil unless the stores are on a disk
	disk     checkedStore      // the zero value unless the stores are on a disk
	close    func() error

	dir       string
	lostFiles string // see [Store.LostFiles]

	log            hclog.Logger
	maintenance    chan struct{} // capacity 1; a lock for Trim and Erase
	nextCompaction time.Time     // time before which Trim doesn't compact the file
}

// Open opens the data directory, or creates stores in memory if no directory is set. It returns [ErrDirectory] if
// another process uses the directory, or if it belongs to another node.
func Open(cfg Config) (*Store, error) {
	s, err := openStores(&cfg)
	if err != nil {
		return nil, err
	}
	s.log, s.maintenance = cfg.Log, make(chan struct{}, 1)
	if err := s.addGuard(cfg.Dir, cfg.Disk, cfg.Fatal); err != nil {
		return nil, errors.Join(fmt.Errorf("read the log: %w", err), s.close())
	}
	return s, nil
}

// addGuard makes Raft use the stores through a guard, which handles failed and slow writes, and through a cache of the
// newest entries.
func (s *Store) addGuard(dir string, cfg DiskConfig, fatal func(error)) error {
	s.guard = newGuard(s.Logs, s.Stable, dir, cfg, fatal)
	s.Stable = &voteStore{StableStore: s.guard}
	if s.failStop != nil {
		s.failStop.SetFailureCallback(cfg.WriteDeadline*time.Duration(cfg.Failures), s.guard.stopAfterFailures)
	}
	s.cache = &entryCache{LogStore: s.guard, maxBytes: cacheBytes}
	if err := s.cache.readSizes(s.Logs); err != nil {
		return err
	}
	s.Logs = s.cache
	return nil
}

// Abandoned returns a channel that is closed when the node can no longer use its log.
func (s *Store) Abandoned() <-chan struct{} { return s.guard.stopSignal }

// IsAbandoned reports whether the node can no longer use its log.
func (s *Store) IsAbandoned() bool { return s.guard.checkRunning() != nil }

// SetLeaderCheck sets the function that reports whether this node is the leader. Until it is set, the store treats the
// node as the leader.
func (s *Store) SetLeaderCheck(isLeader func() bool) { s.guard.isLeader.Store(&isLeader) }

// Health returns statistics about the writes to the log.
func (s *Store) Health() clusterapi.DiskHealth { return s.guard.diskHealth() }

// ExplainStartError explains err, with which Raft failed to start, and tells the operator what to do. Errors of writes don't
// get here, because the guard ends Raft's goroutine instead. So the stored data is damaged, unless the operating system
// reported another cause.
func (s *Store) ExplainStartError(err error) error {
	if snapshots, ok := s.Snapshots.(syncsink.Store); ok {
		if unreadable := snapshots.Unreadable(); unreadable != nil {
			return fmt.Errorf("%w: %w", err, unreadable)
		}
	}
	if err = files.RestoreErrno(err); files.HasErrno(err) {
		return err
	}
	return MarkDamaged(err)
}

// Close closes the files after the current write has ended.
func (s *Store) Close() error { return s.close() }

func openStores(cfg *Config) (*Store, error) {
	if cfg.Override != nil || cfg.Dir == "" {
		mem := raft.NewInmemStore()
		stores := cmp.Or(cfg.Override, &Stores{Logs: mem, Stable: mem, Snapshots: raft.NewInmemSnapshotStore()})
		return &Store{Stores: *stores, close: func() error { return nil }}, cfg.openValues(stores.Snapshots)
	}
	names := append([]string{lockFile, nameFile, "raft.*", SnapshotFolder, ValuesFolder, asideFolder + "*"}, cfg.Private...)
	open, err := files.RestrictDir(cfg.Dir, names...)
	if _, missing := os.Lstat(filepath.Join(cfg.Dir, nameFile)); errors.Is(err, files.ErrShared) && missing == nil {
		// Earlier releases accepted directories that other users can list, for example volumes. Nodes with data in such
		// a directory must still start. See also [Home].
		cfg.Log.Warn("other users can see which files are in the data directory, but they can't read them; this node can't change the mode of the directory", "directory", cfg.Dir)
		open, err = files.RestrictContents(cfg.Dir, names...)
	}
	if err != nil {
		return nil, fmt.Errorf("data directory %q: %w", cfg.Dir, err)
	}
	if len(open) > 0 {
		cfg.Log.Warn("other users could read the data directory; changed its permissions to owner only", "count", len(open), "first", open[0])
	}
	unlock, err := files.Lock(filepath.Join(cfg.Dir, lockFile)) // on Windows, only bbolt locks its own file
	if err != nil {
		return nil, explainLockError(cfg.Dir, err)
	}
	s, err := openLocked(cfg)
	if err != nil {
		return nil, errors.Join(err, unlock())
	}
	closeLog := s.close
	s.close = func() error { return errors.Join(closeLog(), unlock()) }
	return s, nil
}

func openLocked(cfg *Config) (*Store, error) {
	if err := claimDirectory(filepath.Join(cfg.Dir, nameFile), cfg.Node); err != nil {
		return nil, err
	}
	if err := finishSettingAside(cfg.Dir); err != nil {
		return nil, err
	}
	s, err := openComplete(cfg)
	if missing, ok := errors.AsType[journal.MissingFileError](err); ok && cfg.SetAside {
		if err := setAside(cfg.Dir, missing.Finding); err != nil {
			return nil, err
		}
		cfg.Log.Warn(readLostFiles(cfg.Dir))
		s, err = openComplete(cfg)
	}
	if err != nil {
		return nil, err
	}
	s.dir, s.lostFiles = cfg.Dir, readLostFiles(cfg.Dir)
	return s, nil
}

// openComplete opens the log and the snapshots. It returns a [journal.MissingFileError] if one of their files is missing.
func openComplete(cfg *Config) (*Store, error) {
	if err := checkLogFile(cfg.Dir, cfg.MemberFile); err != nil {
		return nil, err
	}
	s, err := openLog(filepath.Join(cfg.Dir, logFile), cfg.Log)
	if err != nil {
		return nil, err
	}
	snapshots, err := syncsink.Open(cfg.Dir, cfg.Snapshots, cfg.Log)
	switch {
	case errors.Is(err, syncsink.ErrDamaged):
		err = MarkDamaged(err)
	case err == nil:
		err = checkSnapshots(s.Stores, snapshots)
	}
	snapshots.OnStored = func(index uint64) error { return s.failStop.SetUint64([]byte(snapshotIndexKey), index) }
	if err == nil {
		err = cfg.openValues(snapshots)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	s.Snapshots = snapshots
	return s, nil
}

func (cfg *Config) openValues(snapshots raft.SnapshotStore) error {
	if cfg.OpenValues == nil {
		return nil
	}
	return cfg.OpenValues(snapshots)
}

// openLog opens the log store and the journal in front of it. It does not open the snapshots.
func openLog(path string, log hclog.Logger) (*Store, error) {
	// The free list is rebuilt when the file is opened. If it were written on every commit, a file that was large once
	// would stay slow.
	bolt, err := openChecked(path, &bbolt.Options{Timeout: time.Second, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		err = clusterapi.Mark(err, ErrDirectory)
	}
	if err != nil {
		return nil, fmt.Errorf("open log %q: %w", path, err)
	}
	failStop := journal.NewFailStop(bolt)
	before, err := journal.Open(filepath.Dir(path), failStop)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open the journal of log %q: %w", path, err), bolt.Close())
	}
	if file, offset, ok := before.DroppedWrite(); ok {
		log.Warn("dropped the last write to the journal, which is incomplete or damaged; this is harmless after a crash "+
			"during the write, and otherwise means that the disk has lost data", "file", file, "offset", offset)
	}
	return &Store{
		Stores: Stores{Logs: before, Stable: failStop}, failStop: failStop, journal: before, disk: bolt,
		close: func() error { return errors.Join(before.Close(), bolt.Close()) },
	}, nil
}

const (
	// ErrDamaged means that this node has lost entries of its log. It must not start again with the remaining ones.
	ErrDamaged = journal.ErrDamaged
	// ErrNewer means that a newer version of Limpet wrote the log.
	ErrNewer = journal.ErrNewer
	// ErrDirectory means that the data directory belongs to another node, or that another process uses it.
	ErrDirectory = clusterapi.SentinelError("the data directory is in use")
	// ErrNoDataDirectory means that a directory has never been the data directory of a node.
	ErrNoDataDirectory = clusterapi.SentinelError("not the data directory of a node")
)

// MarkDamaged wraps an error that was caused by damaged data. It marks the error as [ErrDamaged] and tells the operator
// what to do.
func MarkDamaged(err error) error {
	return clusterapi.Mark(fmt.Errorf("%w: the stored data is damaged; %s", err, journal.ReplaceNode), ErrDamaged)
}

// explainLockError explains why the data directory could not be locked.
func explainLockError(dir string, err error) error {
	if errors.Is(err, files.ErrLocked) {
		return clusterapi.Mark(fmt.Errorf("data directory %q is in use by another process: stop that process, or give this node its own directory", dir), ErrDirectory)
	}
	return fmt.Errorf("lock data directory %q: %w", dir, err)
}

// claimDirectory writes the node's name into a new data directory. It refuses a directory that belongs to another node,
// because two nodes with the same log could both vote in one election.
func claimDirectory(path, name string) error {
	b, err := os.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return writeNodeName(path, name)
	case err != nil:
		return fmt.Errorf("read node name: %w", err)
	}
	got := strings.TrimSpace(string(b))
	if _, err := os.Lstat(filepath.Join(filepath.Dir(path), logFile)); got == "" && errors.Is(err, fs.ErrNotExist) {
		return writeNodeName(path, name) // the first start failed on a full disk and stored nothing
	}
	if got == "" || len(got) > maxNameLength || strings.ContainsFunc(got, func(r rune) bool { return r <= ' ' || r == utf8.RuneError }) {
		return clusterapi.Mark(fmt.Errorf("file %q is damaged: it must contain the name of a node. If this is the directory of node %q, write that name into the file; otherwise, give this node its own directory",
			path, name), ErrDirectory)
	}
	if got != name {
		return clusterapi.Mark(fmt.Errorf("data directory %q belongs to node %q, not %q: start this node as %q, or give it its own directory",
			filepath.Dir(path), got, name, got), ErrDirectory)
	}
	return nil
}

// Home returns the directory that contains the data of a node whose data directory is set to dir. It is a subdirectory
// if dir is a volume that other users can access.
func Home(dir string) string { return files.PrivateHome(dir, nameFile) }

// Owner returns the name of the node that the data directory belongs to. It returns an error if the directory contains
// no node, and creates nothing.
func Owner(dir string) (string, error) {
	b, err := os.ReadFile(filepath.Join(dir, nameFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("%q is %w: the file %s is missing", dir, ErrNoDataDirectory, nameFile)
	}
	if err != nil {
		return "", fmt.Errorf("read node name: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

func writeNodeName(path, name string) error {
	if err := files.WriteAtomically(path, []byte(name+"\n")); err != nil {
		return fmt.Errorf("write node name: %w", err)
	}
	return nil
}
