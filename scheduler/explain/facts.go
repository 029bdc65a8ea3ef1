package explain

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// factsForReason returns a few facts which show that a reason for waiting applies to a task run, such as the unfinished
// parents or the workers without a required label.
func factsForReason(v *tenantWorkers, t *state.TaskRun, why cause.Reason) []string {
	if r, ok := v.Run(t.Run); ok && r.UsesKey() {
		if t.WaitsForKey {
			return deferralFacts(v.View, r.Sticky.ID, v.IsCall(t))
		}
		switch space := r.Sticky.ID.Space(); why.Code { //nolint:exhaustive // the other codes follow
		case cause.WorkersAtMax, cause.WorkersKeepKeys, cause.ResourceFull, cause.RoomReserved, cause.RoomHeldByCaller, cause.KeyTooLarge, cause.NoWorkerHasResource,
			cause.WorkerAvoided:
			return fullWorkerFacts(v, t, r.Sticky.ID)
		case cause.WorkersOutdated:
			return versionFacts(v, space)
		}
	}
	switch why.Code.Name() {
	case cause.ParentsPending.Name():
		return parentFacts(v.View, t, why.Code == cause.FailurePending)
	case cause.ConditionsPending.Name(): // the summary already names the conditions
		return nil
	case cause.RetryBackoff.Name():
		return reasonTexts(why)
	case cause.DispatchedNotStarted.Name():
		return []string{fmt.Sprintf("sent to %s %s ago", workerName(v.View, t.Worker), ageText(v.View, t.AssignedWall))}
	case cause.StepStreamClosed.Name():
		if why.Code == cause.NoStepStream {
			return workerFacts(v, t, false)
		}
	case cause.NoWorkerRegistered.Name():
		return similarActions(v, t)
	case cause.NoWorkerAlive.Name(), cause.SlotsFull.Name(), cause.LabelsUnmet.Name(), cause.SlotCostTooBig.Name():
		if p, ok := v.Pin(t.Run); !ok || why.Code != cause.PinWorkerTooSmall {
			return workerFacts(v, t, why.Code == cause.SlotsFull)
		} else if w, known := v.Worker(p.Worker); known {
			return []string{slotsFact(v.Task(t).Slots, w)}
		}
	}
	return pinFacts(v.View, t, why)
}

func reasonTexts(why cause.Reason) (out []string) {
	for _, of := range why.Causes {
		out = append(out, taskerror.FirstLine(say.Reason(of)))
	}
	return out
}

// parentFacts describes the state of each unfinished parent of a task run. If allUnfinished is true, it describes all
// other unfinished tasks of the run instead.
func parentFacts(v state.View, t *state.TaskRun, allUnfinished bool) []string {
	r := v.MustRun(t.Run)
	waits := map[int]bool{} // by index of the task; never iterated, because the order of a map is random
	for _, i := range v.Task(t).Parents {
		waits[i] = true
	}
	return firstFacts(func(yield func(string) bool) {
		for i, id := range r.Tasks {
			p, ok := v.TaskRun(id)
			isWanted := allUnfinished || waits[i]
			if !ok || p.Status.Final() || p.ID == t.ID || !isWanted {
				continue
			}
			text := v.Task(p).Name + " is " + p.Status.String()
			if p.Status.Held() {
				text += " on " + workerName(v, p.Worker)
			}
			if !yield(text) {
				return
			}
		}
	})
}

// similarActions lists the actions that workers have registered for the workflow of a task run without a matching
// worker. The usual cause of a missing action is a misspelt name.
func similarActions(v *tenantWorkers, t *state.TaskRun) []string {
	flow, _, _ := strings.Cut(v.Task(t).Action, ":")
	told := map[string]bool{} // never iterated, because the order of a map is random
	return firstFacts(func(yield func(string) bool) {
		for _, alike := range v.workerGroups() {
			w := alike.Workers[0]
			for _, a := range w.Actions {
				if strings.HasPrefix(a, flow+":") && !told[a] {
					if told[a] = true; !yield(fmt.Sprintf("%s has registered %q", w.Name, a)) {
						return
					}
				}
			}
		}
	})
}

