//go:build unix

package tunnel

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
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
		borrowed *buffer
		n        int
		errno    error
	)
	tryRead := func(fd uintptr) (isDone bool) {
		borrowed = borrowBuffer()
		for errno = syscall.EINTR; errors.Is(errno, syscall.EINTR); {
			n, errno = syscall.Read(int(fd), borrowed[:])
		}
		if n <= 0 {
			buffers.Put(borrowed)
			borrowed = nil
		}
		return !errors.Is(errno, syscall.EAGAIN)
	}
	return func() ([]byte, *buffer, error) {
		switch err := socket.Read(tryRead); {
		case err != nil:
			return nil, nil, err
		case errno != nil:
			return nil, nil, os.NewSyscallError("read", errno)
		case n == 0:
			return nil, nil, io.EOF
		}
		return borrowed[:n], borrowed, nil
	}
}
