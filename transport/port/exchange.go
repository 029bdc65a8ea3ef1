package port

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// [httputil.ReverseProxy] copies a request and its answer, but the exchange is its transport. [http.Transport] would repeat some
// requests on a broken connection, and would need two more goroutines and two buffers for each connection.
//
// A request without a body runs on the handler's goroutine alone. A body gets a goroutine, because a server may answer before it has
// read all of it. To cut an exchange, any goroutine cancels its context; interrupt then unblocks each read and write.

const (
	// maxAnswerHeaderBytes limits the headers of an answer, together with its interim answers.
	maxAnswerHeaderBytes = 256 << 10
	// cutWriteTimeout is the time for the last bytes to a caller whose connection is cut.
	cutWriteTimeout = time.Second

	// Short answers and server-sent events get a small buffer, because a stream of events keeps it while it is idle.
	smallBufferSize = 4 << 10
	// An answer of unknown length can be a download or an idle stream.
	mediumBufferSize = 32 << 10
	largeBufferSize  = tunnel.FrameDataBytes
)

//nolint:gochecknoglobals // pools of buffers, and a logger without a state
var (
	readers       = sync.Pool{New: func() any { return bufio.NewReader(nil) }}
	writers       = sync.Pool{New: func() any { return bufio.NewWriter(nil) }}
	smallBuffers  = sync.Pool{New: func() any { return new(make([]byte, smallBufferSize)) }}
	mediumBuffers = sync.Pool{New: func() any { return new(make([]byte, mediumBufferSize)) }}
	largeBuffers  = sync.Pool{New: func() any { return new(make([]byte, largeBufferSize)) }}
	// silentLog keeps servers from filling the node's log with their broken answers.
	silentLog = log.New(io.Discard, "", 0)
)

// buffersFor returns the pool for a body with a length, which is negative if it is unknown.
func buffersFor(length int64) *sync.Pool {
	switch {
	case length >= largeBufferSize:
		return &largeBuffers
	case length < 0 || length > smallBufferSize:
		return &mediumBuffers
	}
	return &smallBuffers
}

var (
	errHeadersTooLarge = fmt.Errorf("its headers have more than %d bytes", maxAnswerHeaderBytes)
	errUnwantedUpgrade = errors.New("it has switched to a protocol that the request has not asked for")
	// errUpgraded takes a WebSocket away from the reverse proxy, which would keep two large buffers for it.
	errUpgraded = errors.New("the connection has become a WebSocket")
)

// The phases of an exchange.
const (
	awaitsAnswer int32 = iota
	copiesAnswer
	isWebSocket
)

// serverConn is a connection to one port of an instance.
type serverConn struct {
	g      *Gateway
	inst   *instance
	stream *tunnel.Stream
	port   string
	server serverAddress
	grace  time.Duration

	idleSince   time.Duration
	lastTraffic atomic.Int64
	hasSent     atomic.Bool // whether a byte of the current request was sent
	// readEnded is the time since which received bytes are being passed on, and writeBegan the start of a write in progress. Else they are 0.
	readEnded, writeBegan atomic.Int64
	largeBuffers          atomic.Int32 // that the current request has borrowed
	// headerBytesLeft limits reads until the headers of the answer are complete. It is negative after that.
	headerBytesLeft int
}

func newServerConn(g *Gateway, inst *instance, stream *tunnel.Stream, port string, answer *limpetv1.PortAnswer) *serverConn {
	var status *limpetv1.PortStatus
	if ports := answer.GetPorts(); len(ports) > 0 {
		status = ports[0]
	}
	return &serverConn{
		g: g, inst: inst, stream: stream, port: port, server: newServerAddress(status),
		grace: time.Duration(min(max(status.GetGraceMs(), 0), limpetv1.MaxPortGrace.Milliseconds())) * time.Millisecond,
	}
}

// Read returns bytes only if their instance is still the current one after they have arrived.
func (c *serverConn) Read(b []byte) (int, error) {
	if c.headerBytesLeft == 0 {
		return 0, errHeadersTooLarge
	}
	c.readEnded.Store(0)
	n, err := c.stream.Read(b)
	if n == 0 {
		return 0, err
	}
	now := c.g.now()
	if stale := c.g.checkCurrent(c.inst.id, now); stale != nil {
		return 0, stale
	}
	if c.headerBytesLeft > 0 {
		c.headerBytesLeft = max(0, c.headerBytesLeft-n)
	}
	c.recordTraffic(now)
	c.readEnded.Store(int64(max(now, 1)))
	c.g.metrics.BytesOut.Add(float64(n))
	return n, err
}

