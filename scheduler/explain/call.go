package explain

import (
	"fmt"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file has the parts of explanations that differ for classes. They speak of calls, methods and keys, and leave out
// the pins and limits behind them. fsm/class_call_line.go describes the line of a key's calls.

// onWorkerOfKey explains why a call has its worker.
const onWorkerOfKey = "a call runs on the worker that has its key"

// classKind distinguishes plain spaces of sticky keys, classes with state in memory, and stored classes.
type classKind int

const (
	noClass classKind = iota
	memoryClass
	storedClass
)

// classKinds returns the classes of a tenant by name. Callers must not iterate over it, because the order of a map is random.
func classKinds(v state.View, tenant state.TenantID) map[string]classKind {
	kinds := map[string]classKind{}
	for _, class := range v.Classes(tenant) {
		if kinds[class.Name] = memoryClass; class.IsStored {
			kinds[class.Name] = storedClass
		}
	}
	return kinds
}

// savingText describes how the state of a key survives a move. The cluster doesn't know whether a class has
// the hook save.
func (k classKind) savingText() string {
	if k == storedClass {
		return "the cluster stores the state after each call"
	}
	return "the state is only in memory; before a key leaves, the worker calls `save` if the class has it"
}

// spaceNoun, runNoun and taskNoun return the words that the users of a space know.
func (k classKind) spaceNoun() string { return k.choose("class", "space") }
func (k classKind) runNoun() string   { return k.choose("call", "run") }
func (k classKind) taskNoun() string  { return k.choose("call", "task") }

func (k classKind) choose(forClass, other string) string {
	if k == noClass {
		return other
	}
	return forClass
}

// forCall returns the workers that matter for a call: all except the lost workers. If none of them has the method, it adds
// the worker with the method that was lost last.
func (c *tenantWorkers) forCall(t *state.TaskRun) *tenantWorkers {
	var latest *state.Worker
	hasMethod := func(w *state.Worker) bool { return slices.Contains(w.Actions, c.Task(t).Action) }
	isServed := false
	for _, w := range c.workers() {
		switch {
		case !hasMethod(w):
		case w.Lease.State != state.LeaseLost:
			isServed = true
		case latest == nil || w.Lease.Since > latest.Lease.Since:
			latest = w
		}
	}
	relevant := slices.DeleteFunc(slices.Clone(c.workers()), func(w *state.Worker) bool {
		return w.Lease.State == state.LeaseLost && (isServed || w != latest)
	})
	return &tenantWorkers{View: c.View, tenant: c.tenant, loaded: true, workersByID: relevant, groups: fsm.GroupWorkers(relevant)}
}

// factsForCall is like [factsForReason], for a call. It adds the call's place in the line of its key.
func factsForCall(v *tenantWorkers, t *state.TaskRun, why cause.Reason) []string {
	if front := fsm.CallAhead(v.View, t, why); front != nil {
		return say.LineAdvice(fsm.LineReason(v.View, front))
	}
	out, r := factsForReason(v.forCall(t), t, why), v.MustRun(t.Run)
	front := fsm.FrontCall(v.View, r.Sticky.ID)
	if front == nil || v.IsSharedCall(r) || fsm.CountCallsInLine(v.View, r.Sticky.ID) == 1 {
		return out
	}
	line := fsm.LineReason(v.View, front)
	return slices.Concat(out, []string{say.Reason(line)}, say.LineAdvice(line))
}

// objectionsTo is like [fsm.Objections]. A call has one task, so an objection to all its tasks would only repeat the others.
func objectionsTo(v state.View, w *state.Worker, t *state.TaskRun) []cause.Reason {
	all := fsm.Objections(v, w, t)
	if len(all) < 2 || !v.IsCall(t) {
		return all
	}
	return slices.DeleteFunc(all, func(why cause.Reason) bool { return why.Code == cause.WorkerNotForAll })
}

// callsFact describes the unfinished calls of a key.
func callsFact(v state.View, id state.KeyID) string {
	inLine := fsm.CountCallsInLine(v, id)
	shared := v.CountUnfinishedKeyRuns(id) - inLine
	front := fsm.FrontCall(v, id)
	if front == nil {
		return fmt.Sprintf("%d shared call(s)", shared+inLine)
	}
	line := fsm.LineReason(v, front)
	text := say.Reason(line)
	if inLine == 1 {
		text = fmt.Sprintf("`%s` %s", v.Task(front).Name, say.Reason(line.Causes[0]))
	}
	if shared > 0 {
		text += fmt.Sprintf("; also %d shared call(s)", shared)
	}
	return text
}

// delayOfKey is like [fsm.DelayOfRunningCall], for the next call of a key. It also names a suspect while no call runs.
func delayOfKey(v state.View, b *state.Binding) *cause.Reason {
	front := fsm.FrontCall(v, b.ID)
	if front != nil {
		if why := fsm.DelayOfRunningCall(v, front); why != nil {
			return why
		}
	}
	if b.SeemsBlocked {
		return new(cause.Because(cause.KeyMayBeBlocked, string(b.Interrupted)))
	}
	return nil
}

func delayFacts(why cause.Reason) []*limpetv1.ExplainedFact {
	if why.Code == cause.OwnCallUnfinished || why.Code == cause.FolderLocked {
		return facts("waits", say.Reason(why))
	}
	return facts("warning", say.Reason(why))
}

// removeRepeatedFacts removes the facts of a key's explanation that a reason contains too.
func removeRepeatedFacts(e *limpetv1.Explanation) {
	e.Facts = slices.DeleteFunc(e.GetFacts(), func(f *limpetv1.ExplainedFact) bool {
		return slices.ContainsFunc(e.GetReasons(), func(r *limpetv1.ExplainedReason) bool {
			isEvidence := f.GetTopic() == "calls" && slices.Contains(r.GetEvidence(), f.GetText())
			return r.GetSummary() == f.GetText() || isEvidence
		})
	})
}

// closingFacts is like [freeingFacts], for the key of a class.
func closingFacts(v state.View, b *state.Binding) (out []string) {
	if n := v.CountKeyRuns(b.ID, state.KeyStaying); n > 0 {
		out = append(out, fmt.Sprintf("%d call(s) must end on this worker first", n))
	}
	if b.LeavingSince != 0 {
		out = append(out, trafficFacts(v, b)...)
	}
	if r, ok := v.Run(b.FreeRun); ok {
		out = append(out, fmt.Sprintf("the worker must close the instance first; that is run %s, which is %s", r.ID, r.Status))
	}
	out = append(out, stuckFacts(v, b)...)
	if b.Phase == state.BindingDue || b.Phase == state.BindingDueWithRuns {
		out = append(out, "the worker closes the instances of other keys first")
	}
	return out
}

// callSlotHolder describes a call that uses a slot of its worker.
func callSlotHolder(v state.View, t *state.TaskRun) string {
	return fmt.Sprintf("`%s` of the key %q has run for %s", v.Task(t).Name, stickyKeyName(v.MustRun(t.Run)), ageText(v, t.AssignedWall))
}
