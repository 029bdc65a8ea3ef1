package workerport

// This file reserves the numbers of ports. The TCP port itself can't be held, because the server must bind it. So a UDP socket
// with the same number is the reservation: it excludes all workers that share the loopback address, whatever their users and
// directories, and the operating system removes it with its last holder.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"time"
)

const (
	// The numbers are below the default range from which systems choose the ports of outgoing connections.
	firstNumber = 20000
	numberCount = 10000

	restorePause = 10 * time.Millisecond
)

// reserve reserves the number wanted, and waits up to patience for it. If wanted is 0, it chooses a free number at random, so
// that a client which remembers an old number rarely finds a new server there.
func reserve(wanted int, patience time.Duration) (int, reservation, error) {
	if wanted != 0 {
		r, err := reserveAgain(wanted, patience)
		return wanted, r, err
	}
	start := rand.N(numberCount) //nolint:gosec // the number is no secret
	for i := range numberCount {
		number := firstNumber + (start+i)%numberCount
		r, err := bindUDP(number)
		if err == nil {
			if err = checkTCP(number); err == nil {
				return number, r, nil
			}
			_ = r.Close()
		}
		if !isTaken(err) {
			return 0, nil, err
		}
	}
	return 0, nil, fmt.Errorf("all numbers from %d to %d are in use on 127.0.0.1", firstNumber, firstNumber+numberCount-1)
}

// reserveAgain doesn't check the TCP port, at which the instance's own code can still listen.
func reserveAgain(number int, patience time.Duration) (reservation, error) {
	if number < firstNumber || number >= firstNumber+numberCount {
		return nil, fmt.Errorf("the number is %d: must be from %d to %d", number, firstNumber, firstNumber+numberCount-1)
	}
	for giveUp := time.Now().Add(patience); ; time.Sleep(restorePause) {
		r, err := bindUDP(number)
		if err == nil {
			return r, nil
		}
		if !isTaken(err) || time.Now().After(giveUp) {
			return nil, fmt.Errorf("reserve %d again: %w", number, err)
		}
	}
}

func (p *port) address() string { return "127.0.0.1:" + strconv.Itoa(p.number) }

// dial connects to the port's server. On loopback, a dead peer is noticed without keep-alive probes.
func (p *port) dial(ctx context.Context) (*net.TCPConn, error) {
	c, err := (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp4", p.address())
	tcp, _ := c.(*net.TCPConn)
	return tcp, err
}
