package group

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A snapshot that was delayed in the network must not replace a newer state that reads have already shown.
func TestOlderSnapshotIsNotRestored(t *testing.T) {
	f := NewMachine(testConfig(t))
	apply := func(index uint64, cmd fsm.Command) {
		data, err := (&fsm.Entry{Stamp: state.Stamp{Instant: state.Instant(index)}, Commands: []fsm.Command{cmd}}).Encode()
		if err != nil {
			t.Fatal(err)
		}
		f.ApplyBatch([]*raft.Log{{Index: index, Data: data}})
	}
	take := func() *memorySink {
		s, err := f.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		sink := &memorySink{}
		if err := s.Persist(sink); err != nil {
			t.Fatal(err)
		}
		return sink
	}
	apply(1, clustertest.Bootstrap())
	older := take()
	apply(2, clustertest.RegisterWorker(1))
	same, hash := take(), f.View().Hash()
	if err := f.Restore(io.NopCloser(older)); !errors.Is(err, errOlderSnapshot) || f.View().Hash() != hash {
		t.Errorf("older snapshot: got %v, changed state: %v", err, f.View().Hash() != hash)
	}
	if err := f.Restore(io.NopCloser(same)); err != nil || f.View().Hash() != hash {
		t.Errorf("snapshot of the same state: got %v, changed state: %v", err, f.View().Hash() != hash)
	}
}

// Raft passes several entries at a time to a node that is behind. Notifications must come after the state is published,
// or a waiter would read the old state and sleep again.
func TestStateIsPublishedBeforeNotifications(t *testing.T) {
	f := NewMachine(testConfig(t))
	apply := func(from uint64, cmds ...fsm.Command) {
		var logs []*raft.Log
		for i, cmd := range cmds {
			index := from + uint64(i)
			data, err := (&fsm.Entry{Stamp: state.Stamp{Instant: state.Instant(index)}, Commands: []fsm.Command{cmd}}).Encode()
			if err != nil {
				t.Fatal(err)
			}
			logs = append(logs, &raft.Log{Index: index, Data: data})
		}
		f.ApplyBatch(logs)
	}
	apply(1, clustertest.Bootstrap())
	const last = 4
	told, answered := 0, 0
	find := func(what, id string) {
		if _, ok := f.View().Worker(state.WorkerID(id)); !ok || f.newestApplied().index != last {
			t.Errorf("got %s of worker %s while the published state was from entry %d", what, id, f.newestApplied().index)
		}
	}
	f.cfg.Changed = func(effects []fsm.Effect) {
		for _, e := range effects {
			told++
			find("a change", e.ID)
		}
	}
	f.cfg.Answer = func(results []fsm.Result) {
		for _, r := range results {
			answered++
			find("a result", r.IDs[0])
		}
	}
	apply(2, clustertest.RegisterWorker(2), clustertest.RegisterWorker(3), clustertest.RegisterWorker(4))
	if told != last-1 || answered != last-1 {
		t.Errorf("got %d changes and %d results, want %d of each", told, answered, last-1)
	}
}

// Raft would request a snapshot that can't be restored again and again. At a start, it would use an older snapshot
// instead, and leave a gap before the log. So a node that is too old for its cluster must stop.
func TestSnapshotOfNewerBuildStopsNode(t *testing.T) {
	newerSnapshot := fsm.NewMachine().View().Clone()
	newerSnapshot.SetLevel(state.NewestLevel + 1)
	snapshot := func(v state.View) io.ReadCloser {
		var b bytes.Buffer
		out := compress.Snapshot(&b)
		if err := errors.Join(v.WriteSnapshot(out), out.Close()); err != nil {
			t.Fatal(err)
		}
		return io.NopCloser(&b)
	}
	for _, runs := range []bool{false, true} {
		f := NewMachine(testConfig(t))
		var fatal error
		if f.cfg.Fatal = func(err error) { fatal = err }; runs {
			f.markStarted()
		}
		err := f.Restore(snapshot(newerSnapshot.View))
		if !errors.Is(err, state.ErrNewer) || runs != errors.Is(fatal, state.ErrNewer) {
			t.Errorf("started %v: got %v and fatal error %v", runs, err, fatal)
		}
		if again := f.Restore(snapshot(fsm.NewMachine().View())); !errors.Is(again, state.ErrNewer) {
			t.Errorf("restore an older snapshot instead: got %v, want ErrNewer", again)
		}
	}
}

func TestEntryOfNewerBuildStopsNode(t *testing.T) {
	f := NewMachine(testConfig(t))
	var told error
	f.cfg.Fatal = func(err error) { told = err }
	good, err := (&fsm.Entry{Stamp: state.Stamp{Instant: 5}, Commands: []fsm.Command{clustertest.RegisterWorker(0)}}).Encode()
	if err != nil {
		t.Fatal(err)
	}
	bad, err := (&fsm.Entry{Stamp: state.Stamp{Instant: 6}, Commands: []fsm.Command{&limpetv1.Command{}}}).Encode()
	if err != nil {
		t.Fatal(err)
	}
	var logs []*raft.Log
	for i, data := range [][]byte{good, bad, good} { // the machine must stop at the second entry
		logs = append(logs, &raft.Log{Index: uint64(i + 1), Type: raft.LogCommand, Data: data})
	}
	f.ApplyBatch(logs)
	if told == nil || f.newestApplied().index != 1 {
		t.Errorf("got applied index %d and fatal error %v, want 1 and an error", f.newestApplied().index, told)
	}
	if _, err := f.Snapshot(); err == nil {
		t.Error("got a snapshot from a stopped machine")
	}
}

// A read waits until its entry is applied, but no longer.
func TestReadWaitsForItsEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, ended := NewMachine(testConfig(t)), make(chan error, 3)
		for _, until := range []state.Instant{2, 2, 3} {
			go func() { ended <- f.awaitInstant(t.Context(), until) }()
		}
		for at, want := range []int{0, 2, 3} {
			f.ApplyBatch([]*raft.Log{{Index: uint64(at + 1), Type: raft.LogCommand, Data: encodeEntry(t, state.Instant(at+1), clustertest.RegisterWorker(at))}})
			if synctest.Wait(); len(ended) != want {
				t.Errorf("after the entry at %d: got %d finished reads, want %d", at+1, len(ended), want)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := f.awaitInstant(ctx, 4); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("missing entry: got %v, want context.DeadlineExceeded", err)
		}
	})
}

// Host.Applied must be called once for each entry, with the state after the entry.
func TestHostGetsEachAppliedEntry(t *testing.T) {
	f, heard := NewMachine(testConfig(t)), 0
	f.cfg.Applied = func(index, term uint64, e *fsm.Entry, after state.View) {
		_, there := after.Worker(clustertest.WorkerID(heard))
		if heard++; index != uint64(heard) || term != 7 || len(e.Commands) != 1 || there != (heard > 1) {
			t.Errorf("got entry %d of term %d with %d commands as number %d; the state has its worker: %v", index, term, len(e.Commands), heard, there)
		}
	}
	var logs []*raft.Log
	for i, cmd := range []fsm.Command{clustertest.Bootstrap(), clustertest.RegisterWorker(1), clustertest.RegisterWorker(2), clustertest.RegisterWorker(3)} {
		logs = append(logs, &raft.Log{Index: uint64(i + 1), Term: 7, Type: raft.LogCommand, Data: encodeEntry(t, state.Instant(i+1), cmd)})
	}
	f.ApplyBatch(logs[:2])
	f.ApplyBatch(logs[2:])
	if heard != len(logs) {
		t.Errorf("got %d entries, want 4", heard)
	}
}
