package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The contract has the cases for steps that all libraries share. This file has the cases for Go, and for the requests.

type tally struct {
	Counts map[string]int `json:"counts"`
}

type stepper struct{ limpet.Stored[tally] }

// stepBed has a stored class whose method executes the function of the test, with one retry.
type stepBed struct {
	t       *testing.T
	cluster *limpettest.Cluster
	method  *limpet.Method[struct{}, struct{}]
	body    atomic.Pointer[func(limpet.Context, *stepper) error]
	// runs counts the calls of draw.
	runs atomic.Int32
	// logs receives the warnings of the worker.
	logs *counterService
}

func newStepBed(t *testing.T, opts ...limpet.Option) *stepBed {
	t.Helper()
	b := &stepBed{t: t, logs: newCounterService(t)}
	logger := slog.New(slog.NewTextHandler(b.logs, &slog.HandlerOptions{Level: slog.LevelWarn}))
	b.cluster = limpettest.New(t, append([]limpet.Option{limpet.WithLogger(logger)}, opts...)...)
	class := limpet.NewClass(b.cluster.Client(), "stepper", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
	b.method = limpet.NewMethod(class, "run", func(s *stepper, ctx limpet.Context, _ struct{}) (struct{}, error) {
		if s.Key != "k" {
			return struct{}{}, nil
		}
		return struct{}{}, (*b.body.Load())(ctx, s)
	}, limpet.WithRetries(1))
	b.cluster.StartWorker(limpet.WithClasses(class))
	return b
}

func (b *stepBed) start(body func(limpet.Context, *stepper) error) *limpet.Call[struct{}] {
	b.t.Helper()
	b.body.Store(&body)
	call, err := b.method.Start(b.t.Context(), "k", struct{}{})
	wantNoError(b.t, err)
	return call
}

func (b *stepBed) call(body func(limpet.Context, *stepper) error) error {
	b.t.Helper()
	_, err := b.start(body).Result(b.t.Context())
	return err
}

func (b *stepBed) draw(context.Context) (int32, error) { return b.runs.Add(1), nil }

func (b *stepBed) wantRuns(want int32) {
	b.t.Helper()
	if got := b.runs.Load(); got != want {
		b.t.Errorf("functions of steps have run %d times, want %d", got, want)
	}
}

func failFirstAttempt(ctx limpet.Context) error {
	if ctx.RetryCount() == 0 {
		return errInjected
	}
	return nil
}

// do takes a step without a result.
func do(ctx context.Context, name string, fn func(context.Context) error, opts ...limpet.StepOption) error {
	_, err := limpet.Step(ctx, name, func(ctx context.Context) (struct{}, error) { return struct{}{}, fn(ctx) }, opts...)
	return err
}

func stepWithResult[T any](ctx context.Context, name string, result T) (T, error) {
	return limpet.Step(ctx, name, func(context.Context) (T, error) { return result, nil })
}

func TestAllAttemptsGetTheDecodedResultOfAStep(t *testing.T) {
	type receipt struct {
		Items []string
		Data  []byte
		Large int64
		At    time.Time
	}
	testkit.AtOnce(t, func(t *testing.T) {
		var got []string
		wantNoError(t, newStepBed(t).call(func(ctx limpet.Context, _ *stepper) error {
			r, err := stepWithResult(ctx, "a", &receipt{Data: []byte{255}, Large: 1<<62 + 1, At: time.Unix(int64(ctx.RetryCount()), 5).UTC()})
			got = append(got, fmt.Sprint(*r, r.Items != nil))
			return errors.Join(err, failFirstAttempt(ctx))
		}))
		const want = "{[] [255] 4611686018427387905 1970-01-01 00:00:00.000000005 +0000 UTC} true"
		if !slices.Equal(got, []string{want, want}) {
			t.Errorf("got the results %q, want twice %q", got, want)
		}
	})
}

func TestResultOfAStepMustFitItsType(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		for path, result := range map[string]any{"value.n": map[string]any{"n": 1}, "value is a func()": func() {}, "value.0": []any{"\xff"}} {
			wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				_, err := stepWithResult(ctx, "a", result)
				return err
			}), limpet.CodeBadState, path)
		}
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			_, err := stepWithResult(ctx, "a", struct{ hidden int }{1})
			return err
		}), limpet.CodeBadState, "value.hidden")
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) (err error) {
			if ctx.RetryCount() == 0 {
				_, err = stepWithResult(ctx, "a", "text")
			} else {
				_, err = limpet.Step(ctx, "a", b.draw)
			}
			return errors.Join(err, errInjected)
		}), limpet.CodeBadState, `value is "text"`, "`limpet step forget 'a' --run ", "its function runs again")
		b.wantRuns(0)
	})
}

