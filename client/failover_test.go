package limpet_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// The pause before the next try is at most firstPause after a single failure, and grows up to longestPause.
const firstPause, longestPause = 20 * time.Millisecond, time.Second

// reopen breaks a stream, and returns the stream that replaces it.
func (w *fakeCluster) reopen(t *testing.T, broken *fakeStream) *fakeStream {
	t.Helper()
	broken.send(nodetest.UnavailableError())
	next := <-w.streams
	if next.method != broken.method || next.node == broken.node {
		t.Errorf("after %s failed at %s, the client opened %s at %s, want another node", broken.method, broken.node, next.method, next.node)
	}
	synctest.Wait()
	return next
}

// The pause between tries grows while nodes are down. It must be short again whenever a stream has worked.
func TestEveryStreamReconnectsQuicklyAfterItHasWorked(t *testing.T) {
	// Each function opens a stream, and returns a message that shows that the stream works.
	for name, open := range map[string]func(*testing.T, *fakeCluster) (stream *fakeStream, message any, stop func() error){
		"assignments": func(t *testing.T, w *fakeCluster) (*fakeStream, any, func() error) {
			t.Helper()
			stream, stop := w.startWorker(t, withIdleTask(w))
			return stream, newAssignment("x:x", 0), stop
		},
		"results": func(t *testing.T, w *fakeCluster) (*fakeStream, any, func() error) {
			t.Helper()
			awaitResult(t.Context(), startRuns(t, w, 1)[0])
			return <-w.streams, runEndedMessage("another run"), w.client.Close
		},
		"steps": func(t *testing.T, w *fakeCluster) (*fakeStream, any, func() error) {
			t.Helper()
			d := w.startDurableWorker(t, withSleepingTask(w))
			return d.steps, waitAck(1, 1), d.stop
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeCluster(t)
				stream, message, stop := open(t, w)
				reopen := func() { stream = w.reopen(t, stream) }
				for range 3 {
					testkit.TakesBetween(t, firstPause/2, firstPause, reopen)
					for range 6 {
						reopen()
					}
					testkit.TakesBetween(t, longestPause/2, longestPause, reopen)
					stream.send(message)
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// If two calls shared a request id, the cluster would drop the second one. If two tries had different ids, it would
// execute the call twice.
func TestEveryCallHasItsOwnRequestIDAndPause(t *testing.T) {
	for method, call := range map[string]func(context.Context, *limpet.Client) error{
		"Push":        func(ctx context.Context, c *limpet.Client) error { return c.Push(ctx, "k", testInput{}) },
		"CancelTasks": func(ctx context.Context, c *limpet.Client) error { return c.Cancel(ctx, "r") },
		"ReplayTasks": func(ctx context.Context, c *limpet.Client) error { return c.Replay(ctx, "r") },
		"TriggerWorkflow": func(ctx context.Context, c *limpet.Client) error {
			_, err := limpet.NewWorkflow[testInput](c, "w").RunNoWait(ctx, testInput{})
			return err
		},
		"BulkTriggerWorkflow": func(ctx context.Context, c *limpet.Client) error {
			refs, err := limpet.NewWorkflow[testInput](c, "w").RunMany(ctx, []testInput{{1}, {2}})
			if len(refs) != 2 {
				return errors.Join(err, errors.New("RunMany has not returned one run for each input"))
			}
			return err
		},
	} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, failures, usedIDs := newFakeCluster(t), 0, map[string]bool{}
				w.answer = func(c fakeCall, reply any) error {
					err := answerWithInputAsRunID(c, reply)
					if failures--; failures >= 0 {
						return nodetest.UnavailableError()
					}
					return err
				}
				for _, c := range []struct {
					failures int
					limit    time.Duration
				}{{10, 10 * longestPause}, {1, firstPause}, {0, 0}, {1, firstPause}} {
					failures = c.failures
					testkit.TakesBetween(t, 0, c.limit, func() {
						if err := call(t.Context(), w.client); err != nil {
							t.Error(err)
						}
					})
					var ids []string
					tries := w.takeCalls(method)
					for i, try := range tries {
						ids = append(ids, try.header.Get(limpetv1.HeaderRequestID)...)
						if i > 0 && try.node == tries[i-1].node {
							t.Errorf("try %d went to the node that had just failed", i+1)
						}
					}
					if ids = slices.Compact(ids); len(tries) != c.failures+1 || len(ids) != 1 || usedIDs[ids[0]] {
						t.Fatalf("after %d failures, got %d tries with the ids %q, want one new id", c.failures, len(tries), ids)
					}
					usedIDs[ids[0]] = true
				}
			})
		})
	}
}

func TestEachOutageOfAWorkerIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := make(logLines, 1000)
		b := newTestCluster(t)
		b.client = b.connect(t, limpet.WithEndpoints(b.nodes[0].Addr), limpet.WithLogger(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))))
		b.runWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(b.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{}, nil })))
		b.nodes[0].Stream(t)
		for outage := 1; outage <= 3; outage++ {
			b.nodes[0].Stop()
			time.Sleep(10 * time.Second)
			b.nodes[0] = b.network.Restart(t, b.nodes[0])
			testkit.TakesBetween(t, 0, 2*longestPause, func() { b.nodes[0].Stream(t) })
			synctest.Wait()
			if len(log) != 1 {
				t.Fatalf("got %d warnings about outage %d, want 1", len(log), outage)
			}
			if line := <-log; !strings.Contains(line, b.nodes[0].Addr) {
				t.Errorf("got the warning %s, want the address of the node in it", line)
			}
		}
	})
}

func TestWorkerRegistersAtOnceWithEachNewCluster(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w, id := newFakeCluster(t), "w-1"
		w.answer = func(_ fakeCall, reply any) error {
			if r, ok := reply.(*compat.WorkerRegisterResponse); ok {
				r.WorkerId = id
			}
			return nil
		}
		stream, stop := w.startWorker(t, withIdleTask(w))
		for i, next := range []string{"w-2", "w-3"} {
			id = next
			stream.send(status.Error(codes.NotFound, "no such worker"))
			stream = <-w.streams
			stream.send(newAssignment("x:x", int32(i)))
			if got := w.takeReports()[completedEvent]; len(got) != 1 || got[0].GetWorkerId() != id {
				t.Errorf("got reports %v, want one from %s", got, id)
			}
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
		if got := w.takeCalls("Unsubscribe"); len(got) != 1 || got[0].request.(*compat.WorkerUnsubscribeRequest).GetWorkerId() != id { //nolint:forcetypeassert // requests of this method have this type
			t.Errorf("got the calls %v, want that %s leaves", got, id)
		}
	})
}
