package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// This file records the options of the live class, and finds the deadlines that follow from them. Each process repeats its
// options in an ordinary label, so that the observer doesn't depend on the options that the state machine has stored.

const labelClass = "class"

// methodPatience is how long a call waits for a worker that has its method.
const methodPatience = 2 * time.Second

// classOf returns the options of a worker's current process. The result ok is false if it has declared none.
func classOf(w *state.Worker) (c history.ClassOptions, ok bool) {
	i := slices.IndexFunc(w.Labels, func(l state.Label) bool { return l.Key == labelClass })
	if i < 0 {
		return c, false
	}
	_, err := fmt.Sscan(w.Labels[i].Text, &c.Version, &c.NeverEvicts, &c.KeepsUntilIdle)
	return c, err == nil
}

// isOutdated reports whether a worker that has a lease and isn't draining has a higher version of the class than w.
func isOutdated(v state.View, w *state.Worker) bool {
	own, ok := classOf(w)
	return ok && slices.ContainsFunc(slices.Collect(v.Workers()), func(other *state.Worker) bool {
		c, _ := classOf(other)
		return c.Version > own.Version && other.Lease.State != state.LeaseLost && other.Mode != state.ModeDraining
	})
}

// isOutdatedFor is like isOutdated, for one key. If the key's folder is on the disk of w, and has had no newer code, only the workers of
// this disk count.
func isOutdatedFor(v state.View, w *state.Worker, id state.KeyID) bool {
	own, _ := classOf(w)
	if f := v.ResidentFolder(id); f == nil || f.Disk != w.Disk || !f.Code.IsKnown || f.Code.Version > own.Version {
		return isOutdated(v, w)
	}
	return slices.ContainsFunc(slices.Collect(v.WorkersOfDisk(w.Tenant, w.Disk)), func(other *state.Worker) bool {
		c, _ := classOf(other)
		return c.Version > own.Version && !other.IsLostOrDraining()
	})
}

// folderOf returns the disk of a key's folder before or after the log entry, or nil.
func (d *entryDiff) folderOf(id state.KeyID) *history.Folder {
	if f := cmp.Or(d.before.ResidentFolder(id), d.view.ResidentFolder(id)); f != nil {
		return &history.Folder{Disk: f.Disk}
	}
	return nil
}

// recordClass records the options of a new process. The parameter old is nil for a new worker.
func (d *entryDiff) recordClass(old, w *state.Worker) {
	if c, ok := classOf(w); ok && (old == nil || old.Process != w.Process) {
		d.losses = append(d.losses, history.Event{Kind: history.ClassDeclared, Worker: string(w.ID), Class: &c, Folder: &history.Folder{Disk: w.Disk}})
	}
}

// hasOutdatedProcess reports whether a new process has replaced the process that had a binding, and is outdated before or after
// the log entry, or lacks the disk of the key's folder.
func (d *entryDiff) hasOutdatedProcess(b *state.Binding) bool {
	w, ok := d.view.Worker(b.Worker)
	return ok && w.Process != b.Process && slices.ContainsFunc([]state.View{d.before, d.view}, func(v state.View) bool {
		f := v.ResidentFolder(b.ID)
		return isOutdatedFor(v, w, b.ID) || (f != nil && f.Disk != w.Disk)
	})
}

// recordLastHandOver is called when a key begins to close because of a drain. A class that keeps its keys until they are idle
// may hand them over only in the last tenth of the drain, or in its last second.
func (d *entryDiff) recordLastHandOver(b *state.Binding) {
	w, ok := d.view.Worker(b.Worker)
	if !ok || w.DrainBy == 0 {
		return
	}
	c, _ := classOf(w)
	since, isKnown := d.observer.timesByInstant[w.DrainSince]
	if length := w.DrainBy.Sub(w.DrainSince); c.KeepsUntilIdle && isKnown {
		d.recordDeadline(history.Event{
			Kind: history.DeadlineExpired, Key: b.ID.Name(), Worker: string(w.ID), Cause: CauseLastHandOver,
			Since: since, Limit: length - max(length/10, time.Second), Due: since + length,
		})
	}
}

// Values of Cause in the DeadlineExpired events of the live class.
const (
	CauseLastHandOver = "the time for which a drain keeps a key"
	CauseNoMethod     = "the wait for a worker with the method"
)

// recordMissingMethod is called when a call has failed because no worker had its method.
func (d *entryDiff) recordMissingMethod(old, t *state.TaskRun) {
	if name := d.view.MustVersion(t.Version).Name; name != removedMethod {
		d.observer.fail("entry %d: the call %s has failed with %s, but all workers have the method %s", d.index, t.Run, t.Cause, name)
	}
	if since, ok := d.observer.timesByInstant[old.QueuedAt]; ok { // the call may have waited for its turn, so recordOverdue finds late failures
		d.recordDeadline(history.Event{Kind: history.DeadlineExpired, TaskRun: string(t.ID), Run: string(t.Run), Cause: CauseNoMethod, Since: since, Limit: methodPatience, Due: d.at})
	}
}

// hasKeyLeft reports whether an attempt was taken from its worker, because its key had to leave.
func hasKeyLeft(t *state.TaskRun, attempt int32) bool {
	return slices.ContainsFunc(t.Events(), func(e taskevent.Event) bool { return e.Attempt == attempt && e.Cause == cause.KeyLeft })
}

// noteGraceStart remembers the deadline of the drain in which the shared calls of a key get their grace. A later resume doesn't
// lengthen the grace.
func (d *entryDiff) noteGraceStart(b *state.Binding) {
	delete(d.observer.drainsAtGrace, b.ID)
	for _, v := range []state.View{d.before, d.view} {
		if w, ok := v.Worker(b.Worker); ok && w.DrainBy != 0 {
			d.observer.drainsAtGrace[b.ID] = w.DrainBy
		}
	}
}

// timeLeftInDrain returns the time until the deadline that noteGraceStart has noted for the key of a run, or 0 without one.
func (d *entryDiff) timeLeftInDrain(run state.RunID) time.Duration {
	if deadline, ok := d.observer.drainsAtGrace[d.before.MustRun(run).Sticky.ID]; ok {
		return max(1, deadline.Sub(d.view.Now()))
	}
	return 0
}

// callsWithoutMethod returns the calls of the removed method that must fail soon, because they only wait for a worker, and a
// worker serves their class.
func callsWithoutMethod(v state.View) (calls []*state.TaskRun) {
	isServed := slices.ContainsFunc(slices.Collect(v.Workers()), func(w *state.Worker) bool {
		_, ok := classOf(w)
		return ok && w.Lease.State == state.LeaseLive && w.Mode != state.ModeDraining && !isOutdated(v, w)
	})
	for r := range v.Runs(false) {
		t, ok := v.TaskRun(r.Tasks[0])
		if ok && isServed && t.Status == state.Queued && t.IsAssignable() && v.MustVersion(t.Version).Name == removedMethod {
			calls = append(calls, t)
		}
	}
	return calls
}
