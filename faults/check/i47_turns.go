package check

import (
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// Turns checks invariant I47: a key that fits on a worker doesn't starve. A key waits while it has an unfinished call and no
// instance. Its load must begin within the cluster's patience, one turn, and a further turn for each key that was already waiting.
// The event TurnsLimited has these times; without it, calls may be too long for any limit. A fault or a change of a worker
// restarts all waits. Workers with a class that never evicts don't count. A key whose calls are repeated must also get beyond its
// load; see checkRepeatedCalls.
func Turns(h history.History) []Violation {
	c := turnChecker{
		violationList: violationList{invariant: "I47"}, totals: map[string]int64{}, leases: map[string]history.Event{},
		calls: map[string]history.Event{}, loadedOn: map[string]string{}, waits: map[string]roomWait{},
	}
	for _, e := range h {
		if c.turn != 0 {
			c.checkWaits(e)
		}
		c.record(e)
	}
	checkRepeatedCalls(&c.violationList, h)
	return c.list
}

// checkRepeatedCalls checks the limits of the events CallsRepeated.
func checkRepeatedCalls(f *violationList, h history.History) {
	for i, repeated := range h {
		if repeated.Kind != history.CallsRepeated {
			continue
		}
		servedAt, isCall := repeated.At, map[string]bool{}
		for _, e := range h[i:] {
			if min(e.At, repeated.Due)-servedAt > repeated.Limit {
				f.add(e, "key %s fits on a worker, but none of its calls has completed for more than %v", repeated.Key, repeated.Limit)
				break
			}
			switch {
			case e.Kind == history.RunCreated:
				isCall[e.Run] = e.Key == repeated.Key && e.Mode != ""
			case e.Kind == history.RunFinal && e.Status == history.Completed && isCall[e.Run]:
				servedAt = e.At
			}
		}
	}
}

type roomWait struct {
	since     time.Duration
	keysAhead int
}

type turnChecker struct {
	violationList
	faults         faultTracker
	turn, patience time.Duration
	totals         map[string]int64         // by worker
	leases         map[string]history.Event // by worker
	calls          map[string]history.Event // the RunCreated events of unfinished calls, by run
	loadedOn       map[string]string        // key -> process
	waits          map[string]roomWait      // by key
}

func (c *turnChecker) record(e history.Event) {
	c.faults.record(e)
	switch e.Kind {
	case history.TurnsLimited:
		c.turn, c.patience = e.Limit, e.Due
	case history.ResourceDeclared:
		if !e.Class.NeverEvicts {
			c.totals[e.Worker] = e.Amount
		}
	case history.Lease, history.FaultBegin, history.FaultEnd, history.FaultsEnded:
		c.leases[e.Worker] = e
		clear(c.waits)
	case history.RunCreated:
		if e.Amount != 0 {
			c.calls[e.Run] = e
		}
	case history.RunFinal:
		delete(c.calls, e.Run)
	case history.LoadBegan:
		c.loadedOn[e.Key] = e.Incarnation
	case history.InstanceClosed:
		if c.loadedOn[e.Key] == e.Incarnation {
			delete(c.loadedOn, e.Key)
		}
	case history.KeyUnbound:
		delete(c.loadedOn, e.Key)
	default:
		return
	}
	c.updateWaits(e.At)
}

// updateWaits ends and begins waits. Keys that begin to wait together count each other as ahead.
func (c *turnChecker) updateWaits(now time.Duration) {
	var largest int64
	for id, total := range c.totals {
		if l := c.leases[id]; l.Status == history.LeaseLive && l.Mode == history.ModeActive {
			largest = max(largest, total)
		}
	}
	isWaiting := map[string]bool{}
	for _, call := range c.calls {
		if c.faults.activeFaults == 0 && c.loadedOn[call.Key] == "" && call.Amount <= largest {
			isWaiting[call.Key] = true
		}
	}
	maps.DeleteFunc(c.waits, func(key string, _ roomWait) bool { return !isWaiting[key] })
	for key := range isWaiting {
		if _, hasBegun := c.waits[key]; !hasBegun {
			c.waits[key] = roomWait{since: now, keysAhead: len(isWaiting) - 1}
		}
	}
}

func (c *turnChecker) checkWaits(e history.Event) {
	for _, key := range slices.Sorted(maps.Keys(c.waits)) {
		w := c.waits[key]
		if limit := c.patience + time.Duration(1+w.keysAhead)*c.turn; e.At-w.since > limit {
			c.add(e, "key %s fits on a worker, but has waited for more than %v behind %d other keys", key, limit, w.keysAhead)
			c.waits[key] = roomWait{since: e.At, keysAhead: w.keysAhead}
		}
	}
}
