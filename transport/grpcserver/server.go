// Package grpcserver contains the gRPC server of a node, and the steps that it takes for every call. The services
// themselves are in the packages rpc and admin.
package grpcserver

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/tap"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/host/gcpace"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
)

const (
	// DefaultMaxMessage is the default size limit of a message, in bytes. The gRPC libraries of the SDKs receive
	// messages up to this size.
	DefaultMaxMessage = 4 << 20
	// The server reads messages up to readLimitFactor times the size limit, so that it can return an error that says
	// what is wrong. It also sends responses up to this size.
	readLimitFactor = 4

	// minClientPing is the shortest accepted time between two pings of a client. The SDKs ping every 10 s, even without
	// calls. By default, gRPC would close their connections for that.
	minClientPing = time.Second
	// A connection is closed if the client has been silent for pingInterval, and then doesn't answer a ping within
	// pingTimeout.
	pingInterval = 10 * time.Second
	pingTimeout  = 10 * time.Second

	// handshakeTimeout is the time limit for the handshake of a new connection.
	handshakeTimeout = 10 * time.Second
	// maxIdleTime is the time after which a connection without calls is closed. The gRPC libraries of the SDKs use the same
	// time. They open a new connection for the next call.
	maxIdleTime = 30 * time.Minute
	// maxHeaderSize limits the size of a call's headers, in bytes. Tokens have less than 1 kB.
	maxHeaderSize = 32 << 10
	// maxStreams limits the concurrent calls of one connection. Clients delay further calls until others have ended.
	maxStreams = 10_000

	// maxStreamRequestSize limits the size of the messages that a client sends in a stream, in bytes. They stay in
	// memory as long as the stream. A stream accepts larger messages only if the policy gives them a cost: see
	// acceptsLargeMessages.
	maxStreamRequestSize = 64 << 10

	// By default, requests that wait for the budget can use 1/waitingMemoryDivisor of the memory, but at least minWaitingBytes.
	waitingMemoryDivisor = 4
	minWaitingBytes      = 256 << 20

	// streamWindow and connWindow limit how many bytes a client can send on a stream and on a connection before the
	// server reads them. By default, gRPC lets the window of each stream grow up to 16 MiB, even if the client is slow
	// on purpose. If the server waits for a larger message, gRPC extends the window for this message.
	streamWindow = 64 << 10
	connWindow   = 4 << 20

	// writeBufferSize limits one write to a connection. With gRPC's 32 KiB, system calls slow down the bulk traffic of ports. A
	// connection borrows its buffer only while it writes.
	writeBufferSize = 128 << 10

	// callsPerYield is the number of new calls after which the goroutine that reads them lets other goroutines run. A
	// client can start a call and reset it immediately with about 30 bytes, but the call needs 16 kB of memory until it
	// has started. Without the pause, the server read new calls faster than it started them, until the memory was full.
	callsPerYield = 64

	// defaultHandlerGoroutines is the default number of goroutines that serve calls. They are reused, so that their
	// stacks don't have to grow for each call. Calls rotate through all of these goroutines, so with a larger pool
	// the stacks wouldn't stay in the processor's cache. A worker's stream occupies one goroutine as long as it is
	// open. If all are busy, each further call gets a new goroutine.
	defaultHandlerGoroutines = 256
)

// ServerConfig configures a [Server].
type ServerConfig struct {
	Verifier *auth.Verifier
	Metrics  *metrics.Metrics
	Logger   hclog.Logger
	// TLS is nil for connections without encryption.
	TLS *tls.Config
	// MaxMessage is the size limit of requests in bytes. 0 means [DefaultMaxMessage]. Responses can be readLimitFactor
	// times as large.
	MaxMessage int
	// Budget limits the processor time of expensive calls. If it is nil, the server has its own.
	Budget *cpubudget.Budget
	// MaxWaitingBytes limits the total size of the large requests that wait for the budget. 0 means a quarter of the memory,
	// but at least 256 MiB.
	MaxWaitingBytes int
	// OutsideReason returns why this node is no longer part of the cluster, or "" if it still is. If the node was removed,
	// calls fail and their clients have to use another node. A nil function means that the node is always part of the
	// cluster.
	OutsideReason func() string
	// WaitCaughtUp blocks after the start of a node until its state has caught up with the cluster. If it is nil, calls
	// don't wait for this.
	WaitCaughtUp func(context.Context)
	// HandlerGoroutines is the number of goroutines that are reused for calls. 0 means the default, which is suitable for a
	// node. If all are busy, each further call gets a new goroutine.
	HandlerGoroutines int
	// EndStreams ends the long-lived streams before the server stops. They must end with the code Unavailable and the given
	// reason, because gRPC doesn't do that itself.
	EndStreams func(reason string)
}

// Server is a gRPC server with everything that all services need: compression, keepalive, limits, authentication, error
// conversion, metrics and logging.
type Server struct {
	grpc         *grpc.Server
	interceptor  *interceptor
	endStreams   func(string)
	log          hclog.Logger
	stopping     chan struct{} // closed when Stop is called
	localMethods map[string]localMethod
	stopOnce     sync.Once
}

