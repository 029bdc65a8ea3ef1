package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// This file tests the errors, the late results and the unused steps that connect the attempts of a call.

// journal records texts from several goroutines.
type journal struct {
	mu    sync.Mutex
	lines []string
}

func (j *journal) add(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines, fmt.Sprintf(format, args...))
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Join(j.lines, ", ")
}

func (j *journal) want(t *testing.T, want string) {
	t.Helper()
	if got := j.String(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// step takes a step whose function records its name, and returns failure.
func (j *journal) step(ctx context.Context, name string, failure error, opts ...limpet.StepOption) error {
	return do(ctx, name, func(context.Context) error { j.add("%s", name); return failure }, opts...)
}

// writes returns an option that records the stored steps and the calls of methods.
func (j *journal) writes() limpet.Option {
	return intercept(func(request, _ any, send func() error) error {
		switch r := request.(type) {
		case *limpetv1.PutStepRequest:
			j.add("%s %d %v #%d", r.GetStep().GetName(), r.GetStep().GetCount(), r.GetStep().GetStatus(), r.GetStep().GetOrder())
		case *compatv1.TriggerWorkflowRequest:
			if r.GetParentId() != "" {
				j.add("call")
			}
		}
		return send()
	})
}

// wantWarnings compares the number of the lines with a text in the worker's log.
func (b *stepBed) wantWarnings(want int, text string) {
	b.t.Helper()
	b.logs.mu.Lock()
	defer b.logs.mu.Unlock()
	if log := b.logs.log.String(); strings.Count(log, text) != want {
		b.t.Errorf("got the log %.3000s, want %d times %q", log, want, text)
	}
}

func TestFallbackIsTakenAgainUnlessItsStepIsIndependent(t *testing.T) {
	independent := []limpet.StepOption{limpet.Independent()}
	for name, c := range map[string]struct {
		opts     []limpet.StepOption
		isKilled bool
		want     string
	}{
		"failure":             {want: "card, wallet"},
		"kill":                {isKilled: true, want: "card, wallet"},
		"independent failure": {opts: independent, want: "card, wallet, card"},
		"independent kill":    {opts: independent, isKilled: true, want: "card, wallet"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b, ran := newStepBed(t), new(journal)
				if c.isKilled {
					b.cluster.KillWorkerAfterStep("wallet")
				}
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					if err := ran.step(ctx, "card", fmt.Errorf("card: %w", io.EOF), c.opts...); !errors.Is(err, io.EOF) || err.Error() != "card: EOF" {
						t.Errorf("got the error %v, want the card's", err)
					}
					return errors.Join(ran.step(ctx, "wallet", nil), failFirstAttempt(ctx))
				}))
				ran.want(t, c.want)
				b.wantWarnings(0, "without using")
			})
		})
	}
}

func TestErrorsAreStoredOnlyBeforeOtherWork(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		writes, ran := new(journal), new(journal)
		b := newStepBed(t, writes.writes())
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			for _, failure := range []error{errInjected, errInjected, nil, errInjected, errInjected} {
				_ = ran.step(ctx, "a", failure, limpet.Retry())
			}
			_ = ran.step(ctx, "b", errInjected, limpet.AtMostOnce())
			_ = ran.step(ctx, "c", errInjected)
			_, err := b.method.Call(ctx, "other", struct{}{})
			_ = ran.step(ctx, "d", errInjected)
			return err
		}))
		writes.want(t, "a 1 DONE #3, a 2 RAISED #4, a 2 RAISED #5, b 1 STARTED #0, b 1 FAILED #6, c 1 RAISED #7, call")
	})
}

func TestStoredErrorsComeInOrderAndKeepTheIDAndTheCallsOfTheirStep(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		writes, got := new(journal), new(journal)
		b := newStepBed(t, writes.writes())
		var ids, calls []string
		hasCalled := make(chan struct{})
		call := b.start(func(ctx limpet.Context, _ *stepper) error {
			for {
				err := do(ctx, "pay", func(ctx context.Context) error {
					id, _ := limpet.StepID(ctx)
					child, err := b.method.Start(ctx, "other", struct{}{})
					if err != nil {
						return err
					}
					switch ids, calls = append(ids, id), append(calls, child.RunID()); len(ids) {
					case 1, 2:
						return fmt.Errorf("expired %d", len(ids))
					case 3:
						close(hasCalled)
						<-ctx.Done()
					}
					return ctx.Err()
				}, limpet.Retry())
				if err == nil || ctx.Err() != nil {
					return err
				}
				got.add("%v", err)
				_, _ = limpet.Step(ctx, "refresh", b.draw)
			}
		})
		<-hasCalled
		b.cluster.KillWorker()
		_, err := call.Result(t.Context())
		wantNoError(t, err)
		got.want(t, "expired 1, expired 2, expired 1, expired 2")
		b.wantRuns(2)
		if len(slices.Compact(ids)) != 1 || len(calls) != 4 || len(slices.Compact(calls)) != 1 {
			t.Errorf("got the IDs %v and the calls %v, want one ID, and one call", ids, calls)
		}
		wantText(t, writes.String(), "refresh 2 DONE #4, call, call, pay 1 DONE #5")
	})
}

