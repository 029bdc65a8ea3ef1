package nodetest

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
)

// bufferSize is the number of bytes that a connection holds in each direction.
const bufferSize = 64 << 10

// Network connects clients and servers in memory, so that tests can use virtual time. Its zero value is ready to use.
type Network struct {
	mu        sync.Mutex
	listeners map[string]*bufconn.Listener // by address
}

// Listen returns a listener, and the address at which [Network.DialOption] reaches it.
func (w *Network) Listen() (ln net.Listener, addr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.listeners == nil {
		w.listeners = map[string]*bufconn.Listener{}
	}
	addr = fmt.Sprintf("127.0.0.1:%d", len(w.listeners)+1) // clients need no TLS and no resolver for such an address
	w.listeners[addr] = bufconn.Listen(bufferSize)
	return w.listeners[addr], addr
}

// Start starts a node in the network. It stops at the end of the test.
func (w *Network) Start(tb testing.TB) *Node {
	tb.Helper()
	ln, addr := w.Listen()
	return serve(tb, ln, addr)
}

// Restart starts a new node at the address of a node that has stopped.
func (w *Network) Restart(tb testing.TB, stopped *Node) *Node {
	tb.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.listeners[stopped.Addr] = bufconn.Listen(bufferSize)
	return serve(tb, w.listeners[stopped.Addr], stopped.Addr)
}

// DialOption makes a gRPC client connect through the network.
func (w *Network) DialOption() grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		w.mu.Lock()
		ln := w.listeners[addr]
		w.mu.Unlock()
		if ln == nil {
			return nil, fmt.Errorf("no server listens at %s", addr)
		}
		return ln.DialContext(ctx)
	})
}
