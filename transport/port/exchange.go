package port

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pool "github.com/libp2p/go-buffer-pool"
	"golang.org/x/net/http/httpguts"

	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/transport/metrics"
)

// net/http writes the request and parses the answer. Its ReverseProxy over a ClientConn would do the rest, but with two more goroutines
// for each connection. It carries a tenth fewer small requests in `make measure NAME=ports`, and keeps a buffer for each idle stream.
//
// A request without a body runs on the handler's goroutine alone. A body gets a goroutine, because a server may answer before it has
// read all of it. To cut an exchange, any goroutine cancels its context; interrupt then unblocks each read and write.

const (
	// maxAnswerHeaderBytes limits the headers of an answer, together with its interim answers.
	maxAnswerHeaderBytes = 256 << 10
	// cutWriteTimeout is the time for the last bytes to a caller whose connection is cut.
	cutWriteTimeout = time.Second
)

var (
	errHeadersTooLarge = fmt.Errorf("its headers have more than %d bytes", maxAnswerHeaderBytes)
	errUnwantedUpgrade = errors.New("it has switched to a protocol that the request has not asked for")
)

// The phases of an exchange.
const (
	awaitsAnswer int32 = iota
	copiesAnswer
	isWebSocket
)

// exchange is one request with its answer or its WebSocket. Its methods Read and Write use the connection to the server.
type exchange struct {
	g   *Gateway
	w   http.ResponseWriter
	r   *http.Request
	to  *Request
	key *keyUse
	// ctx ends with the caller's request, or with cut.
	ctx context.Context //nolint:containedctx // the life of the exchange
	cut context.CancelCauseFunc

	// These fields don't change after attach. isLate is true if the instance was already leaving then.
	conn   *serverConn
	isLate bool

	// The upkeep uses these fields while the exchange runs.
	phase              atomic.Int32
	isEnding           atomic.Bool
	toCaller, toServer stallClock
	hasPlannedCut      bool // only the upkeep uses it

	// Only the goroutine that receives the answer uses these fields.
	//
	// headerBytesLeft limits reads until the headers of the answer are complete. It is negative after that.
	headerBytesLeft int
	upload          *upload // nil without a body
	// answer is the server's final answer, once the caller has all of it.
	answer      *http.Response
	interrupted sync.WaitGroup

	// Only the goroutine that sends the request uses these fields, until it has ended.
	hasSent, hasLargeBuffer bool
}