func TestCopyOfAnErrorMatchesItsVariables(t *testing.T) {
	declined := &limpet.AppError{Code: "declined", Message: "m"}
	final := limpet.NonRetryable(io.ErrClosedPipe)
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		b.cluster.KillWorkerAfterStep("next")
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			err := do(ctx, "a", func(context.Context) error {
				b.runs.Add(1)
				return errors.Join(fmt.Errorf("%w, %w", io.EOF, declined), final)
			})
			for target, want := range map[error]bool{
				io.EOF: true, declined: true, final: true, io.ErrClosedPipe: true,
				io.ErrUnexpectedEOF: false, &limpet.AppError{Code: "other", Message: "m"}: false, (*limpet.AppError)(nil): false, context.Canceled: false,
				new(bankError): false, // its method Error panics
			} {
				if errors.Is(err, target) != want {
					t.Errorf("attempt %d: errors.Is(%#v) is %t", ctx.RetryCount(), target, !want)
				}
			}
			return do(ctx, "next", func(context.Context) error { return nil })
		}))
		b.wantRuns(1)
	})
}

func TestEachAttemptGetsTheSameCopyOfAnyError(t *testing.T) {
	rich := &url.Error{Op: "Post", URL: "https://bank.invalid/pay?key=secret", Err: &fs.PathError{Op: "open", Path: "p", Err: syscall.ENOENT}}
	for want, failure := range map[string]error{
		`*url.Error pay: Post "https://bank.invalid/pay": open p: ` + syscall.ENOENT.Error() + " true": fmt.Errorf("pay: %w", rich),
		"*errors.errorString GET https://***@bank/pay?id=7&api_key=***: EOF false":                     errors.New("GET https://ann:secret@bank/pay?id=7&api_key=secret: EOF"),
		"*errors.errorString a?b false":                                           errors.New("a\xffb"),
		"*errors.errorString an error of the type *url.Error can't be read false": (*url.Error)(nil),
		"*errors.errorString " + strings.Repeat("x", 100):                         errors.New(strings.Repeat("x", 1<<20)),
	} {
		for _, opts := range [][]limpet.StepOption{nil, {limpet.AtMostOnce()}} {
			testkit.AtOnce(t, func(t *testing.T) {
				b, ran := newStepBed(t, intercept(func(request, _ any, send func() error) error {
					if strings.Contains(fmt.Sprint(request), "secret") {
						t.Errorf("the request %v has the query of the URL", request)
					}
					return send()
				})), new(journal)
				var got []string
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					err := ran.step(ctx, "pay", failure, opts...)
					copied, _ := errors.AsType[*limpet.StepError](err)
					got = append(got, fmt.Sprintf("%s %v %t", copied.Type, err, errors.Is(err, fs.ErrNotExist) && errors.Is(err, syscall.ENOENT) && errors.Is(err, rich)))
					if _, isOriginal := errors.AsType[*url.Error](err); isOriginal {
						t.Error("the copy wraps the original")
					}
					return errors.Join(ran.step(ctx, "wallet", nil), failFirstAttempt(ctx))
				}))
				if ran.want(t, "pay, wallet"); got[0] != got[1] || !strings.HasPrefix(strings.ReplaceAll(got[0], "\ufffd", "?"), want) {
					t.Errorf("got %.200q, want twice %q", got, want)
				}
				b.wantWarnings(1, `the step \"pay\" has failed`)
				b.wantWarnings(2*strings.Count(want, "bank.invalid"), "errors.As finds no *url.Error")
			})
		}
	}
}

func TestLogHasOnlySomeOriginalErrors(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			for i := range 100 {
				_ = new(journal).step(ctx, strconv.Itoa(i/2), errInjected, limpet.Retry())
			}
			return nil
		}))
		b.wantWarnings(20, "has failed")
	})
}

