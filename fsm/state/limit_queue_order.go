package state

import (
	"iter"
	"math"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// This file has the index that finds claims by limit, queue or worker. A claim is the request of a run or task run for places
// at limits; package limits has the rules.
//
// The index is one ordered set, whose entries are sorted by key, role, priority and age. So each question is one search:
//
//	question                                key                roles
//	which claims have a place?              the limit's key    holdingRole
//	which claims may take one?              the limit's key    admittedRole, admittedPinnedRole
//	which claim gets the next free place?   the limit's key    headPinnedRole, then headRole
//	which claims wait behind that one?      the queue's name   waitingPinnedRole, waitingRole
//	which claims depend on this worker?     the worker         hardPinnedRole
//
// Claims that need the same keys next share a queue. Only the first claim of a queue has an entry at the key that is full. So
// a free place costs one look at each queue, however many claims wait. indexClaim keeps the index and the counts true.

// claimEntryRole is the reason for an entry in the index of runs at limits. For example, the run has a place at a
// limit, or waits for one. A run can have several entries. Entries with the same key are ordered by role, in the order
// of these constants.
type claimEntryRole uint8

const (
	noRole             claimEntryRole = iota
	holdingRole                       // the run has a place at the key
	admittedRole                      // the run may take a place
	admittedPinnedRole                // the run may take a place, and is pinned
	headPinnedRole                    // the run is the first of a queue of pinned runs, and the key is full
	headRole                          // the run is the first of a queue of unpinned runs, and the key is full
	waitingPinnedRole                 // the run waits in a queue of pinned runs; the key is the name of the queue
	waitingRole                       // the run waits in a queue of unpinned runs; the key is the name of the queue
	hardPinnedRole                    // the run is pinned HARD; the key is the worker
	computedSizeRole                  // the run has computed the size of the limit
	largeRequestRole                  // the task run is admitted, and needs several units; see largeRequestKey
)

// claimIndexEntry is an entry of the index that finds claims by limit, queue or worker. A claim is the request of a run
// or task run for places at limits.
type claimIndexEntry struct {
	key      string // the key of a limit, the name of a queue, or a worker; this depends on the role
	role     claimEntryRole
	priority int32 // see queuePosition
	seq      Seq
	claim    limitstate.ClaimID
}

func lessClaimEntry(a, b claimIndexEntry) bool {
	if order := strings.Compare(a.key, b.key); order != 0 {
		return order < 0
	}
	if a.role != b.role {
		return a.role < b.role
	}
	if a.priority != b.priority {
		return a.priority < b.priority
	}
	if a.seq != b.seq {
		return a.seq < b.seq
	}
	return a.claim < b.claim
}

// waitingEntryOf returns the index entry of a run or task run that waits for places at limits. c is its request for
// these places. The key of the entry is the name of the queue in which it waits.
func waitingEntryOf(c *limitstate.Claim) claimIndexEntry {
	as := waitingRole
	if c.Worker != "" {
		as = waitingPinnedRole
	}
	return claimIndexEntry{key: c.Queue(), role: as, priority: -c.Priority, seq: c.Seq, claim: c.ID()}
}

// entryAtFullKey returns a second index entry for the first run in the queue of a limit. Its key is the full limit that
// the run waits for, so that the state finds the run when the limit has room. k is the entry of the run in its queue.
func (k claimIndexEntry) entryAtFullKey(key string) claimIndexEntry {
	if k.key = key; k.role == waitingPinnedRole {
		k.role = headPinnedRole
	} else {
		k.role = headRole
	}
	return k
}

// CountsAt returns how many runs and task runs have a place at one key of a limit, may take one, or wait for one. If
// the limit has several queues, Holding is the total of all queues.
//
//go:noinline
func (v View) CountsAt(key string) limitstate.Counts {
	n, _ := tablesOf(v).claimCounts.Get(key)
	if place := limitstate.BaseKey(key); place != key {
		all, _ := tablesOf(v).claimCounts.Get(place)
		n.Holding = all.Holding
	}
	return n
}

// CanAdmit reports whether a run or task run may look for a worker, because all limits that it needs next have room for
// it. c is its request for places at limits.
//
//go:noinline
func (v View) CanAdmit(c *limitstate.Claim) bool {
	return v.FirstFullKey(c) < 0
}

// FirstFullKey returns the index in [limitstate.Claim.NextKeys] of the first limit that has no room for a run or task
// run, or -1 if all have room. c is its request for places at limits.
//
//go:noinline
func (v View) FirstFullKey(c *limitstate.Claim) int {
	return slices.IndexFunc(c.NextKeys(), func(k limitstate.Key) bool { return !v.hasRoomAtKey(c, k) })
}

func (v View) hasRoomAtKey(c *limitstate.Claim, k limitstate.Key) bool {
	n := v.CountsAt(k.Key)
	if isRateLimit := k.Units > 0; isRateLimit {
		return n.HasUnits(c, k.Units, v.UnitsLeft(k))
	}
	return k.Units == 0 && n.HasPlace(c, v.MaxHolders(k.Key))
}

// MustQueue reports whether a run or task run must queue for places at limits, because others already wait for one of
// them. c is its request for these places.
//
//go:noinline
func (v View) MustQueue(c *limitstate.Claim) bool {
	for _, k := range c.NextKeys() {
		if v.hasQueueHead(k.Key) {
			return true
		}
	}
	return false
}

// hasQueueHead reports whether the first claim of any queue waits for a key.
func (v View) hasQueueHead(key string) bool {
	k, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: key, role: headPinnedRole, priority: frontPriority})
	return ok && k.key == key && k.role <= headRole
}

