package history

import (
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The store must list runs in the order in which they ended, even while some of them are being written, and after a
// write has failed.
func TestRunsStayInOrderWhileWritesFail(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "history")
		s, err := Open(Config{Dir: dir, Bounds: Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
		if err != nil {
			t.Fatal(err)
		}
		f, err := s.disk.currentFile()
		must(t, err)
		must(t, f.close()) // all writes fail then, as on a full disk
		n := 0
		add := func() {
			n++
			s.Add([]*state.Archived{{Run: &state.Run{ID: state.RunID(fmt.Sprint("run ", n)), FinishedAt: state.Instant(n), FinishedWall: int64(n)}}})
		}
		checkOrder := func(when string, most int) {
			var got []int
			if err := s.VisitNewestFirst(func(a *state.Archived) bool {
				got = append(got, int(a.Run.FinishedAt))
				return len(got) < most
			}); err != nil {
				t.Fatal(err)
			}
			slices.Reverse(got)
			if len(got) != n || !slices.IsSorted(got) {
				t.Errorf("%s: got %[3]v for %[2]d runs, oldest first", when, n, got)
			}
		}
		for range 3 {
			add()
			s.disk.mu.Lock() // blocks the write
			failed := make(chan error, 1)
			go func() { failed <- s.Flush() }()
			waitForWrite(s)
			add()
			checkOrder("during a write", n)
			s.disk.mu.Unlock()
			if err := <-failed; err == nil {
				t.Fatal("the flush succeeded with a closed file")
			}
			checkOrder("after a write that failed", n+1)
		}
		s.disk.removeFromList(f)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

func TestRunThatArrivesDuringAWriteKeepsWaiting(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, err := Open(Config{Dir: t.TempDir(), Bounds: Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
		must(t, err)
		defer func() { must(t, s.Close()) }()
		first := &state.Archived{Run: &state.Run{ID: "first", FinishedAt: 1}}
		second := &state.Archived{Run: &state.Run{ID: "second", FinishedAt: 2}, Tasks: []*state.TaskRun{{ID: "task"}}}
		s.Add([]*state.Archived{first})
		s.disk.mu.Lock() // blocks the write
		written := make(chan error, 1)
		go func() { written <- s.Flush() }()
		waitForWrite(s)
		s.Add([]*state.Archived{second})
		s.disk.mu.Unlock()
		must(t, <-written)

		for _, id := range []string{"first", "second", "task"} {
			if !s.Has(id) {
				t.Errorf("%q is missing", id)
			}
		}
		if len(s.runsByID) != 2 || s.unwrittenBytes != second.Size() {
			t.Errorf("got %d ids and %d bytes in memory, want 2 and %d", len(s.runsByID), s.unwrittenBytes, second.Size())
		}
	})
}

// waitForWrite returns when a flush has taken the waiting runs.
func waitForWrite(s *Store) {
	for writing := 0; writing == 0; runtime.Gosched() {
		s.mu.Lock()
		writing = len(s.runsBeingWritten)
		s.mu.Unlock()
	}
}
