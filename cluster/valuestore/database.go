package valuestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file contains everything that depends on pebble's settings and on its ways to report errors.

const (
	// format is the version of pebble's files. A node that goes back to an older build must still be able to read them.
	format = pebble.FormatColumnarBlocks
	// maxBatchBytes is the size at which a batch is committed.
	maxBatchBytes = 1 << 20
	// tableSuffix ends the names of the files with rows. They never change, so databases can share them.
	tableSuffix    = ".sst"
	manifestPrefix = "MANIFEST-"
	// compactionCategory is pebble's name for the files that a compaction writes.
	compactionCategory = "pebble-compaction"
	// easyLayers is the number of overlapping layers of new files above which reads become slow.
	easyLayers = 32
	// damagePause slows pebble down when it repeats a compaction or a flush that has failed because of damage. pebble itself
	// wouldn't pause, and would use a whole core until the repair.
	damagePause = 200 * time.Millisecond
)

// role is the purpose of a database. It determines which errors stop the node.
type role int

const (
	// asLive is for the live database, whose errors stop the node, unless they come from damage.
	asLive role = iota
	// asDraft is for a future checkpoint. Its errors only end the work on it.
	asDraft
	// asSource is for reading a checkpoint. Its damage is recorded, because the live database shares the files.
	asSource
	// asProbe is for checking that a checkpoint is complete.
	asProbe
)

// database is an open pebble database.
type database struct {
	*pebble.DB

	store   *Store
	dir     string
	role    role
	options *pebble.Options
	failure *stopSignal
	onClose func() // may be nil
	// tableLimit is the size of the largest tables, in bytes. It follows the size of the disk.
	tableLimit int64

	users      atomic.Int32
	isClosing  atomic.Bool
	isReplaced atomic.Bool // whether another database has become the live one
	isDamaged  atomic.Bool
	tableBytes atomic.Int64
	layers     atomic.Int32 // number of overlapping layers of new files
	// isErasing is true if the latest compaction rewrites the current slice of an erasure. pebble runs one compaction at a time.
	isErasing atomic.Bool
	// nextLack ends when a compaction next runs out of room, and compactions then wait until pauseEnd, which may be nil.
	nextLack atomic.Pointer[stopSignal]
	pauseEnd atomic.Pointer[time.Time]
	// unpacedBytes counts the bytes that were written since the last call of pace. Only the writing goroutine uses it.
	unpacedBytes int
}

// errIncomplete means that a checkpoint lacks files or writes.
const errIncomplete = clusterapi.SentinelError("the checkpoint is incomplete")

// isDamage reports whether an error comes from wrong or missing data, and not from a failed access to the disk.
func isDamage(err error) bool {
	return pebble.IsCorruptionError(err) || errors.Is(err, errIncomplete) || errors.Is(err, fs.ErrNotExist)
}

// explainDamage replaces pebble's error about a damaged block, whose text has a placeholder instead of the file's name.
// It returns other errors unchanged.
func explainDamage(err error) error {
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		return fmt.Errorf("the file %q is damaged: %w", info.Path, info.Details)
	}
	return err
}

// openDatabase opens the database in dir, which must contain the values id. If id is zero, it creates a database. The
// caller must call release.
func (s *Store) openDatabase(dir string, id state.ValuesID, r role) (*database, error) {
	_, diskSize := s.diskSpace()
	d := &database{store: s, dir: dir, role: r, failure: newStopSignal(), tableLimit: tableLimit(diskSize)}
	d.users.Store(1)
	d.nextLack.Store(newStopSignal())
	d.options = d.newOptions()
	d.options.ErrorIfNotExists = !id.IsZero() // otherwise, pebble deletes all tables if one marker file is missing
	err := d.run(func() (err error) {
		d.DB, err = pebble.Open(dir, d.options)
		return err
	})
	if err != nil {
		if !files.HasErrno(files.RestoreErrno(err)) && !id.IsZero() { // pebble has no error values for most kinds of damage
			err = clusterapi.Mark(err, errIncomplete)
		}
		return nil, err
	}
	if err := d.checkID(id); err != nil {
		d.release()
		return nil, err
	}
	d.measure()
	return d, nil
}

