package admin_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Operators must be able to revoke a token that they have found in a log, and a token whose id they have found in the
// audit log.
func TestRevokeByTokenOrID(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		tokens, ids := map[string]string{}, map[string]string{}
		for _, name := range []string{"text", "id", "audit", "kept", "expired"} {
			tokens[name] = b.node.Token(t, auth.RoleSDK)
			c, err := b.node.Verifier.Verify(tokens[name])
			if err != nil {
				t.Fatal(err)
			}
			ids[name] = c.TokenID
		}
		for name, say := range map[string]string{"text": tokens["text"] + "\n", "id": ids["id"], "audit": "token " + ids["audit"]} {
			for _, again := range []bool{false, true} {
				res, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: say, Reason: "it was in a log"})
				if err != nil || res.GetId() != ids[name] || res.GetAlready() != again {
					t.Errorf("revoke by %s: got %v, error %v", name, res, err)
				}
			}
			if _, err := b.node.Verifier.Verify(tokens[name]); err == nil {
				t.Errorf("the token that was revoked by %s is still valid", name)
			}
		}
		if _, err := b.node.Verifier.Verify(tokens["kept"]); err != nil {
			t.Errorf("a token that was not revoked is invalid: %v", err)
		}
		// The revocation of an expired token must not fail.
		b.cluster.Advance(2 * time.Hour)
		if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: tokens["expired"]}); err != nil {
			t.Error(err)
		}
	})
}

func TestRevokeRefusesInvalidTokens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		stranger := transporttest.New(t, transporttest.Config{}).Nodes[0].Token(t, auth.RoleAdmin)
		// Errors must not contain even a part of a token.
		if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: stranger[:200]}); err == nil || strings.Contains(err.Error(), stranger[:50]) {
			t.Errorf("part of a token: got error %v, want one without the token", err)
		}
		for text, isUnknownName := range map[string]bool{"": true, "t-1": true, "a.b.c": false, stranger: false} {
			_, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: text})
			if transporttest.WantError(t, err, transporttest.Invalid("token")) && strings.Contains(err.Error(), "limpet token list") != isUnknownName {
				t.Errorf("got the error %v, want the command that lists tokens only for unknown names", err)
			}
		}
	})
}

// createToken creates a token, and returns the id of the new token. creator is the id of the token with which the call
// is made. If it is empty, the operator makes the call.
func (b *testCluster) createToken(t *testing.T, creator, name string, role auth.Role) string {
	t.Helper()
	ctx := b.ctx
	if creator != "" {
		ctx = auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: auth.RoleAdmin, TokenID: creator})
	}
	res, err := b.admin.CreateToken(ctx, &limpetv1.CreateTokenRequest{Role: string(role), Name: name, TtlSeconds: 3600})
	if err != nil {
		t.Fatal(err)
	}
	if c, err := b.node.Verifier.Verify(res.GetToken()); err != nil || c.TokenID != res.GetId() || c.Role != role {
		t.Fatalf("token %q: got claims %+v, error %v", name, c, err)
	}
	return res.GetId()
}

// tokenStates returns the state of each token, by the token's name.
func (b *testCluster) tokenStates(t *testing.T) map[string]string {
	t.Helper()
	res, err := b.admin.ListTokens(b.ctx, &limpetv1.ListTokensRequest{})
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]string{}
	for _, x := range res.GetTokens() {
		out[x.GetName()] = x.GetState()
	}
	return out
}

func TestListTokensShowsCreator(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		ops := b.createToken(t, "", "ops", auth.RoleAdmin)
		b.createToken(t, ops, "grafana", auth.RoleRead)
		res, err := b.admin.ListTokens(b.ctx, &limpetv1.ListTokensRequest{})
		if err != nil || len(res.GetTokens()) != 2 {
			t.Fatalf("%v, %v", res, err)
		}
		x := res.GetTokens()[0]
		if x.GetName() != "grafana" || x.GetRole() != "read" || x.GetTenant() != "default" || x.GetMadeBy() != "token "+ops || x.GetMadeByName() != "ops" || x.GetState() != "holds" ||
			x.GetExpiresMs()-x.GetMadeMs() != 3_600_000 {
			t.Errorf("got newest token %v", x)
		}
		b.cluster.Advance(2 * time.Hour)
		if got := b.tokenStates(t); got["grafana"] != "expired" {
			t.Errorf("got state %s after the expiry, want expired", got["grafana"])
		}
	})
}

