package valuestore

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/logstore/journal"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file ties Raft's snapshots to their checkpoints. The header of a snapshot names its values.

// maxHeaderBytes is how much of a compressed snapshot is needed to read its header.
const maxHeaderBytes = 128 << 10

// PeekValuesID returns the values that a snapshot needs, and a reader for the whole snapshot.
func PeekValuesID(snapshot io.Reader) (id state.ValuesID, whole io.Reader, err error) {
	start, err := io.ReadAll(io.LimitReader(snapshot, maxHeaderBytes))
	if err == nil {
		id, err = state.ReadValuesID(compress.ReadSnapshot(bytes.NewReader(start)))
	}
	return id, io.MultiReader(bytes.NewReader(start), snapshot), err
}

// openFiles fills the index, checks the checkpoint of the newest snapshot, and deletes all files without a use.
func (s *Store) openFiles(snapshots raft.SnapshotStore) error {
	x := &s.files
	x.snapshots, x.pruning, x.mayDelete = snapshots, make(chan struct{}, 1), true
	x.holds, x.valuesOfSnapshot, x.serials = map[state.ValuesID]int{}, map[string]state.ValuesID{}, map[uint64]bool{}
	if err := s.findCheckpoints(); err != nil {
		return fmt.Errorf("open the stored state: %w", err)
	}
	kept, err := snapshots.List()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	dirs, err := s.fs.List(s.fs.PathJoin(s.cfg.Dir, logstore.SnapshotFolder))
	x.hasUnreadableSnapshot = err != nil && !errors.Is(err, fs.ErrNotExist) ||
		slices.ContainsFunc(dirs, func(id string) bool { return !isListed(kept, id) })
	for i, meta := range kept {
		if i > 0 && len(x.checkpoints) == 0 {
			break // opening a snapshot reads all of it
		}
		id, err := readValuesID(snapshots, meta.ID)
		if err != nil {
			x.hasUnreadableSnapshot = true // Raft reports the error
			continue
		}
		x.valuesOfSnapshot[meta.ID] = id
		if isNewest := i == 0; isNewest && !id.IsZero() {
			// A newer build may have changed the format of the checkpoint. Then Raft reports that the node needs an upgrade.
			err := s.probeCheckpoint(id)
			if err == nil || isOfNewerBuild(snapshots, meta.ID) {
				continue
			}
			missing, isMissing := errors.AsType[journal.MissingFileError](err)
			if !isMissing || !s.cfg.HasPeers {
				return err
			}
			s.lostAtStart = id
			s.noteDamage(BrokenFile, errors.New(missing.Finding))
		}
	}
	return s.Prune()
}

// findCheckpoints adds the checkpoints on the disk to the index, and deletes the databases that an earlier process has left.
func (s *Store) findCheckpoints() error {
	x := &s.files
	names, err := s.fs.List(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		c := &checkpoint{dir: s.fs.PathJoin(s.dir, name)}
		if _, scanErr := fmt.Sscanf(name, checkpointName, &c.id.Changes, &c.id.Bytes, &c.id.Sum, &c.serial); scanErr == nil {
			x.checkpoints, x.serials[c.serial], x.lastSerial = append(x.checkpoints, c), true, max(x.lastSerial, c.serial)
		} else if strings.HasPrefix(name, livePrefix) || strings.HasPrefix(name, draftPrefix) {
			err = errors.Join(err, s.fs.RemoveAll(c.dir))
		}
	}
	slices.SortFunc(x.checkpoints, func(a, b *checkpoint) int { return cmp.Compare(a.serial, b.serial) })
	return err
}

func readValuesID(snapshots raft.SnapshotStore, snapshot string) (state.ValuesID, error) {
	_, content, err := snapshots.Open(snapshot)
	if err != nil {
		return state.ValuesID{}, err
	}
	id, _, err := PeekValuesID(content)
	return id, errors.Join(err, content.Close())
}

