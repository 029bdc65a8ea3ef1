package check

import "github.com/limpet-dev/limpet/faults/history"

// KeyFences checks invariant I29: the fence of a sticky key never falls, each binding has higher fences than the bindings
// before it, and no two worker processes receive the same fence. A task that is away gets no fence. A worker that asks
// for a new fence receives a higher one, and later tasks get it too.
func KeyFences(h history.History) []Violation {
	f := violationList{invariant: "I29"}
	type fenceOfKey struct {
		key   string
		fence int64
	}
	// lowest is the lowest fence that later log entries may give out.
	highest, lowest, receivers := map[string]int64{}, map[string]int64{}, map[fenceOfKey]string{}
	followBindings(h, func(_ *bindingTracker, e history.Event) {
		switch {
		case e.Kind == history.KeyBound:
			lowest[e.Key] = highest[e.Key] + 1
		case e.Kind == history.Assigned && e.KeyState == history.Away && e.Fence != 0:
			f.add(e, "task run %s is away from key %s, and got the fence %d", e.TaskRun, e.Key, e.Fence)
		case e.Kind == history.FenceReceived && e.Fence <= e.Order:
			f.add(e, "task run %s has asked for a higher fence than %d for key %s, and has received %d", e.TaskRun, e.Order, e.Key, e.Fence)
		case e.Kind == history.FenceRenewed:
			highest[e.Key] = max(highest[e.Key], e.Fence)
		case e.KeyState != history.Cold && e.KeyState != history.Warm:
		case e.Kind == history.Assigned:
			if e.Fence < lowest[e.Key] {
				f.add(e, "task run %s got the fence %d for key %s, which needs at least %d", e.TaskRun, e.Fence, e.Key, lowest[e.Key])
			}
			highest[e.Key] = max(highest[e.Key], e.Fence)
		case e.Kind == history.TaskBegin, e.Kind == history.FenceReceived:
			id := fenceOfKey{e.Key, e.Fence}
			if other := receivers[id]; other != "" && other != e.Incarnation {
				f.add(e, "the processes %s and %s both received the fence %d for key %s", other, e.Incarnation, e.Fence, e.Key)
			}
			receivers[id] = e.Incarnation
		}
	}, func(*bindingTracker, history.Event) {
		for key, fence := range highest {
			lowest[key] = max(lowest[key], fence)
		}
	})
	return f.list
}
