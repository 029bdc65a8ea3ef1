//go:build unix

// Retry is a trial of failed runs in a large history. It fills the history of three nodes, measures how long the command
// line takes to list, group and retry the failed runs beside a live load, and checks that no completed task runs again, also
// with two retries at once and a killed leader. Last, a node loses its disk and copies the history.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/internal/devcluster"
)

func main() {
	t := &trial{}
	flag.StringVar(&t.program, "bin", "bin/limpet", "tested program")
	flag.StringVar(&t.older, "older", "", "program of an earlier release that fills the history; the nodes are then upgraded")
	flag.StringVar(&t.dir, "dir", ".cache/retry-trial", "directory of the cluster; its content is deleted")
	flag.IntVar(&t.runs, "runs", 1_000_000, "number of runs in the history")
	flag.IntVar(&t.failed, "failed", 10_000, "number of these runs that fail")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := t.run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "FAILED:", err)
		os.Exit(1)
	}
}

// trial contains the settings and the processes of the trial.
type trial struct {
	program, older, dir string
	runs, failed        int

	cluster *devcluster.Cluster
	token   string
	billing *billing
}

func (t *trial) run(ctx context.Context) (err error) {
	if t.failed < fillRounds || t.failed%fillRounds != 0 || t.runs <= t.failed {
		return fmt.Errorf("-failed is %d: must be a multiple of %d, and less than -runs", t.failed, fillRounds)
	}
	if err := t.startCluster(ctx); err != nil {
		return err
	}
	defer t.cluster.Stop()
	if t.billing, err = startBilling(ctx, t.token, t.addresses(0), t.failed); err != nil {
		return err
	}
	defer t.billing.stop()
	for _, step := range []func(context.Context) error{t.fill, t.upgrade, t.measure, t.retryWithFaults, t.loseDisk} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (t *trial) startCluster(ctx context.Context) (err error) {
	for _, path := range []*string{&t.program, &t.older, &t.dir} {
		if *path != "" {
			if *path, err = filepath.Abs(*path); err != nil {
				return fmt.Errorf("find %s: %w", *path, err)
			}
		}
	}
	if err := os.RemoveAll(filepath.Join(t.dir, "cluster")); err != nil {
		return fmt.Errorf("-dir: %w", err)
	}
	// With this short memory-age, the runs are in the history soon after their end.
	t.cluster = &devcluster.Cluster{
		Dir: filepath.Join(t.dir, "cluster"), Base: devcluster.TestPort(), Nodes: 3, Program: t.program, NoFaults: true,
		LogDir: t.dir, Settings: []string{"LIMPET_MEMORY_AGE=1m"},
	}
	if t.older != "" {
		t.cluster.Programs = map[int]string{0: t.older, 1: t.older, 2: t.older}
	}
	if _, err := t.cluster.Prepare(false); err != nil {
		return err
	}
	formed, err := t.cluster.Start(ctx)
	t.token = formed.Token
	return err
}

// fillRounds is the number of times at which runs fail while the history fills.
const fillRounds = 20

// fill writes the history. One of the failed runs is durable, and has stored a value.
func (t *trial) fill(ctx context.Context) error {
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
	fmt.Printf("filled the history in %s\n", since(began))
	return t.awaitEmptyMemory(ctx)
}

// upgrade replaces the earlier release on one node after the other, and waits until its history can be retried.
func (t *trial) upgrade(ctx context.Context) error {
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
	err := await(ctx, "a preview after the upgrade", func() bool {
		_, err := t.command(ctx, 0, "run", "retry", "--workflow", "billing", "--dry-run")
		return err == nil
	})
	fmt.Printf("upgraded the nodes, and indexed the old history, in %s\n", since(began))
	return err
}

// measure times the commands on an idle cluster and beside a load, and compares the speed of this load with its speed before
// and after.
func (t *trial) measure(ctx context.Context) error {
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
	fmt.Printf("live load: %.0f runs/s before, %.0f meanwhile, %.0f after; it has kept %.0f %% of their mean\n", before, during, after, 200*during/(before+after))
	return err
}

func (t *trial) timeQueries(ctx context.Context, when string) error {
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
func (t *trial) retryWithFaults(ctx context.Context) error {
	if err := t.awaitEmptyMemory(ctx); err != nil {
		return err
	}
	var retries sync.WaitGroup
	errs := make([]error, t.cluster.Nodes)
	for n := range 2 {
		retries.Go(func() { _, errs[n] = t.command(ctx, n, "run", "retry", "--status", "failed", "--yes") })
	}
	errs[2] = await(ctx, "a third of the retries", func() bool { return t.billing.countWithAttempts(3) > t.failed/3 })
	killed, err := t.cluster.Kill(ctx, devcluster.Leader)
	retries.Wait()
	if err == nil {
		_, _, err = t.cluster.Restart(ctx, killed.Name)
	}
	if err = errors.Join(err, errors.Join(errs...), t.billing.awaitAttempts(ctx, 3)); err != nil {
		return err
	}
	if err := t.awaitEmptyMemory(ctx); err != nil {
		return err
	}
	if out, err := t.command(ctx, 0, "run", "retry", "--status", "failed", "--yes"); err != nil || out != "retried 0 run(s)" {
		return fmt.Errorf("another retry answers %q: %w", out, err)
	}
	if err := t.billing.check(); err != nil {
		return err
	}
	fmt.Printf("two retries at once, with the leader %s killed: all runs have completed, and no completed task or step ran again\n", killed.Name)
	return nil
}

// loseDisk starts the last node with an empty directory, and waits until it counts as many runs as the first one.
func (t *trial) loseDisk(ctx context.Context) error {
	want, err := t.command(ctx, 0, "run", "list", "--count")
	if err != nil {
		return err
	}
	began, last := time.Now(), t.cluster.Nodes-1
	if err := t.restart(ctx, last, true); err != nil {
		return err
	}
	err = await(ctx, "the copy of the history", func() bool {
		time.Sleep(2 * time.Second) // each count competes with the copy
		got, _ := t.command(ctx, last, "run", "list", "--count")
		return got == want
	})
	fmt.Printf("a node without a disk lists all %s runs after %s\n", want, since(began))
	return err
}

func since(began time.Time) time.Duration { return time.Since(began).Round(10 * time.Millisecond) }
