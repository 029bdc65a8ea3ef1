package history_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// fakeNodes contains, for each other node, the function that returns its answer.
type fakeNodes map[string]func(context.Context) (*limpetv1.HistoryAnswer, error)

func (f fakeNodes) Others() (all []history.Node) {
	for _, name := range []string{"a", "b"} {
		if f[name] != nil {
			all = append(all, history.Node{Name: name})
		}
	}
	return all
}

func (f fakeNodes) AskHistory(ctx context.Context, n history.Node, _ *limpetv1.HistoryRequest) (*limpetv1.HistoryAnswer, error) {
	return f[n.Name](ctx)
}

func openStoreInMemory(t *testing.T) *history.Store {
	t.Helper()
	s, err := history.Open(history.Config{Bounds: history.Bounds{MaxAge: time.Hour, MaxBytes: 1 << 30}})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// A run counts as missing only if all nodes have answered that they don't have it.
func TestFindAsksAllNodes(t *testing.T) {
	has := openStoreInMemory(t)
	defer func() { _ = has.Close() }()
	const id = "00000000-0000-7000-8000-000000000001"
	has.Add([]*state.Archived{{Run: &state.Run{ID: id, Status: state.Completed, FinishedAt: 1, FinishedWall: testRunsEnd}}})
	say := func(a *limpetv1.HistoryAnswer, err error) func(context.Context) (*limpetv1.HistoryAnswer, error) {
		return func(context.Context) (*limpetv1.HistoryAnswer, error) { return a, err }
	}
	answer := func(most int) func(context.Context) (*limpetv1.HistoryAnswer, error) {
		return say(has.Answer(&limpetv1.HistoryRequest{Id: id}, "b", most), nil)
	}
	none := say(has.Answer(&limpetv1.HistoryRequest{Id: "other"}, "a", 1<<20), nil)
	invalid := say(&limpetv1.HistoryAnswer{Record: []byte{0xff}}, nil)
	tooLarge := has.Answer(&limpetv1.HistoryRequest{Id: id}, "b", 10).GetError()
	if !strings.Contains(tooLarge, `"b"`) {
		t.Errorf("got the answer %q for a large run, want one that names the node that has it", tooLarge)
	}
	for name, c := range map[string]struct {
		nodes fakeNodes
		found bool
		why   string
	}{
		"no other nodes":                      {nil, false, ""},
		"no node has the run":                 {fakeNodes{"a": none, "b": none}, false, ""},
		"the second node has the run":         {fakeNodes{"a": none, "b": answer(1 << 20)}, true, ""},
		"one is unavailable, one has the run": {fakeNodes{"a": say(nil, errors.New("away")), "b": answer(1 << 20)}, true, ""},
		"one is unavailable, one has no run":  {fakeNodes{"a": say(nil, errors.New("away")), "b": none}, false, `"a"`},
		"both are unavailable":                {fakeNodes{"a": say(nil, errors.New("away")), "b": say(nil, errors.New("away"))}, false, `"b"`},
		"the only other node is unavailable":  {fakeNodes{"a": say(nil, errors.New("away"))}, false, `"a"`},
		"one has an earlier version":          {fakeNodes{"a": say(nil, nil), "b": none}, false, history.ErrOldVersion.Error()},
		"one is too old, one is unavailable":  {fakeNodes{"a": say(nil, nil), "b": say(nil, errors.New("away"))}, false, history.ErrOldVersion.Error()},
		"one sends an invalid record":         {fakeNodes{"a": invalid, "b": none}, false, `"a"`},
		"a valid record follows":              {fakeNodes{"a": invalid, "b": answer(1 << 20)}, true, ""},
		"the run is too large":                {fakeNodes{"a": none, "b": answer(10)}, false, tooLarge},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				here := openStoreInMemory(t)
				defer func() { _ = here.Close() }()
				a, err := history.NewSearch(here, c.nodes).Find(t.Context(), "t", id)
				if (a != nil) != c.found || (a != nil && a.Run.ID != id) {
					t.Errorf("got %+v, which is not the expected result", a)
				}
				if (c.why == "" && err != nil) || (c.why != "" && (!errors.Is(err, clusterapi.ErrUnavailable) || !strings.Contains(err.Error(), c.why))) {
					t.Errorf("got error %v, want one with %s", err, c.why)
				}
				if got := errors.Is(err, clusterapi.ErrOnlyOnSilentNodes); got != (name == "one is unavailable, one has no run") {
					t.Errorf("got error %v, which says %t that a majority has answered", err, got)
				}
			})
		})
	}
}

func TestSearchesAvoidAFrozenNodeForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here := openStoreInMemory(t)
		defer func() { _ = here.Close() }()
		asked := 0
		nodes := fakeNodes{
			"a": func(context.Context) (*limpetv1.HistoryAnswer, error) {
				asked++
				time.Sleep(time.Second)
				return nil, errors.New("no answer")
			},
			"b": func(context.Context) (*limpetv1.HistoryAnswer, error) { return &limpetv1.HistoryAnswer{}, nil },
		}
		s := history.NewSearch(here, nodes)
		search := func(times, wantAsked int) {
			t.Helper()
			for range times {
				if a, err := s.Find(t.Context(), "t", "x"); a != nil || !errors.Is(err, clusterapi.ErrOnlyOnSilentNodes) {
					t.Fatalf("got %v and the error %v, want ErrOnlyOnSilentNodes", a, err)
				}
			}
			if asked != wantAsked {
				t.Fatalf("the frozen node was asked %d times, want %d", asked, wantAsked)
			}
		}
		search(100, 1)
		time.Sleep(5 * time.Second)
		search(100, 2)

		// A node that was silent is still asked if the majority depends on it.
		nodes["a"], nodes["b"] = nodes["b"], nodes["a"]
		search(1, 3)
	})
}

func TestRunOfThisNodeIsFoundWithoutOtherNodes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		here, want := open(t, history.Config{}), newRun(1)
		here.Add([]*state.Archived{want})
		got, err := history.NewSearch(here, fakeNodes{"a": neverAnswer}).Find(t.Context(), "t", string(want.Run.ID))
		if err != nil {
			t.Fatal(err)
		}
		checkSameRun(t, got, want)
	})
}

func neverAnswer(ctx context.Context) (*limpetv1.HistoryAnswer, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// If the caller gives up, the node may only be slower than the caller's deadline. The next search must ask it again.
func TestOnlyTheTimeoutOfTheSearchMakesANodeSilent(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		s := history.NewSearch(open(t, history.Config{}), fakeNodes{
			"a": func(context.Context) (*limpetv1.HistoryAnswer, error) { return &limpetv1.HistoryAnswer{}, nil },
			"b": neverAnswer,
		})
		for _, c := range []struct {
			deadline, takes time.Duration
			isSilent        bool
		}{{time.Second, time.Second, false}, {time.Hour, 30 * time.Second, true}, {time.Hour, 0, true}} {
			ctx, cancel := context.WithTimeout(t.Context(), c.deadline)
			testkit.Takes(t, c.takes, func() {
				if _, err := s.Find(ctx, "t", "x"); !errors.Is(err, clusterapi.ErrUnavailable) || errors.Is(err, clusterapi.ErrOnlyOnSilentNodes) != c.isSilent {
					t.Errorf("%+v: got %v", c, err)
				}
			})
			cancel()
		}
	})
}

func TestManySearchesDelayOnlyTheirTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here := openStoreInMemory(t)
		defer func() { _ = here.Close() }()
		const limit, mostWaiting = 16, 200
		answer, asked := make(chan struct{}), 0
		var mu sync.Mutex
		count := func() int {
			mu.Lock()
			defer mu.Unlock()
			return asked
		}
		s := history.NewSearch(here, fakeNodes{"a": func(ctx context.Context) (*limpetv1.HistoryAnswer, error) {
			mu.Lock()
			asked++
			mu.Unlock()
			select {
			case <-answer:
			case <-ctx.Done():
			}
			return &limpetv1.HistoryAnswer{}, nil
		}})
		find := func(ctx context.Context, who state.TenantID) chan error {
			ended := make(chan error, 1)
			go func() {
				_, err := s.Find(ctx, who, "x")
				ended <- err
			}()
			synctest.Wait()
			return ended
		}
		var many []chan error
		for range limit + mostWaiting {
			many = append(many, find(t.Context(), "busy"))
		}
		if n := count(); n != limit {
			t.Errorf("got %d concurrent searches, want %d", n, limit)
		}
		if err := <-find(t.Context(), "busy"); !errors.Is(err, clusterapi.ErrOverloaded) {
			t.Errorf("got error %v when too many searches wait, want ErrOverloaded", err)
		}
		gone, hangUp := context.WithCancel(t.Context())
		left, other := find(gone, "gone"), find(t.Context(), "other")
		hangUp()
		if err := <-left; !errors.Is(err, context.Canceled) {
			t.Errorf("got error %v for a cancelled search", err)
		}
		answer <- struct{}{} // the first waiting search of the busy tenant starts
		answer <- struct{}{} // the search of the other tenant starts
		synctest.Wait()
		for range limit {
			answer <- struct{}{}
		}
		synctest.Wait()
		select {
		case err := <-other:
			if err != nil {
				t.Errorf("got error %v for the search of another tenant", err)
			}
		default:
			t.Error("the search of another tenant still waits")
		}
		close(answer)
		for _, ended := range many {
			if err := <-ended; err != nil {
				t.Errorf("got error %v for a search that has waited", err)
			}
		}
		if n := count(); n != len(many)+1 {
			t.Errorf("got %d searches, want %d", n, len(many)+1)
		}
	})
}
