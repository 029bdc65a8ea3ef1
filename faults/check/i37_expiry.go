package check

import (
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// Expiry checks invariant I37: a stored key expires only after the time that its latest commit or import has named, and
// only while it has no timers and no unfinished runs.
//
// A parked key expires only when it is loaded. So it can have runs that were created or replayed after its time, if no worker
// has got them. These runs would not have found a resident key either.
func Expiry(h history.History) []Violation {
	f := violationList{invariant: "I37"}
	keys, isOpen := map[string]string{}, map[string]bool{} // by run
	waitingSince := map[string]time.Duration{}             // the creation or replay of each run that wasn't assigned since
	// interrupted contains the runs that were unfinished before their key expired. They may have ended in the same log entry.
	interrupted := map[string]history.Event{}
	followStoredKeys(h, func(k *storedKeys, e history.Event) {
		switch e.Kind {
		case history.RunCreated:
			if e.KeyState != history.Freeing {
				keys[e.Run], isOpen[e.Run], waitingSince[e.Run] = e.Key, true, e.At
			}
		case history.Assigned:
			delete(waitingSince, e.Run)
		case history.Replayed:
			isOpen[e.Run], waitingSince[e.Run] = true, e.At
		case history.RunFinal, history.EndedAndReplayed:
			if isOpen[e.Run] = e.Kind != history.RunFinal; interrupted[e.Run].Index == e.Index {
				delete(interrupted, e.Run)
			}
		case history.KeyExpired:
			v := k.current(e.Key)
			switch {
			case v.keep == 0:
				f.add(e, "key %s has expired, but must be kept for ever", e.Key)
			case e.At-v.change.Since < v.keep:
				f.add(e, "key %s has expired after %v, and not after %v", e.Key, e.At-v.change.Since, v.keep)
			case len(v.timers) > 0:
				f.add(e, "key %s has expired with the timers %v", e.Key, v.timerIDs())
			}
			for run, key := range keys {
				cameTooLate := e.Cause == history.LoadedForExpiry && waitingSince[run] >= v.change.Since+v.keep
				if key == e.Key && isOpen[run] && !cameTooLate {
					interrupted[run] = e
				}
			}
		}
	})
	for _, run := range slices.Sorted(maps.Keys(interrupted)) {
		f.add(interrupted[run], "key %s has expired while its run %s was unfinished", keys[run], run)
	}
	return f.list
}
