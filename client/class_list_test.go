package limpet_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	mathrand "math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// tests/libraries/contract/test_lists.py has the behaviour that all languages share.

type diaryEntry struct {
	Tags  []string `json:"tags"`
	Data  []byte   `json:"data"`
	Extra any      `json:"extra"`
}

type diaryBase struct {
	limpet.Stored[chatMemory]

	Lines limpet.StoredList[string] `json:"lines,omitzero"`
}

type diary struct {
	diaryBase

	Entries limpet.StoredList[diaryEntry]
	service *diaryService
}

func (d *diary) Save(ctx limpet.Context) error     { return d.service.step(ctx, "save", "") }
func (d *diary) Rollback(ctx limpet.Context) error { return d.service.step(ctx, "rollback", "") }

// diaryService is the stored class "diary" with the key "k".
type diaryService struct {
	*counterService

	cluster      *limpettest.Cluster
	write, peek  *limpet.Method[struct{}, struct{}]
	diary        *diary // the latest instance
	loadedRanges []string
	// around replaces the requests for lists, and the commits.
	around func(request, reply any, send func() error) error
}

func startDiary(t *testing.T) *diaryService {
	t.Helper()
	s := &diaryService{counterService: newCounterService(t), around: func(_, _ any, send func() error) error { return send() }}
	s.cluster = limpettest.New(t, s.logOption(), intercept(func(request, reply any, send func() error) error {
		switch r := request.(type) {
		case *limpetv1.LoadItemsRequest:
			s.mu.Lock()
			s.loadedRanges = append(s.loadedRanges, fmt.Sprintf("%d+%d", r.GetStart(), r.GetLimit()))
			s.mu.Unlock()
		case *limpetv1.ReadListRequest, *limpetv1.CommitCallRequest:
		default:
			return send()
		}
		return s.around(request, reply, send)
	}))
	s.cluster.StartWorker(s.declareDiary(s.cluster.Client()))
	return s
}

func (s *diaryService) declareDiary(c *limpet.Client) limpet.WorkerOption {
	class := limpet.NewClass(c, "diary", func() *diary { s.diary = &diary{service: s}; return s.diary }, limpet.ClassOptions{Saves: limpet.OnLeave})
	method := func(_ *diary, ctx limpet.Context, none struct{}) (struct{}, error) {
		return none, s.step(ctx, ctx.TaskName(), "")
	}
	s.write, s.peek = limpet.NewMethod(class, "write", method), limpet.NewMethod(class, "peek", method, limpet.WithShared())
	return limpet.WithClasses(class)
}

// run executes an action in an ordinary method.
func (s *diaryService) run(action func(limpet.Context) error) error {
	s.on("write", action)
	_, err := s.write.Call(s.t.Context(), "k", struct{}{})
	return err
}

func (s *diaryService) add(lines ...string) {
	s.t.Helper()
	wantNoError(s.t, s.run(func(ctx limpet.Context) error { return s.diary.Lines.Append(ctx, lines...) }))
}

func (s *diaryService) release() {
	s.t.Helper()
	wantNoError(s.t, s.cluster.Release("diary", "k"))
}

// expectLast returns an action that compares the latest n lines.
func (s *diaryService) expectLast(n int, want ...string) func(limpet.Context) error {
	return func(ctx limpet.Context) error {
		got, err := s.diary.Lines.Last(ctx, n)
		if err == nil && !slices.Equal(got, want) {
			s.t.Errorf("got the lines %.10q, want %.10q", got, want)
		}
		return err
	}
}

// wantLoads runs an action, and compares the ranges that the worker has requested since the previous comparison.
func (s *diaryService) wantLoads(action func(limpet.Context) error, want ...string) {
	s.t.Helper()
	if wantNoError(s.t, s.run(action)); !slices.Equal(s.loadedRanges, want) {
		s.t.Errorf("got requests for the items %v, want %v", s.loadedRanges, want)
	}
	s.loadedRanges = nil
}

func numberedLines(count, bytes int) (lines []string) {
	for i := range count {
		lines = append(lines, fmt.Sprintf("%-*d", bytes-len(`""`), i))
	}
	return lines
}

