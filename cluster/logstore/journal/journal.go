// Package journal makes writes to a Raft log store faster.
//
// A log store on a B+tree must write several pages for each entry and sync twice: first the pages, then the reference
// to them. A journal needs one synced write. It passes the entries to the log store later, many at a time. Until
// then, it keeps them in memory for readers.
//
// The journal consists of two files of fixed size, which are overwritten again and again. So a sync never has to update
// metadata such as the length of a file. While one file receives new entries, the entries of the other one are moved to
// the log store.
//
// Each file has a generation number in its header, and each frame contains it too. Frames with another generation are
// old content of the file. The header gets a new generation only after all frames are in the log store, and before any
// of their entries are deleted there. So it does no harm if all frames are read again after a crash.
package journal

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// Files is the number of files of a journal.
const Files = 2

// defaultSize is the length of each file in bytes.
const defaultSize = 2 << 20

// Store is a raft.LogStore that puts a journal in front of another log store, the backend. Its methods may be called by
// any goroutine. It performs one write at a time.
type Store struct {
	backend  raft.LogStore
	fileSize int64

	writeLock   sync.Mutex // protects the fields up to mu, and the files
	segments    [Files]*segment
	currentFile int    // index of the file that receives new entries
	nextSeq     uint64 // sequence number of the next frame
	generation  uint64 // newest generation
	frameBuffer []byte
	flushResult chan error // receives the result of moving the other file's entries to the backend; nil if the result is known
	closed      bool
	// monitor runs a write to the header of a file. It reports errors and hanging writes separately, because no caller
	// may be waiting for the write.
	monitor func(write func() error) error

	mu        sync.RWMutex
	unflushed []*raft.Log // entries of the current file that are not in the backend, in the order of their indexes
	flushing  []*raft.Log // entries of the other file that are being moved to the backend
}

// journalKey is a key in the backend. It shows that the node has a journal, so missing journal files are damage.
const journalKey = "limpet.journal"

// Open opens the journal in a directory, or creates it. It moves entries that a crash has left in the journal to the
// backend. It does not close the backend, even after an error.
func Open(dir string, backend *FailStop) (*Store, error) {
	open, err := openFiles(dir, backend)
	if err == nil {
		var s *Store
		if s, err = New(open, defaultSize, backend); err == nil {
			s.monitor = backend.monitorWrite
			return s, nil
		}
	}
	for _, f := range open {
		if f != nil {
			_ = f.Close()
		}
	}
	return nil, err
}

// openFiles opens the files. It creates them if the journal has never existed.
func openFiles(dir string, backend *FailStop) (open [Files]File, err error) {
	had, err := backend.GetUint64([]byte(journalKey))
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return open, fmt.Errorf("check whether the journal exists: %w", err)
	}
	for i := range open {
		path := filepath.Join(dir, fmt.Sprintf("raft.journal.%d", i))
		if open[i], err = openFile(path, defaultSize, had == 0); err != nil {
			return open, err
		}
	}
	if had == 0 {
		if err := files.SyncDir(dir); err != nil { // a crash may have prevented this at an earlier start
			return open, fmt.Errorf("sync the directory of the journal: %w", err)
		}
		if err := backend.SetUint64([]byte(journalKey), 1); err != nil {
			return open, fmt.Errorf("record that the journal exists: %w", err)
		}
	}
	return open, nil
}

