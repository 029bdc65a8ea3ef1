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
	expiresOnLoad := one(ev{Kind: history.KeyExpired, Cause: history.LoadedForExpiry})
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
		{"a parked key expires before a call that came too late", "I37", "", inOrder(keeps(s), created, expiresOnLoad, final)},
		{"a parked key expires before a call that came in time", "I37", "was unfinished", inOrder(keeps(2*s), created, expiresOnLoad, final)},
		{"a parked key expires before a retry that came too late", "I37", "", inOrder(created, final, keeps(s), one(ev{Kind: history.Replayed, Run: "r"}), expiresOnLoad)},
		{"a parked key expires during a call", "I37", "was unfinished", inOrder(keeps(s), created, one(ev{Kind: history.Assigned, Run: "r"}), expiresOnLoad, final)},
		{"a key expires during a retry", "I37", "was unfinished", inOrder(keeps(s), created, final, one(ev{Kind: history.Replayed, Run: "r"}), expires)},
		{"a key expires in the entry that ends its call", "I37", "", inLastEntry(inOrder(keeps(s), created, expires), final[0])},
	}
}

// plantedEventHistories returns the rows of plantedHistories for the events of stored keys.
func plantedEventHistories() []plantedHistory {
	publishes := func(id, cursor string, events ...string) []ev {
		call := storedCall(id, nil, keyData{Events: events})
		call[1].Data.Cursor = cursor
		return call
	}
	destroys := func(cursor string, events ...string) []ev {
		call := publishes("d", cursor, events...)
		call[2].Data.Destroys = true
		return call
	}
	read := func(data keyData) []ev {
		return one(ev{Kind: history.EventsRead, Op: history.OpReadState, Data: &data})
	}
	reads := func(cursor string, events ...string) []ev { return read(keyData{Cursor: cursor, Events: events}) }
	a, b, blind := publishes("a", "s.0", "1", "2"), publishes("b", "s.2", "3"), publishes("b", "t.0", "3")
	imports, backup := replacement(keyData{List: []string{"x"}}), reads("era.2", "1", "2")
	backup[0].Op = history.OpBackup
	shared := publishes("s", "s.0")
	shared[1].Kind = history.SharedMethodBegan
	stores := func(id, cursor string) []ev {
		return inOrder(storedCall(id, nil, keyData{List: []string{"x"}}), read(keyData{List: []string{"x"}, Cursor: cursor}))
	}
	watches := func(status string, events ...string) []ev {
		return one(ev{Kind: history.EventsWatched, Status: status, Since: -time.Hour, Data: &keyData{Cursor: "s.2", Events: events}})
	}
	return []plantedHistory{
		{"a watcher gets the next events", "I42", "", inOrder(a, b, publishes("c", "s.3", "4"), watches("", "3"))},
		{"a watcher misses an event", "I42", "the events [4]", inOrder(a, b, publishes("c", "s.3", "4"), watches("", "4"))},
		{"a watcher gets an event again", "I42", "the events [2 3]", inOrder(a, b, watches("", "2", "3"))},
		{"a watcher gets the event of a failed call", "I42", "the events [3]", inOrder(a, b[:3], watches("", "3"))},
		{"an import resets a watcher", "I42", "", inOrder(a, b, imports, watches(history.WatchReset, "3"))},
		{"a commit resets a watcher", "I42", "has kept its events", inOrder(a, b, watches(history.WatchReset))},
		{"each state without events has a stream", "I42", "", inOrder(stores("a", "s.0"), replacement(keyData{}), stores("b", "t.0"))},
		{"a cursor without events outlives its state", "I42", "an earlier stream", inOrder(stores("a", "s.0"), replacement(keyData{}), stores("b", "s.0"))},
		{"two calls publish", "I42", "", inOrder(reads("none.0"), a, b, reads("s.3", "1", "2", "3"))},
		{"an event is lost", "I42", "the events [1 3]", inOrder(a, b, reads("s.3", "1", "3"))},
		{"events change places", "I42", "the events [2 1]", inOrder(a, reads("s.2", "2", "1"))},
		{"events appear twice", "I42", "the events [1 2 1 2]", inOrder(a, reads("s.4", "1", "2", "1", "2"))},
		{"a failed call publishes", "I42", "the events [1 2]", inOrder(a[:3], reads("s.2", "1", "2"))},
		{"a cursor repeats an event", "I42", "the cursor s.1", inOrder(a, publishes("b", "s.1")[:2])},
		{"a cursor skips an event", "I42", "the cursor s.3", inOrder(a, publishes("b", "s.3")[:2])},
		{"a cursor belongs to another list", "I42", "the cursor s.0", inOrder(blind[:1], storedCall("a", nil, keyData{List: []string{"a"}, Events: []string{"1"}}),
			one(ev{Kind: history.MethodBegan, Run: "b", TaskRun: "b", Data: &keyData{List: []string{"a"}, Cursor: "s.0"}}))},
		{"an overtaken cursor completes", "I42", "earlier commits end with event 2", inOrder(blind[:3], a, blind[3:])},
		{"a shared call has an earlier cursor", "I42", "", inOrder(shared[:3], a, shared[3:])},
		{"a deletion overtakes a cursor", "I42", "", inOrder(a, b[:3], replacement(keyData{}), b[3:], reads("t.1", "3"))},
		{"the first call names another stream", "I42", "begin with s", inOrder(a, reads("t.2", "1", "2"))},
		{"a backup has other cursors", "I42", "", inOrder(a, backup)},
		{"destroy with events continues", "I42", "", inOrder(a, destroys("s.2", "3"), reads("s.3", "3"))},
		{"destroy without events begins again", "I42", "", inOrder(a, destroys("s.2"), blind, reads("t.1", "3"))},
		{"old cursors fit a new stream", "I42", "an earlier stream", inOrder(a, destroys("s.2"), publishes("b", "s.0", "3"))},
		{"an import ends the events", "I42", "", inOrder(a, imports, read(keyData{List: []string{"x"}, Cursor: "i.1"}))},
		{"events survive an import", "I42", "the events [1 2]", inOrder(a, imports, read(keyData{List: []string{"x"}, Cursor: "s.2", Events: []string{"1", "2"}}))},
	}
}