// MayHaveRequestsAt returns false if no claim waits or is admitted at a key of a limit, or in one of its queues.
//
//go:noinline
func (v View) MayHaveRequestsAt(key string) bool {
	k, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: key, role: admittedRole, priority: frontPriority})
	return ok && strings.HasPrefix(k.key, key)
}

// maxQueuesChecked limits how many queues NextToAdmit checks. If a limit has no room for the first run in any of these
// queues, NextToAdmit doesn't look at further queues.
const maxQueuesChecked = 1000

// NextToAdmit returns the claim (the request for places at limits) of the run or task run that gets the next free place
// at a key, or nil. Pinned runs come first, then the order of the queue. Another limit may still have no room for the
// run. Then the caller must store the claim with that limit in FullKey.
//
//go:noinline
func (v View) NextToAdmit(key string) *limitstate.Claim {
	if !v.hasQueueHead(key) {
		return nil // usually, no claim waits
	}
	looked := 0
	for _, as := range []claimEntryRole{headPinnedRole, headRole} {
		if v.firstClaim(key, as) == nil {
			continue
		}
		for c := range v.queueHeads(key, as) {
			k := c.NextKeys()[c.FullKey]
			if v.hasRoomAtKey(c, k) {
				return c
			}
			if looked++; looked >= maxQueuesChecked || v.isSmallestRequest(k) {
				break
			}
		}
	}
	return nil
}

// isSmallestRequest reports whether a limit that has no room for k has none for the first runs of other queues either.
// All runs need one place at a concurrency limit, and at least one unit of a rate limit.
func (v View) isSmallestRequest(k limitstate.Key) bool {
	if k.Units != 1 {
		return k.Units == 0
	}
	// Without a stored limit, each request has its own size of the limit. Below level 6, the queues that are skipped
	// here would count towards maxQueuesChecked.
	tenant, key, _ := limitstate.SplitRateKey(k.Key)
	_, stored := v.RateLimit(TenantID(tenant), key)
	return stored && v.Has(feature.RateQueueSkipping)
}

