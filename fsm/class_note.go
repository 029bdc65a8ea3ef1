package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A call that is cancelled or fails commits nothing, so the key's next call can't know that it has paid. A note tells it: the call
// stores the note before the payment, and its own commit deletes it. A later call that finds a note takes it into the state, and stores
// it again, so that the note goes with that commit.

// putNote replaces the note of a call's key.
func (m *Machine) putNote(c *limpetv1.PutNote) (Result, *Refusal) {
	s := m.st
	t, refusal := m.findRunningCall(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if !t.Commits {
		return Result{}, refuse(CodeInvalid, "task_run_id", string(t.ID), cause.NoteWithoutState)
	}
	id := s.MustRun(t.Run).Sticky.ID
	old, _ := s.StoredKey(id)
	next := state.StoredKey{ID: id, UpdatedWall: s.Wall(), LastEvent: s.LastKeyEvent(id)}
	if old != nil {
		next = *old
	} else if keep := s.ClassKeep(t.Tenant, id.Space()); keep > 0 && keep != state.Forever {
		setExpiry(s.View, &next, s.Now().Add(keep))
	}
	next.Note = &state.KeyNote{CallID: CallID(s.View, s.MustRun(t.Run)), JSON: c.GetNote()}
	if why := checkRoomForState(s.View, id, storedGrowth{}.add(s.View, old, &next)); why != nil {
		return Result{}, refuseWithReason(CodeExhausted, "key", id.Name(), *why)
	}
	if !s.HasStoredKeys(t.Tenant, id.Space()) {
		m.makeClassStored(s.MustWorker(t.Worker), id.Space())
	}
	m.setStoredKey(id, &next)
	return Result{}, nil
}

// noteAfterCommit returns the note that the key k keeps after the commit of a run.
func noteAfterCommit(s state.View, k *state.StoredKey, run state.RunID) *state.KeyNote {
	if k.Note == nil {
		return nil
	}
	if r, ok := s.Run(run); ok && k.Note.CallID == CallID(s, r) {
		return nil
	}
	return k.Note
}