func TestListRequestsOnlyItemsThatAreNotCached(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, lines := startDiary(t), numberedLines(1500, 10)
		last := func(n int) func(limpet.Context) error { return s.expectLast(n, lines[max(0, len(lines)-n):]...) }
		s.add(lines[:1400]...)
		s.add(lines[1400:]...)
		s.wantLoads(last(1000))
		s.wantLoads(last(math.MaxInt), "0+500")
		s.wantLoads(last(1001), "499+1")
		s.release()
		s.wantLoads(last(0))
		s.wantLoads(func(ctx limpet.Context) error {
			for _, err := range s.diary.Lines.All(ctx) {
				wantNoError(t, err)
				break
			}
			for _, err := range s.diary.Lines.All(ctx) {
				wantNoError(t, err)
			}
			_, beyondEnd := s.diary.Lines.Read(ctx, math.MaxInt, math.MaxInt)
			_, err := s.diary.Lines.Read(ctx, 1490, 9)
			return errors.Join(beyondEnd, err)
		}, "0+1000", "0+1000", "1000+500", "1490+9")
		s.wantLoads(last(50), "1450+50")
		s.wantLoads(last(60), "1440+10")
		s.wantLoads(last(60))

		lines = numberedLines(257, 1024)
		s.add(lines...)
		s.wantLoads(last(257), "1500+1")
		lines = append(lines, strings.Repeat("x", 256<<10), "small")
		s.add(lines[257:]...)
		s.wantLoads(last(3), "1756+2")
	})
}

type newerEntry struct {
	Mood string `json:"mood"`
}

func (e *newerEntry) SetDefaults() { e.Mood = "calm" }

func TestItemsFollowTheRulesOfTheState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		var sent []string
		s.around = func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.CommitCallRequest); ok {
				sent = r.GetCommit().GetChanges()[0].GetItems()
			}
			return send()
		}
		wantNoError(t, s.run(func(ctx limpet.Context) error {
			entry := diaryEntry{Tags: []string{"<a>"}, Data: []byte{255}}
			wantNoError(t, s.diary.Entries.Append(ctx, entry, diaryEntry{}))
			read, err := s.diary.Entries.Last(ctx, 2)
			entry.Tags[0], read[0].Tags[0] = "changed", "changed"
			for _, unfit := range []any{math.NaN(), 1, "\xff", &s.diary.Lines} {
				wantText(t, fmt.Sprint(s.diary.Entries.Append(ctx, entry, diaryEntry{Extra: unfit})), `"Entries"`, "items.1.extra")
			}
			return err
		}))
		want := []string{`{"tags":["<a>"],"data":{"$limpet.bytes":"/w=="},"extra":null}`, `{"tags":[],"data":{"$limpet.bytes":""},"extra":null}`}
		if !slices.Equal(sent, want) {
			t.Errorf("got the items %v, want %v", sent, want)
		}
		wantCode(t, s.run(func(ctx limpet.Context) error { return s.diary.Lines.Append(ctx, "\xff") }), limpet.CodeBadState)
		page, err := limpet.ReadList[newerEntry](t.Context(), s.cluster.Client(), "diary", "k", "Entries", 1, 0)
		if !slices.Equal(page.Items, []newerEntry{{"calm"}}) || page.Length != 2 {
			t.Errorf("got the page %v and the error %v", page, err)
		}
		_, err = limpet.ReadList[map[string]chatMemory](t.Context(), s.cluster.Client(), "diary", "k", "Entries", 1, 0)
		if unfit, ok := errors.AsType[*limpet.StateError](err); !ok || !strings.Contains(unfit.Message, "Entries.1.") {
			t.Errorf("got the error %v, want a StateError with the path", err)
		}
	})
}

func declarationError[T any, P interface {
	*T
	limpet.Stateful
}](c *limpet.Client) string {
	class := limpet.NewClass(c, "bad", func() P { return new(T) }, limpet.ClassOptions{})
	_, err := limpet.NewWorker(c, "w", limpet.WithClasses(class))
	return fmt.Sprint(err)
}

func TestInvalidDeclarationsOfLists(t *testing.T) {
	type (
		list      = limpet.StoredList[int]
		part      struct{ A list }
		notStored struct {
			limpet.Instance
			part
		}
		pointer struct {
			diaryBase
			A *list
		}
		inPointer struct {
			diaryBase
			*part
		}
		unexported struct {
			diaryBase
			_ list
		}
		sameName struct {
			diaryBase
			A list `json:"lines"`
		}
		tooMany struct {
			diaryBase
			A, B, C, D, E, F, G, H, I, J, K, L, M, N, O, P list
		}
		inState struct{ limpet.Stored[part] }
	)
	testkit.AtOnce(t, func(t *testing.T) {
		c := limpettest.New(t).Client()
		wantText(t, declarationError[notStored](c), "embed limpet.Stored")
		wantText(t, declarationError[pointer](c), "is a pointer")
		wantText(t, declarationError[inPointer](c), "embedded pointer")
		wantText(t, declarationError[unexported](c), "must be exported")
		wantText(t, declarationError[sameName](c), `"lines"`)
		wantText(t, declarationError[tooMany](c), "17 lists")
		wantText(t, declarationError[inState](c), "state.A", "beside limpet.Stored")
	})
}

