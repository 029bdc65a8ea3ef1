package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// This file tests the rules of package limpettest for calls between keys, and for the pauses between attempts.

// scriptBed has a stored class whose methods execute the script that their argument names.
type scriptBed struct {
	journal

	t       *testing.T
	cluster *limpettest.Cluster
	// retried has one retry, and paused also a pause of 10 seconds before it.
	plain, retried, paused, once, shared *limpet.Method[string, struct{}]
	scripts                              sync.Map
}

func newScriptBed(t *testing.T) *scriptBed {
	t.Helper()
	b := &scriptBed{t: t, cluster: limpettest.New(t, newCounterService(t).logOption())}
	class := limpet.NewClass(b.cluster.Client(), "script", func() *stepper { return &stepper{} }, limpet.ClassOptions{})
	add := func(name string, opts ...limpet.MethodOption) *limpet.Method[string, struct{}] {
		return limpet.NewMethod(class, name, func(_ *stepper, ctx limpet.Context, script string) (none struct{}, err error) {
			b.add("%s", script)
			found, _ := b.scripts.Load(script)
			if run, ok := found.(func(limpet.Context) error); ok {
				err = run(ctx)
			}
			return none, err
		}, opts...)
	}
	b.plain, b.retried, b.paused = add("plain"), add("retried", limpet.WithRetries(1)), add("paused", limpet.WithRetries(1), limpet.WithBackoff(10, time.Hour))
	b.once, b.shared = add("once", limpet.WithAtMostOnce()), add("shared", limpet.WithShared())
	b.cluster.StartWorker(limpet.WithClasses(class))
	return b
}

func (b *scriptBed) on(script string, run func(limpet.Context) error) { b.scripts.Store(script, run) }

// callScript calls a method of the key that has the name of the script.
func callScript(ctx context.Context, method *limpet.Method[string, struct{}], script string) error {
	_, err := method.Call(ctx, script, script)
	return err
}

// setTimer sets the timer "t" of a key, and leaves no record of that.
func (b *scriptBed) setTimer(key string, method *limpet.Method[string, struct{}], after time.Duration, script string) {
	b.t.Helper()
	b.on("set", func(ctx limpet.Context) error { return method.SetTimer(ctx, "t", after, script) })
	_, err := b.plain.Call(b.t.Context(), key, "set")
	wantNoError(b.t, err)
	b.lines = nil
}

func TestFailedCallIsContinuedOnlyAfterAFailedAttempt(t *testing.T) {
	for want, isKilled := range map[string]bool{"order, card, order": true, "order, card, order, card": false} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newScriptBed(t)
			b.on("card", failStep)
			b.on("order", func(ctx limpet.Context) error {
				wantCode(t, callScript(ctx, b.plain, "card"), limpet.CodeCrash)
				if isKilled && ctx.RetryCount() == 0 {
					b.cluster.KillWorkerBeforeNextResult()
					return nil
				}
				return failFirstAttempt(ctx)
			})
			wantNoError(t, callScript(t.Context(), b.retried, "order"))
			b.want(t, want)
		})
	}
}

func TestContinuedCallRepeatsOnlyAFailedAtMostOnceMethod(t *testing.T) {
	for name, c := range map[string]struct {
		isMethodOnce bool
		wallet       func(limpet.Context) error
		wantPayments int
	}{
		"ordinary step":    {false, func(ctx limpet.Context) error { return new(journal).step(ctx, "pay", nil) }, 1},
		"step":             {false, func(ctx limpet.Context) error { return new(journal).step(ctx, "pay", nil, limpet.AtMostOnce()) }, 1},
		"completed method": {true, func(limpet.Context) error { return nil }, 1},
		"timed out method": {true, func(ctx limpet.Context) error { <-ctx.Done(); return ctx.Err() }, 1},
		"failed method":    {true, failStep, 2},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Minute, func(t *testing.T) {
				b := newScriptBed(t)
				b.on("order", func(ctx limpet.Context) error { return callScript(ctx, b.plain, "refund") })
				b.on("refund", func(ctx limpet.Context) error {
					return errors.Join(callScript(ctx, map[bool]*limpet.Method[string, struct{}]{false: b.plain, true: b.once}[c.isMethodOnce], "wallet"), errInjected)
				})
				b.on("wallet", c.wallet)
				if err := callScript(t.Context(), b.retried, "order"); err == nil || strings.Count(b.String(), "wallet") != c.wantPayments {
					t.Errorf("got the calls %s and the error %v, want %d calls of the wallet, and an error", b, err, c.wantPayments)
				}
			})
		})
	}
}

func TestTriesOfATimerFindItsCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newScriptBed(t)
		b.on("failing", failStep)
		b.on("try", func(ctx limpet.Context) error {
			return errors.Join(callScript(ctx, b.plain, "outside"), do(ctx, "charge", func(ctx context.Context) error {
				return errors.Join(callScript(ctx, b.plain, "wallet"), callScript(ctx, b.shared, "read"), callScript(ctx, b.plain, "failing"))
			}))
		})
		b.setTimer("k", b.plain, time.Second, "try")
		b.cluster.Advance(3 * time.Second)
		b.want(t, "try, outside, wallet, read, failing, try, read, failing")
	})
}

func TestLateResultGoesToTheNextTryOfItsTimer(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		b := newScriptBed(t)
		b.on("try", func(ctx limpet.Context) error {
			return do(ctx, "pay", func(context.Context) error { b.add("pay"); time.Sleep(61 * time.Second); return nil })
		})
		b.setTimer("k", b.plain, time.Second, "try")
		b.cluster.Advance(3 * time.Second)
		b.want(t, "try, pay, try")
	})
}

func TestOrdinaryCallKeepsItsTurnInAPause(t *testing.T) {
	for pause, failure := range map[time.Duration]error{10 * time.Second: errInjected, time.Minute: limpet.RetryAfter(errInjected, time.Minute)} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newScriptBed(t)
			began := b.cluster.Now()
			b.on("due", func(limpet.Context) error { b.add("at %v", b.cluster.Now().Sub(began)); return nil })
			b.setTimer("other", b.plain, 3*time.Second, "due")
			b.on("pay", func(ctx limpet.Context) error {
				if _, err := b.plain.Start(ctx, "pay", "waiting"); err != nil || ctx.RetryCount() > 0 {
					return err
				}
				return failure
			})
			wantNoError(t, callScript(t.Context(), b.paused, "pay"))
			synctest.Wait()
			if b.want(t, "pay, due, at 3s, pay, waiting"); b.cluster.Now().Sub(began) != pause {
				t.Errorf("the clock has moved by %v, want %v", b.cluster.Now().Sub(began), pause)
			}
		})
	}
}

func TestWaitingCallCanReplaceATimerInThePauseOfItsCall(t *testing.T) {
	for want, isReplaced := range map[string]bool{"try, send, waiting, try": false, "try, send, waiting, try, send": true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newScriptBed(t)
			b.on("waiting", func(ctx limpet.Context) (err error) {
				if isReplaced {
					err = b.paused.SetTimer(ctx, "t", 0, "try")
				}
				return err
			})
			b.on("try", func(ctx limpet.Context) error {
				if err := b.step(ctx, "send", nil); err != nil || strings.Contains(b.String(), "waiting") {
					return err
				}
				_, err := b.plain.Start(ctx, "k", "waiting")
				return errors.Join(err, errInjected)
			})
			b.setTimer("k", b.paused, time.Second, "try")
			b.cluster.Advance(time.Second)
			b.want(t, want)
		})
	}
}

func TestPausesOfFailingTimersEnd(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newScriptBed(t)
		b.on("slow", func(ctx limpet.Context) error {
			if ctx.RetryCount() == 0 {
				return limpet.RetryAfter(errInjected, time.Hour)
			}
			return errInjected
		})
		b.on("direct", func(ctx limpet.Context) error { return callScript(ctx, b.retried, "slow") })
		b.setTimer("a", b.retried, time.Second, "slow")
		b.setTimer("b", b.plain, 2*time.Second, "direct")
		began := b.cluster.Now()
		if b.cluster.Advance(time.Second); b.cluster.Now().Sub(began) != time.Hour+time.Second {
			t.Errorf("the clock has moved by %v, want one pause more than a second", b.cluster.Now().Sub(began))
		}
	})
}

