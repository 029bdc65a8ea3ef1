package history_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// clusterNow is the cluster time of all states in these tests.
const clusterNow = state.Instant(10 * day)

// Conditions of a fakePeer.
const (
	running = iota
	down
	busy
	oldRelease
	behind
)

// fakePeer is another node.
type fakePeer struct {
	store     *history.Store
	condition atomic.Int32
}

// fakeCluster implements history.Host and history.Nodes.
type fakeCluster struct {
	peers             []*fakePeer
	requests, records atomic.Int64
}

func newFakeCluster(stores ...*history.Store) *fakeCluster {
	c := &fakeCluster{}
	for _, s := range stores {
		c.peers = append(c.peers, &fakePeer{store: s})
	}
	return c
}

func (c *fakeCluster) Others() (others []history.Node) {
	for i := range c.peers {
		others = append(others, history.Node{Name: string(rune('a' + i))})
	}
	return others
}

func (*fakeCluster) IsMember() bool { return true }

func (*fakeCluster) AwaitState(context.Context, state.Instant) (history.Horizon, error) {
	return history.Horizon{Now: clusterNow, OldestEnd: clusterNow}, nil
}

func (*fakeCluster) WithPermit(_ context.Context, work func()) error {
	work()
	return nil
}

func (c *fakeCluster) AskCopy(_ context.Context, n history.Node, r *limpetv1.HistoryCopyRequest) (*limpetv1.HistoryCopyAnswer, error) {
	c.requests.Add(1)
	p := c.peers[n.Name[0]-'a']
	switch p.condition.Load() {
	case down:
		return nil, errors.New("no connection")
	case busy, behind:
		return &limpetv1.HistoryCopyAnswer{Error: "try again"}, nil
	case oldRelease:
		return nil, nil
	}
	answer := p.store.AnswerCopy(r)
	c.records.Add(int64(len(answer.GetRecords())))
	return answer, nil
}

func (c *fakeCluster) AskHistory(_ context.Context, n history.Node, r *limpetv1.HistoryRequest) (*limpetv1.HistoryAnswer, error) {
	c.requests.Add(1)
	p := c.peers[n.Name[0]-'a']
	switch p.condition.Load() {
	case down:
		return nil, errors.New("no connection")
	case busy:
		return &limpetv1.HistoryAnswer{Error: "try again"}, nil
	}
	answer := p.store.Answer(r, n.Name, 1<<20)
	answer.IsBehind = p.condition.Load() == behind
	return answer, nil
}

// startCopier notes a gap, as the start of a node does, and runs a copier until stop is called or the test ends.
func (c *fakeCluster) startCopier(t *testing.T, s *history.Store) (stop func()) {
	t.Helper()
	s.NoteGap(0)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { history.NewCopier(s, c).Run(ctx) })
	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// runOfAge returns a record of the n-th run, which has ended some time before clusterNow.
func runOfAge(n int, age time.Duration) *state.Archived {
	a := newRun(n)
	a.Run.FinishedAt, a.Run.FinishedWall = clusterNow.Add(-age), time.Now().Add(-age).UnixNano()
	return a
}

// runsEvery returns n runs that have ended at regular intervals, the last of them one interval before clusterNow.
func runsEvery(interval time.Duration, n int) (runs []*state.Archived) {
	for i := range n {
		runs = append(runs, runOfAge(i, time.Duration(n-i)*interval))
	}
	return runs
}

// storeWith returns a store with some runs. It is in memory if dir is empty.
func storeWith(t *testing.T, dir string, runs ...*state.Archived) *history.Store {
	t.Helper()
	s := open(t, history.Config{Dir: dir})
	s.Add(runs)
	flush(t, s)
	return s
}

func checkRuns(t *testing.T, s *history.Store, want []*state.Archived) {
	t.Helper()
	if got := listRunNumbers(t, s); !slices.Equal(got, numbersDescending(want)) {
		t.Fatalf("got %d runs, want %d", len(got), len(want))
	}
}

// No node has all runs. The runs are so dense that the copier must divide the ranges.
func TestCopierFetchesOnlyTheMissingRuns(t *testing.T) {
	for name, dir := range map[string]func(*testing.T) string{"files": (*testing.T).TempDir, "memory": func(*testing.T) string { return "" }} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Second, func(t *testing.T) {
				all := runsEvery(5*time.Millisecond, 5000)
				var said bytes.Buffer
				s := open(t, history.Config{Dir: dir(t), Logger: hclog.New(&hclog.LoggerOptions{Output: &said})})
				s.Add(slices.Concat(all[2500:3000], all[3001:4900]))
				a, b := storeWith(t, dir(t), all[100:]...), storeWith(t, "", all[:2000]...)
				c := newFakeCluster(a, b)
				stop := c.startCopier(t, s)
				pass(time.Second)
				stop()
				checkRuns(t, s, all)
				checkSameRun(t, get(t, s, string(taskID(3000, 1))), all[3000])
				if sent, copied := c.records.Load(), s.Stats().Copied; sent != 2601 || copied != 2601 || !s.IsComplete() {
					t.Errorf("%d records were sent and %d stored, want 2601; complete: %t", sent, copied, s.IsComplete())
				}
				if !strings.Contains(said.String(), "runs=2601") {
					t.Errorf("the log lacks the number of runs:\n%s", said.String())
				}
			})
		})
	}
}

