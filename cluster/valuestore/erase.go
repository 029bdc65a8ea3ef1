package valuestore

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file removes deleted values from the files, and checks the remaining ones. Package erasure decides when.

const (
	// bottomLevel is the level of pebble's tree that has the oldest rows.
	bottomLevel = 6
	// One step of Compact rewrites about sliceTables tables, but at most maxSliceBytes. Other compactions wait meanwhile.
	sliceTables, maxSliceBytes = 8, 128 << 20
	// maxSkippedSlices is the number of slices without room after which Compact gives up. Each has filled the disk for a moment.
	maxSkippedSlices = 8
)

// Compact removes everything from the live database that was deleted or overwritten before the call, also the names of
// keys and fields. It calls beforeSlice with the size of the files that the next step rewrites.
//
// It skips a step for which the disk has no room, because later steps may free some. It then returns [clusterapi.ErrNoRoom].
//
// Checkpoints and readers keep the old files. The returned function reports whether the last of them is gone.
func (s *Store) Compact(ctx context.Context, beforeSlice func(bytes int64) error) (isErased func() bool, err error) {
	if err := s.useLive(ctx, func(db *database) error { return db.flush(ctx) }); err != nil { // chooseSlice sees only tables
		return nil, err
	}
	skipped := 0
	for from := []byte(idRow); string(from) != afterValues && skipped < maxSkippedSlices; {
		next, sizeBefore := slice{end: []byte(afterValues)}, int64(0)
		err := s.useLive(ctx, func(db *database) (err error) {
			db.measure() // compactions may have caught up since the last write
			sizeBefore = db.tableBytes.Load()
			next, err = db.chooseSlice(from)
			return err
		})
		if err == nil {
			err = beforeSlice(next.bytes)
		}
		hasShrunk := false
		if err == nil {
			err = s.useLive(ctx, func(db *database) error {
				err := db.compactRange(ctx, from, next.end)
				db.measure()
				hasShrunk = db.tableBytes.Load() < sizeBefore
				return err
			})
		}
		switch lacksRoom := errors.Is(err, errCompactionLacksRoom); {
		case lacksRoom && hasShrunk: // other compactions have taken the room, and beforeSlice can free their old tables
			continue
		case lacksRoom:
			skipped++
		case err != nil:
			return nil, err
		}
		from = next.end
	}
	if skipped > 0 {
		return nil, errCompactionLacksRoom
	}
	x := &s.files
	var lastOld uint64
	if err := s.startTask(func(view state.View) error {
		x.mu.Lock()
		lastOld = x.lastSerial
		x.mu.Unlock()
		return s.reopenLive(view.ValuesID())
	})(ctx); err != nil {
		return nil, err
	}
	return func() bool {
		x.mu.Lock()
		defer x.mu.Unlock()
		for serial := range x.serials {
			if serial <= lastOld {
				return false
			}
		}
		return true
	}, nil
}

// LimitCompactions sets how many bytes compactions write in a second, so that [Store.Compact] leaves the disk to the log. 0
// means no limit. The limit doesn't apply while compactions fall behind new writes.
func (s *Store) LimitCompactions(bytesPerSecond int64) { s.compactionRate.Store(bytesPerSecond) }

// slice is a range of rows for one step of Compact.
type slice struct {
	end   []byte // the first key after the range
	bytes int64  // size of its tables; 0 if all are at the bottom, where they usually need no rewrite
}

// useLive calls work with the live database, after the earlier writes. Without a live database, it does nothing.
func (s *Store) useLive(ctx context.Context, work func(*database) error) error {
	if err := s.refuseIfBroken(); err != nil {
		return err
	}
	if s.spool.Load() != nil { // the spool would bring deleted values back
		return errRepairRuns
	}
	r, err := s.readLive(ctx)
	if err != nil || r.db == nil {
		return err
	}
	return r.db.run(func() error {
		defer r.Close()
		return work(r.db)
	})
}

