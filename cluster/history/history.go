// Package history stores finished runs that were removed from the replicated state. Each node has its own history.
//
// A store consists of several files, which are bbolt databases. Runs from the log go to the newest file. The oldest
// file is deleted when all its runs are too old, or when the files are too large in total.
//
// Each end of a run has one record. Its position is the time of the end and the id of the run, and is the same on all
// nodes. A record whose position is already stored is ignored, for example when the log is replayed after a crash.
//
// Lists and counts use the index of each file, which index.go describes. The [Copier] fetches the records that a node
// has missed, and [Search] asks the other nodes for single runs.
//
// Added runs can be read at once. They are on the disk after a flush. The owner must call [Store.Flush] before a
// snapshot of the state is stored, because the log doesn't deliver these runs again after that.
package history

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// flushInterval is the maximum time between two flushes.
	flushInterval = time.Second
	// flushBytes is the total size of waiting runs at which a flush starts before flushInterval has passed.
	flushBytes = 8 << 20
	// maxWaitingBytes limits the runs that wait for the disk. When it is reached, Add blocks.
	maxWaitingBytes = 64 << 20
	// maxAddWait limits how long Add blocks. If the disk hangs longer, or a write fails, Add drops runs that don't fit,
	// until a write succeeds. The other nodes still have these runs, and blocking the state machine would be worse.
	maxAddWait = 10 * time.Second
	// logInterval is the time between two log messages about failed writes.
	logInterval = time.Minute
	// releaseInterval is the time between two releases of the files' pages from the resident memory.
	releaseInterval = 5 * time.Second
)

// Folder is the name of the store's directory in a node's data directory.
const Folder = "history"

// Config contains the settings of a [Store].
type Config struct {
	// Dir is the directory of the store. It is created if it doesn't exist. If it is empty, a limited number of runs is
	// kept in memory.
	Dir string
	Bounds
	// DiskLimit returns how many bytes the disk can spare for the files now. If that is less than MaxBytes, it applies instead. It may be nil.
	DiskLimit func() int64
	Logger    hclog.Logger
}

// Store stores finished runs. Its methods may be called by any goroutine. flushMu is taken before mu.
type Store struct {
	cfg  Config
	log  hclog.Logger
	disk *databaseFiles // nil if the runs are only kept in memory

	coverage *coverageTracker

	mu               sync.Mutex
	unwrittenRuns    []*state.Archived          // runs that are not written yet, ordered by position
	runsBeingWritten []*state.Archived          // runs that the current flush writes, ordered by position
	runsByID         map[string]*state.Archived // the latest records in unwrittenRuns and runsBeingWritten, by run id and task run id
	unwrittenBytes   int                        // size of the runs in unwrittenRuns and runsBeingWritten
	spaceFreed       *sync.Cond                 // signals that unwrittenBytes has decreased, that the disk has failed, or that the store was closed
	closed           bool
	diskStuck        bool // whether the last write failed, or took maxAddWait while Add was blocked
	droppedRuns      int  // number of runs that were dropped because too many were waiting
	failedWrites     int  // number of failed writes
	copiedRuns       int  // number of records from other nodes
	failedCopies     int  // number of copies that have ended with an error, although the other node was reachable

	flushMu sync.Mutex // held while files are changed, opened or closed
	wake    chan struct{}
	stop    chan struct{}
	wg      sync.WaitGroup
}

// Open opens the store, or creates it. A node should start even if it can't read all of its history: damaged files are
// set aside, and files that can't be opened for another reason are opened later. The log names them.
func Open(cfg Config) (*Store, error) {
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	s := &Store{
		cfg: cfg, log: cfg.Logger, coverage: newCoverageTracker(), runsByID: map[string]*state.Archived{},
		wake: make(chan struct{}, 1), stop: make(chan struct{}),
	}
	s.spaceFreed = sync.NewCond(&s.mu)
	if cfg.Dir != "" {
		var err error
		if s.disk, err = openDisk(cfg, s.coverage); err != nil {
			return nil, fmt.Errorf("open history in %q: %w", cfg.Dir, err)
		}
	}
	s.wg.Go(s.maintain)
	return s, nil
}

// OpenOrMemory opens the store like Open. If the directory can't be used, it logs the error and returns a store that
// keeps runs in memory, so that the node can start nevertheless.
func OpenOrMemory(cfg Config) *Store {
	s, err := Open(cfg)
	if err == nil {
		return s
	}
	if cfg.Logger != nil {
		cfg.Logger.Error("failed to open the history; until the next start, this node keeps only some finished runs, in memory", "error", err)
	}
	cfg.Dir = ""
	s, err = Open(cfg)
	if err != nil {
		panic(err) // can't fail without a directory
	}
	return s
}

