package check_test

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// plantedResourceHistories returns the rows of plantedHistories for resources.
func plantedResourceHistories() []plantedHistory {
	return slices.Concat(plantedAmountHistories(), plantedTurnHistories(), plantedEvictionHistories(), plantedAttemptHistories())
}

func declaredResource(total int64, maxKeys int, neverEvicts bool) ev {
	return ev{Kind: history.ResourceDeclared, Worker: "a", Amount: total, Slots: maxKeys, Class: &history.ClassOptions{NeverEvicts: neverEvicts}}
}

func plantedAmountHistories() []plantedHistory {
	instance := func(kind history.Kind, key string, amount int64) ev {
		return ev{Kind: kind, Worker: "a", Key: key, Fence: 1, Amount: amount}
	}
	withFirst := func(maxKeys int, later ...ev) history.History {
		first := []ev{declaredResource(10, maxKeys, false), instance(history.KeyBound, "m/1", 0), instance(history.LoadBegan, "m/1", 6)}
		return inEntries(append(first, later...)...)
	}
	var (
		granted, loads = instance(history.ClaimGranted, "n/2", 5), instance(history.LoadBegan, "n/2", 5)
		left, lost     = instance(history.KeyUnbound, "m/1", 0), leaseEvent(history.LeaseLost, history.ModeActive, 1)
	)
	afterFreeRun := func(status string) history.History {
		h := withFirst(0, ev{Kind: history.FreeRunCreated, Key: "m/1", Run: "f"}, left)
		return append(inLastEntry(h, ev{Kind: history.RunFinal, Run: "f", Status: status}), granted)
	}
	return []plantedHistory{
		{"two keys fill the total", "I46", "", withFirst(1, instance(history.ClaimGranted, "n/2", 4), instance(history.LoadBegan, "n/2", 4))},
		{"two classes exceed the total", "I46", "m/1 has 6", withFirst(0, granted)},
		{"a class exceeds max_keys", "I46", "max_keys 1", withFirst(1, instance(history.ClaimGranted, "m/2", 1))},
		{"a claim follows a close", "I46", "", withFirst(0, instance(history.InstanceClosed, "m/1", 0), granted, loads)},
		{"a claim overtakes a close", "I46", "claim-granted", afterFreeRun(history.Completed)},
		{"a claim follows a failed free run", "I46", "", afterFreeRun(history.Failed)},
		{"a claim follows a loss", "I46", "", withFirst(0, lost, left, granted)},
		{"a load overlaps with a lost instance", "I46", "load-began", withFirst(0, lost, left, granted, loads)},
	}
}

func plantedTurnHistories() []plantedHistory {
	const s = time.Second
	call := func(key string, amount int64) ev {
		return ev{Kind: history.RunCreated, Run: key, Key: key, Amount: amount}
	}
	loadAt := func(at time.Duration, neverEvicts bool, earlier ...ev) history.History {
		begin := []ev{{Kind: history.TurnsLimited, Limit: 10 * s, Due: 5 * s}, declaredResource(10, 0, neverEvicts), leaseEvent(history.LeaseLive, history.ModeActive, 1)}
		return slices.Concat(begin, earlier, one(ev{Kind: history.LoadBegan, Key: "k", Incarnation: "p", At: at}))
	}
	first := []ev{call("l", 1), call("k", 10), {Kind: history.LoadBegan, Key: "l", Incarnation: "p", At: s}}
	servedAt := func(at time.Duration) history.History {
		return history.History{
			{Kind: history.CallsRepeated, Key: "k", Limit: 10 * s, Due: 15 * s},
			{Kind: history.RunCreated, Run: "r", Key: "k", Mode: history.Method},
			{Kind: history.RunFinal, Run: "r", Status: history.Completed, At: at},
			{Kind: history.FaultsEnded, At: time.Hour},
		}
	}
	return []plantedHistory{
		{"a repeated call completes", "I47", "", servedAt(10 * s)},
		{"a repeated call completes too late", "I47", "none of its calls", servedAt(11 * s)},
		{"no further repeated call completes", "I47", "none of its calls", servedAt(4 * s)},
		{"a key waits for one turn", "I47", "", loadAt(15*s, false, call("k", 10))},
		{"a key starves", "I47", "more than 15s behind 0", loadAt(16*s, false, call("k", 10))},
		{"a key waits behind another", "I47", "", loadAt(25*s, false, first...)},
		{"a key starves behind another", "I47", "more than 25s behind 1", loadAt(26*s, false, first...)},
		{"a key is too large", "I47", "", loadAt(time.Hour, false, call("k", 11))},
		{"the worker never evicts", "I47", "", loadAt(time.Hour, true, call("k", 10))},
		{"a fault restarts the wait", "I47", "", loadAt(40*s, false, call("k", 10), ev{Kind: history.FaultBegin, At: s}, ev{Kind: history.FaultEnd, At: 30 * s})},
	}
}