// Write implements [io.Writer].
func (c *serverConn) Write(b []byte) (int, error) {
	c.writeBegan.Store(int64(max(c.g.now(), 1)))
	n, err := c.stream.Write(b)
	c.writeBegan.Store(0)
	if n > 0 {
		c.hasSent.Store(true)
		c.recordTraffic(c.g.now())
		c.g.metrics.BytesIn.Add(float64(n))
	}
	return n, err
}

// ReadFrom sends each part of a body at once. Without it, a [bufio.Writer] would wait until its buffer is full.
//
// [tunnel.Copy] would never keep its large buffer here, because the buffer of net/http cuts each read after a small one short.
func (c *serverConn) ReadFrom(body io.Reader) (int64, error) {
	pool := &largeBuffers
	if limited, ok := body.(*io.LimitedReader); ok {
		pool = buffersFor(limited.N)
	}
	buffer := c.borrowBuffer(pool)
	defer c.returnBuffer(pool, buffer)
	return io.CopyBuffer(struct{ io.Writer }{c}, body, *buffer)
}

func (c *serverConn) borrowBuffer(pool *sync.Pool) *[]byte {
	if pool == &largeBuffers {
		c.largeBuffers.Add(1)
	}
	return pool.Get().(*[]byte) //nolint:forcetypeassert // the pool has one type
}

func (c *serverConn) returnBuffer(pool *sync.Pool, buffer *[]byte) {
	if pool == &largeBuffers {
		c.largeBuffers.Add(-1)
	}
	pool.Put(buffer)
}

func (c *serverConn) recordTraffic(now time.Duration) {
	now = max(now, 1) // 0 means never
	c.lastTraffic.Store(int64(now))
	c.inst.lastTraffic.Store(int64(now))
	if !c.inst.isActive.Load() && !c.inst.isActive.Swap(true) {
		c.g.wake()
	}
}

// exchange is one request with its answer or its WebSocket.
type exchange struct {
	g  *Gateway
	w  http.ResponseWriter
	r  *http.Request
	to *Request
	// ctx ends with the caller's request, or with cut.
	ctx context.Context //nolint:containedctx // the life of the exchange
	cut context.CancelCauseFunc

	conn  atomic.Pointer[serverConn]
	phase atomic.Int32

	reader  *bufio.Reader
	answer  *http.Response
	body    answerBody
	upload  *upload // nil without a body
	buffer  *[]byte
	buffers *sync.Pool
	err     error // from the reverse proxy

	// mu keeps interrupt from using w after the exchange has ended.
	mu     sync.Mutex
	isOver bool
}

func (g *Gateway) newExchange(w http.ResponseWriter, r *http.Request, to *Request) *exchange {
	x := &exchange{g: g, w: w, r: r, to: to}
	x.ctx, x.cut = context.WithCancelCause(r.Context())
	return x
}

func (x *exchange) checkCaller() error {
	if x.to.CheckCaller == nil {
		return nil
	}
	if err := x.to.CheckCaller(); err != nil {
		return invalidCallerError(err)
	}
	return nil
}

// wasSent reports whether the server may have seen the request, or a part of its body is used up.
func (x *exchange) wasSent() bool {
	return x.conn.Load().hasSent.Load() || (x.upload != nil && x.upload.isTouched.Load())
}

// run sends the request on the connection, and copies the answer. It returns an error only if the caller has no answer yet.
func (x *exchange) run() error {
	conn := x.conn.Load()
	x.reader = readers.Get().(*bufio.Reader) //nolint:forcetypeassert // the pool has one type
	x.reader.Reset(conn)
	defer x.finish(context.AfterFunc(x.ctx, x.interrupt))
	proxy := httputil.ReverseProxy{
		Rewrite:   func(p *httputil.ProxyRequest) { rewriteRequest(p.Out, p.In, x.to, conn.server) },
		Transport: x, ModifyResponse: x.editAnswer, BufferPool: x, ErrorLog: silentLog,
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { x.err = err },
	}
	proxy.ServeHTTP(x.w, x.r)
	switch _, isOwn := errors.AsType[*failure](x.err); {
	case x.err == nil:
		return nil
	case errors.Is(x.err, errUpgraded):
		return x.runWebSocket()
	case isOwn:
		return x.err
	case x.ctx.Err() != nil:
		if why, ok := errors.AsType[*failure](context.Cause(x.ctx)); ok {
			return why
		}
		return errCallerLeft
	case errors.Is(x.err, io.EOF) || errors.Is(x.err, io.ErrUnexpectedEOF):
		return serverError("it has closed the connection without a complete answer")
	}
	return serverError(x.err.Error())
}

