package limpet_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const peekAction, addOnceAction, sharedGrace = "counter.peek:peek", "counter.add_once:add_once", 5 * time.Second

const abandonAfter = 2 * time.Second

// liveCounters is the class "counter" with the shared method peek, and the method once, which must not run twice.
type liveCounters struct {
	*counterService

	cluster    *limpettest.Cluster
	peek, once *limpet.Method[amount, int]
}

func (c *counter) Peek(ctx limpet.Context, _ amount) (int, error) {
	return 0, c.service.step(ctx, "peek", c.Key)
}

func (s *liveCounters) declareLive(c *limpet.Client, options limpet.ClassOptions) limpet.WorkerOption {
	s.declare(c, options)
	s.peek = limpet.NewMethod(s.class, "peek", (*counter).Peek, limpet.WithShared())
	s.once = limpet.NewMethod(s.class, "once", (*counter).Add, limpet.WithAtMostOnce())
	return limpet.WithClasses(s.class)
}

func startLiveCounters(t *testing.T, options limpet.ClassOptions, opts ...limpet.Option) *liveCounters {
	t.Helper()
	s := &liveCounters{counterService: newCounterService(t)}
	s.cluster = limpettest.New(t, append(opts, s.logOption())...)
	s.cluster.StartWorker(s.declareLive(s.cluster.Client(), options))
	return s
}

func awaitInterruption(ctx limpet.Context) error {
	<-ctx.Done()
	return nil // the worker must fail the attempt anyway
}

func resultError[Out any](t *testing.T, call *limpet.Call[Out]) error {
	t.Helper()
	_, err := call.Result(t.Context())
	return err
}

// wantInstance returns the ID of the instance that a call has met.
func wantInstance[Out any](t *testing.T, call *limpet.Call[Out], isNew bool) string {
	t.Helper()
	got, err := call.Instance(t.Context())
	if got.ID == "" || got.IsNew != isNew || err != nil {
		t.Errorf("got the instance %+v and the error %v, want IsNew=%v", got, err, isNew)
	}
	return got.ID
}

// Several calls use one instance at once, so this test repeats a scenario of tests/libraries/contract, which runs
// without the race detector and without synctest's check for leaked goroutines.
func TestSharedCallsRunBesideOtherCallsWithTheirOwnContext(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, proceed := startLiveCounters(t, limpet.ClassOptions{}), make(chan struct{})
		streamRunID := func(ctx limpet.Context) error {
			<-proceed
			return ctx.Stream([]byte(ctx.RunID()))
		}
		s.on("add", streamRunID)
		s.on("peek", streamRunID, streamRunID)
		calls := []*limpet.Call[int]{s.start(s.peek, "a"), s.start(s.add, "a"), s.start(s.peek, "a")}
		s.start(s.add, "a")
		s.wantTotal(s.peek, 0)
		s.wantSteps("load a, peek a, add a, peek a, peek a")
		close(proceed)
		for _, call := range calls {
			if got, err := streamText(t.Context(), call); got != call.RunID() || err != nil {
				t.Errorf("the call %s has streamed %q, with the error %v", call.RunID(), got, err)
			}
		}
		s.on("peek", panicInStep, func(ctx limpet.Context) error {
			_, err := s.add.Call(ctx, "a", amount{})
			return err
		})
		s.wantFailure(s.peek, errInjected.Error())
		s.wantFailure(s.peek, limpet.ErrOwnKey.Error())
		s.wantTotal(s.add, 3)
	})
}

func TestSharedCallWaitsForTheLoadButNotForTheMethod(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startLiveCounters(t, limpet.ClassOptions{})
		loaded, added := make(chan struct{}), make(chan struct{})
		defer close(added)
		s.on("load", blockUntil(loaded))
		s.on("add", blockUntil(added))
		s.start(s.add, "a")
		cancelled, peek := s.start(s.peek, "a"), s.start(s.peek, "a")
		wantNoError(t, cancelled.Cancel(t.Context()))
		s.wantSteps("load a")
		close(loaded)
		wantNoError(t, resultError(t, peek))
		if synctest.Wait(); len(s.steps) != 2 {
			t.Errorf("got the steps %q, want one add and one peek", s.steps)
		}
	})
}

