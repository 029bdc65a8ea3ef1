//go:build unix

package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// This file has the part "lists" of the measurement "stored". It compares a long list with a short one in a second cluster, in
// turns. Then it exports, imports, saves, restores and deletes the key of the long list.

const (
	shortListItems = 100
	listKey        = "listed/chat0"
)

// listPair contains the clusters with the short and with the long list.
type listPair []*storedTrial

func (t *storedTrial) compareLists(ctx context.Context) error {
	return testbed.RunWithCluster(ctx, &devcluster.Cluster{Balanced: true, Settings: t.Settings}, func(ctx context.Context, c *testbed.Cluster) error {
		short := *t
		short.Cluster = c
		p := listPair{&short, t}
		return inOrder(ctx,
			short.startListPrograms, short.importLists("chat", 1, shortListItems), t.timed("import of the long list", t.importLists("chat", 1, t.items)),
			p.compareCalls, p.compareNodes("at rest"),
			// The caches of a node grow with any stored data, up to a fixed size.
			t.timed("import of as many items in short lists", short.importLists("other", t.items/shortListItems, shortListItems)),
			p.compareNodes("if both clusters have as many items"),
			t.timed("deletion of these short lists", short.command("key", "delete", "--all", "listed", "--prefix", "other", "--yes")))
	})
}

// startListPrograms is like startPrograms, but the worker may end.
func (t *storedTrial) startListPrograms(ctx context.Context) (err error) {
	if t.caller, err = t.StartCaller(ctx, append(slices.Clip(t.program), "caller")...); err == nil {
		t.worker, err = t.StartWorker(ctx, nil, t.workerCommand...)
	}
	return err
}

// importLists returns a step that imports keys whose lists have random texts of 1 kB. The keys are prefix0, prefix1 and so on.
func (t *storedTrial) importLists(prefix string, keys, items int) func(context.Context) error {
	return func(ctx context.Context) error {
		file, err := os.Create(filepath.Join(t.Site().Dir, "list.jsonl"))
		if err != nil {
			return err
		}
		defer func() { _ = os.Remove(file.Name()) }()
		out, random := bufio.NewWriter(file), make([]byte, 750)
		for key := range keys {
			start := fmt.Sprintf(`{"class":"listed","key":"%s%d",`, prefix, key)
			_, _ = fmt.Fprintln(out, start+`"state":{}}`)
			for range items {
				_, _ = rand.Read(random)
				_, _ = fmt.Fprintln(out, start+`"list":"lines","items":["`+base64.StdEncoding.EncodeToString(random)+`"]}`)
			}
		}
		if err = errors.Join(out.Flush(), file.Close()); err != nil {
			return err
		}
		return t.command("key", "import", file.Name())(ctx)
	}
}

// compare reports the medians of a figure in both clusters, and the median of its ratio in each turn.
func (p listPair) compare(title, unit string, turns int, measure func(*storedTrial) (float64, error)) error {
	values := map[*storedTrial][]float64{}
	for turn := range turns {
		for _, t := range testbed.InTurn(p, turn) {
			value, err := measure(t)
			if err != nil {
				return err
			}
			values[t] = append(values[t], value)
		}
	}
	short, long := values[p[0]], values[p[1]]
	p[0].row(title, "%.2f and %.2f %s; ratio %.2f", testbed.Median(short), testbed.Median(long), unit, testbed.Median(testbed.Ratios(long, short)))
	return nil
}

func (p listPair) compareCalls(ctx context.Context) error {
	call := func(method string) func(*storedTrial) (float64, error) {
		return func(t *storedTrial) (ms float64, err error) {
			err = t.caller.Ask(&ms, "time_list_call", method)
			return ms, err
		}
	}
	turns := p[0].turns
	return errors.Join(
		p.compare("first call on a new worker, with last(50)", "ms", turns, func(t *storedTrial) (float64, error) {
			if err := t.replaceWorker(ctx); err != nil {
				return 0, err
			}
			return call("last")(t)
		}),
		p.compare("last(50)", "ms", 10*turns, call("last")),
		p.compare("read_list of 50 items at a random position", "ms", 10*turns, call("page")),
		p.compare("truncate by two items, and append two", "ms", 10*turns, call("replace_end")),
		p.compare("append", "ms", 10*turns, call("append")),
		p.compare("highest memory of the worker", "MiB", 1, func(t *storedTrial) (float64, error) {
			return testbed.ProcessFigure(t.worker.PID(), "status", "VmHWM") / 1024, nil
		}),
	)
}

