package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// callBed has a stored class whose methods execute the function that the test has set for their key.
type callBed struct {
	journal

	t                  *testing.T
	cluster            *limpettest.Cluster
	bodies             map[string]func(limpet.Context) error
	run, retried, once *limpet.Method[int, struct{}]
}

func newCallBed(t *testing.T, opts ...limpet.Option) *callBed {
	t.Helper()
	b := &callBed{t: t, cluster: limpettest.New(t, append(opts, newCounterService(t).logOption())...), bodies: map[string]func(limpet.Context) error{}}
	class := limpet.NewClass(b.cluster.Client(), "shop", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
	execute := func(s *stepper, ctx limpet.Context, _ int) (struct{}, error) { return struct{}{}, b.bodies[s.Key](ctx) }
	b.run, b.retried = limpet.NewMethod(class, "run", execute), limpet.NewMethod(class, "retried", execute, limpet.WithRetries(1))
	b.once = limpet.NewMethod(class, "once", execute, limpet.WithAtMostOnce())
	limpet.NewMethod(class, "peek", execute, limpet.WithShared())
	b.bodies["card"] = func(limpet.Context) error { b.add("card"); return errInjected }
	b.bodies["wallet"] = func(limpet.Context) error { b.add("wallet"); return nil }
	b.cluster.StartWorker(limpet.WithClasses(class))
	return b
}

func (b *callBed) call(ctx context.Context, key string) error {
	_, err := b.run.Call(ctx, key, 0)
	return err
}

// order calls a method with one retry.
func (b *callBed) order(body func(limpet.Context) error) error {
	b.bodies["order"] = body
	_, err := b.retried.Call(b.t.Context(), "order", 0)
	return err
}

// tryTimer sets a timer that executes body, and returns it after two tries. It is zero if a try has completed.
func (b *callBed) tryTimer(body func(limpet.Context) error) limpettest.Timer {
	wantNoError(b.t, b.order(func(ctx limpet.Context) error {
		b.bodies["order"] = body
		return b.run.SetTimer(ctx, "t", time.Second, 0)
	}))
	b.cluster.Advance(3 * time.Second)
	return append(b.cluster.Timers("shop", "order"), limpettest.Timer{})[0]
}

func TestFailureOfACallStaysOnceTheMethodHasGoneOn(t *testing.T) {
	for name, c := range map[string]struct {
		opts []limpet.StepOption
		want string
	}{
		"in the method":          {want: "card, wallet"},
		"in a step":              {opts: []limpet.StepOption{limpet.Retry()}, want: "card, wallet"},
		"in an independent step": {opts: []limpet.StepOption{limpet.Independent()}, want: "card, wallet, card"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newCallBed(t)
				wantNoError(t, b.order(func(ctx limpet.Context) error {
					if c.opts == nil {
						_ = b.call(ctx, "card")
					} else {
						_ = do(ctx, "card", func(ctx context.Context) error { return b.call(ctx, "card") }, c.opts...)
					}
					return errors.Join(b.call(ctx, "wallet"), failFirstAttempt(ctx))
				}))
				b.want(t, c.want)
			})
		})
	}
}

func TestFailureOfACallStaysIfAStepThatHasOnlyAwaitedItGetsAResult(t *testing.T) {
	for name, failsEarly := range map[string]bool{"after the fallback": false, "before the fallback": true} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newCallBed(t)
				wantNoError(t, b.order(func(ctx limpet.Context) error {
					card, _ := b.run.Start(ctx, "card", 0)
					_ = do(ctx, "wait", func(ctx context.Context) error { _, _ = card.Result(ctx); return nil })
					if err := failFirstAttempt(ctx); err != nil && failsEarly {
						return err
					}
					return errors.Join(b.call(ctx, "wallet"), failFirstAttempt(ctx))
				}))
				b.want(t, "card, wallet")
			})
		})
	}
}

func TestLateResultIsDroppedIfTheFailureBehindItIsNotStored(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		b := newCallBed(t)
		b.bodies["card"] = func(limpet.Context) error { b.add("card"); return errorIf(b.String() == "card") }
		wantNoError(t, b.order(func(method limpet.Context) error {
			card, _ := b.run.Start(method, "card", 0)
			isPaid, err := limpet.Step(method, "wait", func(ctx context.Context) (bool, error) {
				_, err := card.Result(ctx)
				if method.RetryCount() == 0 {
					<-ctx.Done()
				}
				return err == nil, nil
			})
			if err == nil && !isPaid {
				err = b.call(method, "wallet")
			}
			return err
		}))
		b.want(t, "card, card")
	})
}

