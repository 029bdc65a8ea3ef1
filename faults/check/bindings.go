package check

import "github.com/limpet-dev/limpet/faults/history"

// bindingTracker follows the sticky keys of a history.
type bindingTracker struct {
	bound map[string]history.Event // key -> its KeyBound event
	held  map[string]history.Event // task run with a key -> its Assigned event, until the assignment ends
}

// followBindings reads a history. It calls onEvent before it records each event, and afterEntry after each log entry that
// has changed a binding or assigned a task with a key. The order of the changes within an entry is unknown, so most rules
// can only be checked there. Both functions may be nil.
func followBindings(h history.History, onEvent, afterEntry func(*bindingTracker, history.Event)) {
	k := &bindingTracker{bound: map[string]history.Event{}, held: map[string]history.Event{}}
	var change *history.Event // the latest change of the current entry
	endEntry := func() {
		if change != nil && afterEntry != nil {
			afterEntry(k, *change)
		}
		change = nil
	}
	for i := range h {
		e := &h[i]
		if change != nil && e.Index > change.Index && e.Seq != 0 {
			endEntry()
		}
		if onEvent != nil {
			onEvent(k, *e)
		}
		switch {
		case e.Kind == history.KeyBound:
			k.bound[e.Key], change = *e, e
		case e.Kind == history.KeyUnbound:
			delete(k.bound, e.Key)
			change = e
		case e.Kind == history.FenceRenewed:
			change = e
		case e.Kind == history.Assigned && e.Key != "":
			k.held[e.TaskRun], change = *e, e
		case e.Kind == history.Ended:
			delete(k.held, e.TaskRun)
		}
	}
	endEntry()
}

// lossTracker maps each worker to its latest Lease event, with the Index of the latest entry that lost the lease or began the
// hand-over of a lost worker.
type lossTracker map[string]history.Event

func (l lossTracker) record(e history.Event) {
	// A drained worker can connect again, but it gets no tasks until it is resumed. So it stays lost for its keys.
	if why := l[e.Worker].Cause; e.Mode == history.ModeDraining && (why == history.Drained || why == history.DrainDeadline) {
		return
	}
	if e.Status != history.LeaseLost && !l.beginsLostHandOver(e) {
		e.Index = l[e.Worker].Index
	}
	l[e.Worker] = e
}

// beginsLostHandOver reports whether a Lease event, which isn't recorded yet, begins the hand-over of a lost worker. Its
// keys can then leave without a free run, even if the worker connects again in the same log entry.
func (l lossTracker) beginsLostHandOver(e history.Event) bool {
	old := l[e.Worker]
	return old.Status == history.LeaseLost && old.Mode != history.ModeDraining && e.Op == history.OpHandOver
}

// isLost reports whether the worker of an event is lost, or was lost and has returned within the event's log entry. For a
// key that leaves an outdated process, the process with its state is lost.
func (l lossTracker) isLost(e history.Event) bool {
	lease := l[e.Worker]
	hasJustReturned := lease.Index != 0 && lease.Index == e.Index
	return e.Mode == history.OutdatedProcess || lease.Status == history.LeaseLost || hasJustReturned
}
