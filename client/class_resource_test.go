//nolint:thelper // the functions that get t are the bodies of tests
package limpet_test

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// model has a folder, so that the tests see that the claim comes first.
type model struct {
	storesNothing
	softFiles

	GPU limpet.Resource

	service *modelService
}

func (m *model) Load(ctx limpet.Context) error { return m.service.step(ctx, "load", m.Key) }

func (m *model) Close() error { return m.service.step(nil, "close", m.Key) }

func (m *model) Ask(ctx limpet.Context, _ struct{}) (float64, error) {
	return m.GPU.Amount(), m.service.step(ctx, "ask", m.Key)
}

// modelService has the classes "model" and "draft", which share 24 of the resource gpu. Its steps include the claims.
type modelService struct {
	*counterService

	cluster          *limpettest.Cluster
	ask, peek, draft *limpet.Method[struct{}, float64]
	units            atomic.Value // the result of the amount function
	// answerClaim can change or delay the answer to the next claim.
	answerClaim atomic.Pointer[func(*limpetv1.ClaimResourceResponse) error]
	// lostKey is reported as stale.
	lostKey atomic.Value
	// failureTimes has the call times of the latest reported failure.
	failureTimes atomic.Value
	// isFailureFinal is true if that report forbids a retry.
	isFailureFinal atomic.Bool
	claimedFence   atomic.Int64
}

func testModels(t *testing.T, limit time.Duration, test func(*testing.T, *modelService)) {
	t.Helper()
	testkit.Within(t, limit, func(t *testing.T) {
		s := &modelService{counterService: newCounterService(t)}
		s.units.Store(14.0)
		s.cluster = limpettest.New(t, limpet.WithLogger(slog.New(slog.NewTextHandler(s, nil))), limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(s.interceptCall)))
		models, drafts := s.newClass("model"), s.newClass("draft")
		s.ask, s.peek = limpet.NewMethod(models, "ask", (*model).Ask), limpet.NewMethod(models, "peek", (*model).Ask, limpet.WithShared())
		s.draft = limpet.NewMethod(drafts, "ask", (*model).Ask)
		s.cluster.StartWorker(limpet.WithClasses(models, drafts), limpet.WithResources(map[string]float64{"gpu": 24}))
		synctest.Wait()
		s.log.Reset()
		test(t, s)
	})
}

func (s *modelService) newClass(name string) *limpet.Class[*model] {
	class := limpet.NewClass(s.cluster.Client(), name, func() *model { return &model{service: s} }, limpet.ClassOptions{})
	class.SetAmount(func(ctx limpet.Context, key string) (float64, error) {
		units, _ := s.units.Load().(float64)
		return units, s.step(ctx, "amount", key)
	})
	return class
}

func (s *modelService) interceptCall(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if r, ok := request.(*compat.StepActionEvent); ok && r.GetEventType() == compat.StepActionEventType_STEP_EVENT_TYPE_FAILED {
		headers, _ := metadata.FromOutgoingContext(ctx)
		s.failureTimes.Store(headers[limpetv1.HeaderCallTimes][0])
		s.isFailureFinal.Store(r.GetShouldNotRetry())
		_ = s.step(nil, "report", "failure")
	}
	err := invoke(ctx, method, request, reply, conn, opts...)
	switch r := request.(type) {
	case *limpetv1.ClaimResourceRequest:
		if r.GetKey().GetSpace() == "level" { // the worker's check of the cluster
			break
		}
		s.claimedFence.Store(r.GetKey().GetFence())
		_ = s.step(nil, "claim", fmt.Sprint(r.GetAmount()))
		if answer := s.answerClaim.Swap(nil); answer != nil {
			return (*answer)(reply.(*limpetv1.ClaimResourceResponse)) //nolint:forcetypeassert // it belongs to the request
		}
	case *limpetv1.GetFolderRequest:
		_ = s.step(nil, "folder", r.GetKey().GetKey())
	case *limpetv1.FindStaleKeysRequest:
		for _, key := range r.GetKeys() {
			if res, ok := reply.(*limpetv1.FindStaleKeysResponse); ok && key.GetKey() == s.lostKey.Load() {
				res.Keys = append(res.Keys, key)
			}
		}
	}
	return err
}

func (s *modelService) onNextClaim(answer func(*limpetv1.ClaimResourceResponse) error) {
	s.answerClaim.Store(&answer)
}

