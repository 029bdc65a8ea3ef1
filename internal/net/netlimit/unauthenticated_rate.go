package netlimit

import (
	"sync"
	"time"
)

const (
	// A caller without a token needs a turn for each request, and for each read after the first bytes. turnInterval is
	// the minimum time between two turns, counted over all of these callers.
	turnInterval = time.Millisecond
	// turnCostFactor limits the processor time for callers without a token. The time between two turns is turnCostFactor times
	// the average duration of a request. So these requests need a third of one processor at most.
	turnCostFactor = 3
	// maxCountedWork is the longest time that counts for the average duration of a request. A request that takes longer
	// mostly waits, for another node or its caller's network. Requests that need much processor time have a budget of
	// their own.
	maxCountedWork = 20 * time.Millisecond
	// averagedRequests determines how fast the average changes: it mostly depends on this number of recent requests.
	averagedRequests = 16
	// savedTurnTime is how long a turn that no request needed can still be used. After a quiet period, several requests
	// are therefore served at once.
	savedTurnTime = 50 * time.Millisecond
	// maxTurnWait limits the wait for a turn, so that health checks are answered in time even during a flood.
	maxTurnWait = 500 * time.Millisecond
	// greetingSize is the number of bytes that are read from a connection without waiting. They contain the token,
	// after up to 3 kB for a TLS handshake with a client certificate.
	greetingSize = 8 << 10
)

// WaitTurn delays a request of a caller that has not shown a valid token, so that these callers together use only a
// part of the processors. Otherwise hundreds of connections that always have another request ready would delay Raft
// heartbeats. It does nothing for a nil Conn, which belongs to no pool.
func (c *Conn) WaitTurn() {
	if c == nil || c.authenticated.Load() {
		return
	}
	wait, shown := c.pool.turns.reserveTurn(c, time.Now())
	if wait <= 0 {
		return
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-shown:
	}
}

// RecordWork records how long the node took to answer a request of a caller without a valid token. It ignores requests
// that took longer than maxCountedWork, and does nothing for a nil Conn.
func (c *Conn) RecordWork(took time.Duration) {
	if c == nil || took > maxCountedWork || c.authenticated.Load() {
		return
	}
	t := &c.pool.turns
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cost += (took - t.cost) / averagedRequests
}

// turnQueue assigns a start time to each request of a caller that has not shown a valid token.
type turnQueue struct {
	mu   sync.Mutex
	last time.Time     // the latest turn that was assigned; it may be in the future
	cost time.Duration // average time that the node needs for a request
}

// reserveTurn reserves the next turn for a connection, and returns how long the connection has to wait. The channel shown
// is closed if the caller shows a valid token earlier, which ends the wait.
func (t *turnQueue) reserveTurn(c *Conn, now time.Time) (wait time.Duration, shown <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.authenticated.Load() {
		return 0, nil
	}
	if earliest := now.Add(-savedTurnTime); t.last.Before(earliest) {
		t.last = earliest
	}
	if t.last.Sub(now) < maxTurnWait {
		t.last = t.last.Add(max(turnInterval, turnCostFactor*t.cost))
	}
	if c.tokenShown == nil {
		c.tokenShown = make(chan struct{})
	}
	return t.last.Sub(now), c.tokenShown
}

// endWait ends the wait of a connection whose caller has shown a valid token.
func (t *turnQueue) endWait(c *Conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.tokenShown != nil {
		close(c.tokenShown)
	}
}