// Add stores runs, in the order in which they ended. It ignores runs that are stored already. While too many runs wait
// for the disk, it blocks for a limited time, and then drops runs.
func (s *Store) Add(runs []*state.Archived) {
	if len(runs) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range runs {
		if s.isUnwritten(state.EndOf(a.Run)) { // the flush finds the records that are on the disk
			continue
		}
		space := s.waitForSpace()
		if s.closed {
			return
		}
		if !space {
			s.droppedRuns++
			s.coverage.noteGap(0)
			continue
		}
		if i, found := searchRuns(s.unwrittenRuns, state.EndOf(a.Run)); !found {
			s.unwrittenRuns = slices.Insert(s.unwrittenRuns, i, a)
			s.updateIndex(a, 1)
		}
	}
	if s.unwrittenBytes >= flushBytes && !s.diskStuck { // after a failed write, only the regular flushes try again
		s.wakeWriter()
	}
}

// waitForSpace waits until another run fits, and reports whether it does. The caller must hold mu.
func (s *Store) waitForSpace() bool {
	if s.unwrittenBytes < maxWaitingBytes {
		return true
	}
	late := time.AfterFunc(maxAddWait, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.unwrittenBytes >= maxWaitingBytes {
			s.diskStuck = true
		}
		s.spaceFreed.Broadcast()
	})
	defer late.Stop()
	for s.unwrittenBytes >= maxWaitingBytes && !s.closed && !s.diskStuck {
		s.wakeWriter()
		s.spaceFreed.Wait()
	}
	return s.unwrittenBytes < maxWaitingBytes
}

// isUnwritten reports whether the record at a position is in memory. The caller must hold mu.
func (s *Store) isUnwritten(p state.RunEnd) bool {
	_, waits := searchRuns(s.unwrittenRuns, p)
	_, isBeingWritten := searchRuns(s.runsBeingWritten, p)
	return waits || isBeingWritten
}

// searchRuns is a binary search in runs that are ordered by position.
func searchRuns(runs []*state.Archived, p state.RunEnd) (i int, found bool) {
	if n := len(runs); n == 0 || state.EndOf(runs[n-1].Run).Before(p) { // the usual case
		return n, false
	}
	return slices.BinarySearchFunc(runs, p, func(a *state.Archived, p state.RunEnd) int { return comparePositions(state.EndOf(a.Run), p) })
}

// concatRuns returns the runs of two lists in a new list, ordered by position.
func concatRuns(a, b []*state.Archived) []*state.Archived {
	all := slices.Concat(a, b)
	slices.SortFunc(all, func(a, b *state.Archived) int { return comparePositions(state.EndOf(a.Run), state.EndOf(b.Run)) })
	return all
}

// listUnwritten returns the runs in memory, ordered by position.
func (s *Store) listUnwritten() []*state.Archived {
	s.mu.Lock()
	defer s.mu.Unlock()
	return concatRuns(s.runsBeingWritten, s.unwrittenRuns)
}

// updateIndex updates unwrittenBytes and runsByID when a run is added (sign 1), or dropped from memory (sign -1).
// The caller must hold mu.
func (s *Store) updateIndex(a *state.Archived, sign int) {
	s.unwrittenBytes += sign * a.Size()
	set := func(id string) {
		switch known := s.runsByID[id]; {
		case sign > 0 && (known == nil || known.Run.FinishedAt < a.Run.FinishedAt):
			s.runsByID[id] = a
		case sign < 0 && known == a: // if the run has ended again since then, runsByID contains the newer record
			delete(s.runsByID, id)
		}
	}
	set(string(a.Run.ID))
	for _, t := range a.Tasks {
		if string(t.ID) != string(a.Run.ID) {
			set(string(t.ID))
		}
	}
}

func (s *Store) wakeWriter() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Has reports whether the store has a record with the id of a run or of a task run. It is fast, because it
// doesn't read the record.
func (s *Store) Has(id string) bool {
	s.mu.Lock()
	_, ok := s.runsByID[id]
	s.mu.Unlock()
	return ok || (s.disk != nil && s.disk.has(id))
}

// Get returns the latest record of a run by its id, or by the id of one of its task runs. The result is false if the run
// is not in this store. An error means that a file with a later record may be unreadable, so it can come with a record.
func (s *Store) Get(id string) (a *state.Archived, ok bool, err error) {
	s.mu.Lock()
	a = s.runsByID[id]
	s.mu.Unlock()
	if s.disk != nil {
		a, err = s.disk.get(id, a) // runs that are no longer in runsByID are on the disk
	}
	return a, a != nil, err
}

