package check

import "github.com/limpet-dev/limpet/faults/history"

// FreeRuns checks invariant I30: while a worker holds the free run of a sticky key, no worker holds a HARD task of this key.
// A warm key leaves a worker that has a free workflow only after a free run has ended, or after the worker was lost.
func FreeRuns(h history.History) []Violation {
	f := violationList{invariant: "I30"}
	type handOver struct {
		isWarm  bool
		freeRun string
	}
	handOvers, ended, losses := map[string]handOver{}, map[string]bool{}, lossTracker{}
	var left []history.Event // the KeyUnbound events of this entry that need the end of the free run in Run
	followBindings(h, func(k *bindingTracker, e history.Event) {
		x := handOvers[e.Key]
		switch e.Kind {
		case history.KeyBound:
			handOvers[e.Key] = handOver{}
		case history.Assigned:
			if x.isWarm = x.isWarm || e.KeyState == history.Warm; ended[x.freeRun] {
				x.freeRun = "" // the free run was cancelled, and the key stays
			}
			handOvers[e.Key] = x
		case history.FreeRunCreated:
			x.freeRun = e.Run
			handOvers[e.Key] = x
		case history.RunFinal:
			ended[e.Run] = true
		case history.Lease:
			losses.record(e)
		case history.KeyUnbound:
			if e.Run = x.freeRun; !losses.isLost(e) && (x.freeRun != "" || x.isWarm && k.bound[e.Key].Task != "") {
				left = append(left, e)
			}
		}
	}, func(k *bindingTracker, _ history.Event) {
		for _, e := range left {
			if !ended[e.Run] {
				f.add(e, "key %s left worker %s before the end of a free run %s", e.Key, e.Worker, e.Run)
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
