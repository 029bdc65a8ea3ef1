package state

import (
	"iter"

	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// LimitSummary describes the runs and task runs that wait for one limit, whatever the value of its expression, or for
// one batch. A run that waits as a whole counts once.
type LimitSummary struct {
	Count int
	// Name is the name of a shared limit, and empty for other limits.
	Name string
	// First contains the first few of these task runs, at least one.
	First []*TaskRun
}

// LimitSummaries iterates over all limits and batches that task runs wait for. The field First of each summary contains
// up to maxFirst task runs. Its array is reused for the next summary. A run that waits for several limits is counted at
// one of them.
func (v View) LimitSummaries(maxFirst int) iter.Seq[LimitSummary] {
	return func(yield func(LimitSummary) bool) { v.eachLimitSummary(maxFirst, yield) }
}

func (v View) eachLimitSummary(maxFirst int, yield func(LimitSummary) bool) {
	var l LimitSummary
	limit, on := "", true
	end := func() {
		if len(l.First) > 0 { // omit the limit if none of the runs that wait for it has a queued task run
			on = yield(l)
		}
		l = LimitSummary{First: l.First[:0]}
	}
	tablesOf(v).claimCounts.Scan(func(key string, n limitstate.Counts) bool {
		if n.Waiting == 0 {
			return true
		}
		if at := limitstate.LimitPrefix(key); at != limit {
			end()
			if limit = at; limitstate.IsTenantKey(key) {
				l.Name = v.LimitText(key)
			}
		}
		l.Count += n.Waiting
		if len(l.First) < maxFirst { // stop reading task runs when First is full, because a limit may have a million keys
			l.First = v.appendWaiters(l.First, maxFirst, key)
		}
		return on
	})
	if on {
		end()
	}
	tablesOf(v).batches.EachQueue(func(at limitstate.BatchQueue, n limitstate.BatchCounts) bool {
		l = LimitSummary{Count: n.Waiters, First: l.First[:0]}
		for _, t := range v.FirstInBatchQueue(at, maxFirst+1) {
			if t.Batch.Leads {
				l.Count-- // the leader of a batch waits for a worker, so another summary counts it
			} else if len(l.First) < maxFirst {
				l.First = append(l.First, t)
			}
		}
		return on && (len(l.First) == 0 || yield(l))
	})
}

// appendWaiters appends the first queued task run of each run that waits for a key of a limit, until out has limit task
// runs.
func (v View) appendWaiters(out []*TaskRun, limit int, key string) []*TaskRun {
	tablesOf(v).claimEntries.Ascend(claimIndexEntry{key: key, role: waitingPinnedRole, priority: frontPriority}, func(k claimIndexEntry) bool {
		if !k.waitsFor(key) {
			return k.key == key && len(out) < limit
		}
		if len(out) == limit {
			return false
		}
		c, _ := tablesOf(v).claims.Get(k.claim)
		if r, ok := v.Run(c.Run); ok {
			for _, id := range r.Tasks {
				if t, _ := v.TaskRun(id); t.Status == Queued && (c.Task == "" || c.Task == id) {
					out = append(out, t)
					break
				}
			}
		}
		return true
	})
	return out
}

// CountLimitQueue returns the length of the queue in which a task run waits for a limit, and how many runs or task runs
// come first. It returns zeros if the task run waits for no limit.
//
//go:noinline
func (v View) CountLimitQueue(t *TaskRun) (n QueueCounts) {
	c := v.BlockingClaim(t)
	if c == nil || c.Stage != limitstate.Waiting {
		return QueueCounts{}
	}
	own := waitingEntryOf(c)
	n = v.countQueue(c)
	for _, line := range v.QueuesAt(limitstate.BaseKey(own.key)) {
		if line != own.key {
			n = n.plus(v.countBefore(line, own.role, queuePosition{priority: own.priority, seq: own.seq}))
		}
	}
	return n
}

// countQueue returns the length of the queue in which a run or task run waits for places at limits, and how many others
// come first. c is its request for these places.
func (v View) countQueue(c *limitstate.Claim) QueueCounts {
	own := waitingEntryOf(c)
	return v.countBefore(own.key, own.role, queuePosition{priority: own.priority, seq: own.seq})
}

//go:noinline
func (v View) countBefore(key string, as claimEntryRole, own queuePosition) QueueCounts {
	return countInQueue(func(k queuePosition) int {
		return tablesOf(v).claimEntries.Rank(claimIndexEntry{key: key, role: as, priority: k.priority, seq: k.seq})
	}, own)
}

// FullKeyOf returns the key of the limit that a run or task run waits for, because it has no free place or too few
// units. c is its request for places at limits. If several limits are full, FullKeyOf returns the first one. If none is
// full, it returns the first one that the run needs next.
//
//go:noinline
func (v View) FullKeyOf(c *limitstate.Claim) limitstate.Key {
	wants := c.NextKeys()
	for _, k := range wants {
		if !v.HasCapacity(k) {
			return k
		}
	}
	if len(wants) == 0 {
		return limitstate.Key{}
	}
	return wants[0]
}
