package state

import (
	"cmp"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/table"
)

// Token is the record of a signed API token. It is used to list tokens, and to revoke a token by its name. A token with
// a valid signature works without a record.
type Token struct {
	Tenant TenantID
	ID     string
	Name   string // chosen by the creator; may be empty, and several tokens may have the same name
	Role   string
	// Creator identifies who created the token, as the field Actor of the audit log does.
	Creator string
	// CreatedWall and ExpiresWall are in Unix nanoseconds.
	CreatedWall, ExpiresWall int64
	// Until is the time after which the record is deleted, because the token has expired.
	Until Instant
}

// Fields implements codec.Object.
func (t *Token) Fields(c *codec.Codec) {
	codec.Str(c, 1, &t.Tenant)
	codec.Str(c, 2, &t.ID)
	codec.Str(c, 3, &t.Name)
	codec.Str(c, 4, &t.Role)
	codec.Str(c, 5, &t.Creator)
	codec.Num(c, 6, &t.CreatedWall)
	codec.Num(c, 7, &t.ExpiresWall)
	codec.Num(c, 8, &t.Until)
}

func (t *Token) key() string { return revocationKey(t.Tenant, t.ID) }

// Token returns the record of a token.
//
//go:noinline
func (v View) Token(t TenantID, id string) (*Token, bool) {
	return tablesOf(v).tokens.Get(revocationKey(t, id))
}

// CountTokens returns the number of token records.
//
//go:noinline
func (v View) CountTokens() int { return tablesOf(v).tokens.Len() }

// Tokens returns the token records of a tenant, or of all tenants if t is empty. The records of a tenant are ordered by
// ID, and so by the time of their creation.
func (v View) Tokens(t TenantID) []*Token {
	if t == "" {
		return tablesOf(v).tokens.Values()
	}
	var out []*Token
	tablesOf(v).tokens.Ascend(revocationKey(t, ""), func(key string, x *Token) bool {
		if !strings.HasPrefix(key, revocationKey(t, "")) {
			return false
		}
		out = append(out, x)
		return true
	})
	return out
}

// AddToken stores the record of a token, and replaces an earlier one.
func (s *State) AddToken(t *Token) {
	if old, ok := s.Token(t.Tenant, t.ID); ok {
		s.deleteToken(old)
	}
	tablesOf(s.View).tokens.Set(t.key(), t)
	s.indexToken(t)
}

func (s *State) indexToken(t *Token) {
	tablesOf(s.View).expiringTokens.Set(timedObjectKey{t.Until, t.key()})
	tablesOf(s.View).tokensOfTenants.Set(s.expiryKeyOf(t))
	s.addUsage(t.Tenant, Usage{Tokens: 1})
}

func (s *State) deleteToken(t *Token) {
	tablesOf(s.View).tokens.Delete(t.key())
	tablesOf(s.View).expiringTokens.Delete(timedObjectKey{t.Until, t.key()})
	tablesOf(s.View).tokensOfTenants.Delete(s.expiryKeyOf(t))
	s.addUsage(t.Tenant, Usage{Tokens: -1})
}

// expiryKey orders the token records of a tenant, or its revocations, by their expiry. If a tenant has too many,
// findExpiring chooses the one to delete.
type expiryKey struct {
	tenant TenantID
	at     Instant // 0 for the record of a revoked token
	id     string
}

func lessExpiry(a, b expiryKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.at, b.at), cmp.Compare(a.id, b.id)) < 0
}

func (v View) expiryKeyOf(t *Token) expiryKey {
	if v.IsRevoked(t.Tenant, t.ID) {
		return expiryKey{t.Tenant, 0, t.key()}
	}
	return expiryKey{t.Tenant, t.Until, t.key()}
}

// findExpiring looks for a token record or a revocation that can be deleted to make room for another one of the same
// tenant. by is the index to search. The result is the ID of the entry that expires first, if it expires no later than
// upTo. Otherwise, the result is the ID of the record of a revoked token.
func findExpiring(by table.Index[expiryKey], t TenantID, upTo Instant) (id string, ok bool) {
	for _, from := range []Instant{1, 0} {
		by.Ascend(expiryKey{t, from, ""}, func(k expiryKey) bool {
			id, ok = k.id, k.tenant == t && k.at <= upTo
			return false
		})
		if ok {
			return id, true
		}
	}
	return "", false
}

