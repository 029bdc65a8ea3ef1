package check_test

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// plantedSharedCallHistories returns the rows of plantedHistories for shared calls. See inOrder for the times.
func plantedSharedCallHistories() []plantedHistory {
	starts := func(run, mode string) []ev {
		return []ev{{Kind: history.RunCreated, Run: run, Mode: mode}, {Kind: history.Pinned, Run: run}, {Kind: history.Assigned, Run: run, TaskRun: run}}
	}
	peeks := func(id string, seen ...string) []ev {
		events := storedCall(id, seen, keyData{})
		events[1].Kind = history.SharedMethodBegan
		return events
	}
	seconds := func(n int) []ev { return slices.Repeat(one(ev{Kind: history.Lease}), n) }
	var (
		a, rings        = appends("a"), peeks("t")
		setsTimer       = storedCall("a", nil, keyData{Timers: []history.KeyTimer{{ID: "t"}}})
		shared, running = starts("s", history.SharedMethod), starts("o", history.Method)
		closes, ends    = one(ev{Kind: history.KeyClosing}), []ev{{Kind: history.Ended, Run: "o"}, {Kind: history.RunFinal, Run: "o"}}
		follows         = one(ev{Kind: history.Unpinned, Run: "s", Cause: history.FollowsKey})
		stopped         = append(one(ev{Kind: history.Ended, Run: "s", Cause: history.KeyLeft}), follows...)
		fault           = one(ev{Kind: history.FaultBegin})
	)
	stoppedBefore := func(left time.Duration) []ev {
		return append(one(ev{Kind: history.Ended, Run: "s", Cause: history.KeyLeft, Limit: left}), follows...)
	}
	rings[1].Mode = history.Timer
	return []plantedHistory{
		{"a shared call follows its closing key", "I2", "", inOrder(shared, closes, follows)},
		{"a shared call leaves its open key", "I2", "which is not lost", inOrder(shared, follows)},
		{"an ordinary call follows its closing key", "I2", "which is not lost", inOrder(starts("s", history.Method), closes, follows)},

		{"a commit overtakes a shared call", "I35", "", inOrder(peeks("s")[:2], a, peeks("s")[2:], stateRead(keyData{List: []string{"a"}}))},
		{"a shared call sees an uncommitted call", "I35", "shared method of run s", inOrder(a[:3], peeks("s", "a"))},
		{"a shared call misses a commit", "I35", "shared method of run s", inOrder(a, peeks("s"))},
		{"a shared call ends its timer", "I36", "", inOrder(setsTimer, rings, stateRead(keyData{}))},
		{"a timer completes two shared calls", "I36", "removed or done", inOrder(setsTimer, rings, rings)},
		{"a shared call leaves the expiry as it is", "I37", "", inOrder(storedCall("a", nil, keyData{Keep: 5 * time.Second}), peeks("s"), one(ev{Kind: history.KeyExpired}))},

		{"a shared call is stopped in time", "I38", "", inOrder(shared, closes, seconds(4), stopped, seconds(9))},
		{"a shared call is stopped early", "I38", "stopped after 4s", inOrder(shared, closes, seconds(3), stopped)},
		{"a near deadline shortens the time", "I38", "", inOrder(shared, closes, stoppedBefore(3*time.Second))},
		{"a distant deadline doesn't", "I38", "stopped after 1s", inOrder(shared, closes, stoppedBefore(time.Minute))},
		{"a shared call keeps its key", "I38", "only for shared calls", inOrder(shared, closes, seconds(7))},
		{"the child of a free run keeps its key", "I38", "", inOrder([]ev{
			{Kind: history.RunCreated, Run: "f", KeyState: history.Freeing}, {Kind: history.RunCreated, Run: "s", Parent: "f", Mode: history.SharedMethod},
		}, shared[1:], closes, seconds(7))},
		{"a fault delays the end of a shared call", "I38", "", inOrder(shared, closes, fault, seconds(9))},
		{"the time begins with the end of the last call", "I38", "", inOrder(shared, running, closes, seconds(9), ends, seconds(4), stopped)},
		{"the time begins with the closing", "I38", "stopped after 1s", inOrder(shared, running, closes, seconds(9), ends, stopped)},
		{"a shared call is stopped beside a call", "I38", "still has an ordinary run", inOrder(shared, running, closes, seconds(9), stopped)},
		{"a shared call of an open key is stopped", "I38", "no shared call of a closing key", inOrder(shared, seconds(9), stopped)},
		{"a shared call reaches a closing key", "I38", "", inLastEntry(inOrder(running, closes, shared[:1]), shared[1])},
		{"a shared call waits for a running call", "I38", "waits for the next worker", inOrder(running, closes, shared[:1])},
		{"a shared call waits for a free run", "I38", "", inOrder(running, closes, ends, shared[:1])},
	}
}

