package frozennode_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/limpet-dev/limpet/internal/net/frozennode"
)

// node is a gRPC server in memory. Its method List takes a minute, and Watch never sends anything.
type node struct {
	healthv1.UnimplementedHealthServer

	listener *bufconn.Listener
	checks   atomic.Int64

	mu     sync.Mutex
	thawed chan struct{} // nil while the node runs
	// dropsPackets is true if clients can't even connect to the frozen node.
	dropsPackets bool
}

const slowCall = time.Minute

func startNode(t *testing.T) *node {
	t.Helper()
	n := &node{listener: bufconn.Listen(1 << 20)}
	server := grpc.NewServer()
	healthv1.RegisterHealthServer(server, n)
	go func() { _ = server.Serve(n) }()
	t.Cleanup(func() {
		n.thaw()
		server.Stop()
	})
	return n
}

func (n *node) Check(context.Context, *healthv1.HealthCheckRequest) (*healthv1.HealthCheckResponse, error) {
	n.checks.Add(1)
	return &healthv1.HealthCheckResponse{}, nil
}

func (*node) List(ctx context.Context, _ *healthv1.HealthListRequest) (*healthv1.HealthListResponse, error) {
	select {
	case <-time.After(slowCall):
	case <-ctx.Done():
	}
	return &healthv1.HealthListResponse{}, nil
}

func (*node) Watch(_ *healthv1.HealthCheckRequest, to grpc.ServerStreamingServer[healthv1.HealthCheckResponse]) error {
	<-to.Context().Done()
	return nil
}

func (n *node) freeze() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.thawed = make(chan struct{})
}

func (n *node) thaw() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.thawed != nil {
		close(n.thawed)
		n.thawed = nil
	}
}

func (n *node) Addr() net.Addr { return n.listener.Addr() }
func (n *node) Close() error   { return n.listener.Close() }

func (n *node) Accept() (net.Conn, error) {
	c, err := n.listener.Accept()
	return freezingConn{c, n}, err
}

// freezingConn sends nothing while its node is frozen.
type freezingConn struct {
	net.Conn
	node *node
}

func (c freezingConn) Write(p []byte) (int, error) {
	c.node.mu.Lock()
	thawed := c.node.thawed
	c.node.mu.Unlock()
	if thawed != nil {
		<-thawed
	}
	return c.Conn.Write(p)
}

// connect returns a watched connection to n, which can leave for the other nodes.
func (n *node) connect(t *testing.T, others ...*node) *grpc.ClientConn {
	t.Helper()
	var conns []*grpc.ClientConn
	for _, other := range others {
		conns = append(conns, other.connect(t))
	}
	watch := frozennode.NewWatch(func() bool {
		_, ok := frozennode.FirstAnswering(conns)
		return ok
	})
	dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
		if n.dropsPackets {
			<-ctx.Done()
		}
		return n.listener.DialContext(ctx)
	})
	conn, err := grpc.NewClient("passthrough:///node", append(watch.DialOptions(insecure.NewCredentials()), watch.StreamOption(), dialer)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func call(ctx context.Context, conn *grpc.ClientConn) error {
	_, err := healthv1.NewHealthClient(conn).List(ctx, &healthv1.HealthListRequest{})
	return err
}

func stream(ctx context.Context, conn *grpc.ClientConn) error {
	s, err := healthv1.NewHealthClient(conn).Watch(ctx, &healthv1.HealthCheckRequest{})
	if err == nil {
		_, err = s.Recv()
	}
	return err
}

func TestCallsAtAFrozenNodeFailSoon(t *testing.T) {
	for name, c := range map[string]struct {
		use          func(context.Context, *grpc.ClientConn) error
		freezesAfter time.Duration
		dropsPackets bool
		within       time.Duration
	}{
		"a call that waits":           {call, 10*time.Second + 1, false, 2500 * time.Millisecond},
		"a stream that waits":         {stream, 10*time.Second + 1, false, 4 * time.Second},
		"the first call":              {call, 0, false, 1500 * time.Millisecond},
		"the first stream":            {stream, 0, false, 1500 * time.Millisecond},
		"a call that can't connect":   {call, 0, true, 1500 * time.Millisecond},
		"a stream that can't connect": {stream, 0, true, 1500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, alsoFrozen := startNode(t), startNode(t)
				alsoFrozen.freeze()
				n.dropsPackets = c.dropsPackets
				if c.freezesAfter == 0 {
					n.freeze()
				} else {
					time.AfterFunc(c.freezesAfter, n.freeze)
				}
				frozenAt := time.Now().Add(c.freezesAfter)
				err := c.use(t.Context(), n.connect(t, alsoFrozen, startNode(t)))
				if took := time.Since(frozenAt); status.Code(err) != codes.Unavailable || took < 0 || took > c.within {
					t.Errorf("got %v, %v after the node froze; want Unavailable within %v", err, took, c.within)
				}
			})
		})
	}
}

func TestSlowCallsContinue(t *testing.T) {
	for name, disturb := range map[string]func(n, other *node){
		"the node answers health checks": func(_, _ *node) {},
		"the node stalls for less than a second": func(n, _ *node) {
			n.freeze()
			time.Sleep(900 * time.Millisecond)
			n.thaw()
		},
		"no other node answers either": func(n, other *node) {
			n.freeze()
			other.freeze()
			time.Sleep(30 * time.Second)
			n.thaw()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, other := startNode(t), startNode(t)
				time.AfterFunc(time.Second, func() { disturb(n, other) })
				began := time.Now()
				if err := call(t.Context(), n.connect(t, other)); err != nil || time.Since(began) != slowCall {
					t.Errorf("got %v after %v, want the answer after %v", err, time.Since(began), slowCall)
				}
			})
		})
	}
}

func TestUnusedConnectionSendsNoChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		conn := n.connect(t, startNode(t))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := stream(ctx, conn); n.checks.Load() == 0 || n.checks.Load() > 30 {
			t.Errorf("a stream of a minute needed %d checks, want at most one in 2 s; it ended with %v", n.checks.Load(), err)
		}
		synctest.Wait()
		before := n.checks.Load()
		time.Sleep(time.Minute)
		if more := n.checks.Load() - before; more != 0 {
			t.Errorf("%d checks were sent after the end of the stream", more)
		}
	})
}
