package bench

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// fakeReportServer is a gRPC server that passes the reports of workers to a function of the test.
type fakeReportServer struct {
	compat.UnimplementedDispatcherServer
	handle func(context.Context, *compat.StepActionEvent) (*compat.ActionEventResponse, error)
}

func (r *fakeReportServer) SendStepActionEvent(ctx context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
	return r.handle(ctx, e)
}

type reportHandler = func(context.Context, *compat.StepActionEvent) (*compat.ActionEventResponse, error)

func acceptReport(_ context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
	return &compat.ActionEventResponse{WorkerId: e.GetWorkerId()}, nil
}

// serverAddress stands for the address of a server in memory. A server that starts again can use the same one.
type serverAddress struct{ listener *bufconn.Listener }

// startServer runs a server that passes reports to take. It listens at addr, or at a new address if addr is nil.
func startServer(t *testing.T, addr *serverAddress, take reportHandler, opts ...grpc.ServerOption) (*grpc.Server, *serverAddress) {
	t.Helper()
	if addr == nil {
		addr = &serverAddress{}
	}
	l := bufconn.Listen(4 << 20)
	addr.listener = l
	const large = 16 << 20
	s := grpc.NewServer(append(opts, grpc.MaxRecvMsgSize(large))...)
	compat.RegisterDispatcherServer(s, &fakeReportServer{handle: take})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = s.Serve(l)
	}()
	t.Cleanup(func() {
		s.Stop()
		<-ended
	})
	return s, addr
}

func newReportClient(t *testing.T, addr *serverAddress) compat.DispatcherClient {
	t.Helper()
	c := newUnaryClient("node:1", "secret", nil, nil)
	c.dial = func(ctx context.Context, _, _ string) (net.Conn, error) { return addr.listener.DialContext(ctx) }
	t.Cleanup(func() { _ = c.Close() })
	return compat.NewDispatcherClient(c)
}

func TestUnaryClientSendsTokenAndReturnsAnswer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, addr := startServer(t, nil, func(ctx context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
			md, _ := metadata.FromIncomingContext(ctx)
			return &compat.ActionEventResponse{WorkerId: e.GetWorkerId(), TenantId: strings.Join(md.Get("authorization"), ",")}, nil
		})
		c := newReportClient(t, addr)
		for range 3 { // from the second call on, the compression table contains the headers
			r, err := c.SendStepActionEvent(t.Context(), &compat.StepActionEvent{WorkerId: "w"})
			if err != nil || r.GetWorkerId() != "w" || r.GetTenantId() != "bearer secret" {
				t.Fatalf("got %v, %v; want the worker w and the token", r, err)
			}
		}
	})
}

func TestUnaryClientReturnsCodeAndMessageOfErrors(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, addr := startServer(t, nil, func(context.Context, *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
			return nil, status.Error(codes.ResourceExhausted, "100 % full: später")
		})
		_, err := newReportClient(t, addr).SendStepActionEvent(t.Context(), &compat.StepActionEvent{})
		if status.Code(err) != codes.ResourceExhausted || status.Convert(err).Message() != "100 % full: später" {
			t.Errorf("got the error %v, want the code and the message of the server", err)
		}
		if _, err = newReportClient(t, addr).ReleaseSlot(t.Context(), &compat.ReleaseSlotRequest{}); status.Code(err) != codes.Unimplemented {
			t.Errorf("error is %v, want Unimplemented", err)
		}
	})
}

func TestLargeMessagesPassSmallWindows(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, addr := startServer(t, nil, func(_ context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
			return &compat.ActionEventResponse{WorkerId: e.GetEventPayload()}, nil
		}, grpc.InitialWindowSize(1<<16), grpc.InitialConnWindowSize(1<<16))
		c := newReportClient(t, addr)
		var group sync.WaitGroup
		for i := range 3 {
			group.Go(func() {
				text := strings.Repeat(string(rune('a'+i)), 1<<18+i)
				r, err := c.SendStepActionEvent(t.Context(), &compat.StepActionEvent{EventPayload: text})
				if err != nil || r.GetWorkerId() != text {
					t.Errorf("got %d bytes, %v; want %d", len(r.GetWorkerId()), err, len(text))
				}
			})
		}
		group.Wait()
	})
}

