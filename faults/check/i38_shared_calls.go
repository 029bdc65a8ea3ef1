package check

import (
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// sharedGrace is how long a closing key waits for its shared calls. timerDelay is how late it may stop waiting, unless a fault
// has just ended.
const sharedGrace, timerDelay = 5 * time.Second, time.Second

// SharedCalls checks invariant I38: a shared call doesn't wait for a running call of its key, even if the key is closing. When
// only shared calls remain on the worker of a closing key, they get sharedGrace, and then leave it. The descendants of a
// free run may stay longer, because it may wait for them. The grace begins after the open requests at the key's ports.
//
// Other checkers treat shared calls like all calls: [Commits] checks the state that they see, and [Bindings], [KeyFences] and
// [FreeRuns] check their worker and their fence.
func SharedCalls(h history.History) []Violation {
	c := sharedCallChecker{runs: map[string]*keyRun{}, closing: map[string]time.Duration{}, isOfFreeRun: map[string]bool{}}
	c.invariant = "I38"
	for _, e := range h {
		if e.Seq != 0 && e.Index != c.index { // the order of the changes within a log entry is unknown
			c.checkNewCalls()
			c.checkGraceEnds(e)
			c.index = e.Index
		}
		c.record(e)
	}
	c.checkNewCalls()
	return c.list
}

// keyRun is a run that uses a sticky key.
type keyRun struct {
	key                        string
	isShared, isOpen, isPinned bool
	isOfFreeRun                bool
	heldSince                  uint64 // the log entry with the run's current assignment, or 0
	replayedAt                 uint64
}

type sharedCallChecker struct {
	violationList
	faults faultTracker
	runs   map[string]*keyRun
	// closing contains the closing keys, each with the time since which no ordinary run has left its worker.
	closing map[string]time.Duration
	// isOfFreeRun contains the free runs and their descendants.
	isOfFreeRun map[string]bool

	index   uint64
	created []history.Event // the new shared calls of this log entry
	wasLate bool
}

func (c *sharedCallChecker) record(e history.Event) {
	c.faults.record(e)
	if e.Kind == history.RunCreated {
		c.isOfFreeRun[e.Run] = e.KeyState == history.Freeing || c.isOfFreeRun[e.Parent]
	}
	switch r := c.runs[e.Run]; {
	case e.Kind == history.KeyClosing && e.Mode != history.AwaitsRequests:
		c.closing[e.Key] = e.Since
	case e.Kind == history.KeyClosing, e.Kind == history.KeyOpened, e.Kind == history.KeyUnbound:
		delete(c.closing, e.Key)
	case e.Kind == history.RunCreated && e.Key != "" && e.KeyState != history.Freeing:
		c.runs[e.Run] = &keyRun{key: e.Key, isShared: e.Mode == history.SharedMethod, isOpen: true, isOfFreeRun: c.isOfFreeRun[e.Run]}
		if e.Mode == history.SharedMethod {
			c.created = append(c.created, e)
		}
	case r != nil:
		c.recordRun(r, e)
	}
}

func (c *sharedCallChecker) recordRun(r *keyRun, e history.Event) {
	stayed := r.stays() && r.replayedAt != e.Index // a replayed run has its old pin for a moment
	switch e.Kind {
	case history.Pinned, history.Unpinned:
		r.isPinned = e.Kind == history.Pinned
	case history.RunFinal:
		r.isOpen = false
	case history.Replayed:
		r.isOpen, r.replayedAt = true, e.Index
	case history.Assigned:
		r.heldSince = e.Index
	case history.Ended:
		if r.heldSince = 0; e.Cause == history.KeyLeft {
			c.checkGrace(r, e)
		}
	}
	if _, isClosing := c.closing[r.key]; isClosing && !r.isShared && stayed && !r.stays() {
		c.closing[r.key] = e.Since
	}
}

func (r *keyRun) stays() bool { return r.isOpen && r.isPinned }

// hasRun reports whether a key has a run for which matches is true.
func (c *sharedCallChecker) hasRun(key string, matches func(*keyRun) bool) bool {
	for _, r := range c.runs {
		if r.key == key && matches(r) {
			return true
		}
	}
	return false
}

// checkGrace is called when a worker loses a call because its key must leave. If the grace began in a drain whose deadline
// is e.Limit later, the call gets at most a quarter of the time until then.
func (c *sharedCallChecker) checkGrace(r *keyRun, e history.Event) {
	since, isClosing := c.closing[r.key]
	grace := sharedGrace
	if e.Limit != 0 {
		grace = min(grace, (e.At+e.Limit-since)/4)
	}
	switch {
	case !r.isShared || !isClosing:
		c.add(e, "run %s was stopped for its key %s, but it is no shared call of a closing key", e.Run, r.key)
	case c.hasRun(r.key, func(x *keyRun) bool { return !x.isShared && x.stays() }):
		c.add(e, "the shared call %s was stopped, although key %s still has an ordinary run on its worker", e.Run, r.key)
	case e.At-since < grace:
		c.add(e, "the shared call %s of key %s was stopped after %v, and not after %v", e.Run, r.key, e.At-since, grace)
	}
}

// checkGraceEnds reports the first closing key that waits too long for shared calls.
func (c *sharedCallChecker) checkGraceEnds(e history.Event) {
	for key, since := range c.closing {
		due := since + sharedGrace + timerDelay
		if c.faults.lastEnd != 0 {
			due = max(due, c.faults.lastEnd+MaxDelayInSimulation+sharedGrace)
		}
		if c.wasLate || c.faults.activeFaults > 0 || e.At <= due {
			continue
		}
		mustLeave := func(r *keyRun) bool { return r.stays() && !r.isOfFreeRun }
		if c.hasRun(key, mustLeave) && !c.hasRun(key, func(r *keyRun) bool { return !r.isShared && r.stays() }) {
			c.wasLate = true
			c.add(e, "the closing key %s has waited only for shared calls for %v", key, e.At-since)
		}
	}
}

// checkNewCalls checks that the new shared calls of a log entry go to the worker that runs an ordinary call of their key.
func (c *sharedCallChecker) checkNewCalls() {
	for _, e := range c.created {
		wasRunning := func(r *keyRun) bool { return !r.isShared && r.heldSince != 0 && r.heldSince < e.Index }
		if r := c.runs[e.Run]; r.isOpen && !r.isPinned && c.hasRun(e.Key, wasRunning) {
			c.add(e, "the shared call %s waits for the next worker, while a call of its key %s is running", e.Run, e.Key)
		}
	}
	c.created = nil
}
