package explain

import (
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file has the facts about the amounts of resources. fsm/class_resource.go explains the rules.

// amountOfKey returns the amount that a key holds or waits for, or 0 if it is unknown.
func amountOfKey(v state.View, id state.KeyID) state.Amount {
	if b, ok := v.Binding(id); ok {
		return b.Amount
	}
	if need := v.KeyNeed(id); need != nil {
		return need.Amount
	}
	return 0
}

// heldAmountFacts describes the amount that a key holds on its worker w.
func heldAmountFacts(w *state.Worker, b *state.Binding) []*limpetv1.ExplainedFact {
	r := w.Resource(b.ID.Space())
	if r == nil || b.Amount == 0 {
		return nil
	}
	return facts("holds", fmt.Sprintf("%s of the worker's %s %s", b.Amount, r.Total, r.Name))
}

// lackOfAmountText describes why a worker has no room for a key without a binding. The key's class must have a resource there.
func lackOfAmountText(v state.View, w *state.Worker, id state.KeyID) string {
	space := id.Space()
	r := w.Resource(space)
	if r.Total == 0 {
		return "has no " + r.Name
	}
	if !v.CouldHold(w, id) {
		return fmt.Sprintf("has only %s %s in total", r.Total, r.Name)
	}
	var closing, reserved state.Amount
	for b := range v.BindingsOn(w.ID, state.BindingFinishing) {
		if b.Phase != state.BindingStuck && w.SharesResource(space, b.ID.Space()) {
			closing += b.Amount
		}
	}
	for other := range v.ReservationsBefore(w, id) {
		reserved += other.Amount
	}
	text := fmt.Sprintf("has %s of %s %s free", r.Total-v.HeldAmount(w, r.Name), r.Total, r.Name)
	if closing > 0 {
		text += fmt.Sprintf("; closing keys hold %s", closing)
	}
	if kept := r.Total - v.LargestRoom(w, space).Amount; kept > 0 {
		text += fmt.Sprintf("; keys that are never evicted hold %s", kept)
	}
	if reserved > 0 {
		text += fmt.Sprintf("; earlier keys have reserved %s", reserved)
	}
	if _, keys := v.HeldByClass(w.ID, space); w.KeyOptions(space).Max > 0 && keys >= w.KeyOptions(space).Max {
		text += "; it has reached max_keys"
	}
	return text
}

// fitsAfterMove reports whether w has room for a key that may still be on another worker: if w were empty, and now.
func fitsAfterMove(v state.View, w *state.Worker, id state.KeyID) (inTotal, now bool) {
	r, amount := w.Resource(id.Space()), amountOfKey(v, id)
	if r == nil {
		return true, v.HasRoomForKey(w, id.Space())
	}
	return r.Total > 0 && r.Total >= amount, v.RoomFor(w, id).Now.Covers(state.Room{Amount: amount, Keys: 1})
}
