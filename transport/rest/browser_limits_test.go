package rest_test

import (
	"fmt"
	"net/http"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// wantDeferredCalls checks that the test has reached its case.
func (b *browserCluster) wantDeferredCalls(want int) {
	b.t.Helper()
	v := b.cluster.View()
	for r := range v.Runs(false) {
		if got := v.CountKeyRuns(r.Sticky.ID, state.KeyDeferred); got != want {
			b.t.Fatalf("got %d deferred calls, want %d", got, want)
		}
	}
}

// The calls of a key that leaves its worker are deferred. Without a limit for them, one user could fill the memory meanwhile.
func TestLimitsOfTicketsCountDeferredCalls(t *testing.T) {
	for name, c := range map[string]struct{ users, callsOfEach int }{"of a user": {1, 20}, "of a key": {100, 10}} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newBrowserCluster(t)
				ticketOf := func(user int) string { return b.ticket(fmt.Sprintf(`"user":"user-%d"`, user)) }
				b.startCall(ticketOf(0), ownCall)
				tenant := b.nextTask().GetTenantId()
				b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{
					TenantId: tenant, Space: "chat", Key: "a",
				}}})
				all := c.users * c.callsOfEach
				for i := 1; i < all; i++ {
					b.startCall(ticketOf(i%c.users), ownCall)
				}
				b.wantDeferredCalls(all - 1)
				wantError(t, b.ask(ticketOf(0), http.MethodPost, ownCall, ""), withStatus(http.StatusTooManyRequests).naming("unfinished calls"))
			})
		})
	}
}
