package nodes

import (
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"
)

func open(t *testing.T, addrs ...string) *Set {
	t.Helper()
	s, err := New(addrs, insecure.NewCredentials())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func get(t *testing.T, s *Set) *Conn {
	t.Helper()
	c, err := s.Get()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestEachFailureSelectsTheNextNodeOnce(t *testing.T) {
	s := open(t, "a:1", "b:1", "c:1")
	seen := map[string]bool{}
	for range 3 {
		c := get(t, s)
		seen[c.Addr] = true
		s.MarkFailed(c)
		s.MarkFailed(c) // another caller reports the same failure
	}
	if len(seen) != 3 {
		t.Fatalf("got nodes %v after three failures, want all three", seen)
	}
}

func TestLearnKeepsCurrentNodeAndAddressesOfNew(t *testing.T) {
	s := open(t, "lb:1")
	c := get(t, s)
	s.SetAddrs([]string{"x:1", "y:1"})
	if got := get(t, s); got != c {
		t.Errorf("current node changed from %s to %s, want no change", c.Addr, got.Addr)
	}
	if got := s.Addrs(); !slices.Equal(got, []string{"lb:1", "x:1", "y:1"}) {
		t.Errorf("got nodes %v, want lb:1, x:1 and y:1", got)
	}
	s.SetAddrs([]string{"y:1"})
	if got := s.Addrs(); !slices.Equal(got, []string{"lb:1", "y:1"}) {
		t.Errorf("got nodes %v after x was removed, want lb:1 and y:1", got)
	}
}

// Calls still use the current node, even if the cluster no longer lists it.
func TestCurrentNodeStaysUntilItFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, "lb:1")
		s.SetAddrs([]string{"x:1", "y:1"})
		s.MarkFailed(get(t, s))
		x := get(t, s)
		s.SetAddrs([]string{"y:1"})
		if got := get(t, s); got != x {
			t.Errorf("current node changed from %s to %s, want no change", x.Addr, got.Addr)
		}
		s.MarkFailed(x)
		if s.SetAddrs([]string{"y:1"}); slices.Contains(s.Addrs(), x.Addr) || get(t, s).Addr != "y:1" {
			t.Errorf("got nodes %v after %s failed, want y:1 as the current node", s.Addrs(), x.Addr)
		}
		time.Sleep(30 * time.Second)
		synctest.Wait()
		if x.GetState() == connectivity.Shutdown {
			t.Error("running calls were cancelled")
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if x.GetState() != connectivity.Shutdown {
			t.Error("the connection to a removed node is still open")
		}
	})
}

func TestSplit(t *testing.T) {
	want := []string{"127.0.0.1:1", "127.0.0.1:2"}
	if got := SplitAddrs(" ipv4:127.0.0.1:1, 127.0.0.1:2,"); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Of five nodes, the current one and the next one don't answer.
func TestFrozenNodeIsReplacedByOneThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener, server := bufconn.Listen(1<<10), grpc.NewServer()
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()
		var silent []string
		s, err := New([]string{"a:1", "b:1", "c:1", "d:1", "e:1"}, insecure.NewCredentials(), grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			if slices.Contains(silent, addr) {
				<-ctx.Done()
			}
			return listener.DialContext(ctx)
		}))
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		silent = s.Addrs()[:2]
		began := time.Now()
		for _, want := range []codes.Code{codes.Unavailable, codes.Unimplemented} { // the server has no methods
			conn, err := s.Get()
			if err != nil {
				t.Fatal(err)
			}
			if err := conn.Invoke(t.Context(), "/Any/Call", &emptypb.Empty{}, &emptypb.Empty{}); status.Code(err) != want {
				t.Fatalf("the call at %s ended with %v, want %v", conn.Addr, err, want)
			}
			s.MarkFailed(conn)
		}
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("the second node answered after %v", took)
		}
	})
}

func TestAbandonEndsRunningTriesIfThereIsAnotherNode(t *testing.T) {
	for want, addrs := range map[codes.Code][]string{codes.Unavailable: {"a:1", "b:1"}, codes.DeadlineExceeded: {"a:1"}} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, addrs...)
			conn := get(t, s)
			try := func() codes.Code {
				return status.Code(conn.Try(t.Context(), time.Minute, func(ctx context.Context, _ grpc.ClientConnInterface) error {
					<-ctx.Done()
					return status.FromContextError(ctx.Err()).Err()
				}))
			}
			time.AfterFunc(time.Second, func() { s.Abandon(conn, status.Error(codes.Unavailable, "no leader")) })
			if running, later := try(), try(); running != want || later != codes.DeadlineExceeded {
				t.Errorf("%v: the running try has ended with %v, and a later one with %v", addrs, running, later)
			}
		})
	}
}

// A firewall drops all packets to the addresses that the cluster has named.
func TestRestartedProxyIsFoundWhileOtherAddressesGiveNoAnswer(t *testing.T) {
	for _, outage := range []time.Duration{time.Second, 2 * time.Second, 3 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			listener, server, began := bufconn.Listen(1<<10), grpc.NewServer(), time.Now()
			go func() { _ = server.Serve(listener) }()
			defer server.Stop()
			s, err := New([]string{"proxy:1"}, insecure.NewCredentials(), grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				if addr != "proxy:1" {
					<-ctx.Done()
				} else if time.Since(began) >= outage {
					return listener.DialContext(ctx)
				}
				return nil, net.ErrClosed
			}))
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			s.SetAddrs([]string{"a:1", "b:1", "c:1"})
			time.AfterFunc(outage/2, func() { s.MarkFailed(get(t, s)) }) // as after the timeout of another call
			for conn := get(t, s); status.Code(conn.Invoke(t.Context(), "/Any/Call", &emptypb.Empty{}, &emptypb.Empty{})) == codes.Unavailable; conn = get(t, s) {
				s.MarkFailed(conn)
			}
			if took := time.Since(began); took > outage+time.Second {
				t.Errorf("after an outage of %v, the proxy answered after %v", outage, took)
			}
		})
	}
}