func (s *modelService) begin(method *limpet.Method[struct{}, float64]) *limpet.Call[float64] {
	s.t.Helper()
	call, err := method.Start(s.t.Context(), "a", struct{}{})
	if err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
	return call
}

func (s *modelService) wantAmount(call *limpet.Call[float64], want float64) {
	s.t.Helper()
	if got, err := call.Result(s.t.Context()); got != want || err != nil {
		s.t.Fatalf("got the amount %v and the error %v, want %v", got, err, want)
	}
}

// wantFailedLoad checks that a call fails, with the times by which the cluster recognizes a failed load.
func (s *modelService) wantFailedLoad(method *limpet.Method[struct{}, float64], parts ...string) {
	s.t.Helper()
	_, err := method.Call(s.t.Context(), "a", struct{}{})
	wantCode(s.t, err, limpet.CodeCrash, parts...)
	if times := strings.Split(fmt.Sprint(s.failureTimes.Load()), ","); times[0] == "0" || times[1] != "0" {
		s.t.Errorf("got the call times %v, want a time for the load, and none for the method", times)
	}
}

func (s *modelService) wantEmptyLog() {
	s.t.Helper()
	synctest.Wait()
	if s.log.Len() > 0 {
		s.t.Errorf("got the log %s, want none", &s.log)
	}
}

func TestResourceIsClaimedBeforeEachLoad(t *testing.T) {
	testModels(t, 0, func(t *testing.T, s *modelService) {
		s.wantAmount(s.begin(s.ask), 14)
		s.wantAmount(s.begin(s.peek), 14)
		s.wantSteps("amount a, claim 14000, folder a, load a, ask a, ask a")

		firstFence := s.claimedFence.Load()
		s.units.Store(100.0) // the fake has no limit
		s.cluster.SetState("model", "a", map[string]int{"other": 1})
		s.wantAmount(s.begin(s.ask), 100)
		s.wantSteps("close a, amount a, claim 100000, folder a, load a, ask a")
		if got := s.claimedFence.Load(); got <= firstFence {
			t.Errorf("the reload has claimed with the fence %d, want the renewed fence above %d", got, firstFence)
		}
		s.wantEmptyLog()
	})
}

func TestAmountsAreRoundedUp(t *testing.T) {
	testModels(t, 0, func(t *testing.T, s *modelService) {
		for units, want := range map[float64]int64{
			math.Nextafter(0.3, 1): 300, math.Nextafter(2, 1): 2000, 1.1: 1100, 1.0001: 1001, 1e-9: 1, 1e12 - 1: 1e15 - 1000, 1e12: 1e15,
		} {
			s.units.Store(units)
			s.wantAmount(s.begin(s.ask), units)
			wantNoError(t, s.cluster.Release("model", "a"))
			s.wantSteps(fmt.Sprintf("amount a, claim %d, folder a, load a, ask a, close a", want))
		}
	})
}

func TestFailedAmountFunctionIsAFailedLoad(t *testing.T) {
	testModels(t, 0, func(_ *testing.T, s *modelService) {
		for _, failure := range []func(limpet.Context) error{failStep, panicInStep} {
			s.on("amount", failure)
			s.wantFailedLoad(s.ask, `model "a"`, errInjected.Error())
			s.wantSteps("amount a, report failure")
		}
		for _, units := range []float64{0, -1, math.NaN(), math.Inf(1), 1e12 + 1} {
			s.units.Store(units)
			s.wantFailedLoad(s.peek, `model "a"`, fmt.Sprintf("gpu is %v", units), "above 0 and at most 1e12")
			s.wantSteps("amount a, report failure")
		}
	})
}

func TestCallTimesTellAFailedLoadFromAFailedMethod(t *testing.T) {
	testModels(t, 0, func(t *testing.T, s *modelService) {
		for _, method := range []*limpet.Method[struct{}, float64]{s.ask, s.peek} {
			s.on("load", failStep)
			s.wantFailedLoad(method, errInjected.Error())
			s.wantSteps("amount a, claim 14000, folder a, load a, close a, report failure")

			s.on("ask", panicInStep)
			_, err := method.Call(t.Context(), "a", struct{}{})
			wantCode(t, err, limpet.CodeCrash)
			if times := strings.Split(fmt.Sprint(s.failureTimes.Load()), ","); times[0] == "0" || times[1] == "0" {
				t.Errorf("got the call times %v, want times for the load and the method", times)
			}
			wantNoError(t, s.cluster.Release("model", "a"))
			s.wantSteps("amount a, claim 14000, folder a, load a, ask a, report failure, close a")
		}
	})
}

