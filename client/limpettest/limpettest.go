// Package limpettest tests stateful classes without a cluster. A fake cluster in the test's process drives a real worker, so
// calls, hooks and streams use the same code as in production:
//
//	cluster := limpettest.New(t)
//	chats := limpet.NewClass(cluster.Client(), "chat", newChat, limpet.ClassOptions{})
//	say := limpet.NewMethod(chats, "say", (*Chat).Say, limpet.WithSave())
//	cluster.StartWorker(limpet.WithClasses(chats))
//	answer, err := say.Call(t.Context(), "conv-17", Message{Text: "hello"})
//	err = cluster.Release("chat", "conv-17")
//
// The fake has the order of calls, fences, retries, timeouts, cancellation, steps and child runs. A key leaves only if the
// test asks for it. It also executes standalone tasks, but no other workflows, events or schedules. It uses no network, and works in
// [testing/synctest].
//
// The pause of [limpet.WithBackoff] or [limpet.RetryAfter] takes no real time: the fake moves its own clock to the end of the pause.
// Timers become due meanwhile, and the call of a timer lets the waiting calls of its key run, as in a real cluster.
//
// Shared calls run beside the other calls of their key. With [limpet.ClassOptions.NeverEvict], a new key waits while the worker
// is full, until the test releases another key. The options OnStop and Version have no effect.
//
// For stored classes, it has the state, the lists, the timers and the limits of each key. Its clock for timers and for
// [limpet.ClassOptions.Keep] moves only in such pauses, and in [Cluster.Advance]. [limpet.ReadState] and [limpet.Client.ListKeys] work with its
// client, and so do [limpet.ReadList], [limpet.Client.DeleteKey], [limpet.Client.Watch], [limpet.Client.ListCalls] and
// [limpet.Client.CreateTicket]. It has no port for browsers: use [AsUser] instead. If an instance has no hooks and no fields of its
// own except lists, its state is decoded again from the stored JSON before every second call.
//
// A class with a [limpet.Folder] gets its folders on a temporary disk, even if the worker has [limpet.WithDisk]. They outlast
// releases, restarts and kills, and are removed with their key, or at the end of the test.
//
// A class with a [limpet.Port] runs its real servers on loopback, so its tests need real time. [limpet.Client.CreateURL] loads the key,
// and returns the server's own address, http://127.0.0.1:NUMBER/. No node is in between, so requests get no headers of Limpet, and
// don't start an ended process again.
//
// A class with a [limpet.Resource] gets every amount, with or without [limpet.WithResources]. The worker still calls the function of
// [limpet.Class.SetAmount] before each load.
package limpettest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// Cluster is a fake cluster with one worker. Call its methods from the goroutine of the test.
type Cluster struct {
	tb     testing.TB
	client *limpet.Client
	node   *node
	// stopped receives the result of the worker's Run method if the node has not killed the worker.
	stopped chan error
	workers sync.WaitGroup
	options []limpet.WorkerOption
	stop    context.CancelFunc
	// diskPath exists only after a worker with folders has started.
	diskPath string
}

// New returns a cluster that ends with the test. The worker's remaining instances are then closed without Save. By default,
// the client logs warnings and errors to the output of the test.
func New(tb testing.TB, opts ...limpet.Option) *Cluster {
	tb.Helper()
	const bufferBytes, emptyObject = 1 << 20, "e30" // {} in Base64, for the three parts of a token
	c := &Cluster{tb: tb, node: newNode(), stopped: make(chan error, 1), diskPath: filepath.Join(os.TempDir(), "limpettest-"+rand.Text())}
	listener := bufconn.Listen(bufferBytes)
	output := &testOutput{to: tb.Output()}
	var err error
	c.client, err = limpet.New(append([]limpet.Option{
		limpet.WithToken(emptyObject + "." + emptyObject + "." + emptyObject), limpet.WithEndpoints("localhost:0"),
		limpet.WithLogger(slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: slog.LevelWarn}))),
		limpet.WithInterceptor(nameRunInRequests),
		limpet.WithDialOptions(
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
		),
	}, opts...)...)
	if err != nil {
		tb.Fatal(err)
	}
	server := c.node.newServer()
	go func() { _ = server.Serve(listener) }() // returns when the server stops
	tb.Cleanup(func() {
		c.node.update(c.node.shutDown)
		c.workers.Wait()
		_ = c.client.Close()
		server.Stop()
		output.close()
		_ = workerdisk.RemoveTree(c.diskPath) // a method that is still running can create files
		c.checkStepKill()
	})
	return c
}

