package explain

import (
	"cmp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// maxHistorySpans limits the number of periods in the history of a wait. No history is returned for a wait that is
// shorter than minHistoryWait, in nanoseconds.
const (
	maxHistorySpans = 12
	minHistoryWait  = int64(50 * time.Millisecond)
)

// waitSpan is a period in which a task run waited for one reason. It ends where the next one begins.
type waitSpan struct {
	code string
	from int64
}

// unpinnedAssignmentReasons contains the scheduler's reasons for assignments of unpinned runs, which could use any worker.
var unpinnedAssignmentReasons = map[string]bool{scheduler.ReasonParent: true, scheduler.ReasonLabels: true, scheduler.ReasonLeastLoaded: true} //nolint:gochecknoglobals // never changed

// waitHistory returns the reasons why the latest attempt of a task run had to wait for a worker, and for how long each
// reason applied. Task runs don't store this, because too many of them may wait. The result is derived from the state
// changes that each worker records. So runs with a sticky key have no history: workers don't record which keys they had.
func waitHistory(v *tenantWorkers, t *state.TaskRun, primary string) []*limpetv1.ReasonSpan {
	from, to := t.QueuedWall, cmp.Or(t.AssignedWall, t.FinishedWall, v.Wall())
	waits := t.Status == state.Queued
	if waits {
		to = v.Wall()
	}
	if from == 0 || t.Status == state.Backoff || to-from < minHistoryWait {
		return nil
	}
	if r, ok := v.Run(t.Run); ok && r.UsesKey() {
		return nil
	}
	var spans []waitSpan
	p, isPinned := v.Pin(t.Run)
	hadNoPinInWait := !isPinned || (p.Wall >= to && p.From == "")
	wasAssignedUnpinned := !waits && t.AssignedWall != 0 && unpinnedAssignmentReasons[t.Reason]
	switch {
	case hadNoPinInWait, wasAssignedUnpinned:
		spans = unpinnedWaitSpans(v, t, from, to)
	case p.Wall >= to: // the run was pinned to this worker only after the wait
		spans = pinnedWaitSpans(v.View, p.From, from, to)
	case p.Wall > from && p.From == "":
		spans = append(unpinnedWaitSpans(v, t, from, p.Wall), pinnedWaitSpans(v.View, p.Worker, p.Wall, to)...)
	case p.Wall > from:
		spans = append(pinnedWaitSpans(v.View, p.From, from, p.Wall), pinnedWaitSpans(v.View, p.Worker, p.Wall, to)...)
	default:
		spans = pinnedWaitSpans(v.View, p.Worker, from, to)
	}
	if waits && len(spans) > 0 {
		spans[len(spans)-1].code = primary
	}
	spans = slices.CompactFunc(spans, func(a, b waitSpan) bool { return a.code == b.code })
	spans = spans[max(0, len(spans)-maxHistorySpans):]
	out := make([]*limpetv1.ReasonSpan, len(spans))
	for i, s := range spans {
		end := to
		if i+1 < len(spans) {
			end = spans[i+1].from
		}
		x := &limpetv1.ReasonSpan{Code: s.code, FromMs: toMillis(s.from), ToMs: toMillis(end)}
		x.Seconds = time.Duration(end - s.from).Seconds() //det:ok reported only, not replicated
		if waits && i == len(spans)-1 {
			x.ToMs = 0
		}
		out[i] = x
	}
	return out
}

func toMillis(wall int64) int64 { return wall / int64(time.Millisecond) }

// pinnedWaitSpans returns the reasons why a task run had to wait for its pinned worker between from and to, such as a
// lost lease or a pause.
func pinnedWaitSpans(v state.View, id state.WorkerID, from, to int64) []waitSpan {
	w, ok := v.Worker(id)
	if !ok {
		return []waitSpan{{cause.PinWorkerLost.Name(), from}}
	}
	out := []waitSpan{{cause.PinWorkerFull.Name(), from}}
	for _, c := range w.Past {
		if last := &out[len(out)-1]; c.Wall <= last.from { // of several changes at the same time, only the last counts
			last.code = pinWaitCode(c)
		} else if c.Wall < to {
			out = append(out, waitSpan{pinWaitCode(c), c.Wall})
		}
	}
	return out
}

func pinWaitCode(c state.WorkerChange) string {
	switch {
	case c.Lease == state.LeaseLost:
		return cause.PinWorkerLost.Name()
	case c.Lease == state.LeaseSuspect:
		return cause.PinStreamDown.Name()
	case c.Drained || c.Mode == state.ModeDraining:
		return cause.PinWorkerDraining.Name()
	case c.Mode == state.ModePaused:
		return cause.PinWorkerPaused.Name()
	}
	return cause.PinWorkerFull.Name()
}

// unpinnedWaitSpans returns why no worker was available between from and to, for a task run that any worker may take:
// no worker was registered, none accepted task runs, or all were busy.
func unpinnedWaitSpans(v *tenantWorkers, t *state.TaskRun, from, to int64) []waitSpan {
	type step struct {
		at           int64
		known, takes int
	}
	var steps []step
	able := v.newCanRunCheck(t)
	begin := step{at: from} // the numbers of workers when the wait began: the sum of all earlier changes
	add := func(at int64, known, takes int) {
		if at <= from {
			begin.known, begin.takes = begin.known+known, begin.takes+takes
		} else if at < to {
			steps = append(steps, step{at, known, takes})
		}
	}
	for _, w := range v.workers() {
		if !able(w) {
			continue
		}
		add(w.RegisteredWall, 1, 0)
		took := false
		for _, c := range w.Past {
			if takes := c.AcceptedRuns(); takes != took {
				by := 1
				if !takes {
					by = -1
				}
				took = takes
				add(c.Wall, 0, by)
			}
		}
	}
	steps = append(steps, begin)
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	out := []waitSpan{{cause.NoWorkerRegistered.Name(), from}}
	known, takes := 0, 0
	for i, s := range steps {
		known, takes = known+s.known, takes+s.takes
		if nextIsSimultaneous := i+1 < len(steps) && steps[i+1].at == s.at; s.at >= to || nextIsSimultaneous {
			continue
		}
		code := cause.SlotsFull
		switch {
		case known == 0:
			code = cause.NoWorkerRegistered
		case takes == 0:
			code = cause.NoWorkerAlive
		}
		switch last := &out[len(out)-1]; {
		case last.from == s.at:
			last.code = code.Name()
		case last.code != code.Name():
			out = append(out, waitSpan{code.Name(), s.at})
		}
	}
	return out
}