func TestSharedCallLoadsAfterAFailedLoadAndIsNoChange(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, fail := startLiveCounters(t, limpet.ClassOptions{}), make(chan struct{})
		s.on("load", func(limpet.Context) error { <-fail; return errInjected }, failStep)
		s.start(s.add, "a")
		peek := s.start(s.peek, "a")
		close(fail)
		wantCode(t, resultError(t, peek), limpet.CodeCrash, "Load")
		s.wantTotal(s.peek, 0)
		s.wantTotal(s.addOnce, 1)
		s.wantSteps("load a, close a, load a, close a, load a, peek a, add a, save a")
	})
}

func TestCloseGivesSharedCallsAGraceAndAdmitsNoMore(t *testing.T) {
	testkit.Within(t, sharedGrace, func(t *testing.T) {
		s, proceed := startLiveCounters(t, limpet.ClassOptions{}), make(chan struct{})
		s.on("peek", blockUntil(proceed), awaitInterruption)
		s.on("add", failStep)
		short, long := s.start(s.peek, "a"), s.start(s.peek, "a")
		s.start(s.addOnce, "a")
		late, later := s.start(s.peek, "a"), s.start(s.peek, "a")
		time.Sleep(sharedGrace - time.Millisecond)
		close(proceed)
		wantNoError(t, resultError(t, short))
		s.wantSteps("load a, peek a, peek a, add a")
		wantCode(t, resultError(t, long), limpet.CodeCrash, limpet.ErrInstanceClosing.Error())
		if id := wantInstance(t, late, true); id == wantInstance(t, short, true) || id != wantInstance(t, later, true) {
			t.Error("the ID must change with the instance")
		}
		s.wantSteps("close a, load a, peek a, peek a")
	})
}

func TestSharedCallStartsAgainAfterItsKeyHasLeft(t *testing.T) {
	for name, leave := range map[string]func(*limpettest.Cluster) error{
		"release": func(c *limpettest.Cluster) error { return c.Release("counter", "a") },
		"stop":    (*limpettest.Cluster).RestartWorker,
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				s, proceed := startLiveCounters(t, limpet.ClassOptions{}), make(chan struct{})
				s.on("add", blockUntil(proceed))
				s.on("peek", awaitInterruption)
				s.start(s.add, "a")
				left := transporttest.Start(func() (any, error) { return nil, leave(s.cluster) })
				synctest.Wait()
				during := s.start(s.peek, "a")
				close(proceed)
				s.wantSteps("load a, add a, peek a")
				after := s.start(s.peek, "a")
				time.Sleep(sharedGrace - time.Millisecond)
				s.wantSteps("")
				_, err := left.Wait()
				wantNoError(t, errors.Join(err, resultError(t, during), resultError(t, after)))
				s.wantSteps("save a, close a, load a, peek a, peek a")
			})
		})
	}
}

// testLiveWorker runs a test that sends assignments itself, and no cancellations. send returns when the worker is waiting.
func testLiveWorker(t *testing.T, limit time.Duration, test func(s *liveCounters, w *fakeCluster, send func(*compat.AssignedAction))) {
	t.Helper()
	testkit.Within(t, limit, func(t *testing.T) {
		s, w := &liveCounters{counterService: newCounterService(t)}, newFakeCluster(t)
		stream, stop := w.startWorker(t, s.declareLive(w.client, limpet.ClassOptions{Idle: time.Second}))
		test(s, w, func(a *compat.AssignedAction) {
			stream.send(a)
			synctest.Wait()
		})
		wantNoError(t, stop())
	})
}

