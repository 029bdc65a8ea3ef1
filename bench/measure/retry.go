//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/devcluster"
)

const (
	// retryRate is the default of limpet run retry, in runs per second.
	retryRate = 200
	// loadWarmUp is the time before a load is measured.
	loadWarmUp = 5 * time.Second
	// timeToHistory is the time after which finished runs have moved from the memory to the history.
	timeToHistory = 65 * time.Second
)

// retryTrial is a trial of failed runs in a large history. It fills the history, measures how long the command line takes to
// list, group and retry the failed runs beside a live load, and checks that no completed task runs again, also with two
// retries at once and a killed leader. Last, a node loses its disk and copies the history.
type retryTrial struct {
	older        string
	runs, failed int

	cluster *testbed.Cluster
	billing *billing
	table   testbed.Table
}

func measureRetries(ctx context.Context, args []string) error {
	t := &retryTrial{}
	flags := newFlags()
	flags.StringVar(&t.older, "older", "", "program of an earlier release that fills the history; the nodes are then upgraded")
	flags.IntVar(&t.runs, "runs", 1_000_000, "number of runs in the history")
	flags.IntVar(&t.failed, "failed", 10_000, "number of these runs that fail")
	if err := parse(flags, args); err != nil {
		return err
	}
	if t.failed < fillRounds || t.failed%fillRounds != 0 || t.runs <= t.failed {
		return fmt.Errorf("-failed is %d: must be a multiple of %d, and less than -runs", t.failed, fillRounds)
	}
	// With this short memory-age, the runs are in the history soon after their end.
	options := &devcluster.Cluster{Settings: []string{"LIMPET_MEMORY_AGE=1m"}}
	if t.older != "" {
		older := testbed.Abs(t.older)
		options.Programs = map[int]string{0: older, 1: older, 2: older}
	}
	return testbed.RunWithCluster(ctx, options, func(ctx context.Context, c *testbed.Cluster) (err error) {
		t.cluster, t.table = c, testbed.NewTable(os.Stdout, "Step", "Time", "Result")
		if t.billing, err = startBilling(ctx, c, t.failed); err != nil {
			return err
		}
		defer t.billing.worker.Stop()
		return inOrder(ctx, t.fill, t.upgrade, t.measure, t.retryWithFaults, t.loseDisk)
	})
}

// fillRounds is the number of times at which runs fail while the history fills.
const fillRounds = 20

// fill writes the history. One of the failed runs is durable, and has stored a value.
func (t *retryTrial) fill(ctx context.Context) error {
	began := time.Now()
	if err := t.billing.failDurableRun(ctx); err != nil {
		return err
	}
	for range fillRounds {
		if err := t.billing.failRuns(ctx, t.failed/fillRounds); err != nil {
			return err
		}
		if _, err := t.bench(ctx, "bulk", "--warmup", "0s", "--runs", strconv.Itoa((t.runs-t.failed)/fillRounds)); err != nil {
			return err
		}
	}
	t.table.Row("fill the history", since(began), "")
	testbed.Sleep(ctx, timeToHistory)
	return ctx.Err()
}

// upgrade replaces the earlier release on one node after the other, and waits until its history can be retried.
func (t *retryTrial) upgrade(ctx context.Context) error {
	if t.older == "" {
		return nil
	}
	began := time.Now()
	for n := range t.cluster.Nodes {
		delete(t.cluster.Programs, n)
		if err := t.restart(ctx, n, false); err != nil {
			return err
		}
	}
	err := testbed.Await(ctx, "a preview after the upgrade", func() bool {
		_, err := t.cluster.Command(ctx, "run", "retry", "--workflow", "billing", "--dry-run")
		return err == nil
	})
	t.table.Row("upgrade the nodes, and index the old history", since(began), "")
	return err
}

// measure times the commands on an idle cluster and beside a load, and compares the speed of this load with its speed before
// and after.
func (t *retryTrial) measure(ctx context.Context) error {
	if err := t.timeQueries(ctx, "idle"); err != nil {
		return err
	}
	length := time.Duration(t.failed) * time.Second / retryRate
	before, err := t.liveLoad(ctx, length)
	if err != nil {
		return err
	}
	var during float64
	var loadErr error
	var load sync.WaitGroup
	load.Go(func() { during, loadErr = t.liveLoad(ctx, length) })
	time.Sleep(loadWarmUp)
	if err = t.timeQueries(ctx, "under load"); err == nil {
		err = t.timeCommand(ctx, "under load", "run", "retry", "--workflow", "billing", "--yes")
	}
	load.Wait()
	if err = errors.Join(err, loadErr, t.billing.awaitAttempts(ctx, 2)); err != nil {
		return err
	}
	after, err := t.liveLoad(ctx, length)
	t.table.Row("live load", "", fmt.Sprintf("%.0f runs/s before, %.0f meanwhile, %.0f after; it has kept %.0f %% of their mean", before, during, after, 200*during/(before+after)))
	return err
}