func TestEqualHistoriesNeedOneRequestForEachNode(t *testing.T) {
	testkit.Within(t, time.Hour, func(t *testing.T) {
		all := runsEvery(time.Minute, 300)
		s, c := storeWith(t, t.TempDir(), all...), newFakeCluster(storeWith(t, "", all...), storeWith(t, "", all...))
		c.startCopier(t, s)
		for round, wait := range []time.Duration{0, 30 * time.Minute} {
			if pass(wait); c.requests.Load() != int64(2*round+2) || !s.IsComplete() {
				t.Errorf("round %d: got %d requests; complete: %t", round, c.requests.Load(), s.IsComplete())
			}
		}
	})
}

func TestWhenTheHistoryIsComplete(t *testing.T) {
	for name, c := range map[string]struct {
		conditions     []int32
		isFirstWhole   bool // whether the first of the other nodes is complete itself
		atOnce, inTime bool // whether the history must be complete at once, and after a minute
	}{
		"one node":                       {nil, false, true, true},
		"all have answered":              {[]int32{running, running}, false, true, true},
		"a majority, the other is down":  {[]int32{running, down}, false, true, true},
		"a majority, the other is old":   {[]int32{oldRelease, running}, false, true, true},
		"a majority, the other is busy":  {[]int32{running, busy}, false, false, false},
		"a complete node, one is busy":   {[]int32{running, busy}, true, true, true},
		"a complete node in a minority":  {[]int32{running, down, down, down}, true, true, true},
		"a minority":                     {[]int32{running, down, down, down}, false, false, false},
		"half of the nodes":              {[]int32{running, down, down}, false, false, false},
		"all others are down or too old": {[]int32{down, oldRelease}, false, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 3*time.Minute, func(t *testing.T) {
				all := runsEvery(time.Second, len(c.conditions))
				s, cluster := storeWith(t, ""), newFakeCluster()
				for i, condition := range c.conditions {
					p := &fakePeer{store: storeWith(t, "", all[i])}
					p.condition.Store(condition)
					if i > 0 || !c.isFirstWhole {
						p.store.NoteGap(0)
					}
					cluster.peers = append(cluster.peers, p)
				}
				cluster.startCopier(t, s)
				if pass(100 * time.Millisecond); s.IsComplete() != c.atOnce {
					t.Errorf("at once: complete is %t", s.IsComplete())
				}
				if pass(time.Minute); s.IsComplete() != c.inTime {
					t.Errorf("after a minute: complete is %t", s.IsComplete())
				}
				for _, p := range cluster.peers {
					p.condition.Store(running)
				}
				if pass(61 * time.Second); !s.IsComplete() {
					t.Error("the history is incomplete although all nodes answer")
				}
				checkRuns(t, s, all)
			})
		})
	}
}

// Two nodes have missed the second end of a run, and have compared their histories while the third node was down.
func TestLatestRecordIsFoundAsSoonAsItsNodeReturns(t *testing.T) {
	testkit.Within(t, 3*time.Minute, func(t *testing.T) {
		first, second := runOfAge(1, 3*day), runOfAge(1, day)
		s, other := storeWith(t, "", first), storeWith(t, "", first)
		other.NoteGap(0)
		c := newFakeCluster(other, storeWith(t, "", first, second))
		c.peers[1].condition.Store(down)
		c.startCopier(t, s)
		pass(170 * time.Second)
		c.peers[1].condition.Store(running)
		a, err := history.NewSearch(s, c).FindLatest(t.Context(), "t", string(first.Run.ID), clusterNow)
		if err != nil || !s.IsComplete() || a.Run.FinishedAt != second.Run.FinishedAt {
			t.Errorf("got %+v, %v; want the second record", a, err)
		}
	})
}

// A retry looks up thousands of records, so it must not send a request for each of them.
func TestNodeWithACompleteHistoryFindsTheLatestRecordAlone(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		first, second := runOfAge(1, 3*day), runOfAge(1, day)
		s := storeWith(t, "", first)
		c := newFakeCluster(storeWith(t, "", first, second), storeWith(t, "", first, second))
		stop := c.startCopier(t, s)
		pass(30 * time.Second)
		stop()
		c.requests.Store(0)
		a, err := history.NewSearch(s, c).FindLatest(t.Context(), "t", string(first.Run.ID), clusterNow)
		if err != nil || a == nil || a.Run.FinishedAt != second.Run.FinishedAt {
			t.Errorf("got %+v, %v; want the second record", a, err)
		}
		if n := c.requests.Load(); n != 0 {
			t.Errorf("the node sent %d requests, want none", n)
		}
	})
}

