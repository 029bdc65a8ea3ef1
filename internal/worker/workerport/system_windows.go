package workerport

// On Windows, a port starts no process, so no supervisor needs the reservation or the folder's lock.

import (
	"errors"
	"io"
	"net"
	"os"

	"golang.org/x/sys/windows"
)

// reservation is a bound UDP socket.
type reservation = io.Closer

func bindUDP(number int) (reservation, error) {
	return net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: number})
}

func checkTCP(number int) error {
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: number})
	if err != nil {
		return err
	}
	return listener.Close()
}

// isTaken also accepts the error for a range that Windows has set aside.
func isTaken(err error) bool {
	return errors.Is(err, windows.WSAEADDRINUSE) || errors.Is(err, windows.WSAEACCES)
}

func duplicate(*os.File) (*os.File, error) { return nil, nil }

func (*port) heldFiles() []*os.File { return nil }
