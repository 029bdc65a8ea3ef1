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
// for it, or if the run's class has become stored. The replay of a whole run also does so if the run's own version was deleted.
func (p *ReplayPlan) chooseVersion(s state.View, c *limpetv1.ReplayTasks) *cause.Reason {
	r := p.Record.Run
	own, hasOwn := s.Version(r.Version)
	flow, exists := s.WorkflowByID(r.Workflow)
	hasBecomeStored := hasOwn && !own.Stored && s.IsStoredMethod(r.Workflow)
	wantsLatest := c.GetLatest() || hasBecomeStored
	switch {
	case !exists && (p.isPast || c.GetLatest()):
		return new(cause.Because(cause.RunWorkflowGone))
	case hasOwn && len(own.Tasks) != len(r.Tasks):
		return new(cause.Because(cause.RecordUnfit))
	case !exists || flow.Latest == r.Version:
		return nil
	case hasOwn && (!wantsLatest || !r.Status.Final()):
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
	if hasOwn && c.GetKeepCompleted() {
		if why := checkRenamedTask(p.Record, own, latest); why != nil {
			return why
		}
	}
	p.Record, p.HasMoved = recordInVersion(p.Record, own, latest), true
	p.chosen = allTaskIndexes(p.Record.Run)
	return nil
}

// checkRenamedTask returns a reason if the version to lacks a completed task, and has a new one. The task may only have
// another name, and would then run again.
func checkRenamedTask(a *state.Archived, from, to *state.Version) *cause.Reason {
	matches, added := matchTasks(a, from, to), ""
	isKept := make([]bool, len(a.Tasks))
	for i, old := range matches {
		if old != nil {
			isKept[old.Index] = true
		} else if i != to.OnFailure {
			added = to.Tasks[i].Name
		}
	}
	for i, t := range a.Tasks {
		if added != "" && !isKept[i] && t.Status == state.Completed && i != from.OnFailure {
			return new(cause.Because(cause.LatestMayRenameTask, to.Name, from.Tasks[i].Name, added))
		}
	}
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
	isPinnedOnlyByName := a.Run.NamedWorker != "" && to.Sticky == definition.StrategyNone
	isPinnedAlike := a.Pin == nil || a.Pin.Strategy == to.Sticky || isPinnedOnlyByName
	return to.KeyExpression == "" && isPinnedAlike
}

// recordInVersion returns a copy of a finished run for another version. A task with the same name keeps its task run, with its
// result and steps. New tasks get blocked task runs, and the task runs of removed tasks are dropped. If from is nil, the names
// are unknown, and tasks keep their positions.
//
// A task run also keeps its ID, except that it has the ID of its run if and only if it is the only one.
func recordInVersion(a *state.Archived, from, to *state.Version) *state.Archived {
	r := *a.Run
	r.Version, r.Tasks = to.ID, nil
	out := &state.Archived{Run: &r, Pin: a.Pin, LacksChildren: a.LacksChildren}
	// The maps contain the new IDs of the task runs that stay, and of those that also keep their steps. They are never
	// iterated, because the order of a map is random.
	kept, keptSteps := map[state.TaskRunID]state.TaskRunID{}, map[state.TaskRunID]state.TaskRunID{}
	for i, old := range matchTasks(a, from, to) {
		t := state.TaskRun{Run: r.ID, Tenant: r.Tenant}
		if old != nil {
			t = *old
		}
		if len(to.Tasks) == 1 {
			t.ID = state.TaskRunID(r.ID)
		} else if old == nil || len(a.Tasks) == 1 {
			t.ID = state.TaskRunID(ids.Derive(string(r.ID), "task/"+itoa(int64(r.FinishedAt))+"/"+itoa(i)))
		}
		if old != nil {
			if kept[old.ID] = t.ID; from == nil || !from.Tasks[old.Index].Durable || to.Tasks[i].Durable {
				keptSteps[old.ID] = t.ID
			}
		}
		t.Version, t.Index, t.Conds = to.ID, i, nil
		r.Tasks, out.Tasks = append(r.Tasks, t.ID), append(out.Tasks, &t)
	}
	out.Logs = withTaskIDs(a.Logs, kept, func(l *state.LogLine) *state.TaskRunID { return &l.Task })
	out.Chunks = withTaskIDs(a.Chunks, kept, func(c *state.Chunk) *state.TaskRunID { return &c.Task })
	out.DurableLogs = withTaskIDs(a.DurableLogs, keptSteps, func(l *state.DurableLog) *state.TaskRunID { return &l.Task })
	out.Steps = withTaskIDs(a.Steps, keptSteps, func(x *state.DurableStep) *state.TaskRunID { return &x.Task })
	for _, child := range a.Children {
		if parent := kept[child.Parent()]; parent != "" {
			out.Children = append(out.Children, &state.ChildKey{Key: string(parent) + child.Key[len(child.Parent()):], Run: child.Run})
		}
	}
	return out
}

// matchTasks returns the task run that each task of the version to continues, or nil for a new task.
func matchTasks(a *state.Archived, from, to *state.Version) []*state.TaskRun {
	matches := make([]*state.TaskRun, len(to.Tasks))
	// A single task that was renamed is still the same task.
	if isSingleTask := len(a.Tasks) == 1 && len(to.Tasks) == 1; from == nil || isSingleTask {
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

// withTaskIDs returns copies of the objects whose task runs are in newIDs, with the new IDs. taskOf returns the field with the ID.
func withTaskIDs[T any](list []*T, newIDs map[state.TaskRunID]state.TaskRunID, taskOf func(*T) *state.TaskRunID) (out []*T) {
	for _, x := range list {
		if id := newIDs[*taskOf(x)]; id != "" {
			out = append(out, new(*x))
			*taskOf(out[len(out)-1]) = id
		}
	}
	return out
}
