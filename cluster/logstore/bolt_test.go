package logstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// contextWithHook is a context that calls onErr whenever its error is checked. A compaction checks it between its
// steps.
type contextWithHook struct {
	context.Context //nolint:containedctx // it is a context itself

	onErr func() error
}

func (s contextWithHook) Err() error { return s.onErr() }

func TestCompactionReturnsUnusedSpace(t *testing.T) {
	const size = 16 << 10
	stop := errors.New("the node stops")
	for _, c := range []struct {
		name   string
		during func(s checkedStore) error // called while entries are copied
		want   error
		first  uint64
		last   uint64
	}{
		{"on a quiet node", func(checkedStore) error { return nil }, nil, 41, 60},
		{"while entries are added", func(s checkedStore) error { return s.StoreLogs(entriesFrom(61, 5, size)) }, nil, 41, 65},
		{"while a term is written", func(s checkedStore) error { return s.SetUint64([]byte("CurrentTerm"), 9) }, nil, 41, 60},
		{"while the oldest entries are deleted", func(s checkedStore) error { return s.DeleteRange(1, 45) }, nil, 46, 60},
		{"while all entries are deleted", func(s checkedStore) error { return s.DeleteRange(1, 60) }, errTruncated, 0, 0},
		{"while the log is truncated", func(s checkedStore) error { return s.DeleteRange(43, 60) }, errTruncated, 41, 42},
		{"while entries that are copied later are truncated", func(s checkedStore) error { return s.DeleteRange(50, 60) }, nil, 41, 49},
		{"while the end of the log is replaced", func(s checkedStore) error {
			return errors.Join(s.DeleteRange(43, 60), s.StoreLogs(entriesFrom(43, 10, 7)))
		}, errTruncated, 41, 52},
		{"when the node stops", func(checkedStore) error { return stop }, stop, 41, 60},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "raft.db")
			options := &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, NoGrowSync: true}
			s, err := openChecked(path, options)
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(s.StoreLogs(entriesFrom(1, 60, size)), s.SetUint64([]byte("CurrentTerm"), 3), s.DeleteRange(1, 40)); err != nil {
				t.Fatal(err)
			}
			s.store.chunkBytes = 4 * size
			before, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			calls := 0
			_, _, err = s.compact(contextWithHook{t.Context(), func() error {
				if calls++; calls == 2 { // some entries are copied, and others are not
					return c.during(s)
				}
				return nil
			}}, size)
			if !errors.Is(err, c.want) || calls < 2 {
				t.Fatalf("got error %v after %d steps, want %v", err, calls, c.want)
			}
			want, err := readAll(s)
			info, err2 := os.Stat(path)
			if err := errors.Join(err, err2); err != nil {
				t.Fatal(err)
			}
			if shrunk := info.Size() < before.Size(); shrunk != (c.want == nil) {
				t.Errorf("the file had %d bytes, got %d", before.Size(), info.Size())
			}
			if err := errors.Join(s.StoreLog(&raft.Log{Index: 1000}), s.DeleteRange(1000, 1000), s.Close()); err != nil {
				t.Errorf("got error %v for writes after the compaction", err)
			}
			if left, err := os.ReadDir(filepath.Dir(path)); err != nil || len(left) != 1 {
				t.Errorf("got the files %v, %v; want only the log", left, err)
			}
			if s, err = openChecked(path, options); err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.Close() }()
			got, err := readAll(s)
			first, err2 := s.FirstIndex()
			last, err3 := s.LastIndex()
			if err := errors.Join(err, err2, err3); err != nil || first != c.first || last != c.last {
				t.Errorf("after a restart got entries %d to %d, %v; want %d to %d", first, last, err, c.first, c.last)
			}
			if len(got) != len(want) || got[0].Term != want[0].Term {
				t.Errorf("after a restart got %d entries and term %d, want %d and %d", len(got), got[0].Term, len(want), want[0].Term)
			}
		})
	}
}