func TestClaimIsRepeatedOnlyAfterATransientError(t *testing.T) {
	testModels(t, time.Second, func(_ *testing.T, s *modelService) {
		s.onNextClaim(func(*limpetv1.ClaimResourceResponse) error { return status.Error(codes.FailedPrecondition, "no room") })
		s.wantFailedLoad(s.ask, `claim 14 of gpu for model "a"`, "no room")
		s.wantSteps("amount a, claim 14000, report failure")

		s.onNextClaim(func(*limpetv1.ClaimResourceResponse) error { return status.Error(codes.Unavailable, "no leader") })
		s.wantAmount(s.begin(s.ask), 14)
		s.wantSteps("amount a, claim 14000, claim 14000, folder a, load a, ask a")
	})
}

func TestRefusedClaimEndsItsAttemptsQuietly(t *testing.T) {
	testModels(t, 0, func(_ *testing.T, s *modelService) {
		proceed := make(chan struct{})
		s.onNextClaim(func(res *limpetv1.ClaimResourceResponse) error { <-proceed; res.IsStale = true; return nil })
		s.begin(s.ask)
		s.begin(s.peek)
		close(proceed)
		s.wantSteps("amount a, claim 14000")
		s.wantEmptyLog()
	})
}

func TestKeyReturnsBeforeItsClaimIsRefused(t *testing.T) {
	testModels(t, 0, func(_ *testing.T, s *modelService) {
		proceed := make(chan struct{})
		s.onNextClaim(func(res *limpetv1.ClaimResourceResponse) error { <-proceed; res.IsStale = true; return nil })
		s.begin(s.ask)
		s.cluster.DeleteState("model", "a") // raises the fence
		returned := s.begin(s.peek)
		close(proceed)
		s.wantAmount(returned, 14)
		s.wantSteps("amount a, claim 14000, amount a, claim 14000, folder a, load a, ask a")
		s.wantEmptyLog()
	})
}

func TestFailureAfterACompleteLoadIsNoFailedLoad(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := &modelService{counterService: newCounterService(t)}
		cluster := limpettest.New(t, s.logOption(), limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(s.interceptCall)))
		cluster.StartWorker(s.declare(cluster.Client(), limpet.ClassOptions{}))
		s.stored["a"] = storedCounter{lastCall: "invalid"}
		s.wantFailure(s.addOnce, "LastCall")
		s.wantSteps("load a, close a, report failure")
		if times := strings.Split(fmt.Sprint(s.failureTimes.Load()), ","); times[0] == "0" || times[1] != "1" {
			t.Errorf("got the call times %v, want a time for the load, and 1 for the method", times)
		}
	})
}

// sizedCounter needs the amount in its key, such as 14 for "14-a".
type sizedCounter struct {
	counter

	GPU limpet.Resource
}

// testOwnTotal runs a worker with a total of 24 and two classes. The test starts it, so the fake can't remove its limit, but grants all claims.
// Its methods have the given timeout.
func testOwnTotal(t *testing.T, limit, timeout time.Duration, test func(_ *modelService, add, addOther *limpet.Method[amount, int])) {
	t.Helper()
	testkit.Within(t, limit, func(t *testing.T) {
		s := &modelService{counterService: newCounterService(t)}
		client := limpettest.New(t, limpet.WithLogger(slog.New(slog.NewTextHandler(s, nil))), limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(s.interceptCall))).Client()
		options := []limpet.WorkerOption{limpet.WithResources(map[string]float64{"gpu": 24}), limpet.WithoutGossip(), limpet.WithDrainTimeout(0)}
		declare := func(name string) *limpet.Method[amount, int] {
			class := limpet.NewClass(client, name, func() *sizedCounter { return &sizedCounter{counter: counter{service: s.counterService}} }, limpet.ClassOptions{Saves: limpet.OnLeave})
			class.SetAmount(func(_ limpet.Context, key string) (float64, error) {
				return strconv.ParseFloat(strings.Split(key, "-")[0], 64)
			})
			method := limpet.NewMethod(class, "add", (*sizedCounter).Add, limpet.WithExecutionTimeout(timeout))
			options = append(options, limpet.WithClasses(class))
			return method
		}
		add, addOther := declare("one"), declare("other")
		w, err := limpet.NewWorker(client, "w", options...)
		wantNoError(t, err)
		var running sync.WaitGroup
		running.Go(func() { _ = w.Run(t.Context()) }) // reports the unsaved counters
		defer running.Wait()
		defer w.Stop()
		synctest.Wait()
		test(s, add, addOther)
	})
}

