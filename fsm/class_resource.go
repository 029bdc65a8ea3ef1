package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A class can declare a resource, of which each key needs an amount. The amount is a second measure of room, beside the places of
// max_keys ([state.Room]). This file gives amounts to keys and makes room for them. class_need.go keeps the record of a waiting key,
// class_resource_reason.go says why it waits, and scheduler/make_room.go chooses the worker and the keys that leave it.
//
// Only the worker's code knows a key's amount. So a new key is bound to any worker with the resource, and takes no room yet. The worker
// claims the amount before it loads the key:
//
//	first assignment --> claim --> there is room: the binding holds the amount, until it is deleted
//	                       |
//	                       +-----> there is none: the binding is deleted, its calls wait again, and a KeyNeed keeps the amount
//
// A key with a KeyNeed is bound only to a worker with room, and holds its amount at once. If no worker has room, the key reserves its
// amount on one of them, and evicts keys there. They close as displaced keys, even if they are idle. If a call could open one of
// them again, the eviction of the others would be useless.
//
// # Invariants
//
//   - A claim is granted only if the amounts of the worker's bindings fit into its total. A closing key counts until its free run has ended.
//   - A key never gets room that an earlier reservation needs, unless that reservation may be waiting for it; see awaitingWorkers.
//   - A key that waits for its amount has no binding, and so holds no slot.

// MaxEvictions limits the keys that one command closes. It is part of the log's meaning.
const MaxEvictions = 256

// claimResource gives a key its amount, or takes the key from the worker. Result.Ignored is true if the worker doesn't hold the key afterwards.
func (m *Machine) claimResource(c *limpetv1.ClaimResource) (Result, *Refusal) {
	s, amount := m.st, state.Amount(c.GetAmount())
	w, refusal := m.findCallingWorker(c.GetTenantId(), c.GetWorkerId(), newCaller(c))
	switch {
	case refusal != nil:
		return Result{}, refusal
	case w.Resource(c.GetSpace()) == nil:
		return Result{}, refuse(CodeInvalid, "space", c.GetSpace(), cause.ClassWithoutResource)
	case amount < 1 || amount > limpetv1.MaxAmount:
		return Result{}, refuse(CodeInvalid, "amount", itoa(c.GetAmount()), cause.AmountOutOfRange, itoa(int64(limpetv1.MaxAmount)))
	}
	id := state.NewKeyID(w.Tenant, c.GetSpace(), c.GetKey())
	b, _ := s.Binding(id)
	if !HoldsKey(s.View, w, id, c.GetFence()) || b.FreeRun != "" {
		m.restartCallsWithFence(id, w.ID, c.GetFence())
		return Result{Ignored: true}, nil
	}
	next := *b
	next.Amount = amount
	switch {
	case fitsClaim(s.View, w, b, amount):
		next.IsClaimed = true
		s.SetBinding(&next)
		return Result{}, nil
	case b.IsClaimed || hasStartedWorkflow(s.View, id):
		return Result{}, refuse(CodeConflict, "amount", amount.String(), cause.AmountNotFree, w.Resource(id.Space()).Name, b.Amount.String())
	}
	m.turnKeyAway(&next)
	return Result{Ignored: true}, nil
}

// fitsClaim reports whether the binding b on the worker w can hold an amount in place of its present one.
func fitsClaim(s state.View, w *state.Worker, b *state.Binding, amount state.Amount) bool {
	space := b.ID.Space()
	if r := w.Resource(space); amount <= b.Amount && s.HeldAmount(w, r.Name) <= r.Total { // a restart can lower the total
		return true
	}
	room := s.RoomFor(w, b.ID).Now.Plus(state.RoomOfKey(b.ID, b.Amount, space))
	return room.Covers(state.RoomOfKey(b.ID, amount, space))
}

// hasStartedWorkflow reports whether a run that isn't a call stays with a key. Its tasks don't wait for the load.
func hasStartedWorkflow(s state.View, id state.KeyID) bool {
	for r := range s.KeyRuns(id, state.KeyStaying) {
		if !s.MustVersion(r.Version).IsMethod() {
			return true
		}
	}
	return false
}

// turnKeyAway deletes a binding whose worker lacks b.Amount. The key has no instance, so it needs no free run, and none of its calls
// has begun. They keep their order and their timeouts, and the attempts count towards no limit.
func (m *Machine) turnKeyAway(b *state.Binding) {
	s := m.st
	for _, r := range slices.Collect(s.KeyRuns(b.ID, state.KeyStaying)) {
		held := s.MustTaskRun(r.Tasks[0])
		if !held.Status.Held() {
			continue
		}
		m.returnToQueue(held, m.newEndReason(cause.NoRoom))
		if queued := *s.MustTaskRun(held.ID); queued.WantsWorker() {
			queued.QueuedAt, queued.QueuedWall, queued.ScheduleBy = held.QueuedAt, held.QueuedWall, held.ScheduleBy
			queued.Deadline = m.nextDeadline(&queued)
			s.SetTaskRun(&queued)
		}
	}
	m.removeBinding(b)
	m.endAvoidance(s.MustWorker(b.Worker), b.ID.Space()) // the worker had no chance to load this key
	m.noteWorkerOfKeys(b.Worker)                         // its drain may have waited for this key
	m.unpinRunsOfKey(b.ID, func(r *state.Run) { m.clearPin(r, s.MustPin(r.ID)) })
}