func TestMisusedListLosesNothingSilently(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		s.add("a")
		wantCode(t, s.run(func(limpet.Context) error { s.diary.Lines = limpet.StoredList[string]{}; return nil }), limpet.CodeBadState, "Clear")
		wantCode(t, s.run(func(ctx limpet.Context) error { return new(diary).Lines.Append(ctx, "x") }), limpet.CodeCrash, "no worker has loaded")
		wantNoError(t, s.run(s.expectLast(9, "a")))
		closed := s.diary
		s.release()
		wantNoError(t, s.run(func(method limpet.Context) error {
			wantText(t, fmt.Sprint(closed.Lines.Clear(method)), "another instance")
			for _, ctx := range []context.Context{method, t.Context()} {
				var errs []error
				for _, err := range closed.Lines.All(ctx) {
					errs = append(errs, err)
				}
				wantText(t, fmt.Sprint(errs), "ReadList")
			}
			return nil
		}))
	})
}

func TestUndeclaredListsCountTowardsTheLimit(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		s.around = func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.CommitCallRequest); ok && r.GetCommit().GetBaseVersion() == "" {
				for _, name := range numberedLines(limpetv1.MaxKeyLists-1, 5) {
					r.Commit.Changes = append(r.Commit.Changes, &limpetv1.FieldChange{Name: name, Operation: limpetv1.FieldChange_APPEND_ITEMS, Items: []string{"1"}})
				}
			}
			return send()
		}
		s.add("a")
		s.release()
		s.add("b")
		wantCode(t, s.run(func(ctx limpet.Context) error { return s.diary.Entries.Append(ctx, diaryEntry{}) }), limpet.CodeStateLimit, "17 lists")
		wantNoError(t, s.run(func(ctx limpet.Context) error {
			err := errors.Join(s.diary.Lines.Clear(ctx), s.diary.Entries.Append(ctx, diaryEntry{}))
			wantText(t, fmt.Sprint(s.diary.Lines.Append(ctx, "c")), "17 lists")
			return err
		}))
	})
}

func TestHooksSeeOnlyItemsThatHaveCounted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		s.on("rollback", s.expectLast(9, "a"))
		s.on("save", s.expectLast(9, "a"), s.expectLast(9, "a"), s.expectLast(9, "a"), s.expectLast(9))
		s.add("a")
		s.release()
		refusesCommits := true
		s.around = func(request, _ any, send func() error) error {
			if _, isCommit := request.(*limpetv1.CommitCallRequest); isCommit && refusesCommits {
				return status.Error(codes.InvalidArgument, "injected")
			}
			return send()
		}
		appendInVain := func() {
			wantCode(t, s.run(func(ctx limpet.Context) error { return s.diary.Lines.Append(ctx, "x") }), limpet.CodeCrash, "injected")
		}
		appendInVain()
		appendInVain()
		s.release()
		s.wantSteps("write , save , write , rollback , write , save ")
		for _, refusesCommits = range []bool{true, false} {
			_ = s.run(func(ctx limpet.Context) error { return s.diary.Lines.Clear(ctx) }) // Save checks the outcome
			s.release()
		}
	})
}

func TestSaveReadsAListWithRealServices(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		s, cluster := &diaryService{counterService: newCounterService(t)}, transporttest.New(t, transporttest.Config{})
		dial := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return cluster.Nodes[0].Connect(ctx) })
		client, err := limpet.New(limpet.WithToken(cluster.Token), limpet.WithEndpoints("node:0"), s.logOption(), limpet.WithDialOptions(dial))
		wantNoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		worker, err := limpet.NewWorker(client, "w", s.declareDiary(client), limpet.WithoutGossip(), limpet.WithDrainTimeout(0))
		wantNoError(t, err)
		running := transporttest.Start(func() (any, error) { return nil, worker.Run(t.Context()) })
		t.Cleanup(func() { _, _ = running.Wait() })
		synctest.Wait()

		for _, timers := range []int{0, limpetv1.MaxKeyTimers + 1} { // the cluster refuses the second commit
			s.on("write", func(ctx limpet.Context) error {
				for _, name := range numberedLines(timers, 5) {
					wantNoError(t, s.write.SetTimer(ctx, name, time.Hour, struct{}{}))
				}
				return s.diary.Lines.Append(ctx, "a")
			})
			s.on("save", s.expectLast(9, "a"))
			_, _ = s.write.Call(t.Context(), "k", struct{}{}, limpet.WithRunRelease()) // Save checks the outcome
			time.Sleep(5 * time.Second)
			s.wantSteps("write , save ")
		}
	})
}