// NewServer returns a new server. The caller registers the services, and then calls Serve.
func NewServer(cfg ServerConfig) *Server {
	if cfg.MaxMessage == 0 {
		cfg.MaxMessage = DefaultMaxMessage
	}
	if cfg.HandlerGoroutines == 0 {
		cfg.HandlerGoroutines = defaultHandlerGoroutines
	}
	if cfg.Budget == nil {
		cfg.Budget = cpubudget.New(cpubudget.Config{})
	}
	if cfg.MaxWaitingBytes == 0 {
		cfg.MaxWaitingBytes = max(minWaitingBytes, int(gcpace.Memory()/waitingMemoryDivisor))
	}
	if cfg.OutsideReason == nil {
		cfg.OutsideReason = func() string { return "" }
	}
	if cfg.WaitCaughtUp == nil {
		cfg.WaitCaughtUp = func(context.Context) {}
	}
	i := &interceptor{
		outsideReason: cfg.OutsideReason, waitCaughtUp: cfg.WaitCaughtUp, verifier: cfg.Verifier, metrics: cfg.Metrics,
		unknownMethodCalls: cfg.Metrics.Method(metrics.Unregistered, true), log: cfg.Logger, maxMessage: cfg.MaxMessage,
		streams: &tokenStreams{checkToken: cfg.Verifier.CheckValid, byToken: map[credentialID]*credential{}},
		budget:  cfg.Budget, tenantTurns: tenantTurns{byTenant: map[state.TenantID]chan struct{}{}},
		undecoded: newUnreadLimiter(cfg.MaxWaitingBytes, cfg.Logger,
			"too many large requests wait for processor time, closed the connection with the most; send less data at once, or give the node more memory"),
	}
	creds := insecure.NewCredentials()
	if cfg.TLS != nil {
		creds = tlsfiles.ServerCredentials(cfg.TLS, cfg.Logger)
	}
	unread := newUnreadLimiter(maxUnreadBytes, cfg.Logger, "too many answers are unread, closed the connection with the most")
	opts := []grpc.ServerOption{
		grpc.Creds(netlimit.Credentials(creds)),
		grpc.UnknownServiceHandler(i.serveUnknownMethod),
		grpc.NumStreamWorkers(uint32(cfg.HandlerGoroutines)),
		grpc.MaxRecvMsgSize(readLimitFactor * cfg.MaxMessage),
		grpc.StaticStreamWindowSize(streamWindow), grpc.StaticConnWindowSize(connWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minClientPing, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: pingInterval, Timeout: pingTimeout, MaxConnectionIdle: maxIdleTime}),
		grpc.WriteBufferSize(writeBufferSize),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.MaxHeaderListSize(maxHeaderSize),
		grpc.MaxConcurrentStreams(maxStreams),
		grpc.InTapHandle(onCallHeaders),
		grpc.ForceServerCodecV2(codec{tunnel.Codec{CodecV2: encoding.GetCodecV2(proto.Name)}, unread}),
	}
	return &Server{grpc: grpc.NewServer(opts...), interceptor: i, endStreams: cfg.EndStreams, log: cfg.Logger, stopping: make(chan struct{}), localMethods: map[string]localMethod{}}
}

// callCount counts the calls of all servers in this process.
var callCount atomic.Uint32 //nolint:gochecknoglobals // onCallHeaders is not a method, so it has no struct for the counter

// onCallHeaders runs when the server has read the headers of a call. After every callsPerYield calls it lets other goroutines
// run, so that these calls start before the server reads more. It doesn't yield for a closed connection: the calls of
// that connection end only when its reader reaches the end of the data.
//
// If the method name doesn't have the form /service/method, onCallHeaders closes the connection. No real client sends such
// names. gRPC would answer the call without checking the token, and its answer would contain the name, which can be
// long.
func onCallHeaders(ctx context.Context, info *tap.Info) (context.Context, error) {
	conn := netlimit.ConnOfCall(ctx)
	if callCount.Add(1)%callsPerYield == 0 && !conn.Closed() {
		runtime.Gosched()
	}
	if m := info.FullMethodName; !strings.HasPrefix(m, "/") || strings.Count(m, "/") < 2 {
		if conn != nil {
			_ = conn.Close()
		}
	}
	return ctx, nil // never an error, because gRPC would keep the timer of the call until its deadline
}

// RegisterService implements [grpc.ServiceRegistrar].
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	own := s.interceptor.wrapService(desc)
	s.addLocalMethods(own, impl)
	s.grpc.RegisterService(own, impl)
}

// Serve accepts connections from the listener until Stop is called.
func (s *Server) Serve(l net.Listener) error {
	done := make(chan struct{})
	defer close(done)
	go s.interceptor.streams.run(done)
	if err := s.grpc.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) { // Stop may come before Serve
		return fmt.Errorf("serve gRPC on %q: %w", l.Addr(), err)
	}
	return nil
}

// Stop ends the streams with the code Unavailable, and waits for the unary calls. When ctx ends, it closes the
// connections of the remaining calls.
func (s *Server) Stop(ctx context.Context) {
	s.stopOnce.Do(func() { close(s.stopping) })
	if s.endStreams != nil {
		s.endStreams(apierror.ErrShuttingDown.Error())
	}
	done := make(chan struct{})
	go func() {
		s.grpc.GracefulStop()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
		s.log.Warn("calls did not end in time, closing their connections")
		s.grpc.Stop()
		<-done
	}
}
