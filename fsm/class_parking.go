package fsm

import (
	"cmp"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// From level 9 on, a stored key that nobody uses leaves the memory. Its head, which is the [state.StoredKey], becomes a row on each
// node's disk. The state keeps only totals for each class. No rule reads the disk, so the head comes back in a command.
//
//	           ParkKeys, or an import
//	resident ---------------------------> parked
//	         <---------------------------
//	           LoadKeys, or the heads in a trigger, an import or a deletion
//
// The leader decides when to park and to load; see package cluster/parking. This file only makes each such decision safe.
//
// # A call
//
// In a class with parked keys, the state can't tell a parked key from a new one ([state.View.MayBeParked]). The runs of such a key
// are deferred, and the key is awaited. The leader reads its disk, and proposes the head, or the key's absence. Then the runs become
// ready in their order, behind the timers that were due before them. From level 10 on, the trigger itself can contain such a read,
// from the disk of the node that has received the call.
//
// # Invariants
//
//   - A key is resident or parked, never both. Only parked keys have rows besides their values, so a commit writes no more than before.
//   - A key with a binding or with a ready run isn't parked. So the rules for commits, events and timers needn't know about parking.
//   - A read of the disk counts only if none of its keys was parked or loaded since. Only these two steps change a head's row, and
//     [state.RowChange] records the latest ones. Other keys can be parked all the time without starving a read.

// parkKeys parks the keys of the command that are resident and unused.
func (m *Machine) parkKeys(c *limpetv1.ParkKeys) (Result, *Refusal) {
	return Result{Ignored: m.parkUnusedKeys(distinctKeyIDs(c.GetIds())) == 0}, nil
}

// distinctKeyIDs keeps the order of the IDs.
func distinctKeyIDs[T ~string](all []T) (ids []state.KeyID) {
	seen := make(map[T]bool, len(all)) // never iterated, because the order of a map is random
	for _, id := range all {
		if !seen[id] {
			seen[id], ids = true, append(ids, state.KeyID(id))
		}
	}
	return ids
}

// parkUnusedKeys returns the number of keys that it has parked. It overwrites ids.
func (m *Machine) parkUnusedKeys(ids []state.KeyID) int {
	ids = slices.DeleteFunc(ids, func(id state.KeyID) bool {
		_, isResident := m.st.StoredKey(id)
		return !isResident || !CanPark(m.st.View, id)
	})
	m.st.ParkKeys(ids)
	return len(ids)
}

// maxParkedBytes limits the memory of a key that is parked, so that its head fits into a command and a transfer. Only the steps of
// failed timers can exceed it. It is part of the log's meaning.
const maxParkedBytes = 2 << 20

// CanPark reports whether a resident key may leave the memory.
func CanPark(v state.View, id state.KeyID) bool {
	if k, _ := v.StoredKey(id); v.HasStickyKey(id) || k.Memory() > maxParkedBytes || keepsUnfinishedCall(k) {
		return false
	}
	_, isLive := v.LiveTenant(id.Tenant())
	return isLive
}

// KeysToRead returns the keys whose heads a command needs, because it imports or deletes them, or forgets their folder or a
// step of their timer.
func KeysToRead(c Command) []state.KeyID {
	return slices.Concat(keysOfImport(c.GetImportStoredKeys()), keysOfDeletion(c.GetDeleteStoredKeys()), keysOfForgottenStep(c.GetForgetStep()),
		keysOfForgottenFolder(c.GetForgetDisk()))
}

func keysOfImport(c *limpetv1.ImportStoredKeys) (ids []state.KeyID) {
	for _, x := range c.GetKeys() {
		ids = append(ids, state.NewKeyID(state.TenantID(c.GetTenantId()), x.GetSpace(), x.GetKey()))
	}
	return ids
}

func keysOfDeletion(c *limpetv1.DeleteStoredKeys) (ids []state.KeyID) {
	for _, key := range c.GetKeys() {
		ids = append(ids, state.NewKeyID(state.TenantID(c.GetTenantId()), c.GetSpace(), key))
	}
	return ids
}

// verifiedRead is a read of the disk that is true for the present state.
type verifiedRead struct {
	ids    []state.KeyID // the keys that only the disk knows about
	heads  []state.Head
	parked map[state.KeyID]*state.StoredKey // the keys in heads; never iterated, because the order of a map is random
}

// verifyRead checks a read of the keys ids. It ignores the keys that the state knows by itself, so read may be nil if it knows all.
func verifyRead(v state.View, ids []state.KeyID, read *limpetv1.HeadsRead) (verifiedRead, *Refusal) {
	out := verifiedRead{ids: slices.DeleteFunc(distinctKeyIDs(ids), func(id state.KeyID) bool { return !v.MayBeParked(id) })}
	if len(out.ids) == 0 {
		return out, nil
	}
	if !v.AreRowsUnchanged(out.ids, read.GetEra(), state.Seq(read.GetSeq())) {
		return out, refuse(CodeBusy, "key", out.ids[0].Name(), cause.HeadsOld)
	}
	encoded := make(map[state.KeyID][]byte, len(read.GetHeads())) // never iterated, because the order of a map is random
	for _, h := range read.GetHeads() {
		encoded[state.KeyID(h.GetId())] = h.GetHead()
	}
	out.parked = make(map[state.KeyID]*state.StoredKey, len(encoded))
	for _, id := range out.ids {
		if row, isParked := encoded[id]; isParked {
			h, err := v.DecodeHead(id, row)
			if err != nil { // a later read may be right, for example at another node
				return out, refuse(CodeBusy, "key", id.Name(), cause.HeadsOld)
			}
			out.heads, out.parked[id] = append(out.heads, h), h.Key
		}
	}
	return out, nil
}

// storedKey returns the data of a key that was passed to verifyRead, or nil.
func (r verifiedRead) storedKey(v state.View, id state.KeyID) *state.StoredKey {
	if k, isResident := v.StoredKey(id); isResident {
		return k
	}
	return r.parked[id]
}

// applyRead makes the parked keys of a read resident, and admits the runs that have waited for any of its keys.
func (m *Machine) applyRead(read verifiedRead) {
	m.st.UnparkKeys(read.heads)
	m.admitRunsOfRead(read)
}

func (m *Machine) admitRunsOfRead(read verifiedRead) {
	s := m.st
	var emptied []state.KeyID // the classes whose last parked key is among the heads
	for _, id := range read.ids {
		if _, hasMore := s.ParkedClass(id); !hasMore && !slices.Contains(emptied, id.Class()) {
			emptied = append(emptied, id.Class())
		}
		if s.KeyHasRuns(id) {
			m.admitDeferredRuns(id, nil)
			m.noteKey(id)
		}
	}
	for _, class := range emptied {
		for id := range s.AwaitedKeys(class, "") {
			m.noteKey(id)
		}
	}
}

// loadKeys applies a read of the leader's disk. Timers and expiries that are due take effect at once, also for keys in a backlog.
func (m *Machine) loadKeys(c *limpetv1.LoadKeys) (Result, *Refusal) {
	s := m.st
	read, refusal := verifyRead(s.View, distinctKeyIDs(c.GetIds()), c.GetRead())
	if refusal != nil {
		return Result{}, refusal
	}
	s.UnparkKeys(read.heads)
	var postponed []state.KeyID // the leader loads expired keys even if the memory is full, so they must not stay
	for _, h := range read.heads {
		k, id := h.Key, h.Key.ID
		switch _, isLive := s.LiveTenant(id.Tenant()); {
		case s.KeyHasRuns(id):
			m.catchUpBeforeRuns(k)
		case !isLive:
			s.DeleteStoredKey(id)
		case !k.IsDueAt(s.Stamp()):
		case len(k.Timers) == 0 && m.postponeExpiry(k):
			postponed = append(postponed, id)
		default:
			m.wakeStoredKey(k)
		}
	}
	m.admitRunsOfRead(read)
	m.parkUnusedKeys(postponed)
	for _, h := range read.heads {
		if slices.Contains(c.GetCrowdedClasses(), string(h.Key.ID.Class())) {
			m.releaseAfterRuns(h.Key.ID)
		}
	}
	hasEffect := len(read.ids) > 0
	for _, id := range c.GetIds() {
		hasEffect = m.leaveBacklog(state.KeyID(id)) || hasEffect
	}
	return Result{Ignored: !hasEffect}, nil
}

// loadKeysOfTrigger applies the read in a trigger whose runs have started, like a separate command that follows it. c can be nil.
func (m *Machine) loadKeysOfTrigger(c *limpetv1.LoadKeys) {
	if c != nil && m.st.Has(feature.LoadsInTriggers) {
		m.finishCommand()
		_, _ = m.loadKeys(c) // after a refusal, the key stays awaited, and the leader loads it
	}
}

// LoadOf returns the keys that a command loads by itself or for its calls, or nil.
func LoadOf(c Command) *limpetv1.LoadKeys {
	return cmp.Or(c.GetLoadKeys(), c.GetTriggerRuns().GetLoad())
}

// positionOfRun returns the Seq of a new run, which orders all queues. If its key may have parked timers, it leaves a free position
// before the run for each of them.
func positionOfRun(v state.View, p *runPlan) state.Seq {
	if p.position != 0 {
		return p.position
	}
	if p.stickyKey != nil && v.MayBeParked(p.stickyKey.ID) {
		if class, _ := v.ParkedClass(p.stickyKey.ID); class.Timers > 0 {
			return v.NextRunSeq() + limpetv1.MaxKeyTimers
		}
	}
	return v.NextRunSeq()
}

// catchUpBeforeRuns does what would have happened to the key k before its waiting runs arrived, if k had been resident: it expires,
// or its timers start in their places among these runs.
func (m *Machine) catchUpBeforeRuns(k *state.StoredKey) {
	s := m.st
	waiting := slices.Collect(s.KeyRuns(k.ID, state.KeyDeferred))
	expiry := s.ExpiryOf(k)
	hasArrivedInTime := func(r *state.Run) bool {
		if r.ReplayedWall != 0 {
			return s.MustTaskRun(r.Tasks[0]).QueuedAt < expiry
		}
		return r.CreatedAt < expiry
	}
	if len(k.Timers) == 0 && expiry != 0 && !slices.ContainsFunc(waiting, hasArrivedInTime) {
		m.replaceStoredKey(k.ID, nil)
	}
	for i, t := range k.Timers {
		isLater := func(r *state.Run) bool { // a replayed run has no free positions
			return r.ReplayedWall == 0 && t.IsDueAt(state.Stamp{Instant: r.CreatedAt, Wall: r.CreatedWall})
		}
		if later := slices.IndexFunc(waiting, isLater); later >= 0 {
			m.startTimer(k.ID, i, t, waiting[later].Seq-limpetv1.MaxKeyTimers+state.Seq(i))
		} else if t.IsDueAt(s.Stamp()) {
			m.startTimer(k.ID, i, t, 0)
		}
	}
	m.queueNewRunsNow()
}

// releaseAfterRuns makes a key leave its worker after the last of its ready runs.
func (m *Machine) releaseAfterRuns(id state.KeyID) {
	if ready := slices.Collect(m.st.KeyRuns(id, state.KeyReady)); len(ready) > 0 {
		last := *ready[len(ready)-1]
		last.Sticky = new(*last.Sticky)
		last.Sticky.Release = true
		m.st.SetRun(&last)
	}
}