func TestInstanceOfALostKeyIsClosedBeforeItsAmountIsUsedAgain(t *testing.T) {
	testOwnTotal(t, 0, time.Minute, func(s *modelService, add, addOther *limpet.Method[amount, int]) {
		s.start(addOther, "14-lost")
		s.lostKey.Store("14-lost")
		s.start(add, "10-a")
		s.wantSteps("claim 14000, load 14-lost, add 14-lost, claim 10000, load 10-a, add 10-a")
		s.start(add, "14-b")
		s.wantSteps("claim 14000, close 14-lost, load 14-b, add 14-b")
	})
}

func TestLoadWaitsUntilItsAmountIsFreeInTheProcess(t *testing.T) {
	testOwnTotal(t, 15*time.Second, 10*time.Second, func(s *modelService, add, addOther *limpet.Method[amount, int]) {
		returned, closed := make(chan struct{}), make(chan struct{})
		s.on("load", failStep) // a failed load holds nothing
		s.start(add, "24-failed")
		s.wantSteps("claim 24000, load 24-failed, close 24-failed, report failure")
		s.on("add", blockUntil(returned))
		s.on("close", blockUntil(closed))
		s.start(addOther, "14-lost")
		s.lostKey.Store("14-lost")

		_, err := s.start(add, "14-late").Result(s.t.Context())
		wantCode(s.t, err, limpet.CodeTimeout)
		s.wantLog("a load waits for its resource", "key=14-late")
		s.start(add, "14-a")
		s.wantSteps("claim 14000, load 14-lost, add 14-lost, claim 14000, claim 14000")
		close(returned)
		time.Sleep(5 * time.Second)
		s.wantSteps("close 14-lost")
		close(closed)
		s.wantSteps("load 14-a, add 14-a")
	})
}

func TestLoadThatOutlastsItsCallFreesItsAmount(t *testing.T) {
	testOwnTotal(t, 10*time.Second, 10*time.Second, func(s *modelService, add, addOther *limpet.Method[amount, int]) {
		s.on("load", func(ctx limpet.Context) error { <-ctx.Done(); return ctx.Err() })
		_, err := s.start(addOther, "14-slow").Result(s.t.Context())
		wantCode(s.t, err, limpet.CodeTimeout)
		s.wantSteps("claim 14000, load 14-slow, close 14-slow")
		s.start(add, "14-a")
		s.wantSteps("claim 14000, load 14-a, add 14-a")
	})
}

// weights is a class whose errors refer to its instance.
type weights struct {
	storesNothing
	needsGPU

	onLoad func(*weights) error
}

func (w *weights) Load(limpet.Context) error { return w.onLoad(w) }
func (w *weights) Error() string             { return "out of memory" }

func TestLibraryKeepsNoInstanceWhoseAmountIsFree(t *testing.T) {
	for name, load := range map[string]func(*weights) error{
		"error":   func(w *weights) error { return w },
		"panic":   func(w *weights) error { panic(w) },
		"release": func(*weights) error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				var latest weak.Pointer[weights]
				cluster := limpettest.New(t, limpet.WithLogger(slog.New(slog.DiscardHandler)))
				class := limpet.NewClass(cluster.Client(), "weights", func() *weights {
					if runtime.GC(); latest.Value() != nil {
						t.Error("the previous instance is still in memory")
					}
					w := &weights{onLoad: load}
					latest = weak.Make(w)
					return w
				}, limpet.ClassOptions{})
				ask := func(*weights, limpet.Context, struct{}) (int, error) { return 0, nil }
				methods := []*limpet.Method[struct{}, int]{limpet.NewMethod(class, "ask", ask), limpet.NewMethod(class, "peek", ask, limpet.WithShared())}
				cluster.StartWorker(limpet.WithClasses(class))
				for i := range 3 {
					if _, err := methods[i%2].Call(t.Context(), fmt.Sprint(i), struct{}{}); (err == nil) != (name == "release") {
						t.Fatalf("got the error %v", err)
					}
					wantNoError(t, cluster.Release("weights", fmt.Sprint(i)))
				}
			})
		})
	}
}

