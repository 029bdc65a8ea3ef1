package frozennode_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/limpet-dev/limpet/internal/net/frozennode"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

// slowConn reads 1 Mbit/s, and drops all data from diesAt on. Its peer can write a whole message at once, as to a proxy.
type slowConn struct {
	net.Conn
	diesAt time.Time
}

func (c slowConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b[:min(len(b), 10_000)])
		time.Sleep(time.Duration(n) * 8 * time.Microsecond)
		if err != nil || time.Now().Before(c.diesAt) {
			return n, err
		}
	}
}

type slowListener struct {
	net.Listener
	diesAt time.Time
}

func (l slowListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return slowConn{conn, l.diesAt}, err
}

// echo returns the request, except for the method Hang.
func echo(_ any, stream grpc.ServerStream) error {
	netlimit.ConnOfCall(stream.Context()).MarkAuthenticated()
	var text wrapperspb.StringValue
	if err := stream.RecvMsg(&text); err != nil {
		return err
	}
	if method, _ := grpc.Method(stream.Context()); method == "/test/Hang" {
		<-stream.Context().Done()
	}
	return stream.SendMsg(&text)
}

func TestLargeMessagesOnASlowLink(t *testing.T) {
	const window, limit = 16 << 20, 12 * time.Second
	for name, c := range map[string]struct {
		method            string
		diesAfter, within time.Duration
		want              codes.Code
	}{
		"both arrive":                 {"/test/Echo", time.Hour, 50 * time.Second, codes.OK},
		"the node dies in the upload": {"/test/Echo", 15 * time.Second, 22 * time.Second, codes.Unavailable},
		"the node dies in the answer": {"/test/Echo", 40 * time.Second, 47 * time.Second, codes.Unavailable},
		"the node never answers":      {"/test/Hang", time.Hour, 25*time.Second + limit, codes.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(time.Minute) // for the sleeping readers
				began, listener := time.Now(), bufconn.Listen(4<<20)
				server := grpc.NewServer(grpc.Creds(netlimit.Credentials(insecure.NewCredentials())), grpc.UnknownServiceHandler(echo),
					grpc.StaticConnWindowSize(window), grpc.StaticStreamWindowSize(window))
				defer server.Stop()
				diesAt := began.Add(c.diesAfter)
				go func() { _ = server.Serve(netlimit.New(netlimit.Config{}).Listener(slowListener{listener, diesAt})) }()
				dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
					conn, err := listener.DialContext(ctx)
					return slowConn{conn, diesAt}, err
				})
				watch := frozennode.NewWatch(func() bool { return true })
				conn, err := grpc.NewClient("passthrough:///node", append(watch.DialOptions(insecure.NewCredentials()), dialer)...)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = conn.Close() }()
				ctx, cancel := watch.Transfers.WithTimeout(t.Context(), limit)
				defer cancel()
				err = conn.Invoke(ctx, c.method, wrapperspb.String(strings.Repeat("x", 3_000_000)), &wrapperspb.StringValue{})
				if took := time.Since(began); status.Code(err) != c.want || took > c.within || took < c.within-5*time.Second {
					t.Errorf("the call has ended after %s with %v, want %s shortly before %s", took, err, c.want, c.within)
				}
				if hasExpired := errors.Is(context.Cause(ctx), context.DeadlineExceeded); hasExpired != (c.want == codes.Canceled) {
					t.Errorf("the time limit has expired: %t", hasExpired)
				}
			})
		})
	}
}

func TestLargeMessagesOnAFastLinkExtendNoLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 12 * time.Second
		listener := bufconn.Listen(4 << 20)
		server := grpc.NewServer(grpc.Creds(netlimit.Credentials(insecure.NewCredentials())), grpc.UnknownServiceHandler(echo))
		defer server.Stop()
		go func() { _ = server.Serve(netlimit.New(netlimit.Config{}).Listener(listener)) }()
		dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) })
		watch := frozennode.NewWatch(func() bool { return true })
		conn, err := grpc.NewClient("passthrough:///node", append(watch.DialOptions(insecure.NewCredentials()), dialer)...)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		limited, cancel := watch.Transfers.WithTimeout(t.Context(), limit)
		defer cancel()
		for began := time.Now(); time.Since(began) <= limit; time.Sleep(time.Second) {
			if err := conn.Invoke(t.Context(), "/test/Echo", wrapperspb.String(strings.Repeat("x", 100_000)), &wrapperspb.StringValue{}); err != nil {
				t.Fatal(err)
			}
		}
		if limited.Err() == nil {
			t.Error("the time limit has not expired")
		}
	})
}
