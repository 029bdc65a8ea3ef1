// Package tunnel carries many TCP connections in one, from a node to a worker or to another node.
//
// A tunnel is a yamux session. One end, the opener, begins each stream with a PortRequest. The other end, the acceptor,
// replies with a PortAnswer, and after CONNECTED it copies bytes between the stream and a connection. Each stream has its own
// window, so a reader that stalls delays no other stream. backlog.go limits the memory that such streams hold at the acceptor.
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
	// An answer can have 64 KiB of output for each of eight ports.
	maxRequestBytes, maxAnswerBytes = 64 << 10, 1 << 20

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
	mux  *yamux.Session
	conn *watchedConn
	// ctx ends with the session. Its cause is net.ErrClosed after Close.
	ctx    context.Context //nolint:containedctx // it is the lifetime of the session
	cancel context.CancelCauseFunc
	// hasReceived is set by each read from the connection, and cleared by each check for silence.
	hasReceived atomic.Bool
	// hasConfirmations is true at an opener whose acceptor confirms bytes.
	hasConfirmations atomic.Bool

	mu      sync.Mutex
	streams map[uint32]*Stream // the open ones, by their IDs
	// borrowed is the sum of the backlogs beyond ownBacklog.
	borrowed      int
	borrowedByKey map[string]int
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
	s := &Session{streams: map[uint32]*Stream{}, borrowedByKey: map[string]int{}}
	s.conn = &watchedConn{Conn: c, session: s}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	var err error
	if s.mux, err = start(s.conn, config, nil); err != nil {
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
	stream, answer := &Stream{raw: raw, session: s}, &limpetv1.PortAnswer{}
	stream.backlog = &backlog{key: request.GetWorkerId() + "/" + request.GetSpace() + "/" + request.GetKey(), shrunk: make(chan struct{}, 1)}
	s.addStream(stream)
	stop := context.AfterFunc(ctx, stream.Abort)
	if err = writePreamble(raw, request, maxRequestBytes); err == nil { // the request is no part of the backlog
		err = readPreamble(stream, answer, maxAnswerBytes)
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
	s.confirm(1, 0) // precedes all answers, so the opener counts each stream from its first byte
	for {
		raw, err := s.mux.AcceptStream()
		if err != nil {
			break
		}
		streams.Go(func() { s.serveStream(raw, handle) })
	}
	<-s.ctx.Done()
	streams.Wait()
	if err := context.Cause(s.ctx); err != net.ErrClosed { //nolint:errorlint // a failure of the connection can wrap the same error
		return err
	}
	return nil
}

func (s *Session) serveStream(raw *yamux.Stream, handle Handler) {
	ctx, cancel := context.WithCancelCause(s.ctx)
	defer cancel(nil)
	stream := &Stream{raw: raw, session: s, cancel: cancel}
	s.addStream(stream)
	defer func() { _ = stream.Close() }()

	request := &limpetv1.PortRequest{}
	if err := readPreamble(stream, request, maxRequestBytes); err != nil {
		return
	}
	stream.unread.Store(0) // the request may have arrived before addStream, and nothing follows it before the answer
	answer, conn := handle(ctx, request)
	if text := strings.ToValidUTF8(answer.GetError(), "\uFFFD"); text != answer.GetError() {
		answer = proto.CloneOf(answer)
		answer.Error = text // the output of a process can be any bytes, which protobuf refuses in a string
	}
	err := writePreamble(stream, answer, maxAnswerBytes)
	switch {
	case conn == nil:
	case err != nil:
		abort(conn)
	default:
		splice(ctx, cancel, stream, conn)
	}
}

func (s *Session) addStream(stream *Stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams[stream.raw.StreamID()] = stream
}

func (s *Session) removeStream(stream *Stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.streams, stream.raw.StreamID())
	if stream.backlog != nil {
		s.endBacklog(stream.backlog)
	}
}

// lengthBytes is the size of the length that precedes a PortRequest or a PortAnswer, in big-endian order.
const lengthBytes = 4

func writePreamble(w io.Writer, m proto.Message, limit int) error {
	size := proto.Size(m)
	if size > limit {
		return errPreambleSize(m, int64(size), limit)
	}
	data := binary.BigEndian.AppendUint32(make([]byte, 0, lengthBytes+size), uint32(size))
	data, err := proto.MarshalOptions{}.MarshalAppend(data, m)
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

func readPreamble(r io.Reader, m proto.Message, limit int) error {
	var length [lengthBytes]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(length[:])
	if int64(size) > int64(limit) {
		return errPreambleSize(m, int64(size), limit)
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(r, data); err != nil {
		return err
	}
	return proto.Unmarshal(data, m)
}

func errPreambleSize(m proto.Message, size int64, limit int) error {
	return fmt.Errorf("the %s has %d bytes; the limit is %d", proto.MessageName(m).Name(), size, limit)
}