func TestAtMostOnceFunctionWithoutAnOutcomeIsInterrupted(t *testing.T) {
	for name, end := range map[string]func(cancel func()) error{
		"panic":         func(func()) error { panic(errInjected) },
		"ended context": func(cancel func()) error { cancel(); return errInjected },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newStepBed(t)
				var id string
				var last error
				err := b.call(func(method limpet.Context, _ *stepper) error {
					ctx, cancel := context.WithCancel(method)
					defer cancel()
					last = do(ctx, "pay", func(ctx context.Context) error {
						b.runs.Add(1)
						id, _ = limpet.StepID(ctx)
						return end(cancel)
					}, limpet.AtMostOnce())
					return last
				})
				wantCode(t, err, limpet.CodeStepInterrupted, id)
				got, ok := errors.AsType[*limpet.StepInterruptedError](last)
				if !ok || *got != (limpet.StepInterruptedError{Name: "pay", ID: id}) || !errors.Is(last, limpet.ErrStepInterrupted) {
					t.Errorf("got the error %#v, want an interrupted step with the ID %s", last, id)
				}
				b.wantRuns(1)
			})
		})
	}
}

func TestResultIsStoredAfterTheContextOfItsStepHasEnded(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		wantNoError(t, b.call(func(method limpet.Context, _ *stepper) error {
			ctx, cancel := context.WithCancel(method)
			defer cancel()
			_, err := limpet.Step(ctx, "a", func(ctx context.Context) (int32, error) { cancel(); return b.draw(ctx) })
			cancel()
			if _, late := limpet.Step(ctx, "b", b.draw, limpet.AtMostOnce()); err != nil || !errors.Is(late, context.Canceled) {
				t.Errorf("got the errors %v and %v, want only the second step to be cancelled", err, late)
			}
			return failFirstAttempt(method)
		}))
		b.wantRuns(1)
	})
}

// describeError returns all properties of an error that a later attempt must find again.
func describeError(err error) string {
	app, _ := errors.AsType[*limpet.AppError](err)
	state, _ := errors.AsType[*limpet.StateError](err)
	run, _ := errors.AsType[*limpet.RunError](err)
	interrupted, _ := errors.AsType[*limpet.StepInterruptedError](err)
	return fmt.Sprintf("%q %#v %#v %#v %#v %t %t", err, app, state, run, interrupted, errors.Is(err, limpet.ErrOwnKey), errors.Is(err, context.DeadlineExceeded))
}

func TestStoredErrorOfAStepIsRebuilt(t *testing.T) {
	for code, failures := range map[string][]error{
		limpet.CodeCrash: {
			errors.New(""), errors.New(strings.Repeat("é\x01", 10_000)), fmt.Errorf("%w: %w", limpet.ErrOwnKey, context.DeadlineExceeded),
			fmt.Errorf("call: %w", &limpet.RunError{RunID: "r", Task: "t", Message: "m", Code: "c", HasCompleted: true}),
		},
		"sold_out":                 {&limpet.AppError{Code: "sold_out", Message: "m"}, fmt.Errorf("pay: %w", &limpet.AppError{Code: "sold_out", Message: "m"})},
		limpet.CodeStateLimit:      {&limpet.StateError{Code: limpet.CodeStateLimit, Message: "m"}},
		limpet.CodeStepInterrupted: {&limpet.StepInterruptedError{Name: "n", ID: "i"}},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newStepBed(t)
			for _, failure := range failures {
				var got []error
				wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					got = append(got, do(ctx, "a", func(context.Context) error { return failure }, limpet.AtMostOnce()))
					if ctx.RetryCount() == 0 {
						return errInjected
					}
					return got[1]
				}), code)
				if describeError(got[0]) != describeError(got[1]) || !errors.Is(got[0], failure) || !errors.Is(got[1], failure) || errors.Is(got[1], errInjected) || describeError(got[1]) != describeError(failure) {
					t.Errorf("got the errors %.200v and %.200s, want two copies of %.200s", got[0], describeError(got[1]), describeError(failure))
				}
			}
		})
	}
}