func TestRunsOfADamagedBlockAreCopiedAgain(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		all, dir := runsEvery(time.Second, 3), t.TempDir()
		s := open(t, history.Config{Dir: dir})
		for _, a := range all {
			s.Add([]*state.Archived{a})
			flush(t, s)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		damageFirstBlock(t, filepath.Join(dir, "0000000001.history"))
		s = open(t, history.Config{Dir: dir})
		newFakeCluster(storeWith(t, "", all...)).startCopier(t, s)
		pass(time.Second)
		if err := s.VisitNewestFirst(func(*state.Archived) bool { return true }); err == nil {
			t.Fatal("the damage was not noticed")
		}
		pass(time.Minute)
		checkRuns(t, s, all)
	})
}

// damageFirstBlock changes a bit in the file, without a transaction, as a bad disk would.
func damageFirstBlock(t *testing.T, path string) {
	t.Helper()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	var block []byte
	err = db.View(func(tx *bbolt.Tx) error {
		_, value := tx.Bucket([]byte("runs")).Cursor().First()
		block = bytes.Clone(value)
		return nil
	})
	content, readErr := os.ReadFile(path)
	damaged := bytes.Clone(block)
	damaged[len(damaged)-3] ^= 1
	if err := errors.Join(err, readErr, db.Close(), os.WriteFile(path, bytes.ReplaceAll(content, block, damaged), 0o600)); err != nil {
		t.Fatal(err)
	}
}

func TestGapDuringARoundNeedsAnotherRound(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		all := runsEvery(time.Hour, 3)
		s, a := storeWith(t, ""), storeWith(t, "", all[:2]...)
		newFakeCluster(a).startCopier(t, s)
		synctest.Wait() // the copier pauses after its first page
		a.Add(all[2:])
		s.NoteGap(0)
		for !s.IsComplete() {
			pass(time.Millisecond)
		}
		checkRuns(t, s, all)
	})
}

func TestCopierKeepsToTheLimitsOfItsStore(t *testing.T) {
	for name, c := range map[string]struct {
		bounds      history.Bounds
		input       int
		least, most int
	}{
		"age":   {history.Bounds{MaxAge: 32*time.Hour + time.Minute}, 0, 32, 32},
		"bytes": {history.Bounds{MaxBytes: 8 << 20}, 128 << 10, 32, 63},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 10*time.Second, func(t *testing.T) {
				all := runsEvery(time.Hour, 100)
				for _, a := range all {
					withRandomInput(a, c.input)
				}
				cfg, cluster := history.Config{Dir: t.TempDir(), Bounds: c.bounds}, newFakeCluster(storeWith(t, "", all...))
				for start := range 2 {
					s := open(t, cfg)
					stop := cluster.startCopier(t, s)
					pass(3 * time.Second)
					stop()
					n := len(listRunNumbers(t, s))
					if sent := cluster.records.Load(); n < c.least || n > c.most || sent != int64(n) || !s.IsComplete() {
						t.Fatalf("start %d: the store has %d runs, and %d were sent; complete: %t", start, n, sent, s.IsComplete())
					}
					checkRuns(t, s, all[len(all)-n:])
					if err := s.Close(); err != nil {
						t.Fatal(err)
					}
				}
			})
		})
	}
}

// Files with copies are created newest first, but must expire oldest first. Expired runs must not be fetched again.
func TestCopiesExpireByTheirOwnAge(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		const maxAge = 32 * time.Hour
		all := runsEvery(time.Hour, 30)
		cfg, cluster := history.Config{Dir: t.TempDir(), Bounds: history.Bounds{MaxAge: maxAge}}, newFakeCluster(storeWith(t, "", all...))
		s := open(t, cfg)
		s.Add(all[29:])
		stop := cluster.startCopier(t, s)
		pass(2 * time.Second)
		stop()
		if copies, err := filepath.Glob(filepath.Join(cfg.Dir, "0000000000-*.history")); len(copies) != 10 || err != nil {
			t.Errorf("got the files %v, %v; want 10 with two hours each", copies, err)
		}
		s.Expire(time.Now().Add(maxAge - 10*time.Hour - time.Minute))
		checkRuns(t, s, all[20:])
		all = append(all, runOfAge(30, 0))
		s.Add(all[30:])
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = open(t, cfg)
		cluster.startCopier(t, s)
		pass(2 * time.Second)
		checkRuns(t, s, all[20:])
	})
}

