package tunnel

// yamux gives each stream a window of its own, so the acceptor would hold a full window for each connection whose server has stopped
// reading. The acceptor can't limit this memory. If it stopped reading the tunnel, all keys would stall. If it cut connections,
// uploads would fail that only wait for a busy server. So the opener limits each stream's backlog: the bytes that it has sent, and
// that the acceptor hasn't passed on yet.
//
// Each stream can have ownBacklog, and borrows the rest from its key and from the session. A stream that can borrow nothing still
// advances by its own part in each round trip. Otherwise, a server would wait for ever if it reads one upload while others have borrowed all.
//
// The acceptor confirms the bytes that it has passed on, in a window update for the stream's ID plus one. Only the opener opens
// streams, and its IDs are odd, so yamux ignores these frames. The acceptor's first frame confirms nothing, and announces the others.
// Without it, the opener limits nothing.

import (
	"encoding/binary"
	"fmt"
	"time"
)

const (
	ownBacklog = 32 << 10
	// keyBacklog is enough for a few streams with full windows, and sessionBacklog for eight keys that have stalled.
	keyBacklog, sessionBacklog = 4 << 20, 32 << 20
	// minConfirmedBytes spares small requests a frame each. It must be less than ownBacklog, or a stream could wait for a
	// confirmation that is never due.
	minConfirmedBytes = ownBacklog / 2
	// confirmationDelay is how long the confirmation of a large frame waits for the next frame.
	confirmationDelay = 2 * time.Millisecond
)

// backlog is the opener's account of one stream. The session's mu guards it.
type backlog struct {
	key   string
	bytes int
	// hasEnded is true if the stream accepts no more bytes. Its writes then go to yamux, which returns the error.
	hasEnded bool
	shrunk   chan struct{}
}

// awaitRoom waits until a stream can send a part of size bytes, adds that part to its backlog, and returns its size.
func (s *Session) awaitRoom(b *backlog, size int) int {
	for s.hasConfirmations.Load() && !s.mux.IsClosed() {
		if n := s.reserveRoom(b, size); n > 0 {
			return n
		}
		select {
		case <-b.shrunk:
		case <-s.mux.CloseChan():
		}
	}
	return size
}

func (s *Session) reserveRoom(b *backlog, size int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.hasEnded {
		return size
	}
	room := max(0, ownBacklog-b.bytes)
	if size > room {
		room += min(keyBacklog-s.borrowedByKey[b.key], sessionBacklog-s.borrowed)
	}
	size = min(size, room, FrameDataBytes)
	s.resizeBacklog(b, b.bytes+size)
	return size
}

// resizeBacklog sets the size of a backlog, and borrows or returns the difference. The caller must hold mu.
func (s *Session) resizeBacklog(b *backlog, bytes int) {
	if more := max(0, bytes-ownBacklog) - max(0, b.bytes-ownBacklog); more != 0 {
		s.borrowed += more
		if s.borrowedByKey[b.key] += more; s.borrowedByKey[b.key] == 0 {
			delete(s.borrowedByKey, b.key)
		}
	}
	if bytes < b.bytes {
		notify(b.shrunk)
	}
	b.bytes = bytes
}

// endBacklog returns all that a stream has borrowed. The caller must hold mu.
func (s *Session) endBacklog(b *backlog) {
	b.hasEnded = true
	s.resizeBacklog(b, 0)
}

// passedOn is called when a frame of the stream with n bytes has been passed on.
//
// A confirmation for each frame would cost an upload a twentieth of its rate. A large frame shows that the opener could borrow, so its
// confirmation waits for more, like a delayed acknowledgement of TCP.
func (s *Stream) passedOn(n int) {
	if s.backlog != nil { // only the acceptor confirms
		return
	}
	switch total := s.unconfirmed.Add(int64(n)); {
	case total < minConfirmedBytes:
	case n < FrameDataBytes/2 || total >= maxWindow:
		s.confirm()
	case s.lateConfirmation == nil:
		s.lateConfirmation = time.AfterFunc(confirmationDelay, s.confirm)
	default:
		s.lateConfirmation.Reset(confirmationDelay)
	}
}

func (s *Stream) confirm() {
	if n := s.unconfirmed.Swap(0); n > 0 {
		s.session.confirm(s.raw.StreamID(), int(n))
	}
}

// confirm reports to the opener that n more bytes of the stream id have been passed on.
func (s *Session) confirm(id uint32, n int) {
	header := [headerBytes]byte{1: typeWindowUpdate}
	binary.BigEndian.PutUint32(header[4:], id+1)
	binary.BigEndian.PutUint32(header[8:], uint32(n))
	if _, err := s.conn.Write(header[:]); err != nil { // a part of the frame may have been written
		s.cancel(fmt.Errorf("the tunnel has ended: %w", err))
	}
}