// interrupt unblocks the reads and writes of an exchange that was cut, or whose caller has left.
func (x *exchange) interrupt() {
	x.mu.Lock()
	isOver := x.isOver
	if !isOver && x.phase.Load() != isWebSocket { // a WebSocket has taken the connection away from w
		_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(cutWriteTimeout))
	}
	x.mu.Unlock()
	if !isOver {
		x.conn.Load().stream.Abort()
	}
}

// finish keeps the connection for another request if both sides have sent exactly one whole message, and otherwise closes it.
func (x *exchange) finish(stopInterrupt func() bool) {
	isIntact := stopInterrupt()
	x.mu.Lock()
	x.isOver = true
	x.mu.Unlock()
	if x.phase.Load() != awaitsAnswer && isCut(context.Cause(x.ctx)) {
		x.g.metrics.Cuts.Inc()
	}
	x.cut(nil)
	conn := x.conn.Load()
	isComplete := isIntact && x.body.isAtEnd && x.upload.isSent()
	if !x.g.detach(x, isComplete && !x.answer.Close && !x.isLastOnConnection() && x.reader.Buffered() == 0) {
		if isComplete || (isIntact && x.phase.Load() == isWebSocket) {
			_ = conn.stream.Close()
		} else {
			conn.stream.Abort()
		}
	}
	x.upload.stop(x.w)
	x.releaseReader()
	if !isIntact && x.phase.Load() == awaitsAnswer { // another attempt may follow
		_ = http.NewResponseController(x.w).SetWriteDeadline(time.Time{})
	}
}

func (x *exchange) releaseReader() {
	if x.reader != nil {
		x.reader.Reset(nil)
		readers.Put(x.reader)
		x.reader = nil
	}
}

// RoundTrip implements [http.RoundTripper]. It returns the final answer, and passes interim answers to the caller.
func (x *exchange) RoundTrip(out *http.Request) (*http.Response, error) {
	conn := x.conn.Load()
	if x.ctx.Err() != nil {
		return nil, x.ctx.Err()
	}
	if out.Body != nil {
		x.startUpload(out)
	} else if err := writeRequest(conn, out); err != nil {
		return nil, err
	}
	conn.headerBytesLeft = maxAnswerHeaderBytes
	for {
		answer, err := http.ReadResponse(x.reader, out)
		switch {
		case err != nil && conn.headerBytesLeft == 0:
			return nil, errHeadersTooLarge
		case err != nil:
			return nil, err
		case answer.StatusCode < http.StatusContinue:
			return nil, fmt.Errorf("its status %d is invalid", answer.StatusCode)
		case answer.StatusCode == http.StatusSwitchingProtocols && (out.Header["Upgrade"] == nil || !strings.EqualFold(answer.Header.Get("Upgrade"), "websocket")):
			return nil, errUnwantedUpgrade
		case answer.StatusCode >= http.StatusOK || answer.StatusCode == http.StatusSwitchingProtocols:
			conn.headerBytesLeft = -1
			return answer, nil
		case answer.StatusCode != http.StatusContinue && x.r.ProtoAtLeast(1, 1):
			x.sendInterimAnswer(answer)
		}
	}
}

func writeRequest(conn *serverConn, out *http.Request) error {
	w := writers.Get().(*bufio.Writer) //nolint:forcetypeassert // the pool has one type
	w.Reset(conn)
	err := out.Write(w)
	if err == nil {
		err = w.Flush()
	}
	w.Reset(nil)
	writers.Put(w)
	return err
}

// sendInterimAnswer passes on an answer such as 103, and keeps the headers that w has for the final answer.
func (x *exchange) sendInterimAnswer(answer *http.Response) {
	if mapAnswer(answer.Header, x.r, x.to, x.conn.Load().server) != nil {
		return
	}
	x.filter(answer.Header)
	h := x.w.Header()
	final := maps.Clone(h)
	clear(h)
	maps.Copy(h, answer.Header)
	x.w.WriteHeader(answer.StatusCode)
	clear(h)
	maps.Copy(h, final)
}

func (x *exchange) filter(h http.Header) {
	filterAnswer(h, x.to)
	if x.to.EditAnswer != nil {
		x.to.EditAnswer(h)
	}
}

