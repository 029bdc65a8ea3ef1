package check

import "github.com/limpet-dev/limpet/faults/history"

// CallOrder checks invariant I34: the calls of one key start in the order in which the cluster has received them. A call may
// start earlier if an ordinary task of its key, a closing key or a draining worker may wait for it. A method never waits for
// a call of its own key. Shared calls, calls of removed methods, and calls that were replayed or retried are ignored.
// After a refused claim or a failed load, a call must keep its place.
func CallOrder(h history.History) []Violation {
	c := callOrderChecker{runs: map[string]*orderedRun{}, isClosing: map[string]bool{}, isDraining: map[string]bool{}}
	c.invariant = "I34"
	followBindings(h, func(_ *bindingTracker, e history.Event) { c.record(e) }, func(*bindingTracker, history.Event) { c.checkStarts() })
	return c.list
}

// orderedRun is a run with a sticky key or a parent.
type orderedRun struct {
	created                         history.Event
	worker                          string // of its latest assignment
	hasEnded, isReplayed, delaysEnd bool   // delaysEnd is true if a closing key or a drain has waited for the run
	hasStarted                      bool   // an attempt has begun the method, or was followed by a backoff
}

func (r *orderedRun) isCall() bool { return r.created.Mode != "" }

func (r *orderedRun) takesTurns() bool {
	return r.created.Mode == history.Method || r.created.Mode == history.OnceMethod
}

type callOrderChecker struct {
	violationList
	runs                  map[string]*orderedRun
	all                   []*orderedRun
	isClosing, isDraining map[string]bool // by key, and by worker
	started               []history.Event // the first assignments of calls in this log entry
}

func (c *callOrderChecker) record(e history.Event) {
	r := c.runs[e.Run]
	switch {
	case e.Kind == history.RunCreated:
		c.runs[e.Run] = &orderedRun{created: e, delaysEnd: e.KeyState == history.Freeing}
		c.all = append(c.all, c.runs[e.Run])
	case e.Kind == history.KeyClosing, e.Kind == history.KeyOpened, e.Kind == history.KeyUnbound:
		c.isClosing[e.Key] = e.Kind == history.KeyClosing
		c.markDelayingRuns()
	case e.Kind == history.Lease:
		c.isDraining[e.Worker] = e.Mode == history.ModeDraining
		c.markDelayingRuns()
	case r == nil:
	case e.Kind == history.Invoke && e.Op == history.OpReplay:
		r.isReplayed = true
	case e.Kind == history.RunFinal, e.Kind == history.Replayed:
		r.hasEnded = e.Kind == history.RunFinal
	case e.Kind == history.Ended && (e.Mode == history.RefusedClaim || e.Mode == history.FailedLoad) && e.Status != statusBackoff && !r.hasStarted:
		r.worker = ""
	case e.Kind == history.Ended:
		r.hasStarted = true
	case e.Kind == history.Assigned:
		if r.worker == "" && r.takesTurns() {
			c.started = append(c.started, e)
		}
		r.worker = e.Worker
		c.markDelayingRuns()
	}
}

func (c *callOrderChecker) markDelayingRuns() {
	for _, r := range c.all {
		isOnWorker := !r.hasEnded && r.worker != ""
		if isOnWorker && (c.isClosing[r.created.Key] || c.isDraining[r.worker]) {
			r.delaysEnd = true
		}
	}
}

// checkStarts is called after a log entry, because an older call may have ended in the same entry.
func (c *callOrderChecker) checkStarts() {
	for _, e := range c.started {
		r := c.runs[e.Run]
		if r.isReplayed || c.mayBeAwaited(r) {
			continue
		}
		for _, older := range c.all {
			waits := older.worker == "" && !older.hasEnded && !older.isReplayed
			if waits && older.takesTurns() && older.created.Key == r.created.Key && older.created.Order < r.created.Order {
				c.add(e, "the call %s of key %s has started before the earlier call %s", e.Run, e.Key, older.created.Run)
				break
			}
		}
	}
	c.started = nil
}

func (c *callOrderChecker) mayBeAwaited(r *orderedRun) bool {
	for above := c.runs[r.created.Parent]; above != nil; above = c.runs[above.created.Parent] {
		if above.created.Key == r.created.Key && above.created.KeyState != history.Freeing {
			return !above.isCall()
		}
		if above.delaysEnd {
			return true
		}
	}
	return false
}
