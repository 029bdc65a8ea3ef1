package transporttest

import (
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/test/bufconn"
)

// HTTPListener is a listener in memory for an HTTP server.
//
// A plain [bufconn.Listener] is unsuitable, because the timer of a read deadline can fire after the deadline has been removed. After
// each request, net/http sets a deadline in the past and removes it. net/http would treat the late timeout as a closed
// connection, and cancel the next request. Write deadlines need no such care, because net/http sets none in the past.
type HTTPListener struct{ *bufconn.Listener }

// ListenForHTTP returns a listener whose connections buffer bufferBytes in each direction.
func ListenForHTTP(bufferBytes int) HTTPListener { return HTTPListener{bufconn.Listen(bufferBytes)} }

// Accept implements [net.Listener].
func (l HTTPListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &exactDeadlineConn{Conn: conn}, nil
}

// exactDeadlineConn lets a read time out only if its current deadline has passed.
type exactDeadlineConn struct {
	net.Conn
	mu           sync.Mutex
	readDeadline time.Time
}

// Read implements [net.Conn].
func (c *exactDeadlineConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if failure, ok := errors.AsType[net.Error](err); !ok || !failure.Timeout() || !c.clearFalseTimeout() {
			return n, err
		}
	}
}

// clearFalseTimeout sets the current deadline again, which clears the timeout. It returns false if the deadline has really passed.
func (c *exactDeadlineConn) clearFalseTimeout() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.readDeadline.IsZero() && !time.Now().Before(c.readDeadline) {
		return false
	}
	return c.Conn.SetReadDeadline(c.readDeadline) == nil
}

// SetReadDeadline implements [net.Conn].
func (c *exactDeadlineConn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readDeadline = t
	return c.Conn.SetReadDeadline(t)
}

// SetDeadline implements [net.Conn].
func (c *exactDeadlineConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}
