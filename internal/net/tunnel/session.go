// Package tunnel carries many TCP connections in one, from a node to a worker or to another node.
//
// A tunnel is a yamux session. One end, the opener, begins each stream with a PortRequest. The other end, the acceptor,
// replies with a PortAnswer, and after CONNECTED it copies bytes between the stream and a connection. Each stream has its own
// window, so a reader that stalls delays no other stream.
package tunnel

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-yamux/v5"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// maxWindow limits the unread bytes of one stream. A window grows only while its reader is fast. It begins with room for two
	// frames, because a sender with one would wait for each frame to be read.
	firstWindow, maxWindow = 2 * maxFrameBytes, 1 << 20
	// maxFrameBytes includes the frame's header. It is a power of two, because yamux rounds its buffers up to one.
	maxFrameBytes = 256 << 10
	maxStreams    = 1 << 16
	// maxUnaccepted limits the streams that an opener has begun and the acceptor hasn't seen yet. The acceptor's queue is longer,
	// because it can also contain streams that the opener has aborted.
	maxUnaccepted = 512
	acceptQueue   = 8 * maxUnaccepted
	// maxPreambleBytes limits a PortRequest and a PortAnswer.
	maxPreambleBytes = 64 << 10

	// Both ends send pings. A session ends after maxSilentChecks checks in a row have found that no byte has arrived.
	pingInterval    = 4 * time.Second
	checkInterval   = 3 * time.Second
	maxSilentChecks = 4
	// writeTimeout ends a session whose peer still sends, but doesn't read.
	writeTimeout = time.Minute
)

var errSilentPeer = fmt.Errorf("the other end of the tunnel has sent nothing for %v", maxSilentChecks*checkInterval)

// Session is one end of a tunnel. It is safe for use by multiple goroutines.
type Session struct {
	mux *yamux.Session
	// ctx ends with the session. Its cause is net.ErrClosed after Close.
	ctx    context.Context //nolint:containedctx // it is the lifetime of the session
	cancel context.CancelCauseFunc
	// hasReceived is set by each read from the connection, and cleared by each check for silence.
	hasReceived atomic.Bool

	mu sync.Mutex
	// served has the function that cancels the context of each stream that Serve handles, by the stream's ID.
	served map[uint32]context.CancelCauseFunc
}

// NewOpener starts the end of a tunnel that calls [Session.Open]. The session owns c, and closes it when it ends.
func NewOpener(c net.Conn) (*Session, error) {
	config := newConfig()
	config.AcceptBacklog, config.MaxIncomingStreams = maxUnaccepted, 0
	return newSession(c, config, yamux.Client)
}

// NewAcceptor starts the end of a tunnel that calls [Session.Serve]. The session owns c, and closes it when it ends.
func NewAcceptor(c net.Conn) (*Session, error) {
	config := newConfig()
	config.AcceptBacklog, config.MaxIncomingStreams = acceptQueue, maxStreams
	return newSession(c, config, yamux.Server)
}

func newConfig() *yamux.Config {
	config := yamux.DefaultConfig()
	// The keep-alive of yamux resets a timer for each frame, and ends a busy session on a slow link, where the answer to a ping
	// waits behind data. The pings that measure the round trip have neither fault.
	config.EnableKeepAlive, config.MeasureRTTInterval = false, pingInterval
	config.ConnectionWriteTimeout = writeTimeout
	config.InitialStreamWindowSize, config.MaxStreamWindowSize, config.MaxMessageSize = firstWindow, maxWindow, maxFrameBytes
	config.LogOutput = io.Discard
	return config
}

type startFunc func(net.Conn, *yamux.Config, func() (yamux.MemoryManager, error)) (*yamux.Session, error)

func newSession(c net.Conn, config *yamux.Config, start startFunc) (*Session, error) {
	s := &Session{served: map[uint32]context.CancelCauseFunc{}}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	var err error
	if s.mux, err = start(&watchedConn{Conn: c, session: s}, config, nil); err != nil {
		s.cancel(err)
		return nil, errors.Join(fmt.Errorf("start a tunnel: %w", err), c.Close())
	}
	go s.closeWhenEnded()
	return s, nil
}

// closeWhenEnded waits until Close is called, the connection fails or the peer is silent, and then releases the session.
// It counts checks instead of reading the clock, so that a pause of this process isn't taken for silence of the peer.
func (s *Session) closeWhenEnded() {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	for silentChecks := 0; s.ctx.Err() == nil; {
		select {
		case <-s.ctx.Done():
		case <-s.mux.CloseChan():
			_, err := s.mux.OpenStream(s.ctx) // a closed session returns the reason for its end
			s.cancel(fmt.Errorf("the tunnel has ended: %w", err))
		case <-ticker.C:
			silentChecks++
			if s.hasReceived.Swap(false) {
				silentChecks = 0
			}
			if silentChecks == maxSilentChecks {
				s.cancel(errSilentPeer)
			}
		}
	}
	_ = s.mux.Close()
}