// When a token is revoked, the tokens that were created with it stay valid by default, because programs still use them.
// But if an attacker has created them, an operator must be able to revoke them too.
func TestRevokeWithCreatedTokens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		ops := b.createToken(t, "", "ops", auth.RoleAdmin)
		child := b.createToken(t, ops, "child", auth.RoleAdmin)
		b.createToken(t, child, "grandchild", auth.RoleSDK)
		b.createToken(t, "", "other", auth.RoleSDK)
		res, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "ops"})
		if err != nil || res.GetId() != ops || len(res.GetMade()) != 2 {
			t.Errorf("%v, %v", res, err)
		}
		if got := b.tokenStates(t); got["ops"] != "revoked" || got["child"] != "holds" || got["grandchild"] != "holds" {
			t.Errorf("after the token itself was revoked: got %v", got)
		}
		res, err = b.admin.RevokeToken(b.withRequestID("RevokeToken", "one"), &limpetv1.RevokeTokenRequest{Token: ops, WithMade: true})
		if err != nil || !res.GetAlready() || len(res.GetMade()) != 2 {
			t.Errorf("%v, %v", res, err)
		}
		if got := b.tokenStates(t); got["child"] != "revoked" || got["grandchild"] != "revoked" || got["other"] != "holds" {
			t.Errorf("after the tokens created with it were revoked: got %v", got)
		}
	})
}

// An attacker may create a second token with a stolen one, create a third token with the second, and then revoke the
// second. If an operator then revokes the stolen token and all tokens that were created with it, the third token must
// be revoked too.
func TestRevokeFindsTokensOfRevokedTokens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		ops := b.createToken(t, "", "ops", auth.RoleAdmin)
		child := b.createToken(t, ops, "child", auth.RoleAdmin)
		b.createToken(t, child, "grandchild", auth.RoleSDK)
		for _, r := range []*limpetv1.RevokeTokenRequest{{Token: child}, {Token: ops, WithMade: true}} {
			if _, err := b.admin.RevokeToken(b.ctx, r); err != nil {
				t.Fatal(err)
			}
		}
		if got := b.tokenStates(t); got["grandchild"] != "revoked" {
			t.Errorf("got state %s of the grandchild, want revoked", got["grandchild"])
		}
	})
}

func TestAmbiguousTokenNameIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		first, second := b.createToken(t, "", "ci", auth.RoleSDK), b.createToken(t, "", "ci", auth.RoleSDK)
		_, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "ci"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "token", "ci", first, second))
		if _, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: first}); err != nil {
			t.Fatal(err)
		}
		if res, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "ci"}); err != nil || res.GetId() != second {
			t.Errorf("%v, %v", res, err)
		}
		for _, name := range []string{strings.Repeat("x", 101), first} {
			_, err := b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Name: name})
			transporttest.WantError(t, err, refusal(codes.InvalidArgument, "name", name))
		}
	})
}

// During an upgrade, some nodes support neither token records nor the newer roles. A token with such a role would be
// valid at some nodes only.
func TestTokensDuringUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, 4)
		b.createToken(t, "", "", auth.RoleSDK)
		if acts := b.cluster.View().Audits(b.cluster.Tenant, 0); len(acts) != 1 || acts[0].Action != "token create" {
			t.Errorf("got audit log %v", acts)
		}
		_, err := b.admin.CreateToken(b.ctx, &limpetv1.CreateTokenRequest{Role: "read"})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "cluster level", cause.NodesTooOld))
		_, err = b.admin.ListTokens(b.ctx, &limpetv1.ListTokensRequest{})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "cluster level", cause.NodesTooOld))
		_, err = b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "x", WithMade: true})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "cluster level", cause.NodesTooOld))
	})
}

func TestGetCaller(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := b.createToken(t, "", "ci", auth.RoleSDK)
		for token, name := range map[string]string{id: "ci", "before-there-were-records": ""} {
			ctx := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: auth.RoleSDK, TokenID: token, Expires: b.cluster.Wall().Add(time.Hour)})
			res, err := b.admin.GetCaller(ctx, &limpetv1.GetCallerRequest{})
			if x := res.GetToken(); err != nil || x.GetId() != token || x.GetName() != name || x.GetRole() != "sdk" || x.GetState() != "holds" || res.GetClusterId() != b.cluster.View().ClusterID() {
				t.Errorf("%v, %v", res, err)
			}
		}
	})
}

