package check

import "github.com/limpet-dev/limpet/faults/history"

// KeyRoom checks invariant I31: a new binding never gives a worker more sticky keys than its label allows. All keys of a
// history must be in one space.
func KeyRoom(h history.History) []Violation {
	f := violationList{invariant: "I31"}
	followBindings(h, func(k *bindingTracker, e history.Event) {
		if e.Kind != history.KeyBound || e.Slots == 0 {
			return
		}
		keys := 1
		for _, b := range k.bound {
			if b.Worker == e.Worker {
				keys++
			}
		}
		if keys > e.Slots {
			f.add(e, "with key %s, worker %s has %d keys, and room for %d", e.Key, e.Worker, keys, e.Slots)
		}
	}, nil)
	return f.list
}
