package limpet_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A stopping worker leaves when it has no running tasks and the cluster has no more tasks for it,
// or when its drain timeout is over.
func TestWorkerLeavesWhenDrainedOrAfterTimeout(t *testing.T) {
	const task, cluster, limit = 3 * time.Second, 5 * time.Second, 8 * time.Second
	for name, c := range map[string]struct {
		task, cluster time.Duration // how long the worker's task still runs, and how long the cluster still has tasks for the worker
		drainErr      error
		want          time.Duration
		options       []limpet.WorkerOption
	}{
		"no tasks":                            {0, 0, nil, 0, nil},
		"running task":                        {task, 0, nil, task, nil},
		"pinned run without a task":           {0, cluster, nil, cluster, nil},
		"the same, and the worker can return": {0, cluster, nil, 0, []limpet.WorkerOption{limpet.WithIdentity("gpu-1")}},
		"the same, but the state may be lost": {0, cluster, nil, cluster, []limpet.WorkerOption{limpet.WithIdentity("gpu-1"), limpet.WithGeneration("1")}},
		"running task and pinned run":         {task, cluster, nil, cluster, nil},
		"task longer than drain timeout":      {time.Hour, 0, nil, limit, nil},
		"worker unknown to the cluster":       {task, cluster, status.Error(codes.NotFound, "no such worker"), task, nil},
		"server without drains":               {task, cluster, status.Error(codes.Unimplemented, "unknown service"), task, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeCluster(t)
				work := limpet.NewStandaloneTask(w.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
					select {
					case <-time.After(c.task):
					case <-ctx.Done():
					}
					return testOutput{}, ctx.Err()
				})
				began := time.Now()
				w.answer = func(_ fakeCall, reply any) error {
					r, ok := reply.(*limpetv1.DrainWorkerResponse)
					if !ok {
						return nil
					}
					r.Drain = &limpetv1.DrainInfo{Drained: time.Since(began) >= c.cluster, Blockers: []*limpetv1.DrainBlocker{{RunId: "r"}}}
					return c.drainErr
				}
				stream, stop := w.startWorker(t, append(c.options, limpet.WithWorkflows(work), limpet.WithDrainTimeout(limit))...)
				stream.send(newAssignment("x:x", 0))
				if err := stop(); err != nil {
					t.Error(err)
				}
				const poll = 200 * time.Millisecond
				if took := time.Since(began); took < c.want || took > c.want+poll {
					t.Errorf("worker left after %v, want %v", took, c.want)
				}
				drains, unsubscribes := w.takeCalls("DrainWorker"), w.takeCalls("Unsubscribe")
				if len(drains) == 0 {
					t.Fatal("worker did not call DrainWorker")
				}
				if r := drains[0].request.(*limpetv1.DrainWorkerRequest); r.GetWorkerId() != "w" || r.GetDeadlineMs() != limit.Milliseconds() || len(unsubscribes) != 1 { //nolint:forcetypeassert // requests of this method have this type
					t.Errorf("got drain request %v and %d unsubscribes, want 1", r, len(unsubscribes))
				}
				for _, call := range slices.Concat(drains, unsubscribes) { // nodes accept these calls only from the worker itself
					if !slices.Equal(call.header.Get(limpetv1.HeaderIncarnation), stream.header.Get(limpetv1.HeaderIncarnation)) {
						t.Errorf("got header %[2]v in a call of %[1]s, want the incarnation of the worker", call.method, call.header)
					}
				}
			})
		})
	}
}

// Even a worker whose next process can continue its runs must stay for the free runs of its keys.
func TestWorkerHandsOverKeysBeforeItLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const handOver = 3 * time.Second
		w, began := newFakeCluster(t), time.Now()
		w.answer = func(c fakeCall, reply any) error {
			if r, ok := reply.(*limpetv1.DrainWorkerResponse); ok && time.Since(began) < handOver {
				r.Drain = &limpetv1.DrainInfo{Keys: 1}
			}
			if r, ok := c.request.(*limpetv1.DrainWorkerRequest); ok && r.GetKeys() != limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER {
				t.Errorf("the worker asked for a drain with %v", r.GetKeys())
			}
			return nil
		}
		_, stop := w.startWorker(t, withIdleTask(w), limpet.WithIdentity("gpu-1"))
		if err := stop(); err != nil {
			t.Error(err)
		}
		if took := w.takeCalls("Unsubscribe")[0].at.Sub(began); took != handOver {
			t.Errorf("the worker left after %v, want %v", took, handOver)
		}
	})
}

// A worker that has left must not start tasks that still arrive. The cluster has already assigned
// them to other workers.
func TestLeavingWorkerStartsNoTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster(t)
		assignments := make(chan *fakeStream, 1)
		w.answer = func(c fakeCall, _ any) error {
			if c.method == "Unsubscribe" {
				(<-assignments).replies <- newAssignment("x:x", 0)
				time.Sleep(time.Second)
			}
			return nil
		}
		stream, stop := w.startWorker(t, withIdleTask(w))
		assignments <- stream
		if err := stop(); err != nil || len(w.takeReports()) != 0 {
			t.Errorf("worker started a task after it had stopped; error %v", err)
		}
	})
}

func TestStopEndsWaitForIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster(t)
		w.answer = func(c fakeCall, _ any) error {
			if c.method == "Register" { // a node holds the registration while another process uses the identity, and then returns this error
				time.Sleep(time.Second)
				return status.Error(codes.Unavailable, "the identity is taken")
			}
			return nil
		}
		worker, err := limpet.NewWorker(w.client, "w", withIdleTask(w), limpet.WithoutGossip())
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- worker.Run(context.Background()) }() // the context never ends, so only Stop can end the worker
		time.Sleep(time.Minute)
		synctest.Wait()
		worker.Stop()
		began := time.Now()
		if err := <-ended; err != nil || time.Since(began) > 2*time.Second || len(w.streams) > 0 {
			t.Errorf("worker ended with error %v after %v, want nil within 2s", err, time.Since(began))
		}
		if err := worker.Run(t.Context()); err == nil {
			t.Error("second call of Run returned no error")
		}
	})
}

func TestWorkerThatIsReplacedDuringItsDrainStopsAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		var cause error
		stream, stop := w.startWorker(t, limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "x", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			<-ctx.Done()
			cause = context.Cause(ctx)
			return testOutput{}, cause
		})))
		stream.send(newAssignment("x:x", 0))
		go func() { _ = stop() }()
		synctest.Wait()
		stream.send(status.Error(codes.FailedPrecondition, "a newer start took the place"))
		if err := stop(); !errors.Is(err, limpet.ErrFenced) || !errors.Is(cause, limpet.ErrFenced) || len(w.takeCalls("Unsubscribe")) > 0 {
			t.Errorf("Run returned %v, and the task got %v; want ErrFenced for both, and that the newer process stays subscribed", err, cause)
		}
	})
}