func (d *database) newOptions() *pebble.Options {
	small, medium, large := min(16<<20, d.tableLimit), min(32<<20, d.tableLimit), d.tableLimit
	o := &pebble.Options{
		FS: watchedFS{d.store.fs, d}, Logger: pebbleLogger{d}, FormatMajorVersion: format, DisableWAL: true,
		// Without cgo, the cache and the tables in memory are on Go's heap, so they count towards the node's memory limit.
		// pebble subtracts these tables from CacheSize, usually two. The operating system caches the files too.
		CacheSize: 64 << 20, MemTableSize: uint64(small), MemTableStopWritesThreshold: 3,
		MaxOpenFiles: netlimit.DivideDescriptors().Peers,
		// With the defaults of these three values, small commits need five times as much processor time.
		L0CompactionThreshold: 16, LBaseMaxBytes: small, FlushSplitBytes: 1 << 30,
		// Keys that are written in order form few layers. One table with deletions would then join hundreds of tables in one compaction.
		L0CompactionFileThreshold: 32,
		// pace slows writes down instead. A stop would last until a large compaction has ended.
		L0StopWritesThreshold: 1000,
		EventListener: &pebble.EventListener{
			BackgroundError: d.failUnlessOutOfRoom, // pebble would repeat a failed flush without end
			DataCorruption:  d.reportCorruption,
			CompactionBegin: d.noteCompaction,
		},
	}
	// The sizes are for level 0, the first other level in use, and the levels below that.
	o.TargetFileSizes = [...]int64{small, small, medium, large, large, large, large}
	if d.role == asLive {
		o.Experimental.SpanPolicyFunc = d.store.endOfTable
		// A compaction of three levels at once would take a table to the bottom before cutAt has split it.
		o.Experimental.MultiLevelCompactionHeuristic = pebble.NoMultiLevel{}
	}
	if d.role == asSource || d.role == asProbe {
		o.ReadOnly, o.DisableTableStats, o.CacheSize = true, true, 1<<20
	}
	o.EnsureDefaults()
	return o
}

// tableReaderOptions returns the settings for reading a table outside of a database.
func tableReaderOptions() sstable.ReaderOptions {
	o := &pebble.Options{}
	o.EnsureDefaults()
	return o.MakeReaderOptions()
}

// fail records an error that pebble has reported outside of a call.
func (d *database) fail(err error) {
	if d.isClosing.Load() {
		return
	}
	if isDamage(err) {
		d.noteDamage(err)
	}
	if d.role == asLive && pebble.IsCorruptionError(err) {
		return // the other tables are still usable
	}
	d.failure.set(err)
	if d.role == asLive && !isDamage(err) {
		d.store.fail(err)
	}
}

// reportCorruption is called by the goroutine that has read a damaged table, without pebble's locks.
func (d *database) reportCorruption(info pebble.DataCorruptionInfo) {
	isRepeated := d.isDamaged.Load()
	d.noteDamage(fmt.Errorf("the file %q is damaged: %w", info.Path, info.Details))
	if isRepeated && !d.isClosing.Load() {
		time.Sleep(damagePause)
	}
}

// noteDamage records that a file of the database is damaged or missing, if the node still depends on the database.
func (d *database) noteDamage(err error) {
	d.isDamaged.Store(true)
	switch {
	case d.role == asLive && !d.isReplaced.Load():
		d.store.noteDamage(BrokenFile, err)
	case d.role == asSource:
		d.store.noteDamage(Suspected, err)
	}
}

