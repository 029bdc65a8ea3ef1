package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// maxRequestsPerNode limits the number of requests from one node that are processed at the same time.
const maxRequestsPerNode = 32

// Handler processes the frames of other nodes.
type Handler interface {
	// Receive processes a frame that needs no answer. If the frame is a request, it returns true without processing it.
	// It is called in the order of the frames. An error closes the connection.
	Receive(c *Frames, from string, f *limpetv1.PeerFrame) (request bool, err error)
	// Answer returns the answer to a request. If this version doesn't know the request, the answer has no body.
	Answer(ctx context.Context, from string, f *limpetv1.PeerFrame) *limpetv1.PeerFrame
}

// Server reads the frames that other nodes send with [Calls].
type Server struct {
	handler Handler
	log     hclog.Logger

	mu    sync.Mutex
	conns map[*Frames]struct{}
}

// NewServer returns a server without connections.
func NewServer(handler Handler, log hclog.Logger) *Server {
	return &Server{handler: handler, log: log, conns: map[*Frames]struct{}{}}
}

// Serve reads frames from a connection until it breaks, and closes it. from is the verified name of the node that
// opened the connection.
func (s *Server) Serve(ctx context.Context, raw net.Conn, from string) {
	c := NewFrames(raw)
	s.mu.Lock()
	s.conns[c] = struct{}{}
	s.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	var answers sync.WaitGroup
	err := s.readFrames(ctx, c, from, &answers)
	cancel()
	_ = raw.Close()
	answers.Wait()
	s.mu.Lock()
	delete(s.conns, c)
	s.mu.Unlock()
	if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
		s.log.Debug("peer connection ended", "from", from, "error", err)
	}
}

// readFrames processes frames until an error occurs, and returns the error.
func (s *Server) readFrames(ctx context.Context, c *Frames, from string, answers *sync.WaitGroup) error {
	first, err := c.Read()
	if err != nil {
		return err
	}
	if name := first.GetHello().GetNode(); name != from {
		return fmt.Errorf("the other node claims to be node %q, but its certificate is for node %q", name, from)
	}
	slots := make(chan struct{}, maxRequestsPerNode)
	for {
		f, err := c.Read()
		if err != nil {
			return err
		}
		request, err := s.handler.Receive(c, from, f)
		switch {
		case err != nil:
			return err
		case !request:
			continue
		}
		// Requests wait in goroutines of their own, so that the next frames can be read. These may be heartbeats that
		// keep leases alive. The number of goroutines is limited by the number of callers at the other node.
		answers.Go(func() {
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				return
			}
			defer func() { <-slots }()
			a := s.handler.Answer(ctx, from, f)
			a.Id = f.GetId()
			_ = c.Write(a) // after an error, the goroutine that reads frames ends too
		})
	}
}

// Broadcast sends a frame to all nodes that have a connection to this one. It passes each write to spawn, which must
// run it in the background, because a write blocks while the other node doesn't read.
func (s *Server) Broadcast(f func() *limpetv1.PeerFrame, spawn func(func())) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		spawn(func() { _ = c.Write(f()) })
	}
}

// handshakeLimiter allows one inbound handshake at a time to use the processor. A handshake needs a third of a
// millisecond, and strangers can start thousands per second, which would delay Raft. After each use, the limiter stays
// locked for as long as it was used. So handshakes need at most half of a processor.
type handshakeLimiter chan struct{}

// acquire blocks until no other inbound handshake is being processed. The caller must call unlock when it is done.
func (l handshakeLimiter) acquire() (unlock func()) {
	l <- struct{}{}
	began := time.Now()
	return func() { time.AfterFunc(time.Since(began), func() { <-l }) }
}

// inboundHandshake is a handshake that another node began. It keeps the limiter locked, except while it waits for data.
type inboundHandshake struct {
	limiter  handshakeLimiter
	unlock   func()
	deadline time.Time // when the handshake must have ended
}

func (h *inboundHandshake) release() {
	if h.unlock != nil {
		h.unlock()
		h.unlock = nil
	}
}

// read releases the limiter while it waits for data. If it returns no error, the handshake has acquired the limiter
// again.
func (h *inboundHandshake) read(c *bufferedConn, b []byte) (int, error) {
	h.release()
	n, err := c.Conn.Read(b)
	if err != nil {
		return n, err
	}
	h.unlock = h.limiter.acquire()
	// SetDeadline fails if the connection was closed in the meantime, because there were too many handshakes.
	return n, c.SetDeadline(h.deadline)
}
