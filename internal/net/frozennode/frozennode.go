// Package frozennode lets a client leave a node that has stopped answering while its connection stays open: a stopped
// process, a paused machine, or a network that drops packets. gRPC's keepalive needs more than ten seconds for that.
//
// A [Watch] belongs to one gRPC connection. While calls are open and no byte arrives, it sends a health check. A node
// that is only slow with a call answers the check, and the call continues. If the check gets no answer either, and
// another node does answer, the Watch closes the socket. All calls and streams then end with Unavailable, as if the node
// had died, and their callers repeat them elsewhere. If no other node answers, the client's own network may be the
// cause, and leaving would not help.
//
// On a slow link, a health check waits behind large messages. So it gets more time while the link is full; see [Transfers].
package frozennode

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

const (
	// interval is how often a Watch looks for new bytes. If a unary call waits for a whole interval without any, the
	// Watch sends a health check.
	interval = 500 * time.Millisecond
	// streamIntervals is the number of silent intervals before a health check if only streams are open. Silence is normal
	// for them, and a cluster can have thousands.
	streamIntervals = 4
	// checkTimeout limits the wait for the answer to a health check.
	checkTimeout = time.Second
	// lateAfter is the time from which the answer to a health check shows a full link.
	lateAfter = 400 * time.Millisecond
	// downloadIntervals is the number of intervals between two health checks during a transfer. A node closes the
	// connection of a silent client, and its ping can wait behind a download for too long.
	downloadIntervals = 10
)

// Watch watches one gRPC connection. It has no timer and sends nothing while no call is open.
type Watch struct {
	// Transfers can be replaced before the first connection, so that the connections of a client share it. They
	// usually share the slow link too.
	Transfers *Transfers
	// OnLost is called when a socket that has worked ends while calls are open, whatever the reason. It may be nil.
	OnLost func()

	leave func() bool

	calls, streams    atomic.Int64 // open unary calls and streams
	reads             atomic.Int64 // reads from the socket that returned bytes
	isTimerSet        atomic.Bool
	transferIntervals atomic.Int64

	mu      sync.Mutex
	sockets map[*socket]struct{}
	// left is cancelled when the Watch leaves the node, and is then replaced.
	left     context.Context //nolint:containedctx // a signal, not the context of a call
	markLeft context.CancelFunc
}

// NewWatch returns a Watch that calls leave when its node doesn't answer. leave reports whether the client has another
// node that answers; see [FirstAnswering].
func NewWatch(leave func() bool) *Watch {
	w := &Watch{Transfers: &Transfers{}, leave: leave, sockets: map[*socket]struct{}{}}
	w.left, w.markLeft = context.WithCancel(context.Background())
	return w
}

// DialOptions returns the options for the watched connection. They set its credentials. Streams are watched only with
// [Watch.StreamOption].
func (w *Watch) DialOptions(creds credentials.TransportCredentials) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithTransportCredentials(watchedCredentials{creds, w}), grpc.WithChainUnaryInterceptor(w.invoke)}
}

// StreamOption returns the option for a client that can open its streams again at another node.
func (w *Watch) StreamOption() grpc.DialOption { return grpc.WithChainStreamInterceptor(w.openStream) }

//nolint:revive // gRPC defines the parameters of interceptors
func (w *Watch) invoke(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if method != healthv1.Health_Check_FullMethodName {
		w.calls.Add(1)
		defer w.calls.Add(-1)
		if err := w.begin(ctx, cc); err != nil {
			return err
		}
	}
	return next(ctx, method, req, reply, cc, opts...)
}

func (w *Watch) openStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	w.streams.Add(1)
	end := sync.OnceFunc(func() { w.streams.Add(-1) })
	w.calls.Add(1) // until the stream is open, silence is not normal
	defer w.calls.Add(-1)
	if err := w.begin(ctx, cc); err != nil {
		end()
		return nil, err
	}
	stream, err := next(ctx, desc, cc, method, append([]grpc.CallOption{grpc.OnFinish(func(error) { end() })}, opts...)...)
	if err != nil {
		end()
	}
	return stream, err
}

// begin starts the timer for a new call, and waits while gRPC connects. There may be no socket to close during that time,
// so begin itself returns an error if the Watch leaves the node.
func (w *Watch) begin(ctx context.Context, cc *grpc.ClientConn) error {
	w.startTimer(cc) //nolint:contextcheck // the timer serves all calls of the connection
	if cc.GetState() == connectivity.Ready {
		return nil
	}
	w.mu.Lock()
	left := w.left
	w.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(left, cancel)() //nolint:contextcheck // left only ends the wait
	cc.Connect()
	for state := cc.GetState(); state == connectivity.Idle || state == connectivity.Connecting; state = cc.GetState() {
		if state == connectivity.Idle {
			cc.Connect()
		}
		if !cc.WaitForStateChange(ctx, state) {
			break
		}
	}
	if left.Err() != nil {
		return status.Error(codes.Unavailable, "the node does not answer")
	}
	return nil // gRPC reports a failed connection and the end of the caller's context
}

func (w *Watch) startTimer(cc *grpc.ClientConn) {
	if !w.isTimerSet.Load() && w.isTimerSet.CompareAndSwap(false, true) {
		w.lookLater(cc, w.reads.Load(), 0)
	}
}

