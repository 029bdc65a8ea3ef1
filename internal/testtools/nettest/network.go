// Package nettest is a network in memory, for the simulator and for tests in virtual time. It replaces only the sockets,
// so TLS, gossip and the protocols between nodes run as they do over TCP and UDP.
//
// Hosts that accept connections are named n1, n2 and so on. Other hosts have another letter before their number.
package nettest

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

var (
	// ErrRefused means that nobody listens at an address.
	ErrRefused = errors.New("connection refused")
	errReset   = errors.New("connection reset")
)

// Link is a connection between two hosts in one direction.
type Link struct{ from, to string }

// Links returns the links from each host of from to each other host of to.
func Links(from, to []string) []Link {
	var out []Link
	for _, f := range from {
		for _, t := range to {
			if f != t {
				out = append(out, Link{f, t})
			}
		}
	}
	return out
}

// LinksBetween returns the links between two groups of hosts, in both directions.
func LinksBetween(a, b []string) []Link { return append(Links(a, b), Links(b, a)...) }

// Network connects the simulated hosts. A link that is cut loses packets. Data on TCP connections isn't lost, but waits
// until the link is restored, because TCP repeats it.
type Network struct {
	mu            sync.Mutex
	rng           *rand.Rand
	normal        Quality
	cuts          map[Link]int
	linkQualities map[Link]Quality
	endpoints     map[string]*Endpoint // host -> its current endpoint
	changed       chan struct{}        // closed when links are cut or restored
	addresses     addresses
}

// Quality describes the delay of packets on a link, and the shares of packets that are lost or repeated.
type Quality struct {
	Delay, Jitter time.Duration
	Loss, Repeat  float64
}

// New returns a network whose links have the quality normal, unless SetQuality changes them. rng decides about jitter
// and losses.
func New(rng *rand.Rand, normal Quality) *Network {
	return &Network{rng: rng, normal: normal, cuts: map[Link]int{}, linkQualities: map[Link]Quality{}, endpoints: map[string]*Endpoint{}, changed: make(chan struct{})}
}

// Cut cuts links. If several faults cut a link, it stays cut until all of them have ended.
func (n *Network) Cut(links []Link) { n.changeCuts(links, 1) }

// Restore undoes one cut of each link.
func (n *Network) Restore(links []Link) { n.changeCuts(links, -1) }

func (n *Network) changeCuts(links []Link, by int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, w := range links {
		if n.cuts[w] += by; n.cuts[w] <= 0 {
			delete(n.cuts, w)
		}
	}
	close(n.changed)
	n.changed = make(chan struct{})
}

// SetQuality sets the quality of links. If q is nil, the links have the normal quality again.
func (n *Network) SetQuality(links []Link, q *Quality) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, o := range links {
		if q == nil {
			delete(n.linkQualities, o)
		} else {
			n.linkQualities[o] = *q
		}
	}
}

// linkState reports whether packets can pass a link, and returns a channel that is closed when any link is cut or
// restored.
func (n *Network) linkState(w Link) (open bool, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cuts[w] == 0, n.changed
}

// IsOpen reports whether packets can pass from one host to another.
func (n *Network) IsOpen(from, to string) bool {
	ok, _ := n.linkState(Link{from, to})
	return ok
}

// deliveryState reports whether data of the process caller can pass a link now. This is not the case while the link is
// cut or the process is frozen. The returned channel is closed when this may have changed.
func (n *Network) deliveryState(w Link, caller *Endpoint) (open bool, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cuts[w] == 0 && !caller.frozen, n.changed
}

// drawTransit decides randomly what happens to a packet on a link: how long it takes, and whether it is lost or
// repeated.
func (n *Network) drawTransit(w Link) (took time.Duration, lost, repeated bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c, ok := n.linkQualities[w]
	if !ok {
		c = n.normal
	}
	took = c.Delay + time.Duration(n.rng.Int64N(int64(c.Jitter)+1))
	return took, n.rng.Float64() < c.Loss, n.rng.Float64() < c.Repeat
}

// tcpTransit returns how long data of a TCP connection takes to pass a link. Lost data is repeated, so it arrives late.
func (n *Network) tcpTransit(w Link) time.Duration {
	took, lost, _ := n.drawTransit(w)
	if lost {
		took += 200 * time.Millisecond
	}
	return took
}