func TestUnaryClientRespectsServerLimitOfConcurrentCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const most = 4
		var now, worst atomic.Int64
		_, addr := startServer(t, nil, func(ctx context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
			n := now.Add(1)
			defer now.Add(-1)
			for w := worst.Load(); n > w && !worst.CompareAndSwap(w, n); w = worst.Load() {
			}
			return acceptReport(ctx, e)
		}, grpc.MaxConcurrentStreams(most))
		c := newReportClient(t, addr)
		// The first answer tells the client how many concurrent calls the server allows.
		if _, err := c.SendStepActionEvent(t.Context(), &compat.StepActionEvent{}); err != nil {
			t.Fatal(err)
		}
		var group sync.WaitGroup
		for range 50 {
			group.Go(func() {
				if _, err := c.SendStepActionEvent(t.Context(), &compat.StepActionEvent{}); err != nil {
					t.Error(err)
				}
			})
		}
		group.Wait()
		if worst.Load() > most {
			t.Errorf("got %d concurrent calls, want up to %d", worst.Load(), most)
		}
	})
}

func TestCallEndsWithContext(t *testing.T) {
	testkit.Within(t, 100*time.Millisecond, func(t *testing.T) {
		seen := make(chan bool, 2) // receives whether an ended call had a deadline
		_, addr := startServer(t, nil, func(ctx context.Context, _ *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
			_, hasEnd := ctx.Deadline()
			<-ctx.Done() // the server notices the end of the call, too
			seen <- hasEnd
			return nil, status.FromContextError(ctx.Err()).Err()
		})
		c := newReportClient(t, addr)
		short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if _, err := c.SendStepActionEvent(short, &compat.StepActionEvent{}); status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("error is %v, want DeadlineExceeded", err)
		}
		if !<-seen {
			t.Error("the server got no deadline")
		}
		gone, stop := context.WithCancel(t.Context())
		time.AfterFunc(50*time.Millisecond, stop)
		if _, err := c.SendStepActionEvent(gone, &compat.StepActionEvent{}); status.Code(err) != codes.Canceled {
			t.Errorf("error is %v, want Canceled", err)
		}
		if <-seen {
			t.Error("the server got a deadline for a call without one")
		}
	})
}

func TestUnaryClientReconnectsAfterServerRestart(t *testing.T) {
	for _, c := range []struct {
		name string
		stop func(*grpc.Server)
	}{{"killed", (*grpc.Server).Stop}, {"stopped with grace", (*grpc.Server).GracefulStop}} {
		t.Run(c.name, func(t *testing.T) {
			// A gRPC server that stops gracefully waits a second for the client to close the connection.
			testkit.Within(t, time.Second, func(t *testing.T) {
				began, release := make(chan struct{}, 1), make(chan struct{})
				server, addr := startServer(t, nil, func(ctx context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
					began <- struct{}{}
					select {
					case <-release:
					case <-ctx.Done():
					}
					return acceptReport(ctx, e)
				})
				d := newReportClient(t, addr)
				answer := make(chan error, 1)
				go func() {
					_, err := d.SendStepActionEvent(t.Context(), &compat.StepActionEvent{})
					answer <- err
				}()
				<-began
				stopped := make(chan struct{})
				go func() {
					defer close(stopped)
					c.stop(server)
				}()
				if c.name == "killed" {
					if err := <-answer; status.Code(err) != codes.Unavailable {
						t.Errorf("after the server was killed, got %v, want Unavailable", err)
					}
				} else {
					synctest.Wait() // until the client has received GOAWAY
					close(release)
					if err := <-answer; err != nil {
						t.Errorf("a call in progress returned %v, want success", err)
					}
				}
				<-stopped
				if _, err := d.SendStepActionEvent(t.Context(), &compat.StepActionEvent{}); status.Code(err) != codes.Unavailable {
					t.Errorf("without a server, got %v, want Unavailable", err)
				}
				startServer(t, addr, acceptReport)
				if _, err := d.SendStepActionEvent(t.Context(), &compat.StepActionEvent{}); err != nil {
					t.Errorf("after the restart, got %v, want success", err)
				}
			})
		})
	}
}
