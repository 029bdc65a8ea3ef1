package netlimit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/net/fairshare"
)

// A tenant that uses most of a resource must not take it from others. This also holds if it spreads the use over many
// connections.
func TestResourcesAreSharedBetweenTenants(t *testing.T) {
	const places = 64
	for name, test := range map[string]struct {
		cfg  Config
		uses func(*Conn, int) // makes a connection use n of the 64 equal parts of the resource
	}{
		"connections":                           {Config{Connections: places + places/reservedDivisor}, func(*Conn, int) {}},
		"calls":                                 {Config{Calls: 100 * places}, func(c *Conn, n int) { c.pool.addUse(&c.pool.calls, c, int64(100*n)) }},
		"bytes of messages that have not ended": {Config{Unfinished: 100 * places}, func(c *Conn, n int) { c.pool.addUse(&c.pool.unfinished, c, int64(100*n)) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := New(test.cfg)
				grpc := newTestListener("grpc")
				l := pool.Listener(grpc)
				defer func() { _ = l.Close() }()
				open := func(uses int, groups ...fairshare.Group) *testConn {
					e := grpc.dial("10.0.0.9:1")
					c := accept(t, l)
					c.MarkAuthenticated(groups...)
					time.Sleep(searchInterval)
					test.uses(c, uses)
					synctest.Wait()
					return e
				}
				for i := range places {
					if open(1, fairshare.Group{Key: "greedy"}, fairshare.Group{Key: i}).closed.Load() {
						t.Fatalf("connection %d of the only tenant was closed", i+1)
					}
				}
				other := open(2, fairshare.Group{Key: "other"})
				operator := open(2, fairshare.Group{Key: "operators", Protected: true})
				for i := range places {
					open(1, fairshare.Group{Key: "greedy"}, fairshare.Group{Key: i})
				}
				if other.closed.Load() || operator.closed.Load() {
					t.Errorf("flood of one tenant: connection of another tenant closed = %v, of an operator = %v, want both open", other.closed.Load(), operator.closed.Load())
				}
			})
		})
	}
}
