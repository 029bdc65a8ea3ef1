//go:build unix

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
	limpet "github.com/limpet-dev/limpet/client"
)

// This file has the worker, the import and the reports of the parts "idle", "burst", "wake" and "sustained" of the
// measurement "stored".

const (
	counterClass = "counter"
	otherClass   = "other"
	// importedPrefix begins the names of all imported counters.
	importedPrefix = "k-"
	warmKey        = "warm"
	// counterWorkerCommand is the first argument with which this program starts itself as the worker.
	counterWorkerCommand = "counter-worker"
	// keysPerCall is the limit of nodes for an import and for a page of a list.
	keysPerCall      = 1000
	callTimeout      = time.Minute
	progressInterval = 10 * time.Second
	// metricsAge is how long a node caches its metrics.
	metricsAge = time.Second
)

type counter struct {
	limpet.Stored[struct{ Count int }]
}

func (c *counter) add(limpet.Context, struct{}) (int, error) {
	c.State.Count++
	return c.State.Count, nil
}

type addMethod = limpet.Method[struct{}, int]

// counterMethods contains the methods of a counter class. setTimer schedules add for a date in Unix milliseconds.
type counterMethods struct {
	add      *addMethod
	setTimer *limpet.Method[int64, struct{}]
}

func declareCounter(client *limpet.Client, name string, maxKeys int) (*limpet.Class[*counter], counterMethods) {
	class := limpet.NewClass(client, name, func() *counter { return &counter{} }, limpet.ClassOptions{MaxKeys: maxKeys})
	add := limpet.NewMethod(class, "add", (*counter).add)
	setTimer := func(_ *counter, ctx limpet.Context, unixMs int64) (struct{}, error) {
		return struct{}{}, add.SetTimerAt(ctx, "add", time.UnixMilli(unixMs), struct{}{})
	}
	return class, counterMethods{add, limpet.NewMethod(class, "set_timer", setTimer)}
}

// runCounterWorker serves all classes. It has its own process, so that its garbage collector doesn't delay the callers.
func runCounterWorker(ctx context.Context, maxKeys string) error {
	const slots = 1000
	limit, err := strconv.Atoi(maxKeys)
	if err != nil {
		return err
	}
	client, err := limpet.New()
	if err != nil {
		return err
	}
	counters, _ := declareCounter(client, counterClass, limit)
	others, _ := declareCounter(client, otherClass, limit)
	documents, _ := declareDocument(client, cmp.Or(limit, documentsOnWorker))
	worker, err := limpet.NewWorker(client, "counters", limpet.WithClasses(counters, others, documents), limpet.WithSlots(slots))
	if err != nil {
		return err
	}
	return worker.Run(ctx)
}

// counterTrial measures many keys, with a worker and callers in Go.
type counterTrial struct {
	*storedTrial
	counterMethods

	importRate int // keys per second
	maxKeys    uint
	rest       time.Duration
	duration   time.Duration

	// isWarm is true if calls create the keys of the part burst, which are then on the worker.
	isWarm bool

	other        counterMethods
	editDocument *limpet.Method[bool, int]
}

// start starts the worker, and loads the warm key of each counter class.
func (t *counterTrial) start(ctx context.Context) error { return t.startAt(ctx, t.Addresses()...) }

// startAt is like start, but the worker and the callers use only the given nodes.
func (t *counterTrial) startAt(ctx context.Context, addresses ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	env := []string{"HATCHET_CLIENT_HOST_PORT=ipv4:" + strings.Join(addresses, ",")}
	if t.worker, err = t.StartWorker(ctx, env, self, counterWorkerCommand, fmt.Sprint(t.maxKeys)); err != nil {
		return err
	}
	t.Site().Require(t.worker.Name, t.worker.Process)
	client, err := limpet.New(limpet.WithToken(t.AdminToken), limpet.WithEndpoints(addresses...))
	if err != nil {
		return err
	}
	t.Site().AtClose(func() { _ = client.Close() })
	_, t.counterMethods = declareCounter(client, counterClass, 0)
	_, t.other = declareCounter(client, otherClass, 0)
	_, t.editDocument = declareDocument(client, 0)
	t.countElections(ctx)
	if err = callCounter(ctx, t.other.add, warmKey); err != nil {
		return err
	}
	return t.callWarmKey(ctx)
}

func callCounter(ctx context.Context, add *addMethod, key string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := add.Call(ctx, key, struct{}{})
	return err
}

