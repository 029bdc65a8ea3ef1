package history

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// runsEachSecond returns completed runs with the numbers from from to to-1. The n-th run ends after n seconds.
func runsEachSecond(from, to int) (runs []*state.Archived) {
	for n := from; n < to; n++ {
		at := time.Duration(n) * time.Second
		runs = append(runs, endedRun(n, at-1, at, state.Completed))
	}
	return runs
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func countRows(tb testing.TB, s *Store) (n int) {
	tb.Helper()
	must(tb, s.VisitRows(state.RunEnd{}, nil, func(*runindex.Row, func() (*state.Archived, error)) bool { n++; return true }))
	return n
}

// countEnds returns the number of ends in the summary of the runs with even numbers.
func countEnds(s *Store) (n int64, last state.RunEnd, err error) {
	sum, err := s.Summary(runindex.Query{Tenant: "tenant 0"})
	for _, c := range sum.Minutes {
		n += c.Completed + c.Failed + c.Cancelled
	}
	return n, sum.Last, err
}

func buildIndex(tb testing.TB, s *Store) {
	tb.Helper()
	for more := true; more; {
		var err error
		more, err = s.buildIndexStep()
		must(tb, err)
	}
}

func TestSummaryMatchesItsLastPositionDuringFlushes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := openStore(t, t.TempDir())
		defer func() { _ = s.Close() }()
		const runs = 600
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			for n := 1; n < runs; n += 20 {
				if err := addAndFlush(s, runsEachSecond(n, n+20)); err != nil {
					t.Error(err)
				}
			}
		})
		for seconds := int64(0); seconds < runs; {
			n, last, err := countEnds(s)
			if seconds = int64(last.At) / int64(time.Second); n != seconds/2 || err != nil {
				t.Fatalf("counted %d runs up to second %d, %v", n, seconds, err)
			}
			if rows := countRows(t, s); int64(rows) < seconds || rows%20 != 0 {
				t.Fatalf("got %d rows after a summary up to second %d", rows, seconds)
			}
		}
	})
}

func TestRestartKeepsTheIndexAndItsProgress(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		writeAsEarlierRelease(t, filepath.Join(dir, "0000000001.history"), runsEachSecond(1, 200))
		writeAsEarlierRelease(t, filepath.Join(dir, "0000000002.history"), runsEachSecond(150, 400)) // some records are in both files
		for starts, more := 0, true; more; starts++ {
			s := openStore(t, dir)
			s.disk.runsPerStep = 100
			for range 3 {
				var err error
				more, err = s.buildIndexStep()
				must(t, err)
			}
			ends, _, err := countEnds(s)
			if rows := countRows(t, s); rows != 399 || ends != 199 || err != nil || starts > 4 {
				t.Fatalf("start %d: got %d rows, %d ends, %v", starts, rows, ends, err)
			}
			must(t, s.Close())
		}
		s := openStore(t, dir)
		if !s.disk.isIndexed() {
			t.Error("the index is incomplete after a restart")
		}
		must(t, s.Close())
	})
}

func TestMarkDoesNotProlongTheLifeOfAFile(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dir := t.TempDir()
		s := openStore(t, dir)
		must(t, addAndFlush(s, runsEachSecond(1, 10)))
		_, err := s.disk.createFile("%010d", &s.disk.nextNumber)
		must(t, err)
		must(t, addAndFlush(s, []*state.Archived{endedRun(2, time.Second, 48*time.Hour, state.Failed)}))
		must(t, s.Close())
		monday := time.Now().Add(48 * time.Hour)
		must(t, os.Chtimes(filepath.Join(dir, "0000000001.history"), monday, monday))
		s, err = Open(Config{Dir: dir, Bounds: Bounds{MaxAge: 24 * time.Hour, MaxBytes: 1 << 30}})
		must(t, err)
		defer func() { _ = s.Close() }()
		if s.Expire(monday); countRows(t, s) != 1 {
			t.Errorf("got %d rows, want only the second end of one run", countRows(t, s))
		}
	})
}

