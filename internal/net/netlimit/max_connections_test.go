package netlimit

import (
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// testListener is a listener that accepts the connections that the test creates with dial.
type testListener struct {
	name   string
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newTestListener(name string) *testListener {
	return &testListener{name: name, conns: make(chan net.Conn, 10_000), closed: make(chan struct{})}
}

func (p *testListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *testListener) Close() error   { p.once.Do(func() { close(p.closed) }); return nil }
func (p *testListener) Addr() net.Addr { return addr(p.name) }

type addr string

func (addr) Network() string  { return "tcp" }
func (a addr) String() string { return string(a) }

// testConn is the node's side of a connection. The other side has the address from.
type testConn struct {
	net.Conn
	from   addr
	closed atomic.Bool

	closeTime time.Duration
}

func (e *testConn) RemoteAddr() net.Addr { return e.from }

func (e *testConn) Close() error {
	time.Sleep(e.closeTime)
	e.closed.Store(true)
	return nil
}

// dial adds a connection to the queue of the port.
func (p *testListener) dial(from string) *testConn {
	e := &testConn{from: addr(from)}
	p.conns <- e
	return e
}

func accept(t *testing.T, l net.Listener) *Conn {
	t.Helper()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	own, ok := c.(*Conn)
	if !ok {
		t.Fatalf("accepted a %T", c)
	}
	return own
}

func TestFloodClosesItsOwnConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Connections: 100, Unauthenticated: 10})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		worker := grpc.dial("10.0.0.9:1") // the same address as the flood
		accept(t, l).MarkAuthenticated()
		probe := grpc.dial("10.0.0.1:1")
		accept(t, l)
		var flood []*testConn
		for range 500 {
			flood = append(flood, grpc.dial("10.0.0.9:2"))
			accept(t, l)
		}
		if worker.closed.Load() || probe.closed.Load() {
			t.Errorf("closed: worker %v, probe of another address %v, want both open", worker.closed.Load(), probe.closed.Load())
		}
		for i, e := range flood {
			if want := i < 500-9; e.closed.Load() != want {
				t.Fatalf("connection %d of the flood: closed = %v", i, e.closed.Load())
			}
		}
		if c := pool.Counts(); c.Open != 11 || c.Unauthenticated != 10 || c.Displaced != 491 || c.Refused != 0 {
			t.Errorf("got counts %+v, want 11 open, 10 without a token, 491 displaced and none refused", c)
		}
	})
}

func TestGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Connections: 100, Unauthenticated: 1})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		first := grpc.dial("10.0.0.9:1")
		accept(t, l)
		start := time.Now()
		grpc.dial("10.0.0.9:2")
		accept(t, l)
		if waited := time.Since(start); waited != tokenGracePeriod {
			t.Errorf("second connection was accepted after %s, want %s", waited, tokenGracePeriod)
		}
		if !first.closed.Load() {
			t.Error("the first connection is still open")
		}
		// The third connection has to wait. When the caller of the second one shows a token, the third one must be accepted
		// at once.
		grpc.dial("10.0.0.9:3")
		start = time.Now()
		go func() {
			time.Sleep(time.Millisecond)
			pool.mu.Lock()
			second, _ := pool.unauthenticated.Oldest(pool.unauthenticated.LargestOrigin())
			pool.mu.Unlock()
			second.MarkAuthenticated()
		}()
		accept(t, l)
		if waited := time.Since(start); waited != time.Millisecond {
			t.Errorf("third connection was accepted after %s, want 1ms", waited)
		}
	})
}

func TestWaitingConnectionIsAcceptedAfterTheDisplacedOneHasClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		grpc := newTestListener("grpc")
		l := New(Config{Connections: 100, Unauthenticated: 1}).Listener(grpc)
		defer func() { _ = l.Close() }()
		first := &testConn{from: "10.0.0.9:1", closeTime: time.Millisecond}
		grpc.conns <- first
		accept(t, l)
		start := time.Now()
		grpc.dial("10.0.0.9:2")
		accept(t, l)
		if waited, want := time.Since(start), tokenGracePeriod+first.closeTime; waited != want || !first.closed.Load() {
			t.Errorf("accepted after %s, first connection closed = %v, want %s and true", waited, first.closed.Load(), want)
		}
	})
}

// Connections from one address that wait to be accepted must not delay callers from other addresses.
func TestFloodDoesNotDelayOtherAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const places = 8
		pool := New(Config{Connections: 100, Unauthenticated: places})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		var flood []*testConn
		for range 50 {
			flood = append(flood, grpc.dial("10.0.0.9:1"))
		}
		for range places {
			accept(t, l)
		}
		synctest.Wait()
		start := time.Now()
		for range places / 2 {
			worker := grpc.dial("10.0.0.1:1")
			if c := accept(t, l); c.Conn != worker || time.Since(start) != 0 {
				t.Fatalf("accepted a connection from %s after %s, want the worker's at once", c.RemoteAddr(), time.Since(start))
			}
		}
		synctest.Wait()
		open := 0
		for _, e := range flood {
			if !e.closed.Load() {
				open++
			}
		}
		if want := places/2 + waitingPerConnection*places; open != want {
			t.Errorf("got %d open connections of the flood, want %d", open, want)
		}
		time.Sleep(maxWait + tokenGracePeriod)
		if c := pool.Counts(); c.Open != places {
			t.Errorf("got %d open connections after a while, want %d", c.Open, places)
		}
	})
}

func TestAcceptAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Connections: 100, Unauthenticated: 1})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		grpc.dial("10.0.0.9:1")
		accept(t, l)
		start := time.Now()
		go func() { _ = l.Close() }()
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) || time.Since(start) != 0 {
			t.Errorf("got %v after %s, want net.ErrClosed at once", err, time.Since(start))
		}
	})
}

func TestCloseAllClosesTheConnectionsOfAllPorts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		pool := New(Config{Connections: 100})
		var conns []*testConn
		var accepted []*Conn
		for _, name := range []string{"grpc", "http"} {
			port := newTestListener(name)
			l := pool.Listener(port)
			defer func() { _ = l.Close() }()
			for range 2 {
				conns = append(conns, port.dial("10.0.0.9:1"))
				accepted = append(accepted, accept(t, l))
			}
		}
		pool.CloseAll()
		for i, c := range conns {
			if !c.closed.Load() || !accepted[i].Closed() {
				t.Errorf("connection %d is still open", i)
			}
		}
	})
}

func TestConnectionLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Connections: 3, Unauthenticated: 3})
		grpc, http := newTestListener("grpc"), newTestListener("http")
		lg, lh := pool.Listener(grpc), pool.Listener(http)
		defer func() { _, _ = lg.Close(), lh.Close() }()
		page := http.dial("10.0.0.1:1")
		accept(t, lh)
		var workers []*Conn
		for range 3 {
			grpc.dial("10.0.0.9:1")
			c := accept(t, lg)
			c.MarkAuthenticated()
			workers = append(workers, c)
		}
		if !page.closed.Load() {
			t.Error("a connection without a token was not displaced by three with one")
		}
		refused := grpc.dial("10.0.0.9:2")
		got := make(chan net.Conn, 1)
		go func() { got <- accept(t, lg) }()
		synctest.Wait()
		if !refused.closed.Load() || len(got) != 0 {
			t.Error("a connection over the limit was accepted")
		}
		_ = workers[0].Close()
		_ = workers[0].Close() // the second call must not change the counts
		grpc.dial("10.0.0.9:3")
		<-got
		if c := pool.Counts(); c.Open != 3 || c.Unauthenticated != 1 || c.Refused != 1 || c.Displaced != 1 {
			t.Errorf("got counts %+v, want 3 open, 1 without a token, 1 refused and 1 displaced", c)
		}
	})
}

func TestConnectionClosesAfterManyRefusals(t *testing.T) {
	pool := New(Config{})
	grpc := newTestListener("grpc")
	l := pool.Listener(grpc)
	defer func() { _ = l.Close() }()
	for _, token := range []bool{false, true} {
		e := grpc.dial("10.0.0.9:1")
		c := accept(t, l)
		if token {
			c.MarkAuthenticated()
		}
		for range maxRefused {
			if e.closed.Load() {
				t.Fatal("connection closed too early")
			}
			c.CountRefusal()
		}
		if e.closed.Load() == token {
			t.Errorf("with token = %v: closed = %v", token, e.closed.Load())
		}
	}
	(*Conn)(nil).CountRefusal() // a call on a connection that belongs to no pool
	(*Conn)(nil).MarkAuthenticated()
}

// The gRPC library answers some invalid calls by itself, with long errors. If the caller doesn't read the answers, they
// fill the memory of the node.
func TestAnswersWithoutTokenAreLimited(t *testing.T) {
	pool := New(Config{})
	grpc := newTestListener("grpc")
	l := pool.Listener(grpc)
	defer func() { _ = l.Close() }()
	for _, token := range []bool{false, true} {
		e := grpc.dial("10.0.0.9:1")
		e.Conn = discardConn{}
		c := accept(t, l)
		c.LimitAnswers(10)
		if token {
			c.MarkAuthenticated()
		}
		if _, err := c.Write(make([]byte, 10)); err != nil || e.closed.Load() {
			t.Errorf("with token = %v: write within the limit: got %v, want no error", token, err)
		}
		if _, err := c.Write(make([]byte, 1)); (err == nil) != token || e.closed.Load() == token {
			t.Errorf("with token = %v: write over the limit: got %v, closed = %v", token, err, e.closed.Load())
		}
	}
}

// discardConn is a connection that ignores all data written to it.
type discardConn struct{ net.Conn }

func (discardConn) Write(b []byte) (int, error) { return len(b), nil }