// failRead records the error of an iterator, and returns the error for the caller.
func (d *database) failRead(err error) error {
	if isUnreadable(err) {
		d.noteDamage(err)
		return d.store.damageError(err)
	}
	d.fail(err)
	return cmp.Or(d.store.Err(), err)
}

// run calls work, and returns early if the database fails. After a failure, calls of pebble may never return.
func (d *database) run(work func() error) error {
	result := make(chan error, 1)
	go func() { result <- work() }()
	select {
	case err := <-result:
		return err
	case <-d.failure.done:
		return d.failure.err()
	}
}

// release ends one use of the database. The last call closes it.
func (d *database) release() {
	if d.users.Add(-1) > 0 {
		return
	}
	d.isClosing.Store(true)
	d.cleanUp(func() {
		_ = d.Close() // a checkpoint was flushed before, and all other databases are disposable
		if d.onClose != nil {
			d.onClose()
		}
	})
}

// cleanUp calls work. If the database has failed, it doesn't wait for it.
func (d *database) cleanUp(work func()) {
	if d.failure.err() != nil {
		go work()
		return
	}
	work()
}

// write applies writes in batches. Only one goroutine at a time may call it.
func (d *database) write(groups ...[]state.ValueWrite) error {
	batch := d.NewBatch()
	defer func() { _ = batch.Close() }()
	var key []byte
	for _, writes := range groups {
		for i := range writes {
			var err error
			if key, err = addToBatch(batch, &writes[i], key); err == nil && batch.Len() >= maxBatchBytes {
				err = d.commit(batch)
			}
			if err != nil {
				return err
			}
		}
	}
	return d.commit(batch)
}

// commit applies a batch, and empties it.
func (d *database) commit(batch *pebble.Batch) error {
	if err := d.store.stop.err(); err != nil {
		return err
	}
	d.unpacedBytes += batch.Len()
	if err := batch.Commit(pebble.NoSync); err != nil {
		return err
	}
	batch.Reset()
	d.store.progress.Add(1)
	if d.unpacedBytes >= maxBatchBytes {
		d.pace()
	}
	return nil
}

// pace pauses the writer while compactions are behind. Otherwise, each read would have to search more and more files.
func (d *database) pace() {
	const pausePerLayer = 5 * time.Millisecond
	d.unpacedBytes = 0
	d.measure()
	if excess := d.layers.Load() - easyLayers; excess > 0 && !d.isDamaged.Load() { // after damage, compactions may never catch up
		time.Sleep(min(time.Duration(excess)*pausePerLayer, d.store.cfg.Disk.WriteDeadline/4))
	}
}

// measure updates tableBytes and layers.
func (d *database) measure() {
	m := d.Metrics()
	d.tableBytes.Store(m.Total().TablesSize)
	d.layers.Store(m.Levels[0].Sublevels)
}

// flush waits until all earlier writes are in synced files.
func (d *database) flush(ctx context.Context) error {
	flushed, err := d.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		d.measure()
		return nil
	case <-d.failure.done:
		return d.failure.err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// seal records that the database contains the values id, and flushes it. Without a log of its own, pebble leaves
// unflushed writes out of a checkpoint.
//
//nolint:contextcheck,nolintlint // a failure of the database ends the wait; a caller that gives up must not leave half a checkpoint
func (d *database) seal(id state.ValuesID) error {
	if err := d.Set([]byte(idRow), appendID(nil, id), pebble.NoSync); err != nil {
		return err
	}
	return d.flush(context.Background())
}

// checkID returns an error unless the database was sealed with id. pebble takes a damaged end of its manifest for an
// unfinished write, and would open an earlier state.
func (d *database) checkID(id state.ValuesID) error {
	if id.IsZero() {
		return nil
	}
	got, closer, err := d.Get([]byte(idRow))
	if err == nil {
		defer func() { _ = closer.Close() }()
	} else if !errors.Is(err, pebble.ErrNotFound) {
		return err
	}
	if !slices.Equal(got, appendID(nil, id)) {
		return fmt.Errorf("%w: it lacks its latest writes", errIncomplete)
	}
	return nil
}

// pebbleLogger implements pebble.Logger.
type pebbleLogger struct{ db *database }

// Infof implements pebble.Logger.
func (pebbleLogger) Infof(string, ...any) {}

// Errorf implements pebble.Logger.
func (l pebbleLogger) Errorf(format string, args ...any) {
	l.db.store.cfg.Log.Debug("error of pebble", "error", fmt.Sprintf(format, args...))
}

// Fatalf implements pebble.Logger. It never returns, because pebble would continue as if the failed write had succeeded.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	err := files.RestoreErrno(fmt.Errorf(format, args...))
	l.db.fail(err)
	l.db.failure.set(err)
	select {}
}

