package state

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// KeyHold records that a run has an idempotency key. As long as this record exists, no other run of the tenant starts
// with the same key. Since level 8, the keys that callers choose are stored in a smaller form; see callerKeyPage.
type KeyHold struct {
	Tenant TenantID
	Key    string
	Run    RunID
	// Until is the time at which the key becomes free, even if the run has not ended.
	Until Instant
	// WhileLive is true if the key also becomes free when the run ends.
	WhileLive bool
}

// Fields implements codec.Object.
func (x *KeyHold) Fields(c *codec.Codec) {
	codec.Name(c, 1, &x.Tenant)
	codec.Str(c, 2, &x.Key)
	codec.Str(c, 3, &x.Run)
	codec.Num(c, 4, &x.Until)
	codec.Flag(c, 5, &x.WhileLive)
}

func keyHoldKey(t TenantID, key string) string { return string(t) + "/" + key }

func (x *KeyHold) key() string { return keyHoldKey(x.Tenant, x.Key) }

// Cost returns the approximate size of the record in memory, in bytes.
func (x *KeyHold) Cost() int {
	const each = 256
	return each + 2*len(x.Key) // the index contains the key too
}

// KeyHold returns the record of an idempotency key. It returns false if the key is free or has expired.
//
//go:noinline
func (v View) KeyHold(t TenantID, key string) (*KeyHold, bool) {
	if x, ok := tablesOf(v).idempotencyKeys.Get(keyHoldKey(t, key)); ok && x.Until > v.Now() {
		return x, true
	}
	return v.callerKeyHold(t, key)
}

// CountKeyHolds returns the number of keys that [State.SetKeyHold] has stored, and their approximate size in bytes.
//
//go:noinline
func (v View) CountKeyHolds() (n, bytes int) {
	return tablesOf(v).idempotencyKeys.Len(), tablesOf(v).holdBytes
}

// SetKeyHold assigns an idempotency key to a run, even if another run has it.
//
//go:noinline
func (s *State) SetKeyHold(x *KeyHold) {
	if old, had := tablesOf(s.View).idempotencyKeys.Set(x.key(), x); had {
		s.addKeyHoldSize(old, -1)
		tablesOf(s.View).expiringKeyHolds.Delete(timedObjectKey{old.Until, old.key()})
	}
	s.indexKeyHold(x)
}

// DeleteKeyHold frees an idempotency key. x must be a result of [View.KeyHold].
//
//go:noinline
func (s *State) DeleteKeyHold(x *KeyHold) {
	if stored, _ := tablesOf(s.View).idempotencyKeys.Get(x.key()); stored != x {
		if p, i := s.findCallerKey(x.Tenant, x.Key); p != nil {
			s.replacePage(p, p.splice(i, i+1, nil))
		}
		return
	}
	tablesOf(s.View).idempotencyKeys.Delete(x.key())
	tablesOf(s.View).expiringKeyHolds.Delete(timedObjectKey{x.Until, x.key()})
	s.addKeyHoldSize(x, -1)
}

func (s *State) indexKeyHold(x *KeyHold) {
	tablesOf(s.View).expiringKeyHolds.Set(timedObjectKey{x.Until, x.key()})
	s.addKeyHoldSize(x, 1)
}

func (s *State) addKeyHoldSize(x *KeyHold, sign int) {
	tablesOf(s.View).holdBytes += sign * x.Cost()
	s.addUsage(x.Tenant, x.usage(sign))
}

// usage returns the record's part of the tenant's usage. sign is 1 to add it, and -1 to subtract it.
func (x *KeyHold) usage(sign int) Usage { return Usage{Keys: sign, KeyBytes: sign * x.Cost()} }

// DeleteExpiredKeyHolds deletes up to limit expired idempotency keys.
//
//go:noinline
func (s *State) DeleteExpiredKeyHolds(limit int) {
	for range limit {
		k, ok := tablesOf(s.View).expiringKeyHolds.Min()
		if !ok || k.at > s.Now() {
			return
		}
		x, there := tablesOf(s.View).idempotencyKeys.Get(k.id)
		if !there {
			return
		}
		s.DeleteKeyHold(x)
	}
}

// DeleteKeyHoldsOf deletes up to limit idempotency keys of a deleted tenant, and reports whether there were any.
//
//go:noinline
func (s *State) DeleteKeyHoldsOf(t TenantID, limit int) bool {
	var gone []*KeyHold
	tablesOf(s.View).idempotencyKeys.Ascend(keyHoldKey(t, ""), func(key string, x *KeyHold) bool {
		if !strings.HasPrefix(key, keyHoldKey(t, "")) || len(gone) == limit {
			return false
		}
		gone = append(gone, x)
		return true
	})
	for _, x := range gone {
		s.DeleteKeyHold(x)
	}
	return len(gone) > 0
}

// checkKeyHolds checks the index and the total size of idempotency keys.
func (c *checker) checkKeyHolds(used map[TenantID]Usage) {
	bytes := 0
	tablesOf(c.v).idempotencyKeys.Scan(func(key string, x *KeyHold) bool {
		bytes += x.Cost()
		used[x.Tenant] = used[x.Tenant].plus(x.usage(1))
		if _, ok := tablesOf(c.v).expiringKeyHolds.Get(timedObjectKey{x.Until, key}); !ok {
			c.addProblem("indexes: idempotency key %q is not in \"expiringKeyHolds\"", x.Key)
		}
		return true
	})
	if s := tablesOf(c.v); s.idempotencyKeys.Len() != s.expiringKeyHolds.Len() || bytes != s.holdBytes {
		c.addProblem("indexes: idempotency keys %d/%d, bytes %d/%d (true/indexed)", s.idempotencyKeys.Len(), s.expiringKeyHolds.Len(), bytes, s.holdBytes)
	}
}
