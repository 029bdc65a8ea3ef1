package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxTokenName is the maximum length of a token's name, in bytes. Tokens are longer, so a name can't be mistaken for a
// token.
const maxTokenName = 100

func checkTokenName(name string) error {
	if err := input.OptionalName("name", name); err != nil {
		return err
	}
	if len(name) > maxTokenName || uuid.Validate(name) == nil {
		return input.Invalid("name", name, fmt.Sprintf("must have at most %d bytes and must not be a UUID", maxTokenName), "")
	}
	return nil
}

// storeTokenRecord stores the record of a new token. If some nodes don't support token records yet, it only adds an
// entry to the audit log.
func (s *Service) storeTokenRecord(ctx context.Context, c *limpetv1.KeepToken) error {
	if !s.cfg.Backend.View().Has(feature.TokenRecords) {
		return s.addToAudit(ctx, state.TenantID(c.GetActorTenantId()), "token create", c.GetTokenId(), c.GetReason())
	}
	_, err := s.calls.Propose(ctx, "store the record of the token", &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: c}})
	return err
}

// ownAndTargetTenant returns two tenants: own is the caller's tenant, and target is the tenant whose tokens the call is about.
// The parameter requested is the id or name of the target. If it is empty, the target is the caller's tenant. Only
// callers that operate the cluster can request another tenant.
func (s *Service) ownAndTargetTenant(ctx context.Context, requested string) (own, target state.TenantID, err error) {
	if own, err = call.Tenant(ctx); err != nil || requested == "" {
		return own, own, err
	}
	if _, err = s.calls.OperatorTenant(ctx); err != nil {
		return own, own, err
	}
	t, err := s.calls.FindTenant(ctx, "tenant", requested)
	if err != nil {
		return own, own, err
	}
	return own, t.ID, nil
}

// CreateToken creates a token for the caller's tenant, or for the tenant in the request.
func (s *Service) CreateToken(ctx context.Context, r *limpetv1.CreateTokenRequest) (*limpetv1.CreateTokenResponse, error) {
	own, tenant, err := s.ownAndTargetTenant(ctx, r.GetTenant())
	if err != nil {
		return nil, err
	}
	role := auth.Role(r.GetRole())
	if role == "" {
		role = auth.RoleSDK
	}
	if !role.Valid() {
		return nil, input.Invalid("role", r.GetRole(), "must be "+auth.RoleNames(), "")
	}
	if role != auth.RoleSDK && role != auth.RoleAdmin {
		if err := s.calls.Require(feature.TokenRoles); err != nil {
			return nil, err
		}
	}
	if err := checkTokenName(r.GetName()); err != nil {
		return nil, err
	}
	const year = 365 * 24 * time.Hour
	ttl, err := input.DurationOf("ttl_seconds", r.GetTtlSeconds(), time.Second)
	if err != nil {
		return nil, err
	}
	if ttl == 0 {
		ttl = year
	}
	address := r.GetGrpcAddress()
	if err := input.OptionalName("grpc_address", address); err != nil {
		return nil, err
	}
	if address == "" {
		address = s.cfg.GRPCAddress
	}
	id, err := call.NewID()
	if err != nil {
		return nil, fmt.Errorf("create a token ID: %w", err)
	}
	now := s.cfg.Now()
	token, err := auth.Issue(s.cfg.Backend.View(), s.cfg.Keys, auth.Grant{
		Tenant: tenant, Role: role, ServerURL: s.cfg.ServerURL, GRPCAddress: address, Issued: now, TTL: ttl, ID: id,
	})
	if notYet, ok := errors.AsType[*auth.Error](err); ok {
		return nil, notYet
	}
	if err != nil {
		return nil, conflictError("token", string(role), err)
	}
	what := string(role) + " until " + now.Add(ttl).UTC().Format(time.DateOnly)
	if tenant != own {
		what += ", for tenant " + r.GetTenant()
	}
	if err := s.storeTokenRecord(ctx, &limpetv1.KeepToken{
		TenantId: string(tenant), TokenId: id, Name: r.GetName(), Role: string(role), Ttl: int64(ttl), ActorTenantId: string(own), Actor: call.CallerActor(ctx), Reason: what,
	}); err != nil {
		return nil, fmt.Errorf("no token was created, because its record could not be stored: %w", err)
	}
	// Check the caller's token again, because it may have been revoked during this call. This node has now applied all
	// revocations that were committed before the record of the new token.
	if by, _ := auth.FromContext(ctx); s.cfg.Backend.View().IsRevoked(own, by.TokenID) {
		return nil, &auth.Error{Kind: auth.Unauthenticated, Text: "token " + by.TokenID + " was revoked and cannot create tokens"}
	}
	return &limpetv1.CreateTokenResponse{Token: token, Id: id}, nil
}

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
	return &limpetv1.GetCallerResponse{
		Token: s.describeToken(view, t), ClusterId: view.ClusterID(), Node: string(s.cfg.Backend.Name()), NodeLevel: state.NewestLevel,
	}, nil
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
