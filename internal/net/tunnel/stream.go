package tunnel

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"
)

// Stream is one connection in a tunnel. One goroutine can read it while another one writes, and any goroutine can close it.
//
// After a read has timed out, the stream must be closed: yamux can lose a part of the window then.
type Stream struct {
	raw      *yamux.Stream
	session  *Session
	isClosed atomic.Bool
	// unread is the number of bytes that have arrived or are arriving, and that Read hasn't returned yet.
	unread atomic.Int64

	backlog *backlog // only at the opener
	// Only at the acceptor: cancel ends the context of the handler, and unconfirmed counts the bytes since the last confirmation.
	cancel           context.CancelCauseFunc
	unconfirmed      atomic.Int64
	lateConfirmation *time.Timer
}

var _ net.Conn = (*Stream)(nil)

// Read returns io.EOF after the last byte of an orderly end, and another error if the stream was aborted or the tunnel has ended.
// With an empty p, it waits until a byte can be read.
func (s *Stream) Read(p []byte) (int, error) {
	if s.isClosed.Load() {
		return 0, net.ErrClosed
	}
	n, err := s.raw.Read(p)
	if n > 0 {
		s.unread.Add(-int64(n))
		// An error beside bytes concerns only the window. The rest of a complete stream stays readable after the tunnel has ended.
		return n, nil
	}
	return 0, s.netError(err)
}

// IsIdle reports whether the stream is open, and has no unread bytes. It doesn't block. No other goroutine may use the stream
// meanwhile. A stream that isn't idle must be closed.
func (s *Stream) IsIdle() bool {
	_ = s.raw.SetReadDeadline(time.Unix(1, 0))
	_, err := s.Read(nil)
	_ = s.raw.SetReadDeadline(time.Time{})
	return errors.Is(err, os.ErrDeadlineExceeded) && !s.raw.Session().IsClosed()
}

// Write blocks while the other end has too many unread bytes. At the opener, a deadline doesn't end the wait for room in the backlog.
func (s *Stream) Write(p []byte) (written int, err error) {
	for err == nil && written < len(p) {
		n := len(p) - written
		if s.backlog != nil {
			n = s.session.awaitRoom(s.backlog, n)
		}
		if s.isClosed.Load() {
			return written, net.ErrClosed
		}
		n, err = s.raw.Write(p[written : written+n])
		written += n
	}
	return written, s.netError(err)
}

// netError converts an error of yamux to the error that users of a net.Conn expect.
func (s *Stream) netError(err error) error {
	switch {
	case err == nil:
		return nil
	case s.isClosed.Load():
		return net.ErrClosed
	case errors.Is(err, yamux.ErrTimeout):
		return os.ErrDeadlineExceeded
	}
	return err
}

// CloseWrite ends only the sending direction. The other end reads the written bytes and then io.EOF, and can still answer.
func (s *Stream) CloseWrite() error { return s.netError(s.raw.CloseWrite()) }

// Close ends both directions without blocking. The other end reads the written bytes and then io.EOF, and its writes fail.
func (s *Stream) Close() error {
	s.end(func() {
		// yamux keeps the unread bytes of a stream whose end precedes its reset. Without the reset, the other end would write on
		// until its window is full, and then wait forever.
		_ = s.raw.CloseWrite()
		_ = s.raw.ResetWithError(codeClosed)
	})
	return nil
}

// Abort ends both directions without blocking. The other end loses its unread bytes, and gets an error. After Close, it does nothing.
func (s *Stream) Abort() {
	s.end(func() { _ = s.raw.ResetWithError(codeAborted) })
}

// end interrupts pending reads and writes, and calls tellPeer in a goroutine, because yamux blocks while the tunnel is congested.
func (s *Stream) end(tellPeer func()) {
	if s.isClosed.CompareAndSwap(false, true) {
		_ = s.raw.SetDeadline(time.Unix(1, 0))
		s.session.removeStream(s)
		go tellPeer()
	}
}

// LocalAddr returns the local address of the tunnel's connection.
func (s *Stream) LocalAddr() net.Addr { return s.raw.LocalAddr() }

// RemoteAddr returns the remote address of the tunnel's connection.
func (s *Stream) RemoteAddr() net.Addr { return s.raw.RemoteAddr() }

// SetDeadline implements net.Conn.
func (s *Stream) SetDeadline(t time.Time) error { return s.raw.SetDeadline(t) }

// SetReadDeadline implements net.Conn.
func (s *Stream) SetReadDeadline(t time.Time) error { return s.raw.SetReadDeadline(t) }

// SetWriteDeadline implements net.Conn.
func (s *Stream) SetWriteDeadline(t time.Time) error { return s.raw.SetWriteDeadline(t) }
