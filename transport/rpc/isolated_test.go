package rpc_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// In an earlier build, a stream that waited for the cluster stayed at an isolated node for up to 10 seconds, although
// other nodes could have served it.
func TestIsolationEndsWaitingStreams(t *testing.T) {
	for _, c := range []struct {
		name string
		open func(t *testing.T, c *transporttest.Client, worker state.WorkerID) (recv func() error)
	}{
		{"a worker's stream", func(t *testing.T, c *transporttest.Client, worker state.WorkerID) func() error {
			t.Helper()
			return openAssignmentStream(t, c, string(worker))
		}},
		{"an unknown worker's stream", func(t *testing.T, c *transporttest.Client, _ state.WorkerID) func() error {
			t.Helper()
			return openAssignmentStream(t, c, uuid.NewString())
		}},
		{"results of an unknown run", func(t *testing.T, c *transporttest.Client, _ state.WorkerID) func() error {
			t.Helper()
			s := subscribe(t, c, state.RunID(uuid.NewString()))
			return func() error { return secondError(s.stream.Recv()) }
		}},
		{"events of an unknown run", func(t *testing.T, c *transporttest.Client, _ state.WorkerID) func() error {
			t.Helper()
			s, err := c.Dispatcher.SubscribeToWorkflowEvents(transporttest.Context(t), &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: new(uuid.NewString())})
			if err != nil {
				t.Fatal(err)
			}
			return func() error { return secondError(s.Recv()) }
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				f := newFixture(t)
				worker := f.client.Register(t, workerRequest("w:w"))
				f.cluster.SetLeader(false)
				recv := c.open(t, f.client, worker)
				time.Sleep(time.Second) // give the call time to begin its wait for the cluster
				synctest.Wait()
				began := time.Now()
				f.node.Hub.SetIsolated(true)
				transporttest.WantError(t, recv(), transporttest.Unavailable(session.ErrIsolated))
				if took := time.Since(began); took != 0 {
					t.Errorf("the stream ended after %v, want at once", took)
				}
			})
		})
	}
}

// A client must learn at once that it needs another node, whichever stream it opens.
func TestIsolatedNodeRefusesNewStreams(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		open := func(method string) grpc.ClientStream {
			stream := openCall(transporttest.Context(t), t, f.client.Conn, method)
			_ = stream.SendMsg(&compat.GetVersionRequest{}) // RecvMsg returns the error
			return stream
		}
		earlier := open(compatv1.V1Dispatcher_ListenForDurableEvent_FullMethodName)
		synctest.Wait()
		f.node.Hub.SetIsolated(true)
		events := open(compat.Dispatcher_SubscribeToWorkflowEvents_FullMethodName)
		_ = events.CloseSend()
		for _, stream := range []grpc.ClientStream{
			earlier, events, open(compat.Dispatcher_SubscribeToWorkflowRuns_FullMethodName),
			open(compatv1.V1Dispatcher_DurableTask_FullMethodName), open(compatv1.V1Dispatcher_ListenForDurableEvent_FullMethodName),
		} {
			transporttest.WantError(t, stream.RecvMsg(&compat.HeartbeatResponse{}), transporttest.Unavailable(session.ErrIsolated))
		}
	})
}

func openAssignmentStream(tb testing.TB, c *transporttest.Client, worker string) (recv func() error) {
	tb.Helper()
	s, err := c.Dispatcher.ListenV2(transporttest.Context(tb), &compat.WorkerListenRequest{WorkerId: worker})
	if err != nil {
		tb.Fatal(err)
	}
	return func() error { return secondError(s.Recv()) }
}

func secondError[T any](_ T, err error) error { return err }
