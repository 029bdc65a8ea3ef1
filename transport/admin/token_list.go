package admin

import (
	"context"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// ListTokens returns the tokens of the caller's tenant, or of the tenant in the request, newest first.
func (s *Service) ListTokens(ctx context.Context, r *limpetv1.ListTokensRequest) (*limpetv1.ListTokensResponse, error) {
	_, tenant, err := s.ownAndTargetTenant(ctx, r.GetTenant())
	if err != nil {
		return nil, err
	}
	if err := s.calls.Require(feature.TokenRecords); err != nil {
		return nil, err
	}
	view, out := s.cfg.Backend.View(), &limpetv1.ListTokensResponse{}
	for _, t := range slices.Backward(view.Tokens(tenant)) {
		out.Tokens = append(out.Tokens, s.describeToken(view, t))
	}
	return out, nil
}

// GetCaller describes the token with which the call was made.
func (s *Service) GetCaller(ctx context.Context, _ *limpetv1.GetCallerRequest) (*limpetv1.GetCallerResponse, error) {
	c, ok := auth.FromContext(ctx)
	if !ok {
		_, err := call.Tenant(ctx)
		return nil, err
	}
	view := s.cfg.Backend.View()
	t, ok := view.Token(c.Tenant, c.TokenID)
	if !ok { // the token was created before the cluster stored token records
		t = &state.Token{Tenant: c.Tenant, ID: c.TokenID, Role: string(c.Role), CreatedWall: c.Issued.UnixNano(), ExpiresWall: c.Expires.UnixNano()}
	}
	return &limpetv1.GetCallerResponse{Token: s.describeToken(view, t), ClusterId: view.ClusterID(), Node: string(s.cfg.Backend.Name())}, nil
}

func (s *Service) describeToken(view state.View, t *state.Token) *limpetv1.TokenInfo {
	out := &limpetv1.TokenInfo{
		Id: t.ID, Name: t.Name, Role: t.Role, TenantId: string(t.Tenant), MadeMs: nanosToMillis(t.CreatedWall), MadeBy: t.Creator, ExpiresMs: nanosToMillis(t.ExpiresWall),
		State: s.tokenState(view, t),
	}
	if tenant, ok := view.Tenant(t.Tenant); ok {
		out.Tenant = tenant.Name
	}
	if maker, ok := view.Token(t.Tenant, call.ActorTokenID(t.Creator)); ok {
		out.MadeByName = maker.Name
	}
	return out
}

// validTokenState is the state of a token that the nodes accept.
const validTokenState = "holds"

func (s *Service) tokenState(view state.View, t *state.Token) string {
	switch {
	case view.IsRevoked(t.Tenant, t.ID), hasRetiredKey(view, t):
		return "revoked"
	case t.ExpiresWall <= s.cfg.Now().UnixNano():
		return "expired"
	}
	return validTokenState
}

// hasRetiredKey reports whether a token is older than all signing keys. Its record doesn't name its key.
func hasRetiredKey(view state.View, t *state.Token) bool {
	founder, ok := view.FirstTenant()
	return ok && !slices.ContainsFunc(view.Keys(), func(k *state.Key) bool {
		isFirstKey := k.CreatedWall == founder.CreatedWall // it precedes all tokens, even if the clock was set back
		return isFirstKey || k.CreatedWall <= t.CreatedWall
	})
}
