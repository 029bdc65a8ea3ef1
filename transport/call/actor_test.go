package call_test

import (
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The audit log stores only the ids of tokens, but people know their tokens by name.
func TestAuditLogShowsTokenNames(t *testing.T) {
	const first, other, id, nameless = "707d0855-80ab-4e1f-a156-f1c4546cbf52", "00000000-0000-4000-8000-000000000001", "11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"
	m := fsm.NewMachine()
	for i, c := range []*limpetv1.Command{
		{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: first, TenantName: "default", ClusterId: "c", KeyId: "k", Key: []byte("key"), Level: state.NewestLevel}}},
		{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{TenantId: first, TokenId: id, Name: "ci", Role: "sdk", Ttl: 1e18, Actor: "ops"}}},
		{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{TenantId: first, TokenId: nameless, Role: "sdk", Ttl: 1e18, Actor: "ops"}}},
	} {
		if out := m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: state.Instant(i + 1), Wall: 1}, Commands: []fsm.Command{c}}); out.Results[0].Refusal != nil {
			t.Fatal(out.Results[0].Refusal)
		}
	}
	for _, x := range []struct {
		tenant      state.TenantID
		actor, want string
	}{
		{first, call.TokenActor(id), "token " + id + " (ci)"},
		{first, call.TokenActor(nameless), "token " + nameless},
		{first, call.TokenActor("gone"), "token gone"},
		{other, call.TokenActor(id), "token " + id}, // a tenant can't see the names of another tenant's tokens
		{first, "limpet", "limpet"},
	} {
		got := call.DisplayActor(m.View(), x.tenant, x.actor)
		if got != x.want {
			t.Errorf("%s is shown as %q, want %q", x.actor, got, x.want)
		}
		if back := call.ActorTokenID(got); call.TokenActor(back) != x.actor && back != x.actor {
			t.Errorf("%q was parsed as the token %q", got, back)
		}
	}
}

// The first tenant creates a token for itself and one for another tenant. The other tenant's log mentions the first token.
func TestAuditLogShowsNamesOfOtherTenantsOnlyToTheFirst(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		c.Nodes[0].WaitReady(t)
		other, own, foreign := c.AddTenant(t, "other"), uuid.NewString(), uuid.NewString()
		for _, x := range []*limpetv1.KeepToken{{TenantId: string(c.Tenant), TokenId: own, Name: "ci"}, {TenantId: string(other), TokenId: foreign, Name: "shop"}} {
			x.ActorTenantId, x.Actor, x.Role, x.Ttl, x.Reason = string(c.Tenant), call.TokenActor(own), "sdk", int64(time.Hour), "as sdk"
			c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: x}})
		}
		c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{
			TenantId: string(other), Actor: call.TokenActor(own), Action: "token revoke", Target: own, Reason: "leaked",
		}}})
		for tenant, want := range map[state.TenantID][][4]string{ // actor, target, new value and reason
			c.Tenant: {{"token " + own + " (ci)", foreign + " (shop)", "as sdk", ""}, {"token " + own + " (ci)", own + " (ci)", "as sdk", ""}},
			other:    {{"token " + own, own, "", "leaked"}},
		} {
			var got [][4]string
			for _, a := range call.AuditLog(c.View(), tenant, len(want)) {
				got = append(got, [4]string{a.Actor, a.Target, a.To, a.Reason})
			}
			if !slices.Equal(got, want) {
				t.Errorf("got the log %q, want %q", got, want)
			}
		}
		if first, second := call.ActorName(c.View(), c.Tenant, call.TokenActor(own)), call.ActorName(c.View(), other, call.TokenActor(own)); first != "ci" || second != "token "+own {
			t.Errorf("the owner sees the actor %q and the other tenant %q, want the name only for the owner", first, second)
		}
	})
}
