package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// wantRefusal calls a method that ignores the error of body, and then tries a step and a call.
func (b *stepBed) wantRefusal(code string, body func(limpet.Context) error, texts ...string) {
	b.t.Helper()
	wantCode(b.t, b.call(func(ctx limpet.Context, _ *stepper) error {
		refusal := body(ctx)
		stepErr := new(journal).step(ctx, "fallback", nil)
		_, callErr := b.method.Call(ctx, "other", struct{}{})
		if got, ok := errors.AsType[*limpet.StateError](refusal); !ok || got.Code != code || !errors.Is(stepErr, got) || !errors.Is(callErr, got) || ctx.RetryCount() > 0 {
			b.t.Errorf("attempt %d has got the errors %v, %v and %v, want one attempt, and the refusal each time", ctx.RetryCount(), refusal, stepErr, callErr)
		}
		return nil
	}), code, texts...)
}

func TestAtMostOnceExcludesTheOtherOptions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		for _, option := range []limpet.StepOption{limpet.Retry(), limpet.Independent()} {
			wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				_, err := limpet.Step(ctx, "pay", b.draw, option, limpet.AtMostOnce())
				return err
			}), limpet.CodeCrash, "remove Retry and Independent")
		}
		b.wantRuns(0)
	})
}

func TestNameOfAFailedStepIsRefused(t *testing.T) {
	for name, fail := range map[string]func(context.Context, ...limpet.StepOption){
		"error": func(ctx context.Context, opts ...limpet.StepOption) {
			_ = new(journal).step(ctx, "pay", errInjected, opts...)
		},
		"cancellation": func(ctx context.Context, opts ...limpet.StepOption) {
			ctx, cancel := context.WithCancel(ctx)
			_ = do(ctx, "pay", func(context.Context) error { cancel(); return errInjected }, opts...)
		},
		"unstorable result": func(ctx context.Context, opts ...limpet.StepOption) {
			_, _ = limpet.Step(ctx, "pay", func(context.Context) (any, error) { return func() {}, nil }, opts...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b, ran := newStepBed(t), new(journal)
				b.wantRefusal(limpet.CodeStepRefused, func(ctx limpet.Context) error {
					fail(ctx)
					return ran.step(ctx, "pay", nil)
				}, `"pay"`, "option Retry", "an ID into the name")
				b.wantRefusal(limpet.CodeStepRefused, func(ctx limpet.Context) error {
					fail(ctx, limpet.AtMostOnce())
					return ran.step(ctx, "pay", nil, limpet.Retry())
				}, "has AtMostOnce")
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					fail(ctx)
					return errors.Join(ran.step(ctx, "pay", nil, limpet.Retry()), ran.step(ctx, "pay", nil))
				}))
				ran.want(t, "pay, pay")
			})
		})
	}
}

func TestFunctionThatHasGotARefusalStoresNoOutcome(t *testing.T) {
	for _, isIgnored := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			writes, ran := new(journal), new(journal)
			newStepBed(t, writes.writes()).wantRefusal(limpet.CodeStepRefused, func(ctx limpet.Context) error {
				return do(ctx, "tool", func(ctx context.Context) error {
					_ = ran.step(ctx, "pay", errInjected)
					if err := ran.step(ctx, "pay", nil); !isIgnored {
						return err
					}
					return nil
				}, limpet.AtMostOnce())
			})
			writes.want(t, "tool 1 STARTED #0")
		})
	}
}

func TestErrorsBeyondTheLimitFailTheCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		b.wantRefusal(limpet.CodeStateLimit, func(ctx limpet.Context) error {
			for range limpetv1.MaxCallStepErrors + 1 {
				_ = new(journal).step(ctx, "card", errInjected, limpet.Retry())
			}
			return ran.step(ctx, "wallet", nil)
		}, "only 1000 errors")
		ran.want(t, "")
	})
}

