package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math"
	"slices"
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
	return tablesOf(v).idempotencyKeys.Len(), tablesOf(v).idempotencyBytes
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
	tablesOf(s.View).idempotencyBytes += sign * x.Cost()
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
	if s := tablesOf(c.v); s.idempotencyKeys.Len() != s.expiringIdempotency.Len() || bytes != s.idempotencyBytes {
		c.addProblem("indexes: idempotency keys %d/%d, bytes %d/%d (true/indexed)", s.idempotencyKeys.Len(), s.expiringIdempotency.Len(), bytes, s.idempotencyBytes)
	}
}

// callerKeyPage stores idempotency keys that callers have chosen. Since level 8.
//
// A busy tenant has millions of such keys, so they have no objects of their own, and their text isn't stored. A key is an
// entry of 36 bytes: a hash of the key, the ID of its run, and its expiry. The hash has 96 bits of SHA-256, so different keys
// of a tenant never have the same hash in practice.
//
// The entries of a tenant are ordered by hash, and divided into pages. A page has the hashes from its own From up to the
// From of the next page. A change copies one page. A page that is too large is split, and an empty one is deleted. The
// index of expiries has one item for each page.
type callerKeyPage struct {
	Tenant TenantID
	// From is not greater than any hash of the page.
	From string
	// Base is the time to which the expiries in Entries are relative, so that a restore can move them. It is never 0.
	Base    Instant
	Entries []byte
}

const (
	callerKeyHashSize    = 12
	callerKeyUntilOffset = callerKeyHashSize + 16 // after the ID of the run
	callerKeyEntrySize   = callerKeyUntilOffset + 8
	maxCallerKeysPerPage = 64

	// callerKeyCost is the approximate memory for a key, with its share of the page and the indexes, in bytes.
	callerKeyCost = 45
)

// Fields implements codec.Object.
func (p *callerKeyPage) Fields(c *codec.Codec) {
	codec.Name(c, 1, &p.Tenant)
	codec.Str(c, 2, &p.From)
	codec.Num(c, 3, &p.Base)
	codec.Raw(c, 4, &p.Entries)
}

func (p *callerKeyPage) key() string { return idempotencyRecordKey(p.Tenant, p.From) }

func (p *callerKeyPage) len() int { return len(p.Entries) / callerKeyEntrySize }

func (p *callerKeyPage) entry(i int) []byte {
	return p.Entries[i*callerKeyEntrySize : (i+1)*callerKeyEntrySize]
}

func (p *callerKeyPage) until(i int) Instant {
	return Instant(p.Base.Moved(int64(binary.BigEndian.Uint64(p.entry(i)[callerKeyUntilOffset:]))))
}

func (p *callerKeyPage) firstExpiry() Instant {
	first := Instant(math.MaxInt64)
	for i := range p.len() {
		first = min(first, p.until(i))
	}
	return first
}

// search returns the position of the entry with a hash, or the position at which it belongs.
func (p *callerKeyPage) search(hash []byte) (i int, found bool) {
	for end := p.len(); i < end; {
		middle := (i + end) / 2
		switch order := bytes.Compare(p.entry(middle)[:callerKeyHashSize], hash); {
		case order == 0:
			return middle, true
		case order < 0:
			i = middle + 1
		default:
			end = middle
		}
	}
	return i, false
}

// splice returns a copy of the page in which entry replaces the entries from position i up to j. entry can be nil.
func (p *callerKeyPage) splice(i, j int, entry []byte) *callerKeyPage {
	next := *p
	next.Entries = slices.Concat(p.Entries[:i*callerKeyEntrySize], entry, p.Entries[j*callerKeyEntrySize:])
	return &next
}

func hashCallerKey(key string) []byte {
	sum := sha256.Sum256([]byte(key))
	return sum[:callerKeyHashSize]
}

// pageForHash returns the page to which a hash belongs, or nil if it comes before all pages of the tenant.
func (v View) pageForHash(t TenantID, hash []byte) (page *callerKeyPage) {
	tablesOf(v).callerKeyPages.Descend(idempotencyRecordKey(t, string(hash)), func(_ string, p *callerKeyPage) bool {
		if p.Tenant == t {
			page = p
		}
		return false
	})
	return page
}

// findCallerKey returns the page and the position of a key, even if it has expired. The page is nil if there is no such key.
func (v View) findCallerKey(t TenantID, key string) (*callerKeyPage, int) {
	if tablesOf(v).callerKeyPages.Len() == 0 {
		return nil, 0
	}
	hash := hashCallerKey(key)
	if p := v.pageForHash(t, hash); p != nil {
		if i, found := p.search(hash); found {
			return p, i
		}
	}
	return nil, 0
}

// callerKeyRecord is [View.IdempotencyRecord] for the keys in pages.
func (v View) callerKeyRecord(t TenantID, key string) (*IdempotencyRecord, bool) {
	p, i := v.findCallerKey(t, key)
	if p == nil || p.until(i) <= v.Now() {
		return nil, false
	}
	run := formatUUID(p.entry(i)[callerKeyHashSize:callerKeyUntilOffset])
	return &IdempotencyRecord{Tenant: t, Key: key, Run: RunID(run), Until: p.until(i)}, true
}

// CountCallerKeys returns the number of keys that [State.SetCallerKey] has stored, and their approximate size in bytes.
//
//go:noinline
func (v View) CountCallerKeys() (n, size int) {
	return tablesOf(v).callerKeys, tablesOf(v).callerKeys * callerKeyCost
}

