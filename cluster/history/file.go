package history

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/boltfile"
	"github.com/limpet-dev/limpet/internal/files"
)

// The buckets of a file. runsBucket contains blocks of runs; the key of a block is the position of its last run.
// idsBucket maps the ids of runs, and of task runs with an id of their own, to the key of the run's block. formatBucket
// contains the version of the format.
const (
	runsBucket   = "runs"
	idsBucket    = "ids"
	formatBucket = "format"
)

// formatVersion is the version of the files that this release writes, and the newest version that it reads. It must be
// increased when earlier releases could not read a new file: when a bucket, a key, a block or the encoding of a record
// changes its meaning. Files without a version, from the first releases, have version 1.
const formatVersion = 1

// versionKey is the key of the version in formatBucket. The version is a decimal number.
const versionKey = "version"

// historyFile is an open database file of the history.
type historyFile struct {
	path           string
	db             *bbolt.DB
	lastPosition   runPosition // position of the newest run; after openFile, changed by write only
	createdAt      time.Time
	bytes          atomic.Int64
	latestEndNanos atomic.Int64 // all runs ended before or at this time, in Unix nanoseconds
}

var (
	errDamaged = errors.New("the file is damaged")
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
	err = f.db.View(func(tx *bbolt.Tx) error {
		f.bytes.Store(tx.Size())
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
		key, value := runs.Cursor().Last()
		if key == nil {
			return nil
		}
		f.lastPosition = decodePosition(key)
		f.latestEndNanos.Store(info.ModTime().UnixNano()) // don't rely on the newest run: if the clock was set back, earlier runs have later times
		return visitRuns(value, func(a *state.Archived) bool {
			f.latestEndNanos.Store(max(f.latestEndNanos.Load(), a.Run.FinishedWall))
			return true
		})
	})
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

func (f *historyFile) size() int64 { return f.bytes.Load() }

// latestRunEnd returns a time, in Unix nanoseconds, at which all runs of the file had ended.
func (f *historyFile) latestRunEnd() int64 { return f.latestEndNanos.Load() }

// isFull reports whether the next runs should go to a new file, because this one has reached the given size or age.
func (f *historyFile) isFull(bytes int64, age time.Duration, now time.Time) bool {
	return f.size() >= bytes || f.lastPosition != (runPosition{}) && now.Sub(f.createdAt) >= age
}

func (f *historyFile) write(runs []*state.Archived) error {
	last, latest := f.lastPosition, f.latestEndNanos.Load()
	for _, a := range runs {
		if p := positionOf(a.Run); last.before(p) {
			last = p
		}
		latest = max(latest, a.Run.FinishedWall)
	}
	err := returnPanicsAsErrors(func() error {
		return f.db.Update(func(tx *bbolt.Tx) error { return writeRuns(tx, runs) })
	})
	if err != nil {
		return err
	}
	f.lastPosition = last
	f.latestEndNanos.Store(latest)
	return returnPanicsAsErrors(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			f.bytes.Store(tx.Size())
			return nil
		})
	})
}

// get returns a run by its id, or by the id of one of its task runs. It returns nil if the file doesn't contain the
// run.
func (f *historyFile) get(id string) (found *state.Archived, err error) {
	err = returnPanicsAsErrors(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			key := tx.Bucket([]byte(idsBucket)).Get(encodeID(id))
			if key == nil {
				return nil
			}
			err := visitRuns(tx.Bucket([]byte(runsBucket)).Get(key), func(a *state.Archived) bool {
				if hasID(a, id) {
					found = a
				}
				return found == nil
			})
			if err == nil && found == nil {
				err = fmt.Errorf("%w: a run in the index is missing", errDamaged)
			}
			return err
		})
	})
	return found, err
}

// has reports whether the file contains a run that can be read. It checks only the checksum and doesn't decompress the
// run, because it is called for every run when the log is replayed.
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

