//go:build unix

package main

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

// This file has the part "size" of the measurement "stored": what an operation on the whole store costs, and how calls fare
// meanwhile. The class and the worker are the same as in the part "sustained".

const (
	// sampledKeys is the number of imported keys that get no calls, and are compared with the input at the end.
	sampledKeys = 200
)

// sizeTrial measures the operations on one store.
type sizeTrial struct {
	*counterTrial

	callers    uint
	calm       time.Duration
	operations *[]string

	counts []testbed.CounterCheck // by the key's number
	period atomic.Pointer[periodCalls]
	// isRestored is true from the start of the restore, which sets the counts back.
	isRestored atomic.Bool
}

// measureOperations prints a table with a row for each operation.
func (t *sizeTrial) measureOperations(ctx context.Context) error {
	fmt.Fprintf(os.Stdout, "\n%d keys with %.2f GiB on %d node(s), %d calls in flight\n\n", t.keys, float64(t.keys)*documentBytes/(1<<30), t.Nodes, t.callers)
	t.table = testbed.NewTable(os.Stdout, "Operation", "Time, s", "Memory of a node, highest MiB", "Calls/s", "Calls/s before", "Share",
		"p99, ms", "p99 before, ms", "Longest, ms", "Failed", "Largest data directory, MiB", "Elections")
	t.counts = make([]testbed.CounterCheck, t.keys)
	t.period.Store(&periodCalls{})
	if err := t.importFile(ctx); err != nil {
		return err
	}
	err := t.withCalls(ctx, func(ctx context.Context) error {
		testbed.Sleep(ctx, 2*t.calm) // the worker loads the hot keys, and the compactions of the import end
		return t.runOperations(ctx)
	})
	if err != nil {
		return err
	}
	return t.verifySample(ctx)
}

// runOperations measures the selected operations. The backup comes late, so that its file never needs room beside the files
// that an erasure or a transfer keeps.
func (t *sizeTrial) runOperations(ctx context.Context) error {
	isSelected := func(name string) bool { return slices.Contains(*t.operations, name) }
	backup := filepath.Join(t.Site().Dir, "backup")
	var steps []func(context.Context) error
	if isSelected("erasure") {
		steps = append(steps, t.afterCalm("round of erasure", t.erase))
	}
	if isSelected("replace") && t.Nodes > 1 {
		steps = append(steps, t.afterCalm("replaced node", t.replaceFollower))
	}
	if isSelected("backup") || isSelected("restore") {
		steps = append(steps, t.afterCalm("backup", t.command("snapshot", "save", backup)))
	}
	if isSelected("restore") {
		steps = append(steps, t.afterCalm("restore", func(ctx context.Context) error { return t.restore(ctx, backup) }))
	}
	return inOrder(ctx, steps...)
}

// importedText returns the text of an imported key. It looks random, so compression can hardly shorten it.
func importedText(number int) string {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], uint64(number))
	random := make([]byte, documentBytes/4*3)
	_, _ = rand.NewChaCha8(seed).Read(random)
	return base64.StdEncoding.EncodeToString(random)
}

// importFile imports the keys, each with a timer. A pipe would save no room, because the command copies it to a file.
func (t *sizeTrial) importFile(ctx context.Context) error {
	file, err := os.Create(filepath.Join(t.Site().Dir, "keys.jsonl"))
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	const line = `{"class":%q,"key":%q,"state":{"Count":0,"Text":"%s"},"timers":[{"name":"edit","method":"edit","argument":false,"due":%q}]}` + "\n"
	out, due := bufio.NewWriterSize(file, 1<<20), time.Now().Add(24*time.Hour).Format(time.RFC3339)
	for number := 0; number < t.keys && ctx.Err() == nil; number++ {
		fmt.Fprintf(out, line, documentClass, keyName(number), importedText(number), due)
	}
	if err = errors.Join(out.Flush(), file.Sync(), file.Close()); err != nil {
		return err
	}
	return t.report(ctx, "import", nil, t.command("key", "import", file.Name()))
}

// isSampled reports whether a key belongs to the sample that verifySample reads.
func (t *sizeTrial) isSampled(number int) bool { return number%max(2, t.keys/sampledKeys) == 1 }

// withCalls calls run while the callers make calls. A wrong answer ends both.
func (t *sizeTrial) withCalls(ctx context.Context, run func(context.Context) error) error {
	var isOver atomic.Bool
	all, ctx := errgroup.WithContext(ctx)
	for range t.callers {
		all.Go(func() (err error) {
			for err == nil && !isOver.Load() {
				err = t.callAnyKey(ctx)
			}
			return err
		})
	}
	all.Go(func() error { defer isOver.Store(true); return run(ctx) })
	return all.Wait()
}

