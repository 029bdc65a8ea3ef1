package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file has the limits for all stored keys together. The disks limit their whole size. The memory limits their size
// without the values, which below level 9 is the same number.

// maxStoredMemory returns the limit for the memory of all stored keys.
func maxStoredMemory(v state.View) int { return new(v.Settings()).StoredMemory() }

// maxStoredBytes returns the limit for the size of all stored keys.
func maxStoredBytes(v state.View) int { return new(v.Settings()).StoredBytes() }

// storedGrowth is the growth of stored keys in bytes: in total, and in memory. The numbers can be negative.
type storedGrowth struct{ bytes, memory int }

// add counts that next replaces old. Each can be nil.
func (g storedGrowth) add(v state.View, old, next *state.StoredKey) storedGrowth {
	more := next.Cost() - old.Cost()
	g.bytes, g.memory = g.bytes+more, g.memory+more
	if v.Has(feature.ValuesOnDisk) {
		g.memory -= next.ValueBytes() - old.ValueBytes()
	}
	return g
}

// checkRoomForState returns a reason if the stored keys of a tenant can't grow. The reason names the key id.
func checkRoomForState(s state.View, id state.KeyID, more storedGrowth) *cause.Reason {
	if more.bytes <= 0 && more.memory <= 0 {
		return nil
	}
	tenant := id.Tenant()
	total, own := s.StoredTotal(), s.UsageOf(tenant)
	all := sharedResource{total.Bytes, own.StoredBytes, more.bytes, maxStoredBytes(s)}
	memory := sharedResource{total.MemoryBytes, own.StoredMemory, more.memory, maxStoredMemory(s)}
	if t, ok := s.Tenant(tenant); ok && t.Limits.StoredBytes > 0 {
		if more.bytes > 0 && int64(all.own+more.bytes) > t.Limits.StoredBytes {
			return new(cause.Because(cause.TenantStoredBytes, id.Name(), itoa(more.bytes), itoa(all.own), itoa(t.Limits.StoredBytes)))
		}
		all.own, memory.own = 0, 0 // its own limit applies instead of the fair share
	}
	switch {
	case more.bytes > 0 && exceedsFairShare(s, tenant, all):
		return new(cause.Because(cause.NoRoomForState, id.Name(), itoa(more.bytes)))
	case more.bytes > 0 && s.Settings().IsDiskNearlyFull:
		return new(cause.Because(cause.NoDiskForState, id.Name(), itoa(more.bytes)))
	case more.memory > 0 && exceedsFairShare(s, tenant, memory):
		return new(cause.Because(cause.NoMemoryForState, id.Name(), itoa(more.memory)))
	}
	return nil
}

// FreeStoredMemory returns by how many bytes the resident keys of a tenant can grow before its commits fail. It can be negative.
func FreeStoredMemory(v state.View, tenant state.TenantID) int {
	free := maxStoredMemory(v) - v.StoredTotal().MemoryBytes
	if t, ok := v.Tenant(tenant); !ok || t.Limits.StoredBytes > 0 || v.IsOnlyTenant(tenant) {
		return free
	}
	return (free - v.UsageOf(tenant).StoredMemory) / 2 // see exceedsFairShare
}