// testOutput drops the warnings about goroutines that outlive a test, because the test's own writer would panic.
type testOutput struct {
	mu sync.Mutex
	to io.Writer
}

// Write implements [io.Writer].
func (o *testOutput) Write(line []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.to.Write(line)
}

func (o *testOutput) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.to = io.Discard
}

// Client returns the client with which the test declares its classes.
func (c *Cluster) Client() *limpet.Client { return c.client }

// StartWorker starts the worker, and waits until it accepts calls. It fails the test if a declaration is invalid.
func (c *Cluster) StartWorker(opts ...limpet.WorkerOption) {
	c.tb.Helper()
	if c.stop != nil {
		c.tb.Fatal("limpettest: the cluster has a worker already: pass all classes to one call of StartWorker")
	}
	ctx, stop := context.WithCancel(context.Background())
	c.options, c.stop = opts, stop
	c.workers.Go(func() {
		defer stop()
		c.stopped <- c.runWorker(ctx)
		c.node.update(func() {}) // wakes awaitWorker
	})
	c.awaitWorker(0)
}

// runWorker runs a worker, and a new one after each kill.
func (c *Cluster) runWorker(ctx context.Context) error {
	for {
		//nolint:contextcheck // The tasks of a worker get their contexts from Run.
		worker, err := limpet.NewWorker(c.client, "test", append(slices.Clone(c.options), limpet.WithoutGossip(), limpet.WithDisk(c.diskPath))...)
		if err != nil {
			return err
		}
		err = worker.Run(context.WithValue(context.WithValue(ctx, member.ReloadsKey{}, isReloadDue), member.DiskKey{}, c.node.openDisk))
		c.node.releaseLocks()
		if !errors.Is(err, member.ErrKilledByTest) || ctx.Err() != nil || c.node.read(func() bool { return c.node.isShutDown }) {
			return err
		}
	}
}

// awaitWorker waits until a process with a higher number than after listens for tasks.
func (c *Cluster) awaitWorker(after int) {
	c.tb.Helper()
	n := c.node
	if err := n.await(c.tb.Context(), func() bool { return n.isListening && n.process > after || len(c.stopped) > 0 }); err != nil {
		c.tb.Fatal(err)
	}
	if len(c.stopped) > 0 {
		c.tb.Fatalf("limpettest: the worker has not started: %v", <-c.stopped)
	}
}

// Release makes a key leave the worker after its running call, as if it had become idle: the worker calls Save and Close.
// Shared calls then get 5 seconds, and start again on a new instance. If Save fails four times, Release returns its error,
// and the key stays in memory.
func (c *Cluster) Release(class, key string) error {
	var free *run
	c.node.update(func() { free = c.node.release(keyName{class, key}, "released") })
	if free == nil {
		return fmt.Errorf("limpettest: the worker has no key %q of the class %q", key, class)
	}
	if err := c.node.await(c.tb.Context(), func() bool { return free.hasEnded }); err != nil {
		return err
	}
	if free.failure != "" {
		return errors.New(free.failure)
	}
	return nil
}

// RestartWorker stops the worker as SIGTERM does, so that it saves all keys, and starts a new one. It returns the error of
// [limpet.Worker.Run].
func (c *Cluster) RestartWorker() error {
	c.tb.Helper()
	c.requireWorker()
	c.stop()
	err := <-c.stopped
	c.stop = nil
	c.StartWorker(c.options...)
	return err
}

// KillWorker replaces the worker by a new one without saving its keys. Running calls are executed again, or fail if they
// have [limpet.WithAtMostOnce]. Unlike a real process, the old worker closes its instances, so that the test leaks nothing.
func (c *Cluster) KillWorker() {
	c.tb.Helper()
	c.requireWorker()
	var killed int
	c.node.update(func() {
		killed = c.node.process
		c.node.loseWorker()
	})
	c.awaitWorker(killed)
}

// KillWorkerBeforeNextResult kills the worker when the next call has succeeded, but before the cluster has its result. So a
// new worker executes the same call again, which must not take effect twice; see [limpet.WithSave].
func (c *Cluster) KillWorkerBeforeNextResult() {
	c.node.update(func() { c.node.losesNextResult = true })
}

func (c *Cluster) requireWorker() {
	c.tb.Helper()
	if c.stop == nil {
		c.tb.Fatal("limpettest: the cluster has no worker: call StartWorker first")
	}
}