func wantFailedReports(t *testing.T, w *fakeCluster, count int, text string) {
	t.Helper()
	failed := w.takeReports()[compat.StepActionEventType_STEP_EVENT_TYPE_FAILED]
	if len(failed) != count {
		t.Errorf("got the failures %v, want %d", failed, count)
	}
	for _, report := range failed {
		wantText(t, report.GetEventPayload(), text)
	}
}

func TestFreeRunInterruptsRunningAndWaitingSharedCalls(t *testing.T) {
	testLiveWorker(t, 0, func(s *liveCounters, w *fakeCluster, send func(*compat.AssignedAction)) {
		proceed := make(chan struct{})
		s.on("peek", awaitInterruption, blockUntil(proceed), blockUntil(proceed))
		s.on("add", failStep)
		send(counterTask(peekAction, "a", 2))
		send(counterTask(peekAction, "b", 1))
		send(counterTask(freeAction, "a", 1)) // is late
		s.wantSteps("load a, peek a, load b, peek b")
		wantFailedReports(t, w, 0, "")
		send(counterTask(peekAction, "a", 1))
		wantFailedReports(t, w, 1, "outdated")
		send(counterTask(freeAction, "a", 2))
		s.wantSteps("save a, close a")
		wantFailedReports(t, w, 1, limpet.ErrInstanceClosing.Error())

		send(counterTask(addOnceAction, "b", 1)) // fails, and waits for the shared call before its close
		waiting := counterTask(peekAction, "b", 1)
		waiting.TaskRunExternalId = "waiting"
		send(waiting)
		w.takeReports()
		send(counterTask(freeAction, "b", 1))
		wantFailedReports(t, w, 1, limpet.ErrInstanceClosing.Error())
		s.wantSteps("add b")
		close(proceed)
		s.wantSteps("close b")
	})
}

func TestSharedCallWithAHigherFenceReplacesTheInstance(t *testing.T) {
	testLiveWorker(t, sharedGrace, func(s *liveCounters, w *fakeCluster, send func(*compat.AssignedAction)) {
		s.on("peek", awaitInterruption)
		send(counterTask(peekAction, "a", 1))
		send(counterTask(peekAction, "a", 2))
		s.wantSteps("load a, peek a")
		time.Sleep(sharedGrace)
		s.wantSteps("close a, load a, peek a")
		wantFailedReports(t, w, 1, limpet.ErrInstanceClosing.Error())
	})
}

func TestStalledSharedMethodIsNotSweptButAbandonedByAFreeRun(t *testing.T) {
	testLiveWorker(t, time.Hour, func(s *liveCounters, w *fakeCluster, send func(*compat.AssignedAction)) {
		proceed := make(chan struct{})
		s.on("peek", blockUntil(proceed))
		send(counterTask(peekAction, "a", 1))
		time.Sleep(2 * time.Minute)
		if asked := w.takeCalls("FindStaleKeys"); len(asked) > 0 {
			t.Errorf("the worker has asked about %v", asked)
		}
		release := counterTask(freeAction, "a", 1)
		release.ActionPayload = strings.Replace(release.GetActionPayload(), `"idle"`, `"released"`, 1)
		send(release)
		time.Sleep(abandonAfter - time.Millisecond)
		s.wantSteps("load a, peek a")
		time.Sleep(time.Millisecond)
		s.wantSteps("save a, close a")
		wantFailedReports(t, w, 1, limpet.ErrInstanceClosing.Error())
		send(counterTask(peekAction, "a", 2))
		close(proceed)
		s.wantSteps("load a, peek a")
	})
}

func TestCloseAbandonsASharedMethodThatIgnoresItsContext(t *testing.T) {
	testLiveWorker(t, sharedGrace+abandonAfter, func(s *liveCounters, w *fakeCluster, send func(*compat.AssignedAction)) {
		proceed := make(chan struct{})
		defer close(proceed)
		s.on("peek", blockUntil(proceed))
		send(counterTask(peekAction, "a", 1))
		send(counterTask(peekAction, "a", 2))
		time.Sleep(sharedGrace + abandonAfter)
		s.wantSteps("load a, peek a, close a, load a, peek a")
		wantFailedReports(t, w, 1, limpet.ErrInstanceClosing.Error())
	})
}

