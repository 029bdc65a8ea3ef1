package cpubudget

import (
	"context"
	"sync"
	"time"
)

// Work is the expensive work of one call, or of one message of a stream. All goroutines of the call share one permit.
type Work struct {
	budget  *Budget
	caller  Caller
	began   time.Time
	patient bool // the work is never refused

	mu        sync.Mutex
	hasPermit bool
	since     time.Time // time when the work got its permit or was last charged
	ended     bool
}

type workKey struct{}

// Begin returns a context with the work of a call. The work has no permit yet. The caller must call
// end. If ctx already contains work, because one call makes another, Begin returns ctx, and end
// does nothing. If b is nil, nothing is limited.
func (b *Budget) Begin(ctx context.Context, c Caller) (within context.Context, end func()) {
	if b == nil || workOf(ctx) != nil {
		return ctx, func() {}
	}
	return b.newWork(ctx, c, false)
}

// BeginPatient is like [Budget.Begin], but the work never gets a [*BusyError]: it waits for its permits until its
// context ends. The caller must limit the memory that waiting work uses.
func (b *Budget) BeginPatient(ctx context.Context, c Caller) (within context.Context, end func()) {
	if b == nil || workOf(ctx) != nil {
		return ctx, func() {}
	}
	return b.newWork(ctx, c, true)
}

// Fork returns a context with new work that has the same caller and the same patience as the work in ctx, but a permit
// of its own. Use it for parts of a call that run at the same time. The caller must call end. If ctx contains no work,
// nothing is limited.
func Fork(ctx context.Context) (within context.Context, end func()) {
	w := workOf(ctx)
	if w == nil {
		return ctx, func() {}
	}
	return w.budget.newWork(ctx, w.caller, w.patient)
}

func (b *Budget) newWork(ctx context.Context, c Caller, patient bool) (within context.Context, end func()) {
	w := &Work{budget: b, caller: c, began: time.Now(), patient: patient}
	return context.WithValue(ctx, workKey{}, w), w.end
}

// workOf returns the work in the context, or nil.
func workOf(ctx context.Context) *Work {
	w, _ := ctx.Value(workKey{}).(*Work)
	return w
}

// SetCaller changes the caller that is charged for the work in the context. Use it for calls whose
// work begins before their token is checked. It must not be called at the same time as [Fork].
func SetCaller(ctx context.Context, c Caller) {
	if w := workOf(ctx); w != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.caller = c
	}
}

// Acquire waits until the work in the context has a permit. It returns nil at once if the work
// already has one, or if the context has no work. Otherwise, it returns a [*BusyError], or the
// error of ctx if ctx ends first.
func Acquire(ctx context.Context) error {
	w := workOf(ctx)
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acquire(ctx)
}

// acquire implements [Acquire]. The mutex must be locked.
func (w *Work) acquire(ctx context.Context) error {
	if w.hasPermit || w.ended {
		return nil
	}
	var err error
	if w.patient {
		err = w.budget.acquirePatiently(ctx, w.caller)
	} else {
		err = w.budget.acquire(ctx, w.caller, w.began)
	}
	if err != nil {
		return err
	}
	w.hasPermit, w.since = true, time.Now()
	return nil
}

// YieldIfLarge is like [Yield] if size, in bytes, is at least [LargePayload]. For less data, it returns nil at once.
func YieldIfLarge(ctx context.Context, size int) error {
	if size < LargePayload {
		return nil
	}
	return Yield(ctx)
}

// Yield must be called frequently by long work. If the work has had its permit for some
// milliseconds, and other work is waiting or the budget is used up, Yield returns the permit and
// waits for another one. If the work has no permit, Yield waits for one.
//
// The work must stop if Yield returns an error, because its client has gone or the node is too
// busy. Yield can block for many seconds, so do not call it while a lock is held or a transaction
// is open.
func Yield(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	w := workOf(ctx)
	if w == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasPermit {
		now := time.Now()
		took := now.Sub(w.since)
		if took < timeSlice {
			return nil
		}
		w.since = now
		if !w.budget.shouldYield(w.caller, took) {
			return nil
		}
		w.release()
	}
	return w.acquire(ctx)
}

// Release returns the permit of the work, and reports whether the work had one. Call it before the
// work waits for something other than a processor, such as the disk, another node or the network.
// Call [Acquire] again before more expensive work.
func Release(ctx context.Context) bool {
	w := workOf(ctx)
	if w == nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.release()
}

// release implements [Release]. The mutex must be locked.
func (w *Work) release() bool {
	if !w.hasPermit {
		return false
	}
	w.hasPermit = false
	w.budget.release(w.caller, time.Since(w.since))
	return true
}

// Wait calls f, which waits for something other than a processor. Meanwhile, other work can use the
// permit, and Wait acquires a permit again afterwards. Wait returns the error of f or of [Acquire].
func Wait(ctx context.Context, f func() error) error {
	hasPermit := Release(ctx)
	if err := f(); err != nil || !hasPermit {
		return err
	}
	return Acquire(ctx)
}

// end returns the permit. The work can't get another one.
func (w *Work) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.release()
	w.ended = true
}