// replaceWorker stops the worker, and starts a new process.
func (t *storedTrial) replaceWorker(ctx context.Context) (err error) {
	pid := t.worker.PID()
	err = errors.Join(syscall.Kill(pid, syscall.SIGTERM), testbed.Await(ctx, "the end of the worker", func() bool { return syscall.Kill(pid, 0) != nil }))
	if err == nil {
		t.worker, err = t.StartWorker(ctx, nil, t.workerCommand...)
	}
	testbed.Sleep(ctx, 500*time.Millisecond) // its companion starts
	return err
}

// compareNodes returns a step that compares the mean memory of the nodes at rest.
func (p listPair) compareNodes(when string) func(context.Context) error {
	return func(ctx context.Context) error {
		testbed.Sleep(ctx, 30*time.Second)
		mean := func(bytesOf func(*storedTrial, int) (float64, error)) func(*storedTrial) (float64, error) {
			return func(t *storedTrial) (mebibytes float64, errs error) {
				for n := range testbed.Nodes {
					bytes, err := bytesOf(t, n)
					mebibytes, errs = mebibytes+bytes/testbed.Nodes/(1<<20), errors.Join(errs, err)
				}
				return mebibytes, errs
			}
		}
		return errors.Join(
			p.compare("resident memory of a node "+when, "MiB", 1, mean(func(t *storedTrial, n int) (float64, error) {
				return testbed.ProcessFigure(t.PID(n), "status", "VmRSS") * 1024, nil
			})),
			p.compare("its live heap", "MiB", 1, mean(func(t *storedTrial, n int) (float64, error) { return t.liveHeap(ctx, n) })),
		)
	}
}

// appendLargeItems lets 20 calls at once append 3 MB each, in several rounds.
func (t *storedTrial) appendLargeItems(ctx context.Context) error {
	const rounds, calls, size = 10, 20, 3_000_000
	t.countElections(ctx)
	var seconds []float64
	for range rounds {
		began := time.Now()
		if err := t.caller.Ask(nil, "append_large_items", calls, size); err != nil {
			return err
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	t.row("20 calls at once that append 3 MB", "median %.1f s, most %.1f s; %.0f elections in %d rounds",
		testbed.Median(seconds), slices.Max(seconds), t.countElections(ctx), rounds)
	return nil
}

// moveLongList measures the operations on the whole key, while other keys get calls. It fails if they change an item.
func (t *storedTrial) moveLongList(ctx context.Context) error {
	file := filepath.Join(t.Site().Dir, "export.jsonl")
	shell := func(script string) func(context.Context) error {
		return func(ctx context.Context) error {
			cmd := exec.CommandContext(ctx, "sh", "-c", script, t.Program, listKey, file)
			cmd.Env = append(os.Environ(), "LIMPET_TOKEN="+t.AdminToken, "LIMPET_ADDR="+strings.Join(t.Addresses(), ","))
			_, err := testbed.Output(cmd)
			return err
		}
	}
	return inOrder(ctx,
		t.startLoad,
		t.underLoad("export", shell(`"$0" key export "$1" > "$2"`)),
		t.underLoad("import that replaces the key", t.command("key", "import", file, "--replace")),
		t.saveAndRestore,
		t.underLoad("export, which equals the first", shell(`sum() { sed '1s/,"revision":"[^"]*"}$//' | cksum; }; [ "$("$0" key export "$1" | sum)" = "$(sum < "$2")" ]`)),
		t.underLoad("deletion", t.command("key", "delete", listKey, "--yes")),
		t.underLoad("the next 30 s", func(ctx context.Context) error { testbed.Sleep(ctx, 30*time.Second); return nil }),
		t.reportResources,
	)
}
