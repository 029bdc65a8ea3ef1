package check_test

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

func boundEvent(key, worker string) ev {
	return ev{Kind: history.KeyBound, Key: key, Worker: worker, Slots: 2, Task: "forget"}
}

func unboundEvent(key string) ev { return ev{Kind: history.KeyUnbound, Key: key, Worker: "a"} }

// keyedEvent returns an event about a task run of a HARD run with the key "k".
func keyedEvent(kind history.Kind, task, worker, state string, fence int64) ev {
	return ev{Kind: kind, Run: "r", TaskRun: task, Worker: worker, Incarnation: task, Strategy: history.Hard, Key: "k", KeyState: state, Fence: fence}
}

// inEntries gives each event its own log entry.
func inEntries(events ...ev) history.History {
	for i := range events {
		events[i].Index, events[i].Seq = uint64(i+1), uint64(i+1)
	}
	return events
}

// inLastEntry adds an event to the last log entry of a history.
func inLastEntry(h history.History, e ev) history.History {
	e.Index, e.Seq = h[len(h)-1].Index, h[len(h)-1].Seq
	return append(h, e)
}

// plantedKeyHistories returns the rows of plantedHistories for sticky keys.
func plantedKeyHistories() []plantedHistory {
	var (
		onA, onB = boundEvent("k", "a"), boundEvent("k", "b")
		unbound  = unboundEvent("k")
		cold     = keyedEvent(history.Assigned, "t", "a", history.Cold, 5)
		warm     = keyedEvent(history.Assigned, "u", "a", history.Warm, 5)
		began    = keyedEvent(history.TaskBegin, "t", "a", history.Cold, 5)
		away     = ev{Kind: history.Assigned, TaskRun: "t", Worker: "b", Strategy: history.Soft, Key: "k", KeyState: history.Away}
		reported = ev{Kind: history.Report, Op: history.OpCompleted, TaskRun: "t"}
		ended    = ev{Kind: history.Ended, Run: "r", TaskRun: "t", Status: history.Completed}
		created  = ev{Kind: history.FreeRunCreated, Run: "f", Key: "k"}
		freeing  = keyedEvent(history.Assigned, "free", "a", history.Freeing, 0)
		freed    = ev{Kind: history.RunFinal, Run: "f"}
		lost     = leaseEvent(history.LeaseLost, history.ModeActive, 1)
		returned = leaseEvent(history.LeaseLive, history.ModeActive, 2)
		draining = leaseEvent(history.LeaseLive, history.ModeDraining, 1)
		drained  = ev{Kind: history.Lease, Worker: "a", Status: history.LeaseLost, Mode: history.ModeDraining, Cause: history.Drained}
		child    = ev{Kind: history.StepStored, Run: "r", TaskRun: "t", From: "child"}
		replayed = ev{Kind: history.OK, Op: history.OpReplay, Run: "r"}
		refused  = ev{Kind: history.Refused, Op: history.OpReplay, Run: "r"}
		follows  = ev{Kind: history.Unpinned, Run: "r", Worker: "a", Key: "k", Cause: history.FollowsKey, Strategy: history.Hard}
		repinned = ev{Kind: history.Unpinned, Run: "r", Worker: "a", Key: "k", Cause: history.FollowsKey, Strategy: history.Hard, Mode: history.OnLost}
	)
	ending := func(status string) history.History {
		return inLastEntry(inEntries(onA, created, unbound), ev{Kind: history.RunFinal, Run: "f", Status: status})
	}
	call := func(run string, order int64, key, parent string) ev {
		return ev{Kind: history.RunCreated, Run: run, Order: order, Key: key, Parent: parent, TaskRun: parent, Mode: history.Method}
	}
	start := func(run string) ev {
		return ev{Kind: history.Assigned, Run: run, TaskRun: run, Worker: "a", Key: "k", Fence: 5}
	}
	var (
		first, second, child3 = call("1", 1, "k", ""), call("2", 2, "k", ""), call("3", 3, "k", "1")
		ordinary              = ev{Kind: history.RunCreated, Run: "1", Order: 1, Key: "k"}
		otherKey              = call("1", 1, "l", "")
	)
	borrows := func(task, lender string) ev {
		return ev{Kind: history.Assigned, Worker: "a", TaskRun: task, Lender: lender}
	}
	chain := history.History{{Kind: history.WorkerStart, Worker: "a", Slots: 1}, borrows("p", ""), borrows("t", "p"), borrows("g", "t"), ended}
	return []plantedHistory{
		{"a grandchild keeps a borrowed slot", "I10", "", slices.Concat(chain, history.History{began})},
		{"a grandchild doesn't return a borrowed slot", "I10", "assignments take 2", slices.Concat(chain, history.History{{Kind: history.Ended, TaskRun: "g"}, borrows("u", "")})},

		{"a waiting run follows its key", "I2", "", inEntries(follows)},
		{"a started run follows its key from a lost worker", "I2", "", inEntries(cold, began, lost, follows, hardRunEvent(history.TaskBegin, "b"))},
		{"a started run follows its key from a live worker", "I2", "which is not lost", inEntries(cold, lost, returned, follows)},
		{"finished work follows its key", "I2", "had finished work", inEntries(cold, ended, lost, follows)},
		{"a durable task with a child follows its key", "I2", "had finished work", inEntries(cold, child, lost, follows)},
		{"a restarted run follows its key", "I2", "", inEntries(cold, ended, ev{Kind: history.Restarted, Run: "r"}, cold, child, lost, follows)},
		{"finished work follows its key with repin", "I2", "", inEntries(cold, ended, lost, repinned)},
		{"finished work fails with its key", "I2", "", inLastEntry(inEntries(cold, ended, lost, follows), ev{Kind: history.RunFinal, Run: "r"})},
		{"a replayed run follows its key", "I2", "", inEntries(cold, ended, replayEvent, follows)},
		{"a replayed run follows its key later", "I2", "", inEntries(cold, ended, replayEvent, replayed, follows)},
		{"a replayed run has started again", "I2", "which is not lost", inEntries(cold, ended, replayEvent, replayed, warm, follows)},
		{"a run follows its key after a refused replay", "I2", "which is not lost", inEntries(cold, replayEvent, refused, follows)},

		{"a draining worker serves its key", "fit", "", inEntries(onA, draining, cold)},
		{"a draining worker gets a new key", "fit", "which is draining", inLastEntry(inEntries(draining, onA), cold)},

		{"a draining worker gets the key of its task's child", "fit", "", inLastEntry(inEntries(start("1"), draining, child3, onA), start("2"))},
		{
			"a draining worker gets the child of an ended task", "fit", "which is draining",
			inLastEntry(inEntries(start("1"), draining, child3, ev{Kind: history.Ended, TaskRun: "1"}, onA), start("3")),
		},

		{"a key moves", "I28", "", inEntries(onA, cold, began, ended, unbound, onB)},
		{"a SOFT task is away", "I28", "", inEntries(onA, away)},
		{"two bindings", "I28", "bound to the workers a and b", inEntries(onA, onB)},
		{"a task on another worker", "I28", `is bound to "b"`, inEntries(onB, cold)},
		{"a key leaves its running task", "I28", `is bound to ""`, inEntries(onA, cold, unbound)},
		{"a task receives another fence", "I28", "and received", inEntries(onA, cold, keyedEvent(history.TaskBegin, "t", "a", history.Cold, 6))},
		{"a HARD task is away", "I28", "that it is away", inEntries(onA, keyedEvent(history.Assigned, "t", "a", history.Away, 0))},
		{"a task without a key receives one", "I28", "and received", inEntries(ev{Kind: history.Assigned, TaskRun: "t"}, began)},
		{"a free run receives the fence", "I28", "", inEntries(onA, cold, ended, freeing, keyedEvent(history.TaskBegin, "free", "a", history.Freeing, 5))},
		{"a free run receives an old fence", "I28", "and received", inEntries(onA, cold, ended, freeing, keyedEvent(history.TaskBegin, "free", "a", history.Freeing, 4))},

		{"a new binding with a new fence", "I29", "", inEntries(onA, cold, warm, unbound, onB, keyedEvent(history.Assigned, "v", "b", history.Cold, 6))},
		{"a new binding with the old fence", "I29", "needs at least 6", inEntries(onA, cold, unbound, onA, cold)},
		{"a fence falls", "I29", "needs at least 5", inEntries(onA, cold, keyedEvent(history.Assigned, "u", "a", history.Cold, 4))},
		{"two processes with one fence", "I29", "both received", inEntries(began, keyedEvent(history.TaskBegin, "u", "a", history.Warm, 5))},
		{"a fence for a task that is away", "I29", "is away", inEntries(keyedEvent(history.Assigned, "t", "b", history.Away, 5))},

		{"a new fence", "I29", "", inEntries(onA, cold, ev{Kind: history.FenceReceived, Key: "k", KeyState: history.Cold, Order: 5, Fence: 6})},
		{"a new fence that is the old one", "I29", "has received 5", inEntries(onA, cold, ev{Kind: history.FenceReceived, Key: "k", Order: 5, Fence: 5})},
		{"the old fence after a new one", "I29", "needs at least 6", inEntries(onA, cold, ev{Kind: history.FenceRenewed, Key: "k", Fence: 6}, warm)},

		{"a hand-over", "I30", "", inLastEntry(inEntries(onA, cold, ended, created, freeing, unbound), freed)},
		{"a key stays before its free run was assigned", "I30", "", inEntries(onA, created, freed, warm)},
		{"a key stays after its free run", "I30", "without a new binding", inEntries(onA, created, freeing, ev{Kind: history.Ended, TaskRun: "free"}, freed, warm)},
		{"a key leaves after a withdrawn free run", "I30", "without the end of a free run", inEntries(onA, created, freed, unbound)},
		{"a lost worker frees nothing", "I30", "", inEntries(onA, warm, lost, unbound)},
		{"a drained worker that is connected frees nothing", "I30", "", inEntries(onA, warm, drained, draining, unbound)},
		{"a key leaves a resumed worker", "I30", "without the end of a free run", inEntries(onA, warm, drained, returned, draining, unbound)},
		{"a task beside the free run", "I30", "frees its key", inEntries(onA, cold, created, freeing)},
		{"a key leaves during its free run", "I30", "without the end of a free run", inEntries(onA, created, freeing, unbound)},
		{"a key leaves without a free run", "I30", "without the end of a free run", inEntries(onA, cold, ended, lost, returned, unbound)},

		{"a key takes the room of another", "I31", "", inEntries(onA, boundEvent("l", "a"), unboundEvent("l"), boundEvent("m", "a"), boundEvent("n", "b"))},
		{"one key too many", "I31", "has 3 keys", inEntries(onA, boundEvent("l", "a"), boundEvent("m", "a"))},

		{"warm after a completion", "I32", "", inEntries(onA, cold, reported, ended, warm)},
		{"warm before a completion", "I32", "is warm", inEntries(onA, cold, warm)},
		{"warm from an earlier binding", "I32", "is warm", inEntries(onA, cold, reported, ended, unbound, onA, warm)},
		{"warm from a task that was away", "I32", "is warm", inEntries(onA, away, reported, ended, warm)},
		{"cold after a completion", "I32", "is cold", inEntries(onA, cold, reported, ended, cold)},

		{"a free run completes", "I33", "", ending(history.Completed)},
		{"a free run fails", "I33", "", ending(history.Failed)},
		{"a free run is cancelled", "I33", "unsaved", ending(history.Cancelled)},
		{"an operator discards the state", "I33", "", append(history.History{{Kind: history.Invoke, Op: history.OpDiscardState, Run: "f"}}, ending(history.Cancelled)...)},
		{"a key leaves a lost worker", "I33", "", inEntries(onA, lost, unbound)},
		{"a lost worker hands over and returns", "I33", "", inLastEntry(inEntries(onA, lost, handingOver(draining)), unbound)},
		{"a lost worker has handed over at once", "I33", "", inLastEntry(inEntries(onA, lost, handingOver(drained)), unbound)},
		{"a lost worker returns, and drains until idle", "I33", "unsaved", inLastEntry(inEntries(onA, lost, draining), unbound)},
		{"a lost worker only returns", "I33", "unsaved", inLastEntry(inEntries(onA, lost, returned), unbound)},
		{"a drain ends before the free run", "I33", "unsaved", inLastEntry(inEntries(onA, drained), unbound)},
		{"a key leaves during a restart", "I33", "unsaved", inEntries(onA, drained, ev{Kind: history.KeyUnbound, Key: "k", Worker: "a", Mode: history.MustAwaitRestart})},
		{
			"a key is released during a restart", "I33", "",
			inLastEntry(inEntries(onA, drained), ev{Kind: history.KeyUnbound, Key: "k", Worker: "a", Mode: history.MayLeaveRestart}),
		},

		{"calls start in order", "I34", "", inEntries(first, second, start("1"), start("2"))},
		{"a call overtakes", "I34", "before the earlier call 1", inEntries(first, second, start("2"))},
		{"the earlier call was cancelled", "I34", "", inEntries(first, second, ev{Kind: history.RunFinal, Run: "1"}, start("2"))},
		{"a method's own call overtakes", "I34", "before the earlier call 2", inEntries(first, start("1"), second, child3, start("3"))},
		{"a method's own call overtakes in a drain", "I34", "before the earlier call 2", inEntries(first, start("1"), draining, second, child3, start("3"))},
		{"an ordinary task waits for the call", "I34", "", inEntries(ordinary, start("1"), second, child3, start("3"))},
		{"the call of another key overtakes", "I34", "before the earlier call 2", inEntries(otherKey, start("1"), second, child3, start("3"))},
		{"a closing key waits for the call", "I34", "", inEntries(otherKey, start("1"), ev{Kind: history.KeyClosing, Key: "l"}, second, child3, start("3"))},
		{"a draining worker waits for the call", "I34", "", inEntries(otherKey, start("1"), draining, second, child3, start("3"))},
	}
}

func handingOver(lease ev) ev {
	lease.Op = history.OpHandOver
	return lease
}
