//go:build unix

package tunnel

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"

	pool "github.com/libp2p/go-buffer-pool"
)

// newSocketReadFunc returns a function that reads the socket of src, and has no buffer while it waits. It returns nil if src has no socket.
func newSocketReadFunc(src io.Reader) readFunc {
	conn, ok := src.(interface {
		net.Conn
		syscall.Conn
	})
	if !ok {
		return nil
	}
	socket, err := conn.SyscallConn()
	if err != nil {
		return nil
	}
	var (
		borrowed []byte
		n        int
		errno    error
	)
	tryRead := func(fd uintptr) (isDone bool) {
		borrowed = pool.Get(FrameDataBytes)
		for errno = syscall.EINTR; errors.Is(errno, syscall.EINTR); {
			n, errno = syscall.Read(int(fd), borrowed)
		}
		if n <= 0 {
			pool.Put(borrowed)
			borrowed = nil
		}
		return !errors.Is(errno, syscall.EAGAIN)
	}
	return func() ([]byte, bool, error) {
		switch err := socket.Read(tryRead); {
		case err != nil:
			return nil, false, err
		case errno != nil:
			return nil, false, os.NewSyscallError("read", errno)
		case n == 0:
			return nil, false, io.EOF
		}
		return borrowed[:n], true, nil
	}
}
