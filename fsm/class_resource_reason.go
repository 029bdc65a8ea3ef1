package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file has the reasons why a key gets no room. class_resource.go has the rules.

// checkRoom returns an objection if a key without a binding can't be bound to a worker for lack of room.
func checkRoom(v state.View, w *state.Worker, id state.KeyID) objection {
	switch r := w.Resource(id.Space()); {
	case v.HasRoomFor(w, id):
		return objection{}
	case r == nil:
		return objection{cause.WorkerAtMax, id.Space()}
	case r.Total == 0:
		return objection{cause.WorkerLacksResource, r.Name}
	case !v.CouldHold(w, id):
		return objection{cause.WorkerTooSmallForKey, r.Name}
	case v.RoomFor(w, id).Now.Amount < v.RoomNeededOn(w, id).Amount:
		return objection{cause.WorkerLacksAmount, r.Name}
	}
	return objection{cause.WorkerAtMax, id.Space()}
}

// resourceCounts counts the workers that could run a waiting call, but lack the amount of its key.
type resourceCounts struct {
	name string
	// withoutResource, tooSmall and full count the workers whose total is 0, is less than the key's amount, or is enough.
	withoutResource, tooSmall, full int
	// heldByCallers counts the full workers on which the keys that wait for the call leave too little. caller is one of these keys.
	heldByCallers int
	caller        state.KeyID
	largestTotal  state.Amount
}

func (c *resourceCounts) add(v state.View, w *state.Worker, run *state.Run) {
	id, r := run.Sticky.ID, w.Resource(run.Sticky.ID.Space())
	c.name, c.largestTotal = r.Name, max(c.largestTotal, r.Total)
	switch needed := v.RoomNeededOn(w, id); {
	case r.Total == 0:
		c.withoutResource++
	case !v.CouldHold(w, id):
		c.tooSmall++
	case v.LargestRoom(w, id.Space()).Covers(needed) && !largestRoomFor(v, w, run).Covers(needed):
		c.full, c.heldByCallers, c.caller = c.full+1, c.heldByCallers+1, rivalAncestors(v, w, run)[0].ID
	default:
		c.full++
	}
}

// reason returns why a key waits if the other workers, of which there are atMax, have reached max_keys.
func (c *resourceCounts) reason(v state.View, id state.KeyID, atMax int) cause.Reason {
	if c.tooSmall+c.full+atMax == 0 {
		return cause.Because(cause.NoWorkerHasResource, id.Space(), c.name)
	}
	if c.full == 0 && atMax > 0 {
		return cause.Because(cause.WorkersAtMax, id.Space(), itoa(atMax))
	}
	need := v.KeyNeed(id)
	because := func(code cause.Code, name, detail string) cause.Reason {
		return cause.Because(code, id.Space(), name, need.Amount.String(), detail)
	}
	switch w, isReserved := v.Worker(need.Worker); {
	case c.full == 0:
		return because(cause.KeyTooLarge, c.name, c.largestTotal.String())
	case c.heldByCallers == c.full+atMax:
		return because(cause.RoomHeldByCaller, c.name, c.caller.Name())
	case isReserved && w.Resource(id.Space()) != nil:
		return because(cause.RoomReserved, w.Resource(id.Space()).Name, truncate(w.Name, maxQuotedValue))
	}
	return because(cause.ResourceFull, c.name, itoa(c.full+atMax))
}