func TestCancelledCallIsContinuedUnlessItsCallerHasGoneOn(t *testing.T) {
	for want, fallsBack := range map[string]bool{"card, wallet": true, "card, card": false} {
		for _, isTimer := range []bool{true, false} {
			testkit.Within(t, time.Second, func(t *testing.T) {
				b := newCallBed(t)
				b.bodies["card"] = func(ctx limpet.Context) error { b.add("card"); <-ctx.Done(); return ctx.Err() }
				b.bodies["pay"] = func(ctx limpet.Context) error {
					card, _ := b.run.Start(ctx, "card", 0)
					time.Sleep(time.Millisecond)
					if wantNoError(t, card.Cancel(ctx)); fallsBack {
						_ = b.call(ctx, "wallet")
					}
					return errInjected
				}
				if isTimer {
					b.tryTimer(b.bodies["pay"])
				} else {
					_ = b.order(func(ctx limpet.Context) error { return b.call(ctx, "pay") })
				}
				b.want(t, want)
			})
		}
	}
}

func TestFunctionThatHasIgnoredTheEndOfItsAttemptStoresNoResult(t *testing.T) {
	for _, kind := range []string{"step", "call", "result"} {
		t.Run(kind, func(t *testing.T) {
			testkit.Within(t, 2*time.Minute, func(t *testing.T) {
				b := newCallBed(t)
				b.bodies["card"] = func(limpet.Context) error { time.Sleep(40 * time.Second); b.add("card"); return nil }
				wantNoError(t, b.order(func(method limpet.Context) error {
					if method.RetryCount() == 0 {
						time.Sleep(30 * time.Second)
					}
					isPaid, err := limpet.Step(method, "tool", func(ctx context.Context) (bool, error) {
						switch kind {
						case "step":
							return do(ctx, "card", func(context.Context) error { return b.bodies["card"](method) }) == nil, nil
						case "call":
							return b.call(ctx, "card") == nil, nil
						}
						card, _ := b.run.Start(ctx, "card", 0)
						_, err := card.Result(ctx)
						return err == nil, nil
					})
					if err == nil && !isPaid {
						err = b.call(method, "wallet")
					}
					return err
				}))
				b.want(t, "card")
			})
		})
	}
}

func TestRunningStepDoesNotKeepTheErrorThatHasFailedItsMethod(t *testing.T) {
	for name, isCall := range map[string]bool{"step": false, "call": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				b := newCallBed(t)
				b.bodies["flaky"] = func(limpet.Context) error { b.add("flaky"); return errorIf(b.String() == "flaky") }
				wantNoError(t, b.order(func(ctx limpet.Context) error {
					go func() {
						_ = do(ctx, "tool", func(ctx context.Context) error { time.Sleep(time.Second); return b.step(ctx, "inner", nil) })
					}()
					if synctest.Wait(); isCall {
						return b.call(ctx, "flaky")
					}
					return do(ctx, "flaky", func(context.Context) error { return b.bodies["flaky"](ctx) })
				}))
				b.want(t, "flaky, inner, flaky")
			})
		})
	}
}

func TestGoroutineThatOutlivesAFailedMethodMakesNoCall(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		b := newCallBed(t)
		errs := [2]chan error{make(chan error), make(chan error)}
		wantNoError(t, b.order(func(ctx limpet.Context) error {
			go func() {
				time.Sleep(time.Second)
				errs[ctx.RetryCount()] <- b.call(context.WithoutCancel(ctx), "wallet")
			}()
			return failFirstAttempt(ctx)
		}))
		wantText(t, fmt.Sprint(<-errs[0]), "wait for all goroutines")
		wantNoError(t, <-errs[1])
		b.want(t, "wallet")
	})
}

