package limpet_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestUnreadableKeyIsDeleted(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		deleteOwnKey := func(ctx limpet.Context) error { _, err := s.client.DeleteKey(ctx, "chat", "k"); return err }
		wantCode(t, s.run("x", deleteOwnKey), limpet.CodeCrash, "Destroy")
		s.cluster.SetState("chat", "k", map[string]int{"lines": 5})
		wantCode(t, s.run("x"), limpet.CodeBadState)
		for _, want := range []bool{true, false} {
			if hadData, err := s.client.DeleteKey(t.Context(), "chat", "k"); hadData != want || err != nil {
				t.Errorf("got %t and the error %v, want %t", hadData, err, want)
			}
		}
		s.wantStored("none")
		s.wantAnswer("a", "[a]")
	})
}

func TestEmptyingAFieldThatIsDeclaredAgainFreesItsRoom(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		large, text := []string{strings.Repeat("x", 1<<20-100)}, strings.Repeat("y", 200)
		s.cluster.SetState("chat", "k", map[string]any{"old": large})
		wantCode(t, s.run(text), limpet.CodeStateLimit, "doesn't declare state.old,")
		s.cluster.SetState("chat", "k", map[string]any{"lines": large}) // like "old" in code that declares it
		wantNoError(t, s.run("", func(limpet.Context) error { s.instance.State.Lines = nil; return nil }))
		wantNoError(t, s.run(text))
	})
}

func TestAlmostFullKeyIsLoggedOnceForEachInstance(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := &chatService{counterService: newCounterService(t)}
		s.cluster = limpettest.New(t, limpet.WithLogger(slog.New(slog.NewTextHandler(s, nil))))
		s.cluster.StartWorker(s.declareChat(s.cluster.Client(), limpet.ClassOptions{}))
		grow := func(bytes, wantLines int) {
			wantNoError(t, s.run(strings.Repeat("x", bytes)))
			synctest.Wait()
			if got := strings.Count(s.log.String(), "largest_field=lines"); got != wantLines {
				t.Errorf("after %d more bytes: got %d warnings, want %d", bytes, got, wantLines)
			}
		}
		grow(838_000, 0)
		grow(1000, 1)
		grow(1, 1)
		fields := map[string]int{}
		for i := range 798 {
			fields[fmt.Sprint(i)] = 0
		}
		s.cluster.SetState("chat", "k", fields)
		grow(2, 2)
	})
}

func TestNextAttemptDoesNotRepeatATimedOutCallWithAtMostOnce(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s, cluster := newCounterService(t), limpettest.New(t)
		classes := s.declare(cluster.Client(), limpet.ClassOptions{}, limpet.WithAtMostOnce(), limpet.WithExecutionTimeout(time.Second))
		order := limpet.NewMethod(s.class, "order", func(_ *counter, ctx limpet.Context, a amount) (int, error) {
			return s.add.Call(ctx, "pay", a)
		}, limpet.WithRetries(1))
		cluster.StartWorker(classes)
		s.on("add", func(ctx limpet.Context) error { <-ctx.Done(); return context.Cause(ctx) })
		_, err := order.Call(t.Context(), "k", amount{})
		wantCode(t, err, limpet.CodeCrash, "TIMED_OUT")
		s.wantSteps("load k, load pay, add pay")
	})
}

func TestHigherFenceCancelsAHangingAttempt(t *testing.T) {
	testLiveWorker(t, time.Second, func(s *liveCounters, w *fakeCluster, send func(*compat.AssignedAction)) {
		hang := func(ctx limpet.Context) error { <-ctx.Done(); return context.Cause(ctx) }
		s.on("add", hang, hang)
		send(counterTask(addAction, "a", 1))
		send(counterTask(addAction, "b", 2))
		s.wantSteps("load a, add a, load b, add b")
		send(counterTask(addAction, "a", 3))
		s.wantSteps("close a, load a, add a")
		send(counterTask(freeAction, "b", 4))
		s.wantSteps("close b")
		send(counterTask(freeAction, "a", 3))
		wantFailedReports(s.t, w, 0, "")
	})
}

type (
	stock      struct{ Counts map[string]int }
	plainStock struct{ limpet.Stored[stock] }
	// countingStock refers to its state only in a closure.
	countingStock struct {
		limpet.Stored[stock]

		count func(string)
	}
)

