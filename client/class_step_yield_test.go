package limpet_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// model returns a yielding step whose function yields the items, ignores the errors of yield, and returns failure.
func (b *stepBed) model(ctx context.Context, items []any, failure error, opts ...limpet.StepOption) iter.Seq2[any, error] {
	return limpet.YieldingStep(ctx, "model", func(_ context.Context, yield func(any) error) error {
		b.runs.Add(1)
		for _, item := range items {
			_ = yield(item)
		}
		return failure
	}, opts...)
}

// collect records the beginning of each item, and returns the error of the loop.
func (j *journal) collect(items iter.Seq2[any, error]) error {
	for item, err := range items {
		if err != nil {
			return err
		}
		j.add("%.3v", item)
	}
	return nil
}

func TestItemsArriveLiveAndAreRepeatedWithoutTheFunction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		got := new(journal)
		b := newStepBed(t, got.writes())
		wantNoError(t, b.call(func(ctx limpet.Context, s *stepper) error {
			seen := make(chan struct{}, 2)
			for item, err := range limpet.YieldingStep(ctx, "model", func(_ context.Context, yield func([]int) error) error {
				item := []int{0}
				for range 2 {
					item[0]++
					wantNoError(t, yield(item))
					<-seen
				}
				return nil
			}) {
				got.add("%v", item)
				wantNoError(t, errors.Join(err, s.Publish(ctx, item)))
				item[0] = 7
				seen <- struct{}{}
			}
			got.add("end")
			return failFirstAttempt(ctx)
		}))
		got.want(t, "[1], [2], model 1 DONE #1, end, [1], [2], end")
	})
}

func TestLeavingTheLoopWaitsForAllItems(t *testing.T) {
	for want, failure := range map[string]error{"a, model 1 DONE #1, b, model 2 DONE #2, a, b": nil, "a, a": errInjected} {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			got := new(journal)
			b := newStepBed(t, got.writes())
			err := b.call(func(ctx limpet.Context, _ *stepper) error {
				for item, err := range limpet.YieldingStep(ctx, "model", func(_ context.Context, yield func(string) error) error {
					_ = yield("a")
					time.Sleep(time.Second)
					return errors.Join(yield("rest"), failure)
				}) {
					wantNoError(t, err)
					got.add("%s", item)
					break
				}
				seen := make(chan struct{}, 1)
				for item, err := range limpet.YieldingStep(ctx, "model", func(_ context.Context, yield func(string) error) error {
					defer func() { <-seen }()
					return yield("b")
				}) {
					if err != nil {
						return nil // the call must fail all the same
					}
					got.add("%s", item)
					seen <- struct{}{}
				}
				return failFirstAttempt(ctx)
			})
			if got.want(t, want); failure != nil {
				wantCode(t, err, limpet.CodeCrash, "after its loop was left", failure.Error())
			} else {
				wantNoError(t, err)
			}
		})
	}
}

func TestItemsAreStoredWithAnErrorOrFailTheCall(t *testing.T) {
	once := []limpet.StepOption{limpet.AtMostOnce()}
	large, largest := strings.Repeat("x", 2<<20), strings.Repeat("x", 3<<20-10)
	for name, c := range map[string]struct {
		item, want string
		opts       []limpet.StepOption
		isRefused  bool
	}{
		"ordinary":               {item: "<a>", want: "<a>, fallback, <a>"},
		"at most once":           {item: large, want: "xxx, fallback, xxx", opts: once},
		"ordinary and large":     {item: large, want: "xxx", isRefused: true},
		"at most once and large": {item: largest, want: "xxx", opts: once, isRefused: true},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b, got := newStepBed(t), new(journal)
				err := b.call(func(ctx limpet.Context, _ *stepper) error {
					if err := got.collect(b.model(ctx, []any{c.item}, errInjected, c.opts...)); !errors.Is(err, errInjected) && !c.isRefused {
						t.Errorf("got the error %v, want that of the function", err)
					}
					_ = got.step(ctx, "fallback", nil)
					return failFirstAttempt(ctx)
				})
				got.want(t, c.want)
				if b.wantRuns(1); c.isRefused {
					wantCode(t, err, limpet.CodeStateLimit, "could take another path")
				} else {
					wantNoError(t, err)
				}
			})
		})
	}
}

