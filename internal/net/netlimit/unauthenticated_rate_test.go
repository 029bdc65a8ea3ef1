package netlimit

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// endlessConn is a connection that always has more data to read.
type endlessConn struct{ testConn }

// Read implements net.Conn.
func (*endlessConn) Read(b []byte) (int, error) { return len(b), nil }

func TestTurnsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{Connections: 1000, Unauthenticated: 500})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		const crowd, lasts = 400, 5 * time.Second
		var turns atomic.Int64
		until := time.Now().Add(lasts)
		for i := range crowd {
			grpc.conns <- &endlessConn{testConn{from: "10.0.0.1:1"}}
			c := accept(t, l)
			if i%4 < 2 {
				go func() {
					for time.Now().Before(until) {
						c.WaitTurn()
						turns.Add(1)
					}
				}()
				continue
			}
			if i%4 == 2 { // as for gRPC connections
				c.LimitAnswers(1)
			}
			go func() {
				buf := make([]byte, greetingSize)
				for read := 0; time.Now().Before(until); turns.Add(1) {
					for read < greetingSize { // the first bytes are read without waiting
						n, _ := c.Read(buf)
						read += n
					}
					_, _ = c.Read(buf)
				}
			}()
		}
		time.Sleep(lasts / 2)
		grpc.conns <- &endlessConn{testConn{from: "10.0.0.1:1"}}
		worker := accept(t, l)
		start := time.Now()
		go func() {
			time.Sleep(time.Millisecond)
			worker.MarkAuthenticated() // while the worker waits
		}()
		worker.WaitTurn()
		worker.WaitTurn()
		if waited := time.Since(start); waited != time.Millisecond {
			t.Errorf("a caller with a token waited %s, want 1ms", waited)
		}
		time.Sleep(lasts)
		const most = int64((lasts+savedTurnTime)/turnInterval) + 2*crowd
		if got := turns.Load(); got > most || got < most/2 {
			t.Errorf("got %d turns in %s, want up to %d", got, lasts, most)
		}
	})
}

func TestFewRequestsDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := New(Config{})
		grpc := newTestListener("grpc")
		l := pool.Listener(grpc)
		defer func() { _ = l.Close() }()
		grpc.dial("10.0.0.1:1")
		probe := accept(t, l)
		for range 100 {
			time.Sleep(turnInterval)
			start := time.Now()
			probe.WaitTurn()
			if waited := time.Since(start); waited != 0 {
				t.Fatalf("waited %s, want no wait", waited)
			}
		}
		(*Conn)(nil).WaitTurn()
	})
}

// The node must measure how long requests take. Some, such as the metrics page, take much longer than others, and would
// let callers without a token use all processors.
func TestTurnsDependOnRequestTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{})
		c := &Conn{pool: p}
		turns := func(work time.Duration) (count int) {
			for began := time.Now(); time.Since(began) < 10*time.Second; count++ {
				c.WaitTurn()
				time.Sleep(work)
				c.RecordWork(work)
			}
			return count
		}
		for _, x := range []struct {
			work        time.Duration
			least, most int
		}{
			{100 * time.Microsecond, 9_900, 10_100}, // one request per millisecond
			{5 * time.Millisecond, 640, 700},        // the requests take a third of the time
			{100 * time.Microsecond, 9_600, 10_100},
		} {
			if n := turns(x.work); n < x.least || n > x.most {
				t.Errorf("got %d requests of %v in 10 s, want %d to %d", n, x.work, x.least, x.most)
			}
		}
		c.RecordWork(time.Hour) // most of this time was spent waiting, so it must not count
		if n := turns(100 * time.Microsecond); n < 9_600 {
			t.Errorf("after a request that waited for a long time: got %d in 10 s, want at least 9,600", n)
		}
	})
}
