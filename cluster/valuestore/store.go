// Package valuestore keeps the values of stored keys on a node's disk, in pebble. The replicated state has only their sizes
// and checksums. DESIGN.md has the files, the invariants and the traps.
package valuestore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// maxQueuedBytes limits the writes that wait for the database. Above it, [Store.Write] blocks.
	maxQueuedBytes = 64 << 20
	// minWrittenBytes is how many bytes of writes wait before the writer starts. Nothing depends on a write until a task
	// follows it, so small entries share a batch.
	minWrittenBytes = 64 << 10
	// writeOverhead is roughly the memory of a queued write without its value, in bytes.
	writeOverhead = 128
)

// Config contains the settings of a [Store].
type Config struct {
	// Dir is the node's data directory, which the caller must have locked. If it is empty, the files are in memory.
	Dir string
	// FS replaces the file system in simulations. It is usually nil.
	FS vfs.FS
	// Disk determines when the disk counts as hanging. Its field WriteTime isn't used.
	Disk logstore.DiskConfig
	// Stalled is called when [Store.Write] blocks or calls wait for parked keys, and the disk has made no progress for
	// Disk.WriteDeadline. It must not block, and may be nil.
	Stalled func()
	// Damaged is called when the store finds damage, or worse damage than before. It must not block, and may be nil.
	Damaged func()
	// HasPeers lets the store start without the checkpoint of its snapshot, because [Store.Fetch] can replace the values.
	HasPeers bool
	// Fatal is called with [logstore.ErrDisk] or [logstore.ErrDamaged] when the node must stop.
	Fatal func(error)
	Log   hclog.Logger
}

// Store stands beside the state machine: it gets the writes of each applied entry, and no rule reads it.
//
//	Write ------------+
//	Read, Checkpoint, +--> queue --> writer --> live database --> checkpoints --> other nodes
//	Restore, Compact -+                              ^                 |
//	                                                 +---- Restore ----+
//
// The queue contains writes and tasks, in the order of the log. So a task sees exactly the values of the state that was
// the newest when the task was queued. The writer is a goroutine that runs while the queue has work.
//
// The live database has no log of its own, and doesn't outlast the process. Each snapshot has a checkpoint, which shares its
// files with the live database. A start links a new live database from that checkpoint, and Raft replays the later entries.
//
// The methods are safe for concurrent use. Write, Checkpoint and Restore must be called in the order of the log.
type Store struct {
	cfg  Config
	fs   vfs.FS
	dir  string
	stop *stopSignal // set by the first failure, or by Close
	// checkRoom is [logstore.CheckRoom] for the data directory.
	checkRoom func(more uint64) error
	// diskSpace is [logstore.DiskSpace] for the data directory.
	diskSpace func() (free, size uint64)

	progress         atomic.Uint64         // rises with each batch and each write to a file
	compactionRate   atomic.Int64          // see LimitCompactions
	compactedSlice   atomic.Pointer[slice] // nil unless Compact runs
	copyWarning      sync.Once
	receipt          atomic.Pointer[receipt]    // the latest running call of Receive, or nil
	tooLarge         atomic.Pointer[lackOfRoom] // the latest one, or nil
	live             atomic.Pointer[database]   // only the writer changes it; nil until the first write
	unopenedSnapshot atomic.Pointer[string]     // see FailedToOpen

	findingMu   sync.Mutex              // held while finding and the damage file change
	finding     atomic.Pointer[finding] // nil if the store is intact
	lostAtStart state.ValuesID          // the values of the newest snapshot, if Open hasn't found their checkpoint
	isLiveLost  bool                    // whether live is nil although there are values; only the writer uses it
	spool       atomic.Pointer[spool]   // only the writer changes it; nil unless Fetch runs

	mu          sync.Mutex
	view        func() state.View // the state after the last write in the queue
	queue       []queueItem
	queuedBytes int           // includes the items that the writer has taken and not finished
	hasRoom     chan struct{} // closed when queuedBytes falls; nil if no write waits
	writerEnded chan struct{} // closed when the writer returns; nil while there is no writer

	files   fileIndex
	inbound inboundTransfers
}

// queueItem contains either writes or a task.
type queueItem struct {
	writes []state.ValueWrite
	bytes  int
	task   func()
}