// visitNewest visits the runs that ended before upTo, latest first, until visit returns false. Then more is false. It
// copies one value of the database at a time, which contains several small runs or one large run, and calls visit after
// the transaction has ended. If the file is closed in the meantime, visitNewest skips the remaining runs.
func (f *historyFile) visitNewest(upTo runPosition, visit func(*state.Archived) bool) (more bool, damaged error) {
	// A value is stored under the position of its last run. So the first value whose key is not before upTo may begin
	// with runs that ended before upTo.
	at := upTo.key()
	for read := f.blockFrom; ; read = f.blockBefore {
		key, value, err := read(at)
		if errors.Is(err, bolterrors.ErrDatabaseNotOpen) {
			return true, damaged
		}
		if err != nil || key == nil {
			return true, errors.Join(damaged, err)
		}
		var runs []*state.Archived
		err = visitRuns(value, func(a *state.Archived) bool {
			earlier := positionOf(a.Run).before(upTo)
			if earlier {
				runs = append(runs, a)
			}
			return earlier
		})
		at = smallerKey(at, key)
		if err != nil { // skip a damaged value and continue with the others
			damaged = err
			continue
		}
		for _, a := range slices.Backward(runs) {
			if !visit(a) {
				return false, damaged
			}
		}
		if len(runs) > 0 { // continue before the oldest visited run, because a late run may have split this value in the meantime
			at = smallerKey(at, positionOf(runs[0].Run).key())
		}
	}
}

// smallerKey returns the key that sorts first.
func smallerKey(a, b []byte) []byte {
	if bytes.Compare(b, a) < 0 {
		return b
	}
	return a
}

// blockFrom returns copies of the key and the value of the first block whose key isn't less than at. If there is none,
// it returns the last block. The key is nil if the file has no runs.
func (f *historyFile) blockFrom(at []byte) (key, value []byte, err error) {
	return f.findBlock(func(c *bbolt.Cursor) ([]byte, []byte) {
		if key, value := c.Seek(at); key != nil {
			return key, value
		}
		return c.Last()
	})
}

// blockBefore returns copies of the key and the value of the last block whose key is less than at. The key is nil if
// there is none.
func (f *historyFile) blockBefore(at []byte) (key, value []byte, err error) {
	return f.findBlock(func(c *bbolt.Cursor) ([]byte, []byte) {
		if key, _ := c.Seek(at); key == nil {
			return c.Last()
		}
		return c.Prev()
	})
}

// findBlock returns copies of the key and the value of the block that seek finds.
func (f *historyFile) findBlock(seek func(*bbolt.Cursor) (key, value []byte)) (key, value []byte, err error) {
	err = returnPanicsAsErrors(func() error {
		return f.db.View(func(tx *bbolt.Tx) error {
			k, v := seek(tx.Bucket([]byte(runsBucket)).Cursor())
			key, value = bytes.Clone(k), bytes.Clone(v)
			return nil
		})
	})
	return key, value, err
}

func (f *historyFile) close() error {
	if f.db == nil {
		return nil
	}
	return f.db.Close()
}

// runPosition is the place of a run in the order in which runs leave the state: by the time of their end, then by id.
type runPosition struct {
	at state.Instant
	id string
}

// maxPosition returns a position after every run.
func maxPosition() runPosition { return runPosition{at: math.MaxInt64} }

func positionOf(r *state.Run) runPosition { return runPosition{r.FinishedAt, string(r.ID)} }

func (p runPosition) before(o runPosition) bool { return p.at < o.at || p.at == o.at && p.id < o.id }

// key encodes the position as a key of the file. Keys sort like positions.
func (p runPosition) key() []byte {
	b := make([]byte, 8, 8+len(p.id))
	binary.BigEndian.PutUint64(b, uint64(p.at))
	return append(b, p.id...)
}

func decodePosition(key []byte) runPosition {
	if len(key) < 8 {
		return runPosition{}
	}
	return runPosition{state.Instant(binary.BigEndian.Uint64(key)), string(bytes.Clone(key[8:]))}
}

// encodeID encodes an id as a key of the database. A UUID becomes 16 bytes instead of 36.
func encodeID(id string) []byte {
	if b, err := hex.DecodeString(strings.ReplaceAll(id, "-", "")); err == nil && ids.Valid(id) {
		return b
	}
	return []byte(id)
}