// exclusive notices a shared method that runs on an instance which isn't loaded, or beside Close.
type exclusive struct {
	limpet.Stored[chatMemory]

	isOpen bool // without a lock, so that the race detector checks it too
	peeks  atomic.Int32
	t      *testing.T
}

func (e *exclusive) Load(limpet.Context) error   { e.isOpen = true; return nil }
func (*exclusive) Rollback(limpet.Context) error { return errInjected }

func (e *exclusive) Close() error {
	if e.isOpen = false; e.peeks.Load() != 0 {
		e.t.Error("Close has run beside a shared method")
	}
	return nil
}

func TestParallelSharedCallsSeeOnlyOpenInstancesAndCommittedState(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		cluster := limpettest.New(t, newCounterService(t).logOption())
		class := limpet.NewClass(cluster.Client(), "e", func() *exclusive { return &exclusive{t: t} }, limpet.ClassOptions{})
		add := limpet.NewMethod(class, "add", func(e *exclusive, _ limpet.Context, line string) (int, error) {
			e.State.Lines = append(e.State.Lines, line)
			return 0, map[string]error{"bad": errInjected}[line]
		})
		peek := limpet.NewMethod(class, "peek", func(e *exclusive, ctx limpet.Context, _ struct{}) ([]string, error) {
			e.peeks.Add(1)
			defer e.peeks.Add(-1)
			state, err := e.CopyState(ctx)
			if err != nil || !e.isOpen {
				return nil, errors.Join(err, errInjected)
			}
			return state.Lines, nil
		}, limpet.WithShared())
		cluster.StartWorker(limpet.WithClasses(class))
		var readers sync.WaitGroup
		var committed atomic.Int32
		const rounds = 30
		for range 3 {
			readers.Go(func() {
				for range rounds {
					atLeast := int(committed.Load())
					if lines, err := peek.Call(t.Context(), "k", struct{}{}); err != nil || len(lines) < atLeast || slices.Contains(lines, "bad") {
						t.Errorf("got the lines %q and the error %v, want at least %d good lines", lines, err, atLeast)
					}
				}
			})
		}
		for i := range rounds {
			if _, err := add.Call(t.Context(), "k", []string{"good", "good", "bad"}[i%3]); err == nil {
				committed.Add(1)
			}
			if i%4 == 0 {
				wantNoError(t, cluster.Release("e", "k"))
			}
		}
		readers.Wait()
	})
}

// liveChats is the class "chat" with the shared method peek, and the method once, which must not run twice.
type liveChats struct {
	*chatService

	peek, once *limpet.Method[string, []string]
}

// Peek returns the committed lines. It appends the text, unless that is empty.
func (c *storedChat) Peek(ctx limpet.Context, text string) ([]string, error) {
	if err := c.service.step(ctx, "peek", text); err != nil {
		return nil, err
	}
	state, err := c.CopyState(ctx)
	if err != nil {
		return nil, err
	}
	if text != "" {
		state.Lines = append(state.Lines, text)
	}
	return state.Lines, nil
}

func (s *liveChats) declareLive(c *limpet.Client) limpet.WorkerOption {
	class := limpet.NewClass(c, "chat", func() *storedChat { return &storedChat{service: s.chatService} }, limpet.ClassOptions{Keep: time.Hour})
	s.client, s.say = c, limpet.NewMethod(class, "say", (*storedChat).Say)
	s.peek = limpet.NewMethod(class, "peek", (*storedChat).Peek, limpet.WithShared())
	s.once = limpet.NewMethod(class, "once", (*storedChat).Say, limpet.WithAtMostOnce())
	return limpet.WithClasses(class)
}

