package check_test

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

type keyData = history.KeyData

// inOrder joins parts of a history. Each event has its own log entry, and happens a second after the one before it. Without
// other values, its entry is created at once by a leader whose clock is right, and a read takes no time.
func inOrder(parts ...[]ev) history.History {
	h := inEntries(slices.Concat(parts...)...)
	for i := range h {
		e := &h[i]
		e.At, e.Key = time.Duration(i)*time.Second, "k"
		e.Since, e.Due, e.Wall = e.Since+e.At, e.Due+e.At, e.Wall+e.At
	}
	return h
}

// storedCall returns the four events of a call that sees a list, asks for a change, and completes.
func storedCall(id string, seen []string, change keyData) []ev {
	var events []ev
	for _, kind := range []history.Kind{history.Assigned, history.MethodBegan, history.MethodReturned, history.CallCompleted} {
		events = append(events, ev{Kind: kind, Run: id, TaskRun: id, Call: id})
	}
	events[1].Data, events[2].Data = &keyData{List: seen}, &change
	return events
}

func appends(id string, seen ...string) []ev {
	return storedCall(id, seen, keyData{List: []string{id}})
}

func one(e ev) []ev { return []ev{e} }

func stateRead(data keyData) []ev {
	return one(ev{Kind: history.StateRead, Op: history.OpReadState, Data: &data})
}

func replacement(change keyData) []ev {
	change.Destroys = true
	return []ev{{Kind: history.Invoke, Call: "c", Data: &change}, {Kind: history.KeyReplaced, Call: "c"}}
}

// plantedCommitHistories returns the rows of plantedHistories for the state of stored keys.
func plantedCommitHistories() []plantedHistory {
	reads := func(list ...string) []ev { return stateRead(keyData{List: list}) }
	ends := func(status string) []ev { return one(ev{Kind: history.RunFinal, Run: "a", Status: status}) }
	a, b, blind := appends("a"), appends("b", "a"), appends("b")
	slowRead, oldBackup := reads(), reads("a")
	slowRead[0].Since = -2 * time.Second
	oldBackup[0].Since, oldBackup[0].Due = -3*time.Second, -2*time.Second
	return []plantedHistory{
		{"two calls", "I35", "", inOrder(a, ends(history.Completed), b, reads("a", "b"))},
		{"a call is lost", "I35", "has seen [a]", inOrder(a, b, reads("a"))},
		{"a call appears twice", "I35", "has seen [a a]", inOrder(a, reads("a", "a"))},
		{"calls change places", "I35", "has seen [b a]", inOrder(a, b, reads("b", "a"))},
		{"a failed call leaves nothing", "I35", "", inOrder(a[:3], ends(history.Failed), reads())},
		{"a failed call appears", "I35", "has seen [a]", inOrder(a[:3], reads("a"))},
		{"a method sees an uncommitted call", "I35", "method of run b", inOrder(a[:3], b[:2])},
		{"a method misses a commit", "I35", "method of run b", inOrder(a, blind[:2])},
		{"an overtaken method doesn't complete", "I35", "", inOrder(blind[:1], a, blind[1:3])},
		{"an overtaken method completes", "I35", "earlier commits give [a]", inOrder(blind[:3], a, blind[3:])},
		{"a call completes twice", "I35", "twice", inOrder(a, appends("a"))},
		{"a call completes without its method", "I35", "has not returned", inOrder(a[:2], a[3:])},
		{"a run completes without its commit", "I35", "contradicts", inOrder(a[:3], ends(history.Completed))},
		{"a run fails with its commit", "I35", "contradicts", inOrder(a, ends(history.Failed))},
		{"a read overlaps a commit", "I35", "", inOrder(a, slowRead)},
		{"a backup contains a later commit", "I35", "has seen [a]", inOrder(a, oldBackup)},
		{"a call destroys its key", "I35", "", inOrder(a, storedCall("b", []string{"a"}, keyData{Destroys: true}), reads())},
		{"an import replaces the list", "I35", "", inOrder(a, replacement(keyData{List: []string{"x"}}), reads("x"))},
		{"a deleted list returns", "I35", "has seen [a]", inOrder(a, replacement(keyData{}), reads("a"))},
	}
}

