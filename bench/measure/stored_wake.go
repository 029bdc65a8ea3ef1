//go:build unix

package main

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// This file has the part "wake" of the measurement "stored": the cost of a call or a timer of a parked key, without faults.

// startAtLeader connects the worker and the callers to the leader. With a random node, the leader's time would differ between runs.
func (t *counterTrial) startAtLeader(ctx context.Context) error {
	leader, err := t.LeaderIndex(ctx)
	if err != nil {
		return err
	}
	return t.startAt(ctx, t.GRPC(leader))
}

// wakeByCalls calls parked keys for the first time, and then again while they are on the worker.
func (t *counterTrial) wakeByCalls(ctx context.Context) error {
	first := t.keys // the lower numbers are for wakeByTimers
	for _, load := range []struct{ inFlight, keys int }{{1, max(1, t.keys/20)}, {64, max(1, t.keys/4)}} {
		end := first + load.keys
		if err := t.importCounters(ctx, first, end, time.Now().AddDate(0, 0, 30)); err != nil {
			return err
		}
		for _, title := range []string{"first call", "second call"} {
			err := t.reportCost(ctx, fmt.Sprintf("%s, %d in flight", title, load.inFlight), load.keys, func() error {
				calls, ctx := errgroup.WithContext(ctx)
				calls.SetLimit(load.inFlight)
				for number := first; number < end; number++ {
					calls.Go(func() error { return callCounter(ctx, t.add, importedKey(number)) })
				}
				return calls.Wait()
			})
			if err != nil {
				return err
			}
		}
		first = end
	}
	return nil
}

// wakeByTimers imports keys whose timers are due together. The cluster must have no other timers.
func (t *counterTrial) wakeByTimers(ctx context.Context) error {
	const margin = 3 * time.Second
	due := time.Now().Add(time.Duration(t.keys)*time.Second/time.Duration(t.importRate) + margin)
	if err := t.importCounters(ctx, 0, t.keys, due); err != nil {
		return err
	}
	if time.Until(due) < metricsAge {
		return t.slowImportError()
	}
	testbed.Sleep(ctx, time.Until(due)-metricsAge)
	return t.reportCost(ctx, "timer", t.keys, func() error { return t.awaitTimers(ctx, 0, t.newProgress("timers fired", t.keys)) })
}

// reportCost runs work, which makes the given number of calls, and reports the cost of one call. It waits metricsAge before
// and after the work.
func (t *counterTrial) reportCost(ctx context.Context, title string, calls int, work func() error) error {
	leader, err := t.LeaderIndex(ctx)
	if err != nil {
		return err
	}
	counts := t.readCounts(ctx, leader)
	testbed.Sleep(ctx, metricsAge)
	times, began := t.readProcessorTimes(leader), time.Now()
	if err = work(); err != nil {
		return err
	}
	took, laterTimes := time.Since(began), t.readProcessorTimes(leader)
	testbed.Sleep(ctx, metricsAge)
	t.row(title, "%.0f a second; processor time in ms: %s", float64(calls)/took.Seconds(), listGrowth(times, laterTimes, calls))
	t.row("", "%s", listGrowth(counts, t.readCounts(ctx, leader), calls))
	if t.countElections(ctx) > 0 {
		return fmt.Errorf("an election has spoiled the figures of %q", title)
	}
	return nil
}

// readProcessorTimes returns the processor times so far, in milliseconds.
func (t *counterTrial) readProcessorTimes(leader int) map[string]float64 {
	times := map[string]float64{"leader": milliseconds(processorTime(t.PID(leader))), "worker": milliseconds(processorTime(t.worker.PID()))}
	for n := range testbed.Nodes {
		times["all nodes"] += milliseconds(processorTime(t.PID(n)))
	}
	return times
}

var requestsPattern = regexp.MustCompile(`(?m)^limpet_calls_total\{.*method="[^"]*?(\w+)"\} (\S+)$`)

// readCounts returns the numbers of commands and log entries so far, and the requests to all nodes by gRPC method.
func (t *counterTrial) readCounts(ctx context.Context, leader int) map[string]float64 {
	counts := map[string]float64{
		"commands":    t.metrics(ctx, "limpet_fsm_seq")[leader],
		"log entries": t.metrics(ctx, "limpet_apply_duration_seconds_count")[leader],
	}
	for n := range testbed.Nodes {
		text, _ := t.get(ctx, n, "/metrics")
		for _, match := range requestsPattern.FindAllStringSubmatch(text, -1) {
			count, _ := strconv.ParseFloat(match[2], 64)
			counts[match[1]] += count
		}
	}
	return counts
}

// listGrowth lists how much each figure has grown for one call. It leaves out figures that would be shown as 0.
func listGrowth(before, after map[string]float64, calls int) string {
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if growth := (after[name] - before[name]) / float64(calls); growth >= 0.005 {
			texts = append(texts, fmt.Sprintf("%s %.2f", name, growth))
		}
	}
	return strings.Join(texts, ", ")
}