// queueHeads iterates over the first claims of all queues in which runs wait for a key of a limit, in the order in
// which they are served. as is headPinnedRole for queues of pinned runs, or headRole for other queues.
//
//go:noinline
func (v View) queueHeads(key string, as claimEntryRole) iter.Seq[*limitstate.Claim] {
	return func(yield func(*limitstate.Claim) bool) {
		tablesOf(v).claimEntries.Ascend(claimIndexEntry{key: key, role: as, priority: frontPriority}, func(k claimIndexEntry) bool {
			if k.key != key || k.role != as {
				return false
			}
			c, _ := tablesOf(v).claims.Get(k.claim)
			return yield(c)
		})
	}
}

// AdmittedAt returns the claim of a run or task run that may take a place at a limit but has not got a worker yet, or
// nil if there is none. key identifies the limit.
//
//go:noinline
func (v View) AdmittedAt(key string) *limitstate.Claim {
	if c := v.firstClaim(key, admittedRole); c != nil {
		return c
	}
	return v.firstClaim(key, admittedPinnedRole)
}

// AdmittedWithoutUnits returns the claim of a task run that may look for a worker, although it needs more units of a
// rate limit than are available, or nil if there is none. It checks only the task runs that need the most units,
// because the others need no more than these.
//
//go:noinline
func (v View) AdmittedWithoutUnits(key string) *limitstate.Claim {
	for _, as := range []claimEntryRole{admittedRole, admittedPinnedRole} {
		if c := v.firstClaim(key, as); c != nil && !v.HasCapacity(c.KeyAt(key)) {
			return c
		}
	}
	return nil
}

// HasCapacity reports whether a concurrency limit has a free place for a run, or a rate limit has as many units as the
// run needs. k is the key with which the run requests them.
//
//go:noinline
func (v View) HasCapacity(k limitstate.Key) bool {
	if k.Units > 0 {
		return k.Units <= v.UnitsLeft(k)
	}
	return v.CountsAt(k.Key).Holding < v.MaxHolders(k.Key)
}

// extraPlaceKey returns the key of the index entry for a child run that uses an extra place beyond a limit. A run that
// has a place and waits for its children allows only one of them an extra place. So at most one child run has an entry
// with this key.
func extraPlaceKey(key string) string {
	return "^" + limitstate.ClaimAbove(key) + limitstate.BaseKey(key)
}

// MaxHolders returns how many runs or task runs may have a place at a key of a limit. If the key is for the children of
// a run that holds a place, the result includes one extra place, because that run waits for its children. Only one
// child at a time can use it.
//
//go:noinline
func (v View) MaxHolders(key string) int {
	most, above := v.DeclaredMax(key), limitstate.ClaimAbove(key)
	if above == "" {
		return most
	}
	place := limitstate.BaseKey(key)
	c, ok := tablesOf(v).claims.Get(limitstate.ClaimID(above))
	holds := ok && slices.ContainsFunc(c.Keys[:c.Taken], func(k limitstate.Key) bool { return limitstate.BaseKey(k.Key) == place })
	if holds && v.firstClaim(extraPlaceKey(key), holdingRole) == nil {
		return max(most, v.CountsAt(key).Holding) + 1
	}
	return most
}

// OldestHolder returns the claim of the oldest run or task run that has a place at a key of a limit, or nil. It ignores
// the claim with the ID exclude.
//
//go:noinline
func (v View) OldestHolder(key string, exclude limitstate.ClaimID) (found *limitstate.Claim) {
	key = limitstate.BaseKey(key)
	tablesOf(v).claimEntries.Ascend(claimIndexEntry{key: key, role: holdingRole, priority: frontPriority}, func(k claimIndexEntry) bool {
		if k.key == key && k.role == holdingRole && k.claim != exclude {
			found, _ = tablesOf(v).claims.Get(k.claim)
		}
		return k.key == key && k.role == holdingRole && found == nil
	})
	return found
}