// editAnswer prepares the final answer for the caller.
func (x *exchange) editAnswer(answer *http.Response) error {
	source := answer.Body
	answer.Body = http.NoBody // after an error, the reverse proxy closes the body, which would read all of it
	h := answer.Header
	if err := mapAnswer(h, x.r, x.to, x.conn.Load().server); err != nil {
		return err
	}
	filterAnswer(h, x.to)
	filterAnswer(answer.Trailer, x.to)
	if !x.to.IsPage {
		sandboxAnswer(h)
		delete(x.w.Header(), "X-Content-Type-Options") // one is enough
	}
	if x.to.EditAnswer != nil {
		x.to.EditAnswer(h)
	}
	x.answer = answer
	if answer.StatusCode == http.StatusSwitchingProtocols {
		return errUpgraded
	}
	if h["Content-Type"] == nil {
		x.w.Header()["Content-Type"] = nil // otherwise, net/http would guess a type
	}
	if x.upload != nil && !x.upload.isRead.Load() {
		closeAfterAnswer(x.w, x.r)
	}
	isEvents := strings.Contains(strings.ToLower(h.Get("Content-Type")), "text/event-stream")
	x.buffers = buffersFor(answer.ContentLength)
	if isEvents || source == http.NoBody {
		x.buffers = &smallBuffers
	}
	// The reverse proxy itself flushes events and answers of unknown length.
	x.body = answerBody{x: x, source: source, mustFlush: !isEvents && answer.ContentLength > 0 && source != http.NoBody}
	answer.Body = &x.body
	x.phase.Store(copiesAnswer)
	x.g.metrics.CountRequest(metrics.PortAnswered)
	return nil
}

// Get implements [httputil.BufferPool].
func (x *exchange) Get() []byte {
	x.buffer = x.conn.Load().borrowBuffer(x.buffers)
	return *x.buffer
}

// Put implements [httputil.BufferPool].
func (x *exchange) Put([]byte) { x.conn.Load().returnBuffer(x.buffers, x.buffer) }

// answerBody is the body of a final answer.
type answerBody struct {
	x      *exchange
	source io.Reader
	// mustFlush makes the caller get all earlier bytes before a read that may wait. So a short answer needs only one write.
	mustFlush bool
	isAtEnd   bool
}

// Read implements [io.Reader].
func (b *answerBody) Read(p []byte) (int, error) {
	x := b.x
	if b.mustFlush && x.reader.Buffered() == 0 {
		if err := http.NewResponseController(x.w).Flush(); err != nil {
			return 0, err
		}
	}
	n, err := b.source.Read(p)
	switch {
	case err == nil:
	case err != io.EOF:
		if isCut(err) {
			x.cut(err)
		}
	default:
		b.isAtEnd = true
		if len(x.answer.Trailer) > 0 {
			x.filter(x.answer.Trailer)
		}
	}
	return n, err
}

// Close does nothing, because finish decides about the connection.
func (*answerBody) Close() error { return nil }

// upload is the body of a request, which a goroutine sends.
type upload struct {
	x                            *exchange
	source                       io.Reader
	isTouched, isRead, isStopped atomic.Bool
	done                         chan struct{}
	err                          error // valid when done is closed
}

// isLastOnConnection reports whether the request has a stranger's body. A server that answers without reading the body could
// otherwise take it for the next request, with any Limpet-User, and send that answer to another user.
func (x *exchange) isLastOnConnection() bool { return x.upload != nil && x.to.IsPublic }

func (x *exchange) startUpload(out *http.Request) {
	_ = http.NewResponseController(x.w).EnableFullDuplex()
	if x.r.ProtoAtLeast(1, 1) && x.r.Header["Expect"] != nil {
		x.w.WriteHeader(http.StatusContinue) // otherwise, the first read would write it from the other goroutine
	}
	u := &upload{x: x, source: out.Body, done: make(chan struct{})}
	x.upload = u
	sent := *out
	sent.Body, sent.Close = u, x.isLastOnConnection()
	go func() {
		defer close(u.done)
		// After an error, the server's answer may still arrive: it can refuse a body without reading it.
		u.err = writeRequest(x.conn.Load(), &sent)
	}()
}

// Read implements [io.Reader].
func (u *upload) Read(p []byte) (int, error) {
	if u.isRead.Load() {
		return 0, io.EOF
	}
	u.isTouched.Store(true)
	if u.isStopped.Load() { // stop may not have seen isTouched, and then wouldn't interrupt this read
		return 0, net.ErrClosed
	}
	n, err := u.source.Read(p)
	switch {
	case err == io.EOF:
		u.isRead.Store(true)
	case err != nil:
		u.x.cut(errBadBody) // the server would wait for the rest
	}
	return n, err
}

// Close does nothing, because the body belongs to the caller's request.
func (*upload) Close() error { return nil }

// isSent reports whether the whole request has been sent. u can be nil.
func (u *upload) isSent() bool {
	if u == nil {
		return true
	}
	select {
	case <-u.done:
		return u.err == nil
	default:
		return false
	}
}

// stop waits for the goroutine, because a handler must not return while its body is read. The connection to the server must be
// closed, unless the request has been sent. u can be nil.
func (u *upload) stop(w http.ResponseWriter) {
	if u == nil {
		return
	}
	u.isStopped.Store(true)
	if u.isTouched.Load() && !u.isRead.Load() {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now())
	}
	<-u.done
}
