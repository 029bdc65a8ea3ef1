package history

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// maxQueuedSearches limits how many searches of each tenant may wait for a slot.
const maxQueuedSearches = 200

// fairSemaphore limits concurrent searches. Its slots go to the waiting tenants in turn, so that a tenant with many
// searches delays only its own searches.
type fairSemaphore struct {
	mu              sync.Mutex
	freeSlots       int
	waitingSearches map[state.TenantID][]chan struct{} // each channel is closed when its search gets a slot
	tenantTurns     []state.TenantID                   // tenants with waiting searches, in the order of their turns
}

// acquire waits for a slot. The caller must call release afterwards.
func (t *fairSemaphore) acquire(ctx context.Context, tenant state.TenantID) error {
	t.mu.Lock()
	if t.freeSlots > 0 {
		t.freeSlots--
		t.mu.Unlock()
		return nil
	}
	before := len(t.waitingSearches[tenant])
	if before == maxQueuedSearches {
		t.mu.Unlock()
		return fmt.Errorf("%w: %d searches for finished runs of this tenant are already waiting; try again in a second", clusterapi.ErrOverloaded, before)
	}
	if before == 0 {
		t.tenantTurns = append(t.tenantTurns, tenant)
	}
	granted := make(chan struct{})
	t.waitingSearches[tenant] = append(t.waitingSearches[tenant], granted)
	t.mu.Unlock()
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
		t.cancelWait(tenant, granted)
		return fmt.Errorf("%w: the search for a finished run on other nodes did not start in time: %w", clusterapi.ErrUnavailable, ctx.Err())
	}
}

// cancelWait removes a waiting search. If the search has just got a slot, the slot goes to the next one.
func (t *fairSemaphore) cancelWait(tenant state.TenantID, granted chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	at := slices.Index(t.waitingSearches[tenant], granted)
	if at < 0 {
		t.grantNext()
		return
	}
	t.setWaiting(tenant, slices.Delete(t.waitingSearches[tenant], at, at+1))
	if t.waitingSearches[tenant] == nil {
		t.tenantTurns = slices.DeleteFunc(t.tenantTurns, func(id state.TenantID) bool { return id == tenant })
	}
}

// release frees a slot, which goes to the next waiting search.
func (t *fairSemaphore) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.grantNext()
}

// grantNext assigns a free slot to the next tenant with a waiting search. The caller must hold mu.
func (t *fairSemaphore) grantNext() {
	if len(t.tenantTurns) == 0 {
		t.freeSlots++
		return
	}
	tenant := t.tenantTurns[0]
	t.tenantTurns = t.tenantTurns[1:]
	close(t.waitingSearches[tenant][0])
	if t.setWaiting(tenant, t.waitingSearches[tenant][1:]); t.waitingSearches[tenant] != nil {
		t.tenantTurns = append(t.tenantTurns, tenant)
	}
}

// setWaiting replaces the list of waiting searches of a tenant. The caller must hold mu.
func (t *fairSemaphore) setWaiting(tenant state.TenantID, rest []chan struct{}) {
	if len(rest) == 0 {
		delete(t.waitingSearches, tenant)
		return
	}
	t.waitingSearches[tenant] = rest
}