// chooseSlice returns a range that begins at the key from, and ends between two tables.
func (d *database) chooseSlice(from []byte) (slice, error) {
	next := slice{end: []byte(afterValues)}
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(from, next.end))
	if err != nil {
		return next, err
	}
	for _, table := range levels[bottomLevel] {
		if start := table.Smallest.UserKey; next.bytes >= min(sliceTables*d.tableLimit, maxSliceBytes) && bytes.Compare(start, from) > 0 {
			next.end = slices.Clone(start)
			break
		}
		next.bytes += int64(table.Size)
	}
	var above int64
	for _, table := range slices.Concat(levels[:bottomLevel]...) {
		if bytes.Compare(table.Smallest.UserKey, next.end) < 0 {
			above += int64(table.Size)
		}
	}
	if next.bytes += above; above == 0 {
		next.bytes = 0
	}
	return next, nil
}

// compactRange removes all deleted rows in a range from the live database's tables, and the records of their deletion.
func (d *database) compactRange(ctx context.Context, from, to []byte) error {
	if err := d.compactWhileRoom(ctx, from, to); err != nil {
		return err
	}
	// A table that overlaps no other one is moved to the bottom as it is, with the names of the rows that it deletes. A new
	// write into its range makes the next compaction rewrite it.
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(from, to), pebble.WithProperties())
	if err != nil {
		return err
	}
	moved := slices.DeleteFunc(levels[bottomLevel], func(t pebble.SSTableInfo) bool { return t.Properties.NumDeletions == 0 })
	if len(moved) == 0 {
		return nil
	}
	for _, table := range moved {
		if err := d.store.startTask(func(state.View) error { return d.rewriteRow(table.Smallest.UserKey) })(ctx); err != nil {
			return err
		}
	}
	return d.compactWhileRoom(ctx, from, to)
}

// rewriteRow writes the current value or the absence of a row again, if d is still the live database. Only the writer may
// call it.
func (d *database) rewriteRow(key []byte) error {
	if d != d.store.live.Load() {
		return nil
	}
	value, closer, err := d.Get(key)
	switch {
	case errors.Is(err, pebble.ErrNotFound):
		return d.Delete(key, pebble.NoSync)
	case err != nil:
		return err
	}
	return errors.Join(d.Set(key, value, pebble.NoSync), closer.Close())
}

// reopenLive replaces the live database with a copy that has a new manifest. The old manifest contains the first and the
// last key of each table that has ever existed. Only the writer may call reopenLive.
func (s *Store) reopenLive(id state.ValuesID) error {
	old := s.live.Load()
	if old == nil || id.IsZero() {
		s.replaceLive(nil)
		return nil
	}
	dir, err := s.saveLive(old, id, livePrefix)
	if err != nil {
		return err
	}
	copied, err := s.fs.List(dir)
	if err != nil {
		return errors.Join(err, s.fs.RemoveAll(dir))
	}
	db, err := s.openWritable(dir, id, asLive)
	if err != nil {
		return err
	}
	s.replaceLive(db)
	// Opening has started a new manifest, but pebble keeps the previous one.
	for _, name := range copied {
		if strings.HasPrefix(name, manifestPrefix) {
			err = errors.Join(err, s.fs.Remove(s.fs.PathJoin(dir, name)))
		}
	}
	return err
}

// Check reads the checkpoint of the newest snapshot at a limited rate. It records damage, and then returns
// [state.ErrWrongValues] or the error of the damaged file.
func (s *Store) Check(ctx context.Context) error {
	kept, err := s.files.snapshots.List()
	if err != nil || len(kept) == 0 {
		return err
	}
	s.files.mu.Lock()
	id := s.files.valuesOfSnapshot[kept[0].ID]
	s.files.mu.Unlock()
	if id.IsZero() {
		return nil
	}
	return s.scanCheckpoint(ctx, id, func(_, _ []byte) error { return nil })
}
