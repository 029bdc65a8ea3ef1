package nettest

import (
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// conn is one end of a simulated TCP connection.
type conn struct {
	endpoint      *Endpoint
	in, out       *byteStream
	local, remote netAddr
}

type netAddr string

func (netAddr) Network() string  { return "tcp" }
func (a netAddr) String() string { return string(a) }

// byteStream contains the data that one end of a connection has sent to the other end. Writes never block.
type byteStream struct {
	net    *Network
	link   Link
	caller *Endpoint // endpoint that opened the connection

	mu          sync.Mutex
	queue       []segment
	lastArrival time.Time // arrival time of the latest segment
	closed      bool      // closed by the writer
	broken      bool      // reset, or closed by the reader
	deadline    time.Time
	updated     chan struct{} // closed when one of the fields above has changed
}

type segment struct {
	at   time.Time
	data []byte
}

func newStream(caller *Endpoint, w Link) *byteStream {
	return &byteStream{net: caller.net, link: w, caller: caller, updated: make(chan struct{})}
}

func newConnPair(a, b *Endpoint, service string) (mine, theirs *conn) {
	ab, ba := newStream(a, Link{a.host, b.host}), newStream(a, Link{b.host, a.host})
	at, bt := netAddr(a.net.AddrOf(a.host, "40000")), netAddr(b.net.AddrOf(b.host, service))
	return &conn{endpoint: a, in: ba, out: ab, local: at, remote: bt}, &conn{endpoint: b, in: ab, out: ba, local: bt, remote: at}
}

// notify wakes all waiting readers. The caller must hold mu.
func (s *byteStream) notify() {
	close(s.updated)
	s.updated = make(chan struct{})
}

func (s *byteStream) write(b []byte) (int, error) {
	took := s.net.tcpTransit(s.link)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return 0, net.ErrClosed
	}
	if s.broken {
		return 0, errReset
	}
	at := time.Now().Add(took)
	if at.Before(s.lastArrival) {
		at = s.lastArrival // a segment can't overtake the one before it
	}
	s.lastArrival = at
	s.queue = append(s.queue, segment{at, append([]byte(nil), b...)})
	s.notify()
	return len(b), nil
}

func (s *byteStream) read(b []byte) (int, error) {
	for {
		open, netChanged := s.net.deliveryState(s.link, s.caller)
		s.mu.Lock()
		n, wait, err := s.receive(b, open)
		updated := s.updated
		s.mu.Unlock()
		if n > 0 || err != nil {
			return n, err
		}
		waitForChange(wait, updated, netChanged)
	}
}

// waitForChange blocks until one of the channels is closed or the time wait has passed. If wait is 0, there is no time
// limit.
func waitForChange(wait time.Duration, a, b <-chan struct{}) {
	var due <-chan time.Time
	if wait > 0 {
		timer := time.NewTimer(wait)
		defer timer.Stop()
		due = timer.C
	}
	select {
	case <-a:
	case <-b:
	case <-due:
	}
}

// receive copies data that has arrived to b. If no data has arrived, it returns how long to wait for the next segment
// or the read deadline. This time is 0 if neither is known. The caller must hold mu.
func (s *byteStream) receive(b []byte, open bool) (n int, wait time.Duration, err error) {
	now := time.Now()
	if s.broken {
		return 0, 0, errReset
	}
	if open && len(s.queue) > 0 && !s.queue[0].at.After(now) {
		n = copy(b, s.queue[0].data)
		if s.queue[0].data = s.queue[0].data[n:]; len(s.queue[0].data) == 0 {
			s.queue = s.queue[1:]
		}
		return n, 0, nil
	}
	if open && len(s.queue) == 0 && s.closed {
		return 0, 0, io.EOF
	}
	if !s.deadline.IsZero() && !s.deadline.After(now) {
		return 0, 0, os.ErrDeadlineExceeded
	}
	if open && len(s.queue) > 0 {
		wait = s.queue[0].at.Sub(now)
	}
	if !s.deadline.IsZero() {
		if d := s.deadline.Sub(now); wait == 0 || d < wait {
			wait = d
		}
	}
	return 0, wait, nil
}

func (s *byteStream) setFlag(mark *bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !*mark {
		*mark = true
		s.notify()
	}
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) { return c.in.read(b) }

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }

// Close implements net.Conn.
func (c *conn) Close() error {
	c.endpoint.mu.Lock()
	delete(c.endpoint.conns, c)
	c.endpoint.mu.Unlock()
	c.out.setFlag(&c.out.closed)
	c.in.setFlag(&c.in.broken)
	return nil
}

// reset breaks the connection immediately. Data that has not been read is lost.
func (c *conn) reset() {
	c.out.setFlag(&c.out.broken)
	c.in.setFlag(&c.in.broken)
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements [net.Conn]. It only affects reads, because writes never wait.
func (c *conn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.mu.Lock()
	defer c.in.mu.Unlock()
	c.in.deadline = t
	c.in.notify()
	return nil
}

// SetWriteDeadline implements [net.Conn]. It does nothing, because writes never wait.
func (*conn) SetWriteDeadline(time.Time) error { return nil }

// listener accepts the connections to one port of an endpoint.
type listener struct {
	endpoint *Endpoint
	service  string
	waiting  chan *conn // connections that the process has not accepted yet
	closed   chan struct{}
	once     sync.Once
}

// Listen opens the port of addr. The host of addr is ignored, because an endpoint has only one.
func (p *Endpoint) Listen(addr string) (net.Listener, error) {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listeners[port] != nil {
		return nil, fmt.Errorf("port %s of %s is in use", port, p.host)
	}
	p.listeners[port] = &listener{endpoint: p, service: port, waiting: make(chan *conn, 64), closed: make(chan struct{})}
	return p.listeners[port], nil
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.waiting:
		return c, nil
	case <-l.closed:
	case <-l.endpoint.done:
	}
	return nil, net.ErrClosed
}

// Close implements net.Listener. It resets the connections that were not accepted.
func (l *listener) Close() error {
	l.once.Do(func() {
		l.endpoint.mu.Lock()
		delete(l.endpoint.listeners, l.service)
		l.endpoint.mu.Unlock()
		close(l.closed)
	})
	for {
		select {
		case c := <-l.waiting:
			c.reset()
		default:
			return nil
		}
	}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr {
	return netAddr(l.endpoint.net.AddrOf(l.endpoint.host, l.service))
}
