package admin_test

import (
	"bytes"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/secret"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRevokeOldSigningKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, state.FirstLevel)
		retire := func(s *admin.Service) (*limpetv1.RevokeTokenResponse, error) {
			present, _ := auth.NewestKeyID(b.cluster.View(), nil)
			ctx := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.Tenant, Role: auth.RoleAdmin, TokenID: "t-1", KeyID: present, TokenKeyID: present})
			return s.RevokeToken(ctx, &limpetv1.RevokeTokenRequest{OldKeys: true, Reason: "a disk was lost"})
		}
		_, err := retire(b.admin)
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "cluster level", cause.NodesTooOld))
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: 5}}})
		key, err := auth.NewKey(nil)
		if err != nil {
			t.Fatal(err)
		}
		b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: key}})
		_, err = retire(admin.New(admin.Config{Backend: b.node, Now: b.cluster.Wall, Keys: secret.NewKeys(bytes.Repeat([]byte{1}, 32), nil)}))
		transporttest.WantError(t, err, refusal(codes.FailedPrecondition, "old_keys", "true", "cluster key"))
		for _, again := range []bool{false, true} {
			got, err := retire(b.admin)
			if keys := b.cluster.View().Keys(); err != nil || got.GetAlready() != again || len(keys) != 1 || keys[0].ID != key.GetId() {
				t.Errorf("repeated: %t; got %v, error %v, and %d keys; want 1 key", again, got, err, len(keys))
			}
		}
		if a := b.cluster.View().Audits(b.cluster.Tenant, 1)[0]; a.Actor != "token t-1" || a.Reason != "a disk was lost" {
			t.Errorf("got audit entry %+v", a)
		}
		for _, r := range []*limpetv1.RevokeTokenRequest{{OldKeys: true, Token: "x"}, {OldKeys: true, Tenant: "x"}} {
			_, err := b.admin.RevokeToken(b.ctx, r)
			transporttest.WantError(t, err, refusal(codes.InvalidArgument, "old_keys", "true"))
		}
	})
}

func TestEachRotationRevokesTheTokensBeforeIt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		tokens := []string{b.node.Token(t, auth.RoleAdmin)}
		for rotation := range 3 {
			key, err := auth.NewKey(nil)
			if err != nil {
				t.Fatal(err)
			}
			b.cluster.Advance(time.Second)
			b.propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutKey{PutKey: key}})
			must(t)(b.node.Verifier.Verify(tokens[rotation]))

			tokens = append(tokens, b.node.Token(t, auth.RoleAdmin))
			api := limpetv1.NewAdminClient(b.node.Dial(t, tokens[rotation+1]))
			if got, err := api.RevokeToken(t.Context(), &limpetv1.RevokeTokenRequest{OldKeys: true}); err != nil || got.GetAlready() {
				t.Fatalf("rotation %d: got %v, %v; want a revocation", rotation, got, err)
			}
			for i, token := range tokens {
				if _, err := b.node.Verifier.Verify(token); (err == nil) != (i > rotation) {
					t.Errorf("after rotation %d, token %d gets the error %v; want only the newest token to be valid", rotation, i, err)
				}
			}
		}
	})
}
