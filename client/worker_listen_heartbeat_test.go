package limpet_test

import (
	"context"
	"path"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// withIdleTask returns a worker option with a task that ends at once.
func withIdleTask(w *fakeCluster) limpet.WorkerOption {
	return limpet.WithWorkflows(limpet.NewStandaloneTask(w.client, "x", func(limpet.Context, testInput) (testOutput, error) { return testOutput{N: 1}, nil }))
}

func TestWorkerReconnectsUnlessItIsRejected(t *testing.T) {
	for code, ends := range map[codes.Code]bool{
		codes.Unavailable: false, codes.Aborted: false, codes.Internal: false, codes.ResourceExhausted: false, codes.Unknown: false,
		codes.Unauthenticated: true, codes.PermissionDenied: true, codes.InvalidArgument: true, codes.Unimplemented: true, codes.FailedPrecondition: true,
	} {
		t.Run(code.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeCluster(t)
				stream, stop := w.startWorker(t, withIdleTask(w))
				stream.send(newAssignment("x:x", 0), status.Error(code, "no"))
				if !ends {
					next := <-w.streams
					if next.node == stream.node {
						t.Errorf("worker reconnected to node %s, whose stream had failed", next.node)
					}
					// The node repeats the assignment, and the worker must ignore it.
					next.send(newAssignment("x:x", 0))
				}
				time.Sleep(time.Minute)
				if got := w.takeReports()[startedEvent]; len(got) != 1 {
					t.Errorf("one assignment was executed %d times, want 1", len(got))
				}
				if err := stop(); (err != nil) != ends || ends && status.Code(err) != code {
					t.Errorf("got error %v", err)
				}
				if len(w.streams) > 0 {
					t.Error("worker opened another stream")
				}
			})
		})
	}
}

// If the cluster was replaced by a new one, it does not know the worker, and gives it another id.
func TestUnknownWorkerRegistersAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		id := "w-1"
		w.answer = func(_ fakeCall, reply any) error {
			if r, ok := reply.(*compat.WorkerRegisterResponse); ok {
				r.WorkerId = id
			}
			return nil
		}
		stream, stop := w.startWorker(t, withIdleTask(w), limpet.WithIdentity("gpu-1"))
		id = "w-2"
		stream.send(status.Error(codes.NotFound, "no such worker"))
		next := <-w.streams
		if asked := (<-next.requests).(*compat.WorkerListenRequest); asked.GetWorkerId() != "w-2" { //nolint:forcetypeassert // requests of this method have this type
			t.Errorf("worker listens with id %q, want w-2", asked.GetWorkerId())
		}
		all := w.takeCalls("Register")
		if len(all) != 2 {
			t.Fatalf("got %d registrations, want 2", len(all))
		}
		for _, c := range all {
			r := c.request.(*compat.WorkerRegisterRequest) //nolint:forcetypeassert // requests of this method have this type
			if r.GetLabels()[limpetv1.LabelIdentity].GetStrValue() != "gpu-1" || !slices.Equal(c.header.Get(limpetv1.HeaderIncarnation), stream.header.Get(limpetv1.HeaderIncarnation)) {
				t.Errorf("got registration %v with header %v, want identity gpu-1 and the same incarnation as before", r, c.header)
			}
		}
		next.send(newAssignment("x:x", 0))
		if got := w.takeReports()[completedEvent]; len(got) != 1 || got[0].GetWorkerId() != "w-2" {
			t.Errorf("got reports %v, want one from w-2", got)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

// If a node does not answer a heartbeat, the worker must send it to the next node at once.
// Otherwise its lease becomes suspect after a few seconds.
func TestHeartbeatsContinueWhileNodesAreDown(t *testing.T) {
	const interval = 4 * time.Second
	for name, down := range map[string]map[string]bool{"all nodes up": {}, "first node down": {"a:1": true}, "second node down": {"b:1": true}, "all nodes down for a while": {"a:1": true, "b:1": true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newFakeCluster(t)
				began, all, heartbeats := time.Now(), len(down) == 2, []time.Duration(nil)
				w.answer = func(c fakeCall, _ any) error {
					since := c.at.Sub(began)
					if c.method != "Heartbeat" {
						return nil
					}
					if down[c.node] && (!all || since < 5*interval) {
						return nodetest.UnavailableError()
					}
					heartbeats = append(heartbeats, since)
					return nil
				}
				_, stop := w.startWorker(t, withIdleTask(w))
				time.Sleep(10*interval - 1)
				synctest.Wait()
				var want []time.Duration
				for i := range 10 {
					if !all || i >= 5 {
						want = append(want, time.Duration(i)*interval)
					}
				}
				if !slices.Equal(heartbeats, want) {
					t.Errorf("got heartbeats at %v, want %v", heartbeats, want)
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// A node holds a registration until the identity is free, and holds other calls during an election.
// Heartbeats and the last calls of a worker must not take long.
func TestTimeoutsOfCalls(t *testing.T) {
	const s = time.Second
	for method, want := range map[string]time.Duration{
		"PutWorkflow": 12 * s, "GetPlace": s, "Register": 28 * s, "Heartbeat": s, "SendStepActionEvent": 12 * s, "DrainWorker": 12 * s, "Unsubscribe": 5 * s,
	} {
		t.Run(method, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				var hasHeld atomic.Bool
				waited := make(chan time.Duration, 1)
				var w *fakeCluster
				holdFirst := func(ctx context.Context, called string, request, reply any, cc *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
					if began := time.Now(); path.Base(called) == method && !hasHeld.Swap(true) {
						<-ctx.Done()
						waited <- time.Since(began)
					}
					return w.unary(ctx, called, request, reply, cc, nil)
				}
				w = newFakeCluster(t, limpet.WithDialOptions(grpc.WithUnaryInterceptor(holdFirst)))
				stream, stop := w.startWorker(t, withIdleTask(w), limpet.WithIdentity("gpu-1"))
				stream.send(newAssignment("x:x", 0))
				time.Sleep(want + s)
				if err := stop(); err != nil {
					t.Error(err)
				}
				if got := <-waited; got != want {
					t.Errorf("got the timeout %v, want %v", got, want)
				}
			})
		})
	}
}
