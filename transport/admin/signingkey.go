package admin

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/auth"
)

// revokeOldKeys revokes all tokens of the cluster that were not signed with the current signing key. Operators need
// this after a cluster key has leaked: with an earlier cluster key and a copy of the state, an attacker can sign tokens
// with an earlier signing key.
func (s *Service) revokeOldKeys(ctx context.Context, r *limpetv1.RevokeTokenRequest) (*limpetv1.RevokeTokenResponse, error) {
	tenant, err := s.calls.OperatorTenant(ctx)
	if err != nil {
		return nil, err
	}
	if r.GetToken() != "" || r.GetTenant() != "" {
		return nil, input.Invalid("old_keys", "true", "cannot be combined with token or tenant", "it revokes tokens of all tenants")
	}
	if err := input.Text("reason", r.GetReason(), input.MaxText); err != nil {
		return nil, err
	}
	if err := s.calls.Require(feature.KeyRetirement); err != nil {
		return nil, err
	}
	view := s.cfg.Backend.View()
	refused := func(want, hint string) error {
		return &fsm.Refusal{Code: fsm.CodeConflict, Field: "old_keys", Got: "true", Want: want, Hint: hint}
	}
	present, current := auth.NewestKeyID(view, s.cfg.Keys)
	by, _ := auth.FromContext(ctx)
	switch {
	case !current:
		return nil, refused("no signing key is encrypted with the current cluster key yet", "the leader creates one within seconds of a key change; try again")
	case by.TokenKeyID != present:
		return nil, refused("would also revoke your own token, which was signed with an earlier key", "use the current admin.token of a node, or create a token with `limpet token create --role admin`")
	}
	res, err := s.calls.Propose(ctx, "revoke the tokens of earlier keys", &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{
		TenantId: string(tenant), OnlyKeyId: present, Actor: callerActor(ctx), Reason: r.GetReason(),
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.RevokeTokenResponse{Already: len(res.IDs) == 0}, nil
}
