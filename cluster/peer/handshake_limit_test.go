package peer

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Thousands of concurrent handshakes per second, which cost an attacker nothing, could delay the leader's heartbeats.
func TestHandshakesUseHalfAProcessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const strangers, each = 100, time.Millisecond
		d := make(handshakeLimiter, 1)
		var busy, done atomic.Int32
		start := time.Now()
		for range strangers {
			go func() {
				unlock := d.acquire()
				if n := busy.Add(1); n > 1 {
					t.Errorf("got %d concurrent handshakes, want 1", n)
				}
				time.Sleep(each)
				busy.Add(-1)
				done.Add(1)
				unlock()
			}()
		}
		time.Sleep(strangers * each)
		if got := done.Load(); got > strangers/2+1 {
			t.Errorf("got %d of %d handshakes in %s, want about half", got, strangers, time.Since(start))
		}
		time.Sleep(strangers*each + each) // the limiter is unlocked some time after the last handshake
		if got := done.Load(); got != strangers || len(d) != 0 {
			t.Errorf("got %d of %d handshakes, and %d that hold the limiter; want all, and none", got, strangers, len(d))
		}
	})
}

func TestClosedHandshakeIsNotProcessed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		v := &inboundHandshake{limiter: make(handshakeLimiter, 1), deadline: time.Now().Add(handshakeTimeout)}
		defer v.release()
		unlock := v.limiter.acquire()
		go func() {
			_, _ = far.Write([]byte{0x16})
			synctest.Wait()
			_ = near.Close() // while the handshake waits for the limiter
			unlock()
		}()
		if _, err := (&bufferedConn{Conn: near, inbound: v}).Read(make([]byte, 1)); !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("got error %v, want ErrClosedPipe", err)
		}
	})
}
