// Package netlimit limits the resources that callers can take from a node over the network. It limits how many
// connections all ports have together, so that file descriptors remain for other nodes and for the disk. It also limits
// how many of these connections have not shown a valid token.
//
// Callers without a token never displace connections that have shown a token. When too many connections have shown a
// token, the pool closes connections of the tenant that has the most. When too many have not, a new connection
// displaces the oldest one from the address that has the most. New connections from that address wait first, until the
// earlier ones have had a moment to show their tokens. So callers who share an address with a flood still get in, and
// callers from other addresses do not wait.
package netlimit

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/host/gcpace"
	"github.com/limpet-dev/limpet/internal/net/fairshare"
)

const (
	// DefaultUnauthenticated is the default limit for connections without a valid token. An idle gRPC connection needs
	// about 50 kB of memory.
	DefaultUnauthenticated = 512
	// tokenGracePeriod is the time that a new connection has to show its token before others may displace it. It may be
	// displaced earlier if more connections come from its address than from the address of the newer connection.
	tokenGracePeriod = 500 * time.Millisecond
	// maxWait limits how long a new connection waits while there are too many connections without a token. After that,
	// the pool closes the connection, and the caller can try again.
	maxWait = 2 * time.Second
	// waitingPerConnection limits the waiting connections: there can be this many for each connection that may be open
	// without a token.
	waitingPerConnection = 2
	// maxRefused limits the rejected calls on a connection that has never shown a valid token. The server keeps the
	// headers of each call until the client has read the answer.
	maxRefused = 100

	// unauthenticatedDivisor is a divisor: up to Connections/unauthenticatedDivisor connections may be without a token.
	unauthenticatedDivisor = 4
	// reservedDivisor is a divisor: Connections/reservedDivisor connections are reserved for callers that have not shown
	// a valid token yet.
	reservedDivisor = 16
)

// Config configures a [Pool].
type Config struct {
	// Connections limits the connections of all ports together. If it is 0 or too large, the limit for open files
	// determines the number.
	Connections int
	// Unauthenticated limits the connections without a valid token. If it is 0, the limit is [DefaultUnauthenticated]
	// or a quarter of Connections, whichever is less.
	Unauthenticated int
	// Calls limits the calls that run at the same time on all connections. If it is 0, they may use a quarter of the
	// memory.
	Calls int
	// Unfinished limits the bytes of incomplete gRPC messages that the node keeps. If it is 0, the limit is an eighth
	// of the memory, but at least 64 MiB.
	Unfinished int64
	Logger     hclog.Logger
}

// Counts are the statistics of a [Pool].
type Counts struct {
	Open            int   // open connections
	Unauthenticated int   // open connections without a valid token, including waiting ones
	Limit           int   // limit for Open
	Displaced       int64 // connections without a token that were closed to make room for others
	Refused         int64 // connections that were closed because too many have shown a valid token
}

// Pool manages the connections of all ports of a node. It is safe for concurrent use.
type Pool struct {
	cfg        Config
	admitTimer *time.Timer // fires when a waiting connection may be accepted
	turns      turnQueue

	calls, unfinished resourceLimit
	authenticated     *fairshare.Pool // connections with a valid token

	mu              sync.Mutex
	counts          Counts
	unauthenticated ConnsByOrigin[origin, *Conn] // connections without a valid token that the servers have accepted
	waiting         []*Conn                      // connections that the servers have not accepted yet, oldest first
	open            map[*Conn]struct{}
	toClose         []*Conn // connections that unlock has to close
}

// origin groups connections without a valid token. Connections from the same site to the same port belong together. A
// site is the part of an address that a caller can't easily change; see [Site].
type origin struct {
	port string
	site netip.Prefix
}

