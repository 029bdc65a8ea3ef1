package tunnel

// io.Copy holds its buffer while it waits for bytes. Thousands of idle WebSockets would hold thousands of buffers, and small buffers
// would make bulk slow. So the readers here borrow a large buffer only when bytes have arrived.

import (
	"cmp"
	"io"

	pool "github.com/libp2p/go-buffer-pool"
)

const (
	// FrameDataBytes is the largest write that needs only one frame, and so the best size for a buffer.
	FrameDataBytes = maxFrameBytes - headerBytes
	// idleBufferBytes is no round number, because a message of exactly this size leaves a large buffer waiting.
	idleBufferBytes = 2039
)

// readFunc waits for bytes. If isBorrowed is true, the caller must return data to the pool.
type readFunc func() (data []byte, isBorrowed bool, err error)

// Copy is like [io.Copy], but holds no large buffer while src is idle. It holds no buffer at all for a [Stream] and, on Unix, for a
// network connection with the method SyscallConn, whose socket it reads without calling Read.
func Copy(dst io.Writer, src io.Reader) (written int64, err error) {
	written, readErr, writeErr := copyAll(dst, src)
	return written, cmp.Or(writeErr, readErr)
}

// copyAll copies until the end of src, or until the first error.
func copyAll(dst io.Writer, src io.Reader) (written int64, readErr, writeErr error) {
	read := newReadFunc(src)
	stream, _ := src.(*Stream)
	for readErr == nil && writeErr == nil {
		var data []byte
		var isBorrowed bool
		if data, isBorrowed, readErr = read(); len(data) > 0 {
			var n int
			n, writeErr = dst.Write(data)
			if written += int64(n); stream != nil {
				stream.passedOn(n)
			}
		}
		if isBorrowed {
			pool.Put(data)
		}
	}
	if readErr == io.EOF { //nolint:errorlint // an error that wraps io.EOF is the failure of a tunnel, and no orderly end
		readErr = nil
	}
	return written, readErr, writeErr
}

func newReadFunc(src io.Reader) readFunc {
	if stream, ok := src.(*Stream); ok {
		return func() ([]byte, bool, error) {
			if _, err := stream.Read(nil); err != nil {
				return nil, false, err
			}
			// A write can block for long, so its buffer must not be larger than the backlog allows.
			return readBorrowed(stream, int(min(max(stream.unread.Load(), 1), FrameDataBytes)))
		}
	}
	if read := newSocketReadFunc(src); read != nil {
		return read
	}
	// Other readers can't wait without a buffer. They wait with a small one, and get a large one after a read that has filled its buffer.
	idle, hasMore := make([]byte, idleBufferBytes), false
	return func() ([]byte, bool, error) {
		if hasMore {
			data, isBorrowed, err := readBorrowed(src, FrameDataBytes)
			hasMore = len(data) == FrameDataBytes
			return data, isBorrowed, err
		}
		n, err := src.Read(idle)
		hasMore = n == len(idle)
		return idle[:n], false, err
	}
}

func readBorrowed(src io.Reader, size int) ([]byte, bool, error) {
	buffer := pool.Get(size)
	n, err := src.Read(buffer)
	return buffer[:n], true, err
}