func TestPeriodicTimersThatCallAFailingKeyDoNotMoveTheClockWithoutEnd(t *testing.T) {
	for _, hasFixedRate := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newScriptBed(t)
			began := b.cluster.Now()
			for key, first := range map[string]time.Duration{"a": time.Second, "b": 9 * time.Second} {
				due := began.Add(first)
				b.on("probe "+key, failStep)
				b.on(key, func(ctx limpet.Context) error {
					if _ = callScript(ctx, b.paused, "probe "+key); b.cluster.Now().Sub(began) > time.Hour {
						return nil
					}
					if !hasFixedRate {
						due = b.cluster.Now()
					}
					due = due.Add(5 * time.Second)
					return b.plain.SetTimer(ctx, "t", max(0, due.Sub(b.cluster.Now())), key)
				})
				b.setTimer(key, b.plain, first, key)
			}
			if b.cluster.Advance(time.Second); b.cluster.Now().Sub(began) != 11*time.Second {
				t.Errorf("the clock has moved by %v, want one pause more than a second", b.cluster.Now().Sub(began))
			}
		})
	}
}

func TestCallThatFailsInThePauseOfItsParentStartsAnew(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newScriptBed(t)
		b.on("card", func(limpet.Context) error { return limpet.RetryAfter(errInjected, time.Second) })
		b.on("order", func(ctx limpet.Context) error {
			if ctx.RetryCount() > 0 {
				wantCode(t, callScript(ctx, b.retried, "card"), limpet.CodeCrash)
				return nil
			}
			_, err := b.retried.Start(ctx, "card", "card")
			synctest.Wait()
			return errors.Join(err, errInjected)
		})
		wantNoError(t, callScript(t.Context(), b.paused, "order"))
		if got := strings.Count(b.String(), "card"); got != 4 {
			t.Errorf("got the attempts %s, want two calls of the card with two attempts each", b)
		}
	})
}

func TestNextTryOfATimerContinuesAFailedCallButKeepsNoSharedCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newScriptBed(t)
		mayPay, mayRead := make(chan struct{}), make(chan struct{})
		b.on("read", func(limpet.Context) error { <-mayRead; return nil })
		b.on("wallet", func(ctx limpet.Context) error {
			<-mayPay
			return new(journal).step(ctx, "pay", nil, limpet.AtMostOnce())
		})
		b.on("refund", func(ctx limpet.Context) error {
			_, err := b.plain.Start(ctx, "wallet", "wallet")
			return errors.Join(err, errInjected)
		})
		b.on("try", func(ctx limpet.Context) error {
			return do(ctx, "charge", func(ctx context.Context) error {
				_, err := b.shared.Start(ctx, "read", "read")
				return errors.Join(err, callScript(ctx, b.plain, "refund"))
			})
		})
		b.setTimer("k", b.plain, time.Second, "try")
		b.cluster.Advance(time.Second)
		close(mayPay)
		synctest.Wait()
		b.cluster.Advance(2 * time.Second)
		close(mayRead)
		if synctest.Wait(); strings.Count(b.String(), "wallet") != 1 || strings.Count(b.String(), "read") != 2 {
			t.Errorf("got the calls %s, want one call of the wallet and two reads", b)
		}
	})
}

func TestFakeRefusesAResultBeyondMaxMessageBeforeTheSave(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newCounterService(t)
		cluster := limpettest.New(t, s.logOption())
		class := limpet.NewClass(cluster.Client(), "counter", func() *counter { return &counter{service: s} }, limpet.ClassOptions{Saves: limpet.OnLeave})
		large := limpet.NewMethod(class, "large", func(_ *counter, _ limpet.Context, bytes int) (string, error) { return strings.Repeat("x", bytes), nil }, limpet.WithSave())
		cluster.StartWorker(limpet.WithClasses(class))
		_, err := large.Call(t.Context(), "k", 4<<20)
		wantText(t, fmt.Sprint(err), "max-message is 4194304")
		s.wantSteps("load k, close k")
		_, err = large.Call(t.Context(), "k", 4<<20-100)
		wantNoError(t, err)
	})
}