// plantedOptionHistories returns the rows of plantedHistories for the options of classes and methods.
func plantedOptionHistories() []plantedHistory {
	declares := func(worker string, c history.ClassOptions) ev {
		return ev{Kind: history.ClassDeclared, Worker: worker, Class: &c}
	}
	lease := func(status, mode string) ev { return ev{Kind: history.Lease, Worker: "b", Status: status, Mode: mode} }
	var (
		old, newer = declares("a", history.ClassOptions{Version: 1}), declares("b", history.ClassOptions{Version: 2})
		live, onA  = lease(history.LeaseLive, history.ModeActive), boundEvent("k", "a")
		call       = keyedEvent(history.Assigned, "t", "a", history.Cold, 5)
		once       = ev{Kind: history.RunCreated, Run: "r", Mode: history.OnceMethod}
		keeps      = declares("a", history.ClassOptions{NeverEvicts: true})
		closes     = func(why string) ev { return ev{Kind: history.KeyClosing, Key: "k", Worker: "a", Cause: why} }
		outdated   = ev{Kind: history.KeyUnbound, Key: "k", Worker: "a", Mode: history.OutdatedProcess}
	)
	on := func(disk string, e ev) ev {
		e.Folder = &history.Folder{Disk: disk}
		return e
	}
	newerCall := []ev{{Kind: history.RunCreated, Run: "r", Key: "k", Mode: history.Method}, {Kind: history.Ended, Run: "r", Worker: "b", Status: history.Completed}}
	return []plantedHistory{
		{"the newer worker has another disk", "I39", "", inEntries(on("x", old), on("y", newer), live, on("x", onA))},
		{"the newer worker has the same disk", "I39", "with version 1", inEntries(on("x", old), on("x", newer), live, on("x", onA))},
		{"newer code has had the folder", "I39", "with version 1", inEntries(on("x", old), on("y", newer), live, newerCall[0], newerCall[1], on("x", onA))},

		{"a key leaves an outdated process", "I30", "", inEntries(onA, call, outdated)},
		{"a key leaves an outdated process", "I33", "", inEntries(onA, call, outdated)},

		{"a key goes to the newest version", "I39", "", inEntries(old, newer, live, boundEvent("k", "b"))},
		{"a key goes to an older version", "I39", "the live worker b", inEntries(old, newer, live, onA)},
		{"the newer worker is suspect", "I39", "the suspect worker b", inEntries(old, newer, live, lease(history.LeaseSuspect, history.ModeActive), onA)},
		{"the newer worker is lost", "I39", "", inEntries(old, newer, live, lease(history.LeaseLost, history.ModeActive), onA)},
		{"the newer worker drains", "I39", "", inEntries(old, newer, live, lease(history.LeaseLive, history.ModeDraining), onA)},
		{"the newer worker arrives in the same entry", "I39", "", inLastEntry(inEntries(old, newer, live), onA)},
		{"a key stays on an older version", "I39", "", inEntries(old, onA, call, newer, live, call)},
		{"a key goes to a new process with an older version", "I39", "with version 1", inEntries(old, onA, call, newer, live, old, call)},

		{"an at-most-once call runs again", "I40", "assigned again", inEntries(once, call, call)},
		{"an at-most-once call is replayed", "I40", "", inEntries(once, call, ev{Kind: history.Replayed, Run: "r"}, call)},
		{"another call runs again", "I40", "", inEntries(ev{Kind: history.RunCreated, Run: "r", Mode: history.Method}, call, call)},

		{"a kept key is evicted", "I41", "never evicts", inEntries(keeps, onA, closes(history.KeyEvicted))},
		{"a kept key is idle", "I41", "", inEntries(keeps, onA, closes("idle"))},
		{"the next process evicts", "I41", "", inEntries(keeps, old, onA, closes(history.KeyEvicted))},
	}
}
