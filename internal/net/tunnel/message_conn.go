package tunnel

// yamux writes each frame separately, and a gRPC message costs much more than a small frame. So Write only appends to a batch, and a
// goroutine sends the batch as soon as the previous message is on its way. A lone write leaves at once, and writes join only under
// load, without a timer. Read calls RecvMsg itself, because another goroutine would add a hand-off to each request.

import (
	"context"
	"net"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc/mem"
)

const (
	// MaxMessageBytes is the size of the largest encoded TunnelData that [NewConn] sends.
	MaxMessageBytes = 512 << 10
	// batchBytes leaves room for the tag and the length of the field.
	batchBytes = MaxMessageBytes - maxFieldHeaderBytes
)

// batchPool lets an idle tunnel hold no batch. It implements [mem.BufferPool], so that gRPC can return a batch that it has written.
type batchPool struct{ pool sync.Pool }

var batches batchPool //nolint:gochecknoglobals // all tunnels share the batches

// Get returns an empty batch with the capacity batchBytes.
func (p *batchPool) Get(int) *[]byte {
	if batch, ok := p.pool.Get().(*[]byte); ok {
		*batch = (*batch)[:0]
		return batch
	}
	return new(make([]byte, 0, batchBytes))
}

func (p *batchPool) Put(batch *[]byte) { p.pool.Put(batch) }

// MessageStream is either end of Member.OpenTunnel. It sends and receives a [Message].
type MessageStream interface {
	SendMsg(m any) error
	RecvMsg(m any) error
}

// NewConn returns a connection that carries bytes in the messages of s. The caller has already exchanged the first messages.
//
// The first Close calls onClose, which must cause pending calls of SendMsg and RecvMsg to return: a client cancels the stream's context, and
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
	// sending ends with Close, or when SendMsg fails.
	sending     context.Context //nolint:containedctx // it is the lifetime of the connection
	stopSending context.CancelCauseFunc

	unread *mem.Reader // the rest of the latest message; only one goroutine reads

	hasBatch, hasRoom chan struct{}
	mu                sync.Mutex
	pending           *[]byte // nil if no bytes wait
	writeDeadline     time.Time
}

func (c *messageConn) Read(p []byte) (int, error) {
	for c.unread == nil || c.unread.Remaining() == 0 {
		c.unread = nil // an idle tunnel keeps no message
		var m Message
		if err := c.stream.RecvMsg(&m); err != nil {
			return 0, err
		}
		if c.unread = m.received; c.unread == nil {
			c.unread = mem.BufferSlice{mem.SliceBuffer(m.Data)}.Reader()
		}
	}
	return c.unread.Read(p) // it frees each buffer that it has read
}

// Write blocks while a full batch waits behind the message that is being sent. Only one goroutine may write.
func (c *messageConn) Write(p []byte) (written int, err error) {
	for c.sending.Err() == nil {
		c.mu.Lock()
		if c.pending == nil {
			c.pending = batches.Get(batchBytes)
			notify(c.hasBatch)
		}
		n := min(len(p)-written, batchBytes-len(*c.pending))
		*c.pending = append(*c.pending, p[written:written+n]...)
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
		if err := c.send(next); err != nil {
			c.stopSending(err)
			return
		}
	}
}

// send sends a batch, which returns to its pool when gRPC no longer needs it.
func (c *messageConn) send(batch *[]byte) error {
	var m Message
	if m.Data = *batch; len(m.Data) < minUncopiedBytes {
		defer batches.Put(batch)
	} else {
		m.batch = mem.NewBuffer(batch, &batches)
		defer m.batch.Free()
	}
	return c.stream.SendMsg(&m)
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
