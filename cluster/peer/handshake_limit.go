package peer

import "time"

// handshakeLimiter allows one inbound handshake at a time to use the processor. A handshake needs a third of a
// millisecond, and strangers can start thousands per second, which would delay Raft. After each use, the limiter stays
// locked for as long as it was used. So handshakes need at most half of a processor.
type handshakeLimiter chan struct{}

// acquire blocks until no other inbound handshake is being processed. The caller must call unlock when it is done.
func (l handshakeLimiter) acquire() (unlock func()) {
	l <- struct{}{}
	began := time.Now()
	return func() { time.AfterFunc(time.Since(began), func() { <-l }) }
}

// inboundHandshake is a handshake that another node began. It keeps the limiter locked, except while it waits for data.
type inboundHandshake struct {
	limiter  handshakeLimiter
	unlock   func()
	deadline time.Time // when the handshake must have ended
}

func (h *inboundHandshake) release() {
	if h.unlock != nil {
		h.unlock()
		h.unlock = nil
	}
}

// read releases the limiter while it waits for data. If it returns no error, the handshake has acquired the limiter
// again.
func (h *inboundHandshake) read(c *bufferedConn, b []byte) (int, error) {
	h.release()
	n, err := c.Conn.Read(b)
	if err != nil {
		return n, err
	}
	h.unlock = h.limiter.acquire()
	// SetDeadline fails if the connection was closed in the meantime, because there were too many handshakes.
	return n, c.SetDeadline(h.deadline)
}
