package state

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// IdempotencyRecord records that a run has an idempotency key. As long as this record exists, no other run of the tenant starts
// with the same key. Since level 8, the keys that callers choose are stored in a smaller form; see callerKeyPage.
type IdempotencyRecord struct {
	Tenant TenantID
	Key    string
	Run    RunID
	// Until is the time at which the key becomes free, even if the run has not ended.
	Until Instant
	// WhileLive is true if the key also becomes free when the run ends.
	WhileLive bool
}

// Fields implements codec.Object.
func (x *IdempotencyRecord) Fields(c *codec.Codec) {
	codec.Name(c, 1, &x.Tenant)
	codec.Str(c, 2, &x.Key)
	codec.Str(c, 3, &x.Run)
	codec.Num(c, 4, &x.Until)
	codec.Flag(c, 5, &x.WhileLive)
}

func idempotencyRecordKey(t TenantID, key string) string { return string(t) + "/" + key }

func (x *IdempotencyRecord) key() string { return idempotencyRecordKey(x.Tenant, x.Key) }

// Cost returns the approximate size of the record in memory, in bytes.
func (x *IdempotencyRecord) Cost() int {
	const each = 256
	return each + 2*len(x.Key) // the index contains the key too
}

// IdempotencyRecord returns the record of an idempotency key. It returns false if the key is free or has expired.
//
//go:noinline
func (v View) IdempotencyRecord(t TenantID, key string) (*IdempotencyRecord, bool) {
	if x, ok := tablesOf(v).idempotencyKeys.Get(idempotencyRecordKey(t, key)); ok && x.Until > v.Now() {
		return x, true
	}
	return v.callerKeyRecord(t, key)
}

// CountIdempotencyRecords returns the number of keys that [State.SetIdempotencyRecord] has stored, and their approximate size in bytes.
//
//go:noinline
func (v View) CountIdempotencyRecords() (n, bytes int) {
	return tablesOf(v).idempotencyKeys.Len(), tablesOf(v).holdBytes
}

// SetIdempotencyRecord assigns an idempotency key to a run, even if another run has it.
//
//go:noinline
func (s *State) SetIdempotencyRecord(x *IdempotencyRecord) {
	if old, had := tablesOf(s.View).idempotencyKeys.Set(x.key(), x); had {
		s.addIdempotencySize(old, -1)
		tablesOf(s.View).expiringIdempotency.Delete(timedObjectKey{old.Until, old.key()})
	}
	s.indexIdempotencyRecord(x)
}

// DeleteIdempotencyRecord frees an idempotency key. x must be a result of [View.IdempotencyRecord].
//
//go:noinline
func (s *State) DeleteIdempotencyRecord(x *IdempotencyRecord) {
	if stored, _ := tablesOf(s.View).idempotencyKeys.Get(x.key()); stored != x {
		if p, i := s.findCallerKey(x.Tenant, x.Key); p != nil {
			s.replacePage(p, p.splice(i, i+1, nil))
		}
		return
	}
	tablesOf(s.View).idempotencyKeys.Delete(x.key())
	tablesOf(s.View).expiringIdempotency.Delete(timedObjectKey{x.Until, x.key()})
	s.addIdempotencySize(x, -1)
}

func (s *State) indexIdempotencyRecord(x *IdempotencyRecord) {
	tablesOf(s.View).expiringIdempotency.Set(timedObjectKey{x.Until, x.key()})
	s.addIdempotencySize(x, 1)
}

func (s *State) addIdempotencySize(x *IdempotencyRecord, sign int) {
	tablesOf(s.View).holdBytes += sign * x.Cost()
	s.addUsage(x.Tenant, x.usage(sign))
}

// usage returns the record's part of the tenant's usage. sign is 1 to add it, and -1 to subtract it.
func (x *IdempotencyRecord) usage(sign int) Usage {
	return Usage{Keys: sign, KeyBytes: sign * x.Cost()}
}

// DeleteExpiredIdempotencyRecords deletes up to limit expired idempotency keys.
//
//go:noinline
func (s *State) DeleteExpiredIdempotencyRecords(limit int) {
	for range limit {
		k, ok := tablesOf(s.View).expiringIdempotency.Min()
		if !ok || k.at > s.Now() {
			return
		}
		x, there := tablesOf(s.View).idempotencyKeys.Get(k.id)
		if !there {
			return
		}
		s.DeleteIdempotencyRecord(x)
	}
}

// DeleteIdempotencyRecordsOf deletes up to limit idempotency keys of a deleted tenant, and reports whether there were any.
//
//go:noinline
func (s *State) DeleteIdempotencyRecordsOf(t TenantID, limit int) bool {
	var gone []*IdempotencyRecord
	tablesOf(s.View).idempotencyKeys.Ascend(idempotencyRecordKey(t, ""), func(key string, x *IdempotencyRecord) bool {
		if !strings.HasPrefix(key, idempotencyRecordKey(t, "")) || len(gone) == limit {
			return false
		}
		gone = append(gone, x)
		return true
	})
	for _, x := range gone {
		s.DeleteIdempotencyRecord(x)
	}
	return len(gone) > 0
}

// checkIdempotencyRecords checks the index and the total size of idempotency keys.
func (c *checker) checkIdempotencyRecords(used map[TenantID]Usage) {
	bytes := 0
	tablesOf(c.v).idempotencyKeys.Scan(func(key string, x *IdempotencyRecord) bool {
		bytes += x.Cost()
		used[x.Tenant] = used[x.Tenant].plus(x.usage(1))
		if _, ok := tablesOf(c.v).expiringIdempotency.Get(timedObjectKey{x.Until, key}); !ok {
			c.addProblem("indexes: idempotency key %q is not in \"expiringIdempotency\"", x.Key)
		}
		return true
	})
	if s := tablesOf(c.v); s.idempotencyKeys.Len() != s.expiringIdempotency.Len() || bytes != s.holdBytes {
		c.addProblem("indexes: idempotency keys %d/%d, bytes %d/%d (true/indexed)", s.idempotencyKeys.Len(), s.expiringIdempotency.Len(), bytes, s.holdBytes)
	}
}
