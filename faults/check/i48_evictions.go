package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// Evictions checks invariant I48: no key is evicted in vain. The waiting key fits once the evicted keys have left, it wouldn't fit
// if one of them stayed, and no other worker could have taken it at once. No later key gets the room that it has reserved. A key
// needn't wait for the call of a key that is closing already.
func Evictions(h history.History) []Violation {
	f := violationList{invariant: "I48"}
	for _, e := range h {
		switch e.Kind {
		case history.RoomReserved:
			checkEvictedKeys(&f, e)
		case history.AmountGranted:
			i := slices.IndexFunc(e.Room.Holders, func(x history.Holder) bool { return x.IsReserved })
			if i >= 0 && !e.Room.Fits(e.Key, e.Amount, func(x history.Holder) bool { return !x.IsLeaving }) {
				f.add(e, "key %s has taken the room that key %s has reserved on worker %s: %v", e.Key, e.Room.Holders[i].Key, e.Worker, *e.Room)
			}
		}
	}
	return f.list
}

func checkEvictedKeys(f *violationList, e history.Event) {
	for _, evicted := range e.Room.Holders {
		switch {
		case !evicted.IsEvicted:
		case evicted.NeverEvicts:
			f.add(e, "key %s was evicted from worker %s, although its class never evicts", evicted.Key, e.Worker)
		case !e.Room.Fits(e.Key, e.Amount, func(x history.Holder) bool { return !x.IsLeaving && !x.IsReserved }):
			f.add(e, "key %s was evicted for key %s, whose amount %d still doesn't fit on worker %s: %v", evicted.Key, e.Key, e.Amount, e.Worker, *e.Room)
		case e.Room.Fits(e.Key, e.Amount, func(x history.Holder) bool { return !x.IsLeaving || x == evicted || (x.IsFinishing && !x.IsEvicted) }):
			f.add(e, "key %s was evicted for key %s, whose amount %d fits beside it on worker %s: %v", evicted.Key, e.Key, e.Amount, e.Worker, *e.Room)
		case len(e.Candidates) > 0:
			f.add(e, "key %s was evicted for key %s, although the workers %v had room", evicted.Key, e.Key, e.Candidates)
		}
	}
}
