package state

import (
	"fmt"
	"testing"
)

// expectOrder checks that the function less sorts the keys in the order in which the caller lists them. The fields
// after the first difference between two neighbors should have the opposite order, to show that less ignores them.
func expectOrder[K any](t *testing.T, name string, less func(a, b K) bool, keys ...K) {
	t.Helper()
	for i, a := range keys {
		for j, b := range keys {
			if got := less(a, b); got != (i < j) {
				t.Errorf("%s: less(%+v, %+v) = %t", name, a, b, got)
			}
		}
	}
}

func TestIndexOrders(t *testing.T) {
	expectOrder(t, "held", lessHeldTask, heldTaskKey{"a", "9", 0}, heldTaskKey{"b", "1", 1}, heldTaskKey{"b", "2", 0}, heldTaskKey{"c", "", 0})
	expectOrder(t, "pinned", lessPin, pinKey{"a", "9"}, pinKey{"b", "1"}, pinKey{"b", "2"}, pinKey{"c", ""})
	a, z := Requirements{task: "a"}, Requirements{task: "z"}
	expectOrder(t, "borrow", lessSlotBorrower,
		slotBorrowerKey{"a", "z", z, 9, "z"}, slotBorrowerKey{"b", "a", z, 9, "z"}, slotBorrowerKey{"b", "b", a, 9, "z"}, slotBorrowerKey{"b", "b", z, 1, "z"},
		slotBorrowerKey{"b", "b", z, 2, "a"}, slotBorrowerKey{"b", "b", z, 2, "b"}, slotBorrowerKey{"c", "", a, 0, ""})
	expectOrder(t, "listening", lessEventCondition,
		eventConditionKey{"a", "z", "z", 9}, eventConditionKey{"b", "a", "z", 9}, eventConditionKey{"b", "b", "a", 9},
		eventConditionKey{"b", "b", "b", 1}, eventConditionKey{"b", "b", "b", 2}, eventConditionKey{"c", "", "", 0})
	expectOrder(t, "timers", lessTimer, Timer{TaskTimer, -1, "z"}, Timer{TaskTimer, 1, "a"}, Timer{TaskTimer, 1, "b"}, Timer{TaskTimer, 2, ""}, Timer{WorkerTimer, 0, ""})
	expectOrder(t, "ages", lessTimedObject, timedObjectKey{-1, "z"}, timedObjectKey{1, "a"}, timedObjectKey{1, "b"}, timedObjectKey{2, ""})
	expectOrder(t, "free", lessFreeWorker,
		freeWorkerKey{"a", 9, 9, "z"}, freeWorkerKey{"b", 1, 9, "z"}, freeWorkerKey{"b", 2, 1, "z"},
		freeWorkerKey{"b", 2, 2, "a"}, freeWorkerKey{"b", 2, 2, "b"}, freeWorkerKey{"c", 0, 0, ""})
	expectOrder(t, "actions", lessProfileAction,
		profileActionKey{"a", "z", "z"}, profileActionKey{"b", "a", "z"}, profileActionKey{"b", "b", "a"}, profileActionKey{"b", "b", "b"}, profileActionKey{"c", "", ""})
	expectOrder(t, "versions with one sum", lessDefinition,
		definitionKey{"a", 9, "z"}, definitionKey{"b", 1, "z"}, definitionKey{"b", 2, "a"}, definitionKey{"b", 2, "b"}, definitionKey{"c", 0, ""})
	expectOrder(t, "claims at keys", lessClaimEntry,
		claimIndexEntry{"a", waitingRole, 9, 9, "z"}, claimIndexEntry{"b", holdingRole, 9, 9, "z"}, claimIndexEntry{"b", admittedRole, -1, 9, "z"},
		claimIndexEntry{"b", admittedRole, 0, 1, "z"}, claimIndexEntry{"b", admittedRole, 0, 2, "a"}, claimIndexEntry{"b", admittedRole, 0, 2, "b"}, claimIndexEntry{"b", hardPinnedRole, 0, 0, ""}, claimIndexEntry{"c", noRole, 0, 0, ""})
	expectOrder(t, "events that start runs", lessEventTrigger,
		eventTriggerKey{"a", true, "z", "z"}, eventTriggerKey{"b", false, "y", "z"}, eventTriggerKey{"b", false, "z", "a"}, eventTriggerKey{"b", false, "z", "b"},
		eventTriggerKey{"b", true, "a", "z"}, eventTriggerKey{"b", true, "b", "a"}, eventTriggerKey{"c", false, "", ""})
}

