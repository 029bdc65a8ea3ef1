package bench

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Target is the server or cluster to measure.
type Target struct {
	Name  string      // name in results
	Addrs []string    // addresses of the nodes
	Token string      // empty for no token
	Gzip  bool        // compress calls, as some SDKs do
	Plain bool        // make unary calls over the connection of the streams, as the SDKs do; always the case with Gzip
	PIDs  []int       // process IDs of the nodes, or nil if they run on another machine
	TLS   *tls.Config // nil for plain text
}

// connections contains the connections to a target. Like separate programs, clients and workers don't share
// connections. For each node, clients and workers have one connection for streams and another one for all other calls.
// With the options Plain or Gzip, they use one connection for both.
type connections struct {
	target           Target
	callerConns      []grpc.ClientConnInterface
	workerConns      []grpc.ClientConnInterface
	dialOptions      []grpc.DialOption // only tests add some
	closeFuncs       []func() error
	lastWorkerNumber atomic.Uint32
}

func dial(t Target) (*connections, error) {
	w := &connections{target: t}
	for _, addr := range t.Addrs {
		for _, list := range []*[]grpc.ClientConnInterface{&w.callerConns, &w.workerConns} {
			conn, err := w.connect(addr)
			if err != nil {
				w.Close()
				return nil, err
			}
			*list = append(*list, conn)
		}
	}
	return w, nil
}

// redialPause is the time between two tries to connect for unary calls.
const redialPause = 20 * time.Millisecond

func (w *connections) connect(addr string) (grpc.ClientConnInterface, error) {
	streams, err := w.dialNode(addr)
	if err != nil || w.target.Plain || w.target.Gzip {
		return streams, err
	}
	// With gRPC's growing pauses, calls to a restarted node would fail for seconds, and count against the cluster.
	calls, err := w.dialNode(addr, grpc.WithConnectParams(grpc.ConnectParams{
		Backoff: backoff.Config{BaseDelay: redialPause, Multiplier: 1, MaxDelay: redialPause}, MinConnectTimeout: 20 * time.Second,
	}))
	return splitConn{streams, calls}, err
}

// splitConn makes unary calls over a second connection. A node limits the calls of a connection, and the streams of
// 10,000 workers would leave none for their reports.
type splitConn struct {
	*grpc.ClientConn

	calls *grpc.ClientConn
}

// Invoke implements [grpc.ClientConnInterface].
func (c splitConn) Invoke(ctx context.Context, method string, args, reply any, options ...grpc.CallOption) error {
	return c.calls.Invoke(ctx, method, args, reply, options...)
}

func (w *connections) dialNode(addr string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	const (
		largestMessage = 64 << 20
		window         = 1 << 20 // a fixed size, so that gRPC doesn't send pings to find a better one
		buffer         = 64 << 10
	)
	calls := []grpc.CallOption{grpc.MaxCallRecvMsgSize(largestMessage)}
	if w.target.Gzip {
		calls = append(calls, grpc.UseCompressor(gzip.Name))
	}
	creds := insecure.NewCredentials()
	if w.target.TLS != nil {
		creds = credentials.NewTLS(w.target.TLS)
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, slices.Concat(options, w.dialOptions, []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithDefaultCallOptions(calls...), grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(),
		grpc.WithInitialWindowSize(window), grpc.WithInitialConnWindowSize(2 * window),
		grpc.WithReadBufferSize(buffer), grpc.WithWriteBufferSize(buffer),
	})...)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", addr, err)
	}
	w.closeFuncs = append(w.closeFuncs, conn.Close)
	return conn, nil
}

// Close closes all connections.
func (w *connections) Close() {
	for _, f := range w.closeFuncs {
		_ = f()
	}
}

// authorize adds the token to the metadata of all calls that use the returned context.
func (w *connections) authorize(ctx context.Context) context.Context {
	if w.target.Token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+w.target.Token)
}

func (w *connections) callerConn(i int) grpc.ClientConnInterface {
	return w.callerConns[i%len(w.callerConns)]
}

func (w *connections) workerConn(i int) grpc.ClientConnInterface {
	return w.workerConns[i%len(w.workerConns)]
}

// nextWorkerNumber returns a different number for each call. Workers use it to choose a connection, so that they are
// distributed evenly.
func (w *connections) nextWorkerNumber() int { return int(w.lastWorkerNumber.Add(1)) }

// workflow is a workflow that the benchmark registers.
type workflow struct {
	name            string
	tasks           []task
	sticky          string // none, soft or hard
	limitExpression string // expression of a concurrency limit that allows one run for each value; empty for no limit
	hasStickyKey    bool   // the runs have sticky keys, in a space with the name of the workflow
	durable         bool   // the tasks are durable
}

type task struct {
	name    string
	parents []string
}

func (w workflow) action(task string) string { return w.name + ":" + task }

func (w workflow) actions() []string {
	out := make([]string, len(w.tasks))
	for i, t := range w.tasks {
		out[i] = w.action(t.name)
	}
	return out
}

// registerWorkflows registers workflows at the target.
func (w *connections) registerWorkflows(ctx context.Context, list ...workflow) error {
	for _, def := range list {
		req := &compatv1.CreateWorkflowVersionRequest{Name: def.name}
		switch def.sticky {
		case "soft":
			req.Sticky = compatv1.StickyStrategy_SOFT.Enum()
		case "hard":
			req.Sticky = compatv1.StickyStrategy_HARD.Enum()
		}
		if def.limitExpression != "" {
			req.ConcurrencyArr = []*compatv1.Concurrency{{
				Expression: def.limitExpression, MaxRuns: new(int32(1)), LimitStrategy: compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN.Enum(),
			}}
		}
		if def.hasStickyKey {
			limit := req.GetConcurrencyArr()[0]
			limit.Name, limit.IsTenantScoped = new(limpetv1.StickyKeyPrefix+def.name), new(true)
		}
		wait := "24h"
		for _, t := range def.tasks {
			req.Tasks = append(req.Tasks, &compatv1.CreateTaskOpts{
				ReadableId: t.name, Action: def.action(t.name), Parents: t.parents, Timeout: "600s", ScheduleTimeout: &wait, Inputs: "{}", IsDurable: def.durable,
			})
		}
		if _, err := compatv1.NewAdminServiceClient(w.callerConn(0)).PutWorkflow(ctx, req); err != nil {
			return fmt.Errorf("register workflow %s: %w", def.name, err)
		}
	}
	return nil
}

func (w *connections) workflowClient(i int) compat.WorkflowServiceClient {
	return compat.NewWorkflowServiceClient(w.callerConn(i))
}