func TestRebuiltErrorKeepsItsRulesForRetries(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var report atomic.Pointer[compat.StepActionEvent]
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if e, ok := request.(*compat.StepActionEvent); ok && e.GetEventType() == compat.StepActionEventType_STEP_EVENT_TYPE_FAILED {
				report.Store(e)
			}
			return send()
		}))
		b.cluster.KillWorkerAfterStep("a")
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			return do(ctx, "a", func(context.Context) error { return limpet.NonRetryable(limpet.RetryAfter(errInjected, time.Hour)) }, limpet.AtMostOnce())
		}), limpet.CodeCrash)
		if e := report.Load(); e.GetRetryCount() != 1 || !e.GetShouldNotRetry() || e.GetRetryAfterMs() != time.Hour.Milliseconds() {
			t.Errorf("got the report %v, want a final failure of the second attempt, with a delay of an hour", e)
		}
	})
}

func TestStepUsesAnEarlierOutcomeFromAnyLanguage(t *testing.T) {
	for want, earlier := range map[string]*limpetv1.MethodStep{
		"7 <nil> false": {Status: limpetv1.MethodStep_DONE, Value: " 7"},
		"0 plain false": {Status: limpetv1.MethodStep_FAILED, Error: "plain"},
		"0 no true":     {Status: limpetv1.MethodStep_FAILED, Error: "AppError: no", Value: `{"message":"no","code":"c","final":true,"type":"AppError","args":[1]}`},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newStepBed(t, intercept(func(_, reply any, send func() error) error {
				if res, ok := reply.(*limpetv1.PutStepResponse); ok {
					res.Earlier = earlier
					return nil
				}
				return send()
			}))
			wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				n, err := limpet.Step(ctx, "a", b.draw)
				if _, isApp := errors.AsType[*limpet.AppError](err); fmt.Sprint(n, err, isApp) != want {
					t.Errorf("got %d and the error %#v, want %s", n, err, want)
				}
				return nil
			}))
		})
	}
}

func TestStaleAttemptStopsAtItsStepAndReportsNothing(t *testing.T) {
	for staleRequest, wantRuns := range map[int32]int32{1: 0, 2: 1, 3: 1} { // the load, the outcome, and the check
		testkit.Within(t, time.Second, func(t *testing.T) {
			var requests, reports atomic.Int32
			s := newCounterService(t)
			cluster := limpettest.New(t, s.logOption(), intercept(func(request, reply any, send func() error) error {
				err := send()
				switch res := reply.(type) {
				case *limpetv1.LoadStepsResponse:
					res.IsStale = requests.Add(1) == staleRequest
				case *limpetv1.PutStepResponse:
					res.IsStale = requests.Add(1) == staleRequest
				}
				if e, ok := request.(*compat.StepActionEvent); ok && e.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_STARTED {
					reports.Add(1)
				}
				return err
			}), limpet.WithInterceptor(func(ctx context.Context, _ limpet.TaskInfo, next func(context.Context) error) error {
				_ = next(ctx)
				return nil
			}))
			cluster.StartWorker(s.declare(cluster.Client(), limpet.ClassOptions{}))
			b, returned := &stepBed{t: t}, make(chan error)
			s.on("add", func(ctx limpet.Context) error {
				_, _ = limpet.Step(ctx, "a", b.draw)
				time.Sleep(time.Second)
				_, _ = limpet.Step(ctx, "b", b.draw)
				_, err := limpet.Step(context.WithoutCancel(ctx), "c", b.draw)
				returned <- errors.Join(err, context.Cause(ctx))
				return nil
			})
			_, err := s.add.Start(t.Context(), "k", amount{1})
			wantNoError(t, err)
			err = <-returned
			synctest.Wait()
			if want := errors.Join(limpet.ErrCancelled, limpet.ErrCancelled); fmt.Sprint(err) != want.Error() || reports.Load() != 0 {
				t.Errorf("got the errors %q and %d reports, want two cancellations and no report", err, reports.Load())
			}
			b.wantRuns(wantRuns)
		})
	}
}