func startLiveChats(t *testing.T, opts ...limpet.Option) *liveChats {
	t.Helper()
	s := &liveChats{chatService: &chatService{counterService: newCounterService(t)}}
	s.cluster = limpettest.New(t, append(opts, s.logOption())...)
	s.cluster.StartWorker(s.declareLive(s.cluster.Client()))
	return s
}

func (s *liveChats) begin(method *limpet.Method[string, []string], text string) *limpet.Call[[]string] {
	s.t.Helper()
	call, err := method.Start(s.t.Context(), "k", text)
	if err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
	return call
}

func (s *liveChats) wantLines(call *limpet.Call[[]string], want string) {
	s.t.Helper()
	if got, err := call.Result(s.t.Context()); fmt.Sprint(got) != want || err != nil {
		s.t.Errorf("got %v and the error %v, want %s", got, err, want)
	}
}

func TestSharedMethodSeesOnlyCommittedState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var loads atomic.Int32
		returns, commits, reads := make(chan struct{}), make(chan struct{}), make(chan struct{})
		s := startLiveChats(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.CommitCallRequest); ok && r.GetOutput() == `{"output":["a","b"]}` && !r.GetCommit().GetIsShared() {
				<-commits
			}
			if _, ok := request.(*limpetv1.LoadStateRequest); ok {
				loads.Add(1)
			}
			return send()
		}))
		s.wantLines(s.begin(s.peek, ""), "[]")
		s.wantAnswer("a", "[a]")
		s.on("say", blockUntil(returns))
		s.on("peek", blockUntil(reads))
		running, slow := s.begin(s.say, "b"), s.begin(s.peek, "")
		s.wantLines(s.begin(s.peek, ""), "[a]")
		wantCode(t, resultError(t, s.begin(s.peek, "x")), limpet.CodeBadState, "state.lines")
		close(returns)
		synctest.Wait()
		s.wantLines(s.begin(s.peek, ""), "[a]") // the commit is on its way
		close(commits)
		s.wantLines(running, "[a b]")
		s.wantLines(s.begin(s.peek, ""), "[a b]")
		s.wantAnswer("c", "[a b c]")
		close(reads)
		s.wantLines(slow, "[a]")
		if loads.Load() != 0 {
			t.Errorf("the worker has read the state %d times, although it had each version", loads.Load())
		}
		s.cluster.SetState("chat", "k", chatMemory{Lines: []string{"imported"}})
		s.wantLines(s.begin(s.peek, ""), "[imported]")
		s.cluster.SetState("chat", "k", map[string]any{"lines": 1.0})
		wantCode(t, resultError(t, s.begin(s.peek, "")), limpet.CodeBadState, "doesn't fit")
	})
}

func TestSharedMethodReportsItsWaits(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		s := startLiveCounters(t, limpet.ClassOptions{}, intercept(func(request, reply any, send func() error) error {
			r, ok := request.(*limpetv1.ReportWaitsRequest)
			if !ok || len(r.GetWaits()) == 0 {
				return send()
			}
			reply.(*limpetv1.ReportWaitsResponse).Circles = []*limpetv1.Circle{{Wait: r.GetWaits()[0]}} //nolint:forcetypeassert // the reply to this request has this type
			return nil
		}))
		s.on("add", awaitInterruption)
		other := s.start(s.add, "b")
		s.on("peek", func(ctx limpet.Context) error {
			_, err := other.Instance(ctx)
			return err
		})
		s.wantFailure(s.peek, "wait for each other")
	})
}

func TestCallThatMustNotRunTwice(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startLiveCounters(t, limpet.ClassOptions{}, limpet.WithInterceptor(func(ctx context.Context, _ limpet.TaskInfo, next func(context.Context) error) error {
			if err := next(ctx); !errors.Is(err, errInjected) {
				return err
			}
			return next(ctx)
		}))
		s.on("add", failStep, awaitInterruption)
		s.wantFailure(s.once, errInjected.Error())
		running, waiting := s.start(s.once, "a"), s.start(s.once, "a")
		s.wantSteps("load a, add a, add a")
		s.cluster.KillWorker()
		wantCode(t, resultError(t, running), limpet.CodeWorkerLost)
		wantNoError(t, resultError(t, waiting))
		s.wantTotal(s.once, 2)
	})
}

