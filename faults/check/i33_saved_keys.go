package check

import "github.com/limpet-dev/limpet/faults/history"

// SavedKeys checks invariant I33: a sticky key leaves a live worker only after the worker has executed its free run, unless a
// deadline has passed, or an operator has asked to discard the state. A free run that has failed was executed, or has
// missed a deadline. A worker whose drain completes counts as live, and so does a worker that restarts with its keys.
// A key without an instance has no state to save.
func SavedKeys(h history.History) []Violation {
	f := violationList{invariant: "I33"}
	freeRuns, statuses, mayBeCancelled, losses := map[string]string{}, map[string]string{}, map[string]bool{}, lossTracker{}
	handsOverWhileLost := map[string]bool{}
	var left []history.Event // the KeyUnbound events of this entry, with the latest free run in Run
	followBindings(h, func(k *bindingTracker, e history.Event) {
		switch {
		case e.Kind == history.KeyBound:
			delete(freeRuns, e.Key)
		case e.Kind == history.FreeRunCreated:
			freeRuns[e.Key] = e.Run
		case e.Kind == history.RunFinal:
			statuses[e.Run] = e.Status
		case e.Kind == history.Invoke && e.Op == history.OpDiscardState, e.Kind == history.Report && e.Op == history.OpCancelled && !history.Final(statuses[e.Run]):
			mayBeCancelled[e.Run] = true
		case e.Kind == history.Lease:
			handsOverWhileLost[e.Worker] = losses.beginsLostHandOver(e)
			losses.record(e)
		case e.Kind == history.KeyUnbound && k.bound[e.Key].Task != "" && !hadNoInstance(e):
			lease := losses[e.Worker]
			hasJustDrained := lease.Cause == history.Drained && lease.Index == e.Index && e.Mode != history.MayLeaveRestart && !handsOverWhileLost[e.Worker]
			if !losses.isLost(e) || hasJustDrained || e.Mode == history.MustAwaitRestart {
				e.Run = freeRuns[e.Key]
				left = append(left, e)
			}
		}
	}, func(*bindingTracker, history.Event) {
		for _, e := range left {
			if status := statuses[e.Run]; status != history.Completed && status != history.Failed && !mayBeCancelled[e.Run] {
				f.add(e, "key %s left the live worker %s unsaved: its free run %q is %q", e.Key, e.Worker, e.Run, status)
			}
		}
		left = nil
	})
	return f.list
}

// hadNoInstance reports whether the key of a KeyUnbound event needed no free run.
func hadNoInstance(e history.Event) bool {
	return e.Mode == history.RefusedClaim || e.Mode == history.DroppedInstance
}
