package logstore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/internal/boltfile"
	"github.com/limpet-dev/limpet/internal/files"
)

// The buckets of the log file. One maps indexes to entries, the other contains the values of the stable store.
const (
	entriesBucket = "logs"
	valuesBucket  = "conf"
)

// boltStore stores Raft's log, terms and votes in a file with the format of raft-boltdb. Unlike that library, it can
// return unused space to the file system while the node runs.
type boltStore struct {
	path       string
	options    *bbolt.Options
	chunkBytes int    // how many bytes a compaction copies at a time
	lastCopied uint64 // index of the last entry that the running compaction has read; used by the compaction only

	writeLock sync.Mutex // allows one write at a time; protects the fields up to db
	// directoryEntryUnsynced is true while the directory entry of a compacted file may not be on the disk. A power
	// failure would bring the earlier file back.
	directoryEntryUnsynced bool
	// lowestChanged is the lowest index that was written or truncated since the running compaction last began to read
	// entries. If the compaction has already copied this index, the compacted file contains outdated entries.
	lowestChanged uint64

	readLock sync.RWMutex // locked for writing while db is replaced
	db       *bbolt.DB
}

func openBolt(path string, options *bbolt.Options) (*boltStore, error) {
	if err := os.Remove(path + compactSuffix); err != nil && !errors.Is(err, os.ErrNotExist) { // left by a crash during a compaction
		return nil, err
	}
	db, err := boltfile.Open(path, options)
	if err != nil {
		return nil, err
	}
	s := &boltStore{path: path, options: options, chunkBytes: maxCopyBytes, db: db}
	if err := s.update(createBuckets); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

func createBuckets(tx *bbolt.Tx) error {
	for _, name := range []string{entriesBucket, valuesBucket} {
		if _, err := tx.CreateBucketIfNotExists([]byte(name)); err != nil {
			return err
		}
	}
	return nil
}

func (s *boltStore) view(read func(*bbolt.Tx) error) error {
	s.readLock.RLock()
	defer s.readLock.RUnlock()
	return s.db.View(read)
}

func (s *boltStore) update(write func(*bbolt.Tx) error) error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if err := s.syncDirectory(); err != nil {
		return err
	}
	return s.db.Update(write)
}

// syncDirectory writes the directory to the disk if a compaction has replaced the file. Otherwise, a restart after a
// power failure could open the file from before the compaction. The caller must hold writeLock.
func (s *boltStore) syncDirectory() error {
	if !s.directoryEntryUnsynced {
		return nil
	}
	if err := files.SyncDir(filepath.Dir(s.path)); err != nil {
		return err
	}
	s.directoryEntryUnsynced = false
	return nil
}

