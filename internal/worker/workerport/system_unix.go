//go:build unix

package workerport

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// reservation is a bound UDP socket.
type reservation = *os.File

func bindUDP(number int) (reservation, error) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	socket, err := bind(unix.SOCK_DGRAM, number)
	if err != nil {
		return nil, err
	}
	unix.CloseOnExec(socket)
	return os.NewFile(uintptr(socket), "reservation"), nil
}

// checkTCP returns an error unless any server can bind the number. Unlike package net, it doesn't set SO_REUSEADDR, because a
// server may not set it either. It excludes forks, because a child would keep the port bound until its exec.
func checkTCP(number int) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	socket, err := bind(unix.SOCK_STREAM, number)
	if err != nil {
		return err
	}
	return unix.Close(socket)
}

func bind(kind, number int) (socket int, err error) {
	if socket, err = unix.Socket(unix.AF_INET, kind, 0); err != nil {
		return 0, os.NewSyscallError("socket", err)
	}
	if err := unix.Bind(socket, &unix.SockaddrInet4{Port: number, Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		_ = unix.Close(socket)
		return 0, os.NewSyscallError("bind", err)
	}
	return socket, nil
}

func isTaken(err error) bool { return errors.Is(err, unix.EADDRINUSE) }

// duplicate returns another descriptor of the same open file, which shares its lock.
func duplicate(file *os.File) (*os.File, error) {
	raw, err := file.SyscallConn()
	if err != nil {
		return nil, err
	}
	var descriptor int
	if closed := raw.Control(func(original uintptr) { descriptor, err = unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 0) }); closed != nil {
		return nil, closed
	}
	if err != nil {
		return nil, os.NewSyscallError("fcntl", err)
	}
	return os.NewFile(uintptr(descriptor), file.Name()), nil
}

// heldFiles returns the files that a supervisor keeps open until its processes have ended.
func (p *port) heldFiles() []*os.File {
	if p.inst.lock == nil {
		return []*os.File{p.reservation}
	}
	return []*os.File{p.reservation, p.inst.lock}
}