func TestRetriedStepFindsItsCallsAndContinuesAFailedOne(t *testing.T) {
	for _, isKilled := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newCallBed(t)
			if isKilled {
				b.cluster.KillWorkerAfterStep("refresh")
			}
			b.bodies["bank"] = func(ctx limpet.Context) error {
				return errors.Join(b.step(ctx, "pay", nil), b.step(ctx, "mail", errorIf(!strings.Contains(b.String(), "mail"))))
			}
			pay := func(ctx context.Context) error {
				return errors.Join(b.call(ctx, "wallet"), errorIf(b.call(ctx, "card") == nil), b.call(ctx, "bank"))
			}
			wantNoError(t, b.order(func(ctx limpet.Context) error {
				_, _ = do(ctx, "pay", pay), b.step(ctx, "refresh", nil)
				if err := do(ctx, "pay", pay, limpet.Retry()); err != nil {
					return limpet.NonRetryable(err)
				}
				return nil
			}))
			b.want(t, "wallet, card, pay, mail, refresh, mail")
		})
	}
}

func TestRetriedStepCallsOnlyTheSharedMethodsOfAnotherProgramAnew(t *testing.T) {
	for method, want := range map[string]string{"peek": "wallet, wallet", "run": "wallet"} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newCallBed(t)
			foreign := limpet.NewCaller[int, struct{}](b.cluster.Client(), "shop", method)
			wantNoError(t, b.order(func(ctx limpet.Context) error {
				for range 2 {
					_ = do(ctx, "poll", func(ctx context.Context) error { _, _ = foreign.Call(ctx, "wallet", 0); return errInjected }, limpet.Retry())
				}
				return nil
			}))
			b.want(t, want)
		})
	}
}

func TestRetryContinuesAFailedCallWithItsStepsAndItsID(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallBed(t)
		var runs, ids []string
		b.bodies["refund"] = func(ctx limpet.Context) error {
			runs, ids = append(runs, ctx.RunID()), append(ids, limpet.CallID(ctx))
			return errors.Join(b.step(ctx, "pay", nil, limpet.AtMostOnce()), b.call(ctx, "wallet"), b.step(ctx, "mail", errorIf(len(runs) == 1)))
		}
		b.bodies["middle"] = func(ctx limpet.Context) error { return b.call(ctx, "refund") }
		wantNoError(t, b.order(func(ctx limpet.Context) error { return b.call(ctx, "middle") }))
		if b.want(t, "pay, wallet, mail, mail"); runs[0] == runs[1] || ids[0] != runs[0] || ids[1] != runs[0] {
			t.Errorf("got the runs %v and the IDs %v, want a new run with the ID of the first one", runs, ids)
		}
	})
}

func TestAtMostOnceCallWithAnotherArgumentIsRefused(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		lookups := new(journal)
		b := newCallBed(t, intercept(func(request, _ any, send func() error) error {
			if r, ok := request.(*limpetv1.GetMethodRequest); ok {
				lookups.add("%s", r.GetWorkflow())
			}
			return send()
		}))
		wantCode(t, b.order(func(ctx limpet.Context) error {
			_, _ = b.run.Call(ctx, "wallet", int(ctx.RetryCount()))
			_, _ = b.once.Call(ctx, "wallet", int(ctx.RetryCount()))
			return failFirstAttempt(ctx)
		}), limpet.CodeStepRefused, "call shop/wallet once runs at most once, and can't begin", "call of shop.once (run ", "limpet step forget --call ")
		b.want(t, "wallet, wallet, wallet")
		lookups.want(t, "shop.run, shop.once")
	})
}

func TestAtMostOnceCallOfASkippedFunctionCountsAsAskedFor(t *testing.T) {
	for _, outerFailure := range []error{nil, errInjected} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newCallBed(t)
			wantNoError(t, b.order(func(ctx limpet.Context) error {
				_ = do(ctx, "tool", func(ctx context.Context) error {
					_ = do(ctx, "middle", func(ctx context.Context) error {
						return do(ctx, "pay", func(ctx context.Context) error { _, _ = b.once.Call(ctx, "wallet", 0); return errInjected })
					})
					return outerFailure
				})
				if err := errors.Join(b.step(ctx, "mail", nil), failFirstAttempt(ctx)); err != nil {
					return err
				}
				return b.step(ctx, "fee", nil, limpet.AtMostOnce())
			}))
			b.want(t, "wallet, mail, fee")
		})
	}
}

