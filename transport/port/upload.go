package port

import (
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	pool "github.com/libp2p/go-buffer-pool"
)

// The states of an upload.
const (
	isUntouched int32 = iota
	isBeingRead
	isRead
	isStopped
)

// upload is the body of a request, which a goroutine sends.
type upload struct {
	x     *exchange
	state atomic.Int32
	done  chan struct{}
	err   error // valid when done is closed
}

// startUpload starts the goroutine that sends the request out with the caller's body.
func (x *exchange) startUpload(out *http.Request) {
	_ = http.NewResponseController(x.w).EnableFullDuplex()
	if x.r.ProtoAtLeast(1, 1) && x.r.Header["Expect"] != nil {
		x.w.WriteHeader(http.StatusContinue) // otherwise, the first read would write it from the other goroutine
	}
	u := &upload{x: x, done: make(chan struct{})}
	x.upload, out.Body = u, io.NopCloser(u)
	// A stranger's body ends its connection. A server that answers without reading the body could otherwise take it for the next
	// request, with any Limpet-User, and send that answer to another user.
	out.Close = x.to.IsPublic
	go func() {
		defer close(u.done)
		// After an error, the server's answer may still arrive: it can refuse a body without reading it.
		u.err = x.writeRequest(out)
	}()
}

// Read implements [io.Reader].
func (u *upload) Read(p []byte) (int, error) {
	u.state.CompareAndSwap(isUntouched, isBeingRead)
	switch u.state.Load() {
	case isRead:
		return 0, io.EOF
	case isStopped:
		return 0, net.ErrClosed
	}
	n, err := u.x.r.Body.Read(p)
	switch {
	case err == io.EOF:
		u.state.CompareAndSwap(isBeingRead, isRead)
	case err != nil:
		u.x.cut(errBadBody) // the server would wait for the rest
	}
	return n, err
}

// ReadFrom sends each part of a body with a known length at once. Without it, a [bufio.Writer] would wait until its buffer is full.
func (x *exchange) ReadFrom(body io.Reader) (int64, error) {
	length := x.r.ContentLength
	buffer := borrowBuffer(length)
	defer pool.Put(buffer)
	if x.hasLargeBuffer = length > usualBufferSize; x.hasLargeBuffer {
		x.toServer.start(x.g.now())
		defer x.toServer.stop()
	}
	return io.CopyBuffer(struct{ io.Writer }{x}, body, buffer)
}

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
// closed, unless the request has been sent. stop reports whether a part of the body is used up. u can be nil.
func (u *upload) stop() (wasTouched bool) {
	if u == nil {
		return false
	}
	// After the swap, no read begins. So only a read in progress needs the deadline, and an untouched body stays fit for another attempt.
	was := u.state.Swap(isStopped)
	if was == isBeingRead {
		_ = http.NewResponseController(u.x.w).SetReadDeadline(time.Now())
	}
	<-u.done
	return was != isUntouched
}
