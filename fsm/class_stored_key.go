package fsm

import (
	"cmp"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file changes stored keys without a call: by an import, a deletion or their expiry. class_commit.go has the overview.

// setStoredKey replaces the data of a key with next, or deletes it if next is nil. It wakes the key's watchers if this begins
// or ends a stream.
func (m *Machine) setStoredKey(id state.KeyID, next *state.StoredKey) {
	before := m.st.LastKeyEvent(id)
	var after state.EventPosition
	m.countFolder(id, next)
	if next == nil {
		m.st.DeleteStoredKey(id)
		after = m.st.LastKeyEvent(id) // the key's topic can remain
	} else {
		m.st.SetStoredKey(next)
		after = next.LastEvent
	}
	if after.Stream != before.Stream {
		m.addEffect(TopicChanged, string(state.KeyTopicID(id)))
	}
}

// replaceStoredKey is like setStoredKey for a change that no instance has made. The key leaves its worker, so that the
// instance doesn't keep the old data in memory. Its events are removed, because they no longer lead to its state.
func (m *Machine) replaceStoredKey(id state.KeyID, next *state.StoredKey) {
	old, _ := m.st.StoredKey(id)
	if next == nil {
		m.deleteFolder(id)
	}
	m.removeKeyEvents(id, maxEventsRemovedWithKey)
	m.setStoredKey(id, next)
	m.cancelRunsOfRemovedTimers(old, next)
	m.releaseIfBound(id)
}

// releaseIfBound closes the binding of a key whose next call needs a new instance, even if the key is already closing.
func (m *Machine) releaseIfBound(id state.KeyID) {
	s := m.st
	b, isBound := s.Binding(id)
	if !isBound {
		return
	}
	if w, isKnown := s.Worker(b.Worker); isKnown && w.Class(id.Space()).Ports != nil && s.Has(feature.CallsInGrace) {
		b = new(*b)
		b.IsRetired = true
		s.SetBinding(b)
		m.noteKey(id)
	}
	m.closeBinding(b, state.KeyReleased)
}

// wakeStoredKey is called when a timer of a key is due, or when a key without timers has expired.
func (m *Machine) wakeStoredKey(k *state.StoredKey) {
	switch {
	case len(k.Timers) > 0:
		m.startDueTimers(k)
	case m.renewKeepForTraffic(k.ID), m.postponeExpiry(k):
	case m.st.KeyHasRuns(k.ID):
		overdue := *k
		overdue.IsOverdue = true
		m.st.SetStoredKey(&overdue)
	default:
		m.replaceStoredKey(k.ID, nil)
	}
}

// leaveStoredKey is called when a run with a sticky key has ended. A commit has removed the run's timer and renewed the key
// by then, so only a run without a commit has anything left to do.
func (m *Machine) leaveStoredKey(r *state.Run) {
	s := m.st
	k, ok := s.StoredKey(r.Sticky.ID)
	if !ok {
		return
	}
	if i := findTimerOfRun(k, r.ID); i >= 0 {
		t := k.Timers[i]
		// A run that ends at once hasn't received the timer's steps.
		if s.CountMethodSteps(r.Tasks[0]) > 0 {
			t.Steps = stepsForNextTry(s.MethodSteps(r.Tasks[0], 0))
		}
		t.Calls = slices.Concat(t.Calls, m.keepCallsOfTry(r, t.CallID))
		if s.Has(feature.CallsInDoubt) {
			t.Doubt, t.Era = r.Doubt, s.Era()
		}
		switch {
		case m.runsAtMostOnce(s.MustTaskRun(r.Tasks[0])):
			haltTimer(&t, cause.Because(cause.TimerHalted))
		case len(t.Calls) > maxTimerCalls && s.Has(feature.ContinuedCalls):
			t.Calls = nil
			haltTimer(&t, cause.Because(cause.TimerCallsTooMany, itoa(maxTimerCalls)))
		default:
			pauseTimer(s.View, &t)
		}
		m.setKeyTimer(k.ID, i, t)
	} else if k.IsOverdue && !s.KeyHasRuns(k.ID) {
		expired := *k
		expired.IsOverdue = false // the next entry deletes it
		s.SetStoredKey(&expired)
	}
}

// importStoredKeys stores the data of several keys. The result has no IDs, because it is remembered.
func (m *Machine) importStoredKeys(c *limpetv1.ImportStoredKeys) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil || len(c.GetKeys()) == 0 {
		return Result{Ignored: refusal == nil}, refusal
	}
	keys, parks := keysOfImport(c), c.GetRead() != nil && s.Has(feature.ParkedKeys)
	read, refusal := verifyRead(s.View, keys, c.GetRead())
	if refusal != nil {
		return Result{}, refusal
	}
	checksRevisions := c.GetReplaceUnchanged() && s.Has(feature.UnchangedImports)
	var planned []*state.StoredKey
	more, seen := storedGrowth{}, map[state.KeyID]bool{} // never iterated, because the order of a map is random
	for i, x := range c.GetKeys() {
		id := keys[i]
		if why := cmp.Or(definition.CheckKeySpace(x.GetSpace()), definition.CheckStickyKey(x.GetKey())); why != nil {
			return Result{}, refuseWithReason(CodeInvalid, "key", id.Name(), *why)
		}
		old := read.storedKey(s.View, id)
		uploaded, refusal := findUploadedLists(s.View, id, x.GetUpload())
		next, why := planCommit(s.View, id, withFolderOf(s.View, uploaded, old), x.GetCommit(), "")
		var conflict cause.Code
		if checksRevisions {
			conflict = ImportConflict(s.View, id, old, x.GetRevision())
		} else if old != nil && !c.GetReplace() {
			conflict = cause.StoredKeyExists
		}
		switch {
		case seen[id]:
			return Result{}, refuse(CodeInvalid, "key", id.Name(), cause.StoredKeyTwice)
		case conflict != "":
			return Result{}, refuse(CodeConflict, "key", id.Name(), conflict)
		case refusal != nil:
			return Result{}, refusal
		case why != nil:
			return Result{}, refuseWithReason(CodeInvalid, "key", id.Name(), *why)
		}
		if at := x.GetExpiresUnixMs(); at != 0 && next != nil {
			setImportedExpiry(s.View, next, at)
			if checksRevisions && old != nil {
				keepLaterExpiry(s.View, next, old)
			}
		}
		if next != nil {
			next.LastEvent = state.PositionAfterImport(s.Seq(), i)
		}
		grown := more.add(s.View, old, next).add(s.View, uploaded, nil)
		if parks && CanPark(s.View, id) {
			grown.memory = more.memory
		}
		seen[id], planned, more = true, append(planned, next), grown
	}
	switch why := checkRoomForState(s.View, keys[0], more); {
	case why == nil:
	case why.Code == cause.NoDiskForState, why.Code == cause.NoMemoryForState:
		return Result{}, refuseWithReason(CodeExhausted, "key", keys[0].Name(), *why)
	default:
		return Result{}, refuse(CodeExhausted, "keys", itoa(len(keys)), cause.NoRoomForImport, itoa(more.bytes))
	}
	m.applyRead(read)
	for i, id := range keys {
		s.EndListUpload(id, planned[i])
		m.replaceStoredKey(id, planned[i])
	}
	m.addToOperation(&state.Audit{Tenant: tenant, Actor: c.GetActor(), Action: "key import", Operation: c.GetOperation()}, keys[0].Name(), len(keys))
	if parks {
		m.parkUnusedKeys(keys)
	}
	return Result{}, nil
}

