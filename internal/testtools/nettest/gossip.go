package nettest

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

// Gossip opens the gossip port for streams and packets.
func (p *Endpoint) Gossip() (memberlist.Transport, error) {
	ln, err := p.Listen(":" + GossipPort)
	if err != nil {
		return nil, err
	}
	g := &gossipTransport{endpoint: p, listener: ln, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), done: make(chan struct{})}
	go g.receive()
	go g.accept()
	return g, nil
}

// gossipTransport implements [memberlist.Transport] for one host of the simulated network.
type gossipTransport struct {
	endpoint *Endpoint
	listener net.Listener
	packets  chan *memberlist.Packet
	streams  chan net.Conn
	done     chan struct{}
}

func (g *gossipTransport) receive() {
	for {
		select {
		case p := <-g.endpoint.packets:
			select {
			case g.packets <- &memberlist.Packet{Buf: p.data, From: netAddr(p.from), Timestamp: p.at}:
			case <-g.done:
				return
			}
		case <-g.done:
			return
		}
	}
}

func (g *gossipTransport) accept() {
	for {
		c, err := g.listener.Accept()
		if err != nil {
			return
		}
		select {
		case g.streams <- c:
		case <-g.done:
			_ = c.Close()
			return
		}
	}
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (g *gossipTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	host, _, err := net.SplitHostPort(g.endpoint.net.AddrOf(g.endpoint.host, GossipPort))
	return net.ParseIP(host), 7946, err
}

// WriteTo implements memberlist.Transport.
func (g *gossipTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	return time.Now(), g.endpoint.Send(b, addr)
}

// PacketCh implements memberlist.Transport.
func (g *gossipTransport) PacketCh() <-chan *memberlist.Packet { return g.packets }

// DialTimeout implements memberlist.Transport.
func (g *gossipTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return g.endpoint.Dial(ctx, addr)
}

// StreamCh implements memberlist.Transport.
func (g *gossipTransport) StreamCh() <-chan net.Conn { return g.streams }

// Shutdown implements memberlist.Transport.
func (g *gossipTransport) Shutdown() error {
	close(g.done)
	return g.listener.Close()
}
