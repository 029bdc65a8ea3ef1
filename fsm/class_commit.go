package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A stored class keeps the state and the timers of each key in the cluster ([state.StoredKey]). A worker sends the changes of a
// call in its report of completion. So the changes take effect once if the run completes, and otherwise never.
//
// This file applies these commits. class_timer.go starts the calls of timers, class_event.go stores the events for watchers,
// class_stored_key.go imports, deletes and expires keys, and class_options.go decides which calls must commit.
// class_expiry.go decides when a key has expired, and class_deletion.go what else ends with a deleted key.
// class_room.go has the limits for all keys together, and state/class_values.go the way of the values to the disk.
// class_parking.go lets unused keys leave the memory, class_list.go has the stored lists, and class_folder.go the folders.
//
// # A commit
//
//  1. findReportedTaskRun ignores the report unless it is about the current attempt.
//  2. If the key has another fence or another version than the method has seen, the call starts again, without using a
//     retry. An import or a deletion can cause this.
//  3. planCommit builds the next data of the key, and checks the limits. If that fails, so does the call. A refusal would
//     block the key until the timeout, because workers don't act on the answer to a report.
//  4. The events are stored, the data is replaced, the run completes, and the runs of removed timers are cancelled.
//
// A worker never learns from its report whether a commit has counted. Instead, each assignment names the stored version.
// Versions are random: with a counter, the commit of a late attempt would have the same number as the one that has counted.
//
// # Invariants
//
//   - No rule reads a stored value.
//   - A stored key and its slices are never changed, and nothing is appended into their spare capacity, because views and the
//     leader's draft share them.
//   - A commit without events that doesn't grow its key passes every quota. Only old events are deleted to make room.

// maxPartBytes limits how much of a list an append copies while the list is in memory. It is part of the log's meaning.
const maxPartBytes = 4 << 10

// commitCall ends the current attempt of t, whose worker has reported its completion.
func (m *Machine) commitCall(t *state.TaskRun, report *limpetv1.ReportCompleted) {
	s, r, c := m.st, m.st.MustRun(t.Run), report.GetCommit()
	fail := func(why endReason) { m.failAttempt(t, why, true, nil) }
	switch {
	case !t.Commits:
		fail(m.newStoredEndReason(cause.TaskFailed, cause.Because(cause.CommitUnexpected)))
		return
	case c == nil:
		fail(m.newStoredEndReason(cause.TaskFailed, cause.Because(cause.CommitMissing)))
		return
	case c.GetIsShared():
		m.completeSharedCall(t, report.GetOutput())
		return
	}
	id := r.Sticky.ID
	b, isBound := s.Binding(id)
	old, _ := s.StoredKey(id)
	if !isBound || b.Fence != t.Fence || s.StoredVersion(id) != c.GetBaseVersion() || hasOutdatedCut(old, c) {
		m.requeue(t, m.newEndReason(cause.StateChanged))
		return
	}
	next, why := planCommit(s.View, id, old, c, r.ID)
	if why == nil {
		why = checkRoomForState(s.View, id, storedGrowth{}.add(s.View, old, next))
	}
	lastEvent := s.LastKeyEvent(id) // making room can end the key's own topic
	if why == nil {
		why = m.makeRoomForEvents(id, c.GetEvents())
	}
	switch {
	case why == nil:
		if old == nil && next != nil && !s.HasStoredKeys(t.Tenant, id.Space()) {
			m.makeClassStored(s.MustWorker(t.Worker), id.Space())
		}
		if c.GetDestroy() {
			m.recordDestruction(id, s.MustWorker(t.Worker))
			m.deleteFolder(id)
		}
		noteCodeOfCommit(s.View, next, s.MustWorker(t.Worker))
		m.commitEvents(id, lastEvent, next, c, r.ID)
		m.setStoredKey(id, next)
		if c.GetHasDroppedInstance() && IsLastCall(s.View, r, t) {
			m.keyWithoutInstance = id
		}
		m.completeTaskRun(t, bindFirstCursor(s.View, r, lastEvent, report.GetOutput()))
		m.cancelRunsOfRemovedTimers(old, next)
		if c.GetDestroy() {
			m.releaseIfBound(id)
		}
	case why.Code == cause.AppendWithoutList:
		fail(m.newStoredEndReason(cause.TaskFailed, *why))
	default:
		fail(m.newEndReasonWithDetail(cause.StateLimit, *why))
	}
}

