package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

const (
	callTimeout = 30 * time.Second
	// rampUp is the time from the start of a load to the start of its measurement. At first, all callers are in step.
	rampUp = 500 * time.Millisecond
	// pauseAfterFailure keeps a caller from using a whole core while calls fail at once.
	pauseAfterFailure = 10 * time.Millisecond
)

// sample is the result of one measurement.
type sample struct {
	rate     float64 // successful calls per second
	p50, p99 time.Duration
	failures failures
}

// failures counts the calls that have returned an error.
type failures struct {
	count int
	first error
}

func (s sample) String() string {
	text := fmt.Sprintf("%.0f calls/s, p50 %s ms, p99 %s ms", s.rate, formatLatency(milliseconds(s.p50)), formatLatency(milliseconds(s.p99)))
	if s.failures.count > 0 {
		text += fmt.Sprintf("; %d calls failed, the first with: %v", s.failures.count, s.failures.first)
	}
	return text
}

// perStep converts a sample of calls with stepsPerCall steps. Each step includes its share of the call's start and end.
func (s sample) perStep() sample {
	return sample{s.rate * stepsPerCall, s.p50 / stepsPerCall, s.p99 / stepsPerCall, s.failures}
}

// callers makes the load of a turn, and checks the answers. A wrong answer ends the load, and a failed call is counted.
type callers struct {
	call      Call
	isCounter bool
	keys      []testbed.CounterCheck

	mu       sync.Mutex
	failures failures // since the previous sample, so the first sample includes the warm-up
}

func newCallers(call Call, keys int, isCounter bool) *callers {
	return &callers{call: call, isCounter: isCounter, keys: make([]testbed.CounterCheck, keys)}
}

// warmUp calls each key once, and then random keys until duration has passed since its start. So no system loads a key
// during a measurement, however slow it is.
func (c *callers) warmUp(ctx context.Context, inFlight int, duration time.Duration) error {
	end := time.Now().Add(duration)
	var called atomic.Int64
	nextKey := func() (int, bool) {
		if key := int(called.Add(1)) - 1; key < len(c.keys) {
			return key, true
		}
		return c.randomKey(), time.Now().Before(end)
	}
	return c.drive(ctx, inFlight, nextKey, func(time.Time) {})
}

// measure calls random keys. The sample has the calls that end within duration after the ramp-up.
func (c *callers) measure(ctx context.Context, inFlight int, duration time.Duration) (sample, error) {
	begin := time.Now().Add(rampUp)
	end := begin.Add(duration)
	var latencies bench.Histogram
	var count atomic.Int64
	nextKey := func() (int, bool) { return c.randomKey(), time.Now().Before(end) }
	err := c.drive(ctx, inFlight, nextKey, func(started time.Time) {
		if now := time.Now(); now.After(begin) && !now.After(end) {
			latencies.Record(now.Sub(started))
			count.Add(1)
		}
	})
	if err != nil {
		return sample{}, err
	}
	if count.Load() == 0 {
		return sample{}, errors.Join(fmt.Errorf("no call succeeded within %v", duration), c.failures.first)
	}
	s := sample{float64(count.Load()) / duration.Seconds(), latencies.Quantile(0.5), latencies.Quantile(0.99), c.failures}
	c.failures = failures{}
	return s, nil
}

func (c *callers) randomKey() int { return rand.IntN(len(c.keys)) } //nolint:gosec // needs no secure random number

// drive keeps inFlight calls running until nextKey returns false, and waits for the last calls. It calls onSuccess at the
// end of each successful call.
func (c *callers) drive(ctx context.Context, inFlight int, nextKey func() (int, bool), onSuccess func(started time.Time)) error {
	group, ctx := errgroup.WithContext(ctx)
	for caller := range inFlight {
		group.Go(func() error {
			for key, ok := nextKey(); ok && ctx.Err() == nil; key, ok = nextKey() {
				started := time.Now()
				switch err := c.callAndCheck(ctx, caller, key); {
				case err == nil:
					onSuccess(started)
				case errors.Is(err, testbed.ErrWrongAnswer):
					return err
				default:
					c.countFailure(err)
					time.Sleep(pauseAfterFailure)
				}
			}
			return ctx.Err()
		})
	}
	return group.Wait()
}

// callAndCheck makes one call, and checks its answer.
func (c *callers) callAndCheck(ctx context.Context, caller, key int) error {
	name, check := "k"+strconv.Itoa(key), &c.keys[key]
	if !c.isCounter {
		check = &testbed.CounterCheck{} // the answer must be 1, as from a new counter
	}
	return check.Call(name, func() (int, error) { return callWithTimeout(ctx, c.call, caller, name) })
}

func (c *callers) countFailure(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failures.count++; c.failures.first == nil {
		c.failures.first = err
	}
}

func callWithTimeout(ctx context.Context, call Call, caller int, key string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return call(ctx, caller, key)
}