// New returns a journal that uses the given files. Each must have size bytes, a multiple of 4096 and at least two
// pages. New moves entries that a crash has left in the files to the backend.
func New(open [Files]File, size int64, backend raft.LogStore) (*Store, error) {
	s := &Store{backend: backend, fileSize: size, monitor: func(write func() error) error { return write() }}
	var frames []frame
	for i, f := range open {
		s.segments[i] = &segment{file: f, size: size}
		found, err := s.segments[i].readFrames()
		if err != nil {
			return nil, err
		}
		s.generation = max(s.generation, s.segments[i].generation)
		frames = append(frames, found...)
	}
	slices.SortFunc(frames, func(a, b frame) int { return cmp.Compare(a.seq, b.seq) })
	var logs []*raft.Log
	for i, f := range frames {
		if i > 0 && f.seq != frames[i-1].seq+1 {
			return nil, damagedError(fmt.Sprintf("its frame %d is missing", frames[i-1].seq+1))
		}
		s.nextSeq = f.seq + 1
		logs = append(logs, f.logs...)
	}
	if len(logs) > 0 {
		if err := backend.StoreLogs(logs); err != nil {
			return nil, fmt.Errorf("store entries of the journal: %w", err)
		}
	}
	for _, g := range s.segments {
		if err := s.invalidateFile(g); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// DroppedWrite returns the file and the offset of the last write before this start, if the write was incomplete or
// damaged and its entries were dropped. Otherwise ok is false.
func (s *Store) DroppedWrite() (file string, offset int, ok bool) {
	for _, g := range s.segments {
		if g.droppedAt > 0 {
			return g.file.Name(), g.droppedAt, true
		}
	}
	return "", 0, false
}

// flushAll moves all entries to the backend and invalidates both files, so that a restart doesn't read their entries
// again. The caller must hold writeLock.
func (s *Store) flushAll() error {
	if err := s.flushCurrent(); err != nil { // also invalidates the other file
		return err
	}
	return s.invalidateFile(s.segments[s.currentFile])
}

// Erase moves all entries to the backend, and overwrites the frames in both files with zeros. Writes wait meanwhile.
func (s *Store) Erase() error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if s.closed {
		return errClosed
	}
	if err := s.flushAll(); err != nil {
		return err
	}
	zeros := make([]byte, s.fileSize-pageSize)
	for _, g := range s.segments {
		if err := s.monitor(func() error {
			if _, err := g.file.WriteAt(zeros, pageSize); err != nil {
				return err
			}
			return g.file.Sync()
		}); err != nil {
			return err
		}
	}
	return nil
}

// invalidateFile invalidates the frames of a file by a new generation. Their entries must be in the backend. The caller
// must hold writeLock.
func (s *Store) invalidateFile(g *segment) error {
	s.generation++
	return s.writeHeader(g, s.generation)
}

func (s *Store) writeHeader(g *segment, gen uint64) error {
	return s.monitor(func() error { return g.reset(gen) })
}

// StoreLog implements raft.LogStore.
func (s *Store) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. When it returns nil, all entries are on the disk. After an error, none of them
// can be read, but they may be there after a restart.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if s.closed {
		return errClosed
	}
	if err := s.ensureIncreasingIndexes(logs); err != nil {
		return err
	}
	s.frameBuffer = appendFrame(s.frameBuffer[:0], logs)
	if int64(len(s.frameBuffer)) > s.fileSize-pageSize {
		return s.storeLarge(logs)
	}
	g, err := s.fileForFrame(len(s.frameBuffer))
	if err != nil {
		return err
	}
	sealFrame(s.frameBuffer, g.generation, g.seed, s.nextSeq)
	if err := g.append(s.frameBuffer); err != nil {
		return err // the file must be reset before the next write
	}
	s.nextSeq++
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range logs {
		kept := *l // copy the entry, because Raft may modify its own
		s.unflushed = append(s.unflushed, &kept)
	}
	return nil
}

// fileForFrame returns the file for a new frame of n bytes. If the current one is full, it switches to the other. The
// caller must hold writeLock.
func (s *Store) fileForFrame(n int) (*segment, error) {
	g := s.segments[s.currentFile]
	if !g.isWritable { // a write failed, and its frame must not be read after a restart
		if err := s.flushAll(); err != nil {
			return nil, err
		}
	}
	if g.fits(n) {
		return g, nil
	}
	if err := s.switchFiles(); err != nil {
		return nil, err
	}
	return s.segments[s.currentFile], nil
}

// ensureIncreasingIndexes makes sure that all entries in memory have lower indexes than the new ones, because readers
// use a binary search. Raft usually deletes entries before it replaces them, so there is rarely anything to do.
func (s *Store) ensureIncreasingIndexes(logs []*raft.Log) error {
	for i, l := range logs {
		if i > 0 && l.Index <= logs[i-1].Index {
			return fmt.Errorf("the entry with index %d follows the entry with index %d: indexes must increase", l.Index, logs[i-1].Index)
		}
	}
	if _, last := s.indexBounds(); logs[0].Index > last {
		return nil
	}
	return s.flushAll()
}

// storeLarge stores entries that don't fit into a file directly in the backend. The caller must hold writeLock.
func (s *Store) storeLarge(logs []*raft.Log) error {
	s.frameBuffer = nil
	if err := s.flushAll(); err != nil {
		return err
	}
	return s.backend.StoreLogs(logs)
}