// Close ends the session and all its streams. It doesn't wait for a pending read from the connection, so a gRPC handler can call it,
// although the handler's Recv ends only when the handler returns.
func (s *Session) Close() error {
	s.cancel(net.ErrClosed)
	<-s.mux.CloseChan()
	return nil
}

// Done returns a channel that is closed when the session has ended.
func (s *Session) Done() <-chan struct{} { return s.ctx.Done() }

// Open sends a request and waits for its answer. The stream is nil unless the outcome is CONNECTED; the caller must close it.
// If ctx ends first, the context of the acceptor's handler ends too. Once Open has returned, ctx has no effect.
func (s *Session) Open(ctx context.Context, request *limpetv1.PortRequest) (*Stream, *limpetv1.PortAnswer, error) {
	if err := ctx.Err(); err != nil {
		return nil, nil, err
	}
	raw, err := s.mux.OpenStream(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("open a stream in the tunnel: %w", errors.Join(ctx.Err(), err))
	}
	stream, answer := &Stream{raw: raw}, &limpetv1.PortAnswer{}
	stop := context.AfterFunc(ctx, stream.Abort)
	if err = writePreamble(stream, request); err == nil {
		err = readPreamble(stream, answer)
	}
	if !stop() {
		return nil, nil, ctx.Err()
	}
	if err != nil {
		stream.Abort()
		return nil, nil, fmt.Errorf("ask for a port through the tunnel: %w", err)
	}
	if answer.GetOutcome() != limpetv1.PortAnswer_CONNECTED {
		stream.Abort()
		return nil, answer, nil
	}
	return stream, answer, nil
}

// Handler answers a request. If it returns a connection, the session copies bytes between it and the stream, and then closes it.
// ctx ends when the opener gives up, or the stream or the session ends.
//
// A connection should have the methods CloseWrite and SyscallConn, as a [net.TCPConn] and a struct that embeds one do; see [Copy].
type Handler = func(ctx context.Context, request *limpetv1.PortRequest) (*limpetv1.PortAnswer, net.Conn)

// Serve calls handle for each stream, in a goroutine of its own. It returns when the session has ended and all connections are closed.
// The error is the reason for the end, or nil after Close.
func (s *Session) Serve(handle Handler) error {
	var streams sync.WaitGroup
	for {
		raw, err := s.mux.AcceptStream()
		if err != nil {
			break
		}
		streams.Go(func() { s.serveStream(&Stream{raw: raw}, handle) })
	}
	<-s.ctx.Done()
	streams.Wait()
	if err := context.Cause(s.ctx); err != net.ErrClosed { //nolint:errorlint // a failure of the connection can wrap the same error
		return err
	}
	return nil
}

func (s *Session) serveStream(stream *Stream, handle Handler) {
	ctx, cancel := context.WithCancelCause(s.ctx)
	id := stream.raw.StreamID()
	s.mu.Lock()
	s.served[id] = cancel
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.served, id)
		s.mu.Unlock()
		cancel(nil)
		_ = stream.Close()
	}()

	request := &limpetv1.PortRequest{}
	if err := readPreamble(stream, request); err != nil {
		return
	}
	answer, conn := handle(ctx, request)
	if text := strings.ToValidUTF8(answer.GetError(), "\uFFFD"); text != answer.GetError() {
		answer = proto.CloneOf(answer)
		answer.Error = text // the output of a process can be any bytes, which protobuf refuses in a string
	}
	err := writePreamble(stream, answer)
	switch {
	case conn == nil:
	case err != nil:
		abort(conn)
	default:
		splice(ctx, cancel, stream, conn)
	}
}

// cancelServed ends the context of a stream that the opener has reset.
func (s *Session) cancelServed(id uint32, cause error) {
	s.mu.Lock()
	cancel := s.served[id]
	s.mu.Unlock()
	if cancel != nil {
		cancel(cause)
	}
}

// lengthBytes is the size of the length that precedes a PortRequest or a PortAnswer, in big-endian order.
const lengthBytes = 4

func writePreamble(w io.Writer, m proto.Message) error {
	size := proto.Size(m)
	if size > maxPreambleBytes {
		return errPreambleSize(m, int64(size))
	}
	data := binary.BigEndian.AppendUint32(make([]byte, 0, lengthBytes+size), uint32(size))
	data, err := proto.MarshalOptions{}.MarshalAppend(data, m)
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

func readPreamble(r io.Reader, m proto.Message) error {
	var length [lengthBytes]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(length[:])
	if size > maxPreambleBytes {
		return errPreambleSize(m, int64(size))
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(r, data); err != nil {
		return err
	}
	return proto.Unmarshal(data, m)
}

func errPreambleSize(m proto.Message, size int64) error {
	return fmt.Errorf("the %s has %d bytes; the limit is %d", proto.MessageName(m).Name(), size, maxPreambleBytes)
}