// New returns a new pool.
func New(cfg Config) *Pool {
	if left := DivideDescriptors().Callers; cfg.Connections <= 0 || cfg.Connections > left {
		cfg.Connections = left
	}
	if cfg.Unauthenticated <= 0 {
		cfg.Unauthenticated = max(1, min(DefaultUnauthenticated, cfg.Connections/unauthenticatedDivisor))
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	if cfg.Calls <= 0 {
		cfg.Calls = maxCalls(gcpace.Memory())
	}
	if cfg.Unfinished <= 0 {
		cfg.Unfinished = maxUnfinishedBytes(gcpace.Memory())
	}
	p := &Pool{cfg: cfg, open: map[*Conn]struct{}{}, authenticated: fairshare.New(cfg.Connections - cfg.Connections/reservedDivisor)}
	p.calls = resourceLimit{
		limit: int64(cfg.Calls), exempt: exemptCalls, useOf: func(c *Conn) *atomic.Int64 { return &c.calls },
		logMessage: "too many concurrent calls for the memory, closed the connection with the most calls",
	}
	p.unfinished = resourceLimit{
		limit: cfg.Unfinished, useOf: func(c *Conn) *atomic.Int64 { return &c.unfinished },
		logMessage: "too many bytes in unfinished calls for the memory, closed the connection with the most bytes",
	}
	p.admitTimer = time.AfterFunc(tokenGracePeriod, p.admitWaiting)
	p.admitTimer.Stop()
	return p
}

// Counts returns the current statistics.
func (p *Pool) Counts() Counts {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.counts
	c.Unauthenticated = p.unauthenticated.Len() + len(p.waiting)
	c.Limit = p.cfg.Connections
	return c
}

// AuthenticatedUse returns the number of connections with a valid token, and the limit for them.
func (p *Pool) AuthenticatedUse() (used, limit int) {
	c := p.Counts()
	return c.Open - c.Unauthenticated, c.Limit - c.Limit/reservedDivisor
}

// admit adds a new connection, and closes others if there are too many. It reports whether the server can accept the
// connection at once.
func (p *Pool) admit(c *Conn) bool {
	p.mu.Lock()
	if p.counts.Open >= p.cfg.Connections && !p.makeRoom() {
		p.counts.Refused++
		p.mu.Unlock()
		_ = c.Conn.Close()
		p.cfg.Logger.Warn("connection limit reached, refused a connection; raise max-connections or the limit of open files",
			"from", c.RemoteAddr(), "limit", p.cfg.Connections)
		return false
	}
	defer p.unlock()
	p.counts.Open++
	p.open[c] = struct{}{}
	left := p.reservePlace(c)
	if left <= 0 {
		return true
	}
	if len(p.waiting) >= waitingPerConnection*p.cfg.Unauthenticated {
		p.closeLongestWaiting()
	}
	if len(p.waiting) == 0 {
		p.admitTimer.Reset(left)
	}
	p.waiting = append(p.waiting, c)
	return false
}

// makeRoom closes a connection without a valid token. It returns false if there is no such connection.
func (p *Pool) makeRoom() bool {
	if len(p.waiting) > 0 {
		p.closeLongestWaiting()
		return true
	}
	oldest, _ := p.unauthenticated.Oldest(p.unauthenticated.LargestOrigin())
	if oldest != nil {
		p.closeForNewcomer(oldest)
	}
	return oldest != nil
}

// reservePlace adds a new connection to the accepted ones that have not shown a token, and returns 0. If there are too
// many of them, and none can be closed yet, it returns how long the new connection has to wait at most.
func (p *Pool) reservePlace(c *Conn) (left time.Duration) {
	if p.unauthenticated.Len() >= p.cfg.Unauthenticated {
		most := p.unauthenticated.LargestOrigin()
		oldest, since := p.unauthenticated.Oldest(most)
		left = tokenGracePeriod - time.Since(since)
		if left > 0 && p.unauthenticated.CountFrom(c.origin)+1 >= p.unauthenticated.CountFrom(most) {
			return left
		}
		p.closeForNewcomer(oldest)
	}
	p.unauthenticated.Add(c.origin, c)
	return 0
}

// admitWaiting accepts waiting connections while there is room, the newest first. During a flood, there is never room
// for most connections. So the accepted ones have hardly waited. The pool closes the others after maxWait, and their
// callers can try again.
func (p *Pool) admitWaiting() {
	var admitted []*Conn
	p.mu.Lock()
	for len(p.waiting) > 0 && time.Since(p.waiting[0].acceptedAt) >= maxWait {
		p.closeLongestWaiting()
	}
	for last := len(p.waiting) - 1; last >= 0; last-- {
		c := p.waiting[last]
		if left := p.reservePlace(c); left > 0 {
			p.admitTimer.Reset(left)
			break
		}
		p.waiting[last] = nil
		p.waiting = p.waiting[:last]
		admitted = append(admitted, c)
	}
	p.unlock() // closes the displaced connections before the servers get the new ones
	for _, c := range admitted {
		go c.port.deliver(c)
	}
}

func (p *Pool) closeLongestWaiting() {
	p.closeForNewcomer(p.waiting[0])
	p.waiting[0] = nil
	p.waiting = p.waiting[1:]
}

// closeForNewcomer removes a connection to make room for another one. unlock closes it.
func (p *Pool) closeForNewcomer(c *Conn) {
	p.counts.Displaced++
	p.remove(c)
	p.toClose = append(p.toClose, c)
}

// remove removes a connection from the pool. The caller must make sure that the connection is closed.
func (p *Pool) remove(c *Conn) {
	if c.removed {
		return
	}
	c.removed = true
	c.isClosed.Store(true)
	p.counts.Open--
	delete(p.open, c)
	p.unfinished.subtractConn(c)
	p.removeUnauthenticated(c)
	if c.shareOfPool != nil {
		c.shareOfPool.Leave()
	}
}

// removeUnauthenticated removes a connection from the accepted ones that have not shown a token. A waiting connection
// can then be accepted.
func (p *Pool) removeUnauthenticated(c *Conn) {
	if p.unauthenticated.Remove(c.origin, c) && len(p.waiting) > 0 {
		p.admitTimer.Reset(0)
	}
}

// unlock releases the lock and then closes the removed connections, because closing may take a moment.
func (p *Pool) unlock() {
	out := p.toClose
	p.toClose = nil
	p.mu.Unlock()
	for _, c := range out {
		_ = c.Conn.Close()
	}
}

// CloseAll closes all connections that the pool has accepted.
func (p *Pool) CloseAll() {
	p.mu.Lock()
	defer p.unlock()
	for c := range p.open {
		p.remove(c)
		p.toClose = append(p.toClose, c)
	}
}

// A process keeps a quarter of its file descriptors for its disk, for authenticated nodes and for its own connections,
// but at least keptMin and at most keptMax. The node port and the gossip port get a sixteenth each, up to portShareMax,
// because many unauthenticated connections there are a sign of an attack. The ports for clients get the rest.
const (
	keptDivisor, keptMin, keptMax  = 4, 64, 1024
	portShareDivisor, portShareMax = 16, 256
)

// Descriptors is the number of connections that each port may have. The limits leave enough file descriptors for the
// process itself.
type Descriptors struct {
	Callers int // all ports for clients together
	Peers   int // unauthenticated connections to the port for nodes
	Gossip  int // TCP connections to the gossip port
}

// DivideDescriptors divides the limit for open files between the ports.
func DivideDescriptors() Descriptors { return divideDescriptors(maxOpenFiles()) }

func divideDescriptors(files int) Descriptors {
	port := max(1, min(files/portShareDivisor, portShareMax))
	kept := min(max(files/keptDivisor, keptMin), keptMax)
	return Descriptors{Callers: max(1, files-kept-2*port), Peers: port, Gossip: port}
}