func TestLoadFailsAfter20SecondsWithoutRoom(t *testing.T) {
	for _, stuck := range []string{"add", "close"} {
		testOwnTotal(t, 20*time.Second, time.Minute, func(s *modelService, add, addOther *limpet.Method[amount, int]) {
			returned := make(chan struct{})
			s.on(stuck, blockUntil(returned))
			s.start(addOther, "14-lost")
			s.lostKey.Store("14-lost")
			testkit.Takes(s.t, 20*time.Second, func() {
				_, err := s.start(add, "12.5-a").Result(s.t.Context())
				wantCode(s.t, err, limpet.CodeCrash, `load of one "12.5-a" failed: it has waited 20 s for 12.5 of the resource gpu, `+
					`but 14 of the worker's total of 24 is still held by other keys; look for a method or hook that doesn't return`)
			})
			if times := strings.Split(fmt.Sprint(s.failureTimes.Load()), ","); times[0] != "20000000" || times[1] != "0" {
				t.Errorf("got the call times %v, want 20 s for the load, and none for the method", times)
			}
			if s.isFailureFinal.Load() {
				t.Error("the failure forbids a retry")
			}
			close(returned)
			synctest.Wait()
			_, err := s.start(add, "12.5-a").Result(s.t.Context())
			wantNoError(s.t, err)
		})
	}
}

func TestWaitForTheCloseOfAnotherKeyEndsWithItsCall(t *testing.T) {
	testOwnTotal(t, 10*time.Second, 10*time.Second, func(s *modelService, add, addOther *limpet.Method[amount, int]) {
		closed := make(chan struct{})
		defer close(closed)
		s.on("close", blockUntil(closed))
		s.start(addOther, "14-lost")
		s.lostKey.Store("14-lost")
		testkit.Takes(s.t, 10*time.Second, func() {
			_, err := s.start(add, "14-a").Result(s.t.Context())
			wantCode(s.t, err, limpet.CodeTimeout)
		})
		s.start(add, "14-a") // claims only if the first attempt has released the key's lock
		s.wantSteps("claim 14000, load 14-lost, add 14-lost, claim 14000, close 14-lost, claim 14000")
	})
}

type needsGPU struct {
	GPU limpet.Resource `amount:"14"`
}

type fixedModel struct {
	storesNothing
	needsGPU
}

func TestResourceOnTheWire(t *testing.T) {
	for _, c := range []struct {
		declare  func(*limpet.Client) limpet.WorkerOption
		totals   map[string]float64
		want     *limpetv1.ResourceOptions
		warnings []string
	}{
		{declareClass[fixedModel], map[string]float64{"gpu": 24.0009}, &limpetv1.ResourceOptions{Name: "gpu", Total: 24_000}, nil},
		{declareClass[fixedModel], map[string]float64{"gpu": math.Nextafter(8, 0)}, &limpetv1.ResourceOptions{Name: "gpu", Total: 8000}, nil},
		{declareClass[fixedModel], map[string]float64{"gpu": 0}, &limpetv1.ResourceOptions{Name: "gpu"}, []string{"gets no keys"}},
		{declareClass[fixedModel], map[string]float64{"GPU": 24}, &limpetv1.ResourceOptions{Name: "gpu"}, []string{"resource=GPU declared=[gpu]", "class=c resource=gpu"}},
		{declareClass[struct {
			storesNothing
			Memory limpet.Resource `amount:"0.5" resource:"gpu_memory"`
		}], map[string]float64{"gpu_memory": 1e12}, &limpetv1.ResourceOptions{Name: "gpu_memory", Total: limpetv1.MaxAmount}, nil},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			var declared limpetv1.WorkerClasses
			s := &workspaceService{counterService: newCounterService(t)}
			s.setIntercept(func(ctx context.Context, request, _ any) error {
				if _, ok := request.(*compat.WorkerRegisterRequest); ok {
					headers, _ := metadata.FromOutgoingContext(ctx)
					wantNoError(t, proto.Unmarshal([]byte(headers[limpetv1.HeaderClasses][0]), &declared))
					return status.Errorf(codes.InvalidArgument, "header %s: unknown option", limpetv1.HeaderClasses)
				}
				return nil
			})
			client := limpettest.New(t, limpet.WithLogger(slog.New(slog.NewTextHandler(s, nil))), limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(s.interceptCall))).Client()
			w, err := limpet.NewWorker(client, "w", c.declare(client), limpet.WithResources(c.totals), limpet.WithoutGossip())
			wantNoError(t, err)
			wantText(t, fmt.Sprint(w.Run(t.Context())), "unknown option")
			if got := declared.GetClasses()[0].GetResource(); !proto.Equal(got, c.want) {
				t.Errorf("got the resource %v, want %v", got, c.want)
			}
			if s.wantLog(c.warnings...); strings.Count(s.log.String(), "level=WARN") != len(c.warnings) {
				t.Errorf("got the log %s, want %d warnings", &s.log, len(c.warnings))
			}
		})
	}
}