// Cross blocks until a message has passed from one host to another. While the link is cut, the message waits.
func (n *Network) Cross(ctx context.Context, from, to string) error {
	w := Link{from, to}
	select {
	case <-time.After(n.tcpTransit(w)):
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		ok, changed := n.linkState(w)
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Endpoint is the connection of one process to the network. It implements cluster.Network.
type Endpoint struct {
	host      string
	net       *Network
	mu        sync.Mutex
	listeners map[string]*listener // by port
	frozen    bool                 // guarded by net.mu: the process is frozen, and so is the data of its connections
	packets   chan packet
	conns     map[*conn]struct{}
	closed    bool
	done      chan struct{}
}

type packet struct {
	data []byte
	from string
	at   time.Time
}

// GossipPort is the port of [Endpoint.Gossip].
const GossipPort = "7946"

// NewNodeEndpoint creates an endpoint for a new process of a node. The endpoint of the previous process must be closed.
func (n *Network) NewNodeEndpoint(host string) *Endpoint {
	p := n.NewClientEndpoint(host)
	p.packets = make(chan packet, 256)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.endpoints[host] = p
	return p
}

// NewClientEndpoint returns an endpoint that can connect to other hosts, but doesn't accept connections.
func (n *Network) NewClientEndpoint(host string) *Endpoint {
	return &Endpoint{host: host, net: n, listeners: map[string]*listener{}, conns: map[*conn]struct{}{}, done: make(chan struct{})}
}

// SetFrozen stops the delivery of data on the endpoint's connections if on is true, and resumes it otherwise.
func (p *Endpoint) SetFrozen(on bool) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	p.frozen = on
	close(p.net.changed)
	p.net.changed = make(chan struct{})
}

// CanReach reports whether data of the process can pass to a host and back now.
func (p *Endpoint) CanReach(host string) bool {
	there, _ := p.net.deliveryState(Link{p.host, host}, p)
	back, _ := p.net.deliveryState(Link{host, p.host}, p)
	return there && back
}

// Close disconnects the process from the network and resets its connections.
func (p *Endpoint) Close() {
	p.net.mu.Lock()
	if p.net.endpoints[p.host] == p {
		delete(p.net.endpoints, p.host)
	}
	p.net.mu.Unlock()
	p.mu.Lock()
	conns := p.conns
	p.conns = map[*conn]struct{}{}
	if !p.closed {
		p.closed = true
		close(p.done)
	}
	p.mu.Unlock()
	for c := range conns {
		c.reset()
	}
}

func (p *Endpoint) addConn(c *conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.conns[c] = struct{}{}
	return true
}

// Dial opens a connection to a port of another host.
func (p *Endpoint) Dial(ctx context.Context, addr string) (net.Conn, error) {
	host, service, err := p.net.HostOf(addr)
	if err != nil {
		return nil, err
	}
	if err := p.net.Cross(ctx, p.host, host); err != nil {
		return nil, err
	}
	p.net.mu.Lock()
	other := p.net.endpoints[host]
	p.net.mu.Unlock()
	if err := p.net.Cross(ctx, host, p.host); err != nil {
		return nil, err
	}
	if other == nil {
		return nil, ErrRefused
	}
	mine, theirs := newConnPair(p, other, service)
	if !p.addConn(mine) || !other.addConn(theirs) || !other.offerConn(service, theirs) {
		return nil, errors.Join(ErrRefused, mine.Close(), theirs.Close())
	}
	return mine, nil
}

func (p *Endpoint) isListening(port string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeners[port] != nil
}

// offerConn passes a new connection to the listener of a port. It returns false if nobody listens there, or if too many
// connections wait.
func (p *Endpoint) offerConn(port string, c *conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.listeners[port]
	if l == nil {
		return false
	}
	select {
	case l.waiting <- c:
		return true
	default:
		return false
	}
}

// Send sends a packet to the gossip port of another host.
func (p *Endpoint) Send(data []byte, addr string) error {
	host, _, err := p.net.HostOf(addr)
	if errors.Is(err, ErrRefused) {
		return nil // like UDP, don't report that nobody received the packet
	}
	if err != nil {
		return err
	}
	w := Link{p.host, host}
	took, lost, repeated := p.net.drawTransit(w)
	if lost || !p.net.IsOpen(p.host, host) {
		return nil
	}
	copied := append([]byte(nil), data...)
	deliver := func() {
		p.net.mu.Lock()
		other := p.net.endpoints[host]
		p.net.mu.Unlock()
		if other == nil || !other.isListening(GossipPort) || !p.net.IsOpen(p.host, host) {
			return
		}
		select {
		case other.packets <- packet{copied, p.net.AddrOf(p.host, GossipPort), time.Now()}:
		default: // drop the packet, because the buffer of the receiver is full
		}
	}
	time.AfterFunc(took, deliver)
	if repeated {
		time.AfterFunc(2*took, deliver)
	}
	return nil
}

// Reset restores all links and their normal quality.
func (n *Network) Reset() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cuts)
	clear(n.linkQualities)
	close(n.changed)
	n.changed = make(chan struct{})
}