// plantedTimerHistories returns the rows of plantedHistories for the timers and the expiry of stored keys.
func plantedTimerHistories() []plantedHistory {
	const s = time.Second
	sets := func(run string, t history.KeyTimer) []ev {
		t.Name = "n"
		return storedCall(run, nil, keyData{Timers: []history.KeyTimer{t}, Keep: s})
	}
	starts := func(clockError time.Duration) []ev {
		return one(ev{Kind: history.TimerStarted, Call: "t", Wall: clockError})
	}
	keeps := func(keep time.Duration) []ev { return storedCall("a", nil, keyData{Keep: keep}) }
	var (
		soon, late = sets("a", history.KeyTimer{ID: "t", Delay: s}), sets("a", history.KeyTimer{ID: "t", Delay: time.Hour})
		dated      = sets("a", history.KeyTimer{ID: "t", Date: 4 * s})
		rings      = appends("t")
		hasTimer   = stateRead(keyData{Timers: []history.KeyTimer{{ID: "t"}}})
		hasNone    = stateRead(keyData{})
		ended      = one(testEndedEvent)
		expires    = one(ev{Kind: history.KeyExpired})
		created    = one(ev{Kind: history.RunCreated, Run: "r"})
		final      = one(ev{Kind: history.RunFinal, Run: "r"})
	)
	rings[1].Mode = history.Timer
	return []plantedHistory{
		{"a timer commits", "I36", "", inOrder(soon, starts(0), rings, ended, hasNone)},
		{"a timer commits twice", "I36", "removed or done", inOrder(soon, rings, rings)},
		{"a timer stays after its commit", "I36", "has seen the timers [t]", inOrder(soon, rings, hasTimer)},
		{"a timer goes with its failed run", "I36", "has seen the timers []", inOrder(soon, starts(0), rings[:3], hasNone)},
		{"a cancelled timer commits", "I36", "removed or done", inOrder(soon, storedCall("b", nil, keyData{Cancels: []string{"n"}}), rings)},
		{"a replaced timer commits", "I36", "removed or done", inOrder(soon, sets("b", history.KeyTimer{ID: "u"}), rings)},
		{"the timer of a deleted key commits", "I36", "removed or done", inOrder(soon, replacement(keyData{}), rings)},
		{"the timer of a failed call starts", "I36", "no completed call", inOrder(soon[:3], starts(0))},
		{"a timer starts early", "I36", "early", inOrder(late, starts(0))},
		{"a clock that is ahead ends a delay", "I36", "", inOrder(late, starts(time.Hour))},
		{"a clock that is behind doesn't extend a delay", "I36", "", inOrder(soon, starts(-time.Hour))},
		{"a timer starts at its date", "I36", "", inOrder(dated, starts(0))},
		{"a timer starts before its date", "I36", "early", inOrder(dated, starts(-1))},
		{"a timer is tried again after the clock was set back", "I36", "", inOrder(dated, starts(0), starts(-time.Hour))},
		{"a timer never commits", "I36", "never changed", inOrder(soon, ended, hasTimer)},
		{"a timer outlasts the test", "I36", "", inOrder(late, ended, hasTimer)},

		{"a key expires", "I37", "", inOrder(created, keeps(2*s), final, expires)},
		{"a key expires early", "I37", "not after", inOrder(keeps(s+1), expires)},
		{"a commit doesn't renew a key", "I37", "not after", inOrder(keeps(2*s), keeps(2*s), expires)},
		{"a key without keep expires", "I37", "for ever", inOrder(keeps(s), keeps(0), expires)},
		{"a key expires with a timer", "I37", "with the timers", inOrder(late, expires)},
		{"a key expires during a call", "I37", "was unfinished", inOrder(keeps(s), created, expires, final)},
		{"a key expires during a retry", "I37", "was unfinished", inOrder(keeps(s), created, final, one(ev{Kind: history.Replayed, Run: "r"}), expires)},
		{"a key expires in the entry that ends its call", "I37", "", inLastEntry(inOrder(keeps(s), created, expires), final[0])},
	}
}
