package history

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// newTestRun returns the n-th run to end. Runs 0 and 1 end at the same time, runs 2 and 3 too, and so on.
func newTestRun(n int) *state.Archived {
	id := fmt.Sprintf("00000000-0000-7000-8000-%012d", n)
	return &state.Archived{
		Run: &state.Run{
			ID: state.RunID(id), Status: state.Completed, FinishedAt: state.Instant(n / 2), FinishedWall: int64(n),
			Tasks: []state.TaskRunID{state.TaskRunID(id), secondTaskID(n)},
		},
		Tasks: []*state.TaskRun{{ID: state.TaskRunID(id), Run: state.RunID(id), Output: []byte("an output that many runs have")}, {ID: secondTaskID(n), Run: state.RunID(id)}},
	}
}

// secondTaskID returns the id of the run's second task run.
func secondTaskID(n int) state.TaskRunID {
	return state.TaskRunID(fmt.Sprintf("00000000-0000-7000-9000-%012d", n))
}

func runsFrom(from, to int) (out []*state.Archived) {
	for n := from; n < to; n++ {
		out = append(out, newTestRun(n))
	}
	return out
}

// openStore opens a store that writes to a single file in dir.
func openStore(tb interface{ Fatal(...any) }, dir string) *Store {
	s, err := Open(Config{Dir: dir, Bounds: Bounds{MaxAge: math.MaxInt64, MaxBytes: 1 << 40}})
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

// addAndFlush writes runs to a store.
func addAndFlush(s *Store, runs []*state.Archived) error {
	s.Add(runs)
	return s.Flush()
}

// storedRunNumbers returns the numbers of the stored runs that ended before end, latest first.
func storedRunNumbers(t *testing.T, s *Store, end state.RunEnd) (out []int) {
	t.Helper()
	if err := s.VisitRows(end, nil, func(row *runindex.Row, _ func() (*state.Archived, error)) bool {
		out = append(out, int(row.FinishedWall))
		return true
	}); err != nil {
		t.Fatal(err)
	}
	return out
}

// Several runs are stored as one value of the database, and each must be found by its id. Files of earlier releases,
// with one run per value, must remain readable.
func TestRunsAreStoredInSharedValues(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		f, err := openFile(filepath.Join(dir, "0000000001.history"), 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.db.Update(func(tx *bbolt.Tx) error {
			for _, a := range runsFrom(1, 6) {
				key := keyOf(state.EndOf(a.Run))
				if err := tx.Bucket([]byte(idsBucket)).Put(encodeID(string(a.Run.ID)), key); err != nil {
					return err
				}
				record := a.Encode(make([]byte, checksumSize))
				binary.BigEndian.PutUint32(record, crc32.ChecksumIEEE(record[checksumSize:]))
				if err := tx.Bucket([]byte(runsBucket)).Put(key, record); err != nil {
					return err
				}
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if err := f.close(); err != nil {
			t.Fatal(err)
		}
		s := openStore(t, dir)
		defer func() { _ = s.Close() }()
		f = s.disk.list()[0]
		const end = 2000
		for _, batch := range [][]*state.Archived{runsFrom(6, 7), runsFrom(7, 1500), runsFrom(1500, end)} {
			if err := addAndFlush(s, batch); err != nil {
				t.Fatal(err)
			}
		}
		for n := 1; n < end; n++ {
			id := string(newTestRun(n).Run.ID)
			if a, err := f.get(id); err != nil || a == nil || string(a.Run.ID) != id {
				t.Fatalf("get(%q) returned %+v, %v", id, a, err)
			}
		}
		if a, err := f.get("00000000-0000-7000-8000-999999999999"); a != nil || err != nil {
			t.Errorf("got %+v, %v for an unknown run", a, err)
		}
		for _, upTo := range []int{0, 1, 3, 6, 7, 8, 700, 1500, 1501, end - 1, end, end + 5} {
			var want []int
			for n := min(upTo, end) - 1; n > 0; n-- {
				want = append(want, n)
			}
			if got := storedRunNumbers(t, s, state.EndOf(newTestRun(upTo).Run)); !slices.Equal(got, want) {
				t.Errorf("before run %d got %d runs from %v, want %d", upTo, len(got), got[:min(3, len(got))], len(want))
			}
		}
		values := 0
		if err := f.db.View(func(tx *bbolt.Tx) error {
			return tx.Bucket([]byte(runsBucket)).ForEach(func(_, _ []byte) error { values++; return nil })
		}); err != nil {
			t.Fatal(err)
		}
		if values < 8 || values > 100 {
			t.Errorf("%d runs: got %d values, want 8 to 100", end, values)
		}
		if f.content().last != state.EndOf(newTestRun(end-1).Run) {
			t.Errorf("got newest run %+v", f.content().last)
		}
	})
}

// Runs may arrive in any order, and more than once. They must be listed once, in the order in which they ended.
func TestLateRunsAreListedInOrder(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "history")
	testkit.Check(t, func(rt *rapid.T) {
		s := openStore(rt, dir)
		defer func() { _, _ = s.Close(), os.RemoveAll(dir) }()
		have, sizes := map[int]bool{}, map[int]int{}
		for range rapid.IntRange(1, 8).Draw(rt, "batches") {
			var batch []*state.Archived
			at := rapid.IntRange(1, 300).Draw(rt, "from")
			for range rapid.IntRange(1, 150).Draw(rt, "runs") {
				a := newTestRun(at)
				a.Run.Input = make([]byte, rapid.SampledFrom([]int{0, 0, 0, 0, blockBytes}).Draw(rt, "input"))
				batch = append(batch, a)
				if !have[at] {
					have[at], sizes[at] = true, len(a.Run.Input)
				}
				at += rapid.SampledFrom([]int{1, 1, 1, 1, 2, 40, -30}).Draw(rt, "step")
				at = max(at, 1)
			}
			if err := addAndFlush(s, batch); err != nil {
				rt.Fatal(err)
			}
		}
		f := s.disk.list()[0]
		all := slices.Sorted(maps.Keys(have))
		slices.Reverse(all)
		for _, upTo := range append([]int{1 << 30}, rapid.SliceOfN(rapid.SampledFrom(all), 1, 5).Draw(rt, "up to")...) {
			want := slices.DeleteFunc(slices.Clone(all), func(n int) bool { return n >= upTo })
			if got := storedRunNumbers(t, s, state.EndOf(newTestRun(upTo).Run)); !slices.Equal(got, want) {
				rt.Fatalf("before run %d got %v, want %v", upTo, got, want)
			}
		}
		for _, n := range all {
			id := string(newTestRun(n).Run.ID)
			for _, id := range []string{id, string(secondTaskID(n))} {
				if a, err := f.get(id); err != nil || a == nil || int(a.Run.FinishedWall) != n || len(a.Run.Input) != sizes[n] {
					rt.Fatalf("get of run %d by %q returned %v, %v", n, id, a, err)
				}
			}
			if ok, err := f.has(id); !ok || err != nil {
				rt.Fatalf("has(%d) returned %v, %v", n, ok, err)
			}
		}
		if f.content().last != state.EndOf(newTestRun(all[0]).Run) {
			rt.Fatalf("got newest run %+v, want %d", f.content().last, all[0])
		}
	})
}

// If a value of the database is damaged, its runs are lost. After the runs were added again, they can be read.
func TestRunsOfADamagedValueCanBeAddedAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := openStore(t, t.TempDir())
		defer func() { _ = s.Close() }()
		if err := addAndFlush(s, runsFrom(1, 20)); err != nil {
			t.Fatal(err)
		}
		f := s.disk.list()[0]
		key := keyOf(state.EndOf(newTestRun(19).Run))
		if err := f.db.Update(func(tx *bbolt.Tx) error {
			value := slices.Clone(tx.Bucket([]byte(runsBucket)).Get(key))
			value[len(value)/2]++
			return tx.Bucket([]byte(runsBucket)).Put(key, value)
		}); err != nil {
			t.Fatal(err)
		}
		if ok, _ := f.has(string(newTestRun(7).Run.ID)); ok {
			t.Error("has returned true for a run with a damaged value")
		}
		if err := addAndFlush(s, []*state.Archived{newTestRun(7), newTestRun(19)}); err != nil {
			t.Fatal(err)
		}
		for n := 1; n < 20; n++ {
			a, err := f.get(string(newTestRun(n).Run.ID))
			ok, _ := f.has(string(newTestRun(n).Run.ID))
			if again := n == 7 || n == 19; again != (a != nil) || again != ok || err != nil {
				t.Errorf("run %d: got %v, %v; has returned %v", n, a, err, ok)
			}
		}
	})
}

