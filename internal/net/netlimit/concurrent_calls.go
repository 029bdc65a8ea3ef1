package netlimit

import (
	"math"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
)

const (
	// callMemory is the memory that a call needs while it waits for its message, in bytes: its stack and its stream.
	callMemory = 16 << 10
	// callsDivisor is a divisor: calls may use 1/callsDivisor of the memory.
	callsDivisor = 4
	// defaultCalls is the limit for calls if the size of the memory is unknown.
	defaultCalls = 100_000
	// exemptCalls is the number of calls that a connection may always have. They need about as much memory as the
	// connection itself.
	exemptCalls = 8
	// searchInterval is the minimum time between two searches for the connections with the highest use. A search starts
	// earlier if the total has grown by limit/growth since the last one.
	searchInterval      = 50 * time.Millisecond
	searchGrowthDivisor = 16
	// closedMark is subtracted from the use of a closed connection, to mark it. It is larger than any real use. The use
	// can be slightly negative without this mark, because a release may be counted before the use that it belongs to.
	closedMark = 1 << 40
)

func maxCalls(memory uint64) int {
	if memory == 0 {
		return defaultCalls
	}
	return int(memory / callsDivisor / callMemory)
}

// resourceLimit limits the use of one resource by all connections together.
type resourceLimit struct {
	limit, exempt int64                     // limit for all connections, and use that a single one may always have
	useOf         func(*Conn) *atomic.Int64 // returns the use of a connection; it is very negative after the connection is closed
	logMessage    string                    // log message for closing a connection
	used          atomic.Int64

	// The pool's lock guards the following fields: the time of the last search, and the total use after that search.
	searchedAt   time.Time
	usedAtSearch int64
}

// addUse adds more, which may be negative, to the use of a connection. If the total exceeds the limit, it closes the
// connections with the highest use.
func (p *Pool) addUse(s *resourceLimit, c *Conn, more int64) {
	if s.useOf(c).Add(more) > -closedMark/2 && s.used.Add(more) > s.limit && more > 0 {
		p.closeHeaviestUsers(s, time.Now())
	}
}

// subtractConn subtracts the use of a closed connection from the total. Later changes of its use are ignored.
func (s *resourceLimit) subtractConn(c *Conn) {
	if had := s.useOf(c).Add(-closedMark) + closedMark; had > -closedMark/2 {
		s.used.Add(-had)
	}
}

// isSearchDue reports whether to search again for the connections with the highest use; see searchInterval.
func (s *resourceLimit) isSearchDue(now time.Time) bool {
	return now.Sub(s.searchedAt) >= searchInterval || s.used.Load()-s.usedAtSearch >= s.limit/searchGrowthDivisor
}

// closeHeaviestUsers closes connections until the others stay within the limit. It selects the tenant that uses the
// most, and of that tenant the connections that use the most.
func (p *Pool) closeHeaviestUsers(s *resourceLimit, now time.Time) {
	p.mu.Lock()
	defer p.unlock()
	if !s.isSearchDue(now) {
		return
	}
	all := fairshare.New(math.MaxInt)
	for c := range p.open {
		if n := s.useOf(c).Load(); n > s.exempt {
			all.Join(func(has int) {
				s.subtractConn(c)
				p.remove(c)
				p.toClose = append(p.toClose, c)
				p.cfg.Logger.Warn(s.logMessage, "from", c.RemoteAddr(), "has", has, "limit", s.limit)
			}, c.Groups()...).Take(int(n))
		}
	}
	if over := int(s.used.Load() - s.limit); over > 0 {
		all.SetLimit(max(0, all.Used()-over))
	}
	s.searchedAt, s.usedAtSearch = now, s.used.Load()
}

// Begin counts a call until End. It reports whether the connection is still open; if not, the call needs no answer. A
// single connection may have 10,000 calls, and a caller with a token may have many connections. If there are too many
// calls in total, Begin closes the connections with the most. It does nothing for a nil Conn, which belongs to no pool,
// and returns true.
func (c *Conn) Begin() (open bool) {
	if c == nil {
		return true
	}
	c.pool.addUse(&c.pool.calls, c, 1)
	return !c.Closed()
}

// End must be called once for each call of Begin, when the call is over.
func (c *Conn) End() {
	if c != nil {
		c.pool.addUse(&c.pool.calls, c, -1)
	}
}
