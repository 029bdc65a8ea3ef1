package netlimit

import (
	"net"
	"sync"
	"time"
)

// Listener returns a listener whose connections belong to the pool. Accept returns them as [*Conn]. A goroutine accepts
// connections from l until the listener is closed, so that callers who have to wait don't block others.
func (p *Pool) Listener(l net.Listener) net.Listener {
	own := &listener{Listener: l, pool: p, accepted: make(chan *Conn), failed: make(chan error), closed: make(chan struct{})}
	go own.run()
	return own
}

type listener struct {
	net.Listener
	pool     *Pool
	accepted chan *Conn
	failed   chan error
	once     sync.Once
	closed   chan struct{}
}

func (l *listener) run() {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			select {
			case l.failed <- err:
				continue
			case <-l.closed:
				return
			}
		}
		from := origin{l.Addr().String(), Site(conn.RemoteAddr())}
		c := &Conn{Conn: conn, pool: l.pool, port: l, origin: from, acceptedAt: time.Now(), reading: make(chan struct{}, ReadTurns)}
		if l.pool.admit(c) {
			l.deliver(c)
		}
	}
}

// deliver passes a connection to Accept.
func (l *listener) deliver(c *Conn) {
	select {
	case l.accepted <- c:
	case <-l.closed:
		_ = c.Close()
	}
}

// Accept implements [net.Listener].
func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.accepted:
		return c, nil
	case err := <-l.failed:
		return nil, err // not wrapped, because servers check the type of the error
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener].
func (l *listener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}
