// Package gossipnet lets several memberlists share one gossip port, and protects them from invalid messages.
//
// A ring is one of these memberlists, with its own label and keys. Memberlist sends the unencrypted label before each
// packet and stream, and the port passes the message on to the ring with this label. Memberlist itself does not protect
// against harmful messages: it buffers up to 20 MiB of a stream before it checks the key, logs every invalid packet,
// and unpacks and allocates without a limit for anyone who has the key. Therefore a ring receives only messages that
// are encrypted with its key and that Limpet's own members send.
package gossipnet

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

const (
	// labelTimeout limits how long a stream may take to send its label.
	labelTimeout = 2 * time.Second
	// maxQueuedPackets limits the packets that wait for a busy ring. Further packets are dropped, which UDP allows.
	maxQueuedPackets = 256
	// maxBindAttempts limits the attempts to find a port. A port that is free for TCP may be in use for UDP.
	maxBindAttempts = 10
)

// Report is called for each rejected packet or stream, with its source address and the reason. Anyone who can reach the
// port can cause any number of calls.
type Report func(from, why string)

// Port is a gossip port that several memberlists share. Close stops its goroutines.
type Port struct {
	transport memberlist.Transport
	report    Report
	limiter   streamLimiter
	done      chan struct{}
	wg        sync.WaitGroup

	mu         sync.Mutex
	rings      map[string]*Ring
	unlabelled map[*stream]struct{}
	closed     bool
}

// Share returns a port that distributes the messages of a transport. The port owns the transport from then on.
func Share(inner memberlist.Transport, report Report) *Port {
	if report == nil {
		report = func(string, string) {}
	}
	p := &Port{
		transport: inner, report: report, done: make(chan struct{}),
		limiter: streamLimiter{limit: netlimit.DivideDescriptors().Gossip, memory: fairshare.New(maxBytes), bytes: map[netip.Prefix]int{}},
		rings:   map[string]*Ring{}, unlabelled: map[*stream]struct{}{},
	}
	p.wg.Go(p.run)
	return p
}

// Address returns the address that members at this port advertise: ip and port if they are set, or else the address of
// the transport.
func (p *Port) Address(ip string, port int) (net.IP, int, error) {
	return p.transport.FinalAdvertiseAddr(ip, port)
}

// isOwnAddress reports whether addr is the address of this port. This happens if the seed address is the name of a
// service that stands for all nodes.
func (p *Port) isOwnAddress(addr net.Addr) bool {
	ip, port, err := p.Address("", 0)
	to, ok := addr.(*net.TCPAddr)
	isSamePort := err == nil && ok && to.Port == port
	return isSamePort && (to.IP.Equal(ip) || to.IP.IsLoopback())
}

// Ring adds a memberlist to the port. It sets the label, the keys, the transport and the advertised address in mc, and
// returns that address.
func (p *Port) Ring(label string, keys *Keys, mc *memberlist.Config) (string, error) {
	ip, port, err := p.Address(mc.AdvertiseAddr, mc.AdvertisePort)
	if err == nil && port == 0 { // the transport has selected a free port
		_, port, err = p.Address("", 0)
	}
	if err != nil {
		return "", fmt.Errorf("find the gossip address to advertise: %w", err)
	}
	r := &Ring{port: p, label: label, keys: keys, packets: make(chan *memberlist.Packet, maxQueuedPackets), streams: make(chan net.Conn)}
	r.done = make(chan struct{})
	mc.AdvertiseAddr, mc.AdvertisePort = ip.String(), port
	mc.Label, mc.SkipInboundLabelCheck, mc.Keyring, mc.Transport = label, true, keys.ring, r
	mc.EnableCompression = false // compressed messages are refused
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rings[label] = r
	return (&memberlist.Node{Addr: ip, Port: uint16(port)}).Address(), nil
}

// Close closes the port. The memberlists must be shut down before.
func (p *Port) Close() error {
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.closed = true
	for s := range p.unlabelled {
		_ = s.raw.Close()
	}
	p.mu.Unlock()
	err := p.transport.Shutdown() // before run ends, because the transport may wait until run receives a packet or a stream
	close(p.done)
	p.wg.Wait()
	if err != nil {
		return fmt.Errorf("close the gossip port: %w", err)
	}
	return nil
}

func (p *Port) run() {
	for {
		select {
		case packet := <-p.transport.PacketCh():
			p.handlePacket(packet)
		case conn := <-p.transport.StreamCh():
			p.handleStream(conn)
		case <-p.done:
			return
		}
	}
}

func (p *Port) findRing(label string) (*Ring, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r := p.rings[label]; r != nil {
		return r, nil
	}
	return nil, errors.New("its gossip label is unknown")
}

func (p *Port) handlePacket(packet *memberlist.Packet) {
	buf, label, err := memberlist.RemoveLabelHeaderFromPacket(packet.Buf)
	if err != nil {
		p.reportRefusal(packet.From, err)
		return
	}
	r, err := p.findRing(label)
	if err == nil {
		err = r.check(buf)
	}
	if err != nil {
		p.reportRefusal(packet.From, err)
		return
	}
	packet.Buf = buf
	select {
	case r.packets <- packet:
	default:
	}
}

// handleStream makes room for a new stream and starts reading its label.
func (p *Port) handleStream(conn net.Conn) {
	s := &stream{Conn: conn, raw: conn, site: netlimit.Site(conn.RemoteAddr()), port: p, inbound: true}
	if out := p.limiter.addStream(s); out != nil {
		p.closeStreams(out)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		_ = s.Close()
		return
	}
	p.unlabelled[s] = struct{}{}
	p.wg.Go(func() {
		err := p.readLabel(s)
		p.mu.Lock()
		delete(p.unlabelled, s)
		p.mu.Unlock()
		if err != nil {
			_ = s.Close()
			p.reportRefusal(conn.RemoteAddr(), err)
		}
	})
}

// closeStreams closes streams that had to make room for others.
func (p *Port) closeStreams(list ...*stream) {
	for _, s := range list {
		_ = s.raw.Close()
		p.reportRefusal(s.raw.RemoteAddr(), errTooMuchData)
	}
}

// readLabel reads the label of a stream and passes the stream to its ring.
func (p *Port) readLabel(s *stream) error {
	if err := s.SetDeadline(time.Now().Add(labelTimeout)); err != nil {
		return err
	}
	rest, label, err := memberlist.RemoveLabelHeaderFromStream(s.Conn)
	if err != nil {
		return err
	}
	if s.ring, err = p.findRing(label); err != nil {
		return err
	}
	s.Conn = rest
	select {
	case s.ring.streams <- s:
		return nil
	case <-s.ring.done:
	case <-p.done:
	}
	return net.ErrClosed
}

// reportRefusal reports a rejected packet or stream, unless the other side has closed the connection.
func (p *Port) reportRefusal(from net.Addr, why error) {
	if errors.Is(why, net.ErrClosed) || errors.Is(why, io.ErrClosedPipe) || errors.Is(why, syscall.ECONNRESET) {
		return
	}
	p.report(from.String(), why.Error())
}