func TestGoroutineOfAFailedStepMakesNoCallAfterItsMethodHasReturned(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		b, late := newCallBed(t), make(chan error)
		wantNoError(t, b.order(func(ctx limpet.Context) error {
			_ = do(ctx, "pay", func(ctx context.Context) error {
				time.AfterFunc(time.Second, func() { late <- b.call(context.WithoutCancel(ctx), "wallet") })
				return errInjected
			})
			return do(ctx, "pay", func(ctx context.Context) error { return b.call(ctx, "wallet") }, limpet.Retry())
		}))
		wantText(t, fmt.Sprint(<-late), "wait for all goroutines")
		b.want(t, "wallet")
	})
}

func TestAtMostOnceCallOfAnIndependentInnerStepStaysKnownAfterAKill(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := newCallBed(t)
		b.cluster.KillWorkerAfterStep("mail")
		wantNoError(t, b.order(func(ctx limpet.Context) error {
			_ = do(ctx, "tool", func(ctx context.Context) error {
				_ = do(ctx, "pay", func(ctx context.Context) error { _, _ = b.once.Call(ctx, "wallet", 0); return errInjected }, limpet.Independent())
				return b.step(ctx, "mail", nil)
			})
			if ctx.RetryCount() < 2 {
				return errInjected
			}
			return b.step(ctx, "fee", nil, limpet.AtMostOnce())
		}))
		b.want(t, "wallet, mail, fee")
	})
}

func TestAtMostOnceCallWithItsOwnRunKeyCanBelongToASkippedFunction(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := newCallBed(t)
		b.cluster.KillWorkerAfterStep("tool")
		wantNoError(t, b.order(func(ctx limpet.Context) error {
			_ = do(ctx, "tool", func(ctx context.Context) error {
				_, err := b.once.Call(ctx, "wallet", 0, limpet.WithRunKey("order 17"))
				return err
			})
			return b.step(ctx, "fee", nil, limpet.AtMostOnce())
		}))
		b.want(t, "wallet, fee")
	})
}

func TestFailureNamesTheStoredAnswersAndTheCures(t *testing.T) {
	declined := &limpet.AppError{Code: "declined", Message: "m"}
	for _, failure := range []error{errInjected, declined} {
		testkit.AtOnce(t, func(t *testing.T) {
			log := new(journal)
			b := newCallBed(t, log.callLog())
			body := func(ctx limpet.Context) error {
				_, _ = b.step(ctx, "reserve", errInjected), b.call(ctx, "wallet")
				if b.add("end"); strings.Count(b.String(), "end") == 1 {
					return errInjected
				}
				return failure
			}
			note := []string{
				`stored error of the step "reserve"`, "outcome of the call shop/wallet run (run ", "a retry is enough",
				"Independent", "forget 'reserve' --", "forget --call ", "only if the work has had no effect",
			}
			got, _ := errors.AsType[*limpet.RunError](b.order(body))
			if synctest.Wait(); got.Code != declined.Code {
				wantText(t, got.Message, note...)
			} else if got.Message != "m" {
				t.Errorf("got the message %q, want only the program's", got.Message)
			}
			wantText(t, log.String(), append(note, "--run "+got.RunID)...)
			wantText(t, b.tryTimer(body).Error, append(note, "--key 'shop/order' --timer NAME", "limpet key get 'shop/order'",
				"set the timer again and return", "call a shared method")...)
		})
	}
}

func TestNotesOfNestedCallsDoNotPileUp(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallBed(t)
		for depth := range 5 {
			b.bodies[strconv.Itoa(depth)] = func(ctx limpet.Context) error {
				return errors.Join(b.call(ctx, "wallet"), b.call(ctx, strconv.Itoa(depth+1)))
			}
		}
		b.bodies["5"] = b.bodies["card"]
		got := fmt.Sprint(b.order(func(ctx limpet.Context) error { return b.call(ctx, "0") }))
		if strings.Count(got, "this attempt has got") != 2 || strings.Contains(got, "--timer") {
			t.Errorf("got %s, want the first and the last note, and no advice for timers", got)
		}
	})
}

func TestTimerWithTooManyCallsHalts_Release(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallBed(t)
		timer := b.tryTimer(func(ctx limpet.Context) error {
			for range 10_001 {
				_ = b.call(ctx, "wallet")
			}
			return errInjected
		})
		if wantText(t, timer.Error, "halted", "10000"); !timer.Due.IsZero() || timer.Failures != 1 {
			t.Errorf("got the timer %+v, want no second try", timer)
		}
	})
}
