package history

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// The buckets of a file. runsBucket contains blocks of runs; the key of a block is the position of its last run.
// idsBucket maps the ids of runs, and of task runs with an id of their own, to the key of the block with the run's
// latest record. formatBucket contains the version of the format.
const (
	runsBucket   = "runs"
	idsBucket    = "ids"
	formatBucket = "format"
)

// The buckets of the index, which earlier releases ignore; see index.go. The key of a page in rowsBucket is the position
// of its first row. stateBucket contains an [indexState] under stateKey.
const (
	rowsBucket    = "rows"
	countsBucket  = "counts"
	digestsBucket = "digests"
	stateBucket   = "index"
	stateKey      = "state"
)

// formatVersion is the version of the files that this release writes, and the newest version that it reads. It must be
// increased when earlier releases could not read a new file: when a bucket, a key, a block or the encoding of a record
// changes its meaning. Files without a version, from the first releases, have version 1.
const formatVersion = 1

// versionKey is the key of the version in formatBucket. The version is a decimal number.
const versionKey = "version"

// historyFile is an open database file of the history.
type historyFile struct {
	path      string
	db        *bbolt.DB
	createdAt time.Time
	isStale   atomic.Bool                 // the index must not be used; the next update deletes it
	described atomic.Pointer[fileContent] // replaced after each update
}

// fileContent describes a file after a transaction.
type fileContent struct {
	indexState

	first, last state.RunEnd // no record is outside of these positions; zero if the file is empty
	lastID      []byte       // the greatest key of idsBucket
	bytes       int64
}

// mayContain returns false if an encoded id is greater than all ids of the file. Ids begin with the time of their
// creation, so this spares most lookups for new runs. Run.CreatedAt can't replace this check, because the restore of a
// backup moves it forward, but leaves the records where they are.
func (c *fileContent) mayContain(id []byte) bool { return bytes.Compare(id, c.lastID) <= 0 }

var (
	errDamaged = errors.New("the file is damaged")
	// errDamagedIndex means that the index of a file must be built again. The records may be intact.
	errDamagedIndex = errors.New("the index of the file is damaged")
	// errNewer means that a newer release wrote the file.
	errNewer = errors.New("a newer version of Limpet wrote the file")
)

// isDamaged reports whether an error means that the content of a file is lost. A file that can't be opened for another
// reason may still be good.
func isDamaged(err error) bool { return errors.Is(err, errDamaged) || boltfile.Damaged(err) }

// openFile opens a file or creates it. If another process has the file open, openFile waits for at most timeout.
func openFile(path string, timeout time.Duration) (*historyFile, error) {
	f := &historyFile{path: path, createdAt: time.Now()}
	if info, err := os.Stat(path); err == nil {
		f.createdAt = info.ModTime()
	}
	err := returnPanicsAsErrors(func() (err error) {
		// The file contains its free list. Otherwise, bbolt would have to read the whole file at the start. It does
		// that on a goroutine of its own, so a damaged file would end the process.
		f.db, err = boltfile.Open(path, &bbolt.Options{
			Timeout: max(timeout, 1), FreelistType: bbolt.FreelistMapType, InitialMmapSize: maxFileBytes,
		})
		if err != nil {
			return err
		}
		f.db.AllocSize = minFileBytes
		return f.prepareBuckets()
	})
	if err != nil {
		return nil, errors.Join(err, returnPanicsAsErrors(f.close))
	}
	return f, nil
}