func TestFakeNeedsNoTotal(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type plainModel struct {
			limpet.Instance
			needsGPU
		}
		s := &modelService{counterService: newCounterService(t)}
		cluster := limpettest.New(t, limpet.WithLogger(slog.New(slog.NewTextHandler(s, &slog.HandlerOptions{Level: slog.LevelWarn}))))
		class := limpet.NewClass(cluster.Client(), "model", func() *plainModel { return new(plainModel) }, limpet.ClassOptions{})
		ask := limpet.NewMethod(class, "ask", func(m *plainModel, _ limpet.Context, _ struct{}) (float64, error) { return m.GPU.Amount(), nil })
		cluster.StartWorker(limpet.WithClasses(class))
		s.wantAmount(s.begin(ask), 14)
		s.wantEmptyLog()
	})
}

func withAmount[T any, P interface {
	*T
	limpet.Stateful
}](amountOf func(limpet.Context, string) (float64, error),
) func(*limpet.Client) limpet.WorkerOption {
	return func(c *limpet.Client) limpet.WorkerOption {
		class := limpet.NewClass(c, "c", func() P { return new(T) }, limpet.ClassOptions{})
		class.SetAmount(amountOf)
		return limpet.WithClasses(class)
	}
}

func TestInvalidResourcesAreRejected(t *testing.T) {
	c, one := limpettest.New(t).Client(), func(limpet.Context, string) (float64, error) { return 1, nil }
	for want, declare := range map[string]func(*limpet.Client) limpet.WorkerOption{
		"GPU has no amount":   declareClass[model],
		"GPU has two amounts": withAmount[fixedModel](one),
		"SetAmount is nil":    withAmount[model](nil),
		"SetAmount needs":     withAmount[storesNothing](one),
		`amount is "14GB"`: declareClass[struct {
			storesNothing
			GPU limpet.Resource `amount:"14GB"`
		}],
		`amount is "0"`: declareClass[struct {
			storesNothing
			GPU limpet.Resource `amount:"0"`
		}],
		`amount is "NaN"`: declareClass[struct {
			storesNothing
			GPU limpet.Resource `amount:"NaN"`
		}],
		`name is "gpu-0"`: declareClass[struct {
			storesNothing
			GPU limpet.Resource `amount:"1" resource:"gpu-0"`
		}],
		"the limit is one": declareClass[struct {
			fixedModel
			Memory limpet.Resource `amount:"1"`
		}],
		"is a pointer": declareClass[struct {
			storesNothing
			GPU *limpet.Resource `amount:"1"`
		}],
	} {
		_, err := limpet.NewWorker(c, "w", declare(c))
		wantText(t, fmt.Sprint(err), want)
	}
	for want, totals := range map[string]map[string]float64{
		`"gpu" is -1`: {"gpu": -1}, `"gpu" is NaN`: {"gpu": math.NaN()}, `"other" is 2e+12`: {"other": 2e12}, `name is ""`: {"": 1},
	} {
		_, err := limpet.NewWorker(c, "w", declareClass[fixedModel](c), limpet.WithResources(totals))
		wantText(t, fmt.Sprint(err), "WithResources", want)
	}
}

func TestResourceWithoutAKeyHasNoAmount(t *testing.T) {
	defer func() { wantText(t, fmt.Sprint(recover()), "belongs to no key") }()
	_ = limpet.Resource{}.Amount()
}
