package bench

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestUnaryCallsReachANodeSoonAfterItsRestart(t *testing.T) {
	const down = 10 * time.Second
	testkit.Within(t, down+2*redialPause, func(t *testing.T) {
		listener, server := bufconn.Listen(1<<16), grpc.NewServer()
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()
		var isUp atomic.Bool
		w := &connections{dialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			if !isUp.Load() {
				return nil, errors.New("connection refused")
			}
			return listener.DialContext(ctx)
		})}}
		defer w.Close()
		conn, err := w.connect("node:1")
		if err != nil {
			t.Fatal(err)
		}
		wantCode := func(want codes.Code) {
			if _, err := compat.NewDispatcherClient(conn).Heartbeat(t.Context(), &compat.HeartbeatRequest{}); status.Code(err) != want {
				t.Errorf("got %v, want %s", err, want)
			}
		}
		wantCode(codes.Unavailable)
		time.Sleep(down)
		isUp.Store(true)
		time.Sleep(2 * redialPause)
		synctest.Wait()
		wantCode(codes.Unimplemented) // the server has answered
	})
}
