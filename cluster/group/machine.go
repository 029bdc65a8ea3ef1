package group

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Applied is the state after the newest applied entry.
type Applied struct {
	view  func() state.View // returns the state, see Machine.deferredView
	index uint64            // Raft index of the newest entry; 0 if the state comes from a snapshot
	// stamp is the time that the leader wrote into the entry. at is when this node applied the entry, on the clock of
	// [Machine.now].
	stamp state.Stamp
	at    time.Time

	hashOnce sync.Once
	hash     uint64
}

// View returns an immutable view of the state. After an upgrade from an old release, the first call may need to convert
// the state.
func (a *Applied) View() state.View { return a.view() }

// Hash returns the hash of the state. It is computed only once. Nodes that have applied the same entries have the same
// hash.
func (a *Applied) Hash() uint64 {
	a.hashOnce.Do(func() { a.hash = a.View().Hash() })
	return a.hash
}

// Machine applies committed log entries to this node's state. It adapts [fsm.Machine] to Raft, and publishes the state
// as immutable views, so readers take no lock and never delay an entry.
//
// # Steps
//
// Raft calls ApplyBatch with committed entries, in the order of the log.
//
//  1. applyEntry decodes and executes each entry, or adopts its speculation. Finished runs that leave the state go to
//     the history.
//  2. The changes of stored values go to the queue of Config.Values. Then publishState makes the state after the last entry
//     visible, and wakes the reads that wait for it.
//  3. Host.Answer passes the results to this node's callers.
//  4. The effects go to the queue of the sink, and to Host.Changed.
//
// # Speculation
//
// The leader's proposer has executed each entry on its own copy of the state before it proposes the entry. The result
// is a speculation. The state machine is deterministic, so the leader needn't do the work a second time:
//
//	proposer: execute --> storeSpeculation --> Raft commits the entry --> applyEntry
//	                             |                                            ^
//	                             +---------------> speculations --------------+
//
// applyEntry adopts a speculation if Raft returns the same byte slice that the proposer created, and if the state has
// the instant from which the speculation started. All other entries are executed: those from the disk, from another
// leader, or from a leadership that has ended. Nobody sees a speculation before its entry is committed.
//
// An adopted speculation contains an immutable view, and sets the field fsm to nil. mutableMachine forks a new
// machine from the view only when one is needed. So code must read the state with view, stamp or mutableMachine. With
// Config.CheckSpeculation, which tests set, the leader executes every entry and compares the two results.
//
// # Invariants
//
//   - The state is published before callers and the sink are notified, so they find every reported change in it.
//     Finished runs are in the history before they disappear from the published state. A restored snapshot can
//     skip such runs, so Restore calls Host.Restoring before it publishes the state.
//   - The state never goes back in time, so Restore refuses an older snapshot.
//   - A restored snapshot can skip results. Restore calls Host.Restored, the host sends its commands again, and the
//     state answers repeated commands by their request ids.
//   - If an entry can't be decoded, or the comparison fails, the machine calls Host.Fatal. It applies no more entries
//     and takes no snapshots, because its state would differ from the state of other nodes.
//
// # Goroutines and locks
//
// Raft calls ApplyBatch, Snapshot and Restore one at a time. The locks are:
//
//	mu                the state, and the other fields in its block; a new leader also takes it to copy the state
//	speculations.mu   the speculations of entries in flight, to which the proposer adds
//	waitMu            nextPublished
//	effectQueue.mu    the effects that the sink hasn't taken yet
//
// mu comes first. The other three are taken with or without mu, but never with each other. The machine holds mu while
// it calls the host, so the host's functions must not block or take mu. Only the history and the values may wait, for a
// limited time, and Flush, which a snapshot calls without mu.
// The sink has its own goroutine, so a slow sink doesn't delay entries.
type Machine struct {
	cfg         *Config
	effectQueue *effectQueue
	restored    chan struct{} // capacity 1: receives a value when a snapshot has replaced the state

	mu  sync.Mutex
	fsm *fsm.Machine
	// adoptedSpeculation is the adopted result of the newest entry, or nil. If it is set, fsm is nil.
	adoptedSpeculation *propose.Speculation
	stopReason         error // the error because of which no more entries are applied; nil if there is none
	// newerSnapshotError is an error if a newer build has written the latest snapshot. Then no snapshot is restored any
	// more, because an older one would leave a gap before the log.
	newerSnapshotError error
	hasStarted         bool // Raft has started; before that, Open returns restore errors to its caller

	speculations speculations
	packer       compress.Packer

	newest  atomic.Pointer[Applied]
	logSize logSize

	waitMu        sync.Mutex
	nextPublished chan struct{} // closed when the next state is published; nil if no read waits for that
}