func TestRequestsOfSteps(t *testing.T) {
	testkit.Within(t, 3*time.Second, func(t *testing.T) {
		var got []string
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			switch r := request.(type) {
			case *limpetv1.LoadStepsRequest:
				got = append(got, map[bool]string{false: "load", true: "check"}[r.GetOnlyCheck()])
			case *limpetv1.PutStepRequest:
				step := r.GetStep()
				if got = append(got, fmt.Sprintf("%s %d %v %s %d", step.GetName(), step.GetCount(), step.GetStatus(), step.GetValue(), step.GetDurationUs())); len(got) == 2 {
					return status.Error(codes.ResourceExhausted, "injected")
				}
			}
			return send()
		}))
		wantNoError(t, b.call(func(limpet.Context, *stepper) error { return nil }))
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			nothing := func(context.Context) error { return nil }
			after := func(pause time.Duration, opts ...limpet.StepOption) error {
				time.Sleep(pause)
				return do(ctx, "b", nothing, opts...)
			}
			first := do(ctx, "a", func(context.Context) error { time.Sleep(time.Millisecond); return nil })
			return errors.Join(first, after(500*time.Millisecond), after(501*time.Millisecond), after(time.Second, limpet.AtMostOnce()))
		}))
		const want = "load, a 1 DONE null 1000, a 1 DONE null 1000, b 1 DONE null 0, check, b 2 DONE null 0, b 3 STARTED  0, b 3 DONE null 0"
		if strings.Join(got, ", ") != want {
			t.Errorf("got the requests %q, want %s", got, want)
		}
	})
}

// The race detector checks this test too. The method's own goroutine takes one of the branches.
func TestParallelStepsCanChangeTheStateAfterwards(t *testing.T) {
	const branches, rounds = 8, 10
	testkit.AtOnce(t, func(t *testing.T) {
		var loads atomic.Int32
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if _, ok := request.(*limpetv1.LoadStepsRequest); ok {
				loads.Add(1)
			}
			return send()
		}))
		wantNoError(t, b.call(func(ctx limpet.Context, s *stepper) error {
			var mu sync.Mutex
			var others sync.WaitGroup
			branch := func(name string) {
				for range rounds {
					if _, err := limpet.Step(ctx, name, b.draw); err != nil {
						t.Error(err)
					}
					mu.Lock()
					s.State.Counts[name]++
					mu.Unlock()
				}
			}
			defer others.Wait()
			// The other goroutines begin during a step, and change the state before this step ends.
			begun, hasChanged := make(chan struct{}), make(chan struct{})
			begin := sync.OnceFunc(func() { close(begun) })
			others.Go(func() { <-begun; branch("fast"); close(hasChanged) })
			for i := range branches - 2 {
				others.Go(func() { <-begun; branch(strconv.Itoa(i)) })
			}
			err := do(ctx, "first", func(context.Context) error { begin(); <-hasChanged; return nil })
			begin()
			branch("own")
			return errors.Join(err, failFirstAttempt(ctx))
		}))
		b.wantRuns(branches * rounds)
		state, _, err := limpet.ReadState[tally](t.Context(), b.cluster.Client(), "stepper", "k")
		if len(state.Counts) != branches || state.Counts["own"] != rounds || loads.Load() != 2 {
			t.Errorf("got the state %v, the error %v and %d loads, want all branches, and a load in each attempt", state, err, loads.Load())
		}
	})
}

