package tunnel

// yamux reports the reset of a stream only to a caller that reads or writes this stream. An acceptor does neither while its handler
// waits for a process, or while it writes to a server that has stopped reading. It would keep such a connection without end. So the
// session follows the headers of the frames that yamux reads. They also show the size of the buffer that a stream needs, and carry the
// confirmations of backlog.go. The yamux specification fixes their format.

import (
	"encoding/binary"
	"errors"
	"net"
	"sync"
)

// A header has a version (1 byte), a type (1), flags (2), a stream's ID (4) and a length (4). In a frame without data that resets a
// stream, the length is an error code.
const (
	headerBytes      = 12
	typeData         = 0
	typeWindowUpdate = 1
	flagReset        = 8
)

// The error codes of a reset.
const (
	codeAborted = 0
	// codeClosed follows the orderly end of the sender's bytes. The sender reads no more.
	codeClosed = 1
)

var (
	errAborted      = errors.New("the other end has aborted the stream")
	errClosedByPeer = errors.New("the other end has closed the stream")
)

// watchedConn reports received frames to its session. Only one goroutine reads it.
type watchedConn struct {
	net.Conn
	session *Session
	writeMu sync.Mutex

	header    [headerBytes]byte
	headerLen int   // the bytes of header that have arrived
	dataLeft  int64 // the bytes before the next header
}

// Write sends whole frames. yamux writes one frame in each call, so a confirmation can go between any two calls.
func (c *watchedConn) Write(frame []byte) (int, error) {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	return c.Conn.Write(frame)
}

func (c *watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.session.hasReceived.Store(true)
	for rest := p[:n]; len(rest) > 0; {
		skipped := min(c.dataLeft, int64(len(rest)))
		c.dataLeft -= skipped
		copied := copy(c.header[c.headerLen:], rest[skipped:])
		rest = rest[int(skipped)+copied:]
		if c.headerLen += copied; c.headerLen == headerBytes {
			c.headerLen = 0
			c.handleHeader()
		}
	}
	return n, err
}

func (c *watchedConn) handleHeader() {
	flags, id, length := binary.BigEndian.Uint16(c.header[2:]), binary.BigEndian.Uint32(c.header[4:]), binary.BigEndian.Uint32(c.header[8:])
	s, kind := c.session, c.header[1]
	isConfirmation := kind == typeWindowUpdate && id%2 == 0
	if kind == typeData {
		c.dataLeft = int64(length)
	} else if isConfirmation {
		s.hasConfirmations.Store(true)
		id--
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch stream := s.streams[id]; {
	case stream == nil:
	case kind == typeData:
		stream.unread.Add(int64(length))
	case isConfirmation && stream.backlog != nil:
		s.resizeBacklog(stream.backlog, int(max(0, int64(stream.backlog.bytes)-int64(length))))
	case flags&flagReset == 0:
	case stream.backlog != nil:
		s.endBacklog(stream.backlog)
	case length == codeClosed:
		stream.cancel(errClosedByPeer)
	default:
		stream.cancel(errAborted)
	}
}