// withFolderOf returns the data on which an import builds: the uploaded lists, and the folder of the replaced key. Each can be nil.
func withFolderOf(s state.View, uploaded, replaced *state.StoredKey) *state.StoredKey {
	if s.FolderOf(replaced) == nil {
		return uploaded
	}
	base := &state.StoredKey{ID: replaced.ID}
	if uploaded != nil {
		*base = *uploaded
	}
	base.Folder = replaced.Folder
	return base
}

// deleteStoredKeys deletes the data of several keys. The result lists the keys that had data.
func (m *Machine) deleteStoredKeys(c *limpetv1.DeleteStoredKeys) (res Result, _ *Refusal) {
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	if why := definition.CheckKeySpace(c.GetSpace()); why != nil {
		return Result{}, refuseWithReason(CodeInvalid, "space", c.GetSpace(), *why)
	}
	tenant, keys := state.TenantID(c.GetTenantId()), keysOfDeletion(c)
	read, refusal := verifyRead(m.st.View, keys, c.GetRead())
	if refusal != nil {
		return Result{}, refusal
	}
	m.applyRead(read)
	isRecorded := m.st.Has(feature.KeyDeletions)
	for i, key := range c.GetKeys() {
		id := keys[i]
		if isRecorded {
			m.recordDeletion(id, true)
			m.endTicketCalls(id)
		}
		if b, isBound := m.st.Binding(id); isBound && b.Phase == state.BindingStuck && m.st.IsStoredClass(tenant, c.GetSpace()) {
			m.cancelFreeRun(b, cause.Because(cause.KeyWasDeleted)) // otherwise, its worker would save the deleted data later
		}
		if _, exists := m.st.StoredKey(id); exists || m.st.LastKeyEvent(id).Index > 0 {
			m.replaceStoredKey(id, nil)
			res.IDs = append(res.IDs, key)
		} else if isRecorded && m.st.IsStoredClass(tenant, c.GetSpace()) { // its instance can have data in memory, or be in its first load
			m.fenceOffFolder(id)
			m.releaseIfBound(id)
		}
	}
	affected := res.IDs
	if isRecorded {
		affected = c.GetKeys()
	}
	if res.Ignored = len(affected) == 0; !res.Ignored {
		a := &state.Audit{Tenant: tenant, Actor: c.GetActor(), Action: "key delete", Operation: c.GetOperation()}
		m.addToOperation(a, c.GetSpace()+"/"+affected[0], len(affected))
	}
	return res, nil
}
