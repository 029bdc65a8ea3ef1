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

// putKey adds a signing key, or replaces the key with the same ID.
func (m *Machine) putKey(c *limpetv1.PutKey) (Result, *Refusal) {
	if c.GetId() == "" || len(c.GetPrivate()) == 0 || len(c.GetPublic()) == 0 {
		return Result{}, refuse(CodeInvalid, "key", c.GetId(), cause.KeyIncomplete)
	}
	k := &state.Key{ID: c.GetId(), Private: c.GetPrivate(), Public: c.GetPublic(), CreatedWall: m.st.Wall()}
	if old, ok := m.st.Key(k.ID); ok {
		k.CreatedWall = old.CreatedWall
	}
	m.st.SetKey(k)
	return Result{IDs: []string{k.ID}}, nil
}

// deleteOtherSigningKeys deletes all signing keys except one. Tokens that were signed with a deleted key become
// invalid.
func (m *Machine) deleteOtherSigningKeys(c *limpetv1.RevokeToken) (Result, *Refusal) {
	only := c.GetOnlyKeyId()
	if _, ok := m.st.Key(only); !ok {
		return Result{}, refuse(CodeNotFound, "key", only, cause.KeyUnknown)
	}
	var retired []string
	for _, k := range m.st.Keys() {
		if k.ID != only {
			m.st.DeleteKey(k.ID)
			retired = append(retired, k.ID)
			m.addAuditRecord(&state.Audit{Tenant: state.TenantID(c.GetTenantId()), Actor: c.GetActor(), Action: "key retire", Target: k.ID, Reason: c.GetReason()})
		}
	}
	return Result{IDs: retired, Ignored: len(retired) == 0}, nil
}