// lookLater checks the connection after an interval. seen is the current number of reads, and silent is the number of
// intervals for which it has not changed.
func (w *Watch) lookLater(cc *grpc.ClientConn, seen int64, silent int) {
	time.AfterFunc(interval, func() {
		if silent++; w.reads.Load() != seen {
			silent = 0
		}
		isCallStalled := silent > 0 && w.calls.Load() > 0
		isStreamStalled := silent >= streamIntervals && w.streams.Load() > 0
		if isCallStalled || isStreamStalled {
			w.checkNode(cc, seen)
			silent = 0
		}
		if w.Transfers.IsActive() && w.transferIntervals.Add(1)%downloadIntervals == 0 {
			go w.checkHealthInTime(cc)
		}
		if w.isInUse() {
			w.lookLater(cc, w.reads.Load(), silent)
			return
		}
		w.isTimerSet.Store(false)
		if w.isInUse() { // a call has begun just now, and saw the old value of isTimerSet
			w.startTimer(cc)
		}
	})
}

func (w *Watch) isInUse() bool { return w.calls.Load()+w.streams.Load() > 0 }

// checkNode leaves the node if it doesn't answer a health check. Any new byte counts as an answer, because the check may
// be queued behind a large message.
func (w *Watch) checkNode(cc *grpc.ClientConn, seen int64) {
	isSilent := func() bool { return w.reads.Load() == seen }
	if w.checkHealthInTime(cc) != codes.DeadlineExceeded {
		return
	}
	hasOtherNode := isSilent() && w.findOtherNode(cc)
	// This check for silence is also for a client that was frozen itself, and has not read the answer yet.
	if !isSilent() {
		w.Transfers.recordLateAnswer()
		return
	}
	if !hasOtherNode {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.markLeft()
	w.left, w.markLeft = context.WithCancel(context.Background())
	for s := range w.sockets {
		_ = s.Conn.Close()
	}
}

func (w *Watch) checkHealthInTime(cc *grpc.ClientConn) codes.Code {
	limit := checkTimeout
	if w.Transfers.IsLinkFull() {
		limit = transferPause
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	began := time.Now()
	code := checkHealth(ctx, cc)
	if code == codes.OK && time.Since(began) > lateAfter {
		w.Transfers.recordLateAnswer()
	}
	return code
}

// findOtherNode calls leave, and repeats that while cc is connecting. Its address may be behind a firewall, so that the only
// way to the cluster is a proxy that is restarting.
func (w *Watch) findOtherNode(cc *grpc.ClientConn) bool {
	for {
		began := time.Now()
		if w.leave() {
			return true
		}
		hasWaited := time.Since(began) >= checkTimeout // otherwise, there is no node to wait for
		if !hasWaited || !w.isInUse() || cc.GetState() != connectivity.Connecting {
			return false
		}
	}
}

func checkHealth(ctx context.Context, conn grpc.ClientConnInterface, opts ...grpc.CallOption) codes.Code {
	_, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{}, opts...)
	return status.Code(err)
}

// FirstAnswering sends a health check to all nodes at once, and returns the index of the first node that answers. It
// returns false if none answers within a second.
func FirstAnswering[C grpc.ClientConnInterface](nodes []C) (int, bool) {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	answers := make(chan int, len(nodes))
	for i, conn := range nodes {
		go func() {
			if code := checkHealth(ctx, conn, grpc.WaitForReady(true)); code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled {
				i = -1
			}
			answers <- i
		}()
	}
	for range nodes {
		if i := <-answers; i >= 0 {
			return i, true
		}
	}
	return 0, false
}

// watchedCredentials gives a Watch access to the sockets of its connection. A custom dialer could do the same, but would
// turn off gRPC's support for proxies.
type watchedCredentials struct {
	credentials.TransportCredentials
	watch *Watch
}

// ClientHandshake implements [credentials.TransportCredentials].
func (c watchedCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	s := &socket{Conn: raw, watch: c.watch}
	c.watch.mu.Lock()
	c.watch.sockets[s] = struct{}{}
	c.watch.mu.Unlock()
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, s)
	if err != nil {
		s.hasRead.Store(false)
		_ = s.Close()
		return nil, nil, err
	}
	return newTransferConn(conn, c.watch.Transfers), info, nil
}

// Clone implements [credentials.TransportCredentials].
func (c watchedCredentials) Clone() credentials.TransportCredentials {
	return watchedCredentials{c.TransportCredentials.Clone(), c.watch}
}

// socket counts the reads of a network connection for its Watch.
type socket struct {
	net.Conn
	watch   *Watch
	hasRead atomic.Bool
}

// Read implements [net.Conn].
func (s *socket) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	if n > 0 {
		s.watch.reads.Add(1)
		s.hasRead.Store(true)
	}
	return n, err
}

// Close implements [net.Conn].
func (s *socket) Close() error {
	if s.hasRead.Swap(false) && s.watch.isInUse() && s.watch.OnLost != nil {
		go s.watch.OnLost()
	}
	s.watch.mu.Lock()
	delete(s.watch.sockets, s)
	s.watch.mu.Unlock()
	return s.Conn.Close()
}
