// Package syncsink provides a store for snapshots that writes large snapshots to the disk in steps, removes unfinished
// snapshots, and detects damaged metadata.
package syncsink

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// Store is a raft.SnapshotStore that syncs a snapshot while it is written. Raft's own store syncs only when the
// snapshot is closed, which can be hundreds of megabytes at once. The log is on the same disk and would have to wait
// for so long that a leader could lose its leadership.
type Store struct {
	raft.SnapshotStore
	Dir string // the directory that was passed to raft.NewFileSnapshotStore
	// OnStored is called with the index of each snapshot when it is on the disk. It may be nil.
	OnStored func(index uint64) error

	unreadableError *atomic.Pointer[error]
}

// Open opens the snapshots in a data directory and removes unfinished ones. It makes the snapshots unreadable for other
// users, which Raft's own store doesn't. It returns [ErrDamaged] if the metadata of a snapshot is damaged.
func Open(dir string, retain int, log hclog.Logger) (Store, error) {
	if _, err := files.RestrictDir(filepath.Join(dir, snapshotDir)); err != nil {
		return Store{}, fmt.Errorf("open snapshots: %w", err)
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, retain, log)
	if err != nil {
		return Store{}, fmt.Errorf("open snapshots in %q: %w", dir, err)
	}
	if err := removeUnfinished(dir); err != nil {
		return Store{}, err
	}
	if err := verifyChecksums(dir); err != nil {
		return Store{}, err
	}
	return Store{SnapshotStore: files, Dir: dir, unreadableError: &atomic.Pointer[error]{}}, nil
}

// Open implements raft.SnapshotStore.
func (s Store) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id) // also reads the whole snapshot, to verify its checksum
	if files.HasErrno(err) && s.unreadableError != nil {
		s.unreadableError.Store(&err)
	}
	return meta, content, err
}

// Unreadable returns the latest error of the operating system while a snapshot was read, or nil. Raft only logs such an
// error, and starts without the snapshot if it can.
func (s Store) Unreadable() error {
	if err := s.unreadableError.Load(); err != nil {
		return fmt.Errorf("read a snapshot: %w", *err)
	}
	return nil
}

// bytesPerSync is the number of bytes between two syncs.
const bytesPerSync = 8 << 20

// Create implements raft.SnapshotStore.
func (s Store) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	to, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	// The sink doesn't expose its file, so it is opened by its name. If Raft uses another name, the snapshot still
	// works, but is synced only at the end.
	dir := filepath.Join(s.Dir, snapshotDir, to.ID()+unfinishedSuffix)
	if _, err := files.RestrictDir(dir, "*"); err != nil {
		return nil, errors.Join(fmt.Errorf("create a snapshot: %w", err), to.Cancel())
	}
	f, err := os.OpenFile(filepath.Join(dir, stateFile), os.O_WRONLY, 0)
	if err != nil {
		return to, nil //nolint:nilerr // without the file, the snapshot is synced only at the end
	}
	out := &sink{SnapshotSink: to, file: f, dir: dir}
	if s.OnStored != nil {
		out.onStored = func() error { return s.OnStored(index) }
	}
	return out, nil
}

// Newest returns the highest index of a snapshot that has a directory, and the highest index of a snapshot that still has
// its files. Both are 0 if there is no such snapshot. Raft's own list includes snapshots without a state.
func (s Store) Newest() (known, complete uint64, err error) {
	dir := filepath.Join(s.Dir, snapshotDir)
	list, err := os.ReadDir(dir)
	for _, d := range list {
		index, ok := indexOf(d.Name())
		if !ok {
			continue
		}
		_, stateErr := os.Lstat(filepath.Join(dir, d.Name(), stateFile))
		_, metaErr := os.Lstat(filepath.Join(dir, d.Name(), metaFile))
		if known = max(known, index); !errors.Is(errors.Join(stateErr, metaErr), fs.ErrNotExist) {
			complete = max(complete, index)
		}
	}
	return known, complete, err
}

// indexOf returns the index of the snapshot in a directory. ok is false if Raft didn't create the directory, or hasn't finished it.
func indexOf(name string) (index uint64, ok bool) {
	var term uint64
	_, err := fmt.Sscanf(name, "%d-%d-", &term, &index)
	return index, err == nil && !strings.HasSuffix(name, unfinishedSuffix)
}

// The name of Raft's directory for snapshots, and the suffix of unfinished ones.
const snapshotDir, unfinishedSuffix = "snapshots", ".tmp"