//nolint:contextcheck // the functions use other contexts on purpose
func TestWrongContextIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		b.wantRefusal(limpet.CodeStepRefused, func(method limpet.Context) error {
			return do(method, "tool", func(context.Context) error { return ran.step(method, "pay", nil) })
		}, "pass the context that the function has got")
		leak := func(method context.Context, name string, failure error) context.Context {
			jobs := make(chan context.Context, 1)
			_ = do(method, name, func(ctx context.Context) error { jobs <- ctx; return failure })
			return <-jobs
		}
		b.wantRefusal(limpet.CodeStepRefused, func(ctx limpet.Context) error { return ran.step(leak(ctx, "tool", nil), "pay", nil) }, "after its function has returned")
		b.wantRefusal(limpet.CodeStepRefused, func(ctx limpet.Context) error {
			_, err := b.method.Call(leak(ctx, "tool", nil), "other", struct{}{})
			return err
		}, "a call uses the context")
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			cancelled, cancel := context.WithCancel(leak(ctx, "cancelled", nil))
			cancel()
			for _, job := range []context.Context{cancelled, leak(ctx, "failed", errInjected)} {
				_, err := b.method.Call(job, "other", struct{}{})
				wantText(t, fmt.Sprint(err), "has returned")
				wantText(t, fmt.Sprint(ran.step(job, "pay", nil)), "has returned")
			}
			return nil
		}))
		ran.want(t, "")
	})
}

func TestRenamedAtMostOnceStepIsRefused(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		b.cluster.KillWorkerAfterStep("pay 0")
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			_ = ran.step(ctx, fmt.Sprint("plan ", ctx.RetryCount()), nil)
			_ = ran.step(ctx, fmt.Sprint("pay ", ctx.RetryCount()), nil, limpet.AtMostOnce())
			return nil
		}), limpet.CodeStepRefused, `step "pay 1" runs at most once, and can't begin`, `has begun the step "pay 0"`, "limpet step forget 'pay 0' --run ")
		ran.want(t, "plan 0, pay 0, plan 1")
	})
}

func TestDeadlineDoesNotLetARenamedAtMostOnceStepTakeItsFallback(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		b.cluster.KillWorkerAfterStep("card 0")
		wantCode(t, b.call(func(method limpet.Context, _ *stepper) error {
			ctx, cancel := context.WithTimeout(method, time.Second)
			defer cancel()
			if ran.step(ctx, fmt.Sprint("card ", method.RetryCount()), nil, limpet.AtMostOnce()) != nil {
				return ran.step(method, "wallet", nil)
			}
			return nil
		}), limpet.CodeStepRefused, `has begun the step "card 0"`)
		ran.want(t, "card 0")
	})
}

func TestMethodThatFailsBeforeItAsksForEarlierWorkKeepsItsRetry(t *testing.T) {
	for name, isInner := range map[string]bool{"step": false, "inner step": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 11*time.Second, func(t *testing.T) {
				b, ran := newStepBed(t), new(journal)
				b.cluster.KillWorkerAfterStep("pay")
				fee := func(ctx context.Context) error { return ran.step(ctx, "fee", nil, limpet.AtMostOnce()) }
				branch := fee
				if isInner {
					branch = func(ctx context.Context) error {
						return do(ctx, "tool", func(ctx context.Context) error { _ = fee(ctx); return nil })
					}
				}
				wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
					if ctx.RetryCount() == 1 {
						go func() { _ = branch(ctx) }()
						time.Sleep(time.Second)
						return errInjected
					}
					return errors.Join(ran.step(ctx, "pay", nil, limpet.AtMostOnce()), branch(ctx))
				}))
				ran.want(t, "pay, fee")
			})
		})
	}
}

func TestNewAtMostOnceStepWaitsUntilTheEarlierOnesAreAskedFor(t *testing.T) {
	testkit.Within(t, 3*time.Second, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) (err error) {
			var branch sync.WaitGroup
			if ctx.RetryCount() > 0 {
				branch.Go(func() { err = ran.step(ctx, "new", nil, limpet.AtMostOnce()) })
				time.Sleep(3 * time.Second)
				ran.add("asks")
			}
			_ = ran.step(ctx, "failed", errInjected, limpet.AtMostOnce())
			_ = do(ctx, "tool", func(ctx context.Context) error { return ran.step(ctx, "inner", nil, limpet.AtMostOnce()) })
			branch.Wait()
			return errors.Join(err, failFirstAttempt(ctx))
		}))
		ran.want(t, "failed, inner, asks, new")
	})
}

func TestRefusalOfTheNodeFailsAlsoAMethodWithoutSteps(t *testing.T) {
	for _, takesStep := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newStepBed(t, intercept(func(_, reply any, send func() error) error {
				err := send()
				if res, ok := reply.(*limpetv1.LoadStepsResponse); ok && len(res.GetSteps()) > 0 {
					res.Refusal = "a new folder"
				}
				return err
			}))
			wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				if takesStep || ctx.RetryCount() == 0 {
					_, _ = limpet.Step(ctx, "write", b.draw)
				}
				return failFirstAttempt(ctx)
			}), limpet.CodeStepRefused, "a new folder")
		})
	}
}
