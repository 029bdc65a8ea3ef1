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

	"github.com/limpet-dev/limpet/cluster/pack"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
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

// Machine adapts the [fsm.Machine] to Raft. It decodes and applies entries and publishes the new state. Then it
// notifies the waiting callers and the sink.
type Machine struct {
	cfg         *Config
	effectQueue *effectQueue
	restored    chan struct{} // capacity 1: receives a value when a snapshot has replaced the state

	mu                 sync.Mutex // guards the fields below, which Raft changes and a new leader copies
	fsm                *fsm.Machine
	adoptedSpeculation *propose.Speculation // the result that this leader had computed in advance for the newest entry; if it is set, fsm is outdated
	stopReason         error                // the error because of which no more entries are applied; nil if there is none
	// newerSnapshotError is an error if a newer build has written the latest snapshot. Then no snapshot is restored any
	// more, because an older one would leave a gap before the log.
	newerSnapshotError error
	hasStarted         bool // Raft has started; before that, Open returns restore errors to its caller

	speculations speculations
	packer       pack.Packer

	newest  atomic.Pointer[Applied]
	logSize logSize

	waitMu        sync.Mutex
	nextPublished chan struct{} // closed when the next state is published; nil if no read waits for that
}

// NewMachine returns a machine with an empty state. It uses the fields Now, Contact, CheckSpeculation, Sink and Host of
// the configuration.
func NewMachine(cfg *Config) *Machine {
	f := &Machine{cfg: cfg, effectQueue: newEffectQueue(cfg.Sink), restored: make(chan struct{}, 1), fsm: fsm.NewMachine()}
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
	answers := make([]any, len(logs))
	var results []fsm.Result
	var effects []fsm.Effect
	var last uint64
	for i, l := range logs {
		if l.Type != raft.LogCommand || f.stopReason != nil {
			continue
		}
		began := time.Now()
		out, err := f.applyEntry(l.Data)
		f.cfg.ApplyTime.Observe(time.Since(began))
		if err != nil {
			f.stopReason = fmt.Errorf("entry %d of the log: %w", l.Index, err)
			f.cfg.Fatal(f.stopReason)
			continue
		}
		if f.cfg.Forgotten != nil && len(out.Forgotten) > 0 {
			f.cfg.Forgotten(out.Forgotten)
		}
		if f.cfg.News != nil && len(out.Waited)+len(out.News) > 0 {
			f.cfg.News(f.stamp(), out.Waited, out.News)
		}
		if results == nil { // usually there is only one entry
			results, effects = out.Results, out.Effects
		} else {
			results, effects = append(results, out.Results...), append(effects, out.Effects...)
		}
		last, answers[i] = l.Index, out.LastSeq()
		f.logSize.addEntry(pack.EntrySize(l.Data))
		if f.cfg.Applied != nil {
			f.reportApplied(l)
		}
	}
	if last == 0 {
		return answers
	}
	f.publishState(last)
	f.cfg.Answer(results)
	f.effectQueue.push(effects)
	if f.cfg.Changed != nil {
		f.cfg.Changed(effects)
	}
	return answers
}

// reportApplied passes an applied entry and the state after it to the host.
func (f *Machine) reportApplied(l *raft.Log) {
	if e, err := f.packer.Decode(l.Data); err == nil { // applied entries can always be decoded
		f.cfg.Applied(l.Index, l.Term, e, f.view())
	}
}

// publishState makes the newest state visible to readers. The caller must hold mu.
func (f *Machine) publishState(index uint64) {
	f.newest.Store(&Applied{view: f.deferredView(), index: index, stamp: f.stamp(), at: f.now()})
	f.waitMu.Lock()
	defer f.waitMu.Unlock()
	if f.nextPublished != nil {
		close(f.nextPublished)
		f.nextPublished = nil
	}
}

// newestApplied returns the newest published newestApplied.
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

// Snapshot implements raft.FSM. It is cheap, because it only takes an immutable view.
func (f *Machine) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stopReason != nil {
		return nil, fmt.Errorf("no snapshot of a stopped machine: %w", f.stopReason)
	}
	f.logSize.reset()
	return snapshot{f.mutableMachine().View(), f.cfg.Flush, &f.logSize}, nil
}

// errOlderSnapshot means that a snapshot is older than the current state.
const errOlderSnapshot = clusterapi.SentinelError("the snapshot is older than the state")

// Restore implements raft.FSM. If the snapshot includes commands of this node, their results are lost, so the host is
// told to send them again.
//
// Restore refuses a snapshot that is older than the state. Such a snapshot can arrive late from the network, and Raft
// checks only its term. All applied entries are committed, so every other snapshot is at least as new as the state.
func (f *Machine) Restore(rc io.ReadCloser) error {
	if err := f.recordNewerSnapshotError(nil); err != nil {
		return err
	}
	in := &countingStream{Reader: pack.ReadSnapshot(rc)}
	m, err := fsm.ReadSnapshot(in)
	if errors.Is(err, state.ErrNewer) {
		return f.recordNewerSnapshotError(err)
	}
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	if err := rc.Close(); err != nil {
		return fmt.Errorf("close snapshot: %w", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if m.Stamp().Instant < f.stamp().Instant {
		return errOlderSnapshot
	}
	f.fsm, f.adoptedSpeculation = m, nil
	f.logSize.reset()
	f.logSize.latestSnapshotSize.Store(in.bytes)
	f.publishState(0)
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
		if f.newerSnapshotError = fmt.Errorf("restore snapshot: %w", err); f.hasStarted {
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
}

// Persist implements raft.FSMSnapshot.
func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if s.flush != nil {
		s.flush()
	}
	packed := pack.Snapshot(sink)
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
func (snapshot) Release() {}
