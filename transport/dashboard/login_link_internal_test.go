package dashboard

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/transport/auth"
)

// A node stores up to 64 login links. In an earlier build, a tenant that created 64 links removed the links of all
// other tenants.
func TestTenantCantRemoveLinksOfOthers(t *testing.T) {
	var l loginLinks
	now := time.Unix(1, 0)
	mine := l.create(&auth.Claims{Tenant: "one"}, now)
	var theirs string
	for range 3 * maxLinks {
		theirs = l.create(&auth.Claims{Tenant: "greedy"}, now)
	}
	if l.redeem(mine, now) == nil || l.redeem(theirs, now) == nil {
		t.Error("an unused link was removed")
	}
	if l.redeem(mine, now) != nil || len(l.pending) != maxLinks-2 || l.byTenant.Len() != maxLinks-2 {
		t.Errorf("got %d links, and a count of %d", len(l.pending), l.byTenant.Len())
	}
	if l.create(&auth.Claims{}, now.Add(linkTTL)); len(l.pending) != 1 || l.byTenant.Len() != 1 {
		t.Errorf("got %d links after the old ones have expired, and a count of %d; want 1", len(l.pending), l.byTenant.Len())
	}
}
