package check

import "github.com/limpet-dev/limpet/faults/history"

// Bindings checks invariant I28: a sticky key is bound to one worker at a time, and only this worker holds its tasks. The
// exception is a task of a SOFT run that is told that it is away. Each task receives the key, the state and the fence of
// its assignment. A free run receives its key and the latest fence of this key. A deletion can raise the fence after the free
// run was created, but that counts only if a task gets the new fence.
func Bindings(h history.History) []Violation {
	f := violationList{invariant: "I28"}
	assigned, fences := map[attempt]history.Event{}, map[string]int64{}
	isRenewed := map[int64]bool{} // a task that is sent after a renewal can have the new fence
	isFreeing := map[string]bool{}
	followBindings(h, func(k *bindingTracker, e history.Event) {
		switch e.Kind {
		case history.KeyBound:
			if old, isBound := k.bound[e.Key]; isBound {
				f.add(e, "key %s is bound to the workers %s and %s", e.Key, old.Worker, e.Worker)
			}
		case history.Assigned:
			if e.KeyState == history.Away && e.Strategy == history.Hard {
				f.add(e, "task run %s of a HARD run was told that it is away from key %s", e.TaskRun, e.Key)
			}
			if fences[e.Key] = max(fences[e.Key], e.Fence); e.KeyState == history.Freeing {
				e.Fence = fences[e.Key]
			}
			assigned[attemptOf(e)] = e
		case history.FenceRenewed:
			if isRenewed[e.Fence] = true; !isFreeing[e.Key] {
				fences[e.Key] = max(fences[e.Key], e.Fence)
			}
		case history.FreeRunCreated, history.KeyOpened, history.KeyUnbound:
			isFreeing[e.Key] = e.Kind == history.FreeRunCreated
		case history.TaskBegin:
			a, ok := assigned[attemptOf(e)]
			hasWrongFence := a.Fence != e.Fence && !isRenewed[e.Fence]
			if ok && (a.Key != e.Key || a.KeyState != e.KeyState || hasWrongFence) {
				f.add(e, "task run %s was assigned with key %s, %s, fence %d, and received %s, %s, %d", e.TaskRun, a.Key, a.KeyState, a.Fence, e.Key, e.KeyState, e.Fence)
			}
		}
	}, func(k *bindingTracker, change history.Event) {
		for id, t := range k.held {
			if home := k.bound[t.Key].Worker; t.Worker != home && (t.Strategy == history.Hard || t.KeyState != history.Away) {
				f.add(change, "worker %s holds task run %s, but its key %s is bound to %q", t.Worker, id, t.Key, home)
				delete(k.held, id)
			}
		}
	})
	return f.list
}
