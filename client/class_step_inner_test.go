package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestRunsOfAnOuterFunctionShareTheirInnerSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		writes, got := new(journal), new(journal)
		b := newStepBed(t, writes.writes())
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			for _, failure := range []error{errInjected, nil, nil}[ctx.RetryCount():] {
				_ = do(ctx, "tool", func(ctx context.Context) error {
					first, _ := limpet.Step(ctx, "pay", b.draw)
					second, _ := limpet.Step(ctx, "pay", b.draw)
					got.add("%d %d", first, second)
					return failure
				}, limpet.Retry())
			}
			return failFirstAttempt(ctx)
		}))
		got.want(t, "1 2, 1 2, 3 4")
		writes.want(t, "1:tool\x00pay 1 DONE #1, 1:tool\x00pay 2 DONE #2, tool 1 DONE #4, 2:tool\x00pay 1 DONE #5, 2:tool\x00pay 2 DONE #6, tool 2 DONE #7")
		b.wantWarnings(0, "without using")
	})
}

func TestTextAndStepIDBelongToTheRunningFunction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		writes := new(journal)
		b := newStepBed(t, writes.writes())
		b.cluster.KillWorkerAfterStep("inner")
		call := b.start(func(method limpet.Context, _ *stepper) error {
			return errors.Join(do(method, "outer", func(outer context.Context) error {
				return errors.Join(do(outer, "inner", func(context.Context) error {
					if id, _ := limpet.StepID(outer); id != stepID(method.RunID(), "1:1:outer\x00inner") {
						t.Errorf("got the ID %s, want the ID of the inner step", id)
					}
					return errors.Join(method.Stream([]byte("1")), limpet.StreamValue(outer, "2"))
				}), method.Stream([]byte("3")))
			}), errorIf(method.RetryCount() < 2))
		})
		if got, err := streamText(t.Context(), call); got != "12|123|123" || err != nil {
			t.Errorf("got the text %q and the error %v", got, err)
		}
		wantText(t, writes.String(), "1:outer\x00inner 1 DONE #1", "outer 1 DONE #2")
	})
}

func errorIf(fails bool) error {
	if fails {
		return errInjected
	}
	return nil
}

func TestInterruptedInnerStepCanBeCaught(t *testing.T) {
	for _, isCaught := range []bool{true, false} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newStepBed(t)
			b.cluster.KillWorkerAfterStep("pay", limpettest.BeforeStoring())
			var id string
			err := b.call(func(ctx limpet.Context, _ *stepper) error {
				id = stepID(ctx.RunID(), "1:1:tool\x00pay")
				return do(ctx, "tool", func(ctx context.Context) error {
					_, err := limpet.Step(ctx, "pay", b.draw, limpet.AtMostOnce())
					if got, ok := errors.AsType[*limpet.StepInterruptedError](err); ok && isCaught && got.Name == "pay" {
						return nil
					}
					return err
				})
			})
			if b.wantRuns(1); isCaught {
				wantNoError(t, err)
			} else {
				wantCode(t, err, limpet.CodeStepInterrupted, id, `"pay" in "tool" was interrupted`)
			}
		})
	}
}

func TestCopyOfAnInterruptionNamesTheOuterSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		b.cluster.KillWorkerAfterStep("pay", limpettest.BeforeStoring())
		var got []string
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			if ctx.RetryCount() == 1 {
				b.cluster.KillWorkerAfterStep("next")
			}
			err := do(ctx, "tool", func(ctx context.Context) error {
				_, err := limpet.Step(ctx, "pay", b.draw, limpet.AtMostOnce())
				return err
			})
			if interrupted, ok := errors.AsType[*limpet.StepInterruptedError](err); ok {
				got = append(got, interrupted.Error())
			}
			_, err = stepWithResult(ctx, "next", 1)
			return err
		}))
		if len(got) != 2 || got[0] != got[1] {
			t.Fatalf("got the messages %q, want the same message in two attempts", got)
		}
		wantText(t, got[1], `"pay" in "tool" was interrupted`)
	})
}

func TestEachRunOfAnOuterFunctionGetsItsKeptInnerErrors(t *testing.T) {
	for want, opts := range map[string][]limpet.StepOption{"card, wallet": nil, "card, wallet, card, card": {limpet.Independent()}} {
		testkit.AtOnce(t, func(t *testing.T) {
			b, ran := newStepBed(t), new(journal)
			wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) (err error) {
				for range 2 - ctx.RetryCount() {
					err = do(ctx, "tool", func(ctx context.Context) error {
						return errors.Join(ran.step(ctx, "card", errInjected, opts...), ran.step(ctx, "wallet", nil))
					}, append(opts, limpet.Retry())...)
				}
				return err
			}), limpet.CodeCrash)
			ran.want(t, want)
		})
	}
}

func TestInnerFunctionWhoseResultCannotBeStoredRunsOnce(t *testing.T) {
	for _, isKilled := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b, ran := newStepBed(t), new(journal)
			if isKilled {
				b.cluster.KillWorkerAfterStep("refresh")
			}
			wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				for _, failure := range []error{errInjected, nil} {
					_ = do(ctx, "tool", func(ctx context.Context) error {
						_, _ = limpet.Step(ctx, "card", func(context.Context) (any, error) { ran.add("card"); return func() {}, nil })
						return errors.Join(ran.step(ctx, "wallet", nil), failure)
					}, limpet.Retry())
					_, _ = stepWithResult(ctx, "refresh", 1)
				}
				return nil
			}))
			ran.want(t, "card, wallet")
		})
	}
}

