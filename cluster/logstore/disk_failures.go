package logstore

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// ErrDisk means that the node stopped because it could not write or read its log.
const ErrDisk = clusterapi.SentinelError("could not write the log")

// errStalled means that a write took longer than the deadline. The write may still succeed later.
const errStalled = clusterapi.SentinelError("the write to the log did not end in time")

// DiskConfig determines how long a write to the log may take, and when the node stops.
type DiskConfig struct {
	// WriteDeadline is the time after which a leader reports a write of entries to Raft as failed. The leader then
	// steps down. Otherwise, its heartbeats would keep it the leader while its disk stalls, and the cluster could not
	// commit anything.
	WriteDeadline time.Duration
	// Failures is the number of successive failures, over at least WriteDeadline, after which the node stops with
	// ErrDisk. It also stops after a single EIO, and if a write takes longer than Failures times WriteDeadline.
	Failures int
	// WriteTime receives the duration of each write when it ends, also of a failed one. It may be nil.
	WriteTime clusterapi.Observer
	// Fault is called before every write. It can delay the write, or make it fail by returning an error. It is for
	// tests, and may be nil.
	Fault func() error
}

// DefaultDisk returns settings for a disk that no other program uses heavily.
func DefaultDisk() DiskConfig { return DiskConfig{WriteDeadline: 2 * time.Second, Failures: 5} }

// Validate returns an error for the first invalid setting.
func (c DiskConfig) Validate() error {
	if c.Failures < 1 {
		return configcheck.Invalid("Disk.Failures", c.Failures, "must be 1 or more")
	}
	return configcheck.CheckDuration("Disk.WriteDeadline", c.WriteDeadline)
}

// writeGuard is the log store and the stable store that Raft uses. It performs one write at a time, each in a goroutine of
// its own.
//
// A write that was reported as failed may still take effect: a slow write can end later, and a failed sync can follow a
// successful write. Raft doesn't expect such entries, and would later find them after newer ones. So the guard removes
// them before the next write, and hides them until then. Otherwise, a follower could accept new entries that follow a
// hidden one.
//
// Some writes must not fail, so the guard repeats them until they succeed or the node stops. If the node stops, the
// guard ends the calling goroutine of Raft. These writes are:
//   - Terms and votes, because Raft panics at an error.
//   - Truncations of the log, and the first entries after them. After an error, Raft would continue as if the truncated
//     entries still existed.
//   - Changes of the cluster configuration. A leader uses a new configuration even if writing it failed, so it would
//     count a node as a voter that no log contains.
type writeGuard struct {
	raft.LogStore
	raft.StableStore

	cfg          DiskConfig
	dir          string
	fatal        func(error)
	runningWrite chan struct{} // capacity 1; contains a value while a write is running
	stopSignal   chan struct{} // closed when the node stops
	truncated    atomic.Bool   // whether the log was truncated and no entries were written since
	isLeader     atomic.Pointer[func() bool]

	mu                 sync.Mutex
	health             clusterapi.DiskHealth
	successiveFailures int          // number of successive failures
	firstFailure       time.Time    // time of the first of these failures
	staleEntries       []indexRange // entries that were reported as not written, but may exist
	entriesFail        bool         // whether the latest write of entries has failed
	stopped            bool         // whether fatal was called
}

// indexRange is a range of log indexes. It is empty if last is 0.
type indexRange struct{ first, last uint64 }

// writeOperation is a single write to the stores.
type writeOperation struct {
	entries indexRange // entries to remove if the write is reported as failed; may be empty
	run     func() error
	ended   bool // whether the write has ended; protected by writeGuard.mu
}

func newGuard(logs raft.LogStore, stable raft.StableStore, dir string, cfg DiskConfig, fatal func(error)) *writeGuard {
	return &writeGuard{
		LogStore: logs, StableStore: stable, cfg: cfg, dir: dir, fatal: fatal, runningWrite: make(chan struct{}, 1), stopSignal: make(chan struct{}),
	}
}