func TestInterruptedYieldingStepHasNoItems(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, got := newStepBed(t), new(journal)
		b.cluster.KillWorkerAfterStep("model", limpettest.BeforeStoring())
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			return got.collect(b.model(ctx, []any{"a"}, nil, limpet.AtMostOnce()))
		}), limpet.CodeStepInterrupted)
		got.want(t, "a")
	})
}

func TestUnstorableItemEndsTheStep(t *testing.T) {
	for code, item := range map[string]any{limpet.CodeBadState: 1, limpet.CodeStateLimit: strings.Repeat("x", 3<<20)} {
		testkit.AtOnce(t, func(t *testing.T) {
			b, got := newStepBed(t), new(journal)
			wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
				if err := got.collect(b.model(ctx, []any{"a", item, "b"}, nil)); ctx.RetryCount() > 0 {
					return err
				}
				return errInjected
			}), code, "earlier attempt")
			got.want(t, "a")
			b.wantRuns(1)
		})
	}
}

func TestCancelledYieldingStepStoresNoPart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		writes := new(journal)
		b := newStepBed(t, writes.writes())
		wantNoError(t, b.call(func(method limpet.Context, _ *stepper) (last error) {
			ctx, cancel := context.WithCancel(method)
			defer cancel()
			for _, last = range limpet.YieldingStep(ctx, "model", func(ctx context.Context, yield func(int) error) error {
				for yield(1) == nil {
					<-ctx.Done()
				}
				return nil
			}) {
				cancel()
			}
			if !errors.Is(last, context.Canceled) {
				t.Errorf("got the error %v, want a cancellation", last)
			}
			return nil
		}))
		writes.want(t, "")
	})
}

func TestPanicOfAYieldingStepFailsItsMethod(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newStepBed(t)
		wantCode(t, b.call(func(ctx limpet.Context, _ *stepper) error {
			for _, err := range limpet.YieldingStep(ctx, "model", func(context.Context, func(int) error) error { panic("boom") }) {
				t.Errorf("the loop has got an element with the error %v", err)
			}
			return nil
		}), limpet.CodeCrash, "panic: boom")
		b.wantWarnings(0, "after its loop was left")
	})
}

func TestStoredResultMustFitAYieldingStep(t *testing.T) {
	for want, stored := range map[string]any{"must be a list": "text", "item 1": []any{1.0, "a"}} {
		testkit.AtOnce(t, func(t *testing.T) {
			wantCode(t, newStepBed(t).call(func(ctx limpet.Context, _ *stepper) error {
				if ctx.RetryCount() == 0 {
					_, err := stepWithResult(ctx, "model", stored)
					return errors.Join(err, errInjected)
				}
				for _, err := range limpet.YieldingStep(ctx, "model", func(context.Context, func(int) error) error { return nil }) {
					return err
				}
				return nil
			}), limpet.CodeBadState, want, "limpet step forget")
		})
	}
}

func TestLoopThatHasCancelledItsStepGetsTheItemsAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, got := newStepBed(t), new(journal)
		wantNoError(t, b.call(func(method limpet.Context, _ *stepper) error {
			ctx, cancel := context.WithCancel(method)
			defer cancel()
			for item, err := range limpet.YieldingStep(ctx, "model", func(ctx context.Context, yield func(int32) error) error {
				_ = yield(b.runs.Add(1))
				<-ctx.Done()
				return ctx.Err()
			}) {
				wantNoError(t, err)
				got.add("%d", item)
				cancel()
				break
			}
			return errors.Join(got.step(method, "next", nil), failFirstAttempt(method))
		}))
		got.want(t, "1, next, 1")
	})
}