// In a queue, task runs are served by priority, then by the age of their run. The first task runs of all queues are
// served in the same order.
func TestQueueOrder(t *testing.T) {
	turns := []queuePosition{{-3, 0, 9, "z"}, {-3, 0, 10, "a"}, {-1, 0, 1, "z"}, {-1, 1, 1, "a"}, {-1, 0, 2, "a"}, {-1, 0, 2, "b"}, {0, 0, 0, ""}}
	expectOrder(t, "turns", queuePosition.before, turns...)
	var waits []cohortQueueKey
	var parks []parkedTaskKey
	for _, at := range []string{"a", "b"} {
		for _, x := range turns {
			waits = append(waits, cohortQueueKey{at, x})
		}
		for _, l := range []parkedQueue{parkHard, parkSoft, parkOverflow} {
			for _, x := range turns {
				parks = append(parks, parkedTaskKey{WorkerID(at), l, x})
			}
		}
	}
	expectOrder(t, "waiting", lessInCohort, waits...)
	expectOrder(t, "parked", lessParkedTask, parks...)
	expectOrder(t, "heads", lessCohortHead, cohortQueueKey{"z", queuePosition{-3, 0, 9, "z"}}, cohortQueueKey{"z", queuePosition{-1, 0, 1, "z"}}, cohortQueueKey{"a", queuePosition{-1, 1, 1, "a"}},
		cohortQueueKey{"a", queuePosition{-1, 0, 2, "z"}}, cohortQueueKey{"b", queuePosition{-1, 0, 2, "a"}})
	if a := (queuePosition{priority: frontPriority}); !a.before(queuePosition{priority: -1 << 20}) {
		t.Error("foremost is not before the highest priority")
	}
}

func TestParkCountTotal(t *testing.T) {
	for i := range 3 {
		n := parkedTaskCounts{}
		n.byQueue[i] = 1 << i
		if got := n.total(); got != 1<<i {
			t.Errorf("%s: total() = %d, want %d", fmt.Sprint(n), got, 1<<i)
		}
	}
}

// The order is the same whether or not the bindings of a worker and a space share their group.
func TestOrderOfBindings(t *testing.T) {
	shared := &bindingGroup{"b", "y"}
	entry := func(group *bindingGroup, phase BindingPhase, lastUse Seq, id KeyID) bindingEntry {
		return bindingEntryOf(&Binding{ID: id, Phase: phase, LastUse: lastUse, group: group})
	}
	expectOrder(t, "bindings", lessOnWorker,
		entry(&bindingGroup{"a", "z"}, BindingFreeing, 9, "z"), firstInPhase("b", 0, ""), entry(&bindingGroup{"b", "x"}, BindingIdle, 9, "z"),
		firstInPhase("b", BindingIdle, "y"), entry(shared, BindingIdle, 0, "z"), entry(shared, BindingIdle, 1, "a"),
		entry(new(*shared), BindingIdle, 1, "b"), entry(shared, BindingIdle, 1, "c"), entry(new(*shared), BindingIdle, 1<<50, "a"),
		entry(&bindingGroup{"b", "z"}, BindingIdle, 0, "a"), entry(&bindingGroup{"b", "a"}, BindingBusy, 9, "z"), entry(shared, BindingBusy, 0, "a"),
		firstInPhase("c", 0, ""))
}