func TestLargeRunGetsItsOwnBlock(t *testing.T) {
	var b block
	b.add(newRecord{run: newTestRun(1)})
	if !b.canAdd(newTestRun(2), maxPosition()) || b.canAdd(newTestRun(1), maxPosition()) || b.canAdd(newTestRun(3), state.EndOf(newTestRun(3).Run)) {
		t.Error("fits returned a wrong result")
	}
	large := newTestRun(2)
	large.Run.Input = make([]byte, blockBytes)
	if b.canAdd(large, maxPosition()) {
		t.Error("a large run fits beside a small one")
	}
}

func TestDamagedValueReturnsAnError(t *testing.T) {
	var b block
	for _, a := range runsFrom(1, 20) {
		b.add(newRecord{run: a})
	}
	value := b.compress()
	read := func(v []byte) (n int, err error) {
		list, err := decodeRuns(v)
		return len(list), err
	}
	if n, err := read(value); n != 19 || err != nil {
		t.Fatalf("got %d runs, %v; want 19", n, err)
	}
	for i := range value {
		bad := slices.Clone(value)
		bad[i]++
		if _, err := read(bad); err == nil {
			t.Fatalf("got no error with a wrong byte %d", i)
		}
		if _, err := read(value[:i]); err == nil {
			t.Fatalf("got no error for the first %d bytes", i)
		}
	}
}
