package netlimit

import (
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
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

// NewHTTP returns the server for an HTTP port. Its timeouts keep slow clients from occupying connections. They leave
// enough time for writes, which wait up to 8 seconds for a leader. Profiles extend their deadline themselves.
func NewHTTP(handler http.Handler, log hclog.Logger) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		ReadTimeout:       45 * time.Second, // the largest body needs 35 s at 1 Mbit/s
		WriteTimeout:      time.Minute,
		// A load balancer reuses connections, and answers 502 if the node closes one at that moment. So the node must wait
		// longer than the balancer. Google's load balancer, for example, closes idle connections after 600 seconds. If there
		// are too many connections, the oldest are closed earlier.
		IdleTimeout:    11 * time.Minute,
		MaxHeaderBytes: 64 << 10,
		// Without this, the server would answer OPTIONS * itself, without any limits.
		DisableGeneralOptionsHandler: true,
		ConnContext:                  WithConn,
		ErrorLog:                     log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn}),
	}
}
