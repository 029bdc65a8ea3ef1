package transporttest_test

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestAReadEndsOnlyAtItsLatestDeadline(t *testing.T) {
	const rounds = 100 // the timer of the earlier deadline fires late in most rounds, but not in all
	testkit.Within(t, 2*rounds*time.Second, func(t *testing.T) {
		listener := transporttest.ListenForHTTP(1)
		dialed := make(chan net.Conn)
		go func() {
			conn, _ := listener.DialContext(t.Context())
			dialed <- conn
		}()
		server, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		client, longAgo := <-dialed, time.Unix(1, 0)
		for range rounds {
			_ = server.SetReadDeadline(longAgo)
			_ = server.SetReadDeadline(time.Time{})
			synctest.Wait()
			time.AfterFunc(time.Second, func() { _, _ = client.Write([]byte("x")) })
			testkit.Takes(t, time.Second, func() {
				if _, err := server.Read(make([]byte, 1)); err != nil {
					t.Fatalf("without a deadline, the read ends with %v", err)
				}
			})

			_ = server.SetReadDeadline(longAgo)
			_ = server.SetDeadline(time.Now().Add(time.Second))
			synctest.Wait()
			testkit.Takes(t, time.Second, func() {
				_, err := server.Read(make([]byte, 1))
				if failure, ok := errors.AsType[net.Error](err); !ok || !failure.Timeout() {
					t.Fatalf("at its deadline, the read ends with %v, want a timeout", err)
				}
			})
		}
	})
}
