package netlimit

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/internal/net/grpcframe"
)

const (
	// unfinishedDivisor is a divisor: incomplete messages may use 1/unfinishedDivisor of the memory.
	unfinishedDivisor = 8
	// minUnfinished is the minimum limit for incomplete messages, in bytes. It leaves room for some messages of the
	// maximum size over slow connections.
	minUnfinished = 64 << 20
	// defaultUnfinished is the limit if the size of the memory is unknown, in bytes.
	defaultUnfinished = 512 << 20
	// frameCost is the memory that the server needs for each frame in addition to its content, in bytes.
	frameCost = 128
)

func maxUnfinishedBytes(memory uint64) int64 {
	if memory == 0 {
		return defaultUnfinished
	}
	return max(minUnfinished, int64(memory/unfinishedDivisor))
}

// frameOverhead returns the memory that the server needs for a frame in addition to its content. gRPC uses buffers of
// fixed sizes.
func frameOverhead(content int) int64 {
	if content > 1<<10 {
		for _, size := range []int{4 << 10, 16 << 10, 32 << 10} {
			if content <= size {
				return int64(frameCost + size - content)
			}
		}
	}
	return frameCost
}

// countingConn counts the bytes of incomplete messages that the server keeps for a connection. It wraps the connection
// above TLS, because it has to read the HTTP/2 frames.
type countingConn struct {
	net.Conn
	owner *Conn

	writing     sync.Mutex // keeps pings out of the frames of gRPC; out changes only under both locks
	isReporting atomic.Bool

	mu          sync.Mutex
	prefaceLeft int // bytes of the connection preface that are still missing
	in, out     grpcframe.Reader
	open        map[uint32]grpcframe.Message // latest message by stream, until either side has ended the stream
	reportedAt  time.Time                    // of the latest ping about a slow message
}

func newCountingConn(conn net.Conn, of *Conn) *countingConn {
	return &countingConn{Conn: conn, owner: of, prefaceLeft: grpcframe.PrefaceSize, open: map[uint32]grpcframe.Message{}}
}

// Read implements [net.Conn].
func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.count(c.countReceived(b[:n]))
	return n, err
}

// Write implements [net.Conn].
func (c *countingConn) Write(b []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.count(c.countSent(b))
	return c.Conn.Write(b)
}

func (c *countingConn) count(more int64) {
	if more != 0 {
		c.owner.pool.addUse(&c.owner.pool.unfinished, c.owner, more)
	}
}

// countReceived processes data from the client. It returns by how many bytes the memory use of the server changes.
func (c *countingConn) countReceived(b []byte) (more int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	skip := min(c.prefaceLeft, len(b))
	c.prefaceLeft -= skip
	for b = b[skip:]; len(b) > 0; {
		var content []byte
		var ended bool
		content, b, ended = c.in.Next(b)
		id := c.in.Stream()
		switch m, known := c.open[id]; {
		case ended && c.in.EndsStream():
			more -= m.Kept
			delete(c.open, id)
		case ended && c.in.Kind() == grpcframe.Headers && !known:
			c.open[id] = grpcframe.Message{}
		case known && c.in.Kind() == grpcframe.Data:
			before := m.Kept
			m.EndUnknown = m.EndUnknown || c.in.HasFlag(grpcframe.Padded)
			if m.Add(content); ended {
				m.Kept += frameOverhead(c.in.Size)
			}
			more += m.Kept - before
			c.open[id] = m
			if m.IsSlow() && time.Since(c.reportedAt) >= progressInterval {
				c.reportedAt = time.Now()
				c.reportProgress()
			}
		}
	}
	return more
}

// countSent processes data from the server. It returns by how many bytes the memory use of the server changes: when the
// server ends a call, it drops the rest of the message.
func (c *countingConn) countSent(b []byte) (more int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(b) > 0 {
		var ended bool
		if _, b, ended = c.out.Next(b); ended && c.out.EndsStream() {
			more -= c.open[c.out.Stream()].Kept
			delete(c.open, c.out.Stream())
		}
	}
	return more
}
