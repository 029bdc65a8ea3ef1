package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	triggerMethod = compat.WorkflowService_TriggerWorkflow_FullMethodName
	reportMethod  = compat.Dispatcher_SendStepActionEvent_FullMethodName
	streamMethod  = limpetv1.Member_StreamCalls_FullMethodName
)

type echoInput struct {
	Text  string
	Sleep time.Duration
	Fail  bool
}

// echoCluster has the real services of two nodes, a worker, and a caller. The first node is the leader. As a stats
// handler, it counts the caller's gRPC calls on the wire.
type echoCluster struct {
	*transporttest.Cluster
	t          *testing.T
	task       *limpet.StandaloneTask[echoInput, string]
	executions atomic.Int32

	mu        sync.Mutex
	wireCalls map[string]int
	sockets   []net.Conn // of the caller
}

// newEchoCluster returns a cluster after its first run. The caller has the given options, and uses the second node.
func newEchoCluster(t *testing.T, opts ...limpet.Option) *echoCluster {
	t.Helper()
	c := &echoCluster{Cluster: transporttest.New(t, transporttest.Config{Nodes: 2}), t: t, wireCalls: map[string]int{}}
	client, task := c.connect(limpet.WithEndpoints("worker:0"), limpet.WithCallStream(true))
	worker, err := limpet.NewWorker(client, "w", limpet.WithWorkflows(task), limpet.WithoutGossip(), limpet.WithDrainTimeout(0))
	if err != nil {
		t.Fatal(err)
	}
	running := transporttest.Start(func() (any, error) { return nil, worker.Run(t.Context()) })
	t.Cleanup(func() { _, _ = running.Wait() })
	_, c.task = c.connect(append(opts, limpet.WithEndpoints("caller:1"), limpet.WithDialOptions(grpc.WithStatsHandler(c)))...)
	c.echo(t.Context(), echoInput{})
	synctest.Wait()
	return c
}

func (c *echoCluster) connect(opts ...limpet.Option) (*limpet.Client, *limpet.StandaloneTask[echoInput, string]) {
	dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		socket, err := c.Nodes[addr[len(addr)-1]-'0'].Connect(ctx)
		c.mu.Lock()
		defer c.mu.Unlock()
		if strings.HasPrefix(addr, "caller") {
			c.sockets = append(c.sockets, socket)
		}
		return socket, err
	})
	defaults := []limpet.Option{limpet.WithToken(c.Token), limpet.WithLogger(slog.New(slog.DiscardHandler)), limpet.WithDialOptions(dial)}
	client, err := limpet.New(append(defaults, opts...)...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client, limpet.NewStandaloneTask(client, "echo", func(_ limpet.Context, in echoInput) (string, error) {
		c.executions.Add(1)
		time.Sleep(in.Sleep)
		if in.Fail {
			return "", errors.New(in.Text)
		}
		return in.Text, nil
	})
}

func (c *echoCluster) echo(ctx context.Context, in echoInput, opts ...limpet.RunOption) {
	c.t.Helper()
	if got, err := c.task.Run(ctx, in, opts...); got != in.Text || err != nil {
		c.t.Errorf("got %.20q, %v, want %.20q", got, err, in.Text)
	}
}

func (c *echoCluster) wantWireCalls(method string, want int) {
	c.t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := c.wireCalls[method]; got != want {
		c.t.Errorf("got %d calls of %s on the wire, want %d", got, method, want)
	}
}

// served returns how many calls of a method have succeeded at a node.
func (c *echoCluster) served(node int, method string) int {
	synctest.Wait()
	return int(transporttest.MetricValue(c.t, c.Nodes[node].Metrics, fmt.Sprintf(`limpet_calls_total{code="OK",method=%q}`, method)))
}

func (c *echoCluster) TagRPC(ctx context.Context, info *stats.RPCTagInfo) context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wireCalls[info.FullMethodName]++
	return ctx
}

func (c *echoCluster) HandleRPC(_ context.Context, event stats.RPCStats) {
	if sent, ok := event.(*stats.OutPayload); ok {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.wireCalls[fmt.Sprintf("%T", sent.Payload)]++
	}
}

func (*echoCluster) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*echoCluster) HandleConn(context.Context, stats.ConnStats)                       {}

func TestCallsOfARun(t *testing.T) {
	for name, want := range map[string]struct {
		in                               echoInput
		header                           []string
		triggers, subscriptions, reports int
	}{
		"short task":   {echoInput{Text: "a"}, nil, 0, 0, 1},
		"longer task":  {echoInput{Sleep: 3 * time.Millisecond}, nil, 0, 0, 2},
		"long task":    {echoInput{Sleep: time.Second}, nil, 0, 1, 2},
		"large input":  {echoInput{Text: strings.Repeat("x", limpetv1.MaxStreamedBytes)}, nil, 1, 1, 2},
		"other header": {echoInput{}, []string{"route", "blue"}, 1, 1, 1},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, want.in.Sleep, func(t *testing.T) {
				c := newEchoCluster(t, limpet.WithCallStream(true))
				clear(c.wireCalls)
				before := c.served(0, reportMethod)
				c.echo(metadata.AppendToOutgoingContext(t.Context(), want.header...), want.in)
				c.wantWireCalls(triggerMethod, want.triggers)
				c.wantWireCalls("*compat.SubscribeToWorkflowRunsRequest", want.subscriptions)
				if got := c.served(0, reportMethod) - before; got != want.reports {
					t.Errorf("got %d reports, want %d", got, want.reports)
				}
			})
		})
	}
}

