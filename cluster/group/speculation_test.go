package group

import (
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// immediateLog commits each entry immediately, and applies it to one machine.
type immediateLog struct {
	machine *Machine
	entries [][]byte
}

func newImmediateLog(t *testing.T) *immediateLog {
	t.Helper()
	l := &immediateLog{machine: NewMachine(testConfig(t))}
	l.Append(encodeEntry(t, 1, clustertest.Bootstrap()))
	return l
}

func (l *immediateLog) Append(data []byte) propose.Pending {
	l.entries = append(l.entries, data)
	seq, ok := l.machine.Apply(&raft.Log{Index: uint64(len(l.entries)), Type: raft.LogCommand, Data: data}).(state.Seq)
	return immediateEntry{uint64(len(l.entries)), seq, ok}
}

type immediateEntry struct {
	index uint64
	seq   state.Seq
	ok    bool
}

func (immediateEntry) Wait(context.Context) error   { return nil }
func (e immediateEntry) Index() uint64              { return e.index }
func (e immediateEntry) LastSeq() (state.Seq, bool) { return e.seq, e.ok }

// The state must be the same whether the leader adopts the results that it computed in advance, also applies the
// entries to check these results, or gets the entries from another leader.
func TestLeaderAdoptsSpeculations(t *testing.T) {
	for _, check := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l := newImmediateLog(t)
			l.machine.cfg.CheckSpeculation = check
			var results, effects int
			l.machine.cfg.Answer = func(r []fsm.Result) { results += len(r) }
			l.machine.cfg.Changed = func(e []fsm.Effect) { effects += len(e) }
			head := l.machine.clone()
			firstState := weak.Make(l.machine.mutableMachine())
			p := propose.New(propose.Config{
				Log: l, Head: head, Clock: propose.NewClock(head.Stamp().Instant, 0, time.Now, time.Now), MaxWaiting: 100,
				Applied: l.machine.View, Speculated: l.machine.storeSpeculation,
				Decide: func(d *fsm.Draft, _ state.Cursor) (done state.Cursor) {
					if have := int(d.View().Seq()); have%3 == 0 {
						d.Add(clustertest.RegisterWorker(100 + have))
					}
					return done
				},
			})
			ctx, cancel := context.WithCancel(t.Context())
			var duties sync.WaitGroup
			duties.Go(func() { _ = p.Run(ctx) })
			duties.Go(func() { _ = p.Collect(ctx) })
			for i := range 50 {
				p.Propose(clustertest.RegisterWorker(i))
				time.Sleep(10 * time.Millisecond)
			}
			cancel()
			duties.Wait()
			if f := &l.machine.speculations; len(f.queue) != 0 {
				t.Errorf("got %d speculations at the end, want 0", len(f.queue))
			}
			if runtime.GC(); !check && firstState.Value() != nil {
				t.Error("the leader keeps the state from before its entries in memory")
			}
			// This entry comes from another leader, so this node has not computed its result in advance.
			l.Append(encodeEntry(t, l.machine.newestApplied().stamp.Instant+1, clustertest.RegisterWorker(5000)))
			other, want := fsm.NewMachine(), 0
			for _, data := range l.entries {
				e, err := new(compress.Packer).Decode(data)
				if err != nil {
					t.Fatal(err)
				}
				want += len(other.Apply(e).Results)
			}
			if got := l.machine.View().Hash(); got != other.View().Hash() {
				t.Errorf("check %v: got hash %x on the leader, %x on a follower, want equal hashes", check, got, other.View().Hash())
			}
			if results != want-1 { // the first result came before the callback was set
				t.Errorf("check %v: got %d results, want %d", check, results, want-1)
			}
			if effects == 0 || len(l.entries) < 50 {
				t.Errorf("check %v: got %d effects of %d entries", check, effects, len(l.entries))
			}
		})
	}
}

// The leader may adopt the speculative result of an entry only if the result was computed from the current state.
func TestSpeculationFromAnotherStateIsNotAdopted(t *testing.T) {
	l := newImmediateLog(t)
	data := encodeEntry(t, 9, clustertest.RegisterWorker(1))
	l.machine.storeSpeculation(propose.Speculation{Data: data, From: 5, View: fsm.NewMachine().View()})
	l.Append(data)
	if _, ok := l.machine.View().Worker(clustertest.WorkerID(1)); !ok {
		t.Error("the speculation from another state replaced the entry")
	}
	// The machine recognizes the entry by the address of its bytes, so a copy counts as another entry.
	l.machine.storeSpeculation(propose.Speculation{Data: data, From: 9, View: fsm.NewMachine().View()})
	l.Append(slices.Clone(data))
	if _, ok := l.machine.View().Worker(clustertest.WorkerID(1)); !ok {
		t.Error("the speculation of another entry was adopted")
	}
}

// A leader computes the results of entries before they are committed. After it has restored a snapshot, it must not use
// these results any more.
func TestSnapshotReplacesSpeculation(t *testing.T) {
	l, other := newImmediateLog(t), newImmediateLog(t)
	data := encodeEntry(t, 2, clustertest.RegisterWorker(1))
	e, err := new(compress.Packer).Decode(data)
	if err != nil {
		t.Fatal(err)
	}
	head := l.machine.clone()
	out := head.Apply(e)
	l.machine.storeSpeculation(propose.Speculation{Data: data, From: 1, View: head.View(), Outcome: out})
	if l.Append(data); l.machine.adoptedSpeculation == nil {
		t.Fatal("the speculation was not adopted")
	}
	other.Append(encodeEntry(t, 3, clustertest.RegisterWorker(2)))
	s, err := other.machine.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	sink := &memorySink{}
	if err := errors.Join(s.Persist(sink), l.machine.Restore(io.NopCloser(sink))); err != nil {
		t.Fatal(err)
	}
	for _, next := range []state.Instant{0, 4} {
		if next != 0 {
			data := encodeEntry(t, next, clustertest.RegisterWorker(3))
			l.Append(data)
			other.Append(data)
		}
		if got, want := l.machine.View().Hash(), other.machine.View().Hash(); got != want {
			t.Errorf("after the snapshot and an entry at %d: got hash %x, want %x", next, got, want)
		}
	}
}

// If the leader adopted a wrong result and the other nodes applied the entry, their states would differ permanently.
func TestCheckSpeculationStopsNodeAtDifference(t *testing.T) {
	for _, check := range []bool{false, true} {
		l, stopped := newImmediateLog(t), error(nil)
		l.machine.cfg.CheckSpeculation, l.machine.cfg.Fatal = check, func(err error) { stopped = err }
		data := encodeEntry(t, 2, clustertest.RegisterWorker(1))
		l.machine.storeSpeculation(propose.Speculation{Data: data, From: 1, View: fsm.NewMachine().View()})
		if l.Append(data); errors.Is(stopped, errNotDeterministic) != check {
			t.Errorf("with checks %v: got fatal error %v", check, stopped)
		}
	}
}