func TestWorkerThatKeepsItsKeysOutlastsAnOutageDuringItsStop(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		var isDown atomic.Bool
		s := startLiveCounters(t, limpet.ClassOptions{OnStop: limpet.KeepUntilIdle, Fenced: true}, intercept(func(request, _ any, send func() error) error {
			if _, isDrain := request.(*limpetv1.DrainWorkerRequest); !isDrain {
				return send()
			}
			if isDown.Load() {
				return status.Error(codes.Unavailable, "injected")
			}
			return nil // the cluster keeps the key on the worker
		}))
		s.wantTotal(s.add, 1)
		isDown.Store(true)
		stopped := transporttest.Start(func() (any, error) { return nil, s.cluster.RestartWorker() })
		time.Sleep(4 * time.Second)
		s.wantSteps("load a, add a, save a")
		isDown.Store(false)
		time.Sleep(10 * time.Second)
		s.wantTotal(s.add, 2)
		s.wantSteps("add a")
		_, err := stopped.Wait()
		wantNoError(t, err)
		s.wantSteps("save a, close a")
	})
}

func TestWaitForTheInstanceOfARunningCallEndsWithItsContext(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := startLiveChats(t)
		s.on("say", awaitInterruption)
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := s.begin(s.say, "x").Instance(ended); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want the error of the context", err)
		}
	})
}

func readChunks[Out any](t *testing.T, call *limpet.Call[Out]) (chunks []limpet.Chunk) {
	t.Helper()
	for chunk, err := range call.Stream(t.Context()) {
		wantNoError(t, err)
		chunks = append(chunks, chunk)
	}
	return chunks
}

func TestValuesAreStreamedInOrderWithText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, _ := startCounters(t)
		var ended limpet.Context
		s.on("add", func(ctx limpet.Context) (err error) {
			ended = ctx
			for want, value := range map[string]any{"value.x is NaN": map[string]any{"x": math.NaN()}, "is null": nil, "null:": (*int)(nil), "UTF-8": json.RawMessage("[\"\xff\"]")} {
				wantText(t, fmt.Sprint(limpet.StreamValue(ctx, value)), want)
			}
			wantNoError(t, ctx.Stream([]byte("ä")[:1]))
			wantNoError(t, ctx.Stream([]byte("ä")[1:]))
			for _, value := range []any{amount{1}, "1", 0, false, json.RawMessage(` "x"`)} {
				err = errors.Join(err, limpet.StreamValue(ctx, value))
			}
			return err
		})
		want := []limpet.Chunk{{Text: "ä"}, {JSON: `{"n":1}`}, {Text: "1"}, {JSON: "0"}, {JSON: "false"}, {Text: "x"}}
		if got := readChunks(t, s.start(s.add, "a")); !slices.Equal(got, want) {
			t.Errorf("got the chunks %+v, want %+v", got, want)
		}
		wantText(t, fmt.Sprint(limpet.StreamValue(ended, 1)), "only a running method")
	})
}

