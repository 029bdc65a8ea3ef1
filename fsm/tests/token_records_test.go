package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

func keepToken(token, name string, ttl time.Duration) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{
		TenantId: testTenant, TokenId: token, Name: name, Role: "read", Ttl: int64(ttl), ActorTenantId: testTenant, Actor: "token a", Reason: "read until then",
	}}}
}

func TestTokenRecordStaysOneDayAfterExpiry(t *testing.T) {
	b := newTestCluster(t)
	short, long := b.nextID(), b.nextID()
	b.apply(keepToken(short, "short", time.Hour), keepToken(long, "long", 48*time.Hour))
	if got, ok := b.m.View().Token(testTenant, short); !ok || got.Name != "short" || got.Role != "read" || got.Creator != "token a" || got.ExpiresWall-got.CreatedWall != int64(time.Hour) {
		t.Errorf("the record is %+v, want the values of the command", got)
	}
	if _, ok := b.m.View().Token("another", short); ok {
		t.Error("another tenant has the record")
	}
	kept := func(want int) {
		t.Helper()
		if got := len(b.m.View().Tokens(testTenant)); got != want {
			t.Errorf("%d records are stored, want %d", got, want)
		}
	}
	b.advance(25*time.Hour - time.Second)
	kept(2)
	b.advance(2 * time.Second)
	kept(1)
	b.advance(48 * time.Hour)
	kept(0)
	verifyReplay(t, b)
}

// A node that does not know whether its record was stored sends it again.
func TestRepeatedTokenRecordIsIgnored(t *testing.T) {
	b := newTestCluster(t)
	id := b.nextID()
	b.apply(keepToken(id, "first", time.Hour))
	if res := b.apply(keepToken(id, "second", time.Minute)); !res.Ignored {
		t.Errorf("the second record returns %+v, want it ignored", res)
	}
	if got, _ := b.m.View().Token(testTenant, id); got.Name != "first" {
		t.Errorf("the record is %+v, want the record of the first request", got)
	}
	if acts := b.m.View().Audits(testTenant, 0); len(acts) != 1 || acts[0].Action != "token create" || acts[0].Target != id || acts[0].Actor != "token a" {
		t.Errorf("the acts are %+v, want one record of the creation", acts)
	}
	bad := keepToken("x", "", time.Hour)
	b.expectRefusal(bad, `INVALID token_id "x": MUST_BE_UUID/TOKEN`)
	bad.GetKeepToken().TenantId = "another"
	b.expectRefusal(bad, `INVALID tenant_id "another": TENANT_UNKNOWN/ACT`)
}

// Each tenant can always store some token records. Otherwise, an admin of one tenant could prevent everybody else from
// creating tokens, including the nodes.
func TestTenantsShareTokenRecords(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	keepOf := func(tenant string) fsm.Command {
		c := keepToken(b.nextID(), "", time.Hour)
		c.GetKeepToken().TenantId = tenant
		return c
	}
	a, other := b.createTenant("acme", nil), b.createTenant("other", nil)
	made := 0
	for b.apply(keepOf(a)).Refusal == nil {
		made++
	}
	if made != 10_000 {
		t.Errorf("the tenant has created %d tokens, want 10,000", made)
	}
	for _, tenant := range []string{testTenant, other} {
		if res := b.apply(keepOf(tenant)); res.Refusal != nil {
			t.Errorf("another tenant is refused: %v", res.Refusal)
		}
	}
	b.advance(2 * time.Hour) // the records stay in the list for another day
	if res := b.apply(keepOf(a)); res.Refusal != nil || b.m.View().CountTokens() != 10_002 {
		t.Errorf("an expired token makes no room for a new one: %v", res.Refusal)
	}
	if bad := b.m.View().Check(); len(bad) > 0 {
		t.Error(bad)
	}
}

// If the list were full, nobody could create tokens. So a revoked token makes room for a new one.
func TestRecordsOfTokensAreBounded(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	first := ""
	for range 10_000 {
		first = b.nextID()
		b.apply(keepToken(first, "", time.Hour))
	}
	if res := b.apply(keepToken(b.nextID(), "", time.Hour)); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Errorf("a token beyond the limit returns %v, want EXHAUSTED", res.Refusal)
	}
	b.apply(revokeToken(testTenant, first, time.Hour))
	if res := b.apply(keepToken(b.nextID(), "", time.Hour)); res.Refusal != nil {
		t.Errorf("after a revocation another token is refused: %v", res.Refusal)
	}
	view := b.m.View()
	if _, ok := view.Token(testTenant, first); ok || !view.IsRevoked(testTenant, first) {
		t.Error("the revoked token still has its record, or is no longer revoked")
	}
	// All tokens expire at the same time, and each entry removes some records.
	b.advance(26 * time.Hour)
	if left := b.m.View().CountTokens(); left == 0 || left >= 10_000 {
		t.Errorf("after one entry %d records are left", left)
	}
	for i := 0; b.m.View().CountTokens() > 0; i++ {
		if b.advance(time.Second); i > 1000 {
			t.Fatalf("%d records are never removed", b.m.View().CountTokens())
		}
	}
}
