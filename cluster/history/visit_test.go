package history_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// evenRuns returns the runs with even numbers from first to last.
func evenRuns(first, last int) (out []*state.Archived) {
	for n := first; n <= last; n += 2 {
		out = append(out, newRun(n))
	}
	return out
}

// numbersDescending returns the numbers of runs in reverse order.
func numbersDescending(runs []*state.Archived) (out []int) {
	for _, a := range slices.Backward(runs) {
		out = append(out, int(a.Run.FinishedAt))
	}
	return out
}

// A visitor can block while it waits for processor time. If the store were locked during that time, Add would block
// too, and this test would hang.
func TestSlowVisitorDoesNotBlockTheStore(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := open(t, history.Config{Dir: t.TempDir()})
		all := evenRuns(2, 400)
		s.Add(all)
		flush(t, s)
		var got []int
		err := s.VisitNewestFirst(func(a *state.Archived) bool {
			n := int(a.Run.FinishedAt)
			got = append(got, n)
			if n%50 != 0 {
				return true
			}
			done := make(chan error)
			go func() {
				s.Add([]*state.Archived{newRun(n + 1), newRun(1000 + n)}) // the first run is late, and splits a value that is being visited
				err := s.Flush()
				s.Expire(time.Now())
				done <- err
			}()
			if err := <-done; err != nil {
				t.Error(err)
			}
			return true
		})
		if want := numbersDescending(all); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
		if n := len(listRunNumbers(t, s)); n != len(all)+2*8 {
			t.Errorf("got %d runs at the end, want %d", n, len(all)+2*8)
		}
	})
}

func TestFileCanExpireWhileItIsVisited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxAge = 160 * time.Second // a file contains the runs of 10 s
		s := open(t, history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxAge: maxAge}})
		all := evenRuns(2, 800)
		for _, part := range [][]*state.Archived{all[:200], all[200:]} {
			s.Add(part)
			flush(t, s)
			time.Sleep(maxAge / 16)
		}
		var got []int
		err := s.VisitNewestFirst(func(a *state.Archived) bool {
			if got = append(got, int(a.Run.FinishedAt)); len(got) == 201 {
				s.Expire(time.Unix(0, testRunsEnd).Add(2 * maxAge))
			}
			return true
		})
		// One value of the database contains many runs. The visited one was read before its file was deleted, so the
		// rest of its runs are still visited.
		if err != nil || len(got) < 201 || len(got) == len(all) || !slices.Equal(got, numbersDescending(all)[:len(got)]) {
			t.Errorf("got %v, %v; want the runs from 800 to 402, and some of the older ones", got, err)
		}
		if files := s.Stats().Files; files != 0 {
			t.Errorf("got %d files, want none", files)
		}
	})
}
