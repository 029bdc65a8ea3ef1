package grpcserver

import (
	"context"
	"sync"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// Workers can send large reports faster than the budget for processor time lets the node decode them. The node must neither
// refuse them nor keep them all in memory. So it delays reading: until a handler reads its request, flow control lets the
// client send only streamWindow bytes of it, and the rest stays in the client's memory.
//
// The size of a request is unknown before it is read. So the node limits the number of requests, with two kinds of turns:
//
//   - Each request needs a turn of its connection until it has arrived. Small requests need it only for a moment.
//   - If waiting requests use more than 1/crowdedDivisor of their memory, a request also needs a turn of its tenant until it
//     is decoded. Then the node reads only as fast as it decodes, and other tenants are not delayed.
//
// The rest of the memory is for requests that were already arriving, and for streams, which have one such message each.
const (
	// turnsPerTenant is more than one connection can use, so that a stalled connection doesn't stop its tenant.
	turnsPerTenant = 2 * netlimit.ReadTurns
	crowdedDivisor = 4
)

// readTurn is the permission to read a request. Each field is a semaphore to which the request has added a value, or nil.
type readTurn struct{ conn, tenant chan struct{} }

// waitForTurn waits until the node can read the request of a call, or until ctx ends. The caller must call turn.end, also
// after an error. The call must not have a permit of the budget, because the holders of turns wait for permits.
func (i *interceptor) waitForTurn(ctx context.Context, turn *readTurn) (err error) {
	conn := netlimit.ConnOfCall(ctx)
	if conn == nil {
		return nil
	}
	if turn.conn, err = takeTurn(ctx, conn.Reading()); err != nil {
		return err
	}
	if claims, ok := auth.FromContext(ctx); ok && i.undecoded.pool.Used() > i.undecoded.limit/crowdedDivisor {
		turn.tenant, err = takeTurn(ctx, i.tenantTurns.of(claims.Tenant))
	}
	return err
}

// takeTurn adds a value to a semaphore, and returns the semaphore. It returns nil and an error if ctx ends first.
func takeTurn(ctx context.Context, turns chan struct{}) (chan struct{}, error) {
	select { // ctx.Done can allocate, and most calls don't have to wait
	case turns <- struct{}{}:
		return turns, nil
	default:
	}
	select {
	case turns <- struct{}{}:
		return turns, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// endOnConn lets the next request of the connection arrive.
func (t *readTurn) endOnConn() {
	if t.conn != nil {
		<-t.conn
		t.conn = nil
	}
}

// end returns the turns that the request still has.
func (t *readTurn) end() {
	t.endOnConn()
	if t.tenant != nil {
		<-t.tenant
		t.tenant = nil
	}
}

// tenantTurns contains a semaphore for each tenant that has needed one.
type tenantTurns struct {
	mu       sync.Mutex
	byTenant map[state.TenantID]chan struct{}
}

func (t *tenantTurns) of(tenant state.TenantID) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byTenant[tenant] == nil {
		t.byTenant[tenant] = make(chan struct{}, turnsPerTenant)
	}
	return t.byTenant[tenant]
}