// StoreLog implements raft.LogStore.
func (g *writeGuard) StoreLog(l *raft.Log) error { return g.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (g *writeGuard) StoreLogs(logs []*raft.Log) error {
	err := g.storeEntries(logs)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.entriesFail = err != nil; err == nil {
		g.successiveFailures = 0
	}
	return err
}

func (g *writeGuard) storeEntries(logs []*raft.Log) error {
	w := &writeOperation{run: func() error { return g.LogStore.StoreLogs(logs) }}
	if g.truncated.Load() || slices.ContainsFunc(logs, func(l *raft.Log) bool { return l.Type == raft.LogConfiguration }) {
		defer g.truncated.Store(false)
		return g.writeUntilDone(w.run)
	}
	if len(logs) > 0 {
		w.entries = indexRange{logs[0].Index, logs[len(logs)-1].Index}
	}
	return g.writeWithDeadline(w)
}

// DeleteRange implements raft.LogStore. It has no deadline: if it reported a slow deletion as failed, Raft would look
// for entries that disappear a moment later. Only followers truncate the log, so no leader waits for this. Deletions of
// the oldest entries may fail, because Raft repeats them.
func (g *writeGuard) DeleteRange(first, last uint64) error {
	var truncates atomic.Bool
	do := func() error {
		end, err := g.LastIndex()
		if err != nil {
			return err
		}
		if end == 0 {
			return nil // Raft also calls DeleteRange for an empty log
		}
		if last >= end { // the last entry is deleted, so this is a truncation
			truncates.Store(true)
			g.truncated.Store(true) // even if the deletion fails, because it may have taken effect
		}
		// If the node has stopped by now, the caller did not learn of a deletion: its goroutine has ended, or it got an
		// error. So nothing may be deleted.
		if err := g.checkRunning(); err != nil {
			return err
		}
		return g.LogStore.DeleteRange(first, last)
	}
	return g.writeWithRetries(do, truncates.Load)
}

// GetLog implements raft.LogStore.
func (g *writeGuard) GetLog(index uint64, l *raft.Log) error {
	g.mu.Lock()
	late := slices.ContainsFunc(g.staleEntries, func(s indexRange) bool { return s.first <= index && index <= s.last })
	g.mu.Unlock()
	if late {
		return raft.ErrLogNotFound
	}
	err := g.LogStore.GetLog(index, l)
	switch { // if GetLog returned these errors, Raft would panic or ask for the entry again and again
	case errors.Is(err, ErrDamaged):
		g.stop(err)
		runtime.Goexit()
	case files.HasErrno(err), errors.Is(err, errNotOpen):
		g.stopAfterFailures(err)
		runtime.Goexit()
	}
	return err
}

// Set implements raft.StableStore.
func (g *writeGuard) Set(key, val []byte) error {
	return g.writeUntilDone(func() error { return g.StableStore.Set(key, val) })
}

// SetUint64 implements raft.StableStore.
func (g *writeGuard) SetUint64(key []byte, val uint64) error {
	return g.writeUntilDone(func() error { return g.StableStore.SetUint64(key, val) })
}

// writeWithDeadline performs a write of entries and returns its error, or errStalled after WriteDeadline.
//
// Only a leader has this deadline. Raft treats a successful append as contact with the leader, so a follower whose slow
// write was reported as failed would start an election.
func (g *writeGuard) writeWithDeadline(w *writeOperation) error {
	if isLeader := g.isLeader.Load(); isLeader != nil && !(*isLeader)() {
		return g.writeAndWait(w)
	}
	late := time.NewTimer(g.cfg.WriteDeadline)
	defer late.Stop()
	select {
	case g.runningWrite <- struct{}{}:
	case <-late.C: // an earlier write still hangs
		return g.recordFailure(errStalled)
	}
	done := make(chan error, 1)
	go func() { done <- g.runWrite(w) }()
	select {
	case err := <-done:
		return g.recordResult(err)
	case <-late.C:
	}
	g.mu.Lock()
	abandoned := !w.ended
	if abandoned && w.entries.last != 0 {
		g.staleEntries = append(g.staleEntries, w.entries)
	}
	g.mu.Unlock()
	if abandoned {
		return g.recordFailure(errStalled)
	}
	return g.recordResult(<-done)
}

// checkRunning returns ErrDisk if the node has stopped, after which nothing may be written.
func (g *writeGuard) checkRunning() error {
	select {
	case <-g.stopSignal:
		return ErrDisk
	default:
		return nil
	}
}

// runWrite runs a write. The caller must have sent a value to runningWrite, which runWrite removes at the end. If the
// write hangs for too long, the node stops, even if no caller waits any more.
func (g *writeGuard) runWrite(w *writeOperation) error {
	hung := time.AfterFunc(g.cfg.WriteDeadline*time.Duration(g.cfg.Failures), func() { g.stopAfterFailures(errStalled) })
	defer hung.Stop()
	began := time.Now()
	err := g.checkRunning()
	if err == nil {
		err = g.removeStale()
	}
	if err == nil && g.cfg.Fault != nil {
		err = g.cfg.Fault()
	}
	if err == nil {
		err = g.checkRunning() // the node may have stopped while Fault was waiting
	}
	if err == nil {
		err = w.run()
	}
	// After an EIO, the kernel may have dropped the data that it could not write, and the next sync would succeed
	// without it. So nothing may be written any more, even if no caller waits for this write.
	if errors.Is(err, syscall.EIO) {
		g.stopAfterFailures(err)
	}
	g.mu.Lock()
	w.ended = true
	if err != nil && w.entries.last != 0 {
		g.staleEntries = append(g.staleEntries, w.entries)
	}
	g.health.Writes++
	took := time.Since(began)
	g.health.Slowest = max(g.health.Slowest, took)
	g.health.Spent += took
	g.mu.Unlock()
	g.cfg.WriteTime.Observe(took)
	<-g.runningWrite
	return err
}

// removeStale deletes entries that were reported to Raft as not written.
func (g *writeGuard) removeStale() error {
	g.mu.Lock()
	stale := g.staleEntries // complete, because no other write is running
	g.mu.Unlock()
	for _, s := range stale {
		end, err := g.LastIndex()
		if err == nil && s.first <= end {
			err = g.LogStore.DeleteRange(s.first, s.last)
		}
		if err != nil {
			return fmt.Errorf("remove entries %d to %d after a failed write: %w", s.first, s.last, err)
		}
	}
	g.mu.Lock()
	g.staleEntries = g.staleEntries[len(stale):] // the current write may have been added to the list in the meantime
	g.mu.Unlock()
	return nil
}

// writeUntilDone repeats a write until it succeeds. If the node stops in the meantime, writeUntilDone ends the calling
// goroutine.
func (g *writeGuard) writeUntilDone(do func() error) error {
	return g.writeWithRetries(do, func() bool { return true })
}

// writeWithRetries performs a write without a deadline. While mustSucceed returns true, it repeats a failed write. If
// the node stops in this time, the calling goroutine ends: it belongs to Raft, and a leader whose goroutine has ended
// is no longer the leader.
func (g *writeGuard) writeWithRetries(do func() error, mustSucceed func() bool) error {
	for pause := time.Millisecond; ; pause = min(2*pause, g.cfg.WriteDeadline/4+1) {
		err := g.writeAndWait(&writeOperation{run: do})
		if err == nil || !mustSucceed() {
			return err
		}
		select {
		case <-g.stopSignal:
			runtime.Goexit()
		case <-time.After(pause):
		}
	}
}

// writeAndWait performs a write without a deadline. It returns ErrDisk if the node stops before the write ends.
func (g *writeGuard) writeAndWait(w *writeOperation) error {
	select {
	case g.runningWrite <- struct{}{}:
	case <-g.stopSignal:
		return ErrDisk
	}
	done := make(chan error, 1)
	go func() { done <- g.runWrite(w) }()
	select {
	case err := <-done:
		return g.recordResult(err)
	case <-g.stopSignal:
		return ErrDisk
	}
}

// recordResult counts a finished write as a success or a failure, and returns its error.
func (g *writeGuard) recordResult(err error) error {
	if err != nil {
		return g.recordFailure(err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	// On a full disk, small records still fit into the free pages of the log's file. If their writes ended a series of failures,
	// a node that can store no entry would keep running.
	if !g.entriesFail {
		g.successiveFailures = 0
	}
	return nil
}

// recordFailure counts a failed write and returns err. After too many successive failures, it stops the node.
func (g *writeGuard) recordFailure(err error) error {
	g.mu.Lock()
	g.health.Failures++
	if errors.Is(err, errStalled) {
		g.health.Stalls++
	}
	if g.successiveFailures == 0 {
		g.firstFailure = time.Now()
	}
	g.successiveFailures++
	enough := g.successiveFailures >= g.cfg.Failures && time.Since(g.firstFailure) >= g.cfg.WriteDeadline
	g.mu.Unlock()
	if enough {
		g.stopAfterFailures(err)
	}
	return err
}

func (g *writeGuard) stopAfterFailures(last error) {
	g.stop(fmt.Errorf("%w in %q; last error: %w; free space on the disk or repair it, then start this node again", ErrDisk, g.dir, last))
}

// stop marks the node as stopped and calls fatal with the reason. Later calls do nothing.
func (g *writeGuard) stop(why error) {
	g.mu.Lock()
	first := !g.stopped
	g.stopped = true
	g.mu.Unlock()
	if first {
		close(g.stopSignal)
		g.fatal(why)
	}
}

// diskHealth returns the statistics of all writes.
func (g *writeGuard) diskHealth() clusterapi.DiskHealth {
	g.mu.Lock()
	defer g.mu.Unlock()
	health := g.health
	health.Fails = g.successiveFailures > 0
	return health
}