func TestErrorOfAnEarlierReleaseIsReadAndForgottenAfterAFailure(t *testing.T) {
	const stored = `{"message":"EOF","final":false,"type":"*errors.errorString","go":{"chain":["a51ef629b4f8983216b31cc2cd4881af"],"counters":{"next_index":1073741824}}}`
	testkit.AtOnce(t, func(t *testing.T) {
		b, ran := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.PutStepRequest); ok && r.GetStep().GetStatus() == limpetv1.MethodStep_RAISED {
				r.Step.Value, r.Step.IsKept = stored, false
			}
			return send()
		})), new(journal)
		b.cluster.KillWorkerAfterStep("wallet")
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			ran.add("%t", errors.Is(ran.step(ctx, "card", errInjected), io.EOF))
			return errors.Join(ran.step(ctx, "wallet", nil), errorIf(ctx.RetryCount() == 1))
		}))
		ran.want(t, "card, false, wallet, true, card, false")
	})
}

func TestFallbackAfterAPanicIsTakenAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			func() {
				defer func() { ran.add("%t", recover() != nil) }()
				_ = do(ctx, "card", func(context.Context) error { ran.add("card"); panic(errInjected) })
			}()
			return errors.Join(ran.step(ctx, "wallet", nil), failFirstAttempt(ctx))
		}))
		ran.want(t, "card, true, wallet, true")
	})
}

// callLog returns an option that records the lines of the calls' logs.
func (j *journal) callLog() limpet.Option {
	return intercept(func(request, _ any, send func() error) error {
		if line, ok := request.(*compat.PutLogRequest); ok {
			j.add("%s", line.GetMessage())
		}
		return send()
	})
}

func TestCancelledStepWaitsForItsCancellationInLaterAttempts(t *testing.T) {
	for name, c := range map[string]struct {
		opts  []limpet.StepOption
		delay time.Duration
		want  string
	}{
		"ordinary":       {want: "card, gave up after 1s, wallet, gave up after 1s"},
		"at most once":   {opts: []limpet.StepOption{limpet.AtMostOnce()}, want: "card, gave up after 1s, wallet, gave up after 1s"},
		"independent":    {opts: []limpet.StepOption{limpet.Independent()}, want: "card, gave up after 1s, wallet, card, gave up after 1s"},
		"before its run": {delay: 2 * time.Second, want: "context deadline exceeded after 2s, wallet, context deadline exceeded after 1s"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 3*time.Second, func(t *testing.T) {
				b, ran := newStepBed(t), new(journal)
				wantNoError(t, b.call(func(method limpet.Context, _ *stepper) error {
					began := time.Now()
					ctx, cancel := context.WithTimeout(method, time.Second)
					defer cancel()
					_ = do(ctx, "plan", func(context.Context) error { time.Sleep(c.delay); return nil })
					err := do(ctx, "card", func(ctx context.Context) error { ran.add("card"); <-ctx.Done(); return errors.New("gave up") }, c.opts...)
					ran.add("%v after %v", err, time.Since(began))
					return errors.Join(ran.step(method, "wallet", nil), failFirstAttempt(method))
				}))
				ran.want(t, c.want)
			})
		})
	}
}

func TestErrorThatHasCancelledAStepIsStoredWithTheCancellation(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		b.cluster.KillWorkerAfterStep("a")
		wantNoError(t, b.call(func(method limpet.Context, _ *stepper) error {
			ctx, cancel := context.WithCancel(method)
			defer cancel()
			var group sync.WaitGroup
			group.Go(func() { _ = do(ctx, "b", func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }) })
			if ran.step(ctx, "a", errInjected) != nil {
				cancel()
			}
			group.Wait()
			return ran.step(method, "a", nil, limpet.Retry())
		}))
		ran.want(t, "a, a")
	})
}

func TestStoredResultIsReturnedAfterTheEndOfTheContext(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		wantNoError(t, b.call(func(method limpet.Context, _ *stepper) error {
			ctx, cancel := context.WithCancel(method)
			defer cancel()
			if method.RetryCount() > 0 {
				cancel()
			}
			_, err := limpet.Step(ctx, "card", b.draw)
			return errors.Join(err, failFirstAttempt(method))
		}))
	})
}

func TestLogExplainsAStepThatIsNotCancelledAgain(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		log := new(journal)
		b := newStepBed(t, log.callLog())
		wantCode(t, b.call(func(method limpet.Context, _ *stepper) error {
			ctx, cancel := context.WithCancel(method)
			defer cancel()
			_ = do(ctx, "card", func(context.Context) error { cancel(); return errInjected })
			return errors.Join(new(journal).step(method, "wallet", nil), errInjected)
		}), limpet.CodeTimeout)
		synctest.Wait()
		wantText(t, log.String(), "waits until it is cancelled again", "has ended while the step \"card\" was waiting", "limpet step forget 'card' --run ")
	})
}

