// Package nodes manages the connections to the nodes of a cluster, and selects the node for the
// next call.
package nodes

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/internal/net/frozennode"
)

// Set contains the nodes of one cluster. It opens the connection to a node when it is first needed.
// All calls use the current node until it fails, and then the next one. If a node stops answering
// while another one answers, its calls and streams fail with Unavailable; see package frozennode.
//
// A Set is safe for use by multiple goroutines. Close closes its connections.
type Set struct {
	// Transfers contains the progress of slow messages on all connections.
	Transfers frozennode.Transfers
	// OnLost is called when a connection ends while calls are open. It may be set before the first call.
	OnLost func(addr string)

	creds credentials.TransportCredentials
	opts  []grpc.DialOption

	mu              sync.Mutex
	configuredAddrs []string // addresses passed to New, which always stay in addrs
	addrs           []string // in the order in which nodes are tried
	conns           map[string]*Conn
	current         int
	closed          bool
	lossReportedAt  time.Time
}

// Conn is a connection to one node.
type Conn struct {
	*grpc.ClientConn
	// Addr is the host:port of the node.
	Addr string

	transfers *frozennode.Transfers
	spare     *grpc.ClientConn // for CopyHeartbeat; it connects only when it is used

	mu sync.Mutex
	// tries ends when the running tries are abandoned. Then it is nil until the next try.
	tries   context.Context //nolint:containedctx // it belongs to the connection
	abandon context.CancelFunc
}

// Try calls do with a context that ends if the node is abandoned. It then fails with Unavailable. The limit counts
// from the latest progress of a transfer.
func (c *Conn) Try(ctx context.Context, limit time.Duration, do func(context.Context, grpc.ClientConnInterface) error) error {
	c.mu.Lock()
	if c.tries == nil {
		c.tries, c.abandon = context.WithCancel(context.Background())
	}
	tries := c.tries
	c.mu.Unlock()
	ctx, cancel := c.transfers.WithTimeout(ctx, limit)
	defer cancel()
	defer context.AfterFunc(tries, cancel)() //nolint:contextcheck // tries belongs to the connection
	err := do(ctx, c.ClientConn)
	switch {
	case status.Code(err) != codes.Canceled:
	case tries.Err() != nil:
		return status.Errorf(codes.Unavailable, "the node %s has ended a stream", c.Addr)
	case errors.Is(context.Cause(ctx), context.DeadlineExceeded):
		return status.Errorf(codes.DeadlineExceeded, "the node %s has not answered in time", c.Addr)
	}
	return err
}

// Close closes both connections to the node.
func (c *Conn) Close() error { return errors.Join(c.ClientConn.Close(), c.spare.Close()) }

// ReconnectNow ends the pause after a failed attempt to connect. It leaves other connections alone, because
// ResetConnectBackoff isn't safe during the first use of a connection.
func (c *Conn) ReconnectNow() {
	if c.GetState() == connectivity.TransientFailure {
		c.ResetConnectBackoff()
	}
}

// ErrClosed is returned by Get after Close.
var ErrClosed = errors.New("the client is closed")

// New returns a set of the nodes at the given addresses, each as host:port. It does not connect
// yet. The nodes are tried in random order, so that the clients of a cluster use different nodes.
// New returns an error if an address is malformed.
func New(addrs []string, creds credentials.TransportCredentials, opts ...grpc.DialOption) (*Set, error) {
	if len(addrs) == 0 {
		return nil, errors.New("the address of a node is missing: set the host:port of at least one node")
	}
	for _, a := range addrs {
		if !strings.Contains(a, ":") {
			return nil, fmt.Errorf("node address %q: must be host:port", a)
		}
	}
	s := &Set{creds: creds, opts: opts, configuredAddrs: slices.Clone(addrs), addrs: slices.Clone(addrs), conns: map[string]*Conn{}}
	rand.Shuffle(len(s.addrs), func(i, j int) { s.addrs[i], s.addrs[j] = s.addrs[j], s.addrs[i] }) //nolint:gosec // needs no secure random number
	return s, nil
}

