// Package grpcframe follows the HTTP/2 frames and the gRPC messages in the data of a connection, because the gRPC library
// shows only complete messages.
package grpcframe

import (
	"encoding/binary"
	"time"
)

// Constants of HTTP/2; see RFC 9113, sections 4.1 and 6.
const (
	PrefaceSize     = len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	frameHeaderSize = 9

	Data          = 0
	Headers       = 1
	resetFrame    = 3
	endStreamFlag = 1
	Padded        = 8

	pingFrame, continuationFrame = 6, 9
	endHeadersFlag               = 4
)

// ProgressPing is the frame that a server sends while a message arrives slowly. The client's own pings wait behind that
// message, so it would otherwise take the server for dead. Clients that don't know the content answer it like any ping.
const ProgressPing = "\x00\x00\x08\x06\x00\x00\x00\x00\x00progress"

// Reader splits the data of a connection into HTTP/2 frames. The data may arrive in pieces of any size.
type Reader struct {
	head     [frameHeaderSize]byte // header of the latest frame
	headRead int                   // bytes of the header that have arrived
	Size     int                   // length of the frame's content
	left     int                   // bytes of the content that are still missing
}

// Next returns the part of b that belongs to the content of the current frame, and the rest of b. It also reports
// whether the frame is complete.
func (f *Reader) Next(b []byte) (content, rest []byte, ended bool) {
	if f.headRead < frameHeaderSize {
		n := copy(f.head[f.headRead:], b)
		if f.headRead, b = f.headRead+n, b[n:]; f.headRead < frameHeaderSize {
			return nil, nil, false
		}
		f.Size = int(f.head[0])<<16 | int(f.head[1])<<8 | int(f.head[2])
		f.left = f.Size
	}
	n := min(f.left, len(b))
	if f.left -= n; f.left == 0 {
		f.headRead = 0
	}
	return b[:n], b[n:], f.left == 0
}

// Kind returns the type of the current frame.
func (f *Reader) Kind() byte { return f.head[3] }

// HasFlag reports whether the current frame has a flag.
func (f *Reader) HasFlag(flag byte) bool { return f.head[4]&flag != 0 }

// Stream returns the stream ID of the current frame.
func (f *Reader) Stream() uint32 { return binary.BigEndian.Uint32(f.head[5:]) &^ (1 << 31) }

// IsProgressPing reports whether the current frame, which has the given content, is [ProgressPing].
func (f *Reader) IsProgressPing(content []byte) bool {
	return f.Kind() == pingFrame && string(content) == ProgressPing[frameHeaderSize:]
}

// AllowsAnyFrame reports whether the data so far ends with a complete frame that needs no continuation.
func (f *Reader) AllowsAnyFrame() bool {
	if f.headRead > 0 {
		return false
	}
	hasHeaders := f.Kind() == Headers || f.Kind() == continuationFrame
	return !hasHeaders || f.HasFlag(endHeadersFlag)
}

// EndsStream reports whether the sender of the frame closes the stream with it.
func (f *Reader) EndsStream() bool {
	if f.Kind() == resetFrame {
		return true
	}
	return f.Kind() <= Headers && f.HasFlag(endStreamFlag)
}

// SlowAfter is the time from which an incomplete message counts as slow.
const SlowAfter = 250 * time.Millisecond

// messageHeaderSize is the length of the header before each gRPC message. It contains a flag for compression and the
// length of the message.
const messageHeaderSize = 5

// Message is the latest message of a stream. The server keeps its data in memory. It keeps even a complete message
// until the next one starts or the stream ends.
type Message struct {
	head       [messageHeaderSize]byte
	headRead   int       // bytes of the header that have arrived
	left       int64     // bytes of the message that are still missing
	Kept       int64     // bytes that the server keeps in memory
	EndUnknown bool      // set after a padded frame, because the end of the message is then unknown; gRPC clients send no such frames
	beganAt    time.Time // zero if the message has arrived in one piece
}

// IsSlow reports whether the first piece of the message has arrived at least [SlowAfter] ago.
func (m *Message) IsSlow() bool { return !m.beganAt.IsZero() && time.Since(m.beganAt) >= SlowAfter }

// IsComplete reports whether the whole message has arrived.
func (m *Message) IsComplete() bool {
	return m.headRead == messageHeaderSize && m.left == 0 && !m.EndUnknown
}

// Add counts data of the stream. The data can contain the end of this message, and further messages.
func (m *Message) Add(b []byte) {
	for len(b) > 0 {
		if m.IsComplete() {
			*m = Message{}
		}
		n := len(b)
		switch {
		case m.EndUnknown:
		case m.headRead < messageHeaderSize:
			n = copy(m.head[m.headRead:], b)
			if m.headRead += n; m.headRead == messageHeaderSize {
				m.left = int64(binary.BigEndian.Uint32(m.head[1:]))
			}
		default:
			n = int(min(m.left, int64(n)))
			m.left -= int64(n)
		}
		m.Kept += int64(n)
		b = b[n:]
	}
	if m.left > 0 && m.beganAt.IsZero() {
		m.beganAt = time.Now()
	}
}