func TestLiveClassOnTheWire(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, w := &liveCounters{counterService: newCounterService(t)}, newFakeCluster(t)
		options := limpet.ClassOptions{NeverEvict: true, OnStop: limpet.KeepUntilIdle, Version: math.MaxInt32}
		_, stop := w.startWorker(t, s.declareLive(w.client, options), declareNoOp(w.client, new(withoutHooks), limpet.ClassOptions{OnStop: limpet.HandOver}))
		var got []string
		for _, put := range takeRequests[*limpetv1.PutClassWorkflowRequest](w, "PutClassWorkflow") {
			var flow compatv1.CreateWorkflowVersionRequest
			wantNoError(t, proto.Unmarshal(put.GetWorkflow(), &flow))
			if put.GetOptions().GetShared() {
				got = append(got, flow.GetName())
			}
		}
		if want := []string{"counter.peek"}; !slices.Equal(got, want) {
			t.Errorf("got the shared workflows %q, want %q", got, want)
		}
		register := w.takeCalls("Register")[0]
		var declared limpetv1.WorkerClasses
		wantNoError(t, proto.Unmarshal([]byte(register.header.Get(limpetv1.HeaderClasses)[0]), &declared))
		want := &limpetv1.WorkerClass{Space: "counter", Version: math.MaxInt32, NeverEvicts: true, KeepsUntilIdle: true}
		want.SharedMethods, want.AtMostOnceMethods = []string{"peek"}, []string{"once"}
		if len(declared.GetClasses()) != 1 || !proto.Equal(declared.GetClasses()[0], want) {
			t.Errorf("got the classes %v, want only %v", &declared, want)
		}
		if r, _ := register.request.(*compat.WorkerRegisterRequest); r.GetSlotConfig()[limpetv1.SharedSlotType] != limpetv1.SharedSlots {
			t.Errorf("got the slots %v", r.GetSlotConfig())
		}
		wantNoError(t, stop())
	})
}

func TestInvalidLiveClassesAreRejected(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newFakeCluster(t).client
		var none limpet.ClassOptions
		for want, class := range map[string]limpet.WorkerOption{
			"WithSave or WithShared":    declareNoOp(c, new(counter), none, limpet.WithShared(), limpet.WithSave()),
			"WithRetries is 1":          declareNoOp(c, new(counter), none, limpet.WithAtMostOnce(), limpet.WithRetries(1)),
			"WithMaxReassignments is 2": declareNoOp(c, new(counter), none, limpet.WithMaxReassignments(2), limpet.WithAtMostOnce()),
			`OnStop is "keep"`:          declareNoOp(c, new(counter), limpet.ClassOptions{OnStop: "keep"}),
			"Version is -1":             declareNoOp(c, new(counter), limpet.ClassOptions{Version: -1}),
		} {
			_, err := limpet.NewWorker(c, "w", class)
			wantText(t, fmt.Sprint(err), want)
		}
	})
}

func TestLiveClassWithRealServices(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		s, cluster := &liveChats{chatService: &chatService{counterService: newCounterService(t)}}, transporttest.New(t, transporttest.Config{})
		dial := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return cluster.Nodes[0].Connect(ctx) })
		client, err := limpet.New(limpet.WithToken(cluster.Token), limpet.WithEndpoints("node:0"), s.logOption(), limpet.WithDialOptions(dial))
		wantNoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		worker, err := limpet.NewWorker(client, "w", s.declareLive(client), limpet.WithoutGossip(), limpet.WithDrainTimeout(0), limpet.WithSlots(1))
		wantNoError(t, err)
		running := transporttest.Start(func() (any, error) { return nil, worker.Run(t.Context()) })
		t.Cleanup(func() { _, _ = running.Wait() })
		synctest.Wait()

		first := wantInstance(t, s.begin(s.once, "a"), true)
		proceed := make(chan struct{})
		s.on("say", func(limpet.Context) error { <-proceed; return errInjected })
		s.on("rollback", failStep)
		s.on("peek", func(ctx limpet.Context) error {
			return errors.Join(ctx.Stream([]byte("1")), limpet.StreamValue(ctx, 1))
		})
		long, peek := s.begin(s.say, "x"), s.begin(s.peek, "")
		s.wantLines(peek, "[a]")
		if got, want := readChunks(t, peek), []limpet.Chunk{{Text: "1"}, {JSON: "1"}}; !slices.Equal(got, want) {
			t.Errorf("got the chunks %+v, want %+v", got, want)
		}
		close(proceed)
		if wantInstance(t, long, false) != first || wantInstance(t, s.begin(s.peek, ""), true) == first {
			t.Error("the ID must change with the instance")
		}
		wantInstance(t, s.begin(s.say, "b"), true)
		s.wantStored("[a b]")
	})
}
