package state

import (
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// checkClaims checks that each claim (the request of a run or task run for places at limits) belongs to an unfinished
// run, and that the indexes and counts agree with the claims. It also reports claims that wait although there is room
// for them.
func (c *checker) checkClaims() {
	s, entries, at, heads := tablesOf(c.v), 0, map[string]limitstate.Counts{}, map[claimIndexEntry]bool{}
	s.claims.Scan(func(id limitstate.ClaimID, x *limitstate.Claim) bool {
		if r, ok := s.runs().Get(x.Run); !ok || r.Status.Final() {
			c.addProblem("I15: claim %s is of run %s, which has ended", id, x.Run)
		}
		if x.Hard {
			entries++
		}
		entries += len(x.KeysWithComputedSize()) + len(x.BorrowedKeys())
		for i, k := range x.Keys[:x.CountNeeded()] {
			key := k.Key
			if i < int(x.Taken) {
				key = limitstate.BaseKey(key)
			}
			n := at[key]
			switch {
			case i < int(x.Taken):
				n.Holding++
			case x.Stage == limitstate.Admitted && x.Worker != "":
				n.AdmittedPinned++
			case x.Stage == limitstate.Admitted:
				n.Admitted++
			default:
				continue
			}
			n.Units += k.Units
			at[key] = n
			entries++
			if k.Units > 1 && i >= int(x.Taken) {
				entries++
			}
		}
		if x.Stage == limitstate.Waiting {
			k, wants := waitingEntryOf(x), x.NextKeys()
			n := at[wants[0].Key]
			n.Waiting++
			at[wants[0].Key] = n
			if _, ok := s.claimEntries.Get(k); !ok {
				c.addProblem("indexes: claim %s is not in \"claimEntries\"", id)
			}
			first, _ := c.v.queueHead(k)
			if entries++; !heads[first] {
				heads[first] = true
				entries++
			}
			if c.v.CanAdmit(x) && first == k {
				c.addProblem("I15: claim %s waits, and there is room for it", id)
			}
		}
		return true
	})
	if entries != s.claimEntries.Len() || len(at) != s.claimCounts.Len() {
		c.addProblem("indexes: claims to places %d/%d, keys of limits %d/%d (true/indexed)", entries, s.claimEntries.Len(), len(at), s.claimCounts.Len())
	}
	s.claimCounts.Scan(func(key string, n limitstate.Counts) bool {
		if at[key] != n {
			c.addProblem("sizes: key %q has %+v and counts %+v", key, at[key], n)
		}
		return true
	})
	if len(s.pendingChanges) > 0 {
		c.addProblem("indexes: %d keys, workers and claims were not looked at", len(s.pendingChanges))
	}
	s.tasks().Scan(func(id TaskRunID, t *TaskRun) bool {
		if t.WantsWorker() && t.WaitsForLimit != (c.v.BlockingClaim(t) != nil) {
			c.addProblem("I15: task run %s may not go to a worker: %t, and its claims say %t", id, t.WaitsForLimit, !t.WaitsForLimit)
		}
		return true
	})
}

// checkBatches checks that the batch queues and running batches agree with the task runs.
func (c *checker) checkBatches() {
	again := &State{c.v.Clone().View}
	tablesOf(again.View).batches = nil
	tablesOf(c.v).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool {
		switch {
		case t.Batch == nil:
		case t.Status == Queued && !t.WaitsForLimit:
			again.indexBatchWaiter(t, 1)
		case t.Status.Held():
			again.indexBatchMember(t, 1)
		}
		return true
	})
	if !tablesOf(c.v).batches.Equal(tablesOf(again.View).batches) {
		c.addProblem("indexes: lines of those that wait for a batch, or batches under way, are not what their members say")
	}
}