// Stats returns the current statistics.
func (s *Store) Stats() clusterapi.HistoryStats {
	s.mu.Lock()
	out := clusterapi.HistoryStats{
		Waiting: len(s.unwrittenRuns) + len(s.runsBeingWritten), Dropped: s.droppedRuns, Failed: s.failedWrites,
		Copied: s.copiedRuns, FailedCopies: s.failedCopies,
	}
	s.mu.Unlock()
	for _, f := range s.disk.list() {
		if !f.isIndexed() {
			out.UnindexedFiles++
		}
	}
	if s.disk != nil {
		out.Files, out.Bytes = s.disk.size()
	}
	return out
}

// maintain flushes the store regularly, opens files that could not be opened before, deletes old files, builds
// missing indexes, and releases the pages of the files.
func (s *Store) maintain() {
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	release := time.NewTicker(releaseInterval)
	defer release.Stop()
	var failing bool
	var said, saidForIndex time.Time
	var nextIndexStep <-chan time.Time // nil unless the index is being built
	buildIndex := func() {
		began := time.Now()
		more, err := s.buildIndexStep()
		if nextIndexStep = nil; more {
			nextIndexStep = time.After(pauseAfter(began))
		}
		if err != nil && time.Since(saidForIndex) > logInterval {
			saidForIndex = time.Now()
			s.log.Error("failed to index the history, retrying", "error", err)
		}
	}
	for {
		select {
		case <-s.stop:
			return
		case <-tick.C:
		case <-s.wake:
		case <-nextIndexStep:
			buildIndex()
			continue
		case <-release.C:
			s.releasePages()
			continue
		}
		err := s.Flush()
		switch {
		case err != nil && time.Since(said) > logInterval:
			said = time.Now()
			s.log.Error("failed to write finished runs to the history, keeping them in memory and retrying",
				"runs", s.Stats().Waiting, "error", err)
		case err == nil && failing:
			s.log.Info("writing finished runs to the history again")
			said = time.Time{}
		}
		failing = err != nil
		s.reopen(time.Now())
		s.Expire(time.Now())
		if nextIndexStep == nil {
			buildIndex()
		}
	}
}

// reopen tries to open files that could not be opened before.
func (s *Store) reopen(now time.Time) {
	if s.disk == nil {
		return
	}
	s.flushMu.Lock() // prevents writes at the same time
	defer s.flushMu.Unlock()
	s.disk.reopen(now)
}

// releasePages keeps the resident memory of the process from growing with the files.
func (s *Store) releasePages() {
	if s.disk == nil {
		return
	}
	s.flushMu.Lock() // prevents that files are written or closed
	defer s.flushMu.Unlock()
	var paths []string
	for _, f := range s.disk.list() {
		paths = append(paths, f.path)
	}
	boltfile.ReleasePages(paths...)
}

// Flush writes all runs that were added before the call. After an error, the runs stay in memory, and the next flush
// tries again.
func (s *Store) Flush() error {
	s.flushMu.Lock()
	defer s.flushMu.Unlock()
	s.mu.Lock()
	if s.disk == nil {
		s.removeOldestInMemory()
		s.mu.Unlock()
		return nil
	}
	s.runsBeingWritten, s.unwrittenRuns = s.unwrittenRuns, nil
	batch := s.runsBeingWritten
	s.mu.Unlock()
	if len(batch) == 0 {
		return nil
	}
	err := s.disk.write(batch)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runsBeingWritten = nil
	if err != nil {
		s.unwrittenRuns = concatRuns(batch, s.unwrittenRuns)
		s.failedWrites++
		s.diskStuck = true // waiting for a failing disk would not free any space
		s.spaceFreed.Broadcast()
		return err
	}
	// Few runs have arrived during the write, so it is faster to index them again than to remove the written runs.
	clear(s.runsByID)
	s.unwrittenBytes = 0
	for _, a := range s.unwrittenRuns {
		s.updateIndex(a, 1)
	}
	s.diskStuck = false
	s.spaceFreed.Broadcast()
	return nil
}

// Close flushes and closes the store. Further calls do nothing.
func (s *Store) Close() error { return s.shutDown(s.Flush) }

// Abandon closes the store without a flush, as a crash would. It is for tests and simulations.
func (s *Store) Abandon() error { return s.shutDown(func() error { return nil }) }

func (s *Store) shutDown(lastStep func() error) error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	s.spaceFreed.Broadcast()
	s.mu.Unlock()
	close(s.stop)
	s.wg.Wait()
	err := lastStep()
	if s.disk != nil {
		s.flushMu.Lock()
		defer s.flushMu.Unlock()
		err = errors.Join(err, s.disk.close())
	}
	return err
}