func (g *Gateway) newExchange(w http.ResponseWriter, r *http.Request, to *Request, key *keyUse) *exchange {
	x := &exchange{g: g, w: w, r: r, to: to, key: key}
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

// run sends the request on the connection, and copies the answer. It returns an error only if the caller has no answer yet.
// An error that is no failure comes from the server or its connection.
func (x *exchange) run() error {
	x.conn.reader.Reset(x)
	x.conn.writer.Reset(x)
	x.interrupted.Add(1)
	defer x.finish(context.AfterFunc(x.ctx, x.interrupt))

	answer, err := x.roundTrip(x.newRequest()) //nolint:bodyclose // Close would read the rest; finish ends the connection instead
	if err == nil {
		err = x.editAnswer(answer)
	}
	switch _, isOwn := errors.AsType[*failure](err); {
	case err != nil && !isOwn && x.ctx.Err() != nil:
		if why, ok := errors.AsType[*failure](context.Cause(x.ctx)); ok {
			return why
		}
		return errCallerLeft
	case err != nil:
		return err
	case answer.StatusCode == http.StatusSwitchingProtocols:
		return x.runWebSocket(answer.Header)
	}
	if err := x.sendAnswer(answer); err != nil {
		if isCut(err) {
			x.cut(err)
		}
		panic(http.ErrAbortHandler)
	}
	x.answer = answer
	return nil
}

// interrupt unblocks the reads and writes of an exchange that was cut, or whose caller has left.
func (x *exchange) interrupt() {
	defer x.interrupted.Done()
	x.awaitTurnToEnd()
	if x.phase.Load() != isWebSocket { // a WebSocket sets its own deadlines
		_ = http.NewResponseController(x.w).SetWriteDeadline(time.Now().Add(cutWriteTimeout))
	}
	x.conn.stream.Abort()
}

// finish keeps the connection for another request if both sides have sent exactly one whole message, and otherwise closes it.
//
// It first waits for interrupt, which could otherwise set a deadline for the caller's next request. It waits for the upload last,
// because only the end of the connection unblocks the upload's write.
func (x *exchange) finish(stopInterrupt func() bool) {
	isIntact, phase := stopInterrupt(), x.phase.Load()
	if !isIntact {
		x.interrupted.Wait()
	}
	if phase != awaitsAnswer && isCut(context.Cause(x.ctx)) {
		x.g.metrics.Cuts.Inc()
	}
	x.cut(nil)
	isComplete := isIntact && x.answer != nil && x.upload.isSent()
	switch isKept := x.g.detach(x, isComplete && !x.answer.Close && !x.answer.Request.Close && x.conn.reader.Buffered() == 0); {
	case isKept:
	case isComplete || (isIntact && phase == isWebSocket):
		_ = x.conn.stream.Close()
	default:
		x.conn.stream.Abort()
	}
	if x.upload.stop() {
		x.hasSent = true // another attempt would lack a part of the body
	}
	if !isIntact && phase == awaitsAnswer { // another attempt may follow
		_ = http.NewResponseController(x.w).SetWriteDeadline(time.Time{})
	}
}

// newRequest returns the request for the server, without its body.
func (x *exchange) newRequest() *http.Request {
	in, h := x.r.Header, x.r.Header.Clone()
	if h == nil {
		h = http.Header{}
	}
	removeConnectionHeaders(h)
	if httpguts.HeaderValuesContainsToken(in["Te"], "trailers") {
		h.Set("Te", "trailers")
	}
	if upgrade := in.Get("Upgrade"); upgrade != "" && httpguts.HeaderValuesContainsToken(in["Connection"], "Upgrade") {
		h.Set("Connection", "Upgrade")
		h.Set("Upgrade", upgrade)
	}
	if h["User-Agent"] == nil {
		h["User-Agent"] = nil // otherwise, net/http would name itself
	}
	out := &http.Request{Method: x.r.Method, URL: &url.URL{}, Header: h, ContentLength: x.r.ContentLength, TransferEncoding: x.r.TransferEncoding}
	rewriteRequest(out, x.r, x.to, x.conn.server)
	return out
}

// removeConnectionHeaders removes the headers that concern only one connection (RFC 9110, section 7.6.1).
func removeConnectionHeaders(h http.Header) {
	for _, names := range h["Connection"] {
		for name := range strings.SplitSeq(names, ",") {
			h.Del(strings.TrimSpace(name))
		}
	}
	for _, name := range [...]string{
		"Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
	} {
		delete(h, name)
	}
}

// roundTrip sends a request, passes interim answers to the caller, and returns the final answer.
func (x *exchange) roundTrip(out *http.Request) (*http.Response, error) {
	if err := x.ctx.Err(); err != nil {
		return nil, err
	}
	if out.ContentLength != 0 {
		x.startUpload(out)
	} else if err := x.writeRequest(out); err != nil {
		return nil, err
	}
	x.headerBytesLeft = maxAnswerHeaderBytes
	for {
		answer, err := http.ReadResponse(x.conn.reader, out)
		switch {
		case err != nil && x.headerBytesLeft == 0:
			return nil, errHeadersTooLarge
		case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
			return nil, errors.New("it has closed the connection without a complete answer")
		case err != nil:
			return nil, err
		case answer.StatusCode < http.StatusContinue:
			return nil, fmt.Errorf("its status %d is invalid", answer.StatusCode)
		case answer.StatusCode == http.StatusSwitchingProtocols && (out.Header["Upgrade"] == nil || !strings.EqualFold(answer.Header.Get("Upgrade"), "websocket")):
			return nil, errUnwantedUpgrade
		case !isInterim(answer):
			x.headerBytesLeft = -1
			return answer, nil
		case answer.StatusCode != http.StatusContinue && x.r.ProtoAtLeast(1, 1):
			x.sendInterimAnswer(answer)
		}
	}
}

func isInterim(answer *http.Response) bool {
	return answer.StatusCode < http.StatusOK && answer.StatusCode != http.StatusSwitchingProtocols
}

func (x *exchange) writeRequest(out *http.Request) error {
	if err := out.Write(x.conn.writer); err != nil {
		return err
	}
	return x.conn.writer.Flush()
}

// sendInterimAnswer passes on an answer such as 103, and keeps the headers that w has for the final answer.
func (x *exchange) sendInterimAnswer(answer *http.Response) {
	if x.editAnswer(answer) != nil {
		return
	}
	h := x.w.Header()
	final := maps.Clone(h)
	clear(h)
	maps.Copy(h, answer.Header)
	x.w.WriteHeader(answer.StatusCode)
	clear(h)
	maps.Copy(h, final)
}

// editAnswer prepares the headers of an answer for the caller. The server's header Connection acts first, because it could
// otherwise remove the headers that the node adds.
func (x *exchange) editAnswer(answer *http.Response) error {
	h := answer.Header
	if answer.StatusCode != http.StatusSwitchingProtocols {
		removeConnectionHeaders(h)
	}
	if err := mapAnswer(h, x.r, x.to, x.conn.server); err != nil {
		return err
	}
	filterAnswer(h, x.to)
	filterAnswer(answer.Trailer, x.to) // their names
	if !x.to.IsPage && !isInterim(answer) {
		sandboxAnswer(h)
		delete(x.w.Header(), "X-Content-Type-Options") // one is enough
	}
	if x.to.EditAnswer != nil {
		x.to.EditAnswer(h)
	}
	return nil
}

// sendAnswer sends the final answer to the caller.
func (x *exchange) sendAnswer(answer *http.Response) error {
	h := x.w.Header()
	if x.upload != nil && x.upload.state.Load() != isRead {
		closeAfterAnswer(x.w, x.r)
	}
	for name, values := range answer.Header {
		if h[name] != nil {
			values = slices.Concat(h[name], values)
		}
		h[name] = values
	}
	if answer.Header["Content-Type"] == nil {
		h["Content-Type"] = nil // otherwise, net/http would guess a type
	}
	if len(answer.Trailer) > 0 {
		h.Set("Trailer", strings.Join(slices.Sorted(maps.Keys(answer.Trailer)), ", "))
	}
	x.phase.Store(copiesAnswer)
	x.g.metrics.CountRequest(metrics.PortAnswered)
	x.w.WriteHeader(answer.StatusCode)
	if err := x.copyBody(answer); err != nil {
		return err
	}
	if len(answer.Trailer) > 0 {
		if filterAnswer(answer.Trailer, x.to); x.to.EditAnswer != nil {
			x.to.EditAnswer(answer.Trailer)
		}
		for name, values := range answer.Trailer {
			h[http.TrailerPrefix+name] = values
		}
	}
	return nil
}

// copyBody copies the body of an answer. The caller gets all earlier bytes before each read that may wait, so events aren't delayed,
// and a short answer still needs only one write. The buffer is borrowed after the wait, so an idle stream holds none.
func (x *exchange) copyBody(answer *http.Response) error {
	if answer.Body == http.NoBody {
		return nil
	}
	for {
		if x.conn.reader.Buffered() == 0 || answer.ContentLength < 0 { // a read can also wait in the middle of a chunk
			if err := http.NewResponseController(x.w).Flush(); err != nil {
				return err
			}
		}
		if x.conn.reader.Buffered() == 0 {
			_, _ = x.Read(nil) // the next read returns the error again
		}
		buffer := borrowBuffer(answer.ContentLength)
		n, readErr := answer.Body.Read(buffer)
		var err error
		if n > 0 {
			_, err = x.w.Write(buffer[:n]) //nolint:gosec // a page has its own origin, and other answers are sandboxed
		}
		pool.Put(buffer)
		switch {
		case err != nil || readErr == io.EOF:
			return err
		case readErr != nil:
			return readErr
		}
	}
}

// usualBufferSize is for a body of unknown length, whose reads can wait with their buffer.
const usualBufferSize = 32 << 10

// borrowBuffer returns a buffer for a body with a length, which is negative if it is unknown. The rates of uploads and downloads
// need buffers as large as a frame of the tunnel.
func borrowBuffer(length int64) []byte {
	if length <= 0 {
		length = usualBufferSize
	}
	return pool.Get(int(min(length, tunnel.FrameDataBytes)))
}

// Read returns the server's bytes only if their instance is still the current one. The check follows the read, because a frozen
// worker can answer long after its key has moved. With an empty b, Read only waits for bytes.
func (x *exchange) Read(b []byte) (int, error) {
	if x.headerBytesLeft == 0 {
		return 0, errHeadersTooLarge
	}
	x.toCaller.stop()
	n, err := x.conn.stream.Read(b)
	if n == 0 {
		return 0, err
	}
	now := x.g.now()
	if stale := x.g.checkCurrent(x.conn.inst.id, now); stale != nil {
		return 0, stale
	}
	if x.headerBytesLeft > 0 {
		x.headerBytesLeft = max(0, x.headerBytesLeft-n)
	}
	x.toCaller.start(now)
	x.g.recordTraffic(x.conn.inst, now)
	x.g.metrics.BytesOut.Add(float64(n))
	return n, err
}

// Write sends bytes to the server.
func (x *exchange) Write(b []byte) (int, error) {
	x.toServer.start(x.g.now())
	n, err := x.conn.stream.Write(b)
	now := x.g.now()
	if x.hasLargeBuffer {
		x.toServer.start(now)
	} else {
		x.toServer.stop()
	}
	if n > 0 {
		x.hasSent = true
		x.g.recordTraffic(x.conn.inst, now)
		x.g.metrics.BytesIn.Add(float64(n))
	}
	return n, err
}