func TestDroppedRunsAreCopiedWhenTheDiskWorksAgain(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		all, dir := runsEvery(time.Second, 70), filepath.Join(t.TempDir(), "history")
		input := make([]byte, 1<<20)
		for _, a := range all[:64] {
			a.Run.Input = input
		}
		s, a := storeWith(t, dir), storeWith(t, "")
		newFakeCluster(a).startCopier(t, s)
		synctest.Wait()
		if err := os.RemoveAll(dir); err != nil { // no file can be created then, as on a full disk
			t.Fatal(err)
		}
		a.Add(all[60:])
		s.Add(all)
		if pass(2 * time.Second); s.IsComplete() || s.Stats().Dropped != 6 {
			t.Errorf("got %+v; complete: %t", s.Stats(), s.IsComplete())
		}
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if pass(5 * time.Second); !s.IsComplete() || s.Stats().Copied != 6 {
			t.Errorf("got %+v; complete: %t", s.Stats(), s.IsComplete())
		}
	})
}

func TestRecordThatIsTooLargeDoesNotBlockTheCopy(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		all := runsEvery(time.Second, 5)
		all[1].Run.Input, all[3].Run.Input = make([]byte, 2<<20), make([]byte, 31<<20)
		saturday := runOfAge(3, time.Hour)
		s, c := storeWith(t, "", saturday), newFakeCluster(storeWith(t, t.TempDir(), all...))
		c.startCopier(t, s)
		pass(500 * time.Millisecond)
		checkRuns(t, s, []*state.Archived{saturday, all[0], all[1], all[2], all[4]})
		a, err := history.NewSearch(s, c).FindLatest(t.Context(), "t", string(saturday.Run.ID), clusterNow)
		if !s.IsComplete() || a != nil || !errors.Is(err, clusterapi.ErrUnavailable) {
			t.Errorf("FindLatest returned a record: %t, and the error %v; complete: %t", a != nil, err, s.IsComplete())
		}
	})
}

func TestInvalidCopyRequestsGetAnError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := storeWith(t, t.TempDir(), newRun(1))
		for _, c := range []struct {
			from, to int64
			shift    uint32
		}{{-1, 5, 0}, {5, 5, 0}, {6, 5, 0}, {0, 1 << 62, 0}, {0, 5, 64}} {
			if a := s.AnswerCopy(&limpetv1.HistoryCopyRequest{
				From: c.from, Before: &limpetv1.HistoryPosition{Instant: c.to},
				Kind: &limpetv1.HistoryCopyRequest_Digests_{Digests: &limpetv1.HistoryCopyRequest_Digests{Shift: c.shift}},
			}); a.GetError() == "" {
				t.Errorf("%+v: got %v", c, a)
			}
		}
		if a := s.AnswerCopy(&limpetv1.HistoryCopyRequest{}); a.GetError() == "" {
			t.Errorf("got %v for an empty request", a)
		}
	})
}

// This node has the record of Saturday, and has missed the record of Monday. The second of the other nodes has both.
func TestSearchPrefersTheLatestRecord(t *testing.T) {
	const none, saturday, monday = 0, 1, 2
	for name, c := range map[string]struct {
		first, second int32
		isComplete    bool
		find, latest  int
	}{
		"all answer":                     {running, running, false, monday, monday},
		"the first is down":              {down, running, false, monday, monday},
		"a majority without the record":  {running, down, false, saturday, saturday},
		"both are down":                  {down, down, false, saturday, none},
		"one is behind, the other down":  {behind, down, false, saturday, none},
		"the node with the record fails": {running, busy, false, saturday, none},
		"this node is known to have all": {down, down, true, saturday, saturday},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				records := []*state.Archived{none: nil, saturday: runOfAge(1, 3*day), monday: runOfAge(1, day)}
				s := storeWith(t, "", records[saturday])
				cluster := newFakeCluster(storeWith(t, "", records[saturday]), storeWith(t, "", records[saturday:]...))
				cluster.peers[0].condition.Store(c.first)
				cluster.peers[1].condition.Store(c.second)
				if !c.isComplete {
					s.NoteGap(0)
				}
				id := string(taskID(1, 1))
				a, err := history.NewSearch(s, cluster).Find(t.Context(), "t", id)
				if err != nil {
					t.Fatal(err)
				}
				checkSameRun(t, a, records[c.find])
				a, err = history.NewSearch(s, cluster).FindLatest(t.Context(), "t", id, clusterNow)
				if c.latest != none {
					checkSameRun(t, a, records[c.latest])
				} else if a != nil || !errors.Is(err, clusterapi.ErrUnavailable) {
					t.Errorf("FindLatest returned %+v, %v; want ErrUnavailable", a, err)
				}
				if asked := cluster.requests.Load() > 0; asked == c.isComplete {
					t.Errorf("other nodes were asked: %t", asked)
				}
			})
		})
	}
}