// NewMachine returns a machine with an empty state. It uses the fields Now, Contact, CheckSpeculation, Values, Sink and
// Host of the configuration.
func NewMachine(cfg *Config) *Machine {
	f := &Machine{
		cfg:         cfg,
		effectQueue: newEffectQueue(cfg.Sink),
		restored:    make(chan struct{}, 1),
		fsm:         fsm.NewMachine(),
	}
	f.newest.Store(&Applied{view: f.deferredView(), at: f.now()})
	return f
}

// now returns the time of a clock that stops while there is no leader.
func (f *Machine) now() time.Time { return f.cfg.Contact.LedTime(f.cfg.Now()) }

// View returns an immutable view of the newest state.
func (f *Machine) View() state.View { return f.newestApplied().View() }

// markStarted records that Raft has started. From then on, restore errors are passed to Fatal.
func (f *Machine) markStarted() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hasStarted = true
}

// Apply implements raft.FSM. Raft itself calls only ApplyBatch.
func (f *Machine) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. The response to an entry is [fsm.Outcome.LastSeq]. The leader compares it
// with the result that it computed before it proposed the entry.
func (f *Machine) ApplyBatch(logs []*raft.Log) []any {
	f.mu.Lock()
	defer f.mu.Unlock()
	responses := make([]any, len(logs))
	var results []fsm.Result
	var effects []fsm.Effect
	var writes []state.ValueWrite
	var lastIndex uint64
	for i, entry := range logs {
		if entry.Type != raft.LogCommand || f.stopReason != nil {
			continue
		}
		began := time.Now()
		outcome, err := f.applyEntry(entry.Data)
		f.cfg.ApplyTime.Observe(time.Since(began))
		if err != nil {
			f.stopReason = fmt.Errorf("entry %d of the log: %w", entry.Index, err)
			f.cfg.Fatal(f.stopReason)
			continue
		}
		if f.cfg.Forgotten != nil && len(outcome.Forgotten) > 0 {
			f.cfg.Forgotten(outcome.Forgotten)
		}
		if f.cfg.News != nil && len(outcome.Waited)+len(outcome.News) > 0 {
			f.cfg.News(f.stamp(), outcome.Waited, outcome.News)
		}
		if lastIndex == 0 {
			// Usually there is only one entry, whose slices need no copy.
			results, effects, writes = outcome.Results, outcome.Effects, outcome.ValueWrites
		} else {
			results = append(results, outcome.Results...)
			effects = append(effects, outcome.Effects...)
			writes = append(writes, outcome.ValueWrites...)
		}
		lastIndex = entry.Index
		responses[i] = outcome.LastSeq()
		f.logSize.addEntry(compress.EntrySize(entry.Data) + extraReplayBytes(outcome.ValueWrites))
		if f.cfg.Applied != nil {
			f.reportApplied(entry)
		}
	}
	if lastIndex == 0 {
		return responses
	}
	view := f.deferredView()
	f.cfg.Values.Write(view, writes)
	f.publishState(view, lastIndex)
	f.cfg.Answer(results)
	f.effectQueue.push(effects)
	if f.cfg.Changed != nil {
		f.cfg.Changed(effects)
	}
	return responses
}

// reportApplied passes an applied entry and the state after it to the host.
func (f *Machine) reportApplied(entry *raft.Log) {
	// Applied entries can always be decoded.
	if decoded, err := f.packer.Decode(entry.Data); err == nil {
		f.cfg.Applied(entry.Index, entry.Term, decoded, f.view())
	}
}

// publishState makes the newest state visible to readers. The caller must hold mu.
func (f *Machine) publishState(view func() state.View, index uint64) {
	f.newest.Store(&Applied{view: view, index: index, stamp: f.stamp(), at: f.now()})
	f.waitMu.Lock()
	defer f.waitMu.Unlock()
	if f.nextPublished != nil {
		close(f.nextPublished)
		f.nextPublished = nil
	}
}

// newestApplied returns the newest published state.
func (f *Machine) newestApplied() *Applied { return f.newest.Load() }

// clone returns a copy of the state machine, on which a leader executes entries before it proposes them.
func (f *Machine) clone() *fsm.Machine {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mutableMachine().Clone()
}