// workerFacts lists the workers that have registered the action of the task run, and for each the reasons why it can't
// run the task. If onlyBusy is true, it lists only busy workers, which could run the task if they were idle.
func workerFacts(v *tenantWorkers, t *state.TaskRun, onlyBusy bool) []string {
	able := v.newCanRunCheck(t)
	return firstFacts(func(yield func(string) bool) {
		for _, w := range v.workers() {
			if onlyBusy && !able(w) {
				continue
			}
			reasons := objectionsTo(v.View, w, t)
			if len(reasons) > 0 && reasons[0].Code == cause.ActionMissing {
				continue
			}
			var against []string
			for _, why := range reasons {
				if text := objectionText(v.View, w, t, why); !slices.Contains(against, text) { // SlotsTooFew and SlotsTaken have the same text, which is listed once
					against = append(against, text)
				}
			}
			if len(against) > 0 && !yield(w.Name+": "+strings.Join(against, "; ")) {
				return
			}
		}
	})
}

// objectionText describes why a worker can't run a task: the requirement of the task, and the worker's own value.
func objectionText(v state.View, w *state.Worker, t *state.TaskRun, why cause.Reason) string {
	switch why.Code { //nolint:exhaustive // the other reasons need no details
	case cause.LabelMissing:
		return strings.Join(unmetLabels(v.Wishes(t), w.Labels), ", ")
	case cause.SlotsTooFew, cause.SlotsTaken:
		return slotsFact(v.Task(t).Slots, w)
	case cause.LeaseNotLive, cause.WorkerStopped:
		return leaseFact(v, w)
	case cause.PinnedElsewhere:
		return "is not the worker that the run is pinned to"
	case cause.WorkerTooSmallForKey:
		return lackOfAmountText(v, w, v.MustRun(t.Run).Sticky.ID)
	case cause.WorkerAtMax:
		if v.IsCall(t) {
			return "has reached max_keys"
		}
	case cause.ActionMissing:
		if v.IsCall(t) {
			return "doesn't have the method"
		}
	}
	return say.Reason(why)
}

// unmetLabels describes each required label that the worker does not have, with the worker's own value.
func unmetLabels(wishes []state.LabelWish, labels []state.Label) (out []string) {
	for i := range wishes {
		wish := &wishes[i]
		if !wish.Required || wish.IsMetBy(labels) {
			continue
		}
		has := "but the worker has none"
		for j := range labels {
			if labels[j].Key == wish.Label.Key {
				has = "but the worker has " + labels[j].Value()
			}
		}
		out = append(out, fmt.Sprintf("requires %s %s %s, %s", wish.Label.Key, comparators[wish.Comparator], wish.Label.Value(), has))
	}
	return out
}

var comparators = map[limpetv1.Comparator]string{ //nolint:gochecknoglobals // a table that is never changed
	limpetv1.Comparator_COMPARATOR_EQUAL: "=", limpetv1.Comparator_COMPARATOR_NOT_EQUAL: "!=",
	limpetv1.Comparator_COMPARATOR_GREATER: ">", limpetv1.Comparator_COMPARATOR_GREATER_OR_EQUAL: ">=",
	limpetv1.Comparator_COMPARATOR_LESS: "<", limpetv1.Comparator_COMPARATOR_LESS_OR_EQUAL: "<=",
}

// slotsFact describes how many slots are needed, and how many the worker has and uses.
func slotsFact(asks []definition.Slots, w *state.Worker) string {
	var parts []string
	for _, a := range asks {
		has := "but the worker has none of this type"
		if i := w.SlotIndex(a.Type); i >= 0 {
			has = fmt.Sprintf("%d of %d in use", w.Used[i].Units, w.Slots[i].Units)
		}
		parts = append(parts, fmt.Sprintf("needs %s, %s", slotText([]definition.Slots{a}), has))
	}
	return strings.Join(parts, ", ")
}

