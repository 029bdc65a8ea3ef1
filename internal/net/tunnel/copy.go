package tunnel

// io.Copy holds its buffer while it waits for bytes. Thousands of idle WebSockets would hold thousands of buffers, and small buffers
// would make bulk slow. So the readers here borrow a large buffer only when bytes have arrived.

import (
	"cmp"
	"io"
	"sync"
)

const (
	// FrameDataBytes is the largest write that needs only one frame, and so the best size for a buffer.
	FrameDataBytes = maxFrameBytes - headerBytes
	// idleBufferBytes is no round number, because a message of exactly this size leaves a large buffer waiting.
	idleBufferBytes = 2039
)

type buffer [FrameDataBytes]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }} //nolint:gochecknoglobals // all connections share the buffers

func borrowBuffer() *buffer { return buffers.Get().(*buffer) } //nolint:forcetypeassert // the pool has no other type

// readFunc waits for bytes. If borrowed isn't nil, it contains data, and the caller must return it to buffers.
type readFunc func() (data []byte, borrowed *buffer, err error)

// Copy is like [io.Copy], but holds no large buffer while src is idle. It holds no buffer at all for a [Stream] and, on Unix, for a
// network connection with the method SyscallConn, whose socket it reads without calling Read.
func Copy(dst io.Writer, src io.Reader) (written int64, err error) {
	written, readErr, writeErr := copyAll(dst, src)
	return written, cmp.Or(writeErr, readErr)
}

// copyAll copies until the end of src, or until the first error.
func copyAll(dst io.Writer, src io.Reader) (written int64, readErr, writeErr error) {
	read := newReadFunc(src)
	for readErr == nil && writeErr == nil {
		var data []byte
		var borrowed *buffer
		if data, borrowed, readErr = read(); len(data) > 0 {
			var n int
			n, writeErr = dst.Write(data)
			written += int64(n)
		}
		if borrowed != nil {
			buffers.Put(borrowed)
		}
	}
	if readErr == io.EOF { //nolint:errorlint // an error that wraps io.EOF is the failure of a tunnel, and no orderly end
		readErr = nil
	}
	return written, readErr, writeErr
}

func newReadFunc(src io.Reader) readFunc {
	if stream, ok := src.(*Stream); ok {
		return func() ([]byte, *buffer, error) {
			if _, err := stream.Read(nil); err != nil {
				return nil, nil, err
			}
			return readBorrowed(stream)
		}
	}
	if read := newSocketReadFunc(src); read != nil {
		return read
	}
	// Other readers can't wait without a buffer. They wait with a small one, and get a large one after a read that has filled its buffer.
	idle, hasMore := make([]byte, idleBufferBytes), false
	return func() ([]byte, *buffer, error) {
		if hasMore {
			data, borrowed, err := readBorrowed(src)
			hasMore = len(data) == FrameDataBytes
			return data, borrowed, err
		}
		n, err := src.Read(idle)
		hasMore = n == len(idle)
		return idle[:n], nil, err
	}
}

func readBorrowed(src io.Reader) ([]byte, *buffer, error) {
	borrowed := borrowBuffer()
	n, err := src.Read(borrowed[:])
	return borrowed[:n], borrowed, err
}