// SplitAddrs splits a list of addresses, in the format of the published SDKs: host:port separated by
// commas, with an optional "ipv4:" at the start.
func SplitAddrs(text string) []string {
	var out []string
	for a := range strings.SplitSeq(strings.TrimPrefix(strings.TrimSpace(text), "ipv4:"), ",") {
		if a = strings.TrimSpace(a); a != "" {
			out = append(out, a)
		}
	}
	return out
}

// Get returns the connection to the current node. It returns ErrClosed after Close, or an error if
// the address is invalid.
//
//nolint:contextcheck,nolintlint // the search for another node belongs to the connection, which outlives the call; contextcheck reads this line itself
func (s *Set) Get() (*Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.connTo(s.addrs[s.current])
}

// connTo returns the connection to a node. The caller must hold mu.
func (s *Set) connTo(addr string) (*Conn, error) {
	if s.closed {
		return nil, ErrClosed
	}
	if c := s.conns[addr]; c != nil {
		return c, nil
	}
	watch := frozennode.NewWatch(func() bool { return s.leave(addr) })
	watch.Transfers = &s.Transfers
	watch.OnLost = func() { s.reportLoss(addr) }
	cc, err := grpc.NewClient("passthrough:///"+addr, slices.Concat(watch.DialOptions(s.creds), s.opts, []grpc.DialOption{watch.StreamOption()})...)
	if err != nil {
		return nil, fmt.Errorf("connect to node %q: %w", addr, err)
	}
	spareOptions := []grpc.DialOption{grpc.WithTransportCredentials(s.creds), grpc.WithIdleTimeout(time.Minute)}
	spare, err := grpc.NewClient("passthrough:///"+addr, slices.Concat(spareOptions, s.opts)...)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("connect to node %q: %w", addr, err), cc.Close())
	}
	c := &Conn{ClientConn: cc, Addr: addr, transfers: &s.Transfers, spare: spare}
	s.conns[addr] = c
	return c, nil
}

// DialTunnel returns a new connection to a node, for one tunnel, whose bytes must not delay other calls. It connects when it is first
// used. The caller must close it.
func (s *Set) DialTunnel(addr string) (*grpc.ClientConn, error) {
	// Each stream in the tunnel has a window of its own, so this one only has to fill a fast link.
	const window = 4 << 20
	// With the usual buffers of 32 KiB, system calls would limit bulk traffic.
	const writeBuffer, readBuffer = 512 << 10, 256 << 10
	conn, err := grpc.NewClient("passthrough:///"+addr, slices.Concat([]grpc.DialOption{grpc.WithTransportCredentials(s.creds)}, s.opts,
		[]grpc.DialOption{
			grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window), grpc.WithWriteBufferSize(writeBuffer), grpc.WithReadBufferSize(readBuffer),
		})...)
	if err != nil {
		return nil, fmt.Errorf("connect to node %q: %w", addr, err)
	}
	return conn, nil
}

// reportLoss calls OnLost, but not after Close, and only once for losses that follow each other quickly.
func (s *Set) reportLoss(addr string) {
	const minPause = 3 * time.Second
	s.mu.Lock()
	isDue := !s.closed && time.Since(s.lossReportedAt) >= minPause
	if isDue {
		s.lossReportedAt = time.Now()
	}
	s.mu.Unlock()
	if isDue && s.OnLost != nil {
		s.OnLost(addr)
	}
}