// StoreLog implements raft.LogStore.
func (s *boltStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (s *boltStore) StoreLogs(logs []*raft.Log) error {
	return s.update(func(tx *bbolt.Tx) error {
		entries := tx.Bucket([]byte(entriesBucket))
		entries.FillPercent = 1 // keys are added in order, so pages can be full
		for _, l := range logs {
			s.lowestChanged = min(s.lowestChanged, l.Index)
			value, err := encodeEntry(l)
			if err != nil {
				return err
			}
			if err := entries.Put(entryKey(l.Index), value); err != nil {
				return err
			}
		}
		return nil
	})
}

// GetLog implements raft.LogStore.
func (s *boltStore) GetLog(index uint64, l *raft.Log) error {
	return s.view(func(tx *bbolt.Tx) error {
		value := tx.Bucket([]byte(entriesBucket)).Get(entryKey(index))
		if value == nil {
			return raft.ErrLogNotFound
		}
		return decodeEntry(value, l)
	})
}

// FirstIndex implements raft.LogStore.
func (s *boltStore) FirstIndex() (uint64, error) { return s.boundaryIndex((*bbolt.Cursor).First) }

// LastIndex implements raft.LogStore.
func (s *boltStore) LastIndex() (uint64, error) { return s.boundaryIndex((*bbolt.Cursor).Last) }

func (s *boltStore) boundaryIndex(seek func(*bbolt.Cursor) (key, value []byte)) (index uint64, err error) {
	err = s.view(func(tx *bbolt.Tx) error {
		if key, _ := seek(tx.Bucket([]byte(entriesBucket)).Cursor()); key != nil {
			index = binary.BigEndian.Uint64(key)
		}
		return nil
	})
	return index, err
}

// DeleteRange implements raft.LogStore.
func (s *boltStore) DeleteRange(first, last uint64) error {
	return s.update(func(tx *bbolt.Tx) error {
		entries := tx.Bucket([]byte(entriesBucket))
		if end, _ := entries.Cursor().Last(); end != nil && last >= binary.BigEndian.Uint64(end) {
			s.lowestChanged = min(s.lowestChanged, first) // the newest entries are deleted, and a running compaction may have copied them
		}
		return deleteEntries(entries, first, last)
	})
}

// deleteEntries deletes the entries from first to last. After each deletion, it seeks to the deleted key. Cursor.Next
// can skip an entry then. A search from first would visit all pages that are already empty, because bbolt keeps them
// until the commit.
func deleteEntries(entries *bbolt.Bucket, first, last uint64) error {
	c := entries.Cursor()
	for key, _ := c.Seek(entryKey(first)); key != nil && binary.BigEndian.Uint64(key) <= last; key, _ = c.Seek(key) {
		if err := c.Delete(); err != nil {
			return err
		}
	}
	return nil
}

// Set implements raft.StableStore.
func (s *boltStore) Set(key, value []byte) error {
	return s.update(func(tx *bbolt.Tx) error { return tx.Bucket([]byte(valuesBucket)).Put(key, value) })
}

// Get implements raft.StableStore. Raft recognizes the error for a missing key by its text.
func (s *boltStore) Get(key []byte) (value []byte, err error) {
	err = s.view(func(tx *bbolt.Tx) error {
		stored := tx.Bucket([]byte(valuesBucket)).Get(key)
		if stored == nil {
			return raftboltdb.ErrKeyNotFound
		}
		value = bytes.Clone(stored)
		return nil
	})
	return value, err
}

// Close waits for the current write and closes the file. A running compaction fails then.
func (s *boltStore) Close() error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	return s.db.Close()
}

const (
	// maxCopyBytes limits how much a compaction reads and writes at a time, because the log uses the same disk.
	maxCopyBytes = 8 << 20
	// compactSuffix is added to the name of the file that a compaction writes.
	compactSuffix = ".compact"
)

// errTruncated is returned by a compaction whose copy is outdated.
var errTruncated = errors.New("the log was truncated while its file was compacted")

// fileUsage returns the length of the file and the number of unused bytes in it.
func (s *boltStore) fileUsage() (size, unused int64, err error) {
	s.readLock.RLock()
	defer s.readLock.RUnlock()
	info, err := os.Stat(s.path)
	if err != nil {
		return 0, 0, err
	}
	stats, used := s.db.Stats(), int64(0)
	err = s.db.View(func(tx *bbolt.Tx) error {
		used = tx.Size() - int64(stats.FreePageN+stats.PendingPageN)*int64(s.db.Info().PageSize)
		return nil
	})
	return info.Size(), info.Size() - used, err
}

// compact copies the log to a new file, which then replaces the old one. Other writes continue during the copy, and
// wait only while the last entries are copied. If compact fails before it has replaced the old file, the old file stays
// in use.
func (s *boltStore) compact(ctx context.Context) (err error) {
	path := s.path + compactSuffix
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	to, err := bbolt.Open(path, 0o600, s.options)
	if err != nil {
		return err
	}
	old := to // the file to close at the end: the new one, until it has replaced the old one
	defer func() {
		err = errors.Join(err, old.Close())
		if old == to {
			err = errors.Join(err, os.Remove(path))
		}
	}()
	s.writeLock.Lock()
	s.lastCopied, s.lowestChanged = 0, math.MaxUint64
	s.writeLock.Unlock()
	if err := to.Update(createBuckets); err != nil {
		return err
	}
	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if more, err = s.copyEntries(to); err != nil {
			return err
		}
	}
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if err := s.copyRemaining(to); err != nil {
		return err
	}
	if err := os.Rename(path, s.path); err != nil {
		return err
	}
	s.directoryEntryUnsynced = true // if syncDirectory fails below, the next write tries again
	s.readLock.Lock()
	old, s.db = s.db, to
	s.readLock.Unlock()
	return s.syncDirectory()
}

