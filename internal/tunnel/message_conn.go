package tunnel

// yamux writes each frame separately, and a gRPC message costs much more than a small frame. So Write only appends to a batch, and a
// goroutine sends the batch as soon as the previous message is on its way. A lone write leaves at once, and writes join only under
// load, without a timer. Read calls Recv itself, because another goroutine would add a hand-off to each request.

import (
	"context"
	"net"
	"os"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// MaxMessageBytes is the size of the largest encoded TunnelData that [NewConn] sends.
	MaxMessageBytes = 512 << 10
	// batchBytes leaves room for the tag and the length of the field.
	batchBytes = MaxMessageBytes - 8
)

type batch struct {
	data [batchBytes]byte
	len  int
}

// batches lets an idle tunnel hold no batch.
var batches = sync.Pool{New: func() any { return new(batch) }} //nolint:gochecknoglobals // all tunnels share the batches

// MessageStream is either end of Member.OpenTunnel. Send must not use the message after it has returned, because the bytes are reused.
// Recv can reuse the bytes of the previous message.
type MessageStream interface {
	Send(*limpetv1.TunnelData) error
	Recv() (*limpetv1.TunnelData, error)
}

// NewConn returns a connection that carries bytes in the messages of s. The caller has already exchanged the first messages.
//
// The first Close calls onClose, which must cause pending calls of Send and Recv to return: a client cancels the stream's context, and
// a server returns from its handler. Close drops the bytes that aren't sent yet. The connection has no read deadline, and a write
// deadline applies only to later writes.
func NewConn(s MessageStream, onClose func()) net.Conn {
	c := &messageConn{stream: s, onClose: onClose, hasBatch: make(chan struct{}, 1), hasRoom: make(chan struct{}, 1)}
	c.sending, c.stopSending = context.WithCancelCause(context.Background())
	go c.sendBatches()
	return c
}

type messageConn struct {
	stream    MessageStream
	onClose   func()
	closeOnce sync.Once
	// sending ends with Close, or when Send fails.
	sending     context.Context //nolint:containedctx // it is the lifetime of the connection
	stopSending context.CancelCauseFunc

	unread []byte // the rest of the latest message; only one goroutine reads

	hasBatch, hasRoom chan struct{}
	mu                sync.Mutex
	pending           *batch // nil if no bytes wait
	writeDeadline     time.Time
}

func (c *messageConn) Read(p []byte) (int, error) {
	for len(c.unread) == 0 {
		c.unread = nil // an idle tunnel keeps no message
		message, err := c.stream.Recv()
		if err != nil {
			return 0, err
		}
		c.unread = message.GetData()
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// Write blocks while a full batch waits behind the message that is being sent. Only one goroutine may write.
func (c *messageConn) Write(p []byte) (written int, err error) {
	for c.sending.Err() == nil {
		c.mu.Lock()
		if c.pending == nil {
			c.pending = batches.Get().(*batch) //nolint:forcetypeassert // the pool has no other type
			c.pending.len = 0
			notify(c.hasBatch)
		}
		n := copy(c.pending.data[c.pending.len:], p[written:])
		c.pending.len += n
		deadline := c.writeDeadline
		c.mu.Unlock()
		if written += n; written == len(p) {
			return written, nil
		}
		var timeout <-chan time.Time
		if !deadline.IsZero() {
			timeout = time.After(time.Until(deadline))
		}
		select {
		case <-c.hasRoom:
		case <-c.sending.Done():
		case <-timeout:
			return written, os.ErrDeadlineExceeded
		}
	}
	return written, context.Cause(c.sending)
}

func (c *messageConn) sendBatches() {
	for {
		select {
		case <-c.hasBatch:
		case <-c.sending.Done():
			return
		}
		c.mu.Lock()
		next := c.pending
		c.pending = nil
		c.mu.Unlock()
		notify(c.hasRoom)
		if err := c.stream.Send(&limpetv1.TunnelData{Data: next.data[:next.len]}); err != nil {
			c.stopSending(err)
			return
		}
		batches.Put(next)
	}
}

func notify(signal chan<- struct{}) {
	select {
	case signal <- struct{}{}:
	default:
	}
}

func (c *messageConn) Close() error {
	c.closeOnce.Do(func() {
		c.stopSending(net.ErrClosed)
		if c.onClose != nil {
			c.onClose()
		}
	})
	return nil
}

func (c *messageConn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeDeadline = t
	return nil
}

func (*messageConn) SetReadDeadline(time.Time) error { return os.ErrNoDeadline }
func (*messageConn) SetDeadline(time.Time) error     { return os.ErrNoDeadline }
func (*messageConn) LocalAddr() net.Addr             { return address{} }
func (*messageConn) RemoteAddr() net.Addr            { return address{} }

// address stands for both ends of a message stream, which has no addresses.
type address struct{}

func (address) Network() string { return "tunnel" }
func (address) String() string  { return "tunnel" }
