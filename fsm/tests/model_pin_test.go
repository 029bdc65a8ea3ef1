package fsm_test

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// hasAction reports whether the worker has registered the action of a task.
func (w *modelWorker) hasAction(d *modelTaskDef) bool { return slices.Contains(w.actions, d.action) }

// canRun reports whether the worker could run a task run if it had nothing else to do.
func (w *modelWorker) canRun(t *modelTask) bool {
	unmet := func(wish modelWish) bool { return wish.required && !wish.isMetBy(w.labels) }
	return w.hasAction(t.def) && t.def.slots.fitsInto(w.slots) && !slices.ContainsFunc(t.wishes(), unmet)
}

// hasAllActions reports whether the worker has the actions of all unfinished task runs of a run. canRunAll also checks
// their labels and slots.
func (w *modelWorker) hasAllActions(r *modelRun) bool {
	return !slices.ContainsFunc(r.tasks, func(t *modelTask) bool { return !t.status.Final() && !w.hasAction(t.def) })
}

func (w *modelWorker) canRunAll(r *modelRun) bool {
	return !slices.ContainsFunc(r.tasks, func(t *modelTask) bool { return !t.status.Final() && !w.canRun(t) })
}

// effectiveOnLost returns the on-lost rule of a HARD run: its own rule, or else the rule of its workflow, or else wait.
func (r *modelRun) effectiveOnLost() definition.OnLost {
	flow := r.version.flow.onLost
	if r.onLostWhenDeleted != nil {
		flow = *r.onLostWhenDeleted
	}
	for _, word := range []definition.OnLost{r.onLost, flow} {
		if word != definition.OnLostUnset {
			return word
		}
	}
	return definition.OnLostWait
}

// hasTaskOnWorker reports whether a worker that is not lost holds a task run of the run.
func (r *modelRun) hasTaskOnWorker() bool {
	return slices.ContainsFunc(r.tasks, func(t *modelTask) bool { return t.isHeld() && t.worker.lease != state.LeaseLost })
}

// hasFinishedWork reports whether a completed task run may have left state on the worker of the run.
func (r *modelRun) hasFinishedWork() bool {
	return slices.ContainsFunc(r.tasks, func(t *modelTask) bool {
		return t.status == state.Completed || t.log != nil && slices.ContainsFunc(t.log.path, func(x *modelDurableStep) bool { return x.kind != state.StepWait })
	})
}

// hasLostItsWorker reports whether a task run is pinned HARD to a worker that is lost or has drained. Unless the rule is to
// wait, a worker that can no longer run the task counts too.
func (t *modelTask) hasLostItsWorker() bool {
	if !t.run.isHard() {
		return false
	}
	w := t.run.pin.worker
	return w.lease == state.LeaseLost || w.drained || !w.canRun(t) && t.run.effectiveOnLost() != definition.OnLostWait
}

// findEvictedParentToWake returns an evicted task whose rule is to restart or to fail, and that waits for a queued task run
// on their common lost worker. Evicted tasks with other rules can be between the two. It returns nil if there is no such task.
func (m *model) findEvictedParentToWake() *modelTask {
	for _, t := range m.tasks(func(t *modelTask) bool { return t.status == state.Queued && t.hasLostItsWorker() }) {
		for r := t.run; r.parent != nil; r = r.parent.run {
			p := r.parent
			if p.status != state.Evicted || !p.hasLostItsWorker() || p.run.pin.worker != t.run.pin.worker ||
				!slices.ContainsFunc(p.log.steps, func(x *modelDurableStep) bool { return x.child == r && x.isAwaitable() }) {
				break
			}
			if rule := p.run.effectiveOnLost(); rule == definition.OnLostRestart || rule == definition.OnLostFail {
				return p
			}
		}
	}
	return nil
}

// wakeOneEvictedParent queues one evicted parent, so that its on-lost rule applies, and reports whether there is one.
func (m *model) wakeOneEvictedParent() bool {
	p := m.findEvictedParentToWake()
	if p != nil {
		m.answerCounts["evicted parent with a lost worker"]++
		m.queueTask(p)
	}
	return p != nil
}

// applyOneOnLostRule applies the on-lost rule to one HARD run, and reports whether there is one. The run must have a
// queued task run whose worker is lost, has drained or can no longer run it, and no task run on a worker.
func (m *model) applyOneOnLostRule() bool {
	for _, r := range m.runs {
		if !r.isHard() || r.ended || r.effectiveOnLost() == definition.OnLostWait || r.hasTaskOnWorker() {
			continue
		}
		t := find(r.tasks, func(t *modelTask) bool { return t.status == state.Queued && t.hasLostItsWorker() })
		switch {
		case t == nil:
			continue
		case r.effectiveOnLost() == definition.OnLostRestart && r.hasFinishedWork() && !t.def.onFailure && r.restarts < 3:
			r.restarts++
			r.pin, r.pinCleared = nil, true
			for _, t := range r.tasks {
				if t.log != nil { // durable tasks take all their steps again
					t.startBranch(1)
					t.children = map[string]*modelRun{}
				}
			}
			m.replayRun(r, slices.Clone(r.tasks))
		case r.effectiveOnLost() == definition.OnLostRestart && r.hasFinishedWork() && !t.def.onFailure, r.effectiveOnLost() == definition.OnLostFail:
			m.endTaskRun(t, state.Failed, cause.PinLost)
		default:
			r.pin, r.pinCleared = nil, true
		}
		return true
	}
	return false
}

