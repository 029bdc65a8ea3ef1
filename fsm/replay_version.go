package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// chooseVersion decides in which version of its workflow a run continues. It changes to the latest one if the command asks
// for it. The replay of a whole run also does so if the run's own version was deleted.
func (p *ReplayPlan) chooseVersion(s state.View, c *limpetv1.ReplayTasks) *cause.Reason {
	r := p.Record.Run
	own, hasOwn := s.Version(r.Version)
	flow, exists := s.WorkflowByID(r.Workflow)
	switch {
	case !exists && (p.isPast || c.GetLatest()):
		return new(cause.Because(cause.RunWorkflowGone))
	case hasOwn && len(own.Tasks) != len(r.Tasks):
		return new(cause.Because(cause.RecordUnfit))
	case !exists || flow.Latest == r.Version:
		return nil
	case hasOwn && (!c.GetLatest() || !r.Status.Final()):
		p.IsOutdated = true
		return nil
	}
	latest := s.MustVersion(flow.Latest)
	repeatsAll := !c.GetKeepCompleted() && len(slices.Compact(slices.Sorted(slices.Values(p.chosen)))) == len(r.Tasks)
	hasOneTask := len(r.Tasks) == 1 && len(latest.Tasks) == 1
	switch {
	case !hasOwn && !hasOneTask && (!repeatsAll || len(p.Record.Steps) > 0):
		return new(cause.Because(cause.RunTasksUnknown, flow.Name))
	case !hasOwn && !repeatsAll && !c.GetLatest():
		return new(cause.Because(cause.RunVersionGone, flow.Name))
	case !placesAlike(p.Record, own, latest):
		return new(cause.Because(cause.LatestPlacesOtherwise, flow.Name))
	case len(s.Unserved(latest)) > 0:
		return new(cause.Because(cause.WorkflowNotServed, s.Unserved(latest)[0]))
	}
	p.Record, p.HasMoved = recordInVersion(p.Record, own, latest), true
	p.chosen = allTaskIndexes(p.Record.Run)
	return nil
}

// placesAlike reports whether the pin and the sticky key of a run are right for another version. from is nil if the run's
// version was deleted.
func placesAlike(a *state.Archived, from, to *state.Version) bool {
	if from != nil {
		return from.Sticky == to.Sticky && from.KeySpace == to.KeySpace && from.KeyExpression == to.KeyExpression && batchTaskOf(from) == batchTaskOf(to)
	}
	if a.Run.Sticky != nil {
		return batchTaskOf(to) == ""
	}
	isPinnedAlike := a.Pin == nil || a.Pin.Strategy == to.Sticky || a.Run.NamedWorker != "" && to.Sticky == definition.StrategyNone
	return to.KeyExpression == "" && isPinnedAlike
}

// recordInVersion returns a copy of a finished run for another version. A task with the same name keeps its task run, with its
// ID, result and steps. New tasks get blocked task runs, and the task runs of removed tasks are dropped. If from is nil,
// the names are unknown, and tasks keep their positions.
func recordInVersion(a *state.Archived, from, to *state.Version) *state.Archived {
	r := *a.Run
	r.Version, r.Tasks = to.ID, nil
	out := &state.Archived{Run: &r, Pin: a.Pin}
	isKept, keepsSteps := map[state.TaskRunID]bool{}, map[state.TaskRunID]bool{} // never iterated, because the order of a map is random
	for i, old := range matchTasks(a, from, to) {
		t := state.TaskRun{ID: state.TaskRunID(ids.Derive(string(r.ID), "task/"+string(to.ID)+"/"+itoa(i))), Run: r.ID, Tenant: r.Tenant}
		if old != nil {
			t = *old
			isKept[t.ID] = true
			keepsSteps[t.ID] = from == nil || !from.Tasks[old.Index].Durable || to.Tasks[i].Durable
		}
		t.Version, t.Index, t.Conds = to.ID, i, nil
		r.Tasks, out.Tasks = append(r.Tasks, t.ID), append(out.Tasks, &t)
	}
	out.Logs = filtered(a.Logs, func(l *state.LogLine) bool { return isKept[l.Task] })
	out.Chunks = filtered(a.Chunks, func(c *state.Chunk) bool { return isKept[c.Task] })
	out.Children = filtered(a.Children, func(child *state.ChildKey) bool { return isKept[child.Parent()] })
	out.DurableLogs = filtered(a.DurableLogs, func(l *state.DurableLog) bool { return keepsSteps[l.Task] })
	out.Steps = filtered(a.Steps, func(x *state.DurableStep) bool { return keepsSteps[x.Task] })
	return out
}

// matchTasks returns the task run that each task of the version to continues, or nil for a new task.
func matchTasks(a *state.Archived, from, to *state.Version) []*state.TaskRun {
	matches := make([]*state.TaskRun, len(to.Tasks))
	// The task run of a single task has the ID of its run, so it must stay even if the task was renamed.
	if from == nil || len(a.Tasks) == 1 && len(to.Tasks) == 1 {
		copy(matches, a.Tasks)
		return matches
	}
	byName := map[string]*state.TaskRun{} // never iterated, because the order of a map is random
	for i, t := range a.Tasks {
		byName[from.Tasks[i].Name] = t
	}
	for i := range to.Tasks {
		if t := byName[to.Tasks[i].Name]; t != nil && (t.Index == from.OnFailure) == (i == to.OnFailure) {
			matches[i] = t
		}
	}
	return matches
}

// filtered returns a new list with the items for which keep returns true.
func filtered[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(x T) bool { return !keep(x) })
}
