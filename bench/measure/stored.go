//go:build unix

package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// storedTrial measures the classes of workers/stored_cases.py, on Linux. That program is also the caller.
type storedTrial struct {
	*testbed.Cluster

	turns, keys, items     int
	memoryLimit            string
	program, workerCommand []string

	table  testbed.Table
	caller *testbed.Caller
	worker *testbed.Worker
	term   float64 // number of elections at the latest call of countElections
}

// measureStored measures stored classes. Each part has its own cluster.
func measureStored(ctx context.Context, args []string) error {
	t := &storedTrial{}
	counters := &counterTrial{storedTrial: t}
	size := &sizeTrial{counterTrial: counters}
	program := []string{testbed.Python, testbed.Workers + "stored_cases.py"}
	flags := newFlags()
	parts := choiceFlag(flags, "parts", "calls", "timers", "size", "outages", "idle", "burst", "wake", "lists", "large", "sustained")
	*parts = []string{"calls", "timers", "size"} // the other parts take long
	flags.Lookup("parts").Usage += " (default " + strings.Join(*parts, ",") + ")"
	worker := flags.String("worker", strings.Join(program, " ")+" worker", "shell command of a worker with the classes of stored_cases.py")
	flags.IntVar(&t.turns, "turns", 30, "number of turns in the part lists")
	flags.IntVar(&t.items, "items", 1_000_000, "length of the long list in the part lists")
	flags.IntVar(&t.keys, "keys", 200_000, "number of keys: of 20 kB in the parts size, outages and sustained, and small ones in the parts idle, burst and wake")
	flags.StringVar(&t.memoryLimit, "memory-limit", "", "memory of each node (default 1GiB in the parts size, outages, lists and sustained, and 2GiB in idle, burst and wake)")
	flags.IntVar(&counters.importRate, "import-rate", 15_000, "expected keys per second of the import, which sets the timers' date in the parts burst and wake")
	flags.BoolVar(&counters.isWarm, "warm", false, "create the keys of the part burst with calls, so that they are on the worker")
	flags.UintVar(&counters.maxKeys, "max-keys", 0, "option MaxKeys of the worker in the parts idle, burst and wake (default: no limit), and sustained (default 5000)")
	flags.DurationVar(&counters.rest, "rest", 30*time.Second, "pause between the import and the figures at rest in the parts idle and sustained")
	flags.DurationVar(&counters.duration, "duration", 30*time.Minute, "duration of the load in the part sustained")
	nodes := flags.Int("nodes", testbed.Nodes, "number of nodes in the part size: 1 or 3")
	gibibytes := flags.Float64("gib", 0, "stored GiB in the parts size, outages and sustained, instead of -keys")
	flags.UintVar(&size.callers, "callers", 8, "number of calls in flight in the part size")
	flags.DurationVar(&size.calm, "calm", 10*time.Second, "duration of the calls before each operation of the part size")
	size.operations = choiceFlag(flags, "operations", "erasure", "replace", "backup", "restore")
	if err := parse(flags, args, "turns", "keys", "items", "import-rate"); err != nil {
		return err
	}
	if counters.duration <= 0 {
		return fmt.Errorf("-duration is %v: must be more than 0s", counters.duration)
	}
	if size.calm <= 0 {
		return fmt.Errorf("-calm is %v: must be more than 0s", size.calm)
	}
	if *nodes != 1 && *nodes != testbed.Nodes {
		return fmt.Errorf("-nodes is %d: must be 1 or 3", *nodes)
	}
	if *gibibytes < 0 {
		return fmt.Errorf("-gib is %v: must be more than 0", *gibibytes)
	}
	t.keys = cmp.Or(int(math.Ceil(*gibibytes*(1<<30)/documentBytes)), t.keys)
	t.program, t.workerCommand = program, []string{"sh", "-c", "exec " + *worker}
	steps := map[string][]func(context.Context) error{
		"calls":     {t.appendToStates},
		"timers":    {t.fireSingleTimers},
		"size":      {size.measureOperations},
		"outages":   {t.importLargeStates, t.callIdleKeys, t.startLoad, t.awaitSnapshot, t.loseNodes, t.fillQuota},
		"lists":     {t.compareLists, t.moveLongList},
		"large":     {t.appendLargeItems},
		"idle":      {counters.measureIdleKeys},
		"burst":     {counters.fireBurst, counters.verifyCounters},
		"wake":      {counters.wakeByTimers, counters.verifyCounters, counters.wakeByCalls},
		"sustained": {counters.importDocuments, counters.sustainLoad},
	}
	for i, part := range *parts {
		if part != "size" && (i == 0 || (*parts)[i-1] == "size") { // the part size has its own table
			t.table = testbed.NewTable(os.Stdout, "Figure", "Value")
		}
		options, start := &devcluster.Cluster{Balanced: true}, t.startPrograms
		switch part {
		case "lists":
			start = t.startListPrograms
			fallthrough
		case "outages":
			options.Settings = []string{"LIMPET_MEMORY_LIMIT=" + cmp.Or(t.memoryLimit, "1GiB")}
		case "size":
			options.Nodes = *nodes
			fallthrough
		case "sustained":
			options.Balanced, options.Settings, start = false, []string{"LIMPET_MEMORY_LIMIT=" + cmp.Or(t.memoryLimit, "1GiB")}, counters.start
		case "idle", "burst", "wake":
			options, start = &devcluster.Cluster{Settings: []string{"LIMPET_MEMORY_LIMIT=" + cmp.Or(t.memoryLimit, "2GiB")}}, counters.start
			if part == "wake" {
				start = counters.startAtLeader
			}
		}
		err := testbed.RunWithCluster(ctx, options, func(ctx context.Context, c *testbed.Cluster) error {
			t.Cluster, t.term = c, 0
			if err := start(ctx); err != nil {
				return err
			}
			return inOrder(ctx, steps[part]...)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *storedTrial) startPrograms(ctx context.Context) (err error) {
	t.caller, t.worker, err = startCallerAndWorker(ctx, t.Cluster, t.program, t.workerCommand)
	return err
}

// appendToStates measures calls that append 1 kB to an empty and to a large state.
func (t *storedTrial) appendToStates(context.Context) error {
	const calls = 100
	for _, kilobytes := range []int{0, 500} {
		key := fmt.Sprint(kilobytes, " kB")
		if err := t.caller.Ask(nil, "append", key, kilobytes, 1); err != nil {
			return err
		}
		var received [testbed.Nodes]float64
		for n := range received {
			received[n] = testbed.ProcessFigure(t.PID(n), "io", "rchar")
		}
		used, began := processorTime(t.worker.PID()), time.Now()
		if err := t.caller.Ask(nil, "append", key, 1, calls); err != nil {
			return err
		}
		// The follower without clients receives only the log, in Raft's messages.
		least := math.Inf(1)
		for n, before := range received {
			least = min(least, testbed.ProcessFigure(t.PID(n), "io", "rchar")-before)
		}
		t.row("append 1 kB to "+key, "%.0f bytes to a follower, %.1f ms, %.2f in the worker",
			least/calls, milliseconds(time.Since(began))/calls, milliseconds(processorTime(t.worker.PID())-used)/calls)
	}
	return nil
}

func (t *storedTrial) fireSingleTimers(context.Context) error {
	var seconds []float64
	err := t.caller.Ask(&seconds, "lateness_of_single_timers")
	t.reportLateness("lateness on a calm cluster", seconds)
	return err
}

// importKeys imports keys. Each has random lines of 1 kB, and a timer.
func (t *storedTrial) importKeys(ctx context.Context, keys, lines int, due time.Time) error {
	type object = map[string]any
	file, err := os.Create(filepath.Join(t.Site().Dir, "keys.jsonl"))
	if err != nil {
		return err
	}
	out := bufio.NewWriter(file)
	timers := []object{{"name": "wake", "method": "wake", "argument": float64(due.UnixMicro()) / 1e6, "due": due.UTC().Truncate(time.Microsecond)}}
	for key := range keys {
		state := map[string][]string{}
		for range lines {
			state["lines"] = append(state["lines"], randomText(1000))
		}
		_ = json.NewEncoder(out).Encode(object{"class": "kept", "key": keyName(key), "state": state, "timers": timers})
	}
	if err = errors.Join(out.Flush(), file.Close()); err != nil {
		return err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	return t.timed("import", func(ctx context.Context) error { _, err := t.Command(ctx, "key", "import", file.Name()); return err })(ctx)
}

// randomText returns text that compression can hardly shorten. length must be a multiple of 4.
func randomText(length int) string {
	random := make([]byte, length/4*3)
	_, _ = rand.Read(random)
	return base64.StdEncoding.EncodeToString(random)
}

// keyName returns the name of an imported key. Successive keys are far apart, like random IDs, which is the slowest order for
// the disk. stored_cases.py has the same function.
func keyName(number int) string { return fmt.Sprintf("%08x", uint32(number)*2654435761) }

// killLeader returns the index of the killed node. It doesn't wait for the end of the process, because the time of a
// failover begins with the signal.
func (t *storedTrial) killLeader(ctx context.Context) (int, error) {
	leader, err := t.LeaderIndex(ctx)
	if err != nil {
		return 0, err
	}
	return leader, t.Signal(leader, syscall.SIGKILL)
}

// restart starts a killed node, and waits until it serves calls.
func (t *storedTrial) restart(ctx context.Context, n int) error {
	if err := t.AwaitEnd(ctx, n); err != nil {
		return err
	}
	if _, err := t.StartAgain(ctx, n); err != nil {
		return err
	}
	return testbed.Await(ctx, t.Name(n), func() bool { _, isReady := t.get(ctx, n, "/readyz"); return isReady })
}

// catchUp waits until a node has applied the entries that the other nodes have applied now.
func (t *storedTrial) catchUp(ctx context.Context, n int) error {
	want := slices.Max(slices.Delete(t.metrics(ctx, "limpet_fsm_seq"), n, n+1))
	return testbed.Await(ctx, "the log", func() bool { return t.metrics(ctx, "limpet_fsm_seq")[n] >= want })
}

// get returns the answer of a node to an HTTP request, and whether its status is 200.
func (t *storedTrial) get(ctx context.Context, n int, path string) (string, bool) {
	response, err := httpGet(ctx, t.HTTP(n)+path)
	if err != nil {
		return "", false
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	return string(body), err == nil && response.StatusCode == http.StatusOK
}

// metrics returns a metric of each node. It is NaN if the node doesn't report it.
func (t *storedTrial) metrics(ctx context.Context, name string) (values []float64) {
	for n := range t.Nodes {
		text, _ := t.get(ctx, n, "/metrics")
		_, rest, _ := strings.Cut(text, "\n"+name+" ")
		value := math.NaN()
		_, _ = fmt.Sscan(rest, &value)
		values = append(values, value)
	}
	return values
}

// countElections returns the number of elections since its previous call.
func (t *storedTrial) countElections(ctx context.Context) float64 {
	before := t.term
	t.term = slices.Max(append(slices.DeleteFunc(t.metrics(ctx, "limpet_elections_total"), math.IsNaN), before))
	return t.term - before
}

func (t *storedTrial) row(title, format string, values ...any) {
	t.table.Row(title, fmt.Sprintf(format, values...))
}

// timed returns a step that runs other steps, and reports their duration.
func (t *storedTrial) timed(title string, steps ...func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		began := time.Now()
		if err := inOrder(ctx, steps...); err != nil {
			return err
		}
		t.row(title, "%.1f s", time.Since(began).Seconds())
		return nil
	}
}

func (t *storedTrial) reportLateness(title string, seconds []float64) {
	at := func(q float64) float64 { return testbed.Quantile(seconds, q) }
	t.row(title, "least %.3f, median %.3f, p99 %.3f, most %.3f s", at(0), at(0.5), at(0.99), at(1))
}

// processorTime returns the time for which the threads of a process have run.
func processorTime(pid int) (total time.Duration) {
	for _, numbers := range numbersOfThreads(pid, "schedstat") {
		total += time.Duration(numbers[0])
	}
	return total
}

// numbersOfThreads returns the numbers in a file of /proc, for each thread of a process that has any.
func numbersOfThreads(pid int, name string) (threads [][]int) {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/%s", pid, name))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		var numbers []int
		for field := range strings.FieldsSeq(string(text)) {
			number, _ := strconv.Atoi(field)
			numbers = append(numbers, number)
		}
		if len(numbers) > 0 {
			threads = append(threads, numbers)
		}
	}
	return threads
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

func httpGet(ctx context.Context, url string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	return http.DefaultClient.Do(request)
}