func TestFunctionWhoseResultCannotBeStoredDoesNotRunInLaterAttempts(t *testing.T) {
	for code, result := range map[string]any{limpet.CodeBadState: func() {}, limpet.CodeStateLimit: strings.Repeat("x", limpetv1.MaxStepValueBytes)} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newStepBed(t)
			wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				_, _ = stepWithResult(ctx, "notify", 1)
				_, err := limpet.Step(ctx, "notify", func(context.Context) (any, error) { b.runs.Add(1); return result, nil })
				if strings.Count(fmt.Sprint(err), "limpet step forget 'notify' --run ") != 1 {
					t.Errorf("got %v in attempt %d, want the command once", err, ctx.RetryCount())
				}
				if ctx.RetryCount() == 0 {
					return errInjected
				}
				return err
			}), code, "earlier attempt", "limpet step forget", "--count 2")
			b.wantRuns(1)
		})
	}
}

func TestResultAfterATimeoutIsStoredAndAStepThatCleansUpIsNamed(t *testing.T) {
	for name, inBackground := range map[string]bool{"in the method": false, "in a goroutine": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute+time.Second, func(t *testing.T) {
				b, ran := newStepBed(t), new(journal)
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					pay := func() {
						n, err := limpet.Step(ctx, "pay", func(ctx context.Context) (int32, error) { time.Sleep(time.Minute + time.Second); return b.draw(ctx) }, limpet.AtMostOnce())
						ran.add("%d %v", n, err)
					}
					if inBackground && ctx.RetryCount() == 0 {
						go pay()
						<-ctx.Done()
					} else {
						pay()
						synctest.Wait()
					}
					for i := range 2 * 100 {
						_, _ = stepWithResult(context.WithoutCancel(ctx), "release "+strconv.Itoa(i/2), 1)
					}
					return nil
				}))
				wantText(t, ran.String(), "0 "+limpet.ErrCancelled.Error(), "1 <nil>")
				b.wantRuns(1)
				b.wantWarnings(1, `the step \"release 0\" didn't run, because its attempt is over`)
				b.wantWarnings(20, "didn't run")
			})
		})
	}
}

func TestResultIsSentAgainAsLateIfItsAttemptEndsDuringTheRequest(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.PutStepRequest); ok && r.GetLate() == nil {
				time.Sleep(2 * time.Second)
			}
			return send()
		}))
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			_, err := limpet.Step(ctx, "pay", func(ctx context.Context) (int32, error) { time.Sleep(59 * time.Second); return b.draw(ctx) })
			return err
		}))
		b.wantRuns(1)
	})
}

func TestUnusedStepsAreReportedBeforeTheCompletion(t *testing.T) {
	for name, c := range map[string]struct {
		second []string
		answer error
		want   string
	}{
		"renamed":       {second: []string{"a", "new"}, want: "a 2, unstorable 1, commit"},
		"no step":       {want: "a 1, a 2, unstorable 1, commit"},
		"failed report": {second: []string{"a", "a"}, answer: status.Error(codes.Unavailable, "injected"), want: "unstorable 1, commit"},
		"all used":      {second: []string{"unstorable", "a", "a"}, want: "commit"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 5*time.Second, func(t *testing.T) {
				got := new(journal)
				b := newStepBed(t, intercept(func(request, _ any, send func() error) error {
					switch r := request.(type) {
					case *limpetv1.ReportUnusedStepsRequest:
						if got.String() == "" {
							for _, step := range r.GetSteps() {
								got.add("%s %d", step.GetName(), step.GetCount())
							}
						}
						return c.answer
					case *limpetv1.CommitCallRequest:
						got.add("commit")
					}
					return send()
				}))
				b.cluster.KillWorkerAfterStep("a", limpettest.StepCount(2))
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					names := c.second
					if ctx.RetryCount() == 0 {
						_ = new(journal).step(ctx, "raised", errInjected)
						_, _ = stepWithResult(ctx, "unstorable", func() {})
						names = []string{"a", "a"}
					}
					for _, name := range names {
						_, _ = limpet.Step(ctx, name, b.draw)
					}
					return nil
				}))
				got.want(t, c.want)
				b.wantWarnings(strings.Count(c.want, "unstorable"), `\"unstorable\". It has taken another path`)
			})
		})
	}
}