func TestStoredErrorOfAnOuterStepDiscardsItsIndependentInnerErrors(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, ran := newStepBed(t), new(journal)
		b.cluster.KillWorkerAfterStep("pause")
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			_ = do(ctx, "tool", func(ctx context.Context) error {
				return errors.Join(ran.step(ctx, "card", errInjected, limpet.Independent()), ran.step(ctx, "wallet", errInjected))
			})
			return errors.Join(ran.step(ctx, "pause", nil), do(ctx, "tool", func(ctx context.Context) error { return ran.step(ctx, "card", nil) }, limpet.Retry()))
		}))
		ran.want(t, "card, wallet, pause, card")
	})
}

func TestInnerErrorIsStoredBeforeACallOfItsOuterFunction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		writes, ran := new(journal), new(journal)
		b := newStepBed(t, writes.writes())
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			return errors.Join(do(ctx, "tool", func(ctx context.Context) error {
				_ = ran.step(ctx, "card", errInjected)
				_, err := b.method.Call(ctx, "other", struct{}{})
				_ = ran.step(ctx, "last", errInjected)
				return err
			}), ran.step(ctx, "next", nil))
		}))
		writes.want(t, "1:tool\x00card 1 RAISED #1, call, tool 1 DONE #3, next 1 DONE #4")
	})
}

func TestLaterAttemptTakesNoFallbackOfAnEarlierRunOfTheOuterFunction(t *testing.T) {
	for want, losesFirstRun := range map[string]bool{"card, wallet, card": false, "card, wallet, wallet, card": true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b, ran := newStepBed(t), new(journal)
			if b.cluster.KillWorkerAfterStep("card"); losesFirstRun { // so the failed run gets the card's error from the store
				b.cluster.KillWorkerAfterStep("wallet", limpettest.BeforeStoring())
			}
			wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				pay := func(cardError error) error {
					return do(ctx, "tool", func(tool context.Context) error {
						if ran.step(tool, "card", cardError, limpet.Independent()) == nil {
							return nil
						}
						if losesFirstRun && ctx.RetryCount() == 0 {
							return ran.step(tool, "wallet", nil)
						}
						return ran.step(tool, "wallet", errInjected)
					}, limpet.Retry())
				}
				if losesFirstRun && ctx.RetryCount() == 1 {
					b.cluster.KillWorkerAfterStep("card")
				}
				_ = pay(errInjected)
				return pay(nil)
			}))
			ran.want(t, want)
		})
	}
}

func TestMessagesNameTheOuterSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		var nest func(ctx context.Context) error
		nest = func(ctx context.Context) error { b.runs.Add(1); return do(ctx, "a", nest) }
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error { return do(ctx, "a", nest) }), limpet.CodeCrash, "at most 8")
		b.wantRuns(limpetv1.MaxStepDepth)
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			_, _ = stepWithResult(ctx, "tool", 1)
			return do(ctx, "tool", func(ctx context.Context) error {
				_, err := stepWithResult(ctx, "pay", slices.Values([]int{1}))
				return err
			})
		}), limpet.CodeBadState, `"pay" in "tool" (count 2)`, "YieldingStep", "forget 'pay' --in '2:tool' --run")
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			return do(ctx, "tool", func(inner context.Context) error {
				_, err := stepWithResult(inner, fmt.Sprint("pay", ctx.RetryCount()), 1)
				return errors.Join(err, failFirstAttempt(ctx))
			})
		}))
		b.wantWarnings(1, `earlier attempt: \"pay0\" in \"tool\".`)
	})
}

func TestOuterFunctionWaitsForItsInnerSteps(t *testing.T) {
	for want, failure := range map[string]error{"1:tool\x00pay 1 DONE #1": errInjected, "1:tool\x00pay 1 DONE #1, tool 1 DONE #2": nil} {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			writes := new(journal)
			b := newStepBed(t, writes.writes())
			wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				_ = do(ctx, "tool", func(ctx context.Context) error {
					go func() { _ = do(ctx, "pay", func(context.Context) error { time.Sleep(time.Second); return nil }) }()
					synctest.Wait()
					return failure
				})
				return nil
			}))
			writes.want(t, want)
		})
	}
}

func TestRunningStepOfAFailedMethodCanTakeInnerSteps(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		writes := new(journal)
		b := newStepBed(t, writes.writes())
		wantNoError(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			go func() {
				_ = do(ctx, "tool", func(ctx context.Context) error {
					time.Sleep(time.Second)
					_, err := limpet.Step(ctx, "pay", b.draw)
					return err
				})
			}()
			synctest.Wait()
			return failFirstAttempt(ctx)
		}))
		writes.want(t, "1:tool\x00pay 1 DONE #1, tool 1 DONE #2")
	})
}

func TestLargeResultLeavesLessRoomForText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		call := b.start(func(ctx limpet.Context, _ *stepper) error {
			_, err := limpet.Step(ctx, "a", func(ctx context.Context) (string, error) {
				b.runs.Add(1)
				return strings.Repeat("x", limpetv1.MaxStepValueBytes-2), streamChunks(ctx, 3, 600_000)
			})
			return errors.Join(err, failFirstAttempt(ctx))
		})
		wantChunkSizes(t, call, "600000 600000 600000 new 600000 dropped")
		b.wantRuns(1)
	})
}