func TestStateGetsACopyUnlessTheInstanceCanReferToIt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster, initial := limpettest.New(t), map[string]stock{"ann": {map[string]int{}}, "bob": {map[string]int{}}}
		plain := limpet.NewClass(cluster.Client(), "plain", func() *plainStock { return &plainStock{} }, limpet.ClassOptions{})
		counting := limpet.NewClass(cluster.Client(), "counting", func() *countingStock { return &countingStock{} }, limpet.ClassOptions{})
		methods := []*limpet.Method[string, stock]{
			limpet.NewMethod(plain, "add", func(s *plainStock, _ limpet.Context, item string) (stock, error) {
				if s.State.Counts[item]++; item == "reset" {
					s.State = initial[s.Key]
				}
				return s.State, nil
			}),
			limpet.NewMethod(counting, "add", func(s *countingStock, _ limpet.Context, item string) (stock, error) {
				if item == "reset" {
					counts := map[string]int{}
					s.State.Counts, s.count = counts, func(item string) { counts[item]++ }
				} else {
					s.count(item)
				}
				return s.State, nil
			}),
		}
		cluster.StartWorker(limpet.WithClasses(plain, counting))
		for _, add := range methods {
			for _, key := range []string{"ann", "bob", "ann"} {
				for range 2 { // a reload before the key's second call would hide a shared map
					_, err := add.Call(t.Context(), key, "reset")
					wantNoError(t, err)
				}
				if got, err := add.Call(t.Context(), key, key); fmt.Sprint(got.Counts) != "map["+key+":1]" {
					t.Errorf("%s: got %v and the error %v", key, got, err)
				}
			}
		}
	})
}

type (
	tagged      struct{ Tags map[string][]string }
	taggedStock struct {
		limpet.Stored[tagged]

		index *tagged
	}
)

func TestAssignedMapStaysInTheStateIfAFieldCanHoldIt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "tagged", func() *taggedStock { return &taggedStock{} }, limpet.ClassOptions{})
		tag := limpet.NewMethod(class, "tag", func(s *taggedStock, _ limpet.Context, item string) (int, error) {
			if s.index == nil {
				s.index = &tagged{map[string][]string{}}
				s.State = *s.index
			}
			s.index.Tags[item] = nil
			return len(s.State.Tags), nil
		})
		cluster.StartWorker(limpet.WithClasses(class))
		for i, item := range []string{"a", "b", "c"} {
			if got, err := tag.Call(t.Context(), "k", item); got != i+1 {
				t.Errorf("got %d items and the error %v, want %d", got, err, i+1)
			}
		}
	})
}

type loadingStock struct{ plainStock }

func (*loadingStock) Load(limpet.Context) error { return nil }

func TestFakeReloadsStateUnlessTheInstanceCanReferToIt(t *testing.T) {
	const reloaded, kept = "[1 1 1 1 1]", "[1 2 3 4 5]" // the end of a call copies a reloaded map, like any new map
	wantCountsThroughOldMap(t, reloaded, func(s *plainStock) stock { return s.State })
	wantCountsThroughOldMap(t, reloaded, func(s *struct{ plainStock }) stock { return s.State })
	wantCountsThroughOldMap(t, kept, func(s *countingStock) stock { return s.State })
	wantCountsThroughOldMap(t, kept, func(s *loadingStock) stock { return s.State })
}

// wantCountsThroughOldMap makes five calls, which each count in the map that the previous call has found in the state.
func wantCountsThroughOldMap[T any, P interface {
	*T
	limpet.Stateful
}](t *testing.T, want string, stateOf func(P) stock) {
	t.Helper()
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "stock", func() P { return new(T) }, limpet.ClassOptions{})
		var old map[string]int
		count := limpet.NewMethod(class, "count", func(s P, _ limpet.Context, item string) (int, error) {
			if old == nil {
				old = stateOf(s).Counts
			}
			old[item]++
			old = stateOf(s).Counts
			return old[item], nil
		})
		cluster.StartWorker(limpet.WithClasses(class))
		got := make([]int, 5)
		for i := range got {
			var err error
			got[i], err = count.Call(t.Context(), "ann", "lamp")
			wantNoError(t, err)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%T: got %v, want %s", P(nil), got, want)
		}
	})
}