type randomID struct{ ID string }

func (r *randomID) SetDefaults() { r.ID = rand.Text() }

func TestAppendAfterDestroyStoresRandomDefaults(t *testing.T) {
	type thing struct {
		limpet.Stored[randomID]

		IDs limpet.StoredList[string]
	}
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "thing", func() *thing { return &thing{} }, limpet.ClassOptions{})
		reset := limpet.NewMethod(class, "reset", func(x *thing, ctx limpet.Context, items []string) (ids [2]string, _ error) {
			ids[0] = x.State.ID
			err := errors.Join(x.Destroy(ctx), x.IDs.Append(ctx, items...))
			ids[1] = x.State.ID
			return ids, err
		})
		cluster.StartWorker(limpet.WithClasses(class))
		for _, items := range [][]string{{"a"}, {}} {
			first, firstErr := reset.Call(t.Context(), "k", items)
			second, err := reset.Call(t.Context(), "k", items)
			wantNoError(t, errors.Join(firstErr, err))
			if isStored := first[1] == second[0]; isStored != (len(items) > 0) {
				t.Errorf("with the items %q, the ID %s has become %s", items, first[1], second[0])
			}
		}
	})
}

func TestReadOfItemsOutlastsFailuresOfNodes(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		s := startDiary(t)
		s.add("a")
		s.release()
		failures := []codes.Code{codes.Unimplemented, codes.ResourceExhausted, codes.Unavailable}
		s.around = func(_, _ any, send func() error) error {
			if len(failures) == 0 {
				return send()
			}
			defer func() { failures = failures[1:] }()
			return status.Error(failures[0], "injected")
		}
		_, err := limpet.ReadList[string](t.Context(), s.cluster.Client(), "diary", "k", "lines", 0, 0)
		wantText(t, fmt.Sprint(err), "upgrade the nodes first")
		s.wantLoads(s.expectLast(1, "a"), "0+1", "0+1", "0+1")
	})
}

func TestReadListBeginsAgainInANewGeneration(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		s.add("a", "b")
		replace := sync.OnceValue(func() error {
			return s.run(func(ctx limpet.Context) error {
				return errors.Join(s.diary.Lines.Clear(ctx), s.diary.Lines.Append(ctx, "c", "d", "e"))
			})
		})
		s.around = func(_, reply any, send func() error) error {
			err := send()
			if page, ok := reply.(*limpetv1.ReadListResponse); ok {
				page.Items, err = page.GetItems()[:1], replace()
			}
			return err
		}
		page, err := limpet.ReadList[string](t.Context(), s.cluster.Client(), "diary", "k", "lines", 0, 2)
		if fmt.Sprint(page.Items) != "[c d]" || page.Length != 3 {
			t.Errorf("got the page %v and the error %v", page, err)
		}
	})
}

func TestGoroutinesAndSharedCallsUseAListTogether(t *testing.T) {
	const goroutines = 8
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		s.add("a")
		s.release()
		s.on("peek", slices.Repeat([]func(limpet.Context) error{s.expectLast(99, "a")}, goroutines)...)
		wantNoError(t, s.run(func(ctx limpet.Context) error {
			for range goroutines {
				go func() {
					_, sharedErr := s.peek.Start(t.Context(), "k", struct{}{})
					_, err := s.diary.Lines.Last(ctx, 99)
					wantNoError(t, errors.Join(sharedErr, err, s.diary.Lines.Append(ctx, "b", "c")))
				}()
			}
			synctest.Wait()
			return nil
		}))
		wantNoError(t, s.run(s.expectLast(99, strings.Split("a"+strings.Repeat("bc", goroutines), "")...)))
	})
}

