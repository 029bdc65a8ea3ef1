package grpcserver

import (
	"context"
	"fmt"
	"net"
	"sync"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

// maxUnreadBytes limits the total size of the responses that clients have requested but not read, in bytes. A response can
// have several megabytes, and one connection can have 10,000 calls.
const maxUnreadBytes = 256 << 20

// unreadLimiter counts the unread bytes of each connection: responses that its client has not read, or requests that
// the node has not decoded. If there are more than limit bytes
// in total, it closes a connection: the tenant with the most unread bytes loses its connection with the most unread
// bytes. See [fairshare].
type unreadLimiter struct {
	limit        int
	pool         *fairshare.Pool
	log          hclog.Logger
	closeMessage string // logged for each closed connection

	mu     sync.Mutex
	byConn map[responseReceiver]*connUnreadBytes
}

// responseReceiver is the connection that receives a response.
type responseReceiver interface {
	Close() error
	Closed() bool
	RemoteAddr() net.Addr
	Groups() []fairshare.Group
}

// connUnreadBytes counts the unread bytes of one connection.
type connUnreadBytes struct {
	user  *fairshare.User
	bytes int
}

func newUnreadLimiter(limit int, log hclog.Logger, closeMessage string) *unreadLimiter {
	return &unreadLimiter{
		limit: limit, pool: fairshare.New(limit), log: log, closeMessage: closeMessage, byConn: map[responseReceiver]*connUnreadBytes{},
	}
}

// response contains a response message and the connection that receives it. gRPC must not compress responses, because
// the codec counts their uncompressed size.
type response struct {
	proto.Message
	conn responseReceiver
	// encoded is called when the message is encoded, before gRPC waits for the client. It can be nil.
	encoded func()
}

// disableCompression disables the compression of a call's responses, and returns the connection of the call, or nil if
// it is unknown.
func disableCompression(ctx context.Context) responseReceiver {
	if grpc.ServerTransportStreamFromContext(ctx) != nil { // for a call within the process, gRPC would only build an error
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // every client accepts this encoding
	}
	if conn := netlimit.ConnOfCall(ctx); conn != nil {
		return conn
	}
	return nil
}

// withReceiver adds the receiving connection to a message, so that the codec can count the unread bytes of this
// connection.
func withReceiver(conn responseReceiver, msg any) any {
	if m, ok := msg.(proto.Message); ok && conn != nil {
		return &response{Message: m, conn: conn}
	}
	return msg
}

// codec wraps gRPC's codec, and counts the bytes that each connection has not read yet.
type codec struct {
	encoding.CodecV2
	unread *unreadLimiter
}

// Unmarshal decodes a message. If the message of a client can't be decoded, Unmarshal stores the error in the
// decodedRequest and returns nil, because gRPC would send a returned error to the client without asking the
// interceptor.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	r, ok := v.(*decodedRequest)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	r.err = r.decode(c.CodecV2, data)
	return nil
}

// Marshal encodes a message. If the message contains invalid UTF-8, Marshal replaces it instead of returning an error,
// which would end the stream or fail the whole list. Older releases accepted such texts, and the Raft log may still
// contain them.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if r, ok := v.(*response); ok && r.encoded != nil {
		defer r.encoded()
	}
	out, err := c.encode(v)
	if err == nil {
		return out, nil
	}
	switch m := v.(type) {
	case *response:
		return c.encode(&response{Message: ReplaceInvalidUTF8(m.Message), conn: m.conn})
	case proto.Message:
		return c.encode(ReplaceInvalidUTF8(m))
	}
	return nil, err
}

func (c codec) encode(v any) (mem.BufferSlice, error) {
	a, ok := v.(*response)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	size, sized := proto.Size(a.Message), proto.MarshalOptions{UseCachedSize: true}
	if mem.IsBelowBufferPoolingThreshold(size) {
		b, err := sized.MarshalAppend(make([]byte, 0, size), a.Message)
		if err != nil {
			return nil, fmt.Errorf("encode response: %w", err)
		}
		return mem.BufferSlice{mem.SliceBuffer(b)}, nil
	}
	pool := mem.DefaultBufferPool()
	buf := pool.Get(size)
	if _, err := sized.MarshalAppend((*buf)[:0], a.Message); err != nil {
		pool.Put(buf)
		return nil, fmt.Errorf("encode response: %w", err)
	}
	return mem.BufferSlice{mem.NewBuffer(buf, &responsePool{pool, c.unread, c.unread.addBytes(a.conn, size), size, a.conn})}, nil
}

// responsePool is the buffer pool for a single response. gRPC returns the buffer when the client has read the response
// or the call has ended.
type responsePool struct {
	mem.BufferPool
	unread  *unreadLimiter
	counter *connUnreadBytes
	size    int
	conn    responseReceiver
}

// Put returns the buffer to gRPC's buffer pool, and stops counting its bytes.
func (h *responsePool) Put(buf *[]byte) {
	h.unread.removeBytes(h.conn, h.counter, h.size)
	h.BufferPool.Put(buf)
}

func (u *unreadLimiter) addBytes(conn responseReceiver, size int) *connUnreadBytes {
	u.mu.Lock()
	if u.pool.Used()+size > u.limit {
		u.forgetClosedConns()
	}
	d := u.byConn[conn]
	if d == nil {
		// conn.Close may block, so it is called in a new goroutine.
		d = &connUnreadBytes{user: u.pool.Join(func(int) { go u.closeConn(conn) }, conn.Groups()...)}
		u.byConn[conn] = d
	}
	d.bytes += size
	u.mu.Unlock()
	d.user.Take(size)
	return d
}

func (u *unreadLimiter) closeConn(conn responseReceiver) {
	u.log.Warn(u.closeMessage, "from", conn.RemoteAddr(), "limit", u.limit)
	_ = conn.Close()
}

// forgetClosedConns stops counting the unread answers of closed connections, because gRPC does not report what happens to
// them. The caller must hold mu.
func (u *unreadLimiter) forgetClosedConns() {
	for c, d := range u.byConn {
		if c.Closed() {
			d.user.Leave()
			delete(u.byConn, c)
		}
	}
}

func (u *unreadLimiter) removeBytes(conn responseReceiver, d *connUnreadBytes, size int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	d.user.Return(size)
	if d.bytes -= size; d.bytes == 0 {
		d.user.Leave()
		if u.byConn[conn] == d {
			delete(u.byConn, conn)
		}
	}
}
