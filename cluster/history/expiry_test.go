package history_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// newRunEndingAt returns the n-th run to end, with the given time of its end.
func newRunEndingAt(n int, at time.Time) *state.Archived {
	a := newRun(n)
	a.Run.FinishedWall = at.UnixNano()
	return a
}

// The test adds a run each second, for four times the age limit. A file contains the runs of a sixteenth of the age
// limit. The store must always contain all runs within the age limit. Its oldest run may exceed the limit, but at most
// by about the time span of one file.
func TestFilesExpireWhenAllTheirRunsAreTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxAge, ofFile = 160, 10 // in seconds: the age limit, and the time span of the runs in one file
		s := open(t, history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxAge: maxAge * time.Second}})
		for n := 1; n <= 4*maxAge; n++ {
			s.Add([]*state.Archived{newRunEndingAt(n, time.Now())})
			flush(t, s)
			time.Sleep(time.Second)
			s.Expire(time.Now())
			if n%37 != 0 {
				continue
			}
			list := listRunNumbers(t, s)
			oldest := list[len(list)-1]
			if want := n - maxAge + 1; oldest > max(want, 1) || oldest < want-ofFile-1 {
				t.Fatalf("after %d s got the oldest run from second %d, want second %d or up to %d s earlier", n, oldest, max(want, 1), ofFile+1)
			}
			if len(list) != n-oldest+1 || !slices.IsSortedFunc(list, func(a, b int) int { return b - a }) {
				t.Fatalf("after %d s got %v, want all runs from %d to %d", n, list, n, oldest)
			}
			if oldest > 1 && get(t, s, string(newRun(oldest-1).Run.ID)) != nil {
				t.Fatalf("after %d s run %d is not listed, but can be read", n, oldest-1)
			}
			checkSameRun(t, get(t, s, string(taskID(oldest, 1))), newRunEndingAt(oldest, time.Unix(0, get(t, s, string(newRun(oldest).Run.ID)).Run.FinishedWall)))
		}
		if files := s.Stats().Files; files < maxAge/ofFile || files > maxAge/ofFile+2 {
			t.Errorf("got %d files, want about %d", files, maxAge/ofFile)
		}
	})
}

// No write follows the lower limit, because writes can fail on a full disk.
func TestOldestFilesYieldToAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limit atomic.Int64
		limit.Store(1 << 40)
		s := open(t, history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxAge: 160 * time.Second}, DiskLimit: limit.Load})
		for n := 1; n <= 8; n++ { // one file for each run
			s.Add([]*state.Archived{newRunEndingAt(n, time.Now())})
			flush(t, s)
			time.Sleep(11 * time.Second)
		}
		limit.Store(s.Stats().Bytes / 2)
		time.Sleep(time.Second)
		synctest.Wait()
		if got := listRunNumbers(t, s); !slices.Equal(got, []int{8, 7, 6, 5}) {
			t.Errorf("got the runs %v", got)
		}
	})
}

// The test makes random changes to a store with small files: runs end, end again after a restore, and arrive again from
// the log; the store is flushed, closed and reopened. The store must always list the same runs as a slice in memory.
func TestSeveralFilesAreListedLikeOne(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				rng, dir := rand.New(rand.NewPCG(seed, 1)), t.TempDir()
				open := func() *history.Store {
					return open(t, history.Config{Dir: dir, Bounds: history.Bounds{MaxBytes: 16 << 20}})
				}
				s, files := open(), 0
				var all []*state.Archived // in the order in which they ended
				add := func(list ...*state.Archived) { s.Add(list) }
				for step, n := 0, 0; step < 60; step++ {
					switch what := rng.IntN(8); {
					case what < 3:
						for range 1 + rng.IntN(3) {
							n++
							a := withRandomInput(newRun(n), 150<<10)
							all = append(all, a)
							add(a)
						}
					case what == 3 && len(all) > 0: // the run was still running in a restored backup
						n++
						at := rng.IntN(len(all))
						again := *all[at]
						r := *again.Run
						r.FinishedAt, again.Run = state.Instant(n), &r
						all = append(slices.Delete(all, at, at+1), &again)
						add(&again)
					case what == 4: // the log is replayed after a start
						add(all[len(all)-min(len(all), 5):]...)
					case what == 5:
						if err := s.Close(); err != nil {
							t.Fatal(err)
						}
						s = open()
					default:
						flush(t, s)
					}
					files = max(files, s.Stats().Files)
					checkListPage(t, s, all, rng)
				}
				if files < 2 {
					t.Errorf("got %d files, want several", files)
				}
			})
		})
	}
}

// checkListPage reads some successive runs from the store, like one page of a list. The result must equal the same part
// of all, newest first.
func checkListPage(t *testing.T, s *history.Store, all []*state.Archived, rng *rand.Rand) {
	t.Helper()
	var want []string
	for _, a := range slices.Backward(all) {
		want = append(want, string(a.Run.ID))
	}
	skip, limit := rng.IntN(len(want)+1), 1+rng.IntN(5)
	want = want[skip:min(len(want), skip+limit)]
	var got []string
	seen := 0
	if err := s.VisitNewestFirst(func(a *state.Archived) bool {
		if seen++; seen > skip {
			got = append(got, string(a.Run.ID))
		}
		return len(got) < limit
	}); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%d runs after the first %d: got\n%v, want\n%v", limit, skip, got, want)
	}
	for _, a := range all[max(0, len(all)-3):] {
		checkSameRun(t, get(t, s, string(a.Run.ID)), a)
	}
}

func TestIdleStoreDeletesItsLastRuns(t *testing.T) {
	for _, dir := range []string{t.TempDir(), ""} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, history.Config{Dir: dir, Bounds: history.Bounds{MaxAge: time.Minute}})
			first := newRunEndingAt(1, time.Now())
			s.Add([]*state.Archived{first})
			time.Sleep(time.Minute)
			checkSameRun(t, get(t, s, string(first.Run.ID)), first)
			time.Sleep(2 * time.Second)
			if files, _ := os.ReadDir(dir); len(files) > 0 || s.Has(string(first.Run.ID)) {
				t.Errorf("directory %q: the run is too old, but the store has it, or the files %v", dir, files)
			}
			s.AddUnexpired([]*state.Archived{first, newRunEndingAt(2, time.Now())}) // as after a restart
			flush(t, s)
			if got := listRunNumbers(t, s); !slices.Equal(got, []int{2}) {
				t.Errorf("directory %q: got the runs %v, want only the new one", dir, got)
			}
		})
	}
}
