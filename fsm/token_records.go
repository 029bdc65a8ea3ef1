package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// maxTokenRecordsPerTenant limits the token records of one tenant, and also its revocations.
	maxTokenRecordsPerTenant = 10_000
	// maxTokenRecordsOfAllTenants limits the token records of all tenants together, and also the revocations. Beyond
	// this limit, a tenant can still have up to guaranteedTokenRecords.
	maxTokenRecordsOfAllTenants = 100_000
	// guaranteedTokenRecords is the number of token records that each tenant can always have, however many the others
	// have.
	guaranteedTokenRecords = 100
)

// maxTokenRecords returns how many token records, or revocations, a tenant can have. all is the number that all tenants
// together have now. The tenant that was created with the cluster always has its full limit, because operators need its
// tokens. The other tenants share the remaining space.
func maxTokenRecords(t *state.Tenant, all int) int {
	if t.First() {
		return maxTokenRecordsPerTenant
	}
	return max(guaranteedTokenRecords, min(maxTokenRecordsPerTenant, maxTokenRecordsOfAllTenants-all))
}

// keepToken stores the record of a token that a node has signed. If the tenant has too many records, it replaces the
// record of an expired or revoked token.
func (m *Machine) keepToken(c *limpetv1.KeepToken) (Result, *Refusal) {
	s, tenant, id := m.st, state.TenantID(c.GetTenantId()), c.GetTokenId()
	of, ok := s.Tenant(tenant)
	if !ok {
		return Result{}, refuse(CodeInvalid, "tenant_id", c.GetTenantId(), cause.ActTenantUnknown)
	}
	if !ids.Valid(id) {
		return Result{}, refuse(CodeInvalid, "token_id", id, cause.MustBeTokenID)
	}
	if _, ok := s.Token(tenant, id); ok {
		return Result{IDs: []string{id}, Ignored: true}, nil
	}
	if n := s.UsageOf(tenant).Tokens; n >= maxTokenRecords(of, s.CountTokens()) && !s.MakeRoomForToken(tenant, s.Now().Add(revocationSlack)) {
		return Result{}, refuse(CodeExhausted, "token_id", id, cause.NoRoomForTokens, itoa(n))
	}
	ttl := time.Duration(c.GetTtl())
	s.AddToken(&state.Token{
		Tenant: tenant, ID: id, Name: c.GetName(), Role: c.GetRole(), Creator: c.GetActor(),
		CreatedWall: s.Wall(), ExpiresWall: s.Wall() + int64(ttl), Until: s.Now().Add(ttl).Add(revocationSlack),
	})
	m.addAuditRecord(&state.Audit{Tenant: state.TenantID(c.GetActorTenantId()), Actor: c.GetActor(), Action: "token create", Target: id, Reason: c.GetReason()})
	return Result{IDs: []string{id}}, nil
}