// SetCallerKey assigns an idempotency key to a run until the given time, in the compact form. run must be a UUID in
// lower case. [View.IdempotencyRecord] finds the key, and [State.DeleteIdempotencyRecord] frees it.
//
//go:noinline
func (s *State) SetCallerKey(t TenantID, key string, run RunID, until Instant) {
	hash := hashCallerKey(key)
	old := s.pageForHash(t, hash)
	page := old
	if page == nil {
		page = &callerKeyPage{Tenant: t, Base: max(s.Now(), 1)}
	}
	entry := make([]byte, callerKeyEntrySize)
	copy(entry, hash)
	id, _ := hex.DecodeString(strings.ReplaceAll(string(run), "-", ""))
	copy(entry[callerKeyHashSize:callerKeyUntilOffset], id)
	binary.BigEndian.PutUint64(entry[callerKeyUntilOffset:], uint64(until-page.Base))
	i, found := page.search(hash)
	end := i
	if found {
		end++
	}
	page = page.splice(i, end, entry)
	if page.len() <= maxCallerKeysPerPage {
		s.replacePage(old, page)
		return
	}
	middle := page.len() / 2
	upper := page.splice(0, middle, nil)
	upper.From = string(upper.Entries[:callerKeyHashSize])
	s.replacePage(old, page.splice(middle, page.len(), nil))
	s.replacePage(nil, upper)
}

// replacePage stores a page instead of old, which is nil or has the same From. An empty page is deleted.
func (s *State) replacePage(old, page *callerKeyPage) {
	t, key := tablesOf(s.View), page.key()
	// Most changes keep the first expiry, and then the index needs no copy.
	keepsIndex := old != nil && page.len() > 0 && old.firstExpiry() == page.firstExpiry()
	added := page.len()
	if old != nil {
		added -= old.len()
		if !keepsIndex {
			t.expiringCallerKeys.Delete(timedObjectKey{old.firstExpiry(), key})
		}
	}
	s.addCallerKeyCount(page.Tenant, added)
	if page.len() == 0 {
		t.callerKeyPages.Delete(key)
		return
	}
	t.callerKeyPages.Set(key, page)
	if !keepsIndex {
		t.expiringCallerKeys.Set(timedObjectKey{page.firstExpiry(), key})
	}
}

func (s *State) addCallerKeyCount(t TenantID, n int) {
	tablesOf(s.View).callerKeys += n
	s.addUsage(t, Usage{CallerKeys: n})
}

func (s *State) rebuildCallerKeys() {
	tablesOf(s.View).callerKeyPages.Scan(func(key string, p *callerKeyPage) bool {
		tablesOf(s.View).expiringCallerKeys.Set(timedObjectKey{p.firstExpiry(), key})
		s.addCallerKeyCount(p.Tenant, p.len())
		return true
	})
}

// DeleteExpiredCallerKeys deletes the expired keys of up to limit pages.
//
//go:noinline
func (s *State) DeleteExpiredCallerKeys(limit int) {
	for range limit {
		k, ok := tablesOf(s.View).expiringCallerKeys.Min()
		if !ok || k.at > s.Now() {
			return
		}
		old, there := tablesOf(s.View).callerKeyPages.Get(k.id)
		if !there {
			return
		}
		page := *old
		page.Entries = make([]byte, 0, max(0, len(old.Entries)-callerKeyEntrySize))
		for i := range old.len() {
			if old.until(i) > s.Now() {
				page.Entries = append(page.Entries, old.entry(i)...)
			}
		}
		s.replacePage(old, &page)
	}
}

// DeleteCallerKeysOf deletes up to limit pages with keys of a deleted tenant, and reports whether there were any.
//
//go:noinline
func (s *State) DeleteCallerKeysOf(t TenantID, limit int) bool {
	var gone []*callerKeyPage
	tablesOf(s.View).callerKeyPages.Ascend(idempotencyRecordKey(t, ""), func(_ string, p *callerKeyPage) bool {
		if p.Tenant != t || len(gone) == limit {
			return false
		}
		gone = append(gone, p)
		return true
	})
	return deleteUpTo(gone, limit, func(p *callerKeyPage) { s.replacePage(p, p.splice(0, p.len(), nil)) })
}

// checkCallerKeys checks the index and the number of the keys in pages.
func (c *checker) checkCallerKeys(used map[TenantID]Usage) {
	t, keys := tablesOf(c.v), 0
	t.callerKeyPages.Scan(func(key string, p *callerKeyPage) bool {
		keys += p.len()
		used[p.Tenant] = used[p.Tenant].plus(Usage{CallerKeys: p.len()})
		if _, ok := t.expiringCallerKeys.Get(timedObjectKey{p.firstExpiry(), key}); !ok {
			c.addProblem("indexes: the page %q of callers' keys is not in \"expiringCallerKeys\"", key)
		}
		return true
	})
	if t.callerKeyPages.Len() != t.expiringCallerKeys.Len() || keys != t.callerKeys {
		c.addProblem("indexes: pages of callers' keys %d/%d, keys %d/%d (true/indexed)", t.callerKeyPages.Len(), t.expiringCallerKeys.Len(), keys, t.callerKeys)
	}
}

// formatUUID returns the text of a UUID of 16 bytes.
func formatUUID(id []byte) string {
	h := hex.EncodeToString(id)
	return h[:8] + "-" + h[8:12] + "-" + h[12:16] + "-" + h[16:20] + "-" + h[20:]
}
