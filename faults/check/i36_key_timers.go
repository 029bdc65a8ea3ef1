package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// KeyTimers checks invariant I36: the call of a timer commits once, unless the timer is removed before, and then never. The
// timer exists until then, and its first run doesn't start early. At the end, no timer is due.
//
// A leader can't know that its clock is wrong. So a delay is also over when the leaders' clocks say so.
func KeyTimers(h history.History) []Violation {
	f := violationList{invariant: "I36"}
	hasStarted, hasEnded := map[string]bool{}, false
	followStoredKeys(h, func(k *storedKeys, e history.Event) {
		switch e.Kind {
		case history.TimerStarted:
			switch t, isKnown := k.timers[e.Call]; {
			case !isKnown:
				f.add(e, "timer %s of key %s has started run %s, but no completed call has set it", e.Call, e.Key, e.Run)
			case !hasStarted[t.ID] && !t.isDue(e):
				f.add(e, "timer %s of key %s has started early: it was set at %v with %+v", t.ID, e.Key, t.set.Since, t.KeyTimer)
			}
			hasStarted[e.Call] = true
		case history.CallCompleted:
			if began := k.began[attemptOf(e)]; began.Mode == history.Timer && !slices.Contains(k.current(e.Key).timerIDs(), began.Call) {
				f.add(e, "timer %s has changed key %s, although it was removed or done", began.Call, e.Key)
			}
		case history.TestEnded:
			hasEnded = true
		case history.StateRead:
			var seen []string
			for _, t := range e.Data.Timers {
				seen = append(seen, t.ID)
			}
			slices.Sort(seen)
			want := k.current(e.Key).timerIDs()
			if !slices.ContainsFunc(k.between(e.Key, e.Since, e.Due), func(v keyVersion) bool { return slices.Equal(v.timerIDs(), seen) }) {
				f.add(e, "a read has seen the timers %v in key %s, but the completed calls give %v", seen, e.Key, want)
			}
			for _, id := range want {
				if hasEnded && e.Op == history.OpReadState && k.timers[id].isDue(e) {
					f.add(e, "timer %s of key %s is due, and has never changed the state", id, e.Key)
				}
			}
		}
	})
	return f.list
}

// isDue reports whether the timer is due at an event that has the time of the leader's clock.
func (t committedTimer) isDue(e history.Event) bool {
	if t.Date != 0 {
		return e.Wall >= t.Date
	}
	return e.At-t.set.Since >= t.Delay || e.Wall-t.set.Wall >= t.Delay
}
