package tunnel

// yamux reports the reset of a stream only to a caller that reads or writes this stream. An acceptor does neither while its handler
// waits for a process, or while it writes to a server that has stopped reading. It would keep such a connection without end. So the
// session follows the headers of the frames that yamux reads. The yamux specification fixes their format.

import (
	"encoding/binary"
	"errors"
	"net"
)

// A header has a version (1 byte), a type (1), flags (2), a stream's ID (4) and a length (4). In a frame without data that resets a
// stream, the length is an error code.
const (
	headerBytes = 12
	typeData    = 0
	flagReset   = 8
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

// watchedConn reports received bytes and resets to its session. Only one goroutine reads it.
type watchedConn struct {
	net.Conn
	session *Session

	header    [headerBytes]byte
	headerLen int   // the bytes of header that have arrived
	dataLeft  int64 // the bytes before the next header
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
	switch {
	case c.header[1] == typeData:
		c.dataLeft = int64(length)
	case flags&flagReset == 0:
	case length == codeClosed:
		c.session.cancelServed(id, errClosedByPeer)
	default:
		c.session.cancelServed(id, errAborted)
	}
}