func plantedEvictionHistories() []plantedHistory {
	room := func(kind history.Kind, amount int64, maxKeys int, holders ...history.Holder) history.History {
		return one(ev{Kind: kind, Key: "m/k", Amount: amount, Room: &history.Room{Total: 10, MaxKeys: maxKeys, Holders: holders}})
	}
	var (
		small     = history.Holder{Key: "m/small", Amount: 2, IsLeaving: true, IsEvicted: true}
		large     = history.Holder{Key: "n/large", Amount: 6, IsLeaving: true, IsEvicted: true}
		kept      = history.Holder{Key: "n/kept", Amount: 6, IsLeaving: true, IsEvicted: true, NeverEvicts: true}
		closing   = history.Holder{Key: "n/closing", Amount: 6, IsLeaving: true}
		finishing = history.Holder{Key: "n/finishing", Amount: 4, IsLeaving: true, IsFinishing: true}
		reserved  = history.Holder{Key: "n/waiting", Amount: 7, IsReserved: true}
		needless  = room(history.RoomReserved, 9, 0, large)
	)
	needless[0].Candidates = []string{"b"}
	return []plantedHistory{
		{"both evictions are needed", "I48", "", room(history.RoomReserved, 9, 0, small, large)},
		{"one eviction would do", "I48", "m/small was evicted", room(history.RoomReserved, 8, 0, small, large)},
		{"an eviction makes room in max_keys", "I48", "", room(history.RoomReserved, 8, 1, small, large)},
		{"a closing key would do", "I48", "fits beside it", room(history.RoomReserved, 8, 0, small, closing)},
		{"a closing key waits for a call", "I48", "", room(history.RoomReserved, 5, 0, small, finishing)},
		{"an older reservation needs room too", "I48", "", room(history.RoomReserved, 3, 0, small, reserved)},
		{"the key fits nowhere", "I48", "still doesn't fit", room(history.RoomReserved, 11, 0, small)},
		{"the key's class never evicts", "I48", "never evicts", room(history.RoomReserved, 9, 0, kept)},
		{"another worker has room", "I48", "[b] had room", needless},
		{"a key fits beside a reservation", "I48", "", room(history.AmountGranted, 3, 0, reserved)},
		{"a key takes reserved room", "I48", "n/waiting has reserved", room(history.AmountGranted, 4, 0, reserved)},
	}
}

func plantedAttemptHistories() []plantedHistory {
	ended := func(mode, status string) ev {
		return ev{Kind: history.Ended, Run: "r", TaskRun: "r", Worker: "a", Mode: mode, Status: status, Cause: "TASK_FAILED"}
	}
	call := func(run string, order int64) ev {
		return ev{Kind: history.RunCreated, Run: run, Key: "k", Mode: history.Method, Order: order, Slots: 2}
	}
	assigned := func(run string, fence int64) ev {
		return ev{Kind: history.Assigned, Run: run, TaskRun: run, Key: "k", Worker: "a", Fence: fence}
	}
	placed := func(candidates ...string) ev {
		return ev{Kind: history.KeyPlaced, Key: "k", Worker: "a", Candidates: candidates}
	}
	var (
		created, first   = call("r", 1), assigned("r", 1)
		refused, retried = ended(history.RefusedClaim, "QUEUED"), ended("", "QUEUED")
		failed, stays    = ended(history.FailedLoad, "QUEUED"), ended(history.FailedLoad, "QUEUED")
	)
	stays.Detail = history.StaysAfterFailedLoad
	triesAfter := func(pause time.Duration, keys ...string) history.History {
		h := one(ev{Kind: history.ResourceDeclared, Worker: "a", Detail: history.LoadsFail, Class: &history.ClassOptions{}})
		for _, key := range keys {
			h = append(h, ev{Kind: history.Assigned, TaskRun: "r", Key: key, Worker: "a", KeyState: history.Cold}, stays)
		}
		try := ev{Kind: history.KeyPlaced, Key: "m/new", Worker: "a", Candidates: []string{"b"}}
		h = append(h, try, try)
		h[len(h)-1].At = pause
		return h
	}
	return []plantedHistory{
		{"a refused call has all its attempts", "I49", "", inEntries(created, refused, retried, ended("", history.Failed))},
		{"a refusal uses a retry", "I49", "after 1 of 2 attempts", inEntries(created, refused, ended("", history.Failed))},
		{"a refusal fails the call", "I49", "is FAILED", inEntries(created, ended(history.RefusedClaim, history.Failed))},
		{"a call is refused twice", "I49", "no room either", inEntries(created, refused, refused)},
		{"another worker is asked after a loss", "I49", "", inEntries(created, refused, leaseEvent(history.LeaseLost, history.ModeActive, 1), refused)},
		{"a refused call keeps its place", "I34", "", inEntries(created, call("s", 2), first, refused, assigned("r", 2))},
		{"a refused call is overtaken", "I34", "before the earlier call r", inEntries(created, call("s", 2), first, refused, assigned("s", 2))},

		{"a key stays after a failed load", "I50", "has stayed", inEntries(first, failed, first)},
		{"an identity binds the key", "I50", "", inEntries(first, stays, first)},
		{"a key returns without need", "I50", "worker b had room", inEntries(first, failed, placed("b"))},
		{"a broken worker gets two keys at once", "I50", "the broken worker a", triesAfter(time.Second, "m/1", "m/2", "m/3")},
		{"a broken worker gets a key after a pause", "I50", "", triesAfter(30*time.Second, "m/1", "m/2", "m/3")},
		{"only two keys have failed", "I50", "", triesAfter(time.Second, "m/1", "m/2", "m/2")},
		{"no other worker has room", "I50", "", inEntries(first, failed, placed(), assigned("r", 2))},
		{"a call has completed since", "I50", "", inEntries(first, failed, ended("", history.Completed), placed("b"))},
	}
}
