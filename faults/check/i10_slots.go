package check

import "github.com/limpet-dev/limpet/faults/history"

// Slots checks invariant I10: the assigned task runs of a worker don't need more slots than the worker has. It checks
// each type of slots separately. A child that uses the slots of its parent counts, but the parent doesn't. A task run
// that has released its slots doesn't count either. If a child ends after it has lent the slots on, its borrower owes them
// to the parent.
func Slots(h history.History) []Violation {
	c := slotChecker{
		violationList: violationList{invariant: "I10"}, slotCounts: map[string]map[string]int{}, assignments: map[string]map[string]history.Event{},
		running: map[string]map[attempt]bool{}, reportedWorkers: map[string]bool{},
	}
	for _, e := range h {
		c.record(e)
	}
	return c.list
}

type slotChecker struct {
	violationList
	slotCounts      map[string]map[string]int           // worker -> slot type -> number of slots
	assignments     map[string]map[string]history.Event // worker -> task run -> live assignment
	running         map[string]map[attempt]bool         // worker -> attempts whose function is running
	reportedWorkers map[string]bool                     // workers with a reported violation
}

func (c *slotChecker) record(e history.Event) {
	switch e.Kind {
	case history.WorkerStart:
		if c.slotCounts[e.Worker] = e.Units; e.Units == nil {
			c.slotCounts[e.Worker] = map[string]int{defaultSlotType: e.Slots}
		}
		c.running[e.Worker] = nil
	case history.Assigned:
		putNested(c.assignments, e.Worker, e.TaskRun, e)
		c.checkWorker(e)
	case history.Ended, history.SlotsReleased:
		for _, held := range c.assignments {
			for id, a := range held {
				if a.Lender == e.TaskRun {
					a.Lender = held[e.TaskRun].Lender
					held[id] = a
				}
			}
			delete(held, e.TaskRun)
		}
	case history.TaskBegin:
		putNested(c.running, e.Worker, attemptOf(e), true)
		c.checkWorker(e)
	case history.TaskEnd, history.TaskInterrupted:
		delete(c.running[e.Worker], attemptOf(e))
	}
}

func (c *slotChecker) checkWorker(e history.Event) {
	size, ok := c.slotCounts[e.Worker]
	if !ok || c.reportedWorkers[e.Worker] {
		return
	}
	lent := map[string]bool{}
	for _, a := range c.assignments[e.Worker] {
		lent[a.Lender] = true
	}
	held, bodies := map[string]int{}, map[string]int{}
	for id, a := range c.assignments[e.Worker] {
		if lent[id] {
			continue
		}
		for of, n := range slotUnits(a) {
			if held[of] += n; c.running[e.Worker][attempt{id, a.Attempt}] {
				bodies[of] += n
			}
		}
	}
	for of, n := range held {
		if n > size[of] && !c.reportedWorkers[e.Worker] {
			c.reportedWorkers[e.Worker] = true
			c.add(e, "worker %s has %d slots of type %s; assignments take %d, and bodies %d", e.Worker, size[of], of, n, bodies[of])
		}
	}
}

// defaultSlotType is the slot type if an event contains no types.
const defaultSlotType = "default"

func slotUnits(a history.Event) map[string]int {
	if a.Units == nil {
		return map[string]int{defaultSlotType: 1}
	}
	return a.Units
}

func putNested[K comparable, V any](m map[string]map[K]V, worker string, key K, value V) {
	if m[worker] == nil {
		m[worker] = map[K]V{}
	}
	m[worker][key] = value
}