// Open opens the store in a data directory, and deletes the files that none of the snapshots needs. It returns a
// [journal.MissingFileError] if the checkpoint of the newest snapshot is missing or incomplete, unless cfg.HasPeers is set. The
// store is empty until [Store.Restore] or [Store.Write] is called.
func Open(cfg Config, snapshots raft.SnapshotStore) (*Store, error) {
	s := &Store{cfg: cfg, fs: cfg.FS, stop: newStopSignal(), view: func() state.View { return state.New().View }}
	switch {
	case s.fs != nil:
	case cfg.Dir == "":
		s.fs = vfs.NewMem()
	default:
		s.fs = privateFS{vfs.Default}
	}
	s.dir = s.fs.PathJoin(cfg.Dir, logstore.ValuesFolder)
	s.checkRoom = func(more uint64) error { return logstore.CheckRoom(cfg.Dir, more) }
	s.diskSpace = func() (free, size uint64) { return logstore.DiskSpace(cfg.Dir) }
	if err := s.openFiles(snapshots); err != nil {
		return nil, err
	}
	s.recallDamage()
	return s, nil
}

// Write queues the writes of applied entries. view returns the state after these entries. Write must be called for
// entries without writes too. It blocks while the queue is full, and drops writes only after the store has stopped, or while the live database is lost.
func (s *Store) Write(view func() state.View, writes []state.ValueWrite) {
	bytes := 0
	for i := range writes {
		bytes += writeOverhead + len(writes[i].Row) + len(writes[i].Part)
	}
	// The raise of the level writes all values at once. They were in memory before, so they needn't block later entries.
	bytes = min(bytes, maxQueuedBytes/2)
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.queuedBytes+bytes > maxQueuedBytes && s.stop.err() == nil {
		if s.hasRoom == nil {
			s.hasRoom = make(chan struct{})
		}
		hasRoom := s.hasRoom
		s.mu.Unlock()
		select {
		case <-hasRoom:
		case <-s.stop.done:
		}
		s.mu.Lock()
	}
	s.view = view
	if len(writes) > 0 {
		s.enqueue(queueItem{writes: writes, bytes: bytes})
	}
}

// enqueue adds an item to the queue, and starts the writer if there is enough work. The caller must hold mu.
func (s *Store) enqueue(item queueItem) {
	if s.stop.err() != nil {
		return
	}
	s.queue, s.queuedBytes = append(s.queue, item), s.queuedBytes+item.bytes
	if isDue := item.task != nil || s.queuedBytes >= minWrittenBytes; isDue && s.writerEnded == nil {
		s.writerEnded = make(chan struct{})
		go s.runWriter()
	}
}

// startTask queues a function for the writer, which passes it the state that the live database has then. The returned
// function waits for the result, until ctx ends or the store stops. The task may run even after that.
func (s *Store) startTask(task func(state.View) error) (wait func(context.Context) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.startTaskLocked(task)
}

