package nodetest

import (
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
)

// Tunnel is the node's end of a worker's tunnel.
type Tunnel struct {
	*tunnel.Session

	WorkerID string
	Header   metadata.MD
}

// IsOpen reports whether neither end has closed the tunnel.
func (t *Tunnel) IsOpen() bool {
	select {
	case <-t.Done():
		return false
	default:
		return true
	}
}

// OpenTunnel accepts a tunnel, and adds it to [Node.Tunnels]. The node's name is its address.
func (n *Node) OpenTunnel(stream grpc.BidiStreamingServer[limpetv1.TunnelData, limpetv1.TunnelData]) error {
	if err := n.nextError("OpenTunnel"); err != nil {
		return err
	}
	first, err := stream.Recv()
	if err == nil {
		err = stream.Send(&limpetv1.TunnelData{Node: n.Addr})
	}
	if err != nil {
		return err
	}
	session, err := tunnel.NewOpener(tunnel.NewConn(stream, nil))
	if err != nil {
		return err
	}
	header, _ := metadata.FromIncomingContext(stream.Context())
	n.Tunnels <- &Tunnel{session, first.GetWorkerId(), header}
	<-session.Done()
	return nil
}

// AddAddress makes a node listen at a further address, like a load balancer in front of it. It returns this address.
func (w *Network) AddAddress(n *Node) string {
	ln, addr := w.Listen()
	go func() { _ = n.server.Serve(ln) }() // returns when the node stops
	return addr
}

// countingListener counts the connections that it has accepted.
type countingListener struct {
	net.Listener

	count *atomic.Int32
}

// Accept implements net.Listener.
func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.count.Add(1)
	}
	return conn, err
}
