package valuestore

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore"
)

// Prune deletes the checkpoints that no snapshot, transfer or check needs. It costs nothing if nothing has changed.
func (s *Store) Prune() error {
	x := &s.files
	select {
	case x.pruning <- struct{}{}:
		defer func() { <-x.pruning }()
	case <-s.stop.done:
		return nil
	}
	x.mu.Lock()
	// Snapshots that are stored after this moment may be missing in the list, so they must not count as deleted.
	known, mayDelete := slices.Collect(maps.Keys(x.valuesOfSnapshot)), x.mayDelete && !x.hasUnreadableSnapshot
	x.mayDelete = false
	x.mu.Unlock()
	if hasStopped := s.stop.err() != nil; hasStopped || !mayDelete {
		return nil
	}
	kept, err := x.snapshots.List()
	if err != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.mayDelete = true
		return fmt.Errorf("list the snapshots: %w", err)
	}
	deleted := slices.DeleteFunc(known, func(id string) bool { return isListed(kept, id) || s.mayHaveDirectory(id) })
	for _, c := range x.takeUnneeded(deleted) {
		err = errors.Join(err, s.discard(c))
	}
	return err
}

// TryPrune is [Store.Prune] for callers that can continue without it. It logs the error.
func (s *Store) TryPrune() {
	if err := s.Prune(); err != nil {
		s.cfg.Log.Warn("failed to delete old files of the stored state", "error", err)
	}
}

// PruneOlderSnapshots deletes the checkpoints of all snapshots but the newest. It writes nothing, so it works on a full disk.
func (s *Store) PruneOlderSnapshots() {
	if severity, _ := s.Damage(); severity != Intact { // an older checkpoint may be the only intact copy
		return
	}
	s.files.releaseOlderSnapshots()
	s.TryPrune()
}

// releaseOlderSnapshots lets Prune delete the checkpoints of all snapshots but the newest. After a transfer, the older
// snapshot shares no file with the newest, so a second transfer would need room for three copies of the values.
func (x *fileIndex) releaseOlderSnapshots() {
	kept, err := x.snapshots.List()
	if err != nil || len(kept) == 0 { // Prune reports the error
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, meta := range kept[1:] {
		delete(x.valuesOfSnapshot, meta.ID)
	}
	x.mayDelete = true
}

func isListed(list []*raft.SnapshotMeta, id string) bool {
	return slices.ContainsFunc(list, func(m *raft.SnapshotMeta) bool { return m.ID == id })
}

// mayHaveDirectory is false only if the directory of a snapshot is certainly gone. Raft's list isn't enough: it leaves
// out a snapshot that it has failed to read, and reports no error.
func (s *Store) mayHaveDirectory(snapshot string) bool {
	_, err := s.fs.Stat(s.fs.PathJoin(s.cfg.Dir, logstore.SnapshotFolder, snapshot))
	return !errors.Is(err, fs.ErrNotExist)
}

// takeUnneeded forgets deleted snapshots, and removes the checkpoints without a use from the index.
func (x *fileIndex) takeUnneeded(deletedSnapshots []string) (unneeded []*checkpoint) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, id := range deletedSnapshots {
		delete(x.valuesOfSnapshot, id)
	}
	ofSnapshots := slices.Collect(maps.Values(x.valuesOfSnapshot))
	unneeded, x.garbage = x.garbage, nil
	var needed []*checkpoint
	for _, c := range x.checkpoints {
		isAwaited := time.Now().Before(c.keepUntil)
		x.mayDelete = x.mayDelete || isAwaited
		hasWantedValues := isAwaited || x.holds[c.id] > 0 || slices.Contains(ofSnapshots, c.id)
		if isCurrent := hasWantedValues && c == x.newest(c.id); isCurrent || c.readers > 0 {
			needed = append(needed, c)
		} else {
			unneeded = append(unneeded, c)
		}
	}
	x.checkpoints = needed
	return unneeded
}

// discard deletes a directory that is not in the index. After an error, Prune tries again after the next snapshot.
func (s *Store) discard(c *checkpoint) error {
	trash := s.newPath(draftPrefix) // without the new name, a crash could leave a part of a checkpoint
	err := s.fs.Rename(c.dir, trash)
	switch {
	case err == nil:
		c.dir = trash
		if err = s.syncDir(s.dir); err == nil {
			err = s.fs.RemoveAll(trash)
		}
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	}
	if err != nil {
		s.files.retryDeletion(c)
		return err
	}
	s.files.forgetSerial(c.serial)
	s.files.forgetSerial(c.draftSerial)
	return nil
}

func (x *fileIndex) retryDeletion(c *checkpoint) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.garbage = append(x.garbage, c)
}
