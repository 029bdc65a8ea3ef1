package explain

import (
	"fmt"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Key explains a sticky key: when it leaves its worker, and why its first waiting run waits.
// The caller sets the state.
func (x Explainer) Key(v state.View, id state.KeyID) *limpetv1.Explanation {
	e := &limpetv1.Explanation{Kind: kindKey, Id: id.Name(), Name: id.Name()}
	setStateAge(e, unknownDuration)
	kind := classKinds(v, id.Tenant())[id.Space()]
	if _, isStored := v.StoredKey(id); isStored { // its class may not be registered
		kind = storedClass
	}
	if kind != noClass {
		e.ClassName = id.Space()
	}
	runs := []*state.Run{v.OldestKeyRun(id, state.KeyStaying), v.OldestKeyRun(id, state.KeyReady), v.OldestKeyRun(id, state.KeyDeferred)}
	if b, ok := v.Binding(id); ok {
		if e.Facts = x.bindingFacts(v, b, kind); b.Phase == state.BindingIdle {
			setStateAge(e, v.Now().Sub(b.IdleSince))
		}
		if why := delayOfKey(v, b); why != nil {
			e.Facts = append(e.Facts, delayFacts(*why)...)
		}
		if free, ok := v.Run(b.FreeRun); ok {
			runs[0] = free // a key with a free run has no started runs
		}
	} else {
		e.Facts = facts("worker", "none yet; the worker that gets its next "+kind.taskNoun()+" holds the key")
	}
	e.Facts = append(e.Facts, folderFacts(v, id)...)
	switch {
	case !v.KeyHasRuns(id):
	case kind != noClass:
		e.Facts = append(e.Facts, facts("calls", callsFact(v, id))...)
	default:
		e.Facts = append(e.Facts, facts("runs", fmt.Sprintf("%d started, %d not started", v.CountKeyRuns(id, state.KeyStaying), countWaitingRuns(v, id)))...)
	}
	for _, r := range runs {
		if r == nil {
			continue
		}
		if of := x.Run(v, r); len(of.GetReasons()) > 0 {
			e.RunId, e.Workflow, e.Primary, e.Reasons = of.GetRunId(), of.GetWorkflow(), of.GetPrimary(), of.GetReasons()
			e.Workers, e.MoreWorkers, e.Queue, e.Method = of.GetWorkers(), of.GetMoreWorkers(), of.GetQueue(), of.GetMethod()
			break
		}
	}
	if kind != noClass {
		removeRepeatedFacts(e)
	}
	return e
}

func facts(topic string, texts ...string) (out []*limpetv1.ExplainedFact) {
	for _, text := range texts {
		out = append(out, &limpetv1.ExplainedFact{Topic: topic, Text: text})
	}
	return out
}

func countWaitingRuns(v state.View, id state.KeyID) int {
	return v.CountKeyRuns(id, state.KeyReady) + v.CountKeyRuns(id, state.KeyDeferred)
}

// bindingFacts describes the worker of a key, when the key leaves it, and whether its state is saved then.
func (x Explainer) bindingFacts(v state.View, b *state.Binding, kind classKind) []*limpetv1.ExplainedFact {
	w, ok := v.Worker(b.Worker)
	if !ok {
		return facts("worker", string(b.Worker)+" no longer exists")
	}
	options := w.KeyOptions(b.ID.Space())
	idle := say.Duration(b.IdleTime(options))
	var leaves []string
	switch {
	case b.MakesRoomFor != 0:
		leaves = append([]string{"now, to make room for another key"}, deferralFacts(v, b.ID, true)...)
	case b.HasFailedLoad:
		leaves = append([]string{"now, because its load has failed"}, deferralFacts(v, b.ID, true)...)
	case b.IsDisplaced:
		leaves = append([]string{"now, because another key has waited for room for " + say.Duration(fsm.RoomPatience)}, deferralFacts(v, b.ID, true)...)
	case b.End == 0 && b.AwaitsCallUntil != 0 && !v.KeyHasRuns(b.ID):
		leaves = []string{"not in the next " + roundedText(b.AwaitsCallUntil.Sub(v.Now())) + ", because its call has timed out, and it may still be loading"}
	case b.End != 0:
		leaves = append([]string{fmt.Sprintf("now, for the reason %q", b.End)}, deferralFacts(v, b.ID, kind != noClass)...)
	case w.Lease.State == state.LeaseLost || w.Drained:
		leaves = []string{"when a " + kind.runNoun() + " moves it to another worker, or when the worker has been away for " + idle}
	case w.Mode == state.ModeDraining && w.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER && !fsm.KeepsKeysUntilIdle(w, b.ID.Space()):
		leaves = []string{"when the draining worker has freed other keys"}
	default:
		leaves = []string{"after " + idle + " without " + kind.runNoun() + "s"}
		if w.Class(b.ID.Space()).Ports != nil {
			leaves[0] += " or traffic"
		}
		if options.Age > 0 {
			leaves[0] += ", or at the age of " + say.Duration(options.Age)
		}
		if w.HandOverAt != 0 && fsm.KeepsKeysUntilIdle(w, b.ID.Space()) {
			leaves[0] += ", or in " + roundedText(w.HandOverAt.Sub(v.Now())) + ", before the drain of its worker ends"
		}
	}
	saved := fmt.Sprintf("by a run of %q", options.Free)
	switch why := x.WhyNotSaved(v, b); {
	case why != "" && kind != storedClass:
		saved = "no, because " + why
	case kind != noClass:
		saved = kind.savingText()
	}
	holder := fmt.Sprintf("%s (%s) has held the key for %s", workerName(v, w.ID), w.StatusText(), roundedText(v.Now().Sub(b.Since)))
	var traffic []string
	if b.End == 0 { // otherwise, leaves has it
		traffic = trafficFacts(v, b)
	}
	return slices.Concat(facts("worker", holder), heldAmountFacts(w, b), facts("traffic", traffic...), facts("leaves", leaves...), facts("saved", saved))
}

// WhyNotSaved returns why no free run would save the state of a key if it left its worker now, or "" if one would.
func (Explainer) WhyNotSaved(v state.View, b *state.Binding) string {
	w, ok := v.Worker(b.Worker)
	switch {
	case !ok:
		return "its worker no longer exists"
	case w.Status() == state.WorkerStopped: // includes a worker that has drained itself in order to stop
		return "the program of its worker has stopped"
	case w.Drained:
		return "its worker has drained"
	case w.Lease.State == state.LeaseLost:
		return "its worker is lost"
	case b.FreeRun != "":
		return ""
	}
	free := w.KeyOptions(b.ID.Space()).Free
	if free == "" {
		return fmt.Sprintf("its worker has no label %s with the option free", limpetv1.StickyKeyPrefix+b.ID.Space())
	}
	if no := fsm.CheckFreeWorkflow(v, w, free); no != nil {
		return "no free run can start: " + no.Error()
	}
	return ""
}

// keysOfWorkerFacts counts the sticky keys of a worker by space. For a draining worker, it also describes what the drain
// does with them.
func keysOfWorkerFacts(v state.View, w *state.Worker) []*limpetv1.ExplainedFact {
	kinds := classKinds(v, w.Tenant)
	out := facts("keys", firstFacts(func(yield func(string) bool) {
		for _, c := range v.SpacesOn(w.ID) {
			idle, busy := v.CountInPhase(w.ID, state.BindingIdle, c.Space), v.CountInPhase(w.ID, state.BindingBusy, c.Space)
			text := fmt.Sprintf("%d key(s) of the %s %q: %d busy, %d idle, %d closing", c.Keys, kinds[c.Space].spaceNoun(), c.Space, busy, idle, c.Keys-busy-idle)
			if !v.HasRoomForKey(w, c.Space) {
				text += "; no room for more"
			}
			if r := w.Resource(c.Space); r != nil {
				held, _ := v.HeldByClass(w.ID, c.Space)
				text += fmt.Sprintf("; they hold %s of %s %s", held, r.Total, r.Name)
			}
			if fsm.KeepsKeysUntilIdle(w, c.Space) {
				text += "; the class keeps them until their idle time is over"
			}
			if !yield(text) {
				return
			}
		}
	})...)
	if w.StatusMode() != state.ModeDraining {
		return out
	}
	d := fsm.DrainOf(v, w, 0)
	if d.Keys > 0 {
		how := "until the worker has freed them"
		if w.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE {
			how = "which the worker serves until their idle time is over"
		}
		out = append(out, facts("drain", fmt.Sprintf("the drain waits for %d sticky key(s), %s", d.Keys, how))...)
		out = append(out, facts("drain", keysInUseFacts(v, w, kinds)...)...)
	}
	if d.UnsavedKeys > 0 {
		out = append(out, facts("drain", fmt.Sprintf("%d sticky key(s) have left without a completed free run", d.UnsavedKeys))...)
	}
	return out
}

// keysInUseFacts describes the first keys of a worker that are not idle, or have open requests.
func keysInUseFacts(v state.View, w *state.Worker, kinds map[string]classKind) []string {
	return firstFacts(func(yield func(string) bool) {
		for b := range v.BindingsOn(w.ID, state.BindingBusy) {
			text := fmt.Sprintf("key %q has %d started and %d waiting run(s)", b.ID.Name(), v.CountKeyRuns(b.ID, state.KeyStaying), countWaitingRuns(v, b.ID))
			if kinds[b.ID.Space()] != noClass {
				text = keyInUseFact(v, b)
			} else if r, ok := v.Run(b.FreeRun); ok {
				text += fmt.Sprintf("; its free run %s is %s", r.ID, r.Status)
			}
			if !yield(text) {
				return
			}
		}
		if !w.HasPorts() {
			return
		}
		for b := range v.BindingsOn(w.ID, state.BindingIdle) {
			if b.Phase != state.BindingIdle || (b.Traffic != nil && !yield(keyInUseFact(v, b))) {
				return
			}
		}
	})
}

// keyInUseFact describes the calls and the requests of a class's key. Without either, the key waits for its free run.
func keyInUseFact(v state.View, b *state.Binding) string {
	uses := trafficFacts(v, b)
	if v.KeyHasRuns(b.ID) {
		uses = slices.Insert(uses, 0, callsFact(v, b.ID))
	}
	if len(uses) == 0 {
		uses = closingFacts(v, b)
	}
	return fmt.Sprintf("key %q: %s", b.ID.Name(), strings.Join(uses, "; "))
}

// PlanDrainUntilIdle is like [Explainer.PlanDrain] for a drain during which the worker serves its sticky keys until they
// are idle. deadline is the time until the drain ends in any case, or 0.
func (Explainer) PlanDrainUntilIdle(v state.View, w *state.Worker, deadline time.Duration) *limpetv1.PlanDrainResponse {
	plan := planDrain(v, w)
	plan.KeepsKeysUntilIdle = true
	keepWaitingRunsOfKeys(v, w, plan)
	finishPlan(v, plan, deadline)
	for _, space := range plan.GetKeys() {
		var idle time.Duration
		for _, key := range space.GetKeys() {
			if b, ok := v.Binding(state.NewKeyID(w.Tenant, space.GetSpace(), key)); ok {
				idle = max(idle, b.IdleTime(w.KeyOptions(space.GetSpace())))
			}
		}
		space.IdleLimitSeconds = idle.Seconds() //det:ok reported only, not replicated
		space.DeadlineComesFirst = deadline > 0 && deadline < idle
	}
	return plan
}

// keepWaitingRunsOfKeys changes the plan of a drain so that the runs which would follow their key stay on the worker.
func keepWaitingRunsOfKeys(v state.View, w *state.Worker, plan *limpetv1.PlanDrainResponse) {
	finishes, known, looks := drainOutcomes[outcomeFinishes], map[string]destination{}, 0
	stays := func(r *state.Run) bool { return r.UsesKey() && r.Sticky.Stage == state.KeyReady }
	for p := range v.PinsOf(w.ID) {
		if looks++; looks > maxExaminedRuns {
			break
		}
		r, ok := v.Run(p.Run)
		if !ok || r.Status.Final() || !stays(r) {
			continue
		}
		before, _ := predictDrain(v, w, r, known)
		if i := slices.IndexFunc(plan.GetOutcomes(), func(c *limpetv1.VerdictCount) bool { return c.GetCode() == before.GetOutcome() }); i >= 0 {
			if plan.Outcomes[i].Count--; plan.GetOutcomes()[i].GetCount() == 0 {
				plan.Outcomes = slices.Delete(plan.GetOutcomes(), i, i+1)
			}
			plan.Outcomes = addToVerdictCount(plan.GetOutcomes(), finishes)
		}
	}
	for _, x := range plan.GetRuns() {
		if r := v.MustRun(state.RunID(x.GetRunId())); stays(r) {
			x.Outcome, x.ToWorker, x.ToWorkerName, x.WithinMs = finishes, "", "", -1
			x.Why = fmt.Sprintf("the worker serves the sticky key %q until it is idle", stickyKeyName(r))
		}
	}
	slices.SortStableFunc(plan.GetRuns(), func(a, b *limpetv1.PlannedRun) int {
		return slices.Index(drainOutcomes, a.GetOutcome()) - slices.Index(drainOutcomes, b.GetOutcome())
	})
}

// stickyKeyName returns the name of the key that a run uses or frees, or "" if it has none.
func stickyKeyName(r *state.Run) string {
	if r.Sticky == nil {
		return ""
	}
	return r.Sticky.ID.Name()
}

// bindingOf returns the binding of the key that a run uses or frees.
func bindingOf(v state.View, r *state.Run) (*state.Binding, bool) {
	if r.Sticky == nil {
		return nil, false
	}
	return v.Binding(r.Sticky.ID)
}

// releaseLetsRunGo reports whether a run stops waiting for its worker if its key is released. A released key stays with a
// worker that isn't lost until its started runs have ended.
func releaseLetsRunGo(v state.View, r *state.Run) bool {
	b, ok := bindingOf(v, r)
	if !ok || b.End != 0 {
		return false
	}
	w, ok := v.Worker(b.Worker)
	return !ok || w.Lease.State == state.LeaseLost || r.Sticky.Stage != state.KeyStaying
}

// deferralFacts returns what the key of a deferred run waits for.
func deferralFacts(v state.View, id state.KeyID, isClass bool) (out []string) {
	b, ok := v.Binding(id)
	if !ok {
		return nil
	}
	if isClass {
		out = closingFacts(v, b)
	} else {
		out = freeingFacts(v, b)
	}
	if w, ok := v.Worker(b.Worker); ok && w.Lease.State != state.LeaseLive {
		out = append(out, w.Name+": "+leaseFact(v, w))
	}
	return out
}

// freeingFacts returns the runs that a key waits for before it leaves its worker.
func freeingFacts(v state.View, b *state.Binding) (out []string) {
	id := b.ID
	if r := v.OldestKeyRun(id, state.KeyStaying); r != nil {
		out = append(out, fmt.Sprintf("%d started run(s) of the key are unfinished; the oldest is %s", v.CountKeyRuns(id, state.KeyStaying), r.ID))
	}
	if r, ok := v.Run(b.FreeRun); ok {
		out = append(out, fmt.Sprintf("the free run %s is %s", r.ID, r.Status))
	}
	out = append(out, stuckFacts(v, b)...)
	if b.Phase == state.BindingDue || b.Phase == state.BindingDueWithRuns {
		out = append(out, "its free run starts when the worker has freed other keys")
	}
	return out
}

// stuckFacts returns the number of failed saves of a stuck key, and the command that discards its changes. It returns nil for other keys.
func stuckFacts(v state.View, b *state.Binding) []string {
	if b.Phase != state.BindingStuck {
		return nil
	}
	var failures int32
	for _, id := range v.MustRun(b.FreeRun).Tasks {
		failures = max(failures, v.MustTaskRun(id).Failures)
	}
	return []string{
		fmt.Sprintf("saving the key has failed %d times, and is tried again; `limpet run get %s` shows the errors", failures, b.FreeRun),
		fmt.Sprintf("to give up its unsaved changes, use `limpet run cancel %s --discard-state`", b.FreeRun),
	}
}

// fullWorkerFacts lists the workers that could run a task run, but are outdated or have no room for its key.
func fullWorkerFacts(v *tenantWorkers, t *state.TaskRun, id state.KeyID) []string {
	space := id.Space()
	return firstFacts(func(yield func(string) bool) {
		for _, w := range v.workers() {
			if w.Lease.State != state.LeaseLive || !fsm.CanRunTask(v.View, w, v.Task(t)) {
				continue
			}
			if v.IsOutdatedFor(w, id) {
				if !yield(fmt.Sprintf("%s gets no keys, because its version %d of the class isn't the newest", w.Name, w.Class(space).Version)) {
					return
				}
				continue
			}
			if !v.HasRoomFor(w, id) && !yield(w.Name+" "+fullWorkerText(v.View, w, id)) {
				return
			}
		}
	})
}

func fullWorkerText(v state.View, w *state.Worker, id state.KeyID) string {
	space := id.Space()
	if w.Resource(space) != nil {
		return lackOfAmountText(v, w, id)
	}
	keys, busy := v.CountKeysOn(w.ID, space), v.CountInPhase(w.ID, state.BindingBusy, space)
	closing := keys - busy - v.CountInPhase(w.ID, state.BindingIdle, space)
	text := fmt.Sprintf("holds %d of at most %d keys: %d busy, %d closing", keys, w.KeyOptions(space).Max, busy, closing)
	if stuck := v.CountInPhase(w.ID, state.BindingStuck, space); stuck > 0 {
		text += fmt.Sprintf("; saving keeps failing for %d, see `limpet key list --state stuck`", stuck)
	}
	return text
}

// versionFacts lists the workers that have the newest version of a class.
func versionFacts(v *tenantWorkers, space string) []string {
	return firstFacts(func(yield func(string) bool) {
		for _, w := range v.workers() {
			isNewest := w.Lease.State != state.LeaseLost && w.Class(space).Version > 0 && !v.IsOutdated(w, space)
			if isNewest && !yield(fmt.Sprintf("%s has version %d, and is %s", w.Name, w.Class(space).Version, w.StatusText())) {
				return
			}
		}
	})
}
