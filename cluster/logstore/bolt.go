package logstore

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// boltStore passes Raft's log, terms and votes to raft-boltdb. For compactions, it notes which entries
// and keys are written, and can replace the library's store while the node runs.
//
// writeLock is locked before fileLock.
type boltStore struct {
	path       string
	options    *bbolt.Options
	chunkBytes int                         // how many bytes a compaction copies at a time
	move       func(from, to string) error // gives a compacted file its final name

	writeLock sync.Mutex // allows one write at a time; protects the fields up to fileLock
	// keys contains all keys of the stable store, because raft-boltdb can't list them.
	keys map[string]bool
	// lowestChanged is the lowest index that was written or truncated since the running compaction last began to read
	// entries. If the compaction has already copied this index, the compacted file contains outdated entries.
	lowestChanged uint64

	fileLock sync.RWMutex          // locked for writing while the file is opened or closed; protects the fields below
	db       *raftboltdb.BoltStore // nil while the file is not open
	finalErr error                 // why the file must not be opened again; nil if it may
}

func openBolt(path string, options *bbolt.Options) (*boltStore, error) {
	s := &boltStore{path: path, options: options, chunkBytes: maxCopyBytes, move: files.Move}
	if err := s.removeCompactionFiles(); err != nil { // left by a crash
		return nil, err
	}
	err := boltfile.OpenWith(path, options, func() (err error) {
		if s.keys, err = readKeys(path, *options); err != nil {
			return err
		}
		return s.openFile()
	})
	return s, err
}

// readKeys returns the keys of the stable store in a file that is not open.
func readKeys(path string, options bbolt.Options) (keys map[string]bool, err error) {
	const stableBucket = "conf" // raft-boltdb doesn't export this name
	options.ReadOnly = true
	db, err := bbolt.Open(path, 0, &options)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	keys = map[string]bool{}
	return keys, db.View(func(tx *bbolt.Tx) error {
		values := tx.Bucket([]byte(stableBucket))
		if values == nil {
			return nil // the file is new
		}
		return values.ForEach(func(key, _ []byte) error {
			keys[string(key)] = true
			return nil
		})
	})
}

// openFile opens the file, unless it is open. It first syncs the directory. Otherwise, a power failure could bring back
// the file from before a compaction, without the writes since then. The caller must have locked fileLock for writing.
func (s *boltStore) openFile() error {
	if s.db != nil || s.finalErr != nil {
		return s.finalErr
	}
	err := files.SyncDir(filepath.Dir(s.path))
	if err == nil {
		s.db, err = raftboltdb.New(raftboltdb.Options{Path: s.path, BoltOptions: s.options, NoSync: s.options.NoSync})
		boltfile.ReadAhead(s.path)
	}
	return s.recordDiskError(err)
}

// recordDiskError returns err. After an EIO, it keeps the file closed: the kernel may have dropped the data that it
// could not write, and the next sync would succeed without it. The caller must have locked fileLock for writing.
func (s *boltStore) recordDiskError(err error) error {
	if err = files.RestoreErrno(err); errors.Is(err, syscall.EIO) {
		s.finalErr = err
	}
	return err
}

// errNotOpen means that the file is closed and can't be opened. It says nothing about the content of the file.
var errNotOpen = errors.New("the file of the log is not open")

// use calls do with the library's store. If a compaction could not open the file again, for example because the disk
// was full, use tries that first.
func (s *boltStore) use(do func(*raftboltdb.BoltStore) error) error {
	for {
		s.fileLock.RLock()
		if s.db != nil {
			defer s.fileLock.RUnlock()
			return do(s.db)
		}
		s.fileLock.RUnlock()
		if err := s.reopen(); err != nil {
			return fmt.Errorf("%w: %w", errNotOpen, err)
		}
	}
}

func (s *boltStore) reopen() error {
	s.fileLock.Lock()
	defer s.fileLock.Unlock()
	return s.openFile()
}

// StoreLogs stores entries, like raft.LogStore.
func (s *boltStore) StoreLogs(logs []*raft.Log) error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	for _, l := range logs {
		s.lowestChanged = min(s.lowestChanged, l.Index)
	}
	return s.use(func(db *raftboltdb.BoltStore) error {
		defer boltfile.ReadAhead(s.path) // the file may have grown
		return db.StoreLogs(logs)
	})
}

// DeleteRange deletes the entries from first to last, like raft.LogStore.
func (s *boltStore) DeleteRange(first, last uint64) error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	stored, err := s.indexes()
	if err != nil {
		return err
	}
	if first > stored.first || last >= stored.last { // a compaction can follow only the deletion of the oldest entries
		s.lowestChanged = min(s.lowestChanged, first)
	}
	return s.use(func(db *raftboltdb.BoltStore) error {
		err := db.DeleteRange(first, last)
		boltfile.ReleasePages(s.path) // the deletion has read the entries; the two locks prevent writes and Close
		return err
	})
}

// GetLog reads an entry, like raft.LogStore.
func (s *boltStore) GetLog(index uint64, l *raft.Log) error {
	return s.use(func(db *raftboltdb.BoltStore) error { return db.GetLog(index, l) })
}

// indexes returns the first and the last index of the log.
func (s *boltStore) indexes() (stored indexRange, err error) {
	err = s.use(func(db *raftboltdb.BoltStore) (err error) {
		if stored.first, err = db.FirstIndex(); err == nil {
			stored.last, err = db.LastIndex()
		}
		return err
	})
	return stored, err
}

// Set stores a value, like raft.StableStore.
func (s *boltStore) Set(key, value []byte) error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	s.keys[string(key)] = true // even if the write fails, because it may take effect
	return s.use(func(db *raftboltdb.BoltStore) error { return db.Set(key, value) })
}

// Get reads a value, like raft.StableStore. It must not wrap the error for a missing key, because Raft compares its text.
func (s *boltStore) Get(key []byte) (value []byte, err error) {
	err = s.use(func(db *raftboltdb.BoltStore) (err error) {
		value, err = db.Get(key)
		return err
	})
	return value, err
}

// Close waits for the current write and closes the file. A running compaction fails then.
func (s *boltStore) Close() error {
	s.fileLock.Lock()
	defer s.fileLock.Unlock()
	s.finalErr = errors.New("the log was closed")
	return s.closeFile()
}

// closeFile closes the file, if it is open. The caller must have locked fileLock for writing.
func (s *boltStore) closeFile() error {
	db := s.db
	if db == nil {
		return nil
	}
	s.db = nil
	return db.Close()
}
