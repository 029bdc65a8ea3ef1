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
//
// A table at the bottom of pebble's tree has one version of each row. So it can contain a deleted or overwritten value only if a
// table above it has a row in its range. Compact moves all upper tables to the bottom, slice by slice, and the other tables stay.
//
// But pebble rewrites everything between the first and the last row of an upper table, even if that table has only these two
// rows. Each snapshot writes such a table, because idRow sorts first. So Compact first cuts the upper tables at the ends of a
// slice. A slice is then rewritten only from its first changed row to its last, and not at all without a changed row.

const (
	// bottomLevel is the level of pebble's tree that has the oldest rows.
	bottomLevel = 6
	// One step of Compact rewrites about sliceTables tables, but at most maxSliceBytes. Other compactions wait meanwhile.
	sliceTables, maxSliceBytes = 8, 128 << 20
	// maxSkippedSlices is the number of slices without room after which Compact gives up. Each has filled the disk for a moment.
	maxSkippedSlices = 8
)

// Compact removes everything from the live database that was deleted or overwritten before the call, also the names of
// keys and fields. It calls beforeSlice with the size of the files that the next step can rewrite, and with the size of all
// files that it hasn't passed yet. Only one call may run at a time.
//
// It skips a step for which the disk has no room, because later steps may free some. It then returns [clusterapi.ErrNoRoom].
//
// Checkpoints and readers keep the old files. The returned function reports whether the last of them is gone.
func (s *Store) Compact(ctx context.Context, beforeSlice func(bytes, remaining int64) error) (isErased func() bool, err error) {
	// A node that has caught up needs no partial copy, and the slices may need its room.
	s.dropPartialCopy()
	if err := s.useLive(ctx, func(db *database) error { return db.flush(ctx) }); err != nil { // chooseSlice sees only tables
		return nil, err
	}
	defer s.compactedSlice.Store(nil)
	skipped := 0
	for from := []byte(idRow); string(from) != afterValues && skipped < maxSkippedSlices; {
		next, sizeBefore := slice{from: from, end: []byte(afterValues)}, int64(0)
		err := s.useLive(ctx, func(db *database) (err error) {
			db.measure() // compactions may have caught up since the last write
			sizeBefore = db.tableBytes.Load()
			next, err = db.chooseSlice(from)
			return err
		})
		if err == nil {
			s.compactedSlice.Store(&next)
			err = beforeSlice(next.bytes, next.remaining)
		}
		hasShrunk := false
		if err == nil {
			err = s.useLive(ctx, func(db *database) error {
				err := db.compactSlice(ctx, next)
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
	s.dropPartialCopy() // isErased would wait for a copy that has arrived meanwhile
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

// LimitCompactions sets how many bytes [Store.Compact] writes to the bottom in a second, so that it leaves the disk to the log. 0
// means no limit. The limit doesn't apply while compactions fall behind new writes.
func (s *Store) LimitCompactions(bytesPerSecond int64) { s.compactionRate.Store(bytesPerSecond) }

// noteCompaction decides whether the limit applies to a compaction that begins. pebble runs the compactions of new writes first, so
// in a large store, a few MiB of writes a second would use up the rate, and Compact would starve. pebble doesn't report whether a
// compaction is manual, so the limit applies to each one that writes a part of the current slice to the bottom.
func (d *database) noteCompaction(info pebble.CompactionInfo) {
	c := d.store.compactedSlice.Load()
	d.isErasing.Store(c != nil && info.Output.Level == bottomLevel && slices.ContainsFunc(info.Input, func(level pebble.LevelInfo) bool {
		return slices.ContainsFunc(level.Tables, func(t pebble.TableInfo) bool {
			return bytes.Compare(t.Smallest.UserKey, c.end) <= 0 && bytes.Compare(t.Largest.UserKey, c.from) >= 0
		})
	}))
}

// slice is a range of rows for one step of Compact.
type slice struct {
	from, end []byte // end is the first key after the range
	bytes     int64  // size of its tables; 0 if all are at the bottom, where they usually need no rewrite
	remaining int64  // size of its tables and of all later tables
}

// successor returns the key that sorts directly after key.
func successor(key []byte) []byte { return append(slices.Clip(key), 0) }

// endOfTable implements pebble.SpanPolicyFunc. It ends new tables at both ends of the slice that Compact is working on. The two
// keys get tables of their own, because cutAt moves them to the bottom.
func (s *Store) endOfTable(start []byte) (_ pebble.SpanPolicy, end []byte, _ error) {
	if c := s.compactedSlice.Load(); c != nil {
		for _, key := range [][]byte{c.from, successor(c.from), c.end, successor(c.end)} {
			if bytes.Compare(key, start) > 0 {
				return pebble.SpanPolicy{}, key, nil
			}
		}
	}
	return pebble.SpanPolicy{}, nil, nil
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
	// The reader's iterator would keep all tables that compactions replace meanwhile.
	db := r.db
	db.users.Add(1)
	r.Close()
	return db.run(func() error {
		defer db.release()
		return work(db)
	})
}

// chooseSlice returns the next range from the key from on that can need work. It ends between two tables at the bottom. idRow is a
// slice of its own, because it changes with each snapshot.
func (d *database) chooseSlice(from []byte) (slice, error) {
	next := slice{from: from, end: []byte(afterValues)}
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(from, next.end))
	if err != nil {
		return next, err
	}
	upper, bottom := slices.Concat(levels[:bottomLevel]...), levels[bottomLevel]
	firstChanged := next.end
	for i := range upper {
		if start := upper[i].Smallest.UserKey; bytes.Compare(start, firstChanged) < 0 {
			firstChanged = start
		}
	}
	if string(from) == idRow {
		next.end = []byte(afterIDRow)
	} else {
		// The last table stays in the slice, where it costs no rewrite. pebble compacts a range only down to the lowest level that has a
		// table in it at first, and its own compactions could move an overwritten value below that level meanwhile.
		for ; len(bottom) > 1 && hasNoDeletions(&bottom[0]) && bytes.Compare(bottom[0].Largest.UserKey, firstChanged) < 0; bottom = bottom[1:] {
			next.from = successor(bottom[0].Largest.UserKey)
		}
	}
	var bottomBytes int64
	for i := 0; i < len(bottom) && bytes.Compare(bottom[i].Smallest.UserKey, next.end) < 0; i++ {
		if bottomBytes >= min(sliceTables*d.tableLimit, maxSliceBytes) {
			next.end = successor(bottom[i-1].Largest.UserKey)
			break
		}
		bottomBytes += int64(bottom[i].Size)
	}
	for _, table := range upper {
		if bytes.Compare(table.Smallest.UserKey, next.end) < 0 {
			next.bytes += int64(table.Size)
		}
	}
	if next.bytes > 0 {
		next.bytes += bottomBytes
	}
	for _, table := range slices.Concat(upper, bottom) {
		next.remaining += int64(table.Size)
	}
	return next, nil
}

// hasNoDeletions is false if a table contains records of deleted rows, or if pebble hasn't loaded its statistics yet.
func hasNoDeletions(t *pebble.SSTableInfo) bool {
	return t.TableStats.NumEntries > 0 && t.TableStats.NumDeletions == 0
}

// compactSlice removes all deleted rows of a slice from the live database's tables, and the records of their deletion.
func (d *database) compactSlice(ctx context.Context, c slice) error {
	for _, key := range [][]byte{c.from, c.end} {
		if err := d.cutAt(ctx, key); err != nil {
			return err
		}
	}
	if err := d.compactWhileRoom(ctx, c.from, c.end); err != nil {
		return err
	}
	// A table that overlaps no other one is moved down as it is, with the names of the rows that it deletes. A new write into its
	// range makes the next compaction rewrite it. The compaction ends above the bottom only if the slice has no table there.
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(c.from, c.end), pebble.WithProperties())
	if err != nil {
		return err
	}
	lowest := levels[bottomLevel]
	if len(lowest) == 0 {
		lowest = slices.Concat(levels...)
	}
	moved := slices.DeleteFunc(lowest, func(t pebble.SSTableInfo) bool { return t.Properties.NumDeletions == 0 })
	if len(moved) == 0 {
		return nil
	}
	for _, table := range moved {
		if err := d.store.startTask(func(state.View) error { return d.rewriteRow(table.Smallest.UserKey) })(ctx); err != nil {
			return err
		}
	}
	return d.compactWhileRoom(ctx, c.from, c.end)
}

// cutAt splits the upper tables that have rows on both sides of key, which must be an end of the current slice. pebble has no call
// for that. But a write at key passes through these tables on its way down, so pebble rewrites them, and asks endOfTable.
//
// The cut only saves work: a table that it misses is still compacted, together with all tables below it.
func (d *database) cutAt(ctx context.Context, key []byte) error {
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(key, successor(key)))
	crosses := func(t pebble.SSTableInfo) bool { return bytes.Compare(t.Smallest.UserKey, key) < 0 }
	if err != nil || !slices.ContainsFunc(slices.Concat(levels[:bottomLevel]...), crosses) {
		return err
	}
	if err := d.store.startTask(func(state.View) error { return d.rewriteRow(key) })(ctx); err != nil {
		return err
	}
	return d.compactWhileRoom(ctx, key, successor(key))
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

// Check reads up to bytesPerSecond from the checkpoint of the newest snapshot. It records damage, and then returns
// [state.ErrWrongValues] or the error of the damaged file.
func (s *Store) Check(ctx context.Context, bytesPerSecond int64) error {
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
	return s.scanCheckpoint(ctx, id, bytesPerSecond, func(_, _ []byte) error { return nil })
}
