package check

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// Commits checks invariant I35: the state of a stored key contains each completed call once, in the order of their completion,
// and no other call. A method that completes has begun with the state after all earlier commits. Any other method has begun
// with a state that the key has had since its assignment, and a read returns a state from the time of the read. A shared call
// commits nothing, so it is like any other method even if it completes.
func Commits(h history.History) []Violation {
	f := violationList{invariant: "I35"}
	assigned, isStored, hasCommitted := map[attempt]time.Duration{}, map[string]bool{}, map[string]bool{}
	checkList := func(e history.Event, reader string, possible []keyVersion) {
		if !slices.ContainsFunc(possible, func(v keyVersion) bool { return slices.Equal(v.list, e.Data.List) }) {
			f.add(e, "%s has seen %v in key %s, but the completed calls give %v", reader, e.Data.List, e.Key, possible[len(possible)-1].list)
		}
	}
	followStoredKeys(h, func(k *storedKeys, e history.Event) {
		switch e.Kind {
		case history.Assigned:
			assigned[attemptOf(e)] = e.At
		case history.MethodBegan:
			isStored[e.Run] = true
			checkList(e, "the method of run "+e.Run, k.between(e.Key, assigned[attemptOf(e)], e.At))
		case history.SharedMethodBegan:
			checkList(e, "the shared method of run "+e.Run, k.between(e.Key, assigned[attemptOf(e)], e.At))
		case history.StateRead:
			checkList(e, "a read", k.between(e.Key, e.Since, e.Due))
		case history.CallCompleted:
			switch began, want := k.began[attemptOf(e)], k.current(e.Key).list; {
			case k.changes[attemptOf(e)] == nil:
				f.add(e, "run %s has completed, although the method of attempt %d has not returned", e.Run, e.Attempt)
			case began.Kind == history.SharedMethodBegan:
			case hasCommitted[e.Run]:
				f.add(e, "run %s has changed key %s twice", e.Run, e.Key)
			case !slices.Equal(began.Data.List, want):
				f.add(e, "run %s has completed, but it began with %v in key %s, and the earlier commits give %v", e.Run, began.Data.List, e.Key, want)
			}
			hasCommitted[e.Run] = true
		case history.RunFinal:
			if isStored[e.Run] && hasCommitted[e.Run] != (e.Status == history.Completed) {
				f.add(e, "run %s is %s, which contradicts its commits", e.Run, e.Status)
			}
		}
	})
	return f.list
}
