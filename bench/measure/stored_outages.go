//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// This file has the part "outages" of the measurement "stored": lost nodes and a full quota in a cluster that stores more
// than its memory holds.

// absence is how long a node is away while the others are under load.
const absence = 2 * time.Minute

// failovers is the number of killed leaders. One is not enough, because the timeouts of elections are random.
const failovers = 7

func (t *storedTrial) importLargeStates(ctx context.Context) error {
	t.countElections(ctx)
	if err := t.importKeys(ctx, t.keys, 20, time.Now().Add(24*time.Hour)); err != nil {
		return err
	}
	testbed.Sleep(ctx, 30*time.Second) // compactions end
	return t.reportStore(ctx)
}

func (t *storedTrial) reportStore(ctx context.Context) error {
	t.row("stored", "%.0f MiB, %.0f elections", t.metrics(ctx, "limpet_stored_bytes")[0]/(1<<20), t.countElections(ctx))
	return t.reportResources(ctx)
}

// callIdleKeys measures calls of keys that no worker has. The nodes must read their values from the disk, and not from the
// cache of the operating system.
func (t *storedTrial) callIdleKeys(ctx context.Context) error {
	const dropFromCache = `find "$0" -name '*.sst' -exec dd iflag=nocache count=0 status=none if={} ';'`
	if _, err := testbed.Output(exec.CommandContext(ctx, "sh", "-c", dropFromCache, t.Dir)); err != nil {
		return err
	}
	var seconds [2][]float64
	err := t.caller.Ask(&seconds, "call_twice", t.keys)
	for i, title := range []string{"first call of a key", "second call"} {
		t.row(title, "median %.1f ms, p99 %.1f ms", 1000*testbed.Median(seconds[i]), 1000*testbed.Quantile(seconds[i], 0.99))
	}
	return err
}

func (t *storedTrial) startLoad(context.Context) error {
	return t.caller.Ask(nil, "start_load", t.keys)
}

// underLoad returns a step that runs other steps, and reports their duration, and how the calls in the background have fared.
func (t *storedTrial) underLoad(title string, steps ...func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		var load struct{ Calls, Longest, Failures float64 }
		t.countElections(ctx)
		if err := t.caller.Ask(nil, "take_load_figures"); err != nil {
			return err
		}
		began := time.Now()
		if err := inOrder(ctx, steps...); err != nil {
			return err
		}
		took := time.Since(began)
		testbed.Sleep(ctx, time.Second) // the last calls end
		err := t.caller.Ask(&load, "take_load_figures")
		t.row(title, "%.1f s; %.0f elections; %.0f calls, the longest %.2f s, %.0f failed", took.Seconds(), t.countElections(ctx), load.Calls, load.Longest, load.Failures)
		return err
	}
}

// awaitSnapshot fills the log until a node begins a snapshot.
func (t *storedTrial) awaitSnapshot(ctx context.Context) error {
	err := testbed.Await(ctx, "the end of earlier snapshots", func() bool { return len(t.unfinishedSnapshots()) == 0 })
	var writing []string
	for ; err == nil && len(writing) == 0; writing = t.unfinishedSnapshots() {
		err = t.caller.Ask(nil, "fill_log")
	}
	if err != nil {
		return err
	}
	return t.underLoad("snapshot", func(ctx context.Context) error {
		return testbed.Await(ctx, "the snapshot", func() bool { return !slices.Contains(t.unfinishedSnapshots(), writing[0]) })
	})(ctx)
}

func (t *storedTrial) unfinishedSnapshots() (paths []string) {
	for n := range t.Nodes {
		found, _ := fs.Glob(os.DirFS(t.Path(t.Name(n))), "snapshots/*.tmp")
		for _, name := range found {
			paths = append(paths, t.Path(t.Name(n), name))
		}
	}
	return paths
}

