package gossipnet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-sockaddr"
	"github.com/hashicorp/memberlist"
)

const (
	// maxPacket is the maximum size of a UDP packet.
	maxPacket = 64 << 10
	// socketBuffer is the size of the system's receive buffer, if the system allows that much.
	socketBuffer = 2 << 20
	// acceptPause is the pause after a failed accept, for example without free file descriptors.
	acceptPause = 50 * time.Millisecond
)

// sockets is a transport with a TCP and a UDP socket on the same port. Memberlist's own transport allocates 64 KiB for
// each packet, so anyone could fill the memory of a node with packets of one byte.
type sockets struct {
	tcp     *net.TCPListener
	udp     *net.UDPConn
	packets chan *memberlist.Packet
	streams chan net.Conn
	log     *log.Logger
	done    chan struct{}
	once    sync.Once
	wg      sync.WaitGroup
}

// Listen opens TCP and UDP sockets on the same port. Port 0 selects a free one.
func Listen(ip string, port int, logger *log.Logger) (memberlist.Transport, error) {
	var err error
	for range maxBindAttempts {
		var s *sockets
		if s, err = open(net.ParseIP(ip), port); err == nil {
			s.log = logger
			s.wg.Go(s.receive)
			s.wg.Go(s.accept)
			return s, nil
		}
		if port != 0 {
			break
		}
	}
	return nil, fmt.Errorf("listen for gossip on %s port %d: %w", ip, port, err)
}

func open(ip net.IP, port int) (*sockets, error) {
	tcp, err := net.ListenTCP("tcp", &net.TCPAddr{IP: ip, Port: port})
	if err != nil {
		return nil, err
	}
	udp, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip, Port: portOf(tcp)})
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	for size := socketBuffer; size > 0 && udp.SetReadBuffer(size) != nil; size /= 2 {
	}
	return &sockets{tcp: tcp, udp: udp, packets: make(chan *memberlist.Packet, maxQueuedPackets), streams: make(chan net.Conn), done: make(chan struct{})}, nil
}

func portOf(tcp *net.TCPListener) int { return tcp.Addr().(*net.TCPAddr).Port } //nolint:forcetypeassert // TCP listeners have addresses of this type

func (s *sockets) receive() {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := s.udp.ReadFromUDP(buf)
		at := time.Now()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil || n == 0 { // an error about an earlier packet that was sent, or an empty packet
			continue
		}
		select {
		case s.packets <- &memberlist.Packet{Buf: bytes.Clone(buf[:n]), From: from, Timestamp: at}:
		case <-s.done:
			return
		}
	}
}

func (s *sockets) accept() {
	for {
		conn, err := s.tcp.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			s.log.Printf("[WARN] memberlist: accept a gossip stream: %v", err)
			time.Sleep(acceptPause)
			continue
		}
		select {
		case s.streams <- conn:
		case <-s.done:
			_ = conn.Close()
			return
		}
	}
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (s *sockets) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	own := s.tcp.Addr().(*net.TCPAddr).IP //nolint:forcetypeassert // TCP listeners have addresses of this type
	switch {
	case ip != "":
		own = net.ParseIP(ip)
	case own.IsUnspecified():
		private, err := sockaddr.GetPrivateIP()
		if err != nil {
			return nil, 0, fmt.Errorf("find an address of this machine: %w", err)
		}
		own, port = net.ParseIP(private), portOf(s.tcp)
	default:
		port = portOf(s.tcp)
	}
	if own == nil {
		return nil, 0, fmt.Errorf("other machines cannot connect to %q, and this machine has no private address: set the address to advertise", ip)
	}
	if ip4 := own.To4(); ip4 != nil {
		own = ip4
	}
	return own, port, nil
}

// WriteTo implements memberlist.Transport.
func (s *sockets) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := net.ResolveUDPAddr("udp", addr)
	if err != nil {
		return time.Time{}, err
	}
	_, err = s.udp.WriteTo(b, to)
	return time.Now(), err
}

// PacketCh implements memberlist.Transport.
func (s *sockets) PacketCh() <-chan *memberlist.Packet { return s.packets }

// DialTimeout implements memberlist.Transport.
func (*sockets) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return (&net.Dialer{Timeout: timeout}).DialContext(context.Background(), "tcp", addr)
}

// StreamCh implements memberlist.Transport.
func (s *sockets) StreamCh() <-chan net.Conn { return s.streams }

// Shutdown implements memberlist.Transport.
func (s *sockets) Shutdown() (err error) {
	s.once.Do(func() {
		close(s.done)
		err = errors.Join(s.tcp.Close(), s.udp.Close())
	})
	s.wg.Wait()
	return err
}