// WaitingAt returns the claims of the runs and task runs that currently wait only for a place at this key of a limit.
//
//go:noinline
func (v View) WaitingAt(key string) (out []*limitstate.Claim) {
	tablesOf(v).claimEntries.Ascend(claimIndexEntry{key: key, role: waitingPinnedRole, priority: frontPriority}, func(k claimIndexEntry) bool {
		if k.key != key || k.role > waitingRole {
			return false
		}
		c, _ := tablesOf(v).claims.Get(k.claim)
		out = append(out, c)
		return true
	})
	return out
}

// HardClaimsOf returns the claims (requests for places at limits) of all runs that are pinned HARD to a worker.
//
//go:noinline
func (v View) HardClaimsOf(w string) (out []*limitstate.Claim) {
	tablesOf(v).claimEntries.Ascend(claimIndexEntry{key: MarkWorker + w, role: hardPinnedRole, priority: frontPriority}, func(k claimIndexEntry) bool {
		if k.key != MarkWorker+w {
			return false
		}
		c, _ := tablesOf(v).claims.Get(k.claim)
		out = append(out, c)
		return true
	})
	return out
}

func (v View) firstClaim(key string, r claimEntryRole) *limitstate.Claim {
	k, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: key, role: r, priority: frontPriority})
	if !ok || k.key != key || k.role != r {
		return nil
	}
	c, _ := tablesOf(v).claims.Get(k.claim)
	return c
}

// indexHardClaim adds the claim of a HARD run to the index of its worker if sign is 1, and removes it if sign is -1. The
// entry is the same in all stages.
func (s *State) indexHardClaim(c *limitstate.Claim, sign int) {
	if c.Hard {
		s.updateClaimEntry(claimIndexEntry{key: MarkWorker + string(c.Worker), role: hardPinnedRole, seq: c.Seq, claim: c.ID()}, sign)
	}
}

// indexClaim adds a claim, which is the request of a run or task run for places at limits, to the indexes if sign is 1.
// It removes the claim if sign is -1.
func (s *State) indexClaim(c *limitstate.Claim, sign int) {
	for i := range int(c.Taken) {
		s.indexClaimAtKey(c, i, holdingRole, sign)
	}
	for _, k := range c.BorrowedKeys() {
		s.updateClaimEntry(claimIndexEntry{key: extraPlaceKey(k.Key), role: holdingRole, seq: c.Seq, claim: c.ID()}, sign)
	}
	switch c.Stage {
	case limitstate.Admitted:
		as := admittedRole
		if c.Worker != "" {
			as = admittedPinnedRole
		}
		for i := int(c.Taken); i < c.CountNeeded(); i++ {
			s.indexClaimAtKey(c, i, as, sign)
		}
	case limitstate.Waiting:
		s.indexWaiter(c, sign)
	case limitstate.NeedsKeys, limitstate.Idle, limitstate.WorkerAway, limitstate.Holding:
	}
}

// indexComputedSizes updates the index of runs that have computed the size of a limit with an expression. It adds the
// run of the claim c if sign is 1, and removes it if sign is -1.
func (s *State) indexComputedSizes(c *limitstate.Claim, sign int) {
	for _, k := range c.KeysWithComputedSize() {
		place := limitstate.BaseKey(k.Key)
		s.updateClaimEntry(claimIndexEntry{key: place, role: computedSizeRole, seq: c.Seq, claim: c.ID()}, sign)
		s.addPendingChange(place)
	}
}

func (s *State) updateClaimEntry(k claimIndexEntry, sign int) {
	if sign > 0 {
		tablesOf(s.View).claimEntries.Set(k)
	} else {
		tablesOf(s.View).claimEntries.Delete(k)
	}
}