func TestFileWithLittleUnusedSpaceIsNotCompacted(t *testing.T) {
	s, err := openChecked(filepath.Join(t.TempDir(), "raft.db"), &bbolt.Options{NoFreelistSync: true, NoGrowSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	if err := errors.Join(s.StoreLogs(entriesFrom(1, 40, 1<<14)), s.DeleteRange(1, 10)); err != nil {
		t.Fatal(err)
	}
	for _, slack := range []int64{1 << 10, 100 << 20} { // less than half of the file is unused; in the second case, also less than slack bytes
		if before, _, err := s.compact(t.Context(), slack); before != 0 || err != nil {
			t.Errorf("with a slack of %d bytes, a file of %d bytes was compacted, %v", slack, before, err)
		}
	}
}

// openFilledLog returns a log with the entries 1 to count, each of size bytes.
func openFilledLog(tb testing.TB, count, size int) checkedStore {
	tb.Helper()
	s, err := openChecked(filepath.Join(tb.TempDir(), "raft.db"), &bbolt.Options{NoFreelistSync: true, NoSync: true, FreelistType: bbolt.FreelistMapType})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = s.Close() })
	if err := s.StoreLogs(entriesFrom(1, count, size)); err != nil {
		tb.Fatal(err)
	}
	return s
}

func TestDeleteRangeDeletesExactlyItsEntries(t *testing.T) {
	const count = 600
	for _, size := range []int{10, 1000, 5000} { // many entries in a page, a few, and entries that are larger than a page
		s := openFilledLog(t, count, size)
		isDeleted := map[uint64]bool{}
		for _, r := range []indexRange{{200, 250}, {100, 400}, {0, 3}, {450, 450}, {590, 1000}} { // the second range contains a gap
			if err := s.DeleteRange(r.first, r.last); err != nil {
				t.Fatal(err)
			}
			for index := uint64(1); index <= count; index++ {
				isDeleted[index] = isDeleted[index] || (r.first <= index && index <= r.last)
				if err := s.GetLog(index, new(raft.Log)); errors.Is(err, raft.ErrLogNotFound) != isDeleted[index] {
					t.Fatalf("entries of %d bytes, after deleting %v: got error %v for entry %d, want it deleted: %t", size, r, err, index, isDeleted[index])
				}
			}
		}
	}
}

// BenchmarkDeleteRange deletes the oldest entries, as Raft does after a snapshot. No entry can be written meanwhile.
func BenchmarkDeleteRange(b *testing.B) {
	for _, count := range []int{300, 3000, 30_000} {
		b.Run(fmt.Sprintf("entries=%d", count), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				s := openFilledLog(b, count+1, 4000)
				b.StartTimer()
				if err := s.DeleteRange(1, uint64(count)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkWrite appends entries, and deletes the oldest ones as Raft does after snapshots. "log" writes one entry at a
// time through the journal, as a node does. "file" writes 1 MiB at a time, as the journal does in the background.
func BenchmarkWrite(b *testing.B) {
	const kept = 8192
	for _, target := range []string{"log", "file"} {
		for _, size := range []int{300, 4000, 100_000} {
			b.Run(fmt.Sprintf("%s/bytes=%d", target, size), func(b *testing.B) {
				s, err := openLog(filepath.Join(b.TempDir(), logFile), hclog.NewNullLogger())
				if err != nil {
					b.Fatal(err)
				}
				defer func() { _ = s.Close() }()
				store, batch := s.Logs, entriesFrom(1, 1, size)
				if target == "file" {
					store, batch = s.disk, entriesFrom(1, 1<<20/size, size)
				}
				var last, deleted uint64
				for b.Loop() {
					for _, l := range batch {
						last++
						l.Index = last
					}
					err := store.StoreLogs(batch)
					if err == nil && last > deleted+2*kept {
						err, deleted = store.DeleteRange(deleted+1, last-kept), last-kept
					}
					if err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric(float64(b.Elapsed())/float64(last), "ns/entry")
			})
		}
	}
}