func leaseFact(v state.View, w *state.Worker) string {
	text := fmt.Sprintf("its lease has been %s for %s", w.Lease.State, roundedText(v.Now().Sub(w.Lease.Since)))
	if status := w.Status(); status == state.WorkerStopped || status == state.WorkerDrained {
		text = fmt.Sprintf("it %s %s ago", status, roundedText(v.Now().Sub(w.Lease.Since)))
	}
	if why := say.Lease(w.StatusReason()); why != "" {
		text += ": " + why
	}
	if w.Lease.Node != "" {
		text += " (last connected to " + string(w.Lease.Node) + ")"
	}
	return text
}

// pinFacts returns why the run is pinned to its worker, and facts about that worker, such as its lease or the task runs
// that use its slots.
func pinFacts(v state.View, t *state.TaskRun, why cause.Reason) []string {
	p, ok := v.Pin(t.Run)
	if !ok {
		return nil
	}
	var out []string
	isOfClass := fsm.BelongsToClass(v, t)
	if !isOfClass {
		out = append(out, pinReason(v, p))
	}
	w, ok := v.Worker(p.Worker)
	if !ok {
		return out
	}
	r := v.MustRun(t.Run)
	switch why.Code { //nolint:exhaustive // the code below adds the facts for all other reasons
	case cause.PinWorkerFull:
		return append(out, slotHolders(v, w, v.Task(t).Slots)...)
	case cause.PinLabelsUnmet:
		return append(out, unmetLabels(v.Wishes(t), w.Labels)...)
	case cause.PinWorkerDraining, cause.PinWorkerPaused, cause.PinWorkerDrained, cause.BehindInQueue:
		return out
	}
	if w.Lease.State != state.LeaseLive {
		out = append(out, leaseFact(v, w))
	}
	if p.Strategy == definition.StrategyHard && !isOfClass {
		out = append(out, "on_lost of the run is "+v.OnLost(r).String())
	}
	return out
}

// slotHolders lists the task runs that use slots of a worker, with one of the types in wanted.
func slotHolders(v state.View, w *state.Worker, wanted []definition.Slots) []string {
	isWanted := func(used definition.Slots) bool {
		return slices.ContainsFunc(wanted, func(s definition.Slots) bool { return s.Type == used.Type })
	}
	return firstFacts(func(yield func(string) bool) {
		for t := range v.Assignments(w.ID) {
			if !t.TakesSlots() || !slices.ContainsFunc(v.Task(t).Slots, isWanted) {
				continue
			}
			text := fmt.Sprintf("%s of run %s has used %s for %s", v.Task(t).Name, t.Run, slotText(v.Task(t).Slots), ageText(v, t.AssignedWall))
			if v.IsCall(t) {
				text = callSlotHolder(v, t)
			}
			if !yield(text) {
				return
			}
		}
	})
}

func slotText(slots []definition.Slots) string {
	var parts []string
	for _, s := range slots {
		noun := " slots"
		if s.Units == 1 {
			noun = " slot"
		}
		parts = append(parts, fmt.Sprintf("%d %s", s.Units, s.Type)+noun)
	}
	return strings.Join(parts, " and ")
}

// firstFacts returns up to maxFacts facts, and adds "and more" if there are others.
func firstFacts(all iter.Seq[string]) (out []string) {
	for text := range all {
		if len(out) == maxFacts {
			return append(out, "and more")
		}
		out = append(out, text)
	}
	return out
}

func ageText(v state.View, wall int64) string { return roundedText(time.Duration(v.Wall() - wall)) }

// roundedText rounds a duration so that people can read it.
func roundedText(d time.Duration) string {
	if d < time.Minute {
		return d.Round(100 * time.Millisecond).String()
	}
	return d.Round(time.Second).String()
}
