//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
)

// This file has the part "sustained" of the measurement "stored": a long, full load on a store above the nodes' memory limit.

const (
	documentClass = "document"
	documentBytes = 20_000
	hotDocuments  = 1000
	// documentsOnWorker is the default of MaxKeys. Without a limit, the worker would end up with most of the store.
	documentsOnWorker = 5000
)

type storedDocument struct {
	limpet.Stored[struct {
		Count int
		Text  string
	}]
}

// edit counts the call, and returns the count.
func (d *storedDocument) edit(_ limpet.Context, replacesText bool) (int, error) {
	if len(d.State.Text) != documentBytes {
		return 0, fmt.Errorf("the text has %d bytes instead of %d", len(d.State.Text), documentBytes)
	}
	if replacesText {
		d.State.Text = randomText(documentBytes)
	}
	d.State.Count++
	return d.State.Count, nil
}

func declareDocument(client *limpet.Client, maxKeys int) (*limpet.Class[*storedDocument], *limpet.Method[bool, int]) {
	class := limpet.NewClass(client, documentClass, func() *storedDocument { return &storedDocument{} }, limpet.ClassOptions{MaxKeys: maxKeys})
	return class, limpet.NewMethod(class, "edit", (*storedDocument).edit)
}

// documentKey returns names in ascending order, in which an import needs the fewest compactions.
func documentKey(number int) string { return fmt.Sprintf("%08x", number) }

func (t *counterTrial) importDocuments(ctx context.Context) error {
	const batchKeys = 25
	err := t.importBatches(ctx, 0, t.keys, batchKeys, func(number int) *limpetv1.ImportedKey {
		return &limpetv1.ImportedKey{Space: documentClass, Key: documentKey(number), Commit: &limpetv1.Commit{Changes: []*limpetv1.FieldChange{
			{Name: "Count", Operation: limpetv1.FieldChange_SET, Value: "0"},
			{Name: "Text", Operation: limpetv1.FieldChange_SET, Value: `"` + randomText(documentBytes) + `"`},
		}}}
	})
	if err != nil {
		return err
	}
	testbed.Sleep(ctx, max(t.rest, metricsAge)) // compactions end
	return t.reportStore(ctx)
}

// sustainedLoad makes the calls, and checks their answers.
type sustainedLoad struct {
	edit   *limpet.Method[bool, int]
	keys   []testbed.CounterCheck
	period atomic.Pointer[periodCalls]
	// hasFailed is true after any failed call, and isOver tells the callers to return.
	hasFailed, isOver atomic.Bool
}

// periodCalls describes the calls that have ended in one period.
type periodCalls struct {
	latencies         bench.Histogram // also of failed calls
	succeeded, failed atomic.Int64
}

// runCaller makes one call after another. It counts failed calls, and returns an error after a wrong answer.
func (l *sustainedLoad) runCaller(ctx context.Context) error {
	for !l.isOver.Load() {
		number, replacesText := l.chooseCall()
		began := time.Now()
		err := l.keys[number].Call(documentKey(number), func() (int, error) {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			return l.edit.Call(ctx, documentKey(number), replacesText)
		})
		if errors.Is(err, testbed.ErrWrongAnswer) || ctx.Err() != nil {
			return err
		}
		calls := l.period.Load()
		calls.latencies.Record(time.Since(began))
		if err == nil {
			calls.succeeded.Add(1)
			continue
		}
		l.hasFailed.Store(true)
		if calls.failed.Add(1) == 1 {
			fmt.Fprintln(os.Stderr, "first failed call of this period:", err)
		}
		testbed.Sleep(ctx, 10*time.Millisecond) // calls may fail at once
	}
	return nil
}

// chooseCall lets a fifth of the calls replace the text of any key. The other calls go to hot keys, which are spread evenly
// over the store.
//
//nolint:gosec // needs no secure random numbers
func (l *sustainedLoad) chooseCall() (number int, replacesText bool) {
	if rand.IntN(5) == 0 {
		return rand.IntN(len(l.keys)), true
	}
	return rand.IntN(hotDocuments) * len(l.keys) / hotDocuments, false
}