// watchedFS is the file system of one database. It records progress, limits the rate of compactions, and ends them when the
// database closes or the disk runs out of room.
type watchedFS struct {
	vfs.FS

	db *database
}

// Lock implements vfs.FS. The node has locked the whole data directory, and several transfers can read one checkpoint.
func (watchedFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

// Link implements vfs.FS.
func (f watchedFS) Link(from, to string) error { return f.db.store.linkOrCopy(from, to) }

// Open implements vfs.FS.
func (f watchedFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(name, options...)
	if err != nil || f.db.role != asLive || !strings.HasSuffix(name, tableSuffix) {
		return file, err
	}
	return liveTable{file}, nil
}

// liveTable is a table of the live database that is open for reading. It reports a bad sector as a damaged block. The error of a
// compaction wouldn't show whether a read or a write has failed, so the node would stop.
type liveTable struct{ vfs.File }

// ReadAt implements vfs.File.
func (f liveTable) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if errors.Is(err, syscall.EIO) {
		err = fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
	}
	return n, err
}

// Create implements vfs.FS.
func (f watchedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == compactionCategory {
		if err := f.db.admitCompaction(); err != nil {
			return nil, err
		}
	}
	file, err := f.FS.Create(name, category)
	if isRepeated := err != nil || category == compactionCategory; isRepeated && f.db.isDamaged.Load() && strings.HasSuffix(name, tableSuffix) {
		time.Sleep(damagePause)
	}
	if err != nil || !strings.HasSuffix(name, tableSuffix) {
		return file, err
	}
	return &tableFile{File: file, db: f.db, isOfCompaction: category == compactionCategory, pacedAt: time.Now()}, nil
}

// tableFile is a file with rows that is being written.
type tableFile struct {
	vfs.File

	db             *database
	isOfCompaction bool
	pacedAt        time.Time // end of the last pause
	unpacedBytes   int       // written since pacedAt
}

// Write implements vfs.File.
func (f *tableFile) Write(p []byte) (int, error) {
	if f.db.isClosing.Load() { // Close would wait for the whole compaction
		return 0, clusterapi.ErrClosed
	}
	f.db.store.progress.Add(1)
	if f.unpacedBytes += len(p); f.isOfCompaction && f.unpacedBytes >= bytesPerSync {
		if err := f.db.checkRoomForCompaction(); err != nil {
			return 0, err
		}
		isBehind := f.db.layers.Load() > easyLayers/2
		if rate := f.db.store.compactionRate.Load(); rate > 0 && f.db.isErasing.Load() && !isBehind {
			// The time of the work counts, so a node that is slower than the rate never pauses.
			time.Sleep(time.Duration(f.unpacedBytes)*time.Second/time.Duration(rate) - time.Since(f.pacedAt))
		}
		f.pacedAt, f.unpacedBytes = time.Now(), 0
	}
	return f.File.Write(p)
}

// SyncData implements vfs.File.
func (f *tableFile) SyncData() error {
	if fault := f.db.store.cfg.Disk.Fault; fault != nil {
		if err := fault(); err != nil {
			return err
		}
	}
	return f.File.SyncData()
}