// The race detector checks this test. The writer takes no step, and the method takes all steps in its own goroutine.
func TestGoroutineCanChangeTheStateDuringAStep(t *testing.T) {
	const steps = 50
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		wantNoError(t, b.call(func(ctx limpet.Context, s *stepper) (err error) {
			var writer sync.WaitGroup
			for i := range steps {
				writer.Go(func() { s.State.Counts[strconv.Itoa(i)]++ })
				err = errors.Join(err, do(ctx, "wait", func(context.Context) error { writer.Wait(); return nil }))
			}
			return err
		}))
		if state, _, err := limpet.ReadState[tally](t.Context(), b.cluster.Client(), "stepper", "k"); len(state.Counts) != steps {
			t.Errorf("got the state %v and the error %v, want all changes", state, err)
		}
	})
}

// A pool has one goroutine for all keys. Each job also runs the next job inside its own step, as a pool does that helps while it waits.
//
//nolint:contextcheck // the functions of the steps use the context of their method on purpose
func TestGoroutineOfAPoolTakesStepsForSeveralKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type job struct {
			ctx    limpet.Context
			answer chan string
		}
		cluster, jobs := limpettest.New(t), make(chan job, 3)
		var work func()
		work = func() {
			j := <-jobs
			_, outside := limpet.StepID(j.ctx)
			got, err := limpet.Step(j.ctx, "pay", func(context.Context) (string, error) {
				if len(jobs) > 0 {
					work()
				}
				id, err := limpet.StepID(j.ctx)
				return id + " " + limpet.User(j.ctx), errors.Join(err, j.ctx.Stream([]byte(limpet.User(j.ctx))))
			})
			if outside == nil || err != nil {
				t.Errorf("got the errors %v outside of the step and %v from it, want only the first", outside, err)
			}
			j.answer <- got
		}
		class := limpet.NewClass(cluster.Client(), "payer", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
		pay := limpet.NewMethod(class, "pay", func(_ *stepper, ctx limpet.Context, _ struct{}) (string, error) {
			j := job{ctx, make(chan string)}
			jobs <- j
			return <-j.answer, failFirstAttempt(ctx)
		}, limpet.WithRetries(1))
		cluster.StartWorker(limpet.WithClasses(class))
		calls := map[string]*limpet.Call[string]{}
		for _, user := range []string{"ann", "bob", "dan"} {
			call, err := pay.Start(t.Context(), user, struct{}{}, limpettest.AsUser(user))
			wantNoError(t, err)
			calls[user] = call
		}
		for synctest.Wait(); len(jobs) > 0; synctest.Wait() {
			work()
		}
		for user, call := range calls {
			got, err := call.Result(t.Context())
			if want := stepID(call.RunID(), "1:pay") + " " + user; got != want || err != nil {
				t.Errorf("got %q and the error %v, want %q", got, err, want)
			}
			if got, want := readChunks(t, call), []limpet.Chunk{{Text: user}, {NewAttempt: true}, {Text: user}}; !slices.Equal(got, want) {
				t.Errorf("got the chunks %v, want %v", got, want)
			}
		}
	})
}

func stepID(callID, countAndName string) string {
	return uuid.NewSHA1(uuid.MustParse(callID), []byte(countAndName)).String()
}