func (t *counterTrial) callWarmKey(ctx context.Context) error {
	return callCounter(ctx, t.add, warmKey)
}

func (t *counterTrial) callNewKey(ctx context.Context) error {
	return callCounter(ctx, t.add, newKey())
}

// newKey returns an unused name that lies between the imported keys, so that a node can't rule it out by the range of a file.
func newKey() string { return importedPrefix + uuid.NewString() }

func importedKey(number int) string { return importedPrefix + keyName(number) }

func isImportedKey(key string) bool { return len(key) == len(importedKey(0)) }

// dialLeader returns a connection to the present leader, whose calls have the admin's token and a timeout. The site closes it.
func (t *counterTrial) dialLeader(ctx context.Context) (*grpc.ClientConn, error) {
	leader, err := t.LeaderIndex(ctx)
	if err != nil {
		return nil, err
	}
	return t.dial(leader)
}

// dial is like dialLeader for any node.
func (t *counterTrial) dial(node int) (*grpc.ClientConn, error) {
	asAdmin := func(ctx context.Context, method string, in, out any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+t.AdminToken), callTimeout)
		defer cancel()
		return invoke(ctx, method, in, out, conn, options...)
	}
	conn, err := grpc.NewClient(t.GRPC(node), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(asAdmin))
	if err == nil {
		conn.Connect()
		t.Site().AtClose(func() { _ = conn.Close() })
	}
	return conn, err
}

// importBatches imports the keys with the numbers from first to end-1, batchKeys in each call. It repeats a failed call for up
// to a minute.
func (t *counterTrial) importBatches(ctx context.Context, first, end, batchKeys int, keyOf func(number int) *limpetv1.ImportedKey) error {
	conn, err := t.dialLeader(ctx)
	if err != nil {
		return err
	}
	admin, operation := limpetv1.NewAdminClient(conn), uuid.NewString()
	calls, callCtx := errgroup.WithContext(ctx)
	calls.SetLimit(2)
	var failures atomic.Int64
	began, showProgress := time.Now(), t.newProgress("keys imported", end-first)
	for next := first; next < end && callCtx.Err() == nil; next += batchKeys {
		request := &limpetv1.ImportStoredKeysRequest{Operation: operation}
		for number := next; number < min(next+batchKeys, end); number++ {
			request.Keys = append(request.Keys, keyOf(number))
		}
		calls.Go(func() error {
			return testbed.Retry(callCtx, time.Minute, func() error {
				_, err := admin.ImportStoredKeys(callCtx, request)
				if err != nil && !request.GetReplace() {
					failures.Add(1)
					fmt.Fprintln(os.Stderr, "a call of the import has failed:", err)
					request.Replace = true // the failed call may have stored the keys
				}
				return err
			})
		})
		showProgress(next - first)
	}
	if err = calls.Wait(); err != nil {
		return err
	}
	seconds := time.Since(began).Seconds()
	t.row(fmt.Sprint("import of ", end-first, " keys"), "%.1f s, %.0f keys/s, %d calls repeated", seconds, float64(end-first)/seconds, failures.Load())
	return ctx.Err()
}

// importCounters imports the keys with the numbers from first to end-1. Each has the count 0, and a timer that adds 1.
func (t *counterTrial) importCounters(ctx context.Context, first, end int, due time.Time) error {
	commit := &limpetv1.Commit{
		Changes: []*limpetv1.FieldChange{{Name: "Count", Operation: limpetv1.FieldChange_SET, Value: "0"}},
		Timers:  []*limpetv1.TimerSetting{{Name: "add", Method: "add", AtUnixMs: due.UnixMilli()}},
	}
	return t.importBatches(ctx, first, end, keysPerCall, func(number int) *limpetv1.ImportedKey {
		return &limpetv1.ImportedKey{Space: counterClass, Key: importedKey(number), Commit: commit}
	})
}

// newProgress returns a function that prints a line to the standard error, at most once in progressInterval.
func (t *counterTrial) newProgress(title string, total int) func(done int) {
	shownAt, shown := time.Now(), 0
	return func(done int) {
		passed := time.Since(shownAt)
		if passed < progressInterval {
			return
		}
		var resident []float64
		for n := range testbed.Nodes {
			resident = append(resident, testbed.ProcessFigure(t.PID(n), "status", "VmRSS"))
		}
		fmt.Fprintf(os.Stderr, "%d of %d %s, %.0f/s; the nodes use %s MiB\n", done, total, title, float64(done-shown)/passed.Seconds(), listInUnit(resident, 1024))
		shownAt, shown = time.Now(), done
	}
}

