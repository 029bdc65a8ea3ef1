package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// RevokeToken revokes a token of the caller's tenant, or of the tenant in the request. If with_made is set, it also
// revokes all tokens that were created with it.
func (s *Service) RevokeToken(ctx context.Context, r *limpetv1.RevokeTokenRequest) (*limpetv1.RevokeTokenResponse, error) {
	if r.GetOldKeys() {
		return s.revokeOldKeys(ctx, r)
	}
	own, tenant, err := s.ownAndTargetTenant(ctx, r.GetTenant())
	if err != nil {
		return nil, err
	}
	if err := input.Text("reason", r.GetReason(), input.MaxText); err != nil {
		return nil, err
	}
	if r.GetWithMade() {
		if err := s.calls.Require(feature.TokenRecords); err != nil {
			return nil, err
		}
	}
	text := call.ActorTokenID(strings.TrimSpace(r.GetToken()))
	if err := s.checkTokenOfOtherTenant(own, tenant, text); err != nil {
		return nil, err
	}
	cmd, err := s.revokeCommand(tenant, text)
	if err != nil {
		return nil, err
	}
	cmd.Actor, cmd.Reason = call.CallerActor(ctx), r.GetReason()
	res, err := s.calls.Propose(ctx, "revoke the token", &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: cmd}})
	if err != nil {
		return nil, err
	}
	// The list of tokens that were created with the revoked token is complete, because this node has applied the
	// revocation, and the revoked token can't create any more.
	out := &limpetv1.RevokeTokenResponse{Id: cmd.GetTokenId(), Already: len(res.IDs) == 0}
	view := s.cfg.Backend.View()
	made := tokensCreatedBy(view, tenant, cmd.GetTokenId())
	for _, t := range made {
		if r.GetWithMade() || s.tokenState(view, t) == validTokenState {
			out.Made = append(out.Made, t.ID)
		}
	}
	if !r.GetWithMade() {
		return out, nil
	}
	for i, t := range made {
		one := &limpetv1.RevokeToken{TenantId: string(t.Tenant), TokenId: t.ID, Remaining: s.remainingLifetime(t.Tenant, t.ID), Actor: cmd.GetActor(), Reason: cmd.GetReason()}
		_, err := s.calls.Propose(request.WithPart(ctx, []string{t.ID}), "revoke a token that was created with it", &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: one}})
		if err != nil {
			return nil, fmt.Errorf("the token was revoked, but only %d of the %d tokens that were created with it; try again to revoke the others: %w", i, len(made), err)
		}
	}
	return out, nil
}

// revokeCommand returns the command that revokes a token. text is the token itself, its id or its name.
func (s *Service) revokeCommand(tenant state.TenantID, text string) (*limpetv1.RevokeToken, error) {
	cmd := &limpetv1.RevokeToken{TenantId: string(tenant)}
	if id, err := uuid.Parse(text); err == nil {
		cmd.TokenId, cmd.Remaining = id.String(), s.remainingLifetime(tenant, id.String())
		return cmd, nil
	}
	if len(text) <= maxTokenName {
		id, err := s.findTokenByName(tenant, text)
		if err != nil || id != "" {
			cmd.TokenId, cmd.Remaining = id, s.remainingLifetime(tenant, id)
			return cmd, err
		}
	}
	if strings.Count(text, ".") == 2 {
		claims, err := auth.VerifySignature(s.cfg.Backend.View(), s.cfg.Now(), text)
		if err != nil { // don't return err itself, because it would seem to be about the caller's own token
			return nil, input.Invalid("token", "", "must be a token of this cluster", err.Error())
		}
		if claims.Tenant != tenant {
			return nil, input.Invalid("token", claims.TokenID, "belongs to another tenant than your own token", "name the tenant of the token")
		}
		cmd.TokenId, cmd.Remaining = claims.TokenID, max(1, int64(claims.Expires.Sub(s.cfg.Now())))
		return cmd, nil
	}
	if len(text) > maxTokenName {
		text = "" // the error must not contain even a part of a token
	}
	return nil, input.Invalid("token", text, "must be a token, or the ID or name of a token", "`limpet token list` shows the IDs and names")
}