//nolint:contextcheck // the function of the step ignores its context on purpose
func TestContextOfTheMethodBelongsToTheStepInItsFunction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var triggers []*compatv1.TriggerWorkflowRequest
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*compatv1.TriggerWorkflowRequest); ok && r.GetParentId() != "" {
				triggers = append(triggers, r)
			}
			return send()
		}))
		var id string
		call := b.start(func(ctx limpet.Context, s *stepper) error {
			err := do(ctx, "a", func(context.Context) (err error) {
				wantText(t, fmt.Sprint(s.Publish(ctx, 1)), `the step "a" can't publish`)
				id, err = limpet.StepID(ctx)
				_, callErr := b.method.Call(ctx, "other", struct{}{})
				return errors.Join(err, callErr, ctx.Stream([]byte("<\xc3")), ctx.Stream([]byte("\xa9")), limpet.StreamValue(ctx, 1), ctx.Stream([]byte("?")))
			})
			_, callErr := b.method.Call(ctx, "other", struct{}{})
			return errors.Join(err, callErr, ctx.Stream([]byte("!")), s.Publish(ctx, 1), failFirstAttempt(ctx))
		})
		var text strings.Builder
		for chunk, err := range call.Stream(t.Context()) {
			wantNoError(t, err)
			fmt.Fprintf(&text, "%s%s|", chunk.Text, chunk.JSON)
		}
		if want := "<|é|1|?|!||<|é|1|?|!|"; text.String() != want {
			t.Errorf("got the chunks %s, want %s", &text, want)
		}
		start, _ := strconv.ParseUint(id[:8], 16, 32)
		if len(triggers) != 3 || !strings.HasPrefix(triggers[0].GetChildKey(), id+"-0-") || triggers[0].GetChildIndex() != int32(1<<30+start%(1<<29)) ||
			triggers[1].GetChildIndex() != 0 || triggers[1].GetChildKey() != triggers[2].GetChildKey() {
			t.Errorf("got the triggers %v, want one of the step %s, and twice the first child of the method", triggers, id)
		}
	})
}

func TestStepWhoseTextEndsInsideACharacterKeepsItsResult(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "payer", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
		pay := limpet.NewMethod(class, "pay", func(_ *stepper, ctx limpet.Context, _ struct{}) (int, error) {
			return limpet.Step(ctx, "card", func(context.Context) (int, error) { return 5, ctx.Stream([]byte("a\xc3")) })
		})
		cluster.StartWorker(limpet.WithClasses(class))
		call, err := pay.Start(t.Context(), "k", struct{}{})
		wantNoError(t, err)
		if got, want := readChunks(t, call), []limpet.Chunk{{Text: "a"}, {Dropped: true}}; !slices.Equal(got, want) {
			t.Errorf("got the chunks %+v, want %+v", got, want)
		}
		if got, err := call.Result(t.Context()); got != 5 {
			t.Errorf("got %d and the error %v", got, err)
		}
	})
}

func TestStepBeyondMaxMessageIsRefusedWithItsSize(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t, intercept(func(_, reply any, send func() error) error {
			if cluster, ok := reply.(*limpetv1.GetNodesResponse); ok {
				cluster.MaxMessage = 10_000
				return nil
			}
			return send()
		}))
		synctest.Wait() // for the worker's first GetNodes
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			_, err := stepWithResult(ctx, "a", strings.Repeat("x", 20_000))
			return err
		}), limpet.CodeStateLimit, "has 200", "max-message is 10000")
	})
}

func TestStepOutsideOfAMethodIsRefused(t *testing.T) {
	b := &stepBed{t: t}
	_, err := limpet.Step(t.Context(), "a", b.draw)
	wantText(t, fmt.Sprint(err), "outside of a method")
	b.wantRuns(0)
}

func TestFailedMethodWaitsForItsSteps(t *testing.T) {
	once := []limpet.StepOption{limpet.AtMostOnce()}
	for name, c := range map[string]struct {
		opts            []limpet.StepOption
		takes, wantWait time.Duration
		isCancelled     bool
		wantErr         error
	}{
		"in time":            {opts: once, takes: time.Second, wantWait: time.Second},
		"too slow":           {opts: once, takes: 11 * time.Second, wantWait: 10 * time.Second, wantErr: limpet.ErrStepInterrupted},
		"cancelled":          {opts: once, takes: time.Second, isCancelled: true, wantWait: time.Second},
		"plain":              {takes: time.Second, wantWait: time.Second},
		"plain and too slow": {takes: 11 * time.Second, wantWait: 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b, began := newStepBed(t), time.Now()
				var branch sync.WaitGroup
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					if ctx.RetryCount() > 0 {
						waited := time.Since(began).Truncate(time.Second)
						if err := do(ctx, "pay", func(context.Context) error { return nil }, c.opts...); !errors.Is(err, c.wantErr) || waited != c.wantWait {
							t.Errorf("got the error %v after %v, want %v after %v", err, waited, c.wantErr, c.wantWait)
						}
						return nil
					}
					paying, cancel := context.WithCancel(ctx)
					t.Cleanup(cancel)
					isPaying := make(chan struct{})
					branch.Go(func() {
						_ = do(paying, "pay", func(context.Context) error { close(isPaying); time.Sleep(c.takes); return nil }, c.opts...)
						_, _ = limpet.Step(paying, "ship", b.draw)
					})
					if <-isPaying; c.isCancelled {
						cancel()
					}
					return errInjected
				}))
				branch.Wait()
				b.wantRuns(0)
			})
		})
	}
}