// awaitInstant blocks until this node has applied the entry with the cluster time until, or a later one. It returns an
// error if ctx ends first.
func (f *Machine) awaitInstant(ctx context.Context, until state.Instant) error {
	for {
		f.waitMu.Lock()
		if f.newestApplied().stamp.Instant >= until {
			f.waitMu.Unlock()
			return nil
		}
		if f.nextPublished == nil {
			f.nextPublished = make(chan struct{})
		}
		published := f.nextPublished
		f.waitMu.Unlock()
		select {
		case <-published:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Snapshot implements raft.FSM. It is cheap, because it only takes an immutable view, and queues a checkpoint of the values.
func (f *Machine) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stopReason != nil {
		return nil, fmt.Errorf("no snapshot of a stopped machine: %w", f.stopReason)
	}
	f.logSize.reset()
	s := snapshot{view: f.mutableMachine().View(), flush: f.cfg.Flush, logSize: &f.logSize}
	s.awaitValues, s.releaseValues = f.cfg.Values.Checkpoint(s.view.ValuesID())
	return s, nil
}

// errOlderSnapshot means that a snapshot is older than the current state.
const errOlderSnapshot = clusterapi.SentinelError("the snapshot is older than the state")

// Restore implements raft.FSM. If the snapshot includes commands of this node, their results are lost, so the host is
// told to send them again.
//
// Restore refuses a snapshot that is older than the state. Such a snapshot can arrive late from the network, and Raft
// checks only its term. All applied entries are committed, so every other snapshot is at least as new as the state.
func (f *Machine) Restore(source io.ReadCloser) error {
	if err := f.recordNewerSnapshotError(nil); err != nil {
		return err
	}
	in := &countingStream{Reader: compress.ReadSnapshot(source)}
	restored, err := fsm.ReadSnapshot(in)
	if errors.Is(err, state.ErrNewer) {
		return f.recordNewerSnapshotError(err)
	}
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	if err := source.Close(); err != nil {
		return fmt.Errorf("close snapshot: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if restored.Stamp().Instant < f.stamp().Instant {
		return errOlderSnapshot
	}
	if err := f.cfg.Values.Restore(restored.View()); err != nil {
		if !f.hasStarted || f.cfg.Values.Err() == nil {
			return fmt.Errorf("restore snapshot: %w", err)
		}
		// The node is stopping, and its next start uses this snapshot. After an operator's restore, Raft would panic at an error.
		f.stopReason = err
		return nil
	}
	if f.cfg.Restoring != nil {
		f.cfg.Restoring(restored.Stamp().Instant)
	}
	f.fsm, f.adoptedSpeculation = restored, nil
	f.logSize.reset()
	f.logSize.latestSnapshotSize.Store(in.bytes)
	f.publishState(f.deferredView(), 0)
	signal(f.restored)
	f.cfg.Restored()
	f.effectQueue.pushReset()
	return nil
}

// recordNewerSnapshotError records err, the error with which this build failed to read a snapshot of a newer build. If
// Raft has started, it also passes the error to Fatal. It returns the recorded error. If err is nil, it only returns
// the error that was recorded earlier, or nil.
func (f *Machine) recordNewerSnapshotError(err error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.newerSnapshotError == nil && err != nil {
		f.newerSnapshotError = fmt.Errorf("restore snapshot: %w", err)
		if f.hasStarted {
			f.cfg.Fatal(f.newerSnapshotError)
		}
	}
	return f.newerSnapshotError
}

// snapshot writes an immutable view of the state to the disk. The machine can apply more entries meanwhile.
type snapshot struct {
	view    state.View
	flush   func()
	logSize *logSize
	// These functions are the results of [valuestore.Store.Checkpoint].
	awaitValues   func(context.Context) error
	releaseValues func()
}

// Persist implements raft.FSMSnapshot.
func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if s.flush != nil {
		s.flush()
	}
	if err := s.awaitValues(context.Background()); err != nil { // returns at the latest when the disk counts as hanging
		_ = sink.Cancel()
		return fmt.Errorf("write snapshot: %w", err)
	}
	packed := compress.Snapshot(sink)
	out := &countingStream{Writer: packed}
	if err := errors.Join(s.view.WriteSnapshot(out), packed.Close()); err != nil {
		_ = sink.Cancel()
		return fmt.Errorf("write snapshot: %w", err)
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("close snapshot: %w", err)
	}
	s.logSize.latestSnapshotSize.Store(out.bytes)
	return nil
}

// Release implements raft.FSMSnapshot.
func (s snapshot) Release() { s.releaseValues() }
