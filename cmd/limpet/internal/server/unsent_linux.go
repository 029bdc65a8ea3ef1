package server

import (
	"cmp"
	"net"

	"golang.org/x/sys/unix"
)

// limitUnsentBytes makes writes wait while the kernel holds more than limit bytes that it hasn't sent yet. A small send buffer would
// also count the bytes on their way, and so limit a download from a port to about 2 MB/s at a round trip of 50 ms.
func limitUnsentBytes(conn *net.TCPConn, limit int) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var optionErr error
	err = raw.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, limit)
	})
	return cmp.Or(err, optionErr)
}