// newSlowlyLoadingBed returns a bed in which each load of steps, and each check of an attempt, takes a second.
func newSlowlyLoadingBed(t *testing.T) *stepBed {
	t.Helper()
	return newStepBed(t, intercept(func(request, _ any, send func() error) error {
		if _, isLoad := request.(*limpetv1.LoadStepsRequest); isLoad {
			time.Sleep(time.Second)
		}
		return send()
	}))
}

func TestPaymentThatIsGivenUpDuringTheLoadIsMadeByTheNextAttempt(t *testing.T) {
	for name, isCancelled := range map[string]bool{"the method fails": false, "the step is cancelled": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Second, func(t *testing.T) {
				b := newSlowlyLoadingBed(t)
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					if ctx.RetryCount() > 0 {
						b.wantRuns(0)
						_, err := limpet.Step(ctx, "pay", b.draw, limpet.AtMostOnce())
						return err
					}
					paying, cancel := context.WithCancel(ctx)
					t.Cleanup(cancel)
					var branch sync.WaitGroup
					branch.Go(func() { _, _ = limpet.Step(paying, "pay", b.draw, limpet.AtMostOnce()) })
					if synctest.Wait(); isCancelled {
						cancel()
						branch.Wait()
					}
					return errInjected
				}))
				b.wantRuns(1)
			})
		})
	}
}

func TestStepThatIsCheckingItsAttemptDoesNotBeginAfterItsMethodHasFailed(t *testing.T) {
	testkit.Within(t, 7*time.Second, func(t *testing.T) {
		b := newSlowlyLoadingBed(t)
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			if ctx.RetryCount() > 0 {
				return nil
			}
			go func() {
				_ = do(ctx, "pay", func(context.Context) error { time.Sleep(5 * time.Second); return nil }, limpet.AtMostOnce())
			}()
			time.Sleep(2 * time.Second)
			go func() { _, _ = limpet.Step(ctx, "ship", b.draw) }()
			synctest.Wait()
			return errInjected
		}))
		b.wantRuns(0)
	})
}

func TestMethodThatReturnsWaitsForItsSteps(t *testing.T) {
	for takes, want := range map[time.Duration]string{time.Second: "pay 1 DONE #1", time.Minute: ""} {
		testkit.Within(t, 2*time.Minute, func(t *testing.T) {
			writes, began := new(journal), time.Now()
			b := newStepBed(t, writes.writes())
			wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				go func() { _ = do(ctx, "pay", func(context.Context) error { time.Sleep(takes); return nil }) }()
				synctest.Wait()
				return nil
			}))
			if writes.want(t, want); time.Since(began).Truncate(time.Second) != min(takes, 10*time.Second) {
				t.Errorf("the call has taken %v with a step of %v", time.Since(began), takes)
			}
			b.wantWarnings(int(takes/time.Minute), "still runs 10s after")
			time.Sleep(takes)
		})
	}
}

// errorRecorder records the error of a test instead of failing it.
type errorRecorder struct {
	testing.TB

	message string
}

func (r *errorRecorder) Errorf(format string, args ...any) { r.message = fmt.Sprintf(format, args...) }

func TestPlannedKillWhoseStepNeverOccursFailsTheTest(t *testing.T) {
	recorder := new(errorRecorder)
	testkit.AtOnce(t, func(t *testing.T) {
		recorder.TB = t
		limpettest.New(recorder).KillWorkerAfterStep("pya")
	})
	wantText(t, recorder.message, `no step "pya"`)
}