// switchFiles makes the other file the current one, and starts to move the entries of the full one to the backend. The
// caller must hold writeLock.
func (s *Store) switchFiles() error {
	if err := s.finishFlush(); err != nil {
		return err
	}
	full := s.segments[s.currentFile]
	full.isWritable = false
	s.currentFile = (s.currentFile + 1) % Files
	s.mu.Lock()
	s.flushing, s.unflushed = s.unflushed, nil
	logs := s.flushing
	s.mu.Unlock()
	s.generation++
	gen, done := s.generation, make(chan error, 1)
	s.flushResult = done
	go func() { done <- s.flushFile(full, logs, gen) }()
	return nil
}

// flushFile moves the entries of a file to the backend, and invalidates the file by the new generation gen.
func (s *Store) flushFile(g *segment, logs []*raft.Log, gen uint64) error {
	if len(logs) > 0 {
		if err := s.backend.StoreLogs(logs); err != nil {
			return err
		}
	}
	return s.writeHeader(g, gen)
}

// finishFlush waits until the entries of the other file are in the backend. It returns the error of the flush once, and
// the next call tries again. The caller must hold writeLock.
func (s *Store) finishFlush() error {
	if s.flushResult != nil {
		err := <-s.flushResult
		s.flushResult = nil
		if err != nil { // report the error before trying again, because a second sync may hide what the first one lost
			return err
		}
	}
	other := s.segments[(s.currentFile+1)%Files]
	if !other.isWritable {
		s.mu.RLock()
		logs := s.flushing
		s.mu.RUnlock()
		s.generation++
		if err := s.flushFile(other, logs, s.generation); err != nil {
			return err
		}
	}
	s.clearFlushing()
	return nil
}

func (s *Store) clearFlushing() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushing = nil
}

// flushCurrent moves the entries of the current file to the backend. Their frames remain valid. The caller must hold
// writeLock.
func (s *Store) flushCurrent() error {
	if err := s.finishFlush(); err != nil {
		return err
	}
	s.mu.RLock()
	logs := s.unflushed
	s.mu.RUnlock()
	if len(logs) == 0 {
		return nil
	}
	if err := s.backend.StoreLogs(logs); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unflushed = nil
	return nil
}

// DeleteRange implements raft.LogStore.
func (s *Store) DeleteRange(first, last uint64) error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if s.closed {
		return errClosed
	}
	// Deleted entries must not be in the files, or a crash would bring them back. Usually they aren't, because Raft
	// deletes only old entries after a snapshot.
	if oldest, _ := s.indexBounds(); oldest == 0 || last >= oldest || !s.segments[s.currentFile].isWritable {
		if err := s.flushAll(); err != nil {
			return err
		}
	}
	return s.backend.DeleteRange(first, last)
}

// GetLog implements raft.LogStore.
func (s *Store) GetLog(index uint64, l *raft.Log) error {
	if found := s.findEntry(index); found != nil {
		*l = *found
		return nil
	}
	return s.backend.GetLog(index, l)
}

func (s *Store) findEntry(index uint64) *raft.Log {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, logs := range [][]*raft.Log{s.unflushed, s.flushing} {
		at, ok := slices.BinarySearchFunc(logs, index, func(l *raft.Log, index uint64) int {
			switch {
			case l.Index < index:
				return -1
			case l.Index > index:
				return 1
			}
			return 0
		})
		if ok {
			return logs[at]
		}
	}
	return nil
}

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) {
	for {
		first, _ := s.indexBounds()
		index, err := s.backend.FirstIndex()
		if again, _ := s.indexBounds(); again != first && err == nil {
			continue // entries were moved to the backend in the meantime
		}
		backendIsEmpty, journalBeginsEarlier := index == 0, first != 0 && first < index
		if err != nil || backendIsEmpty || journalBeginsEarlier {
			return first, err
		}
		return index, nil
	}
}

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) {
	_, last := s.indexBounds()
	index, err := s.backend.LastIndex()
	return max(index, last), err
}

// indexBounds returns the lowest and the highest index of the entries that are not in the backend yet, or 0 if there
// are none.
func (s *Store) indexBounds() (first, last uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, logs := range [][]*raft.Log{s.flushing, s.unflushed} {
		if len(logs) == 0 {
			continue
		}
		if first == 0 {
			first = logs[0].Index
		}
		last = logs[len(logs)-1].Index
	}
	return first, last
}

var errClosed = errors.New("the journal is closed")

// Close moves all entries to the backend and closes the files. Further calls do nothing.
func (s *Store) Close() error {
	s.writeLock.Lock()
	defer s.writeLock.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	err := s.flushAll() // versions without a journal read only the backend
	for _, g := range s.segments {
		err = errors.Join(err, g.file.Close())
	}
	return err
}
