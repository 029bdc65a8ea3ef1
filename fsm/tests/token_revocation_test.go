package fsm_test

import (
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func revokeToken(tenant, token string, remaining time.Duration) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{
		TenantId: tenant, TokenId: token, Remaining: int64(remaining), Actor: "ops", Reason: "it was in a log",
	}}}
}

func TestRevocationStaysUntilTokenExpires(t *testing.T) {
	b := newTestCluster(t)
	short, long, ever := b.nextID(), b.nextID(), b.nextID()
	b.apply(revokeToken(testTenant, short, time.Hour), revokeToken(testTenant, long, 48*time.Hour), revokeToken(testTenant, ever, 0))
	revoked := func(want string) {
		t.Helper()
		var wrong []string
		for name, id := range map[string]string{"short": short, "long": long, "ever": ever} {
			if b.m.View().IsRevoked(testTenant, id) != strings.Contains(want, name) {
				wrong = append(wrong, name)
			}
		}
		if len(wrong) > 0 {
			t.Errorf("want only %q revoked; wrong are %s", want, wrong)
		}
	}
	revoked("short long ever")
	// Nodes check tokens by clocks that may be wrong by a day.
	b.advance(25*time.Hour - time.Second)
	revoked("short long ever")
	b.advance(2 * time.Second)
	revoked("long ever")
	b.advance(48 * time.Hour)
	revoked("ever")
	b.advance(100 * 365 * 24 * time.Hour)
	revoked("ever")
	verifyReplay(t, b)
}

func TestRevocationIsAudited(t *testing.T) {
	b := newTestCluster(t)
	id := b.nextID()
	for _, again := range []bool{false, true} {
		if res := b.apply(revokeToken(testTenant, id, time.Hour)); res.Ignored != again || len(res.IDs) == 1 == again {
			t.Errorf("the revocation returns %+v; want the ID of the token, and a repetition ignored", res)
		}
	}
	acts := b.m.View().Audits(testTenant, 0)
	if len(acts) != 1 || acts[0].Actor != "ops" || acts[0].Action != "token revoke" || acts[0].Target != id || acts[0].Reason != "it was in a log" {
		t.Errorf("the acts are %+v, want one record of the revocation", acts)
	}
}

func TestATokenIsRevokedInItsTenantOnly(t *testing.T) {
	b := newTestCluster(t)
	id := b.nextID()
	b.expectRefusal(revokeToken("another", id, 0), `INVALID tenant_id "another": TENANT_UNKNOWN/ACT`)
	b.expectRefusal(revokeToken(testTenant, "token 1", 0), `INVALID token_id "token 1": MUST_BE_UUID/TOKEN`)
	b.apply(revokeToken(testTenant, id, 0))
	if b.m.View().IsRevoked("another", id) {
		t.Error("the token is also revoked in another tenant")
	}
}

func TestRevocationsAreBounded(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	for range 10_000 {
		b.apply(revokeToken(testTenant, b.nextID(), time.Hour))
	}
	if res := b.apply(revokeToken(testTenant, b.nextID(), time.Hour)); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Errorf("a revocation beyond the limit returns %v, want EXHAUSTED", res.Refusal)
	}
	b.advance(25*time.Hour + time.Second)
	for range 200 { // each entry removes some revocations
		b.advance(time.Second)
	}
	b.apply(revokeToken(testTenant, b.nextID(), time.Hour))
}

// An admin of a tenant may revoke any ID, whether or not such a token exists.
func TestRevocationsOfUnknownTokensAreLimited(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	a := b.createTenant("acme", nil)
	for range 5000 {
		if res := b.apply(revokeToken(a, b.nextID(), 0)); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
	}
	b.expectRefusal(revokeToken(a, b.id("one more"), 0), `EXHAUSTED token_id "`+b.id("one more")+`": NO_ROOM/ENDLESS_REVOCATIONS(5000)`)
	for range 5000 { // tokens that the tenant has created
		if res := b.apply(revokeToken(a, b.nextID(), time.Hour)); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
	}
	b.expectRefusal(revokeToken(a, b.id("one more"), time.Hour), `EXHAUSTED token_id "`+b.id("one more")+`": NO_ROOM/REVOCATIONS(10000)`)
	for _, remaining := range []time.Duration{0, time.Hour} {
		if res := b.apply(revokeToken(testTenant, b.nextID(), remaining)); res.Refusal != nil {
			t.Errorf("a revocation by the operator is refused: %v", res.Refusal)
		}
	}
	b.apply(deleteTenant(a, false))
	for range 100 { // each step removes some revocations
		b.advance(time.Second)
	}
	if _, there := b.m.View().Tenant(state.TenantID(a)); there || b.m.View().CountRevocations() != 2 {
		t.Errorf("the tenant exists: %t; %d revocations are left, want the 2 of the operator", there, b.m.View().CountRevocations())
	}
	if err := b.m.View().Check(); err != nil {
		t.Error(err)
	}
}
