package grpcserver

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// healthWatcher is the stream of a client that watches the health.
type healthWatcher struct {
	grpc.ServerStream
	ctx      context.Context //nolint:containedctx // the method Context must return it
	statuses chan healthv1.HealthCheckResponse_ServingStatus
}

func (w *healthWatcher) Context() context.Context { return w.ctx }

func (w *healthWatcher) Send(r *healthv1.HealthCheckResponse) error {
	w.statuses <- r.GetStatus()
	return nil
}

func newHealthWatcher(ctx context.Context, port int) *healthWatcher {
	from := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port}
	return &healthWatcher{ctx: peer.NewContext(ctx, &peer.Peer{Addr: from}), statuses: make(chan healthv1.HealthCheckResponse_ServingStatus, 8)}
}

func TestHealthWatchReportsChangesAndStop(t *testing.T) {
	testkit.Within(t, 6*time.Minute, func(t *testing.T) {
		stopping := make(chan struct{})
		var ok atomic.Bool
		ok.Store(true)
		h := &healthService{
			ready:    func() (bool, string) { return ok.Load(), "" },
			services: func() map[string]grpc.ServiceInfo { return map[string]grpc.ServiceInfo{"here": {}} }, stopping: stopping, watches: map[string]int{},
		}
		node, stranger, ended := newHealthWatcher(t.Context(), 1), newHealthWatcher(t.Context(), 1), make(chan error, 2)
		go func() { ended <- h.Watch(&healthv1.HealthCheckRequest{Service: "here"}, node) }()
		go func() { ended <- h.Watch(&healthv1.HealthCheckRequest{Service: "none"}, stranger) }()
		want := func(w *healthWatcher, want ...healthv1.HealthCheckResponse_ServingStatus) {
			t.Helper()
			time.Sleep(time.Minute)
			synctest.Wait()
			if len(w.statuses) != len(want) {
				t.Fatalf("got %d statuses, want %v", len(w.statuses), want)
			}
			for _, status := range want {
				if got := <-w.statuses; got != status {
					t.Errorf("got status %s, want %s", got, status)
				}
			}
		}
		want(node, healthv1.HealthCheckResponse_SERVING)
		want(stranger, healthv1.HealthCheckResponse_SERVICE_UNKNOWN)
		want(node)
		ok.Store(false)
		want(node, healthv1.HealthCheckResponse_NOT_SERVING)
		ok.Store(true)
		want(node, healthv1.HealthCheckResponse_SERVING)
		close(stopping)
		want(node, healthv1.HealthCheckResponse_NOT_SERVING)
		for range 2 {
			if err := <-ended; status.Code(apierror.Status(err)) != codes.Unavailable {
				t.Errorf("the watch ended with %v, want Unavailable", err)
			}
		}
		if got, err := h.Check(t.Context(), &healthv1.HealthCheckRequest{}); err != nil || got.GetStatus() != healthv1.HealthCheckResponse_NOT_SERVING {
			t.Errorf("got status %s and error %v from a stopping node, want NOT_SERVING", got.GetStatus(), err)
		}
		if len(h.watches) != 0 {
			t.Errorf("got watches %v after all have ended, want none", h.watches)
		}
	})
}

func TestHealthWatchesPerConnectionAreLimited(t *testing.T) {
	h := &healthService{watches: map[string]int{}}
	one, other := newHealthWatcher(t.Context(), 1).Context(), newHealthWatcher(t.Context(), 2).Context()
	var ends []func()
	for range maxWatches {
		end, err := h.addWatch(one)
		if err != nil {
			t.Fatal(err)
		}
		ends = append(ends, end)
	}
	if _, err := h.addWatch(one); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("watch above the limit: got error %v, want ResourceExhausted", err)
	}
	if _, err := h.addWatch(other); err != nil {
		t.Errorf("watch of another connection: %v", err)
	}
	ends[0]()
	if _, err := h.addWatch(one); err != nil {
		t.Errorf("watch after another has ended: %v", err)
	}
}
