package tunnel

// The two directions of a splice end independently. A server can refuse an upload and close its connection, and its answer must
// still arrive; a caller can send a last message and close, and the message must still arrive. So a failed write ends only its own
// direction. Answers have no time limit, because a caller may pause a download. The opener decides instead: once it has closed the
// stream, the splice ends.

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"time"
)

// closeTimeout is the time in which a connection must accept the remaining bytes of a stream that the opener has closed.
const closeTimeout = 5 * time.Second

// splice copies in both directions until both have ended, and closes conn. ctx ends when the opener resets the stream or the session
// ends, and cancel ends ctx.
func splice(ctx context.Context, cancel context.CancelCauseFunc, stream *Stream, conn net.Conn) {
	requestsEnded := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), errClosedByPeer) {
			select {
			case <-requestsEnded:
				_ = conn.Close()
				return
			case <-time.After(closeTimeout):
			}
		}
		abort(conn)
		stream.Abort()
	})
	go func() {
		defer close(requestsEnded)
		switch _, readErr, writeErr := copyAll(conn, stream); {
		case readErr != nil:
			cancel(readErr)
		case writeErr == nil:
			closeWrite(conn)
		}
	}()

	var socketErr *os.SyscallError
	switch _, readErr, writeErr := copyAll(stream, conn); {
	case writeErr != nil:
		// The opener reads no more. A server that blocks in a write wouldn't read the opener's last bytes.
		_, _, _ = copyAll(io.Discard, conn)
	case readErr == nil || errors.As(readErr, &socketErr) && !isStream(conn):
		// A server that closes with unread bytes resets its connection, although its answer is complete.
		_ = stream.CloseWrite()
	case !errors.Is(context.Cause(ctx), errClosedByPeer):
		cancel(readErr)
	}
	<-requestsEnded
	if !stop() && !errors.Is(context.Cause(ctx), errClosedByPeer) {
		// The function above may not have run yet, and a Close before it would report an orderly end.
		abort(conn)
		stream.Abort()
	}
	_ = conn.Close()
}

// aborter is a [Stream], or a struct that embeds one.
type aborter interface{ Abort() }

func isStream(conn net.Conn) bool {
	_, ok := conn.(aborter)
	return ok
}

// abort closes conn, and passes the failure on if conn is a stream of another tunnel.
func abort(conn net.Conn) {
	if stream, ok := conn.(aborter); ok {
		stream.Abort()
	}
	_ = conn.Close()
}

// closeWrite ends the sending direction of conn, or both directions if conn can't end only one.
func closeWrite(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	} else {
		_ = conn.Close()
	}
}
