package check

import (
	"maps"
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// Amounts checks invariant I46: the instances of a worker process never hold more of a resource than its total. An instance
// counts from the start of its load until its close has ended.
//
// Workers delay a load that doesn't fit, which would hide errors of the cluster. So each granted claim must also fit at once, and
// respect max_keys. That ignores the instances that the cluster had to give up, because their worker was lost, or their free
// run has not completed.
func Amounts(h history.History) []Violation {
	f := violationList{invariant: "I46"}
	declared, instances := map[string]history.Event{}, map[string]map[string]history.Event{} // by process, and then by key
	given := givenUpTracker{bindings: map[string][]*trackedBinding{}, losses: lossTracker{}}
	for _, e := range h {
		given.record(e)
		switch e.Kind {
		case history.ResourceDeclared:
			declared[e.Incarnation] = e
		case history.InstanceClosed:
			delete(instances[e.Incarnation], e.Key)
		case history.ClaimGranted, history.LoadBegan:
			room, isLoad := history.Room{Total: declared[e.Incarnation].Amount}, e.Kind == history.LoadBegan
			for _, key := range slices.Sorted(maps.Keys(instances[e.Incarnation])) {
				if x := instances[e.Incarnation][key]; isLoad || !given.isGivenUp(x) {
					room.Holders = append(room.Holders, history.Holder{Key: key, Amount: x.Amount})
				}
			}
			if isLoad {
				putNested(instances, e.Incarnation, e.Key, e)
			} else {
				room.MaxKeys = declared[e.Incarnation].Slots
			}
			if !room.Fits(e.Key, e.Amount, func(history.Holder) bool { return true }) && (isLoad || !given.isGivenUp(e)) {
				f.add(e, "%s: key %s with the amount %d doesn't fit in process %s: %v", e.Kind, e.Key, e.Amount, e.Incarnation, room)
			}
		}
	}
	return f.list
}

// givenUpTracker finds the bindings that had to end although their instance may still be open.
type givenUpTracker struct {
	bindings map[string][]*trackedBinding // by key, the oldest first
	losses   lossTracker
}

type trackedBinding struct {
	firstFence int64
	freeRun    string
	endedAt    uint64 // index of a log entry
	isGivenUp  bool
}

func (t givenUpTracker) record(e history.Event) {
	list := t.bindings[e.Key]
	switch {
	case e.Kind == history.Lease:
		t.losses.record(e)
	case e.Kind == history.KeyBound:
		t.bindings[e.Key] = append(list, &trackedBinding{firstFence: e.Fence})
	case e.Kind == history.FreeRunCreated && len(list) > 0:
		list[len(list)-1].freeRun = e.Run
	case e.Kind == history.KeyUnbound && len(list) > 0:
		b := list[len(list)-1]
		b.endedAt, b.isGivenUp = e.Index, t.losses.isLost(e)
	case e.Kind == history.RunFinal && e.Status != history.Completed:
		for _, list := range t.bindings {
			for _, b := range list {
				b.isGivenUp = b.isGivenUp || (b.freeRun == e.Run && b.endedAt == e.Index)
			}
		}
	}
}

// isGivenUp reports whether the cluster has given up the instance of a ClaimGranted or LoadBegan event.
func (t givenUpTracker) isGivenUp(load history.Event) bool {
	for _, b := range slices.Backward(t.bindings[load.Key]) {
		if b.firstFence <= load.Fence {
			return b.isGivenUp
		}
	}
	return false
}