// CountReplaceable returns how many token records and revocations of a tenant can be deleted to make room for others:
// those that expire no later than the time upTo, and the records of revoked tokens.
func (v View) CountReplaceable(t TenantID, upTo Instant) (tokens, revocations int) {
	count := func(by table.Index[expiryKey]) (n int) {
		by.Ascend(expiryKey{tenant: t}, func(k expiryKey) bool {
			if k.tenant != t || k.at > upTo {
				return false
			}
			n++
			return true
		})
		return n
	}
	return count(tablesOf(v).tokensOfTenants), count(tablesOf(v).revocationsOfTenants)
}

// DeleteTokensOf deletes up to limit token records of a deleted tenant, and reports whether there were any.
func (s *State) DeleteTokensOf(t TenantID, limit int) bool {
	return deleteUpTo(s.Tokens(t), limit, s.deleteToken)
}

// MakeRoomForToken makes room for another token record of a tenant. It deletes a record that expires no later than the
// time upTo, or else the record of a revoked token. It returns false if there is neither. The revocation of a token
// stays valid without the record.
//
//go:noinline
func (s *State) MakeRoomForToken(t TenantID, upTo Instant) bool {
	id, ok := findExpiring(tablesOf(s.View).tokensOfTenants, t, upTo)
	if x, there := tablesOf(s.View).tokens.Get(id); ok && there {
		s.deleteToken(x)
	}
	return ok
}

// DeleteExpiredTokens deletes up to limit expired token records.
//
//go:noinline
func (s *State) DeleteExpiredTokens(limit int) {
	for range limit {
		k, ok := tablesOf(s.View).expiringTokens.Min()
		if !ok || k.at > s.Now() {
			return
		}
		if t, there := tablesOf(s.View).tokens.Get(k.id); there {
			s.deleteToken(t)
		} else {
			tablesOf(s.View).expiringTokens.Delete(k)
		}
	}
}

// Revocation makes a token invalid before it expires.
type Revocation struct {
	Tenant TenantID
	Token  string
	// Until is the time at which the token has expired, so that the revocation can be deleted. It is 0 if the token
	// never expires.
	Until Instant
}

// Fields implements codec.Object.
func (r *Revocation) Fields(c *codec.Codec) {
	codec.Str(c, 1, &r.Tenant)
	codec.Str(c, 2, &r.Token)
	codec.Num(c, 3, &r.Until)
}

// revocationKey contains the ID of the tenant, so a tenant can't revoke a token of another tenant.
func revocationKey(t TenantID, token string) string { return string(t) + "/" + token }

func (r *Revocation) key() string { return revocationKey(r.Tenant, r.Token) }

// Revocations returns all stored revocations.
//
//go:noinline
func (v View) Revocations() []*Revocation { return tablesOf(v).revocations.Values() }

// IsRevoked reports whether a token of a tenant was revoked.
func (v View) IsRevoked(t TenantID, token string) bool {
	if tablesOf(v).revocations.Len() == 0 { // fast path, because each call checks its token
		return false
	}
	_, ok := tablesOf(v).revocations.Get(revocationKey(t, token))
	return ok
}

// CountRevocations returns the number of stored revocations.
//
//go:noinline
func (v View) CountRevocations() int { return tablesOf(v).revocations.Len() }

// DeleteRevocationsOf deletes up to limit revocations of a deleted tenant, and reports whether there were any.
//
//go:noinline
func (s *State) DeleteRevocationsOf(t TenantID, limit int) bool {
	var gone []*Revocation
	tablesOf(s.View).revocations.Ascend(revocationKey(t, ""), func(key string, r *Revocation) bool {
		if !strings.HasPrefix(key, revocationKey(t, "")) {
			return false
		}
		gone = append(gone, r)
		return len(gone) < limit
	})
	for _, r := range gone {
		s.deleteRevocation(r)
	}
	return len(gone) > 0
}

// MakeRoomForRevocation makes room for another revocation of a tenant. It deletes the revocation that expires first. If
// this revocation expires later than the time upTo, it is still needed. Then MakeRoomForRevocation deletes nothing and
// returns false.
//
//go:noinline
func (s *State) MakeRoomForRevocation(t TenantID, upTo Instant) bool {
	id, ok := findExpiring(tablesOf(s.View).revocationsOfTenants, t, upTo)
	if r, there := tablesOf(s.View).revocations.Get(id); ok && there {
		s.deleteRevocation(r)
	}
	return ok
}

// AddRevocation stores a revocation. It replaces an earlier one for the same token.
func (s *State) AddRevocation(r *Revocation) {
	if old, ok := tablesOf(s.View).revocations.Get(r.key()); ok {
		s.deleteRevocation(old)
	}
	s.reindexToken(r, func() { tablesOf(s.View).revocations.Set(r.key(), r) })
	s.indexRevocation(r)
}

func (s *State) indexRevocation(r *Revocation) {
	endless := 1
	if r.Until > 0 {
		endless = 0
		tablesOf(s.View).expiringRevocations.Set(timedObjectKey{r.Until, r.key()})
		tablesOf(s.View).revocationsOfTenants.Set(expiryKey{r.Tenant, r.Until, r.key()})
	}
	s.addUsage(r.Tenant, Usage{Revocations: 1, Endless: endless})
}

func (s *State) deleteRevocation(r *Revocation) {
	s.reindexToken(r, func() { tablesOf(s.View).revocations.Delete(r.key()) })
	endless := 1
	if r.Until > 0 {
		endless = 0
		tablesOf(s.View).expiringRevocations.Delete(timedObjectKey{r.Until, r.key()})
		tablesOf(s.View).revocationsOfTenants.Delete(expiryKey{r.Tenant, r.Until, r.key()})
	}
	s.addUsage(r.Tenant, Usage{Revocations: -1, Endless: -endless})
}

// reindexToken calls change, which stores or deletes the revocation r, and then updates the index entry of the token's
// record. This is necessary because the entry depends on whether the token is revoked; see expiryKey.
func (s *State) reindexToken(r *Revocation, change func()) {
	t, ok := tablesOf(s.View).tokens.Get(r.key())
	if ok {
		tablesOf(s.View).tokensOfTenants.Delete(s.expiryKeyOf(t))
	}
	change()
	if ok {
		tablesOf(s.View).tokensOfTenants.Set(s.expiryKeyOf(t))
	}
}

// DeleteExpiredRevocations deletes up to limit revocations of expired tokens.
//
//go:noinline
func (s *State) DeleteExpiredRevocations(limit int) {
	for range limit {
		k, ok := tablesOf(s.View).expiringRevocations.Min()
		if !ok || k.at > s.Now() {
			return
		}
		if r, there := tablesOf(s.View).revocations.Get(k.id); there {
			s.deleteRevocation(r)
		} else {
			tablesOf(s.View).expiringRevocations.Delete(k)
		}
	}
}

// Key is a key pair that signs and verifies API tokens. Keys are replicated, so that every node can issue and verify
// tokens. The private key is encrypted with the cluster key. So a copy of a snapshot or of the log is not enough to
// sign tokens.
type Key struct {
	ID          string
	Private     []byte // encrypted; a build without encryption stored it in plain text
	CreatedWall int64
	Public      []byte // DER (PKIX); empty if a build without encryption created the key
}

// Fields implements codec.Object.
func (k *Key) Fields(c *codec.Codec) {
	codec.Str(c, 1, &k.ID)
	codec.Raw(c, 2, &k.Private)
	codec.Num(c, 3, &k.CreatedWall)
	codec.Raw(c, 4, &k.Public)
}

// SetKey stores a signing key.
//
//go:noinline
func (s *State) SetKey(k *Key) { tablesOf(s.View).signingKeys.Set(k.ID, k) }

// DeleteKey deletes a signing key.
//
//go:noinline
func (s *State) DeleteKey(id string) { tablesOf(s.View).signingKeys.Delete(id) }