// leave looks for a node that answers, because the node at addr doesn't. It reports whether there is one, and makes it
// the current node unless another connected node already is.
func (s *Set) leave(addr string) bool {
	var others []*Conn
	s.mu.Lock()
	for _, other := range s.addrs {
		if c, err := s.connTo(other); err == nil && other != addr {
			c.ReconnectNow()
			others = append(others, c)
		}
	}
	s.mu.Unlock()
	i, ok := frozennode.FirstAnswering(others)
	if !ok {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// A call that has timed out meanwhile may have chosen the next node blindly.
	current := s.conns[s.addrs[s.current]]
	hasWorkingNode := current != nil && current.Addr != addr && current.GetState() == connectivity.Ready
	if at := slices.Index(s.addrs, others[i].Addr); at >= 0 && !hasWorkingNode {
		s.current = at
	}
	return true
}

// MarkFailed records that a call on the connection failed because of the node. The next node becomes
// the current one, unless another caller has already reported this failure. The connection stays
// open for calls that still use it.
func (s *Set) MarkFailed(c *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.addrs[s.current] == c.Addr {
		s.current = (s.current + 1) % len(s.addrs)
	}
	// When all nodes have failed, this node is called again. Without the reset, gRPC might still
	// wait before it connects to the node.
	c.ResetConnectBackoff()
}

// Abandon is like MarkFailed, for a stream that has ended with err. If the node is unavailable and there is another one, it
// also ends the running tries: a node that is cut off from the others ends its streams at once, but delays calls while it
// waits for a leader.
func (s *Set) Abandon(c *Conn, err error) {
	s.MarkFailed(c)
	if s.Count() == 1 || status.Code(err) != codes.Unavailable {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.tries != nil {
		c.abandon()
		c.tries = nil
	}
}

// Configured returns the connections to the addresses that were passed to New. It returns none after Close.
func (s *Set) Configured() []*Conn { return s.connsTo(s.configuredAddrs) }

// All returns the connections to all known nodes. It returns none after Close.
func (s *Set) All() []*Conn { return s.connsTo(s.Addrs()) }

func (s *Set) connsTo(addrs []string) (conns []*Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, addr := range addrs {
		if c, err := s.connTo(addr); err == nil {
			conns = append(conns, c)
		}
	}
	return conns
}

// Use makes a node the current one, unless it has left the set.
func (s *Set) Use(c *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if at := slices.Index(s.addrs, c.Addr); at >= 0 {
		s.current = at
	}
}

// Count returns the number of known nodes.
func (s *Set) Count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.addrs)
}

// Addrs returns the addresses of the known nodes, in the order in which they are tried.
func (s *Set) Addrs() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.addrs)
}

// SetAddrs sets the nodes of the cluster. The current node stays current, and the addresses that were
// passed to New stay in the list. Connections to removed nodes are closed after a minute, so that
// running calls can finish.
func (s *Set) SetAddrs(addrs []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || len(addrs) == 0 {
		return
	}
	currentAddr := s.addrs[s.current]
	var list []string
	for _, a := range slices.Concat(s.addrs, addrs) {
		isWanted := slices.Contains(addrs, a) || slices.Contains(s.configuredAddrs, a) || a == currentAddr
		if isWanted && !slices.Contains(list, a) {
			list = append(list, a)
		}
	}
	s.addrs, s.current = list, slices.Index(list, currentAddr)
	for addr, c := range s.conns {
		if !slices.Contains(list, addr) {
			delete(s.conns, addr)
			const closeDelay = time.Minute
			time.AfterFunc(closeDelay, func() { _ = c.Close() })
		}
	}
}

// Close closes all connections. Running calls fail.
func (s *Set) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for addr, c := range s.conns {
		_ = c.Close()
		delete(s.conns, addr)
	}
}

const (
	// heartbeatCopies is the number of copies, one each second, until the next heartbeat.
	heartbeatCopies = 4
	copyTimeout     = 5 * time.Second
)

// CopyHeartbeat sends copies of a heartbeat over a second connection if the link is full. The heartbeat itself can then
// wait behind an upload, and gossip gets no answers either. CopyHeartbeat doesn't block.
func (s *Set) CopyHeartbeat(ctx context.Context, send func(context.Context, grpc.ClientConnInterface)) {
	if !s.Transfers.IsLinkFull() {
		return
	}
	for i := range heartbeatCopies {
		time.AfterFunc(time.Duration(i)*time.Second, func() {
			ctx, cancel := context.WithTimeout(ctx, copyTimeout)
			defer cancel()
			if conn, err := s.Get(); err == nil {
				send(ctx, conn.spare)
			}
		})
	}
}
