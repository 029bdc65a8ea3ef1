package netlimit

import (
	"encoding/binary"
	"net"
	"sync"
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

	mu          sync.Mutex
	prefaceLeft int // bytes of the connection preface that are still missing
	in, out     frameReader
	open        map[uint32]message // latest message by stream, until either side has ended the stream
}

func newCountingConn(conn net.Conn, of *Conn) *countingConn {
	return &countingConn{Conn: conn, owner: of, prefaceLeft: prefaceSize, open: map[uint32]message{}}
}

// Read implements [net.Conn].
func (c *countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.count(c.countReceived(b[:n]))
	return n, err
}

// Write implements [net.Conn].
func (c *countingConn) Write(b []byte) (int, error) {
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
		content, b, ended = c.in.next(b)
		id := c.in.stream()
		switch m, known := c.open[id]; {
		case ended && c.in.endsStream():
			more -= m.kept
			delete(c.open, id)
		case ended && c.in.kind() == headersFrame && !known:
			c.open[id] = message{}
		case known && c.in.kind() == dataFrame:
			before := m.kept
			m.endUnknown = m.endUnknown || c.in.hasFlag(paddedFlag)
			if m.add(content); ended {
				m.kept += frameOverhead(c.in.size)
			}
			more += m.kept - before
			c.open[id] = m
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
		if _, b, ended = c.out.next(b); ended && c.out.endsStream() {
			more -= c.open[c.out.stream()].kept
			delete(c.open, c.out.stream())
		}
	}
	return more
}

// messageHeaderSize is the length of the header before each gRPC message. It contains a flag for compression and the
// length of the message.
const messageHeaderSize = 5

// message is the latest message of a stream. The server keeps its data in memory. It keeps even a complete message
// until the next one starts or the stream ends.
type message struct {
	head       [messageHeaderSize]byte
	headRead   int   // bytes of the header that have arrived
	left       int64 // bytes of the message that are still missing
	kept       int64 // bytes that the server keeps in memory
	endUnknown bool  // set after a padded frame, because the end of the message is then unknown; gRPC clients send no such frames
}

func (m *message) isComplete() bool {
	return m.headRead == messageHeaderSize && m.left == 0 && !m.endUnknown
}

// add counts data of the stream. The data can contain the end of this message, and further messages.
func (m *message) add(b []byte) {
	for len(b) > 0 {
		if m.isComplete() {
			*m = message{}
		}
		n := len(b)
		switch {
		case m.endUnknown:
		case m.headRead < messageHeaderSize:
			n = copy(m.head[m.headRead:], b)
			if m.headRead += n; m.headRead == messageHeaderSize {
				m.left = int64(binary.BigEndian.Uint32(m.head[1:]))
			}
		default:
			n = int(min(m.left, int64(n)))
			m.left -= int64(n)
		}
		m.kept += int64(n)
		b = b[n:]
	}
}