// callAnyKey makes one call, and counts it. A tenth of the calls replace the text of any key, and the others go to hot keys.
// It returns an error only after a wrong answer, or if ctx has ended.
//
//nolint:gosec // needs no secure random numbers
func (t *sizeTrial) callAnyKey(ctx context.Context) error {
	number, replacesText := rand.IntN(min(t.keys, hotDocuments)), rand.IntN(10) == 0
	if replacesText {
		number = rand.IntN(t.keys)
	}
	if t.isSampled(number) {
		number--
	}
	began := time.Now()
	err := t.counts[number].Call(keyName(number), func() (int, error) { return t.edit(ctx, number, replacesText) })
	isWrong := errors.Is(err, testbed.ErrWrongAnswer)
	if (isWrong && !t.isRestored.Load()) || ctx.Err() != nil {
		return errors.Join(err, ctx.Err())
	}
	calls := t.period.Load()
	calls.latencies.Record(time.Since(began))
	if err == nil || isWrong {
		calls.succeeded.Add(1)
		return nil
	}
	if calls.failed.Add(1) == 1 {
		fmt.Fprintln(os.Stderr, "first failed call of this period:", err)
	}
	testbed.Sleep(ctx, 10*time.Millisecond) // calls may fail at once
	return nil
}

func (t *sizeTrial) edit(ctx context.Context, number int, replacesText bool) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return t.editDocument.Call(ctx, keyName(number), replacesText)
}

// afterCalm returns a step that measures the calls without an operation, and then the operation. Each operation has its own
// base, because the rate of a machine drifts.
func (t *sizeTrial) afterCalm(title string, operation func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if t.callers == 0 {
			return t.report(ctx, title, nil, operation)
		}
		before := &periodCalls{}
		t.period.Store(before)
		testbed.Sleep(ctx, t.calm)
		return t.report(ctx, title, before, operation)
	}
}

// report runs an operation, and prints its row. before has the calls of the calm period, or is nil if there are no callers.
func (t *sizeTrial) report(ctx context.Context, title string, before *periodCalls, operation func(context.Context) error) error {
	calls := &periodCalls{}
	t.period.Store(calls)
	t.countElections(ctx)
	stopSampling, began := t.sampleUsage(ctx), time.Now()
	err := operation(ctx)
	seconds, succeeded := time.Since(began).Seconds(), calls.succeeded.Load()
	testbed.Sleep(ctx, metricsAge) // the last calls end, and the metrics show the last election
	memory, disk := stopSampling()
	if err != nil {
		return fmt.Errorf("%s: %w", title, err)
	}
	ofCalls := slices.Repeat([]any{""}, 7)
	if before != nil {
		rate, base := float64(succeeded)/seconds, float64(before.succeeded.Load())/t.calm.Seconds()
		inMs := func(d time.Duration) string { return testbed.Number(milliseconds(d), 0) }
		ofCalls = []any{
			testbed.Number(rate, 0), testbed.Number(base, 0), testbed.Number(rate/base, 2),
			inMs(calls.latencies.Quantile(0.99)), inMs(before.latencies.Quantile(0.99)), inMs(calls.latencies.Max()), calls.failed.Load(),
		}
	}
	t.table.Row(slices.Concat([]any{title, testbed.Number(seconds, 1), testbed.Number(memory, 0)}, ofCalls, []any{testbed.Number(disk, 0), t.countElections(ctx)})...)
	return nil
}

// sampleUsage watches the nodes until stop is called, which returns the highest resident memory and the largest data directory in MiB.
func (t *sizeTrial) sampleUsage(ctx context.Context) (stop func() (memory, disk float64)) {
	const memoryInterval, diskInterval = 100 * time.Millisecond, 2 * time.Second
	var memory, disk float64
	var samplers sync.WaitGroup
	sampling, cancel := context.WithCancel(ctx)
	repeat := func(interval time.Duration, sample func()) {
		samplers.Go(func() {
			for ; sampling.Err() == nil; sample() {
				testbed.Sleep(sampling, interval)
			}
		})
	}
	repeat(memoryInterval, func() {
		for n := range t.Nodes {
			memory = max(memory, testbed.ProcessFigure(t.PID(n), "status", "VmRSS")/1024)
		}
	})
	repeat(diskInterval, func() {
		sizes, _ := t.directorySizes(ctx)
		disk = slices.Max(append(sizes, disk))
	})
	return func() (_, _ float64) {
		cancel()
		samplers.Wait()
		return memory, disk
	}
}

