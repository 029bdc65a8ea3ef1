package state

import (
	"cmp"
	"iter"

	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// This file has the records of deleted keys. fsm/class_deletion.go explains the rules.

// KeyDeletion records that a key was deleted or destroyed.
type KeyDeletion struct {
	Tenant TenantID
	// Hash is the result of [naming.HashKey], because the key's name must leave no trace.
	Hash string
	// Fence is higher than the fences of all earlier instances of the key, and lower than those of all later ones.
	Fence int64
	// TicketFence and DeletedWall are the Fence and the date of the latest deletion by a command. They are 0 after only `destroy`.
	TicketFence, DeletedWall int64
	// Until is when the record is removed.
	Until Instant
}

// Fields implements codec.Object.
func (d *KeyDeletion) Fields(c *codec.Codec) {
	codec.Name(c, 1, &d.Tenant)
	codec.Str(c, 2, &d.Hash)
	codec.Num(c, 3, &d.Fence)
	codec.Num(c, 4, &d.TicketFence)
	codec.Num(c, 5, &d.DeletedWall)
	codec.Num(c, 6, &d.Until)
}

func keyDeletionKey(t TenantID, hash string) string { return string(t) + "/" + hash }

func (d *KeyDeletion) key() string { return keyDeletionKey(d.Tenant, d.Hash) }

// deletionOrderKey orders the deletions of each tenant by their fences, which are unique.
type deletionOrderKey struct {
	tenant TenantID
	fence  int64
	hash   string
}

func lessDeletion(a, b deletionOrderKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.fence, b.fence)) < 0
}

func (d *KeyDeletion) orderKey() deletionOrderKey { return deletionOrderKey{d.Tenant, d.Fence, d.Hash} }

// KeyDeletion returns the record of a key's latest deletion.
//
//go:noinline
func (v View) KeyDeletion(id KeyID) (*KeyDeletion, bool) {
	if tablesOf(v).keyDeletions.Len() == 0 {
		return nil, false
	}
	return tablesOf(v).keyDeletions.Get(keyDeletionKey(id.Tenant(), naming.HashKey(id.Space(), id.Key())))
}

// HasTicketEnded reports whether a deletion has ended the tickets of a key that were created when [View.LastFence] was fence.
func (v View) HasTicketEnded(id KeyID, fence int64) bool {
	if t, ok := v.Tenant(id.Tenant()); ok && fence < t.TicketsEndedAt {
		return true
	}
	d, ok := v.KeyDeletion(id)
	return ok && fence < d.TicketFence
}

// KeyDeletions iterates over the deletions of a tenant whose fences are higher than after, in the order of their fences. The state
// must not change during the iteration.
func (v View) KeyDeletions(t TenantID, after int64) iter.Seq[*KeyDeletion] {
	return func(yield func(*KeyDeletion) bool) { v.eachKeyDeletion(t, after, yield) }
}

func (v View) eachKeyDeletion(t TenantID, after int64, yield func(*KeyDeletion) bool) {
	tablesOf(v).keyDeletionsInOrder.Ascend(deletionOrderKey{tenant: t, fence: after}, func(k deletionOrderKey) bool {
		d, _ := tablesOf(v).keyDeletions.Get(keyDeletionKey(k.tenant, k.hash))
		return k.tenant == t && (k.fence == after || yield(d))
	})
}

// OldestKeyDeletion returns the first result of [View.KeyDeletions], or nil.
func (v View) OldestKeyDeletion(t TenantID) (oldest *KeyDeletion) {
	v.eachKeyDeletion(t, 0, func(d *KeyDeletion) bool { oldest = d; return false })
	return oldest
}

// CountKeyDeletions returns the number of records of a tenant, and of all tenants.
//
//go:noinline
func (v View) CountKeyDeletions(t TenantID) (own, all int) {
	own, _ = tablesOf(v).keyDeletionCounts.Get(t)
	return own, tablesOf(v).keyDeletions.Len()
}

// SetKeyDeletion stores a record, and replaces the earlier record of its key.
//
//go:noinline
func (s *State) SetKeyDeletion(d *KeyDeletion) {
	if old, ok := tablesOf(s.View).keyDeletions.Get(d.key()); ok {
		s.DeleteKeyDeletion(old)
	}
	tablesOf(s.View).keyDeletions.Set(d.key(), d)
	s.indexKeyDeletion(d)
}

func (s *State) indexKeyDeletion(d *KeyDeletion) {
	t := tablesOf(s.View)
	own, _ := s.CountKeyDeletions(d.Tenant)
	t.keyDeletionCounts.Set(d.Tenant, own+1)
	t.keyDeletionsInOrder.Set(d.orderKey())
	t.expiringKeyDeletions.Set(timedObjectKey{d.Until, d.key()})
}

// DeleteKeyDeletion removes a stored record.
//
//go:noinline
func (s *State) DeleteKeyDeletion(d *KeyDeletion) {
	t := tablesOf(s.View)
	if own, _ := s.CountKeyDeletions(d.Tenant); own > 1 {
		t.keyDeletionCounts.Set(d.Tenant, own-1)
	} else {
		t.keyDeletionCounts.Delete(d.Tenant)
	}
	t.keyDeletions.Delete(d.key())
	t.keyDeletionsInOrder.Delete(d.orderKey())
	t.expiringKeyDeletions.Delete(timedObjectKey{d.Until, d.key()})
}

// DeleteExpiredKeyDeletions removes up to limit records whose time is over.
//
//go:noinline
func (s *State) DeleteExpiredKeyDeletions(limit int) {
	t := tablesOf(s.View)
	for range limit {
		first, ok := t.expiringKeyDeletions.Min()
		if !ok || first.at > s.Now() {
			return
		}
		d, _ := t.keyDeletions.Get(first.id)
		s.DeleteKeyDeletion(d)
	}
}

// DeleteKeyDeletionsOf removes up to limit records of a deleted tenant, and reports whether there were any.
func (s *State) DeleteKeyDeletionsOf(t TenantID, limit int) bool {
	own, _ := s.CountKeyDeletions(t)
	for range min(own, limit) {
		s.DeleteKeyDeletion(s.OldestKeyDeletion(t))
	}
	return own > 0
}

func (s *State) rebuildKeyDeletions() {
	for _, d := range tablesOf(s.View).keyDeletions.Values() {
		s.indexKeyDeletion(d)
	}
}

func (c *checker) checkKeyDeletions() {
	t, counted := tablesOf(c.v), 0
	for _, d := range t.keyDeletions.Values() {
		if _, ok := t.keyDeletionsInOrder.Get(d.orderKey()); !ok {
			c.addProblem("indexes: the deletion %s is not in \"keyDeletionsInOrder\"", d.key())
		}
		if _, ok := t.expiringKeyDeletions.Get(timedObjectKey{d.Until, d.key()}); !ok {
			c.addProblem("indexes: the deletion %s is not in \"expiringKeyDeletions\"", d.key())
		}
	}
	for _, n := range t.keyDeletionCounts.Values() {
		counted += n
	}
	if n := t.keyDeletions.Len(); n != counted || n != t.keyDeletionsInOrder.Len() || n != t.expiringKeyDeletions.Len() {
		c.addProblem("indexes: counted deletions %d/%d, ordered deletions %d/%d, expiring deletions %d/%d (true/indexed)",
			n, counted, n, t.keyDeletionsInOrder.Len(), n, t.expiringKeyDeletions.Len())
	}
}