// loseNodes kills the leader, and starts that node again: at once, and after an absence.
func (t *storedTrial) loseNodes(ctx context.Context) error {
	var node int
	kill := func(ctx context.Context) error { _, err := t.Kill(ctx, t.Name(node)); return err }
	restart := func(ctx context.Context) error { return t.restart(ctx, node) }
	catchUp := func(ctx context.Context) error { return t.catchUp(ctx, node) }
	for range failovers {
		err := inOrder(ctx,
			t.underLoad("killed leader, until a call has completed",
				func(ctx context.Context) (err error) { node, err = t.killLeader(ctx); return err },
				func(context.Context) error { return t.caller.Ask(nil, "add") }),
			t.underLoad("restart of that node", restart, catchUp),
		)
		if err != nil {
			return err
		}
	}
	return inOrder(ctx,
		kill,
		func(ctx context.Context) error { testbed.Sleep(ctx, absence); return nil },
		t.underLoad(fmt.Sprint("restart after ", absence), restart, catchUp),
		func(context.Context) error {
			log, err := os.ReadFile(t.Site().Log(t.Name(node)))
			t.row("transfers to that node until here", "%d", strings.Count(string(log), ": receiving stored state"))
			return err
		},
		func(context.Context) error { return t.caller.Ask(nil, "stop_load") },
	)
}

// saveAndRestore saves a backup, changes a key, and restores the backup.
func (t *storedTrial) saveAndRestore(ctx context.Context) error {
	backup := filepath.Join(t.Site().Dir, "backup")
	var count, restoredCount int
	add := func(sum *int) func(context.Context) error {
		return func(context.Context) error { return t.caller.Ask(sum, "add") }
	}
	err := inOrder(ctx,
		t.underLoad("hash, in limpet cluster status", t.command("cluster", "status")),
		t.underLoad("backup", t.command("snapshot", "save", backup)),
		add(&count),
		t.underLoad("restore, until a call has completed", t.command("snapshot", "restore", backup, "--yes"), add(&restoredCount)),
		func(context.Context) error { return os.Remove(backup) },
		t.reportResources,
	)
	if err == nil && restoredCount != count {
		return errors.New("the restore has not returned to the state of the backup")
	}
	return err
}

// command returns a step that runs the measured program with args.
func (t *storedTrial) command(args ...string) func(context.Context) error {
	return func(ctx context.Context) error { _, err := t.Command(ctx, args...); return err }
}

func (t *storedTrial) fillQuota(ctx context.Context) error {
	const room = 20 << 20
	if _, err := t.Command(ctx, "settings", "set", fmt.Sprintf("max-stored-bytes=%.0f", t.metrics(ctx, "limpet_stored_bytes")[0]+room)); err != nil {
		return err
	}
	var refusal string
	if err := t.caller.Ask(&refusal, "fill_quota"); err != nil {
		return err
	}
	t.table.Row("full quota", refusal)
	if err := t.caller.Ask(nil, "shrink_and_append"); err != nil {
		return err
	}
	t.row("after a call has shrunk another key", "that call completes; %.0f elections", t.countElections(ctx))
	return t.reportResources(ctx)
}

// reportResources reports the memory and the disk space of each node.
func (t *storedTrial) reportResources(ctx context.Context) error {
	disk, err := t.directorySizes(ctx)
	if err != nil {
		return err
	}
	var resident, peak []string
	for n := range t.Nodes {
		resident = append(resident, testbed.Number(testbed.ProcessFigure(t.PID(n), "status", "VmRSS")/1024, 0))
		peak = append(peak, testbed.Number(testbed.ProcessFigure(t.PID(n), "status", "VmHWM")/1024, 0))
	}
	t.row("resident memory of the nodes", "%s MiB; at most %s MiB", strings.Join(resident, ", "), strings.Join(peak, ", "))
	t.row("data directories", "%s MiB", listInUnit(disk, 1))
	return nil
}

// directorySizes returns the size of each node's data directory in MiB.
func (t *storedTrial) directorySizes(ctx context.Context) ([]float64, error) {
	sizes := make([]float64, t.Nodes)
	for n := range sizes {
		// du counts a file with several links once. It fails if a file vanishes meanwhile, but still prints the sum.
		out, err := testbed.Output(exec.CommandContext(ctx, "sh", "-c", `du -sm "$0" 2>/dev/null | cut -f 1`, t.Path(t.Name(n))))
		if err == nil {
			_, err = fmt.Sscan(out, &sizes[n])
		}
		if err != nil {
			return nil, err
		}
	}
	return sizes, nil
}