// checkTokenOfOtherTenant returns an error if the tenant has no token with the id or name in text, but another tenant has
// one. A revocation applies to a single tenant, so it would succeed without effect, and the token would stay valid.
// Only callers of the first tenant, which operates the cluster, get this error, because others must not learn about the
// tokens of other tenants.
func (s *Service) checkTokenOfOtherTenant(caller, tenant state.TenantID, text string) error {
	view := s.cfg.Backend.View()
	if t, ok := view.Tenant(caller); !ok || !t.First() || text == "" {
		return nil
	}
	var of *state.Tenant
	for _, x := range view.Tokens("") {
		if !strings.EqualFold(x.ID, text) && x.Name != text {
			continue
		}
		if x.Tenant == tenant {
			return nil
		}
		if t, ok := view.Tenant(x.Tenant); ok && !t.IsDeleted() {
			of = t
		}
	}
	if of == nil {
		return nil
	}
	return input.Invalid("token", text, "belongs to tenant "+of.Name, "use --tenant "+of.Name)
}

// findTokenByName returns the id of the token with this name, or "" if there is none. Revoked and expired tokens
// count only if no valid token has the name. If several valid tokens have it, findTokenByName returns an error.
func (s *Service) findTokenByName(tenant state.TenantID, name string) (string, error) {
	view := s.cfg.Backend.View()
	var hold []string
	last := ""
	for _, t := range view.Tokens(tenant) {
		if name == "" || t.Name != name {
			continue
		}
		last = t.ID
		if s.tokenState(view, t) == validTokenState {
			hold = append(hold, t.ID)
		}
	}
	const shown = 3
	if n := len(hold); n > 1 {
		return "", input.Invalid("token", name, fmt.Sprintf("%d tokens have this name", n), "use an ID: "+strings.Join(hold[max(0, n-shown):], ", "))
	}
	if len(hold) == 1 {
		return hold[0], nil
	}
	return last, nil
}

// remainingLifetime returns how long a token is still valid, in nanoseconds, or 0 if that is unknown.
func (s *Service) remainingLifetime(tenant state.TenantID, id string) int64 {
	t, ok := s.cfg.Backend.View().Token(tenant, id)
	if !ok {
		return 0
	}
	return max(1, t.ExpiresWall-s.cfg.Now().UnixNano())
}

// tokensCreatedBy returns all tokens that were created with a token, directly or through other tokens, and are not
// revoked. Only tokens of the first tenant can create tokens for other tenants. For all other tenants, tokensCreatedBy
// searches only the tenant's own tokens. So a caller that uses the id of another tenant's token can't revoke what that
// token has created.
func tokensCreatedBy(view state.View, tenant state.TenantID, id string) []*state.Token {
	children, within := map[string][]*state.Token{}, tenant
	if t, ok := view.Tenant(tenant); ok && t.First() {
		within = ""
	}
	for _, t := range view.Tokens(within) {
		children[call.ActorTokenID(t.Creator)] = append(children[call.ActorTokenID(t.Creator)], t)
	}
	var out []*state.Token
	for next := []string{id}; len(next) > 0; next = next[1:] {
		for _, made := range children[next[0]] {
			next = append(next, made.ID)
			if !view.IsRevoked(made.Tenant, made.ID) {
				out = append(out, made)
			}
		}
	}
	return out
}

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
		TenantId: string(tenant), OnlyKeyId: present, Actor: call.CallerActor(ctx), Reason: r.GetReason(),
	}}})
	if err != nil {
		return nil, err
	}
	return &limpetv1.RevokeTokenResponse{Already: len(res.IDs) == 0}, nil
}