// prepareBuckets creates missing buckets and reads the newest block, so that a truncated file is detected when it is
// opened.
func (f *historyFile) prepareBuckets() error {
	info, err := os.Stat(f.path)
	if err != nil {
		return err
	}
	fresh := false
	var c fileContent
	err = f.db.View(func(tx *bbolt.Tx) error {
		c.bytes, c.isTrusted = tx.Size(), true
		if tx.Size() > info.Size() {
			return fmt.Errorf("%w: it has %d bytes instead of %d", errDamaged, info.Size(), tx.Size())
		}
		if err := checkVersion(tx); err != nil {
			return err
		}
		runs, ids := tx.Bucket([]byte(runsBucket)), tx.Bucket([]byte(idsBucket))
		if fresh = runs == nil || ids == nil; fresh {
			return nil
		}
		return f.readContent(tx, info.ModTime(), &c)
	})
	f.described.Store(&c)
	if err != nil || !fresh {
		return err
	}
	return f.db.Update(func(tx *bbolt.Tx) error {
		for _, name := range []string{runsBucket, idsBucket} {
			if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
				return err
			}
		}
		format, err := tx.CreateBucketIfNotExists([]byte(formatBucket))
		if err != nil {
			return err
		}
		return format.Put([]byte(versionKey), []byte(strconv.Itoa(formatVersion)))
	})
}

// readContent describes a file that has just been opened, and checks whether its index is stale.
func (f *historyFile) readContent(tx *bbolt.Tx, modified time.Time, c *fileContent) error {
	_, value := tx.Bucket([]byte(runsBucket)).Cursor().Last()
	if value == nil {
		return nil
	}
	newest, err := decodeRuns(value)
	if err != nil {
		return err
	}
	if c.indexState, err = readIndexState(tx); err != nil || c.txID != tx.ID() {
		// Don't rely on the newest run: if the clock was set back, earlier runs have later times.
		c.indexState = indexState{latestWall: modified.UnixNano()}
		for _, x := range newest {
			c.latestWall = max(c.latestWall, x.run.Run.FinishedWall)
		}
	}
	if latest := time.Unix(0, c.latestWall); latest.Before(f.createdAt) { // marks and indexing also modify the file
		f.createdAt = latest
	}
	f.isStale.Store(!c.isTrusted)
	c.readRange(tx)
	return nil
}

// readRange sets first, last and lastID. The first position is only known if the index is complete.
func (c *fileContent) readRange(tx *bbolt.Tx) {
	id, _ := tx.Bucket([]byte(idsBucket)).Cursor().Last()
	c.lastID = bytes.Clone(id)
	key, _ := tx.Bucket([]byte(runsBucket)).Cursor().Last()
	c.first, c.last = state.RunEnd{}, decodePosition(key)
	if c.txID == tx.ID() && c.unindexedUpTo == (state.RunEnd{}) {
		key, _ = tx.Bucket([]byte(rowsBucket)).Cursor().First()
		c.first = decodePosition(key)
	}
}

// checkVersion returns an error if this release can't read the file, or must not write to it.
func checkVersion(tx *bbolt.Tx) error {
	format := tx.Bucket([]byte(formatBucket))
	if format == nil {
		return nil // files of version 1 have no bucket for the version
	}
	text := format.Get([]byte(versionKey))
	version, err := strconv.Atoi(string(text))
	switch {
	case err != nil || version < 1:
		return fmt.Errorf("%w: its format version is %q", errDamaged, text)
	case version > formatVersion:
		return fmt.Errorf("%w: its format version is %d, but this version reads up to %d", errNewer, version, formatVersion)
	}
	return nil
}

// returnPanicsAsErrors runs an operation on a file. It returns panics and invalid memory accesses, which bbolt causes
// on damaged files, as errors. It also restores errnos that bbolt has turned into text.
func returnPanicsAsErrors(do func() error) error { return files.RestoreErrno(boltfile.Guard(do)) }

func (f *historyFile) content() *fileContent { return f.described.Load() }

// isIndexed reports whether the index contains all records.
func (f *historyFile) isIndexed() bool {
	return !f.isStale.Load() && f.content().unindexedUpTo == state.RunEnd{}
}

// isForCopies reports whether the file is for records from other nodes.
func (f *historyFile) isForCopies() bool { return strings.HasPrefix(filepath.Base(f.path), copyPrefix) }