// GrowsStoredState reports whether the commit in a report would make its key need more memory, or has events.
func GrowsStoredState(v state.View, report *limpetv1.ReportCompleted) bool {
	t, ok := v.TaskRun(state.TaskRunID(report.GetTaskRunId()))
	if !ok || !t.Commits {
		return false
	}
	id := v.MustRun(t.Run).Sticky.ID
	old, _ := v.StoredKey(id)
	next, _ := planCommit(v, id, old, report.GetCommit(), t.Run)
	return storedGrowth{}.add(v, old, next).memory > 0 || len(report.GetCommit().GetEvents()) > 0
}

// planCommit returns the data of a key after the commit of a run, or nil if nothing is left. old can be nil. It returns a
// reason if the commit doesn't fit old, or exceeds a limit for one key.
func planCommit(s state.View, id state.KeyID, old *state.StoredKey, c *limpetv1.Commit, run state.RunID) (*state.StoredKey, *cause.Reason) {
	next := &state.StoredKey{ID: id, UpdatedWall: s.Wall()}
	if old != nil && !c.GetDestroy() {
		next.ID, next.Version, next.Values, next.Lists, next.Timers = old.ID, old.Version, old.Values, old.Lists, old.Timers
		next.Folder, next.Note = s.FolderOf(old), noteAfterCommit(s, old, run)
	}
	if c.GetKeepMs() > 0 {
		setExpiry(s, next, s.Now().Add(time.Duration(c.GetKeepMs())*time.Millisecond))
	}
	if len(c.GetChanges()) > 0 {
		next.Version, next.Values = c.GetVersion(), slices.Clone(next.Values)
	}
	for _, change := range c.GetChanges() {
		if change.IsOfList() && s.Has(feature.StoredLists) {
			changeList(next, change, next.Version)
		} else if !changeField(next, change) {
			return nil, new(cause.Because(cause.AppendWithoutList, change.GetName()))
		}
	}
	next.Timers = changeTimers(s, next.Timers, c, run)
	tooMuch := func(code cause.Code, has, limit int) (*state.StoredKey, *cause.Reason) {
		return nil, new(cause.Because(code, id.Name(), itoa(has), itoa(limit)))
	}
	switch size := next.Size(); {
	case size > limpetv1.MaxStoredKeyBytes:
		return tooMuch(cause.StoredKeyTooLarge, size, limpetv1.MaxStoredKeyBytes)
	case len(next.Values) > limpetv1.MaxStoredFields:
		return tooMuch(cause.StoredFieldsTooMany, len(next.Values), limpetv1.MaxStoredFields)
	case len(next.Lists) > limpetv1.MaxKeyLists:
		return tooMuch(cause.KeyListsTooMany, len(next.Lists), limpetv1.MaxKeyLists)
	case len(next.Timers) > limpetv1.MaxKeyTimers:
		return tooMuch(cause.KeyTimersTooMany, len(next.Timers), limpetv1.MaxKeyTimers)
	case next.IsEmpty():
		return nil, nil
	}
	return next, nil
}

// changeField applies a change to k.Values, which the caller owns. It returns false for an append to anything but a list.
func changeField(k *state.StoredKey, c *limpetv1.FieldChange) bool {
	i, exists := k.FindField(c.GetName())
	field := newStoredField(c.GetName(), c.GetValue())
	switch operation := c.GetOperation(); {
	case operation == limpetv1.FieldChange_APPEND:
		if !exists || !k.Values[i].IsList || !field.IsList {
			return false
		}
		parts := k.Values[i].Parts
		if last := len(parts) - 1; last >= 0 && len(field.Parts) > 0 && len(parts[last])+len(field.Parts[0]) < maxPartBytes {
			parts, field.Parts[0] = parts[:last], parts[last]+","+field.Parts[0]
		}
		k.Values[i].Parts = slices.Concat(parts, field.Parts)
	case operation == limpetv1.FieldChange_REMOVE:
		if exists {
			k.Values = slices.Delete(k.Values, i, i+1)
		}
	case exists:
		k.Values[i] = field
	default:
		k.Values = slices.Insert(k.Values, i, field)
	}
	return true
}

// newStoredField returns a field whose value is JSON without white space.
func newStoredField(name, value string) state.StoredField {
	switch {
	case value == "[]":
		return state.StoredField{Name: name, IsList: true}
	case len(value) > len("[]") && value[0] == '[':
		return state.StoredField{Name: name, IsList: true, Parts: []string{value[1 : len(value)-1]}}
	}
	return state.StoredField{Name: name, Parts: []string{value}}
}
