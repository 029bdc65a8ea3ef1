package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// revocationSlack is the time for which a revocation is kept after its token has expired. The clocks of nodes that
// check tokens can be wrong by this time.
const revocationSlack = 24 * time.Hour

// revokeToken revokes a token. If the field only_key_id is set, it retires all other signing keys instead; see
// deleteOtherSigningKeys.
func (m *Machine) revokeToken(c *limpetv1.RevokeToken) (Result, *Refusal) {
	s, tenant, token := m.st, state.TenantID(c.GetTenantId()), c.GetTokenId()
	of, ok := s.Tenant(tenant)
	if !ok {
		return Result{}, refuse(CodeInvalid, "tenant_id", c.GetTenantId(), cause.ActTenantUnknown)
	}
	if c.GetOnlyKeyId() != "" {
		return m.deleteOtherSigningKeys(c)
	}
	if !ids.Valid(token) {
		return Result{}, refuse(CodeInvalid, "token_id", token, cause.MustBeTokenID)
	}
	if s.IsRevoked(tenant, token) {
		return Result{Ignored: true}, nil
	}
	if refusal := m.checkRoomForRevocation(of, c); refusal != nil {
		return Result{}, refusal
	}
	r := &state.Revocation{Tenant: tenant, Token: token}
	if left := c.GetRemaining(); left > 0 {
		r.Until = s.Now().Add(time.Duration(left)).Add(revocationSlack)
	}
	s.AddRevocation(r)
	m.addAuditRecord(&state.Audit{Tenant: tenant, Actor: c.GetActor(), Action: "token revoke", Target: token, Reason: c.GetReason()})
	return Result{IDs: []string{token}}, nil
}

// checkRoomForRevocation refuses a revocation if the tenant has too many. Only half of the revocations of a tenant can
// be for unknown tokens, which have no record. Such a revocation never expires, and its token may not exist, so there
// must be room left for revocations of real tokens.
func (m *Machine) checkRoomForRevocation(of *state.Tenant, c *limpetv1.RevokeToken) *Refusal {
	s := m.st
	used, room := s.UsageOf(of.ID), maxTokenRecords(of, s.CountRevocations())
	if c.GetRemaining() <= 0 && used.Endless >= room/2 {
		return refuse(CodeExhausted, "token_id", c.GetTokenId(), cause.NoRoomForEndless, itoa(used.Endless))
	}
	if used.Revocations >= room && !s.MakeRoomForRevocation(of.ID, s.Now().Add(revocationSlack)) {
		return refuse(CodeExhausted, "token_id", c.GetTokenId(), cause.NoRoomForRevocations, itoa(used.Revocations))
	}
	return nil
}