// Files overlap in time, so the later record of a run can be deleted first.
func TestReplacedRecordIsNotReturnedAfterItsSuccessorIsDeleted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := openStore(t, t.TempDir())
		defer func() { _ = s.Close() }()
		must(t, addAndFlush(s, slices.Concat(runsEachSecond(1, 2), runsEachSecond(9, 10))))
		_, err := s.addCopies(copiesOf(endedRun(1, 0, 5*time.Second, state.Failed)))
		must(t, err)
		oldest := s.disk.oldestFiles()[0]
		if !oldest.isForCopies() {
			t.Fatal("the file with the copy is not the next to be deleted")
		}
		s.disk.deleteFile(oldest)
		if a, _, err := s.Get(string(newTestRun(1).Run.ID)); a != nil || err != nil {
			t.Errorf("got %+v, %v; want no record", a, err)
		}
	})
}

func TestDamagedIndexIsBuiltAgain(t *testing.T) {
	for _, bucket := range []string{rowsBucket, countsBucket, digestsBucket, stateBucket} {
		for _, firstUse := range []string{"read", "write"} {
			t.Run(bucket+" "+firstUse, func(t *testing.T) {
				testkit.AtOnce(t, func(t *testing.T) {
					s := openStore(t, t.TempDir())
					defer func() { _ = s.Close() }()
					must(t, addAndFlush(s, runsEachSecond(1, 200)))
					must(t, s.disk.list()[0].db.Update(func(tx *bbolt.Tx) error {
						b := tx.Bucket([]byte(bucket))
						var errs error
						for key, _ := b.Cursor().First(); key != nil; key, _ = b.Cursor().Seek(append(slices.Clone(key), 0)) {
							errs = cmp.Or(errs, b.Put(key, []byte("nonsense")))
						}
						return errs
					}))
					if firstUse == "read" {
						_, _, _ = countEnds(s)
						_, _ = s.digests(timeRange{0, 1 << 40}, spanBits)
						if rows := countRows(t, s); rows != 199 {
							t.Errorf("got %d rows with a damaged index, want 199", rows)
						}
					}
					must(t, addAndFlush(s, runsEachSecond(200, 201)))
					buildIndex(t, s)
					if ends, _, err := countEnds(s); countRows(t, s) != 200 || ends != 100 || err != nil || !s.disk.isIndexed() {
						t.Errorf("got %d rows, %d ends, %v", countRows(t, s), ends, err)
					}
				})
			})
		}
	}
}

// Other nodes and stored digests depend on the hash.
func TestHashOfAPositionNeverChanges(t *testing.T) {
	if got := hashPosition(state.RunEnd{At: 12345, Run: "run"}); got != 0x1649c513345f8058 {
		t.Errorf("got %#x", got)
	}
}

func TestPageKeepsAllValues(t *testing.T) {
	text := rapid.OneOf(rapid.StringMatching(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`), rapid.String())
	testkit.Check(t, func(rt *rapid.T) {
		number := func() int64 { return rapid.Int64().Draw(rt, "number") >> rapid.IntRange(0, 63).Draw(rt, "shift") }
		want := make([]entry, rapid.IntRange(1, 10).Draw(rt, "rows"))
		for i := range want {
			want[i] = entry{runindex.Row{
				End:    state.RunEnd{At: state.Instant(number()), Run: state.RunID(text.Draw(rt, "run"))},
				Tenant: state.TenantID(text.Draw(rt, "tenant")), Error: text.Draw(rt, "error"),
				Status: state.Status(number()), CreatedWall: number(), StartedWall: number(), FinishedWall: number(), FailedTask: int(number()),
				Tag: runindex.KeyTag{Hash: runindex.KeyHash(number()), LastLine: state.Seq(number())},
			}, number() > 0}
		}
		if got, err := decodePage(encodePage(want), nil); err != nil || !slices.Equal(got, want) {
			rt.Fatalf("got %v, %v; want %v", got, err, want)
		}
	})
}