func TestCommitToOneListKeepsTheOtherLists(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		wantBoth := func(lines, entries string) {
			t.Helper()
			wantNoError(t, s.run(func(ctx limpet.Context) error {
				gotLines, linesErr := s.diary.Lines.Last(ctx, 10)
				gotEntries, entriesErr := s.diary.Entries.Last(ctx, 10)
				if fmt.Sprint(gotLines) != lines || fmt.Sprint(gotEntries) != entries {
					t.Errorf("got the lists %v and %v, want %s and %s", gotLines, gotEntries, lines, entries)
				}
				return errors.Join(linesErr, entriesErr)
			}))
		}
		s.add("a")
		wantNoError(t, s.run(func(ctx limpet.Context) error { return s.diary.Entries.Append(ctx, diaryEntry{Extra: "x"}) }))
		wantBoth("[a]", "[{[] [] x}]")
		s.release() // the next commit changes a list of a loaded state
		s.add("b")
		wantBoth("[a b]", "[{[] [] x}]")
		wantNoError(t, s.run(func(limpet.Context) error { s.diary.State.Ratio = 1; return nil }))
		wantBoth("[a b]", "[{[] [] x}]")
		wantNoError(t, s.run(func(ctx limpet.Context) error { return s.diary.Entries.Clear(ctx) }))
		wantBoth("[a b]", "[]")
		s.release()
		wantBoth("[a b]", "[]")
	})
}

func TestCutCommitsOnlyItsLengthAndKeepsTheCache(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, changes := startDiary(t), new(journal)
		s.add("a", "b", "c", "d")
		s.around = func(request, _ any, send func() error) error {
			commit, _ := request.(*limpetv1.CommitCallRequest)
			for _, c := range commit.GetCommit().GetChanges() {
				changes.add("%v %d %s", c.GetOperation(), c.GetKeptItems(), c.GetItems())
			}
			return send()
		}
		cut := func(length int) func(limpet.Context) error {
			return func(ctx limpet.Context) error {
				return errors.Join(s.diary.Lines.Append(ctx, "x", "y"), s.diary.Lines.Truncate(ctx, length))
			}
		}
		s.wantLoads(cut(4))
		s.wantLoads(cut(5))
		s.wantLoads(cut(3))
		s.wantLoads(s.expectLast(9, "a", "b", "c"))
		s.release()
		s.wantLoads(cut(2))
		s.wantLoads(s.expectLast(9, "a", "b"), "0+2")
		s.wantLoads(cut(0))
		changes.want(t, `APPEND_ITEMS 0 ["x"], CUT_ITEMS 3 [], CUT_ITEMS 2 [], REPLACE_ITEMS 0 []`)
		wantCode(t, s.run(cut(-1)), limpet.CodeCrash, "must be 0 or more")
	})
}

func TestRandomChangesOfAListMatchASlice(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, r := startDiary(t), mathrand.New(mathrand.NewPCG(1, 2))
		var committed []string
		for call := range 300 {
			want, failure := slices.Clone(committed), errorIf(r.IntN(5) == 0)
			_ = s.run(func(ctx limpet.Context) error {
				for i := range r.IntN(6) {
					switch lines, n := &s.diary.Lines, r.IntN(len(want)+2); r.IntN(6) {
					case 0:
						wantNoError(t, lines.Truncate(ctx, n))
						want = want[:min(n, len(want))]
					case 1:
						if got, ok, err := lines.Pop(ctx); err != nil || ok != (len(want) > 0) || ok && got != want[len(want)-1] {
							t.Errorf("call %d has popped %q with the error %v from %q", call, got, err, want)
						}
						want = want[:max(0, len(want)-1)]
					case 2, 3:
						wantNoError(t, s.expectLast(n, want[max(0, len(want)-n):]...)(ctx))
					default:
						want = append(want, fmt.Sprint(call, i, "a"), fmt.Sprint(call, i, "b"))
						wantNoError(t, lines.Append(ctx, want[len(want)-2:]...))
					}
				}
				return failure
			})
			if failure == nil {
				committed = want
			}
			if page, err := limpet.ReadList[string](t.Context(), s.cluster.Client(), "diary", "k", "lines", 0, 1000); !slices.Equal(page.Items, committed) {
				t.Fatalf("after call %d, got the items %q and the error %v, want %q", call, page.Items, err, committed)
			}
			if r.IntN(3) == 0 {
				s.release()
			}
		}
	})
}