func TestCallersOfAStreamGetTheirOwnResults(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newEchoCluster(t, limpet.WithCallStream(true))
		var callers sync.WaitGroup
		for i := range 100 { // sizes on both sides of the limit
			callers.Go(func() { c.echo(t.Context(), echoInput{Text: strings.Repeat("x", limpetv1.MaxStreamedBytes-5*i)}) })
		}
		callers.Wait()
	})
}

func TestStreamCarriesErrorsAndWarnings(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var log strings.Builder
		c := newEchoCluster(t, limpet.WithCallStream(true), limpet.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		clear(c.wireCalls)
		_, err := c.task.Run(t.Context(), echoInput{Text: "boom", Fail: true})
		if failed, ok := errors.AsType[*limpet.RunError](err); !ok || failed.Message != "boom" {
			t.Errorf("got %v, want the error of the task", err)
		}
		_, err = c.task.Run(t.Context(), echoInput{}, limpet.WithRunWorker("nobody"))
		transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Field: "desired_worker_id"})
		c.echo(t.Context(), echoInput{}, limpet.WithRunMetadata(map[string]any{"limpet_on_lost": "wait"}))
		if !strings.Contains(log.String(), "limpet_on_lost") {
			t.Errorf("got the log %q, want a warning about the metadata", log.String())
		}
		c.wantWireCalls(triggerMethod, 0)
	})
}

func TestBrokenStreamStartsNoSecondRun(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		c := newEchoCluster(t, limpet.WithCallStream(true))
		time.AfterFunc(10*time.Millisecond, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			_ = c.sockets[0].Close()
		})
		clear(c.wireCalls)
		c.echo(t.Context(), echoInput{Text: "a", Sleep: 20 * time.Millisecond})
		c.wantWireCalls(triggerMethod, 1)
		if got := c.executions.Load(); got != 2 {
			t.Errorf("got %d executions of two runs", got)
		}
	})
}

func TestAbandonedTriggerIsCancelledAtTheNode(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		c := newEchoCluster(t, limpet.WithCallStream(true))
		c.SetLeader(false)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.task.RunNoWait(ctx, echoInput{}); status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("got %v, want DeadlineExceeded", err)
		}
		synctest.Wait()
		c.SetLeader(true)
		transporttest.WantNow(t, "only the first run was executed", func() bool { return c.executions.Load() == 1 })
	})
}

func TestRunReturnsTheCauseOfItsContext(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		c := newEchoCluster(t, limpet.WithCallStream(true))
		in := echoInput{Sleep: 20 * time.Millisecond}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if _, err := c.task.Run(ctx, in); !errors.Is(err, context.DeadlineExceeded) || status.Code(err) != codes.Unknown {
			t.Errorf("got %v, want the timeout of the wait for a started run", err)
		}
		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(10*time.Millisecond, cancel)
		if _, err := c.task.Run(ctx, in); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want the error of the context", err)
		}
	})
}

func TestUnusedStreamClosesAndOpensAgain(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		c := newEchoCluster(t, limpet.WithCallStream(true))
		time.Sleep(45 * time.Second)
		if got := c.served(1, streamMethod); got != 1 {
			t.Errorf("%d streams have ended without an error, want 1", got)
		}
		c.echo(t.Context(), echoInput{})
		c.wantWireCalls(streamMethod, 2)
	})
}

func TestSeparateCallsWithoutAStream(t *testing.T) {
	oldNode := grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return next(ctx, desc, conn, strings.Replace(method, streamMethod, "/no/Such", 1), opts...)
	})
	for tries, opts := range [][]limpet.Option{nil, {limpet.WithCallStream(true), limpet.WithDialOptions(oldNode)}} {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			c := newEchoCluster(t, opts...)
			time.Sleep(2 * time.Second)
			c.echo(t.Context(), echoInput{})
			c.wantWireCalls(triggerMethod, 2)
			c.wantWireCalls("/no/Such", tries)
		})
	}
}

// silentStream loses all calls, like a stream through a load balancer to a frozen node.
type silentStream struct{ grpc.ClientStream }

func (silentStream) SendMsg(any) error { return nil }

func TestRepeatedCallLeavesAStuckStream(t *testing.T) {
	frozenNode := grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := next(ctx, desc, conn, method, opts...)
		if method == streamMethod {
			stream = silentStream{stream}
		}
		return stream, err
	})
	testkit.Within(t, 13*time.Second, func(t *testing.T) { // one try
		c := newEchoCluster(t, limpet.WithCallStream(true), limpet.WithDialOptions(frozenNode))
		c.echo(t.Context(), echoInput{Text: "a"})
	})
}

func TestClientReturnsToTheLeader(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		c := newEchoCluster(t, limpet.WithCallStream(true), limpet.WithPreferLeader(), limpet.WithEndpoints("caller:0"))
		c.echo(t.Context(), echoInput{Sleep: 6 * time.Second})
		time.AfterFunc(10*time.Millisecond, func() { // the failure sends the client to the follower
			c.mu.Lock()
			defer c.mu.Unlock()
			for _, socket := range c.sockets {
				_ = socket.Close()
			}
		})
		c.echo(t.Context(), echoInput{Sleep: 2 * time.Second})
		c.echo(t.Context(), echoInput{})
		atLeader, atFollower := c.served(0, triggerMethod), c.served(1, triggerMethod)
		c.echo(t.Context(), echoInput{})
		if got := c.served(0, triggerMethod); got != atLeader+1 || c.served(1, triggerMethod) != atFollower {
			t.Errorf("the leader has served %d triggers, want %d", got, atLeader+1)
		}
	})
}
