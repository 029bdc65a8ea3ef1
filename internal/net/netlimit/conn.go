package netlimit

import (
	"context"
	"crypto/tls"
	"net"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/grpcframe"
)

// Conn is a connection that belongs to a [Pool].
type Conn struct {
	net.Conn
	pool       *Pool
	port       *listener // listener that accepted the connection
	origin     origin
	acceptedAt time.Time
	removed    bool // guarded by the pool's lock
	isClosed   atomic.Bool

	tokenShown     chan struct{} // closed when the caller shows a valid token; nil if its requests never had to wait
	greetingRead   atomic.Int64  // bytes read before the caller has shown a valid token
	authenticated  atomic.Bool
	refusals       atomic.Int32
	answersLeft    atomic.Int64 // bytes that may be written before the caller shows a valid token, if answersLimited is set
	answersLimited atomic.Bool
	reads          atomic.Int64  // reads after the caller has shown a valid token
	calls          atomic.Int64  // running calls
	unfinished     atomic.Int64  // bytes of unfinished messages
	reading        chan struct{} // see Reading

	groups      atomic.Pointer[[]fairshare.Group] // groups of the caller; nil until it has shown a valid token
	shareOfPool *fairshare.User                   // its share of the connections with a valid token; guarded by the pool's lock
}

// ReadTurns is the capacity of [Conn.Reading].
const ReadTurns = 8

// Reading returns a semaphore with one value for each request that the server is reading from the connection. Without it,
// a client that sends many large requests at once would exceed the limit for unfinished messages.
func (c *Conn) Reading() chan struct{} { return c.reading }

// LimitAnswers limits the bytes that are written to the connection before its caller has shown a valid token. It is
// needed because the gRPC library answers some invalid calls by itself, with long errors.
func (c *Conn) LimitAnswers(answers int64) {
	if c != nil {
		c.answersLeft.Store(answers)
		c.answersLimited.Store(true)
	}
}

// maxReadWithoutToken limits the bytes of one read if answers are limited and the caller has not shown a valid token.
const maxReadWithoutToken = 512

// Read implements [net.Conn]. Data that was read is processed even if the connection is then closed, so Read returns
// only little at a time until the caller has shown a valid token.
func (c *Conn) Read(b []byte) (int, error) {
	if c.authenticated.Load() {
		defer c.reads.Add(1)
		return c.Conn.Read(b)
	}
	if c.greetingRead.Load() >= greetingSize {
		c.WaitTurn()
	}
	if c.answersLimited.Load() && len(b) > maxReadWithoutToken {
		b = b[:maxReadWithoutToken]
	}
	n, err := c.Conn.Read(b)
	c.greetingRead.Add(int64(n))
	return n, err
}

// WatchReads returns a function that reports whether data has arrived since its previous call. For a nil connection, the
// function always returns true.
func (c *Conn) WatchReads() (hasRead func() bool) {
	seen := int64(-1)
	return func() bool {
		if c == nil {
			return true
		}
		before := seen
		seen = c.reads.Load()
		return seen != before
	}
}

// Write implements [net.Conn].
func (c *Conn) Write(b []byte) (int, error) {
	if c.answersLimited.Load() && !c.authenticated.Load() && c.answersLeft.Add(-int64(len(b))) < 0 {
		_ = c.Close()
		return 0, net.ErrClosed
	}
	return c.Conn.Write(b)
}

// Close implements [net.Conn].
func (c *Conn) Close() error {
	c.isClosed.Store(true)
	c.pool.mu.Lock()
	c.pool.remove(c)
	c.pool.unlock()
	return c.Conn.Close()
}

// Closed reports whether the node has closed the connection. It returns false for a nil Conn, which belongs to no pool.
func (c *Conn) Closed() bool { return c != nil && c.isClosed.Load() }

// IsAuthenticated reports whether the caller has shown a valid token. It returns true for a nil Conn, which belongs to
// no pool.
func (c *Conn) IsAuthenticated() bool { return c == nil || c.authenticated.Load() }

// MarkAuthenticated records that the caller has shown a valid token, and which groups it belongs to. From now on,
// callers without a token can't displace the connection. Callers with a token can, if this caller's tenant has the most
// connections. The call does nothing for a nil Conn, which belongs to no pool.
func (c *Conn) MarkAuthenticated(groups ...fairshare.Group) {
	if c.IsAuthenticated() || c.authenticated.Swap(true) {
		return
	}
	p := c.pool
	p.turns.endWait(c)
	c.groups.Store(&groups)
	place := p.authenticated.Join(func(int) { go c.evict() }, groups...)
	p.mu.Lock()
	p.removeUnauthenticated(c)
	c.shareOfPool = place
	gone := c.removed
	p.unlock()
	if gone {
		place.Leave()
		return
	}
	place.Take(1)
}

// evict closes the connection to make room for another caller with a token.
func (c *Conn) evict() {
	p := c.pool
	p.mu.Lock()
	p.counts.Refused++
	p.remove(c)
	p.toClose = append(p.toClose, c)
	p.unlock()
	p.cfg.Logger.Warn("connection limit reached, closed a connection of the tenant with the most; raise max-connections or the limit of open files",
		"from", c.RemoteAddr(), "limit", p.cfg.Connections)
}

// Groups returns the groups of the caller, or nil if it has not shown a valid token.
func (c *Conn) Groups() []fairshare.Group {
	if groups := c.groups.Load(); groups != nil {
		return *groups
	}
	return nil
}

// CountRefusal records a call without a valid token. After maxRefused such calls it closes the connection, unless the
// caller has shown a valid token at some time.
func (c *Conn) CountRefusal() {
	if c == nil || c.authenticated.Load() {
		return
	}
	if c.refusals.Add(1) == maxRefused {
		_ = c.Close()
	}
}

type connKey struct{}

// WithConn returns a context with the connection, for [http.Server.ConnContext]. For a TLS connection, it stores the
// underlying one.
func WithConn(ctx context.Context, conn net.Conn) context.Context {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	return context.WithValue(ctx, connKey{}, conn)
}

// FromContext returns the connection in the context, or nil if it belongs to no pool.
func FromContext(ctx context.Context) *Conn {
	c, _ := ctx.Value(connKey{}).(*Conn)
	return c
}

// progressInterval is the shortest time between two pings about slow messages.
const progressInterval = 500 * time.Millisecond

// ReportProgress sends [grpcframe.ProgressPing] to the client of a gRPC call. It doesn't block.
func ReportProgress(ctx context.Context) {
	if info := authInfoOfCall(ctx); info != nil && info.frames != nil {
		info.frames.reportProgress()
	}
}

// reportProgress sends the ping in the background. It drops the ping if the server is in the middle of a frame or of
// headers, because the client is then receiving other data.
func (c *countingConn) reportProgress() {
	if c.owner == nil || !c.owner.IsAuthenticated() || c.isReporting.Swap(true) {
		return
	}
	go func() {
		defer c.isReporting.Store(false)
		c.writing.Lock()
		defer c.writing.Unlock()
		if c.out.AllowsAnyFrame() {
			_, _ = c.Conn.Write([]byte(grpcframe.ProgressPing)) // gRPC notices a broken connection itself
		}
	}()
}