func TestParallelPopsGetDifferentItemsAndLeaveARunningReadAlone(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startDiary(t)
		s.add("a", "b", "c")
		s.release()
		popped, read := make([]string, 4), new(journal)
		wantNoError(t, s.run(func(ctx limpet.Context) error {
			lines := &s.diary.Lines
			wantNoError(t, lines.Append(ctx, "d"))
			for line, err := range lines.All(ctx) {
				wantNoError(t, err)
				if read.add("%s", line); line != "a" {
					continue
				}
				var pops sync.WaitGroup
				for i := range popped {
					pops.Go(func() { popped[i], _, _ = lines.Pop(ctx) })
				}
				pops.Wait()
				wantNoError(t, lines.Append(ctx, "e"))
			}
			return nil
		}))
		read.want(t, "a, b, c, d")
		if slices.Sort(popped); !slices.Equal(popped, []string{"a", "b", "c", "d"}) {
			t.Errorf("got the items %q, want each item once", popped)
		}
	})
}

func TestRemovedItemsReturnTheirBytesToTheCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, large := startDiary(t), strings.Repeat("x", limpetv1.MaxCallItemBytes-10)
		wantNoError(t, s.run(func(ctx limpet.Context) error {
			lines := &s.diary.Lines
			return errors.Join(lines.Append(ctx, "a", large), lines.Truncate(ctx, 1), lines.Append(ctx, large))
		}))
		s.release()
		wantNoError(t, s.run(s.expectLast(2, "a", large)))
	})
}

func TestAdviceAtTheLimitOfACallFitsTheSizeOfTheItem(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, half := startDiary(t), strings.Repeat("x", limpetv1.MaxCallItemBytes/2)
		wantNoError(t, s.run(func(ctx limpet.Context) error {
			wantText(t, fmt.Sprint(s.diary.Lines.Append(ctx, half, half)), "several calls")
			wantText(t, fmt.Sprint(s.diary.Lines.Append(ctx, "a", half+half)), "split the item")
			return nil
		}))
	})
}

type mixedList struct {
	limpet.Stored[struct{}]

	Numbers limpet.StoredList[int]
}

func TestItemsThatDoNotFitAreReadAsJSON(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster, got := limpettest.New(t, intercept(func(request, _ any, send func() error) error {
			commit, _ := request.(*limpetv1.CommitCallRequest)
			for _, c := range commit.GetCommit().GetChanges() {
				c.Items = []string{"1", `{"old":true}`}
			}
			return send()
		})), new(journal)
		class := limpet.NewClass(cluster.Client(), "mixed", func() *mixedList { return new(mixedList) }, limpet.ClassOptions{})
		use := limpet.NewMethod(class, "use", func(m *mixedList, ctx limpet.Context, fills bool) (int, error) {
			if fills {
				return 0, m.Numbers.Append(ctx, 1, 2)
			}
			_, _, err := m.Numbers.Pop(ctx)
			wantText(t, fmt.Sprint(err), "item 1", "OrJSON", "Truncate(ctx, 1)")
			last, lastErr := m.Numbers.OrJSON().Last(ctx, 1)
			items, err := m.Numbers.OrJSON().Read(ctx, 0, 1)
			for item, err := range m.Numbers.OrJSON().All(ctx) {
				wantNoError(t, err)
				items = append(items, item)
			}
			for _, item := range append(items, last...) {
				got.add("%d %s %t", item.Value, item.JSON, item.Err != nil)
			}
			return 0, errors.Join(err, lastErr)
		})
		cluster.StartWorker(limpet.WithClasses(class))
		for _, fills := range []bool{true, false} {
			_, err := use.Call(t.Context(), "k", fills)
			wantNoError(t, errors.Join(err, cluster.Release("mixed", "k")))
		}
		got.want(t, `1 1 false, 1 1 false, 0 {"old":true} true, 0 {"old":true} true`)
		if page, err := limpet.ReadList[json.RawMessage](t.Context(), cluster.Client(), "mixed", "k", "Numbers", 0, 0); fmt.Sprintf("%s", page.Items) != `[1 {"old":true}]` {
			t.Errorf("got the items %s and the error %v", page.Items, err)
		}
	})
}

func TestAdviceForAForeignObjectWorks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		wantNoError(t, newStepBed(t).call(func(ctx limpet.Context, _ *stepper) error {
			_, err := stepWithResult(ctx, "object", struct{ raw string }{"<"})
			wantText(t, fmt.Sprint(err), "JSON form", "json.RawMessage")
			raw, _ := json.Marshal(map[string]any{"text": "<é>", "n": 1.5, "list": []any{nil}})
			_, err = stepWithResult(ctx, "json", json.RawMessage(raw))
			return err
		}))
	})
}
