package admin_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestOperatorManagesTokensOfOtherTenants(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		made, err := b.admin.CreateTenant(b.ctx, &limpetv1.CreateTenantRequest{Name: "acme"})
		if err != nil {
			t.Fatal(err)
		}
		id := state.TenantID(made.GetTenant().GetId())
		for _, named := range []string{"ACME", string(id)} {
			token, err := b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Role: "admin", Tenant: named})
			if err != nil {
				t.Fatal(err)
			}
			claims, err := b.node.Verifier.Verify(token.GetToken())
			if err != nil || claims.Tenant != id {
				t.Fatalf("got claims %+v, error %v", claims, err)
			}
			// The new token belongs to an admin of the new tenant. This admin can create tokens for that tenant, but for no
			// other.
			theirs := auth.WithClaims(t.Context(), claims)
			if _, err := b.admin.CreateToken(theirs, &limpetv1.CreateTokenRequest{}); err != nil {
				t.Errorf("create a token for the caller's tenant: %v", err)
			}
			for _, of := range []string{"default", "acme", "nobody"} {
				if _, err := b.admin.CreateToken(theirs, &limpetv1.CreateTokenRequest{Tenant: of}); err == nil {
					t.Errorf("an admin of another tenant could create a token for tenant %s", of)
				}
			}
			if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: token.GetId(), Tenant: "acme"}); err != nil {
				t.Fatal(err)
			}
			if _, err := b.node.Verifier.Verify(token.GetToken()); err == nil {
				t.Error("a revoked token is still valid")
			}
		}
		_, err = b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Tenant: "nobody"})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "tenant", cause.TenantUnknown))
	})
}

// A revocation applies to a single tenant. In an earlier build, a call with the wrong tenant succeeded, but the token
// stayed valid.
func TestRevokeNeedsTenantOfToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		acme := b.cluster.AddTenant(t, "acme")
		token, err := b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Name: "ci", Tenant: "acme"})
		if err != nil {
			t.Fatal(err)
		}
		for _, said := range []string{"ci", token.GetId()} {
			_, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: said})
			transporttest.WantError(t, err, refusal(codes.InvalidArgument, "token", "", "--tenant acme"))
		}
		other := b.cluster.AddTenant(t, "other")
		_, err = b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: token.GetId(), Tenant: "other"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "token", "", "--tenant acme"))
		theirs := auth.WithClaims(t.Context(), &auth.Claims{Tenant: other, Role: auth.RoleAdmin, TokenID: "t"})
		if _, err := b.admin.RevokeToken(theirs, &limpetv1.RevokeTokenRequest{Token: "ci"}); err == nil || strings.Contains(err.Error(), "acme") {
			t.Errorf("caller that doesn't operate the cluster: got error %v, want one without the name of the tenant", err)
		}
		if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "ci", Tenant: string(acme)}); err != nil {
			t.Error(err)
		}
	})
}

func TestAuditOfTokens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.cluster.AddTenant(t, "acme")
		own, err := b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Name: "grafana", Role: "read"})
		if err != nil {
			t.Fatal(err)
		}
		theirs, err := b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Name: "ci", Role: "admin", Tenant: "acme"})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "grafana", Reason: "it was in a log"}); err != nil {
			t.Fatal(err)
		}
		list, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{Limit: 3})
		if err != nil || len(list.GetActs()) != 3 {
			t.Fatal(list, err)
		}
		for i, want := range []struct{ action, target, to, reason string }{
			{"token revoke", own.GetId() + " (grafana)", "", "it was in a log"},
			{"token create", theirs.GetId() + " (ci)", "admin until ", ""},
			{"token create", own.GetId() + " (grafana)", "read until ", ""},
		} {
			a := list.GetActs()[i]
			if a.GetAction() != want.action || a.GetTarget() != want.target || !strings.HasPrefix(a.GetTo(), want.to) || a.GetReason() != want.reason {
				t.Errorf("audit entry %d: got %v, want %+v", i, a, want)
			}
		}
	})
}

func TestTokensOfDeletedTenantAreInvalid(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := b.cluster.AddTenant(t, "acme")
		token := b.node.TokenOf(t, id, auth.RoleSDK)
		if _, err := b.node.Verifier.Verify(token); err != nil {
			t.Fatal(err)
		}
		if _, err := b.admin.DeleteTenant(b.ctx, &limpetv1.DeleteTenantRequest{Tenant: "acme"}); err != nil {
			t.Fatal(err)
		}
		if _, err := b.node.Verifier.Verify(token); err == nil {
			t.Error("a token of the deleted tenant is still valid")
		}
	})
}

// A caller that gets no answer repeats its call. If the first call has renamed or deleted the tenant, the second call
// contains a name that no longer exists. It must still get the answer of the first call.
func TestRepeatedTenantChangesReturnSameAnswer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := string(b.cluster.AddTenant(t, "acme"))
		claims, ok := auth.FromContext(b.ctx)
		if !ok {
			t.Fatal("the call has no token")
		}
		for range 2 {
			ctx := request.WithID(b.ctx, "SetTenant", claims, "one")
			got, err := b.admin.SetTenant(ctx, &limpetv1.SetTenantRequest{Tenant: "acme", Name: "apex"})
			if err != nil {
				t.Fatal(err)
			}
			if x := got.GetTenant(); x.GetId() != id || x.GetName() != "apex" {
				t.Errorf("SetTenant: got %v", x)
			}
		}
		for range 2 {
			ctx := request.WithID(b.ctx, "DeleteTenant", claims, "two")
			got, err := b.admin.DeleteTenant(ctx, &limpetv1.DeleteTenantRequest{Tenant: "apex"})
			if err != nil {
				t.Fatal(err)
			}
			if x := got.GetTenant(); x.GetId() != id || x.GetName() != "apex" {
				t.Errorf("DeleteTenant: got %v", x)
			}
		}
		_, err := b.admin.DeleteTenant(b.ctx, &limpetv1.DeleteTenantRequest{Tenant: "apex"})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "tenant", cause.TenantUnknown))
	})
}