func (s *Store) startTaskLocked(task func(state.View) error) (wait func(context.Context) error) {
	result, view := make(chan error, 1), s.view
	s.enqueue(queueItem{task: func() { result <- task(view()) }})
	return func(ctx context.Context) error {
		select {
		case err := <-result:
			return err
		case <-s.stop.done:
			return s.stop.err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// runWriter works until the queue is empty.
func (s *Store) runWriter() {
	defer s.watchProgress()()
	for {
		writes, bytes, task := s.takeWork()
		if len(writes) == 0 && task == nil {
			return
		}
		if err := s.writeLive(writes); isDamage(err) {
			s.loseLive(err)
		} else if err != nil {
			s.fail(err)
		}
		s.mu.Lock()
		s.queuedBytes -= bytes
		if s.hasRoom != nil {
			close(s.hasRoom)
			s.hasRoom = nil
		}
		s.mu.Unlock()
		if task != nil && s.stop.err() == nil {
			task()
		}
	}
}

// takeWork removes about one batch of writes from the queue, and the task that follows them, if there is one. If it returns
// neither, the writer must return.
func (s *Store) takeWork() (writes [][]state.ValueWrite, bytes int, task func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 || s.stop.err() != nil {
		close(s.writerEnded)
		s.queue, s.writerEnded = nil, nil
		return nil, 0, nil
	}
	for len(s.queue) > 0 && task == nil && bytes < maxBatchBytes {
		item := s.queue[0]
		s.queue[0], s.queue = queueItem{}, s.queue[1:]
		if task = item.task; task == nil {
			writes, bytes = append(writes, item.writes), bytes+item.bytes
		}
	}
	return writes, bytes, task
}

// writeLive writes to the live database, which the first write creates, and to the spool of a repair.
func (s *Store) writeLive(writes [][]state.ValueWrite) error {
	if p := s.spool.Load(); p != nil && len(writes) > 0 {
		p.add(writes)
	}
	if db := s.live.Load(); db != nil && db.failure.err() != nil {
		return db.failure.err()
	}
	if len(writes) == 0 || s.isLiveLost {
		return nil
	}
	if s.live.Load() == nil {
		db, err := s.openCopy(state.ValuesID{}, asLive)
		if err != nil {
			return err
		}
		s.live.Store(db)
	}
	return s.live.Load().write(writes...)
}

// replaceLive makes db the live database. db is nil for a state without values. A lost database stays lost then, because an
// empty one would make parked keys look absent. Only the writer may call replaceLive.
func (s *Store) replaceLive(db *database) {
	s.isLiveLost = s.isLiveLost && db == nil
	if old := s.live.Swap(db); old != nil {
		old.isReplaced.Store(true)
		old.release()
	}
}

// errHangs means that the disk has made no progress for a long time.
const errHangs = clusterapi.SentinelError("the disk doesn't answer")

// watchProgress stops the node if the disk hangs before the returned function is called.
func (s *Store) watchProgress() (end func()) {
	ended := make(chan struct{})
	go func() {
		tick := time.NewTicker(s.cfg.Disk.WriteDeadline)
		defer tick.Stop()
		for seen, stalls := s.progress.Load(), 0; stalls < s.cfg.Disk.Failures; {
			select {
			case <-ended:
				return
			case <-s.stop.done:
				return
			case <-tick.C:
			}
			if now := s.progress.Load(); now != seen {
				seen, stalls = now, 0
				continue
			}
			stalls++
			s.mu.Lock()
			isBlocking := s.hasRoom != nil || s.view().CountAwaitedKeys() > 0
			s.mu.Unlock()
			if isBlocking && s.cfg.Stalled != nil {
				s.cfg.Stalled()
			}
		}
		s.fail(errHangs)
	}()
	return func() { close(ended) }
}

// fail stops the store and the node. Only the first call has an effect.
func (s *Store) fail(err error) {
	if isDamage(err) {
		s.createDamageFile()
		err = logstore.MarkDamaged(fmt.Errorf("read the stored state in %q: %w", s.dir, explainDamage(err)))
	} else {
		err = clusterapi.Mark(fmt.Errorf("could not use the stored state in %q: %w; free space on the disk or repair it, then start this node again", s.dir, err), logstore.ErrDisk)
	}
	if s.stop.set(err) {
		s.cfg.Fatal(err)
	}
}

// Err returns why the store has stopped, or nil.
func (s *Store) Err() error { return s.stop.err() }

// Close discards the queue and the live database. Calls that wait return [clusterapi.ErrClosed]. If the disk hangs, Close
// waits only for Disk.WriteDeadline.
func (s *Store) Close() {
	s.stop.set(clusterapi.ErrClosed)
	s.mu.Lock()
	writerEnded := s.writerEnded
	s.mu.Unlock()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		if writerEnded != nil {
			<-writerEnded
		}
		s.replaceLive(nil)
	}()
	limit := time.NewTimer(s.cfg.Disk.WriteDeadline)
	defer limit.Stop()
	select {
	case <-closed:
	case <-limit.C:
	}
}

// Stats describes the files of a store.
type Stats struct {
	// DiskBytes is the size of the live database.
	DiskBytes int64
	// ReceivedBytes and ExpectedBytes are the progress of [Store.Receive]. Both are 0 if it isn't running.
	ReceivedBytes, ExpectedBytes int64
}

// Stats returns the current figures. It doesn't wait for the disk.
func (s *Store) Stats() Stats {
	var out Stats
	if db := s.live.Load(); db != nil {
		out.DiskBytes = db.tableBytes.Load()
	}
	if r := s.receipt.Load(); r != nil {
		out.ReceivedBytes, out.ExpectedBytes = r.received.Load(), r.expected
	}
	return out
}

// stopSignal records the first error, and wakes the goroutines that wait for it.
type stopSignal struct {
	done   chan struct{}
	reason atomic.Pointer[error]
}

func newStopSignal() *stopSignal { return &stopSignal{done: make(chan struct{})} }

// set records err, and reports whether it is the first error.
func (s *stopSignal) set(err error) bool {
	isFirst := s.reason.CompareAndSwap(nil, &err)
	if isFirst {
		close(s.done)
	}
	return isFirst
}

func (s *stopSignal) err() error {
	if reason := s.reason.Load(); reason != nil {
		return *reason
	}
	return nil
}
