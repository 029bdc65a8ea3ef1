//nolint:bodyclose // the fixture closes its connections at the end of the test
package port_test

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// startSlowly lets the server of each new instance listen only some time after its load. As a real worker does, it fails a request
// after 30 s. The worker must have room for only one key.
func (w *worker) startSlowly(start time.Duration) {
	var listensAt atomic.Pointer[time.Time]
	w.change(func() {
		w.load = func() error {
			listensAt.Store(new(time.Now().Add(start)))
			return nil
		}
		w.answer = func(ctx context.Context) *limpetv1.PortAnswer {
			at := listensAt.Load()
			if at == nil || (sleep(ctx, min(time.Until(*at), 30*time.Second)) && time.Until(*at) <= 0) {
				return nil
			}
			return &limpetv1.PortAnswer{
				Outcome: limpetv1.PortAnswer_FAILED, Error: "still starting",
				Ports: []*limpetv1.PortStatus{{Name: "web", Process: limpetv1.PortStatus_PROCESS_STARTING}},
			}
		}
	})
}

// requestUntil repeats a request for a key after pauses of 5 s, until it succeeds or isOver returns true. With a patience, the caller
// gives each request up after that time.
func (f *fixture) requestUntil(key string, patience time.Duration, isOver func() bool) (isServed bool) {
	for ; !isOver(); time.Sleep(5 * time.Second) {
		c := f.send("GET", "/api/v1/port/shop/"+key+"/web/")
		if patience > 0 {
			_ = c.SetReadDeadline(time.Now().Add(patience))
		}
		answer, err := http.ReadResponse(c.reader, nil)
		_ = c.Close()
		if err == nil && answer.StatusCode == http.StatusOK {
			return true
		}
	}
	return false
}

func TestSlowServersWithRoomForOneAreBothServed(t *testing.T) {
	for _, c := range []struct{ start, patience time.Duration }{{12 * time.Second, 0}, {70 * time.Second, 0}, {70 * time.Second, 2 * time.Second}} {
		inCluster(t, func(f *fixture) {
			w, began := f.startWorker("w", "max=1"), time.Now()
			w.startSlowly(c.start)
			var callers sync.WaitGroup
			for _, key := range []string{"a", "b"} {
				callers.Go(func() {
					if !f.requestUntil(key, c.patience, func() bool { return time.Since(began) > 2*c.start+time.Minute }) {
						f.t.Errorf("%+v: the key %s was never served", c, key)
					}
				})
				synctest.Wait()
			}
			callers.Wait()
			if n := w.loads.Load(); n != 2 {
				f.t.Errorf("%+v: got %d loads, want one for each key", c, n)
			}
		})
	}
}

func TestServerThatNeverListensKeepsItsRoomForTenMinutes(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w, began := f.startWorker("w", "max=1"), time.Now()
		w.startSlowly(time.Hour)
		var callers sync.WaitGroup
		for _, key := range []string{"a", "b"} {
			callers.Go(func() {
				f.requestUntil(key, 0, func() bool { return w.loads.Load() > 1 || time.Since(began) > 12*time.Minute })
			})
			synctest.Wait()
		}
		for w.loads.Load() < 2 && time.Since(began) < 12*time.Minute {
			time.Sleep(time.Second)
		}
		if kept := f.cluster.View().Now().Sub(0); kept < 10*time.Minute || kept > 10*time.Minute+15*time.Second {
			f.t.Errorf("the first key has kept its room for %v, want 10 minutes", kept)
		}
		callers.Wait()
	})
}

func TestCallerOfAStartingServerIsToldToReturn(t *testing.T) {
	inCluster(t, func(f *fixture) {
		f.startWorker("w", "max=1").startSlowly(45 * time.Second)
		if after := f.get("/").want(503, "UNAVAILABLE", "still starting").Header.Get("Retry-After"); after != "5" {
			f.t.Errorf("got Retry-After %q, want 5", after)
		}
		f.get("/").wantOK("w a")
	})
}

// Each request for a server without keep-alive needs a dial, so a busy key always has one.
func TestOverlappingQuickDialsProtectNoRoom(t *testing.T) {
	inCluster(t, func(f *fixture) {
		w := f.startWorker("w", "max=1")
		w.setServer(func(c *serverSide) { c.answer("ok", "Connection: close") })
		w.change(func() {
			w.answer = func(ctx context.Context) *limpetv1.PortAnswer {
				sleep(ctx, 300*time.Millisecond)
				return nil
			}
		})
		f.get("/").wantOK("ok")
		f.send("GET", "/api/v1/port/shop/b/web/")
		for began := time.Now(); w.loads.Load() < 2; time.Sleep(200 * time.Millisecond) {
			if time.Since(began) > 20*time.Second {
				f.t.Fatal("the busy key has kept its room, as if its server were starting")
			}
			f.get("/")
		}
	})
}