// isFull reports whether the next runs should go to a new file, because this one has reached the given size or age.
func (f *historyFile) isFull(bytes int64, age time.Duration, now time.Time) bool {
	c := f.content()
	isTooOld := c.last != (state.RunEnd{}) && now.Sub(f.createdAt) >= age // an empty file doesn't age
	return c.bytes >= bytes || isTooOld
}

// update calls change in a transaction, and then stores the changes of the index. It first deletes a stale index.
func (f *historyFile) update(change func(*indexWriter) error) error {
	c, isStale := *f.content(), f.isStale.Load()
	err := returnPanicsAsErrors(func() error {
		return f.db.Update(func(tx *bbolt.Tx) error {
			w, err := newIndexWriter(tx, isStale)
			if err != nil {
				return err
			}
			w.state.latestWall = c.latestWall
			if err := change(w); err != nil {
				return err
			}
			if err := w.store(); err != nil {
				return err
			}
			c.indexState = w.state
			c.readRange(tx)
			return nil
		})
	})
	if err != nil {
		return err
	}
	err = f.view(func(tx *bbolt.Tx) error {
		c.bytes = tx.Size()
		return nil
	})
	f.described.Store(&c)
	if isStale {
		f.isStale.Store(false)
	}
	return err
}

// view calls read in a read-only transaction. It does nothing if the file has been deleted.
func (f *historyFile) view(read func(*bbolt.Tx) error) error {
	if err := returnPanicsAsErrors(func() error { return f.db.View(read) }); !errors.Is(err, bolterrors.ErrDatabaseNotOpen) {
		return err
	}
	return nil
}

// get returns the latest record that contains the id of a run or of a task run. It returns nil if no record does.
func (f *historyFile) get(id string) (*state.Archived, error) {
	var block blockCache
	if err := f.view(func(tx *bbolt.Tx) error {
		if key := tx.Bucket([]byte(idsBucket)).Get(encodeID(id)); key != nil {
			return block.load(tx.Bucket([]byte(runsBucket)).Get(key))
		}
		return nil
	}); err != nil || block.records == nil {
		return nil, err
	}
	found, err := block.findLast(id, func(a *state.Archived) bool { return hasID(a, id) })
	if err == nil && found.run == nil {
		err = fmt.Errorf("%w: a run in the index is missing", errDamaged)
	}
	return found.run, err
}

// readRecord returns the record at a position, from the cache if possible. Its run is nil if the record is missing.
func (f *historyFile) readRecord(p state.RunEnd, cache *blockCache) (storedRun, error) {
	matches := func(a *state.Archived) bool { return state.EndOf(a.Run) == p }
	if found, _ := cache.findLast(string(p.Run), matches); found.run != nil {
		return found, nil
	}
	if err := f.view(func(tx *bbolt.Tx) error {
		if _, value := tx.Bucket([]byte(runsBucket)).Cursor().Seek(keyOf(p)); value != nil {
			return cache.load(value)
		}
		return nil
	}); err != nil {
		return storedRun{}, err
	}
	return cache.findLast(string(p.Run), matches)
}

// has reports whether the file contains a run that can be read. It checks only the checksum and doesn't decompress the
// run.
func (f *historyFile) has(id string) (ok bool, err error) {
	err = returnPanicsAsErrors(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			if key := tx.Bucket([]byte(idsBucket)).Get(encodeID(id)); key != nil {
				ok = hasValidChecksum(tx.Bucket([]byte(runsBucket)).Get(key))
			}
			return nil
		})
	})
	return ok, err
}

// hasID reports whether id belongs to the run or to one of its task runs.
func hasID(a *state.Archived, id string) bool {
	return string(a.Run.ID) == id || slices.ContainsFunc(a.Tasks, func(t *state.TaskRun) bool { return string(t.ID) == id })
}

func (f *historyFile) close() error {
	if f.db == nil {
		return nil
	}
	return f.db.Close()
}