// sustainLoad prints a table with a row for each sixth of the duration. Failed calls make it fail at the end.
func (t *counterTrial) sustainLoad(ctx context.Context) error {
	const inFlight, periods = 64, 6
	load := &sustainedLoad{edit: t.editDocument, keys: make([]testbed.CounterCheck, t.keys)}
	load.period.Store(&periodCalls{})
	fmt.Fprintln(os.Stdout)
	table := testbed.NewTable(os.Stdout, "Until", "Calls/s", "p50, ms", "p99, ms", "Longest, ms", "Failed", "Memory of a node, mean / highest MiB",
		"Largest data directory, MiB", "Written by all nodes, MiB", "Processor time of all nodes per call, ms", "Elections")
	start := t.readUsage()
	callers, callCtx := errgroup.WithContext(ctx)
	for range inFlight {
		callers.Go(func() error { return load.runCaller(callCtx) })
	}
	defer func() { load.isOver.Store(true); _ = callers.Wait() }()
	for period, before := 1, start; period <= periods; period++ {
		until := t.duration * time.Duration(period) / periods
		mean, highest, err := t.sampleMemory(callCtx, start.at.Add(until))
		if err == nil && period == periods { // a call that hangs at the end must count too
			load.isOver.Store(true)
			err = callers.Wait()
		}
		if err != nil {
			return err
		}
		calls, after := load.period.Swap(&periodCalls{}), t.readUsage()
		sizes, err := t.directorySizes(ctx)
		if err != nil {
			return err
		}
		succeeded := float64(calls.succeeded.Load())
		inMs := func(d time.Duration) string { return testbed.Number(milliseconds(d), 1) }
		table.Row(until.Round(time.Second), testbed.Number(succeeded/after.at.Sub(before.at).Seconds(), 0),
			inMs(calls.latencies.Quantile(0.5)), inMs(calls.latencies.Quantile(0.99)), inMs(calls.latencies.Max()), calls.failed.Load(),
			testbed.Number(mean, 0)+" / "+testbed.Number(highest, 0), testbed.Number(slices.Max(sizes), 0),
			testbed.Number((after.writtenBytes-before.writtenBytes)/(1<<20), 0),
			strconv.FormatFloat(milliseconds(after.processor-before.processor)/max(1, succeeded), 'f', 2, 64), t.countElections(ctx))
		before = after
	}
	fmt.Fprintln(os.Stdout)
	t.table = testbed.NewTable(os.Stdout, "Figure", "Value")
	if err := t.reportNodes(ctx); err != nil || !load.hasFailed.Load() {
		return err
	}
	return errors.New("some calls have failed")
}

// nodeUsage contains the totals of all nodes since their start.
type nodeUsage struct {
	at           time.Time
	processor    time.Duration
	writtenBytes float64
}

func (t *storedTrial) readUsage() nodeUsage {
	usage := nodeUsage{at: time.Now()}
	for n := range t.Nodes {
		usage.processor += processorTime(t.PID(n))
		usage.writtenBytes += testbed.ProcessFigure(t.PID(n), "io", "write_bytes")
	}
	return usage
}

// sampleMemory waits until end, and returns the mean and the highest resident memory of a node in MiB. It fails if a node ends.
func (t *storedTrial) sampleMemory(ctx context.Context, end time.Time) (mean, highest float64, _ error) {
	const interval = 250 * time.Millisecond
	var sum, samples float64
	for ; ctx.Err() == nil; testbed.Sleep(ctx, min(interval, time.Until(end))) {
		for n := range testbed.Nodes {
			resident := testbed.ProcessFigure(t.PID(n), "status", "VmRSS") / 1024
			if resident == 0 {
				return 0, 0, fmt.Errorf("%s has ended, or this system has no /proc", t.Name(n))
			}
			sum, samples, highest = sum+resident, samples+1, max(highest, resident)
		}
		if !time.Now().Before(end) {
			return sum / samples, highest, nil
		}
	}
	return 0, 0, context.Cause(ctx)
}
