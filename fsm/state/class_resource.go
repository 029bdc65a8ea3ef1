package state

import (
	"iter"
	"math"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// This file computes the room that a worker has for a key. fsm/class_resource.go explains the rules.

// Amount is an amount of a resource, in thousandths of the user's unit.
type Amount int64

// String returns the amount in the user's unit, such as "14" or "0.25".
func (a Amount) String() string {
	if a < 0 {
		return "-" + (-a).String()
	}
	whole := strconv.FormatInt(int64(a/limpetv1.AmountsPerUnit), 10)
	fraction := strconv.FormatInt(int64(limpetv1.AmountsPerUnit+a%limpetv1.AmountsPerUnit), 10)[1:]
	return strings.TrimSuffix(whole+"."+strings.TrimRight(fraction, "0"), ".")
}

// Units returns the amount in the user's unit.
func (a Amount) Units() float64 { //det:ok reported only, not replicated
	return float64(a) / limpetv1.AmountsPerUnit //det:ok reported only, not replicated
}

// ResourceOptions describes the resource of a class on one worker.
type ResourceOptions struct {
	Name string
	// Total is the worker's amount, which its classes with this Name share. It is 0 if the worker lacks the resource.
	Total Amount
}

// Fields implements codec.Object.
func (x *ResourceOptions) Fields(c *codec.Codec) {
	codec.Name(c, 1, &x.Name)
	codec.Num(c, 2, &x.Total)
}

// Resource returns the resource that the worker has declared for a class, or nil.
func (w *Worker) Resource(space string) *ResourceOptions {
	for i := range w.Classes {
		if c := &w.Classes[i]; c.Resource != nil && c.Space == space {
			return c.Resource
		}
	}
	return nil
}

// SharesResource reports whether two classes of the worker have the same resource.
func (w *Worker) SharesResource(space, other string) bool {
	a, b := w.Resource(space), w.Resource(other)
	return a != nil && b != nil && a.Name == b.Name
}

// RivalSpaces returns a space, and the other spaces whose keys compete with its keys for room on the worker.
func (w *Worker) RivalSpaces(space string) []string {
	spaces := []string{space}
	for i := range w.Classes {
		if other := w.Classes[i].Space; other != space && w.SharesResource(space, other) {
			spaces = append(spaces, other)
		}
	}
	return spaces
}

// Room is what the keys of a class with a resource compete for: an amount, and places of the class's max_keys. Both can be negative.
type Room struct {
	Amount Amount
	Keys   int
}

// Plus returns the sum of two rooms.
func (r Room) Plus(x Room) Room { return Room{r.Amount + x.Amount, r.Keys + x.Keys} }

// Minus returns the difference of two rooms.
func (r Room) Minus(x Room) Room { return Room{r.Amount - x.Amount, r.Keys - x.Keys} }

// Covers reports whether r is at least the needed room.
func (r Room) Covers(needed Room) bool { return r.Amount >= needed.Amount && r.Keys >= needed.Keys }

// Beyond returns the part of r that x doesn't cover.
func (r Room) Beyond(x Room) Room { return Room{max(0, r.Amount-x.Amount), max(0, r.Keys-x.Keys)} }

// RoomOfKey returns the room that the key id with an amount takes from the keys of a rival space. A key whose amount isn't known yet
// has no instance, and takes none.
func RoomOfKey(id KeyID, amount Amount, rival string) Room {
	if amount > 0 && id.Space() == rival {
		return Room{amount, 1}
	}
	return Room{Amount: amount}
}

func (s *State) countAmount(b *Binding, by int) {
	if b.Amount == 0 {
		return
	}
	held, key := &tablesOf(s.View).heldRooms, workerCountPrefix(b.Worker)+b.ID.Space()
	old, _ := held.Get(key)
	if sum := old.Plus(Room{b.Amount * Amount(by), by}); sum.Keys == 0 {
		held.Delete(key)
	} else {
		held.Set(key, sum)
	}
}

// HeldByClass returns the sum and the number of the amounts that the keys of a class hold on a worker. Closing keys count too.
//
//go:noinline
func (v View) HeldByClass(w WorkerID, space string) (_ Amount, keys int) {
	held, _ := tablesOf(v).heldRooms.Get(workerCountPrefix(w) + space)
	return held.Amount, held.Keys
}

// HeldAmount returns the amount of a resource that the keys of all classes hold on a worker.
func (v View) HeldAmount(w *Worker, name string) (sum Amount) {
	for i := range w.Classes {
		if c := &w.Classes[i]; c.Resource != nil && c.Resource.Name == name {
			held, _ := v.HeldByClass(w.ID, c.Space)
			sum += held
		}
	}
	return sum
}

// RoomNeededOn returns the room that a key without a binding needs on a worker. It is zero if the key's class has no resource there, or
// if the cluster doesn't know the key's amount. A deploy can rename the resource, so the name doesn't matter.
func (v View) RoomNeededOn(w *Worker, id KeyID) Room {
	if need := v.KeyNeed(id); need != nil && w.Resource(id.Space()) != nil {
		return RoomOfKey(id, need.Amount, id.Space())
	}
	return Room{}
}

// CouldHold reports whether a worker has enough of the resource of a key, if it holds no other key.
func (v View) CouldHold(w *Worker, id KeyID) bool {
	r := w.Resource(id.Space())
	if r == nil {
		return true
	}
	amount := v.RoomNeededOn(w, id).Amount
	if b, isBound := v.Binding(id); isBound {
		amount = b.Amount
	}
	return r.Total > 0 && r.Total >= amount
}

// HasRoomFor reports whether a key without a binding may be bound to a worker.
func (v View) HasRoomFor(w *Worker, id KeyID) bool {
	r := w.Resource(id.Space())
	if r == nil {
		return v.HasRoomForKey(w, id.Space())
	}
	needed := v.RoomNeededOn(w, id)
	return r.Total > 0 && (needed.Amount == 0 || v.RoomFor(w, id).Now.Covers(needed))
}

// Outlook is the room that a key has on a worker now, and will have when keys that are closing have left.
type Outlook struct {
	// Soon includes the closing keys for which [View.LeavesSoon] is true, and Later includes all of them. Neither includes stuck keys.
	Now, Soon, Later Room
}

// LeavesSoon reports whether a closing key waits for no call, and isn't slow to close. Shared calls and open requests get only a grace.
func (v View) LeavesSoon(b *Binding) bool {
	return v.OldestOrdinaryRun(b.ID, KeyStaying) == nil && !v.IsSlowToClose(b)
}

// freeRoom returns the room for the keys of a class with a resource that no binding holds.
func (v View) freeRoom(w *Worker, space string) Room {
	r := w.Resource(space)
	free := Room{r.Total - v.HeldAmount(w, r.Name), math.MaxInt32}
	if limit := w.KeyOptions(space).Max; limit > 0 {
		_, keys := v.HeldByClass(w.ID, space)
		free.Keys = limit - keys
	}
	return free
}

// LargestRoom returns the room that the keys of a class with a resource would have on a worker after all possible evictions.
func (v View) LargestRoom(w *Worker, space string) Room {
	room := v.freeRoom(w, space)
	for _, rival := range w.RivalSpaces(space) {
		if w.Class(rival).NeverEvicts {
			continue
		}
		amount, keys := v.HeldByClass(w.ID, rival)
		if room.Amount += amount; rival == space {
			room.Keys += keys
		}
	}
	return room
}

// RoomFor returns the room for a key on a worker where its class has a resource. The reservations that come before the key's own one
// reduce it, each by the part that its own evictions won't supply. So a key doesn't wait for the slow evictions of another one.
func (v View) RoomFor(w *Worker, id KeyID) Outlook {
	space := id.Space()
	free := v.freeRoom(w, space)
	out := Outlook{free, free, free}
	// These are the closing keys by the reservation for which they make room. The maps are never iterated.
	closing, slow := map[Seq]Room{}, map[Seq]Room{}
	for b := range v.BindingsOn(w.ID, BindingFinishing) {
		if b.Phase == BindingStuck || !w.SharesResource(space, b.ID.Space()) {
			continue
		}
		room := RoomOfKey(b.ID, b.Amount, space)
		out.Later, closing[b.MakesRoomFor] = out.Later.Plus(room), closing[b.MakesRoomFor].Plus(room)
		if v.LeavesSoon(b) {
			out.Soon = out.Soon.Plus(room)
		} else {
			slow[b.MakesRoomFor] = slow[b.MakesRoomFor].Plus(room)
		}
	}
	for other := range v.ReservationsBefore(w, id) {
		room := RoomOfKey(other.ID, other.Amount, space)
		out.Now = out.Now.Minus(room.Beyond(closing[other.ReservedSeq]))
		out.Soon = out.Soon.Minus(room.Beyond(slow[other.ReservedSeq]))
		out.Later = out.Later.Minus(room)
	}
	return out
}

// ReservationsBefore iterates over the reservations of a key's resource on a worker that the key must respect, the oldest first.
func (v View) ReservationsBefore(w *Worker, id KeyID) iter.Seq[*KeyNeed] {
	return func(yield func(*KeyNeed) bool) {
		if v.KeyNeed(id).IsAwaitedOn(w.ID) {
			return
		}
		for other := range v.Reservations(w.ID) {
			if other.ID == id || (w.SharesResource(id.Space(), other.ID.Space()) && !yield(other)) {
				return
			}
		}
	}
}

// checkHeldRooms checks the sums of the bindings' amounts.
func (c *checker) checkHeldRooms() {
	s, sums := tablesOf(c.v), map[string]Room{} // never iterated
	s.bindings.Scan(func(id KeyID, b *Binding) bool {
		if key := workerCountPrefix(b.Worker) + id.Space(); b.Amount != 0 {
			sums[key] = sums[key].Plus(Room{b.Amount, 1})
		}
		return true
	})
	s.heldRooms.Scan(func(key string, held Room) bool {
		if sums[key] != held {
			c.addProblem("indexes: amounts of %q %v/%v (true/indexed)", key, sums[key], held)
		}
		return true
	})
	if len(sums) != s.heldRooms.Len() {
		c.addProblem("indexes: sums of amounts %d/%d (true/indexed)", len(sums), s.heldRooms.Len())
	}
}