func (s *State) indexClaimAtKey(c *limitstate.Claim, i int, as claimEntryRole, sign int) {
	key, units := c.Keys[i].Key, c.Keys[i].Units
	if as == holdingRole {
		key = limitstate.BaseKey(key)
	}
	s.updateClaimEntry(claimIndexEntry{key: key, role: as, priority: int32(-min(units, -frontPriority-1)), seq: c.Seq, claim: c.ID()}, sign)
	if units > 1 && as != holdingRole {
		largestFirst := int32(-min(units, math.MaxInt32))
		s.updateClaimEntry(claimIndexEntry{key: largeRequestKey(key), role: largeRequestRole, priority: largestFirst, claim: c.ID()}, sign)
	}
	n, _ := tablesOf(s.View).claimCounts.Get(key)
	n.Units += int64(sign) * units
	switch as { //nolint:exhaustive // indexWaiter counts waiting claims
	case holdingRole:
		n.Holding += sign
	case admittedRole:
		n.Admitted += sign
	case admittedPinnedRole:
		n.AdmittedPinned += sign
	}
	s.setClaimCounts(key, n)
	s.addPendingChange(key)
}

// QueuesAt returns the keys of all queues in which runs and task runs wait for places of a limit. Tasks that share a
// limit have separate queues, and so do the children of a run that holds a place. See [limitstate.BaseKey].
//
//go:noinline
func (v View) QueuesAt(place string) (out []string) {
	next, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: place, role: math.MaxUint8})
	hasOtherQueue := ok && next.key != place && limitstate.BaseKey(next.key) == place
	if isBaseKey := limitstate.BaseKey(place) == place; isBaseKey && hasOtherQueue {
		v.eachQueueKey(limitstate.QueueKey(place, ""), func(key string) { out = append(out, key) })
	}
	return out
}

func (s *State) setClaimCounts(key string, n limitstate.Counts) {
	if n == (limitstate.Counts{}) {
		tablesOf(s.View).claimCounts.Delete(key)
	} else {
		tablesOf(s.View).claimCounts.Set(key, n)
	}
}

// indexWaiter adds a run or task run that waits for places at limits to its queue if sign is 1, and removes it if sign
// is -1. It also updates the index entry for the first run in the queue.
func (s *State) indexWaiter(c *limitstate.Claim, sign int) {
	k, wants := waitingEntryOf(c), c.NextKeys()
	before, hadHead := s.queueHead(k)
	s.updateClaimEntry(k, sign)
	after, hasHead := s.queueHead(k)
	if hadHead && before != after {
		tablesOf(s.View).claimEntries.Delete(before.entryAtFullKey(s.fullKeyOf(before, c)))
	}
	if hasHead && (!hadHead || before != after) {
		at := s.fullKeyOf(after, c)
		tablesOf(s.View).claimEntries.Set(after.entryAtFullKey(at))
		s.addPendingChange(at)
	}
	n, _ := tablesOf(s.View).claimCounts.Get(wants[0].Key)
	n.Waiting += sign
	s.setClaimCounts(wants[0].Key, n)
	s.addPendingChange(wants[0].Key)
}

// fullKeyOf returns the key of the full limit that the first run in a queue waits for. first is the index entry of this
// run. If c is the claim of this run, fullKeyOf doesn't look for it in the state, because c is just being added or
// removed.
func (v View) fullKeyOf(first claimIndexEntry, c *limitstate.Claim) string {
	if first.claim != c.ID() {
		c, _ = tablesOf(v).claims.Get(first.claim)
	}
	return c.NextKeys()[c.FullKey].Key
}

// queueHead returns the index entry of the first run in the queue that contains k.
func (v View) queueHead(k claimIndexEntry) (claimIndexEntry, bool) {
	first, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: k.key, role: k.role, priority: frontPriority})
	return first, ok && first.key == k.key && first.role == k.role
}

// waitsFor reports whether k is the index entry of a run that waits in a queue, and key is the first or only limit that
// the run waits for.
func (k claimIndexEntry) waitsFor(key string) bool {
	return (k.role == waitingPinnedRole || k.role == waitingRole) && (k.key == key || strings.HasPrefix(k.key, key+"\n"))
}
