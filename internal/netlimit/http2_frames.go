package netlimit

import "encoding/binary"

// Constants of HTTP/2; see RFC 9113, sections 4.1 and 6.
const (
	prefaceSize     = len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	frameHeaderSize = 9

	dataFrame, headersFrame, resetFrame = 0, 1, 3
	endStreamFlag, paddedFlag           = 1, 8
)

// frameReader splits the data of a connection into HTTP/2 frames. The data may arrive in pieces of any size.
type frameReader struct {
	head     [frameHeaderSize]byte // header of the latest frame
	headRead int                   // bytes of the header that have arrived
	size     int                   // length of the frame's content
	left     int                   // bytes of the content that are still missing
}

// next returns the part of b that belongs to the content of the current frame, and the rest of b. It also reports
// whether the frame is complete.
func (f *frameReader) next(b []byte) (content, rest []byte, ended bool) {
	if f.headRead < frameHeaderSize {
		n := copy(f.head[f.headRead:], b)
		if f.headRead, b = f.headRead+n, b[n:]; f.headRead < frameHeaderSize {
			return nil, nil, false
		}
		f.size = int(f.head[0])<<16 | int(f.head[1])<<8 | int(f.head[2])
		f.left = f.size
	}
	n := min(f.left, len(b))
	if f.left -= n; f.left == 0 {
		f.headRead = 0
	}
	return b[:n], b[n:], f.left == 0
}

func (f *frameReader) kind() byte             { return f.head[3] }
func (f *frameReader) hasFlag(flag byte) bool { return f.head[4]&flag != 0 }
func (f *frameReader) stream() uint32         { return binary.BigEndian.Uint32(f.head[5:]) &^ (1 << 31) }

// endsStream reports whether the sender of the frame closes the stream with it.
func (f *frameReader) endsStream() bool {
	return f.kind() == resetFrame || f.kind() <= headersFrame && f.hasFlag(endStreamFlag)
}
