package limpettest

import (
	"math"
	"slices"
	"time"
)

// This file has the pauses between the attempts of a run.
//
// A test awaits a call without moving the clock, so the fake moves it. But a pause isn't empty: timers become due, and the call of a
// timer lets the waiting calls of its key run, which can replace that timer. So the clock stops at each deadline, and waits for the
// calls that the pause has started. It waits for no other call, because the test may be holding such a call on purpose.

func (r *run) isPaused() bool { return !r.resumes.IsZero() }

// pause begins the pause after a failed attempt, if the run has one. A free run has none, because a test expects no time to pass
// in [Cluster.Release].
func (n *node) pause(r *run) {
	var delay time.Duration
	if factor := float64(r.task.GetBackoffFactor()); factor > 0 {
		longest := maxChosenPause.Seconds()
		if seconds := r.task.GetBackoffMaxSeconds(); seconds > 0 {
			longest = float64(seconds)
		}
		delay = time.Duration(min(math.Pow(factor, float64(r.failures)), longest) * float64(time.Second)).Round(time.Millisecond)
	}
	if r.retryAfter != nil {
		delay = min(*r.retryAfter, maxChosenPause)
	}
	switch {
	case delay <= 0 || r.freesKey:
	case r.stemsFromPause():
		r.resumes = n.now
	default:
		r.resumes = n.now.Add(delay)
	}
}

// stemsFromPause reports whether r or an ancestor is the call of a timer that has become due in a pause. The pauses of such a run
// take no time. Otherwise, two failing timers could start each other, and move the clock for ever.
func (r *run) stemsFromPause() bool {
	return r.wasDueInPause || r.parent != nil && r.parent.stemsFromPause()
}

// resumeRuns ends the pauses that are over. The call of a timer has given up its turn, so it goes to the end of the queue.
func (n *node) resumeRuns() {
	for _, r := range slices.Clone(n.unfinished) {
		if !r.isPaused() || r.resumes.After(n.now) {
			continue
		}
		if r.resumes = (time.Time{}); r.timer != nil {
			n.unfinished = append(slices.DeleteFunc(n.unfinished, func(other *run) bool { return other == r }), r)
		}
	}
}

// startsInPause reports whether a pause is the reason why r can start now.
func (n *node) startsInPause(r *run) bool {
	return !r.isShared && slices.ContainsFunc(n.unfinished, func(other *run) bool {
		return other.isPaused() && (r.timer != nil || other.timer != nil && other.key == r.key)
	})
}

// passPause moves the clock to its next deadline if a run pauses, and reports whether it has done so.
func (n *node) passPause() bool {
	paused := slices.IndexFunc(n.unfinished, (*run).isPaused)
	if paused < 0 || slices.ContainsFunc(n.unfinished, func(r *run) bool { return r.holdsClock && r.canEndWithoutClock() }) {
		return false
	}
	n.moveClock(n.nextDeadline(n.unfinished[paused].resumes))
	return true
}

// canEndWithoutClock reports whether a run is executing, and has no child that may be waiting for the end of a pause.
func (r *run) canEndWithoutClock() bool {
	return r.timeout != nil && !slices.ContainsFunc(r.children, func(child *run) bool { return !child.hasEnded && !child.canEndWithoutClock() })
}