func isOfNewerBuild(snapshots raft.SnapshotStore, snapshot string) bool {
	_, content, err := snapshots.Open(snapshot)
	if err != nil {
		return false
	}
	_, err = state.ReadSnapshot(compress.ReadSnapshot(content))
	return errors.Is(errors.Join(err, content.Close()), state.ErrNewer)
}

// probeCheckpoint returns a [journal.MissingFileError] if the checkpoint with the values id, or one of its files, is missing.
// It reads no values.
func (s *Store) probeCheckpoint(id state.ValuesID) error {
	db, err := s.openCheckpoint(id, asProbe)
	switch {
	case err == nil:
		db.release()
		return nil
	case errors.Is(err, ErrNoCheckpoint):
		return journal.MissingFileError{Finding: fmt.Sprintf("the stored state of the latest snapshot is missing in %q", s.dir)}
	case isDamage(err):
		s.cfg.Log.Warn("failed to open the stored state of the latest snapshot", "error", err)
		return journal.MissingFileError{Finding: fmt.Sprintf("a file of the stored state in %q is missing or damaged", s.dir)}
	}
	return fmt.Errorf("open the stored state in %q: %w", s.dir, err)
}

// openCheckpoint opens the checkpoint with the values id for reading.
func (s *Store) openCheckpoint(id state.ValuesID, r role) (*database, error) {
	dir, release, err := s.useCheckpoint(id)
	if err != nil {
		return nil, err
	}
	db, err := s.openDatabase(dir, id, r)
	if err != nil {
		release()
		return nil, err
	}
	db.onClose = release
	return db, nil
}

// Snapshots returns the snapshots that were passed to [Open]. Raft must use this result, which stores no snapshot without its
// checkpoint, and keeps the checkpoint as long as the snapshot.
func (s *Store) Snapshots() raft.SnapshotStore { return snapshotStore{s.files.snapshots, s} }

type snapshotStore struct {
	raft.SnapshotStore

	values *Store
}

// Open implements raft.SnapshotStore.
func (s snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.values.unopenedSnapshot.Store(&id)
	}
	return meta, content, err
}

// FailedToOpen reports whether Raft's latest failure to open a snapshot, for example for a transfer, concerned this snapshot.
func (s *Store) FailedToOpen(snapshot string) bool {
	id := s.unopenedSnapshot.Load()
	return id != nil && *id == snapshot
}

// Create implements raft.SnapshotStore.
func (s snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	return &snapshotSink{SnapshotSink: sink, values: s.values}, nil
}

type snapshotSink struct {
	raft.SnapshotSink

	values   *Store
	start    []byte // the first maxHeaderBytes
	isClosed bool
}

// Write implements raft.SnapshotSink.
func (s *snapshotSink) Write(p []byte) (int, error) {
	s.start = append(s.start, p[:min(len(p), maxHeaderBytes-len(s.start))]...)
	return s.SnapshotSink.Write(p)
}

// Close implements raft.SnapshotSink. It cancels the snapshot if the checkpoint is missing. Raft calls it twice.
func (s *snapshotSink) Close() error {
	if s.isClosed {
		return nil
	}
	s.isClosed = true
	id, _, err := PeekValuesID(bytes.NewReader(s.start))
	if err != nil {
		return errors.Join(err, s.Cancel())
	}
	release, exists := s.values.Hold(id)
	defer release()
	if !exists {
		return errors.Join(ErrNoCheckpoint, s.Cancel())
	}
	err = s.SnapshotSink.Close() // the snapshot can be on the disk even after an error
	x := &s.values.files
	if err == nil && s.values.needsRepair() && x.isVerified(id) { // the next start uses intact files
		s.values.removeDamageFile()
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.valuesOfSnapshot[s.ID()] = id
	x.hasUnreadableSnapshot = x.hasUnreadableSnapshot && err != nil
	if c := x.newest(id); c != nil && err == nil {
		c.keepUntil = time.Time{}
	}
	return err
}
