package netlimit

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCallLimitClosesBusiestConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Calls: 100})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		begin := func(calls int) (*testConn, *Conn) {
			e := grpc.dial("10.0.0.9:1")
			c := accept(t, l)
			c.MarkAuthenticated()
			for range calls {
				c.Begin()
			}
			return e, c
		}
		worker, few := begin(2)
		hoarder, most := begin(60)
		client, some := begin(38)
		if worker.closed.Load() || hoarder.closed.Load() || client.closed.Load() {
			t.Fatal("a connection was closed within the limit")
		}
		some.Begin()
		if worker.closed.Load() || !hoarder.closed.Load() || client.closed.Load() {
			t.Errorf("closed: worker %v, connection with the most calls %v, client %v; want only the one with the most calls to be closed", worker.closed.Load(), hoarder.closed.Load(), client.closed.Load())
		}
		for range 60 { // the calls end after their connection was closed
			most.End()
		}
		if got := pool.calls.used.Load(); got != 2+39 {
			t.Errorf("got %d calls, want %d", got, 2+39)
		}
		// Connections with few calls are not closed, however many there are.
		time.Sleep(searchInterval)
		for range 39 {
			some.End()
		}
		if got := pool.calls.used.Load(); got != 2 {
			t.Errorf("got %d calls after those of the client have ended, want 2", got)
		}
		for range 60 {
			if e, c := begin(exemptCalls); e.closed.Load() {
				t.Fatal("a connection with few calls was closed")
			} else {
				defer c.End()
			}
			time.Sleep(searchInterval)
		}
		few.End()
		(*Conn)(nil).Begin() // a call on a connection that belongs to no pool
		(*Conn)(nil).End()
	})
}

// Many calls can start between two searches. A search must close as many connections as necessary to get below the
// limit.
func TestCallLimitDuringFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Calls: 160})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		var ends []*testConn
		var conns []*Conn
		for range 5 {
			ends = append(ends, grpc.dial("10.0.0.9:1"))
			c := accept(t, l)
			c.MarkAuthenticated()
			conns = append(conns, c)
		}
		closed := func() (n int) {
			for _, e := range ends {
				if e.closed.Load() {
					n++
				}
			}
			return n
		}
		for i := range 160 {
			if !conns[i%4].Begin() {
				t.Fatal("a connection was closed within the limit")
			}
		}
		conns[4].Begin()
		if got := closed(); got != 1 {
			t.Fatalf("closed %d connections for one call over the limit, want 1", got)
		}
		for range 100 { // all calls start at the same moment
			for _, c := range conns {
				if !c.Closed() && c.Begin() == c.Closed() {
					t.Fatal("the result of Begin does not match the state of the connection")
				}
			}
			if got, most := pool.calls.used.Load(), int64(160+160/searchGrowthDivisor); got > most {
				t.Fatalf("got %d running calls, want up to %d", got, most)
			}
		}
		if got := closed(); got == len(ends) {
			t.Error("all connections were closed, though the last one alone is within the limit")
		}
	})
}