// reportNodes reports the keys, the memory and the disk space of each node. The peak of memory is since the node's latest start.
func (t *counterTrial) reportNodes(ctx context.Context) error {
	metric := func(name string, unit float64) string { return listInUnit(t.metrics(ctx, name), unit) }
	t.row("keys of the nodes", "%s stored; %s parked", metric("limpet_stored_keys", 1), metric("limpet_parked_keys", 1))
	if err := t.reportResources(ctx); err != nil {
		return err
	}
	t.row("files of stored keys", "%s MiB", metric("limpet_stored_disk_bytes", 1<<20))
	var live []float64
	for n := range testbed.Nodes {
		bytes, err := t.liveHeap(ctx, n)
		if err != nil {
			return err
		}
		live = append(live, bytes)
	}
	t.row("live Go heap", "%s MiB", listInUnit(live, 1<<20))
	return nil
}

// liveHeap makes a node collect its garbage, and returns the bytes that remain.
func (t *storedTrial) liveHeap(ctx context.Context, n int) (bytes float64, _ error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, t.HTTP(n)+"/debug/pprof/heap?gc=1&debug=1", http.NoBody)
	if err != nil {
		return 0, err
	}
	request.Header.Set("Authorization", "Bearer "+t.AdminToken)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	defer func() { _ = response.Body.Close() }()
	profile, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(profile), "# HeapAlloc = ")
	if _, err = fmt.Sscan(rest, &bytes); err != nil {
		return 0, fmt.Errorf("read the heap profile of %s (%s): %w", t.Name(n), response.Status, err)
	}
	return bytes, nil
}

// listInUnit divides values by unit, and joins them with commas. A missing metric counts as 0.
func listInUnit(values []float64, unit float64) string {
	var texts []string
	for _, value := range values {
		if math.IsNaN(value) {
			value = 0
		}
		texts = append(texts, fmt.Sprintf("%.0f", value/unit))
	}
	return strings.Join(texts, ", ")
}

// failOver kills the leader, and starts that node again after a call has completed. It returns the number of elections that
// the kill has not caused, since the previous call of countElections.
func (t *counterTrial) failOver(ctx context.Context) (elections float64, _ error) {
	elections = t.countElections(ctx)
	node, err := t.killLeader(ctx)
	if err != nil {
		return 0, err
	}
	killed := time.Now()
	// An overloaded cluster refuses calls.
	if err = testbed.Retry(ctx, 10*time.Second, func() error { return t.callWarmKey(ctx) }); err != nil {
		t.row("killed leader", "calls still fail after %.2f s: %v", time.Since(killed).Seconds(), err)
	} else {
		t.row("killed leader, until a call has completed", "%.2f s", time.Since(killed).Seconds())
	}
	testbed.Sleep(ctx, metricsAge)
	t.countElections(ctx)
	began := time.Now()
	if err = t.restart(ctx, node); err != nil {
		return 0, err
	}
	ready := time.Since(began)
	if err = t.catchUp(ctx, node); err != nil {
		return 0, err
	}
	t.row("restart of "+t.Name(node), "ready after %.1f s, caught up within %.1f s; at most %.0f MiB",
		ready.Seconds(), time.Since(began).Seconds(), testbed.ProcessFigure(t.PID(node), "status", "VmHWM")/1024)
	return elections + t.countElections(ctx), nil
}

// callSeries collects the durations and the errors of one kind of call. Several goroutines can use it.
type callSeries struct {
	title string
	call  func(context.Context) error

	mu        sync.Mutex
	durations []float64 // in milliseconds, also of failed calls
	failures  []error
}

func (s *callSeries) measure(ctx context.Context) {
	began := time.Now()
	err := s.call(ctx)
	took := time.Since(began)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.durations = append(s.durations, milliseconds(took))
	if err != nil {
		s.failures = append(s.failures, err)
	}
}

func (s *callSeries) summary() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := func(q float64) float64 { return testbed.Quantile(s.durations, q) }
	text := fmt.Sprintf("median %.1f, p99 %.1f, most %.1f ms; %d calls, %d failed", at(0.5), at(0.99), at(1), len(s.durations), len(s.failures))
	if len(s.failures) > 0 {
		text += ", the first with: " + strings.Join(strings.Fields(s.failures[0].Error()), " ")
	}
	return text
}