// removeUnfinished deletes snapshots that were not finished, or not completely deleted, because the process was killed. Raft
// ignores them, so they would use disk space forever.
func removeUnfinished(dir string) error {
	_, complete, _ := Store{Dir: dir}.Newest() // ReadDir below has the same error
	dir = filepath.Join(dir, snapshotDir)
	list, err := os.ReadDir(dir)
	for _, d := range list {
		index, isSnapshot := indexOf(d.Name())
		_, metaErr := os.Lstat(filepath.Join(dir, d.Name(), metaFile))
		isHalfDeleted := isSnapshot && index < complete && errors.Is(metaErr, fs.ErrNotExist)
		if isHalfDeleted || strings.HasSuffix(d.Name(), unfinishedSuffix) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, d.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("remove unfinished snapshots: %w", err)
	}
	return nil
}

// ErrDamaged means that the metadata of a snapshot is damaged. Raft has a checksum of the state only, and would use a
// wrong index or wrong servers.
var ErrDamaged = errors.New("a snapshot is damaged")

// The files of a snapshot: the state, Raft's metadata, and the checksum of the metadata.
const stateFile, metaFile, checksumFile = "state.bin", "meta.json", "meta.sum"

// metadataChecksum returns the checksum of the metadata in the directory of a snapshot.
func metadataChecksum(dir string) (string, error) {
	raw, err := os.ReadFile(filepath.Join(dir, metaFile))
	return fmt.Sprintf("%08x\n", crc32.ChecksumIEEE(raw)), err
}

// writeChecksum writes the checksum of the metadata. Snapshots of earlier releases have none, and are accepted without
// it.
func writeChecksum(dir string) error {
	text, err := metadataChecksum(dir)
	if err != nil {
		return err
	}
	return files.WriteAtomically(filepath.Join(dir, checksumFile), []byte(text))
}

// verifyChecksums compares the metadata of all snapshots with their checksums.
func verifyChecksums(dir string) error {
	all, err := filepath.Glob(filepath.Join(dir, snapshotDir, "*", checksumFile))
	for _, path := range all {
		want, err := os.ReadFile(path)
		if err != nil {
			return fmt.Errorf("read the checksum of a snapshot: %w", err)
		}
		got, err := metadataChecksum(filepath.Dir(path))
		switch {
		case errors.Is(err, fs.ErrNotExist): // Raft ignores this snapshot, which it may have been deleting at a crash
		case err != nil:
			return fmt.Errorf("read the metadata of a snapshot: %w", err)
		case got != string(want):
			return fmt.Errorf("%w: %s has a wrong checksum", ErrDamaged, filepath.Join(filepath.Dir(path), metaFile))
		}
	}
	return err
}

// syncer contains the methods of a file that a sink needs.
type syncer interface {
	Sync() error
	Close() error
}

type sink struct {
	raft.SnapshotSink

	file     syncer
	dir      string // deleted if the snapshot fails, because Raft's sink leaves it there on a full disk
	closed   bool
	onStored func() error // may be nil
	unsynced int          // bytes written since the latest sync
}

// Write implements raft.SnapshotSink.
func (s *sink) Write(p []byte) (int, error) {
	n, err := s.SnapshotSink.Write(p)
	if s.unsynced += n; err != nil || s.unsynced < bytesPerSync {
		return n, err
	}
	s.unsynced = 0
	if err := s.file.Sync(); err != nil {
		return n, fmt.Errorf("sync snapshot: %w", err)
	}
	return n, nil
}

// Close implements raft.SnapshotSink. It may be called more than once.
func (s *sink) Close() error {
	first := !s.closed
	err := errors.Join(s.closeFile(), s.SnapshotSink.Close())
	if err != nil {
		return errors.Join(err, os.RemoveAll(s.dir))
	}
	if dir := strings.TrimSuffix(s.dir, unfinishedSuffix); first {
		if err := writeChecksum(dir); err != nil && !errors.Is(err, fs.ErrNotExist) { // the directory is missing if newer snapshots have replaced this one
			return fmt.Errorf("write the checksum of a snapshot: %w", err)
		}
		if s.onStored != nil {
			return s.onStored()
		}
	}
	return nil
}

// Cancel implements raft.SnapshotSink.
func (s *sink) Cancel() error {
	return errors.Join(s.closeFile(), s.SnapshotSink.Cancel(), os.RemoveAll(s.dir))
}

func (s *sink) closeFile() error {
	if s.closed {
		return nil
	}
	s.closed = true
	if err := s.file.Close(); err != nil {
		return fmt.Errorf("close snapshot: %w", err)
	}
	return nil
}
