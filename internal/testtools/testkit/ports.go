package testkit

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// Tests reserve ports in blocks. The blocks are below the ports that systems choose for outgoing connections and for
// port 0, so only another test could take them.
const (
	firstTestPort = 10000
	portsPerBlock = 50 // enough for a development cluster of five nodes, which doesn't use the last one
	portBlocks    = 200
)

// FreePorts returns the first of 49 consecutive ports that are free on 127.0.0.1. No other test gets them before this
// test has ended, not even a test in another process. So nodes can open them later, and again after a restart.
func FreePorts(tb testing.TB) int {
	tb.Helper()
	first, release, err := ReservePorts()
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(release)
	return first
}

// FreeAddr returns an address on 127.0.0.1 with a port from [FreePorts].
func FreeAddr(tb testing.TB) string {
	tb.Helper()
	return loopbackAddr(FreePorts(tb))
}

// ReservePorts is like [FreePorts], for nodes that several tests share. The ports are reserved until release is called.
func ReservePorts() (first int, release func(), err error) {
	start := rand.N(portBlocks) //nolint:gosec // a random start only makes it rare that a block is used again at once
	for i := range portBlocks {
		first = firstTestPort + portsPerBlock*((start+i)%portBlocks)
		// The reservation is a listener on the last port, which the system also closes if the process crashes.
		reservation, err := listenTCP(first + portsPerBlock - 1)
		if err != nil {
			continue
		}
		release = func() { _ = reservation.Close() }
		if arePortsFree(first, portsPerBlock-1) {
			return first, release, nil
		}
		release()
	}
	return 0, nil, fmt.Errorf("found no %d consecutive free ports from %d to %d", portsPerBlock, firstTestPort, firstTestPort+portsPerBlock*portBlocks)
}

func arePortsFree(first, count int) bool {
	for port := first; port < first+count; port++ {
		ln, err := listenTCP(port)
		if err != nil {
			return false
		}
		_ = ln.Close()
	}
	return true
}

func listenTCP(port int) (net.Listener, error) {
	return new(net.ListenConfig).Listen(context.Background(), "tcp", loopbackAddr(port))
}

func loopbackAddr(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }
