package grpcframe

import (
	"encoding/binary"
	"time"
)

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
