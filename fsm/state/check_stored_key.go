package state

import "slices"

// checkStoredKeys checks the stored keys, their timers and the runs of these timers, and adds the keys to the usage of tenants.
func (c *checker) checkStoredKeys(used map[TenantID]Usage) {
	s := tablesOf(c.v)
	var total StoredTotal
	s.storedKeys.Scan(func(id KeyID, k *StoredKey) bool {
		used[id.Tenant()] = used[id.Tenant()].plus(total.add(k, 1))
		at, date := k.deadlines()
		for _, t := range []Timer{{StoredKeyTimer, at, string(id)}, {KeyDateTimer, date, string(id)}} {
			if t.At == 0 {
				continue
			}
			c.timers++
			if _, ok := s.timers.Get(t); !ok {
				c.addProblem("indexes: stored key %s is not in \"timers\"", id)
			}
		}
		if x, ok := c.v.Topic(KeyTopicID(id)); ok && k.LastEvent != (EventPosition{x.Stream, x.Last}) {
			c.addProblem("stored key %s has the last event %+v, but its topic ends with %s %d", id, k.LastEvent, x.Stream, x.Last)
		}
		if k.IsOverdue && !c.v.KeyHasRuns(id) {
			c.addProblem("stored key %s has expired, and waits for no run", id)
		}
		for i := range k.Timers {
			t := &k.Timers[i]
			if r, ok := c.v.Run(t.Run); t.IsRunning != (ok && !r.Status.Final()) {
				c.addProblem("timer %q of %s is wrong about the end of its run %s", t.Name, id, t.Run)
			}
		}
		return true
	})
	if total != s.storedTotal {
		c.addProblem("sizes: stored keys %+v/%+v (true/counted)", total, s.storedTotal)
	}
	s.runs().Scan(func(id RunID, r *Run) bool {
		if r.IsTimerCall() && !r.Status.Final() {
			if k, ok := c.v.StoredKey(r.Sticky.ID); !ok || !slices.ContainsFunc(k.Timers, func(t KeyTimer) bool { return t.Run == id }) {
				c.addProblem("run %s is unfinished, although its timer %q is gone", id, r.Sticky.Timer)
			}
		}
		return true
	})
}