func (t *retryTrial) timeQueries(ctx context.Context, when string) error {
	for _, args := range [][]string{
		{"list", "--status", "failed"},
		{"list", "--count"},
		{"failures"},
		{"list", "--count", "--error", "document 7"},
		{"retry", "--workflow", "billing", "--dry-run"},
	} {
		if err := t.timeCommand(ctx, when, append([]string{"run"}, args...)...); err != nil {
			return err
		}
	}
	return nil
}

// retryWithFaults retries all failed runs at two nodes at once, and kills the leader meanwhile. This time they complete.
func (t *retryTrial) retryWithFaults(ctx context.Context) error {
	testbed.Sleep(ctx, timeToHistory)
	var retries sync.WaitGroup
	errs := make([]error, t.cluster.Nodes)
	for n := range 2 {
		retries.Go(func() { _, errs[n] = t.cluster.CommandAt(ctx, n, "run", "retry", "--status", "failed", "--yes") })
	}
	errs[2] = testbed.Await(ctx, "a third of the retries", func() bool { return t.billing.countWithAttempts(3) > t.failed/3 })
	killed, err := t.cluster.Kill(ctx, devcluster.Leader)
	retries.Wait()
	if err == nil {
		_, _, err = t.cluster.Restart(ctx, killed.Name)
	}
	if err = errors.Join(err, errors.Join(errs...), t.billing.awaitAttempts(ctx, 3)); err != nil {
		return err
	}
	testbed.Sleep(ctx, timeToHistory)
	if out, err := t.cluster.Command(ctx, "run", "retry", "--status", "failed", "--yes"); err != nil || out != "retried 0 run(s)" {
		return fmt.Errorf("another retry answers %q: %w", out, err)
	}
	if err := t.billing.check(); err != nil {
		return err
	}
	t.table.Row("two retries at once, with the leader "+killed.Name+" killed", "", "all runs have completed, and no completed task or step ran again")
	return nil
}

// loseDisk starts the last node with an empty directory, and waits until it counts as many runs as the first one.
func (t *retryTrial) loseDisk(ctx context.Context) error {
	want, err := t.cluster.Command(ctx, "run", "list", "--count")
	if err != nil {
		return err
	}
	began, last := time.Now(), t.cluster.Nodes-1
	if err := t.restart(ctx, last, true); err != nil {
		return err
	}
	err = testbed.Await(ctx, "the copy of the history", func() bool {
		time.Sleep(2 * time.Second) // each count competes with the copy
		got, _ := t.cluster.CommandAt(ctx, last, "run", "list", "--count")
		return got == want
	})
	t.table.Row("copy the history to a node without a disk", since(began), want+" runs")
	return err
}

// timeCommand prints how long a command takes, and the last line of its output.
func (t *retryTrial) timeCommand(ctx context.Context, when string, args ...string) error {
	began := time.Now()
	out, err := t.cluster.Command(ctx, args...)
	last := strings.Join(strings.Fields(out[strings.LastIndexByte(out, '\n')+1:]), " ")
	t.table.Row(when+": limpet "+strings.Join(args, " "), since(began), fmt.Sprintf("%.60s", last))
	return err
}

func (t *retryTrial) bench(ctx context.Context, args ...string) (string, error) {
	return t.cluster.Command(ctx, append([]string{"bench", "--target", t.cluster.HostPort()}, args...)...)
}

// liveLoad keeps 64 runs in flight for a time, and returns the runs per second.
func (t *retryTrial) liveLoad(ctx context.Context, length time.Duration) (float64, error) {
	out, err := t.bench(ctx, "throughput", "--warmup", loadWarmUp.String(), "--duration", length.String())
	if err != nil {
		return 0, err
	}
	found := regexp.MustCompile(`(\d+) runs/s`).FindStringSubmatch(out)
	if found == nil {
		return 0, fmt.Errorf("the benchmark has printed no speed: %s", out)
	}
	speed, _ := strconv.ParseFloat(found[1], 64) // it has only digits
	return speed, nil
}

// restart stops a node and starts it again, with an empty data directory if losesDisk is true.
func (t *retryTrial) restart(ctx context.Context, n int, losesDisk bool) error {
	d := t.cluster
	if _, err := d.End(ctx, d.Name(n)); err != nil {
		return err
	}
	if err := d.AwaitEnd(ctx, n); err != nil {
		return err
	}
	if losesDisk {
		if err := os.RemoveAll(d.Path(d.Name(n))); err != nil {
			return fmt.Errorf("delete the data of %s: %w", d.Name(n), err)
		}
	}
	if _, err := d.StartAgain(ctx, n); err != nil {
		return err
	}
	_, err := d.AwaitFormed(ctx)
	return err
}

func since(began time.Time) time.Duration { return time.Since(began).Round(10 * time.Millisecond) }
