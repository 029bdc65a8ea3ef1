package check_test

import "github.com/limpet-dev/limpet/faults/history"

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
		follows  = ev{Kind: history.Unpinned, Run: "r", Worker: "a", Key: "k", Cause: history.FollowsKey, Strategy: history.Hard}
		repinned = ev{Kind: history.Unpinned, Run: "r", Worker: "a", Key: "k", Cause: history.FollowsKey, Strategy: history.Hard, Mode: history.OnLost}
	)
	return []plantedHistory{
		{"a waiting run follows its key", "I2", "", inEntries(follows)},
		{"a started run follows its key from a lost worker", "I2", "", inEntries(cold, began, lost, follows, hardRunEvent(history.TaskBegin, "b"))},
		{"a started run follows its key from a live worker", "I2", "which is not lost", inEntries(cold, lost, returned, follows)},
		{"finished work follows its key", "I2", "had completed a task", inEntries(cold, ended, lost, follows)},
		{"finished work follows its key with repin", "I2", "", inEntries(cold, ended, lost, repinned)},
		{"finished work fails with its key", "I2", "", append(inEntries(cold, ended, lost, follows), ev{Kind: history.RunFinal, Run: "r", Index: 4})},
		{"a replayed run follows its key", "I2", "", inEntries(cold, ended, replayEvent, follows)},

		{"a key moves", "I28", "", inEntries(onA, cold, began, ended, unbound, onB)},
		{"a SOFT task is away", "I28", "", inEntries(onA, away)},
		{"two bindings", "I28", "bound to the workers a and b", inEntries(onA, onB)},
		{"a task on another worker", "I28", `is bound to "b"`, inEntries(onB, cold)},
		{"a key leaves its running task", "I28", `is bound to ""`, inEntries(onA, cold, unbound)},
		{"a task receives another fence", "I28", "and received", inEntries(onA, cold, keyedEvent(history.TaskBegin, "t", "a", history.Cold, 6))},

		{"a new binding with a new fence", "I29", "", inEntries(onA, cold, warm, unbound, onB, keyedEvent(history.Assigned, "v", "b", history.Cold, 6))},
		{"a new binding with the old fence", "I29", "needs at least 6", inEntries(onA, cold, unbound, onA, cold)},
		{"a fence falls", "I29", "needs at least 5", inEntries(onA, cold, keyedEvent(history.Assigned, "u", "a", history.Cold, 4))},
		{"two processes with one fence", "I29", "both received", inEntries(began, keyedEvent(history.TaskBegin, "u", "a", history.Warm, 5))},
		{"a fence for a task that is away", "I29", "is away", inEntries(keyedEvent(history.Assigned, "t", "b", history.Away, 5))},

		{"a hand-over", "I30", "", inEntries(onA, cold, ended, created, freeing, freed, unbound)},
		{"a lost worker frees nothing", "I30", "", inEntries(onA, warm, lost, unbound)},
		{"a task beside the free run", "I30", "frees its key", inEntries(onA, cold, created, freeing)},
		{"a key leaves during its free run", "I30", "before the end of a free run", inEntries(onA, created, freeing, unbound)},
		{"a warm key leaves without a free run", "I30", "before the end of a free run", inEntries(onA, warm, lost, returned, unbound)},

		{"a key takes the room of another", "I31", "", inEntries(onA, boundEvent("l", "a"), unboundEvent("l"), boundEvent("m", "a"), boundEvent("n", "b"))},
		{"one key too many", "I31", "has 3 keys", inEntries(onA, boundEvent("l", "a"), boundEvent("m", "a"))},

		{"warm after a completion", "I32", "", inEntries(onA, cold, reported, ended, warm)},
		{"warm before a completion", "I32", "is warm", inEntries(onA, cold, warm)},
		{"warm from an earlier binding", "I32", "is warm", inEntries(onA, cold, reported, ended, unbound, onA, warm)},
		{"warm from a task that was away", "I32", "is warm", inEntries(onA, away, reported, ended, warm)},
		{"cold after a completion", "I32", "is cold", inEntries(onA, cold, reported, ended, cold)},
	}
}