// An operator creates a token for another tenant, whose admin creates further tokens. This admin can't revoke the
// operator's tokens.
func TestTenantAdminCantRevokeForeignTokens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		other := b.cluster.AddTenant(t, "other")
		ops := b.createToken(t, "", "ops", auth.RoleAdmin)
		by := func(tenant state.TenantID, token string) context.Context {
			return auth.WithClaims(t.Context(), &auth.Claims{Tenant: tenant, Role: auth.RoleAdmin, TokenID: token})
		}
		theirs, err := b.admin.CreateToken(by(b.cluster.Tenant, ops), &limpetv1.CreateTokenRequest{Role: "admin", Name: "theirs", Tenant: "other"})
		if err != nil {
			t.Fatal(err)
		}
		b.createToken(t, ops, "ours", auth.RoleSDK)
		if _, err := b.admin.CreateToken(by(other, theirs.GetId()), &limpetv1.CreateTokenRequest{Name: "fleet"}); err != nil {
			t.Fatal(err)
		}
		list, err := b.admin.ListTokens(by(other, theirs.GetId()), &limpetv1.ListTokensRequest{})
		if err != nil || len(list.GetTokens()) != 2 || list.GetTokens()[1].GetName() != "theirs" || list.GetTokens()[1].GetMadeByName() != "" {
			t.Errorf("tokens of the other tenant: got %v, error %v", list, err)
		}
		res, err := b.admin.RevokeToken(by(other, theirs.GetId()), &limpetv1.RevokeTokenRequest{Token: ops, WithMade: true})
		if got := b.tokenStates(t); err != nil || len(res.GetMade()) != 2 || got["ops"] != "holds" || got["ours"] != "holds" {
			t.Errorf("revocation by an admin of another tenant: got %v, error %v, states %v", res, err, got)
		}
		if res, err = b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: ops, WithMade: true}); err != nil || len(res.GetMade()) != 1 || b.tokenStates(t)["ours"] != "revoked" {
			t.Errorf("revocation by the operator: got %v, error %v", res, err)
		}
	})
}

// The caller's dashboard session is signed with the current key, but its token with an old one. The session would end
// if all tokens with old keys were revoked, so the call is refused.
func TestRevokeOldKeysKeepsCallersSession(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		present, _ := auth.NewestKeyID(b.cluster.View(), nil)
		ctx := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: auth.RoleAdmin, TokenID: "t-1", KeyID: present, TokenKeyID: "0"})
		_, err := b.admin.RevokeToken(ctx, &limpetv1.RevokeTokenRequest{OldKeys: true})
		transporttest.WantError(t, err, refusal(codes.FailedPrecondition, "old_keys", "true", "limpet token create"))
	})
}

func TestTokensOfRetiredKeysCountAsRevoked(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.createToken(t, b.createToken(t, "", "old", auth.RoleAdmin), "ci", auth.RoleSDK)
		b.cluster.Advance(time.Second)
		key, err := auth.NewKey(nil)
		must(t)(key, err)
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: key}})
		newCI := b.createToken(t, b.createToken(t, "", "new", auth.RoleAdmin), "ci", auth.RoleSDK)
		if got := b.tokenStates(t); got["old"] != "holds" {
			t.Errorf("before the old key is retired, got the states %v", got)
		}
		api := limpetv1.NewAdminClient(b.node.Dial(t, b.node.Token(t, auth.RoleAdmin)))
		must(t)(api.RevokeToken(t.Context(), &limpetv1.RevokeTokenRequest{OldKeys: true}))
		if got := b.tokenStates(t); got["old"] != "revoked" || got["new"] != "holds" {
			t.Errorf("got the states %v", got)
		}
		if res, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "ci"}); err != nil || res.GetId() != newCI {
			t.Errorf("got %v and the error %v, want the only valid token with this name", res, err)
		}
		if res, err := b.admin.RevokeToken(b.ctx, &limpetv1.RevokeTokenRequest{Token: "old"}); err != nil || len(res.GetMade()) > 0 {
			t.Errorf("got %v and the error %v, want no tokens that are still valid", res, err)
		}
	})
}
