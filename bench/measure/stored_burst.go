//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// This file has the part "burst" of the measurement "stored": the timers of many idle keys are due at once.

// fireBurst imports the keys, and kills the leader when a third of their timers have fired.
func (t *counterTrial) fireBurst(ctx context.Context) error {
	const calmTime, margin = 10 * time.Second, 5 * time.Second
	due := time.Now().Add(time.Duration(t.keys)*time.Second/time.Duration(t.importRate) + margin + calmTime)
	if err := t.createBurstKeys(ctx, due); err != nil {
		return err
	}
	if time.Until(due) < margin {
		return t.slowImportError()
	}
	testbed.Sleep(ctx, time.Until(due)-calmTime)
	if err := t.reportNodes(ctx); err != nil {
		return err
	}
	if left := t.timersLeft(ctx); left != float64(t.keys) {
		return fmt.Errorf("limpet_stored_timers is %.0f after the import of %d timers", left, t.keys)
	}
	calm := t.startOtherCalls(ctx, "before the burst")
	testbed.Sleep(ctx, time.Until(due)-time.Second)
	calm.report(t.table)
	testbed.Sleep(ctx, time.Until(due))

	var elections float64
	showProgress := t.newProgress("timers fired", t.keys)
	await := func(title string, left int) error {
		err := t.awaitTimers(ctx, left, showProgress)
		if err == nil {
			t.row(title, "%.1f s after their date", time.Since(due).Seconds())
		}
		return errors.Join(err, t.reportResources(ctx)) // a kill would lose the peak
	}
	// The reports come last, because they wait for slow calls, which must not delay the kill.
	var loads []*otherCalls
	phase := func(title string, step func() error) func(context.Context) error {
		return func(ctx context.Context) error {
			load := t.startOtherCalls(ctx, title)
			defer load.stop()
			loads = append(loads, load)
			return step()
		}
	}
	err := inOrder(ctx,
		phase("burst, before the kill", func() error { return await("a third of the timers", t.keys*2/3) }),
		phase("burst, failover and restart", func() (err error) { elections, err = t.failOver(ctx); return err }),
		phase("burst, after the restart", func() error { return await(fmt.Sprint("all ", t.keys, " timers"), 0) }),
	)
	for _, load := range loads {
		load.report(t.table)
	}
	t.row("elections without a kill", "%.0f", elections+t.countElections(ctx))
	t.row("resident memory of the worker", "at most %.0f MiB", testbed.ProcessFigure(t.worker.PID(), "status", "VmHWM")/1024)
	return errors.Join(err, t.reportNodes(ctx))
}

func (t *counterTrial) slowImportError() error {
	return fmt.Errorf("the import was slower than %d keys/s, and has ended too late for the timers: lower -import-rate", t.importRate)
}

func (t *counterTrial) createBurstKeys(ctx context.Context, due time.Time) error {
	if !t.isWarm {
		return t.importCounters(ctx, 0, t.keys, due)
	}
	calls, callCtx := errgroup.WithContext(ctx)
	calls.SetLimit(64)
	for number := range t.keys {
		calls.Go(func() error {
			_, err := t.setTimer.Call(callCtx, importedKey(number), due.UnixMilli())
			return err
		})
	}
	return calls.Wait()
}

// timersLeft returns the highest number of timers at any node, or NaN if a node doesn't answer.
func (t *counterTrial) timersLeft(ctx context.Context) float64 {
	return slices.Max(t.metrics(ctx, "limpet_stored_timers"))
}

// awaitTimers waits until at most goal timers are left. It fails if a node ends, or if no timer fires for five minutes.
func (t *counterTrial) awaitTimers(ctx context.Context, goal int, showProgress func(done int)) error {
	const patience = 5 * time.Minute
	left, firedAt := t.keys, time.Now()
	for ; ctx.Err() == nil; testbed.Sleep(ctx, 500*time.Millisecond) {
		if now := t.timersLeft(ctx); now < float64(left) {
			left, firedAt = int(now), time.Now()
		}
		if left <= goal {
			return nil
		}
		for n := range testbed.Nodes {
			if t.PID(n) == 0 {
				return fmt.Errorf("%s has ended with %d timers left", t.Name(n), left)
			}
		}
		if time.Since(firedAt) > patience {
			return fmt.Errorf("%d timers are left, and none has fired for %s", left, patience)
		}
		showProgress(t.keys - left)
	}
	return ctx.Err()
}

// otherCalls makes ordinary calls in the background.
type otherCalls struct {
	kinds   []*callSeries
	stop    context.CancelFunc // running calls continue
	running sync.WaitGroup
}

// startOtherCalls starts five calls of each kind per second. It doesn't wait for earlier calls, because a long stall would
// then count as a single slow call.
func (t *counterTrial) startOtherCalls(ctx context.Context, phase string) *otherCalls {
	c := &otherCalls{kinds: []*callSeries{
		{title: phase + ": warm key", call: t.callWarmKey},
		{title: phase + ": new keys", call: t.callNewKey},
		{title: phase + ": other class", call: func(ctx context.Context) error { return callCounter(ctx, t.other.add, warmKey) }},
	}}
	var starting context.Context
	starting, c.stop = context.WithCancel(ctx)
	c.running.Go(func() {
		for i := 0; starting.Err() == nil; i++ {
			c.running.Go(func() { c.kinds[i%len(c.kinds)].measure(ctx) })
			testbed.Sleep(starting, time.Second/time.Duration(5*len(c.kinds)))
		}
	})
	return c
}

// report starts no more calls, waits for the running calls, and writes a row for each kind.
func (c *otherCalls) report(table testbed.Table) {
	c.stop()
	c.running.Wait()
	for _, kind := range c.kinds {
		table.Row(kind.title, kind.summary())
	}
}

// verifyCounters lists all keys, and fails unless each imported key has the count 1 and no timer.
func (t *counterTrial) verifyCounters(ctx context.Context) error {
	conn, err := t.dialLeader(ctx)
	if err != nil {
		return err
	}
	var listed, timers int
	var previous string
	keysByCount := map[string]int{}
	began, showProgress := time.Now(), t.newProgress("keys verified", t.keys)
	request := &limpetv1.ListStatesRequest{Space: counterClass, Limit: keysPerCall, WithValues: true}
	for hasMore := true; hasMore; hasMore = request.GetAfter() != "" {
		var page *limpetv1.ListStatesResponse
		err = testbed.Retry(ctx, time.Minute, func() (err error) {
			page, err = limpetv1.NewMemberClient(conn).ListStates(ctx, request)
			return err
		})
		if err != nil {
			return err
		}
		for _, key := range page.GetKeys() {
			if key.GetKey() <= previous {
				return fmt.Errorf("the list has the key %q after %q", key.GetKey(), previous)
			}
			if previous = key.GetKey(); !isImportedKey(previous) {
				continue
			}
			listed++
			timers += len(key.GetTimers())
			if fields := key.GetFields(); len(fields) == 1 {
				keysByCount[fields[0].GetValue()]++
			}
		}
		request.After = page.GetNext()
		showProgress(listed)
	}
	once, lost := keysByCount["1"], keysByCount["0"]
	t.row("counters", "%d fired once, %d lost, %d repeated or wrong, %d keys missing, %d timers left; listed in %.1f s",
		once, lost, listed-once-lost, t.keys-listed, timers, time.Since(began).Seconds())
	if once != t.keys || listed != t.keys || timers > 0 {
		return errors.New("not every timer has fired exactly once")
	}
	return nil
}