// pinRefusal returns the code with which the machine must refuse an operator's change of a pin, or CodeNone if it must
// accept the change.
func (m *model) pinRefusal(r *modelRun, reason string) fsm.Code {
	switch {
	case m.run(r.id) != r:
		return fsm.CodeNotFound
	case r.pin == nil, r.ended:
		return fsm.CodeConflict
	case reason == "":
		return fsm.CodeInvalid
	case r.hasTaskOnWorker():
		return fsm.CodeConflict
	}
	return fsm.CodeNone
}

func (m *model) drawReason() string {
	if m.oneIn(10, "no reason") {
		return ""
	}
	return "test"
}

func (m *model) releaseRandomPin() {
	r := pick(m, m.runs, "run")
	if r == nil {
		return
	}
	reason := m.drawReason()
	c := &limpetv1.ReleasePin{TenantId: testTenant, RunId: r.id, Reason: reason}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_ReleasePin{ReleasePin: c}}, func() modelAnswer {
		if no := m.pinRefusal(r, reason); no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		r.pin, r.pinCleared = nil, true
		return acceptedAnswer(r.id)
	}, "release the pin of %s, reason %q", r.name, reason)
}

// moveRandomPin moves a run to another worker, which must be live and active, and suitable for all unfinished task
// runs.
func (m *model) moveRandomPin() {
	r, w := pick(m, m.runs, "run"), pick(m, m.workers, "worker")
	if r == nil || w == nil {
		return
	}
	reason := m.drawReason()
	c := &limpetv1.MovePin{TenantId: testTenant, RunId: r.id, WorkerId: w.id, Reason: reason}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_MovePin{MovePin: c}}, func() modelAnswer {
		if no := m.pinRefusal(r, reason); no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		switch {
		case w == r.pin.worker:
			return repeatedAnswer(r.id, w.id)
		case w.lease != state.LeaseLive, w.mode() != state.ModeActive, !w.canRunAll(r):
			return refusedAnswer(fsm.CodeConflict)
		}
		m.setPin(r, w, state.PinOperator)
		return acceptedAnswer(r.id, w.id)
	}, "move %s to %s, reason %q", r.name, w.name, reason)
}

// setPin pins a run to a worker. The queued task runs of the run begin to wait for this worker.
func (m *model) setPin(r *modelRun, w *modelWorker, why state.PinCause) {
	r.pin = &modelPin{w, why}
	for _, t := range r.tasks {
		if t.status == state.Queued && !t.paused {
			m.restartPatience(t)
		}
	}
}

// putRandomWorkflow registers a version of a workflow: a new one, or one that was registered before.
func (m *model) putRandomWorkflow() {
	m.registerModelVersion(pick(m, pick(m, m.flows, "workflow").versions, "version"))
}

func (m *model) registerModelVersion(v *modelVersion) {
	f, id, version := v.flow, m.nextID(), m.nextID()
	c := &limpetv1.PutWorkflow{TenantId: testTenant, WorkflowId: id, VersionId: version, Definition: v.definition(m)}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: c}}, func() modelAnswer {
		if f.latest == v {
			return repeatedAnswer(v.id, f.id)
		}
		if f.latest == nil { // the workflow is new, or was deleted
			f.id, f.onLost = id, definition.OnLostUnset
		}
		if v.id == "" {
			v.id = version
			m.names[v.name] = v.id
		}
		f.latest, f.known = v, true
		m.declareTriggers(f)
		return acceptedAnswer(v.id, f.id)
	}, "workflow %s", v.text())
}

func (m *model) setRandomWorkflowPolicy() {
	f, word := pick(m, m.flows, "workflow"), definition.OnLost(m.draw(0, len(definition.OnLostNames()), "on lost"))
	c := &limpetv1.SetWorkflow{TenantId: testTenant, Workflow: f.name, OnLost: limpetv1.OnLost(word), Actor: "ops"}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: c}}, func() modelAnswer {
		switch {
		case f.latest == nil:
			return refusedAnswer(fsm.CodeNotFound)
		case word == definition.OnLostUnset:
			return refusedAnswer(fsm.CodeInvalid)
		}
		f.onLost = word
		return acceptedAnswer(f.id)
	}, "set %s on_lost=%s", f.name, word)
}

// deleteRandomWorkflow deletes a workflow. Without force, the machine must refuse this while a live worker serves the
// workflow. The runs of the workflow continue, except runs that wait for the end of a pause.
func (m *model) deleteRandomWorkflow() {
	f, force := pick(m, m.flows, "workflow"), !m.oneIn(3, "without force")
	c := &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: f.name, Actor: "ops", Force: force}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: c}}, func() modelAnswer {
		served := func(w *modelWorker) bool {
			return w.lease == state.LeaseLive && slices.ContainsFunc(f.latest.tasks, w.hasAction)
		}
		switch {
		case f.latest == nil:
			return refusedAnswer(fsm.CodeNotFound)
		case !force && slices.ContainsFunc(m.workers, served):
			return refusedAnswer(fsm.CodeConflict)
		}
		for _, r := range m.runs {
			if r.version.flow == f && r.onLostWhenDeleted == nil {
				r.onLostWhenDeleted = new(f.onLost)
			}
		}
		for _, t := range m.tasks(func(t *modelTask) bool { return t.run.version.flow == f && t.paused && t.status == state.Queued }) {
			if t.status == state.Queued { // the task run may have ended together with an earlier one in this loop
				m.endTaskRun(t, state.Cancelled, cause.WorkflowDeleted)
			}
		}
		id := f.id
		f.id, f.latest, f.pause = "", nil, nil
		m.declareTriggers(f)
		for _, v := range f.versions {
			v.id = ""
		}
		return acceptedAnswer(id)
	}, "delete %s force=%t", f.name, force)
}
