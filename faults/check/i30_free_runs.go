package check

import "github.com/limpet-dev/limpet/faults/history"

// FreeRuns checks invariant I30: while a worker holds the free run of a sticky key, no worker holds a HARD task of this key.
// After the free run was assigned, the binding gets no more tasks. Unless its worker is lost or has no instance, a key
// leaves a worker that has a free workflow only in the log entry in which a free run ends.
func FreeRuns(h history.History) []Violation {
	f := violationList{invariant: "I30"}
	type handOver struct {
		freeRun   string // the latest one; earlier ones were cancelled because the key stayed
		isFreeing bool   // the worker may have received a free run
	}
	handOvers, endedAt, losses := map[string]handOver{}, map[string]uint64{}, lossTracker{}
	var left []history.Event // the KeyUnbound events of this entry that need the end of the free run in Run
	followBindings(h, func(k *bindingTracker, e history.Event) {
		x := handOvers[e.Key]
		switch e.Kind {
		case history.KeyBound:
			handOvers[e.Key] = handOver{}
		case history.Assigned:
			if e.KeyState == history.Freeing {
				handOvers[e.Key] = handOver{x.freeRun, true}
			} else if x.isFreeing && e.KeyState != history.Away {
				f.add(e, "worker %s got task run %s after the free run of its key %s, without a new binding", e.Worker, e.TaskRun, e.Key)
			}
		case history.FreeRunCreated:
			handOvers[e.Key] = handOver{e.Run, x.isFreeing}
		case history.RunFinal:
			endedAt[e.Run] = e.Index
		case history.Lease:
			losses.record(e)
		case history.KeyUnbound:
			if e.Run = x.freeRun; !losses.isLost(e) && !hadNoInstance(e) && k.bound[e.Key].Task != "" {
				left = append(left, e)
			}
		}
	}, func(k *bindingTracker, _ history.Event) {
		for _, e := range left {
			if endedAt[e.Run] != e.Index {
				f.add(e, "key %s left worker %s without the end of a free run %s", e.Key, e.Worker, e.Run)
			}
		}
		left = nil
		checkTasksBesideFreeRuns(&f, k)
	})
	return f.list
}

func checkTasksBesideFreeRuns(f *violationList, k *bindingTracker) {
	for _, free := range k.held {
		for id, t := range k.held {
			if free.KeyState == history.Freeing && t.KeyState != history.Freeing && t.Key == free.Key && t.Strategy == history.Hard {
				t.At = max(t.At, free.At)
				f.add(t, "worker %s holds task run %s, while worker %s frees its key %s", t.Worker, id, free.Worker, t.Key)
				delete(k.held, id)
			}
		}
	}
}
