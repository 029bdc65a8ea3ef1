package peer

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"
)

const (
	// maxStall is the longest time for which a write may make no progress. Raft would allow hours for a large snapshot.
	maxStall = 10 * time.Second
	// checksPerWrite is the number of times that a blocked write checks its progress before it fails.
	checksPerWrite = 4
)

// stallLimitedConn is a connection whose deadlines limit how long no data is transferred, and not the total duration. With
// a deadline in ten seconds, a message may have any length, as long as some of its bytes are written every ten seconds.
// While data is written, reads don't time out either, because the answer can't come before the request has arrived.
type stallLimitedConn struct {
	net.Conn

	openedAt          time.Time
	lastProgress      atomic.Int64 // when data was last transferred in either direction; like readDeadlineSetAt, in nanoseconds after openedAt
	readDeadlineSetAt atomic.Int64 // when the deadline for reads was set
	// How long reads and writes may make no progress, in nanoseconds; 0 means no limit.
	readStallLimit, writeStallLimit atomic.Int64
}

func newStallLimitedConn(conn net.Conn) *stallLimitedConn {
	return &stallLimitedConn{Conn: conn, openedAt: time.Now()}
}

func (c *stallLimitedConn) now() int64 { return int64(time.Since(c.openedAt)) }

// stallLimit returns the time until a deadline in nanoseconds, or 0 if there is none.
func stallLimit(deadline time.Time) int64 {
	if deadline.IsZero() {
		return 0
	}
	return int64(max(1, time.Until(deadline)))
}

// SetDeadline implements net.Conn.
func (c *stallLimitedConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (c *stallLimitedConn) SetReadDeadline(t time.Time) error {
	c.readDeadlineSetAt.Store(c.now())
	c.readStallLimit.Store(stallLimit(t))
	return c.Conn.SetReadDeadline(t) // also applies to a read that has already begun
}

// SetWriteDeadline implements net.Conn.
func (c *stallLimitedConn) SetWriteDeadline(t time.Time) error {
	c.writeStallLimit.Store(stallLimit(t))
	return c.Conn.SetWriteDeadline(t)
}

// Read implements net.Conn.
func (c *stallLimitedConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if n > 0 {
			c.lastProgress.Store(c.now())
		}
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		next := time.Time{}
		if p := c.readStallLimit.Load(); p != 0 {
			left := max(c.lastProgress.Load(), c.readDeadlineSetAt.Load()) + p - c.now()
			if left <= 0 {
				return 0, err
			}
			next = time.Now().Add(time.Duration(left))
		}
		if err := c.Conn.SetReadDeadline(next); err != nil {
			return 0, err
		}
	}
}

// Write implements net.Conn.
func (c *stallLimitedConn) Write(b []byte) (done int, err error) {
	for last := time.Now(); ; {
		p := min(time.Duration(c.writeStallLimit.Load()), maxStall)
		if p != 0 {
			if err := c.Conn.SetWriteDeadline(time.Now().Add(max(1, p/checksPerWrite))); err != nil {
				return done, err
			}
		}
		n, err := c.Conn.Write(b[done:])
		if done += n; n > 0 {
			last = time.Now()
			c.lastProgress.Store(c.now())
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(last) >= p {
			return done, err
		}
	}
}

// snapshotStallTimeout limits how long the transfer of a snapshot to this node may make no progress. Raft reads a
// snapshot in its main goroutine. During that time, it doesn't vote and can't be shut down. The sender repeats an
// interrupted transfer.
const snapshotStallTimeout = 5 * time.Second

// LimitStalls returns a reader for a snapshot from another node. When nothing arrives for too long, it closes the
// connection, because Raft's own reader has no deadline.
func (p *Port) LimitStalls(from io.Reader) io.Reader {
	return &snapshotReader{from, p.closeSilentRaftConns}
}

type snapshotReader struct {
	reader  io.Reader
	onStall func(since time.Time)
}

// Read implements io.Reader.
func (s *snapshotReader) Read(b []byte) (int, error) {
	began := time.Now()
	limit := time.AfterFunc(snapshotStallTimeout, func() { s.onStall(began) })
	defer limit.Stop()
	return s.reader.Read(b)
}
