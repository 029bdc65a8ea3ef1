package bench

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"net"
	"net/url"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// unaryClient makes unary gRPC calls over one HTTP/2 connection. It sends the same data as the standard gRPC client,
// but needs less processor time, because it has no interceptors, retries, load balancing, statistics or stream objects.
// This matters because the client and the server share the machine. Streams use the standard client.
type unaryClient struct {
	addr    string
	tls     *tls.Config // nil for plain text
	streams *grpc.ClientConn
	headers []hpack.HeaderField // headers of all calls
	dial    func(ctx context.Context, network, addr string) (net.Conn, error)

	mu   sync.Mutex
	conn *http2Conn // nil if there is no connection
}

// newUnaryClient returns a client that connects when it makes its first call.
func newUnaryClient(addr, token string, config *tls.Config, streams *grpc.ClientConn) *unaryClient {
	const dialTimeout = 5 * time.Second
	c := &unaryClient{addr: addr, tls: config, streams: streams, dial: (&net.Dialer{Timeout: dialTimeout}).DialContext, headers: []hpack.HeaderField{
		{Name: "content-type", Value: "application/grpc"}, {Name: "te", Value: "trailers"}, {Name: "user-agent", Value: "grpc-go/" + grpc.Version},
	}}
	if token != "" {
		c.headers = append(c.headers, hpack.HeaderField{Name: "authorization", Value: "bearer " + token})
	}
	return c
}

// Close closes the connection.
func (c *unaryClient) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.conn.close(status.Error(codes.Canceled, "the connection was closed"))
	}
	return nil
}

// NewStream implements [grpc.ClientConnInterface].
func (c *unaryClient) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.streams.NewStream(ctx, desc, method, opts...)
}

// Invoke implements [grpc.ClientConnInterface].
func (c *unaryClient) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	in, ok := args.(proto.Message)
	out, ok2 := reply.(proto.Message)
	if !ok || !ok2 {
		return status.Errorf(codes.Internal, "%T and %T must be protobuf messages", args, reply)
	}
	l, err := c.openConn(ctx)
	if err != nil {
		return err
	}
	call := l.newCall()
	defer l.recycleCall(call)
	call.request = append(call.request[:0], 0, 0, 0, 0, 0) // flag for no compression, and space for the length
	if call.request, err = (proto.MarshalOptions{}).MarshalAppend(call.request, in); err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	binary.BigEndian.PutUint32(call.request[1:messageHeaderSize], uint32(len(call.request)-messageHeaderSize))
	if err := l.send(ctx, call, method); err != nil {
		return err
	}
	select {
	case err = <-call.done:
	case <-ctx.Done():
		if l.cancel(call) {
			return status.FromContextError(ctx.Err()).Err()
		}
		err = <-call.done
	}
	if err != nil {
		return deadlineError(ctx, err)
	}
	return call.decode(out)
}

// deadlineError replaces the code Canceled by DeadlineExceeded if the server cancelled the call at its deadline.
func deadlineError(ctx context.Context, err error) error {
	const near = 10 * time.Millisecond
	if end, ok := ctx.Deadline(); ok && status.Code(err) == codes.Canceled && time.Until(end) < near {
		return status.Error(codes.DeadlineExceeded, context.DeadlineExceeded.Error())
	}
	return err
}

// messageHeaderSize is the size of the header before each gRPC message, which contains a flag for compression and the
// length.
const messageHeaderSize = 5

// openConn returns the open connection, or opens a new one.
func (c *unaryClient) openConn(ctx context.Context) (*http2Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil && c.conn.canStartCall() {
		return c.conn, nil
	}
	conn, err := c.dial(ctx, "tcp", c.addr)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "connect to %s: %v", c.addr, err)
	}
	if conn, err = c.startTLS(ctx, conn); err != nil {
		return nil, status.Errorf(codes.Unavailable, "connect to %s: %v", c.addr, err)
	}
	c.conn = newHTTP2Conn(conn, c.addr, c.headers)
	return c.conn, nil
}

// startTLS starts TLS on a connection if the client has a TLS configuration.
func (c *unaryClient) startTLS(ctx context.Context, raw net.Conn) (net.Conn, error) {
	if c.tls == nil {
		return raw, nil
	}
	config := c.tls.Clone()
	config.NextProtos = []string{"h2"}
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(c.addr)
	}
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, nil
}

// call is a unary call in progress.
type call struct {
	id         uint32
	request    []byte // gRPC message with its header
	answer     []byte
	sendWindow int64
	status     codes.Code
	statusText string
	done       chan error
}

func (c *call) decode(out proto.Message) error {
	if len(c.answer) < messageHeaderSize || c.answer[0] != 0 || int(binary.BigEndian.Uint32(c.answer[1:messageHeaderSize])) != len(c.answer)-messageHeaderSize {
		return status.Errorf(codes.Internal, "an answer of %d bytes is not a single uncompressed message", len(c.answer))
	}
	if err := proto.Unmarshal(c.answer[messageHeaderSize:], out); err != nil {
		return status.Error(codes.Internal, err.Error())
	}
	return nil
}

// setHeaders reads the gRPC status of the call from the headers or trailers that the server has sent.
func (c *call) setHeaders(f *http2.MetaHeadersFrame) {
	for _, h := range f.Fields {
		switch h.Name {
		case ":status":
			if h.Value != "200" {
				c.status, c.statusText = codes.Unavailable, "HTTP status "+h.Value
			}
		case "grpc-status":
			n, err := strconv.Atoi(h.Value)
			if err != nil {
				n = int(codes.Unknown)
			}
			c.status = codes.Code(n)
		case "grpc-message":
			c.statusText = h.Value
			if text, err := url.PathUnescape(h.Value); err == nil {
				c.statusText = text
			}
		}
	}
}

func (c *call) err() error {
	if c.status == codes.OK {
		return nil
	}
	return status.Error(c.status, c.statusText)
}
