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