// copyEntries copies the next entries to the new file: at least one, and up to chunkBytes in total. It reports whether
// the log has more.
func (s *boltStore) copyEntries(to *bbolt.DB) (more bool, err error) {
	from, err := s.beginRead()
	if err != nil {
		return false, err
	}
	list, more, err := s.readEntries(from)
	if err != nil || len(list) == 0 {
		return false, err
	}
	err = to.Update(func(tx *bbolt.Tx) error {
		entries := tx.Bucket([]byte(entriesBucket))
		entries.FillPercent = 1 // keys are added in order, so pages can be full
		for _, e := range list {
			if err := entries.Put(e.key, e.value); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return false, err
	}
	return more, nil
}

// beginRead starts a read transaction for a compaction, and resets lowestChanged, both while no write is running. So
// the transaction sees all earlier writes, and lowestChanged covers all later ones. Writes don't wait for the read
// itself, which can take seconds on a slow disk.
func (s *boltStore) beginRead() (*bbolt.Tx, error) {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if s.lowestChanged <= s.lastCopied {
		return nil, errTruncated
	}
	s.lowestChanged = math.MaxUint64
	return s.db.Begin(false)
}

// storedEntry is an encoded log entry with its key.
type storedEntry struct{ key, value []byte }

// readEntries returns the next entries that the compaction has not copied yet: at least one, and up to chunkBytes in
// total. It also records them as copied, and reports whether the log has more. It ends the transaction and returns
// clones, because the old file can't grow during a read transaction.
func (s *boltStore) readEntries(from *bbolt.Tx) (list []storedEntry, more bool, err error) {
	defer func() { err = errors.Join(err, from.Rollback()) }()
	bytesRead := 0
	c := from.Bucket([]byte(entriesBucket)).Cursor()
	for key, value := c.Seek(entryKey(s.lastCopied + 1)); key != nil; key, value = c.Next() {
		if bytesRead >= s.chunkBytes {
			return list, true, nil
		}
		list = append(list, storedEntry{bytes.Clone(key), bytes.Clone(value)})
		bytesRead += len(value)
		s.lastCopied = binary.BigEndian.Uint64(key)
	}
	return list, false, nil
}

// copyRemaining copies the remaining entries and the values of the stable store, and deletes entries that the log no
// longer contains. The caller must hold writeLock.
func (s *boltStore) copyRemaining(to *bbolt.DB) error {
	if s.lowestChanged <= s.lastCopied {
		return errTruncated
	}
	return s.view(func(from *bbolt.Tx) error {
		return to.Update(func(tx *bbolt.Tx) error {
			entries := tx.Bucket([]byte(entriesBucket))
			entries.FillPercent = 1
			c := from.Bucket([]byte(entriesBucket)).Cursor()
			first, _ := c.First()
			if first == nil {
				first = entryKey(s.lastCopied + 1)
			}
			if before := binary.BigEndian.Uint64(first); before > 0 {
				if err := deleteEntries(entries, 0, before-1); err != nil {
					return err
				}
			}
			for key, value := c.Seek(entryKey(s.lastCopied + 1)); key != nil; key, value = c.Next() {
				if err := entries.Put(key, value); err != nil {
					return err
				}
			}
			values := tx.Bucket([]byte(valuesBucket))
			return from.Bucket([]byte(valuesBucket)).ForEach(func(key, value []byte) error { return values.Put(key, value) })
		})
	})
}

func entryKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

// These handles have the options with which raft-boltdb writes and reads entries. A new handle for each entry would be
// slow, because a handle caches the fields of the type.
//
//nolint:gochecknoglobals // safe for concurrent use
var (
	writeFormat = newWriteFormat()
	readFormat  = &codec.MsgpackHandle{}
)

func newWriteFormat() *codec.MsgpackHandle {
	var handle codec.MsgpackHandle
	handle.TimeNotBuiltin = true
	return &handle
}

func encodeEntry(l *raft.Log) ([]byte, error) {
	const head = 128
	b := bytes.NewBuffer(make([]byte, 0, len(l.Data)+head))
	if err := codec.NewEncoder(b, writeFormat).Encode(l); err != nil {
		return nil, fmt.Errorf("encode entry %d: %w", l.Index, err)
	}
	return b.Bytes(), nil
}

func decodeEntry(value []byte, l *raft.Log) error {
	return codec.NewDecoder(bytes.NewReader(value), readFormat).Decode(l)
}