// erase makes the first round of all nodes due together, and waits until they have finished it at the pace of the default deadline.
// A late round would hurry, and a first round that is in time changes no metric. So erase watches the live databases, which a node
// replaces just before the round's last snapshots.
func (t *sizeTrial) erase(ctx context.Context) error {
	listLive := func() (paths []string) {
		for n := range t.Nodes {
			found, _ := filepath.Glob(t.Path(t.Name(n), "state", "live-*"))
			paths = append(paths, found...)
		}
		return paths
	}
	old := listLive()
	// A few nodes draw a first round that isn't due with 30m. They follow after the time that the others can need.
	patience := time.Minute + time.Duration(t.Nodes*t.keys*documentBytes/(4<<20))*time.Second
	var err error
	for _, deadline := range []string{"30m", "1m"} {
		if err = inOrder(ctx,
			t.command("settings", "set", "erase-within="+deadline),
			func(ctx context.Context) error { testbed.Sleep(ctx, 6*time.Second); return nil }, // nodes check every 5 s
			t.command("settings", "set", "erase-within=72h"),
		); err != nil {
			return err
		}
		if err = testbed.Retry(ctx, patience, func() error {
			if slices.ContainsFunc(listLive(), func(path string) bool { return slices.Contains(old, path) }) {
				return errors.New("gave up waiting for the end of the round")
			}
			return nil
		}); err == nil {
			break
		}
		fmt.Fprintln(os.Stderr, "a node has not finished its round, so the row includes idle time; measure again")
	}
	testbed.Sleep(ctx, 2*time.Second) // the snapshots, and the log
	return err
}

// replaceFollower kills a follower, and starts it again without its data. It returns when the node has caught up.
func (t *sizeTrial) replaceFollower(ctx context.Context) error {
	leader, err := t.LeaderIndex(ctx)
	if err != nil {
		return err
	}
	node := (leader + 1) % t.Nodes
	if _, err = t.Kill(ctx, t.Name(node)); err != nil {
		return err
	}
	entries, err := os.ReadDir(t.Path(t.Name(node)))
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(t.Path(t.Name(node), e.Name())))
	}
	if err != nil {
		return err
	}
	if err = t.restart(ctx, node); err != nil {
		return err
	}
	return t.catchUp(ctx, node)
}

// restore restores the backup, and returns when a call has completed. It fails if a key from after the backup still exists.
func (t *sizeTrial) restore(ctx context.Context, backup string) error {
	key := newKey()
	if err := callCounter(ctx, t.add, key); err != nil {
		return err
	}
	t.isRestored.Store(true)
	restoring, cancel := context.WithCancel(ctx)
	defer cancel()
	go t.emptyAfterUpload(restoring, backup)
	if _, err := t.Command(ctx, "snapshot", "restore", backup, "--yes"); err != nil {
		return err
	}
	count, err := t.add.Call(ctx, key, struct{}{})
	if err == nil && count != 1 {
		return errors.New("the restore has not returned to the state of the backup")
	}
	return err
}

// emptyAfterUpload frees the space of the backup when the leader has its own copy, and has begun to write the values. It
// can't remove the file instead, because the command keeps it open.
func (t *sizeTrial) emptyAfterUpload(ctx context.Context, backup string) {
	for ; ctx.Err() == nil; testbed.Sleep(ctx, time.Second) {
		if tables, _ := fs.Glob(os.DirFS(t.Dir), "node-*/state/draft-*/received-*"); len(tables) > 0 {
			_ = os.Truncate(backup, 0)
			return
		}
	}
}

// verifySample reads the sampled keys from each node, and compares them with the input of the import.
func (t *sizeTrial) verifySample(ctx context.Context) error {
	verified := 0
	for n := range t.Nodes {
		conn, err := t.dial(n)
		if err != nil {
			return err
		}
		// After a restore, a follower may still be receiving the state.
		if err = testbed.Await(ctx, t.Name(n), func() bool { _, isReady := t.get(ctx, n, "/readyz"); return isReady }); err != nil {
			return err
		}
		for number := range t.keys {
			if !t.isSampled(number) {
				continue
			}
			answer, err := limpetv1.NewMemberClient(conn).GetState(ctx, &limpetv1.GetStateRequest{Space: documentClass, Key: keyName(number)})
			if err != nil {
				return fmt.Errorf("read the key %s from %s: %w", keyName(number), t.Name(n), err)
			}
			var state strings.Builder
			for _, field := range answer.GetStored().GetFields() {
				state.WriteString(field.GetName() + "=" + field.GetValue() + " ")
			}
			if state.String() != `Count=0 Text="`+importedText(number)+`" ` || len(answer.GetStored().GetTimers()) != 1 {
				return fmt.Errorf("the key %s on %s differs from the import", keyName(number), t.Name(n))
			}
			verified++
		}
	}
	fmt.Fprintf(os.Stdout, "\n%d sampled keys are right on each node.\n\n", verified/t.Nodes)
	return nil
}