// NewReservation returns the command that reserves the amount of the queued task run's key on a worker, and evicts keys there.
func NewReservation(t *state.TaskRun, w state.WorkerID, evictions []*state.Binding) Command {
	c := &limpetv1.EvictStickyKey{TaskRunId: string(t.ID), WorkerId: string(w)}
	for _, b := range evictions {
		c.Victims = append(c.Victims, b.ID.Name())
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_EvictStickyKey{EvictStickyKey: c}}
}

// reserveRoom applies the command of [NewReservation]. A key that reserves the same worker again keeps its place there.
func (m *Machine) reserveRoom(t *state.TaskRun, c *limpetv1.EvictStickyKey) (Result, *Refusal) {
	s, id := m.st, m.st.MustRun(t.Run).Sticky.ID
	w, isKnown := s.Worker(state.WorkerID(c.GetWorkerId()))
	if !isKnown || w.Tenant != t.Tenant || !MayReserve(s.View, w, t) || len(c.GetVictims()) > MaxEvictions {
		return Result{}, refuse(CodeStale, "worker_id", c.GetWorkerId(), cause.ReservationUseless)
	}
	var evictions []*state.Binding
	for _, name := range c.GetVictims() {
		b, isBound := s.Binding(state.KeyID(string(t.Tenant) + "/" + name))
		if !isBound || b.Worker != w.ID || !mayEvictForAmount(s.View, t, b) {
			return Result{}, refuse(CodeStale, "victims", name, cause.StickyKeyInUse)
		}
		evictions = append(evictions, b)
	}
	need := *s.KeyNeed(id)
	if need.ReservedAt = s.Now(); need.Worker != w.ID {
		need.Worker, need.ReservedSeq = w.ID, s.Seq()
	}
	m.storeNeed(&need)
	for _, b := range evictions {
		evicted := *b
		evicted.MakesRoomFor = need.ReservedSeq
		m.displace(&evicted)
	}
	return Result{IDs: []string{string(w.ID)}}, nil
}

// mayEvictForAmount reports whether the key with the binding b may leave, so that the key of the queued task run t gets its amount.
func mayEvictForAmount(v state.View, t *state.TaskRun, b *state.Binding) bool {
	if b.Amount == 0 || !v.MustWorker(b.Worker).SharesResource(b.ID.Space(), v.MustRun(t.Run).Sticky.ID.Space()) {
		return false
	}
	return (b.Phase == state.BindingIdle && !neverEvicts(v, b)) || MayDisplace(v, t, b)
}

// MayReserve reports whether the key of the queued task run t waits for an amount, and evictions on a worker could supply it.
func MayReserve(v state.View, w *state.Worker, t *state.TaskRun) bool {
	r := v.MustRun(t.Run)
	needed := v.RoomNeededOn(w, r.Sticky.ID)
	takesKeys := !w.IsLostOrDraining() && w.Mode != state.ModePaused && !v.IsOutdatedFor(w, r.Sticky.ID)
	return needed.Amount > 0 && takesKeys && r.SuitsDisk(w) && CanRun(v, w, t) && largestRoomFor(v, w, r).Covers(needed)
}

// largestRoomFor is like [state.View.LargestRoom], but doesn't count on the keys that wait for the run r.
func largestRoomFor(v state.View, w *state.Worker, r *state.Run) state.Room {
	space := r.Sticky.ID.Space()
	room := v.LargestRoom(w, space)
	for _, b := range rivalAncestors(v, w, r) {
		if !neverEvicts(v, b) {
			room = room.Minus(state.RoomOfKey(b.ID, b.Amount, space))
		}
	}
	return room
}

// RoomForCall returns the room on a worker for the key of the queued task run t. It doesn't count on closing keys that wait for t.
func RoomForCall(v state.View, w *state.Worker, t *state.TaskRun) state.Outlook {
	r := v.MustRun(t.Run)
	room, space := v.RoomFor(w, r.Sticky.ID), r.Sticky.ID.Space()
	for _, b := range rivalAncestors(v, w, r) {
		if b.End == 0 {
			continue
		}
		held := state.RoomOfKey(b.ID, b.Amount, space)
		if room.Later = room.Later.Minus(held); v.LeavesSoon(b) {
			room.Soon = room.Soon.Minus(held)
		}
	}
	return room
}

// rivalAncestors returns the bindings on a worker that hold some of the resource of the run r, and can't leave before r has ended.
func rivalAncestors(v state.View, w *state.Worker, r *state.Run) []*state.Binding {
	return slices.DeleteFunc(bindingsOfAncestors(v, r), func(b *state.Binding) bool {
		return b.Worker != w.ID || !w.SharesResource(r.Sticky.ID.Space(), b.ID.Space())
	})
}

// bindingsOfAncestors returns the different bindings with an amount whose runs may wait for the run r.
func bindingsOfAncestors(v state.View, r *state.Run) (out []*state.Binding) {
	for _, above := range waitingAncestors(v, r) {
		if above.Sticky == nil {
			continue
		}
		if b, isBound := v.Binding(above.Sticky.ID); isBound && b.Amount > 0 && !slices.Contains(out, b) {
			out = append(out, b)
		}
	}
	return out
}
