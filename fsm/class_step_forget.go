package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A stored step can make all later attempts fail: its result couldn't be stored, its value no longer fits its type, or a call that
// it has made is spent. An operator can then remove the step, with its errors and its calls. Its ID stays the same, so a service
// with idempotency keys still recognizes a repeated request. Its inner steps stay, because they may have paid.
// The operator can also remove a single call of another key, so that the next attempt makes a new call.
//
// An attempt reads all steps once, so none can be removed while an attempt runs. Neither can a step with an unfinished call: the
// operator would see that nothing has been paid, and then both this call and the next one would pay.

// forgetStep removes a step of a call or of a timer.
func (m *Machine) forgetStep(c *limpetv1.ForgetStep) (Result, *Refusal) {
	refusal := m.checkTenantExists(c.GetTenantId())
	target := c.GetRunId()
	switch {
	case refusal != nil:
	case target != "":
		refusal = m.forgetStepOfRun(c)
	default:
		refusal, target = m.forgetStepOfTimer(c), c.GetSpace()+"/"+c.GetKey()
	}
	if refusal != nil {
		return Result{}, refusal
	}
	what := "step " + jsonString(limpetv1.StepTitle(c.GetStep().GetName())) + " #" + itoa(c.GetStep().GetCount())
	if c.GetIsCall() {
		what = "call " + c.GetStep().GetName()
	}
	if c.GetRunId() == "" {
		what += " of the timer " + jsonString(c.GetTimer())
	}
	m.addAuditRecord(&state.Audit{Tenant: state.TenantID(c.GetTenantId()), Actor: c.GetActor(), Action: "step forget", Target: target, Reason: what})
	return Result{}, nil
}

func keysOfForgottenStep(c *limpetv1.ForgetStep) []state.KeyID {
	if c == nil || c.GetRunId() != "" {
		return nil
	}
	return []state.KeyID{state.NewKeyID(state.TenantID(c.GetTenantId()), c.GetSpace(), c.GetKey())}
}

// forgottenStep recognizes the entries and the calls of one step. If isCall is true, it stands for the call whose run is its name.
type forgottenStep struct {
	*limpetv1.StepName
	id     string
	isCall bool
}

func newForgottenStep(c *limpetv1.ForgetStep, callID string) forgottenStep {
	step := c.GetStep()
	return forgottenStep{step, ids.ForStep(callID, step.GetName(), step.GetCount()), c.GetIsCall()}
}

func (f forgottenStep) hasEntry(x *state.DurableStep) bool {
	return x.Name == f.GetName() && x.Count == f.GetCount() && f.isCall == (x.ErrorKind == state.StepCallFailed)
}

func (f forgottenStep) hasCall(child *state.ChildKey) bool {
	if f.isCall {
		return string(child.Run) == f.GetName()
	}
	_, given := child.Split()
	return f.id != "" && stepOfChildKey(given) == f.id
}

// checkCallHasEnded returns a refusal if a call belongs to the step, and it or a run below it is unfinished.
func (f forgottenStep) checkCallHasEnded(s state.View, child *state.ChildKey) *Refusal {
	if !f.hasCall(child) {
		return nil
	}
	isVisited := map[state.RunID]bool{child.Run: true} // never iterated, because the order of a map is random
	for todo := []state.RunID{child.Run}; len(todo) > 0; todo = todo[1:] {
		if r, ok := s.Run(todo[0]); ok && !r.Status.Final() {
			return refuse(CodeConflict, "name", limpetv1.StepTitle(f.GetName()), cause.ForgottenStepHasCall, string(r.ID))
		}
		call := state.TaskRunID(todo[0]) // the only task run of a call has the ID of its run, which can have left the state
		for r := s.NextChildRun(call, ""); r != nil; r = s.NextChildRun(call, r.ID) {
			if !isVisited[r.ID] {
				isVisited[r.ID], todo = true, append(todo, r.ID)
			}
		}
	}
	return nil
}

// checkIsIn returns a refusal unless the step has an entry or a call in a record, and nothing uses it.
func (f forgottenStep) checkIsIn(s state.View, a *state.Archived) *Refusal {
	if t := a.Tasks[0]; t.Status.Held() {
		return refuse(CodeConflict, "name", limpetv1.StepTitle(f.GetName()), cause.ForgottenStepInUse, string(t.Run))
	}
	for _, child := range a.Children {
		if refusal := f.checkCallHasEnded(s, child); refusal != nil {
			return refusal
		}
	}
	if !slices.ContainsFunc(a.Steps, f.hasEntry) && !slices.ContainsFunc(a.Children, f.hasCall) {
		return f.refuseUnknown()
	}
	return nil
}

func (f forgottenStep) refuseUnknown() *Refusal {
	if f.isCall {
		return refuse(CodeNotFound, "call", f.GetName(), cause.ForgottenCallUnknown)
	}
	return refuse(CodeNotFound, "name", limpetv1.StepTitle(f.GetName()), cause.ForgottenStepUnknown, itoa(f.GetCount()))
}

// removeStep removes a step from a call that is in the state.
func (m *Machine) removeStep(r *state.Run, f forgottenStep) {
	s, t := m.st, m.st.MustTaskRun(r.Tasks[0])
	s.DeleteMethodSteps(t.ID, f.hasEntry)
	for _, child := range slices.Collect(s.ChildKeys(t.ID, "")) {
		if f.hasCall(&child) {
			s.ForgetChildKey(child.Unmarked(), child.Run)
		}
	}
	m.addRunChangedEffect(t)
}

func (m *Machine) forgetStepOfRun(c *limpetv1.ForgetStep) *Refusal {
	s := m.st
	past, refusal := m.readPastRuns(c.GetTenantId(), c.GetPast())
	if refusal != nil {
		return refusal
	}
	r := past.findRun(s.View, c.GetTenantId(), c.GetRunId())
	switch {
	case r == nil:
		return refuse(CodeNotFound, "run", c.GetRunId(), cause.ReplayedUnknown)
	case r.IsTimerCall() && r.Status.Final():
		return refuse(CodeConflict, "run", c.GetRunId(), cause.ForgottenStepOfTry, r.Sticky.Timer, r.Sticky.ID.Name())
	}
	a, f := past.recordOf(s.View, r), newForgottenStep(c, CallID(s.View, r))
	if refusal := f.checkIsIn(s.View, a); refusal != nil {
		return refusal
	}
	if r.Status.Final() {
		if refusal := m.keepForRetry(a); refusal != nil {
			return refusal
		}
	}
	m.removeStep(r, f)
	return nil
}

// keepForRetry refuses a finished call that can't run again. It returns a call from the history to the state, where it stays as long
// as a run that has just ended. That is what a later command with the old record relies on; see run_replay.go.
func (m *Machine) keepForRetry(a *state.Archived) *Refusal {
	p, refusal := PlanReplay(m.st.View, a, allTaskIndexes(a.Run), nil, "run")
	if refusal != nil || !p.isPast {
		return refusal
	}
	if refusal := m.checkRoomForReplays(a.Run.Tenant, []*ReplayPlan{p}); refusal != nil {
		return refusal
	}
	returned := *p.Record
	returned.Run = new(*returned.Run)
	returned.Run.EarlierEnd, returned.Run.FinishedAt = int64(a.Run.FinishedAt), m.st.Now()
	m.st.ReturnRun(&returned)
	m.addEffect(RunFinished, string(a.Run.ID))
	return nil
}

func (m *Machine) forgetStepOfTimer(c *limpetv1.ForgetStep) *Refusal {
	s, keys := m.st, keysOfForgottenStep(c)
	read, refusal := verifyRead(s.View, keys, c.GetRead())
	if refusal != nil {
		return refusal
	}
	k, i := read.storedKey(s.View, keys[0]), -1
	if k != nil {
		i = slices.IndexFunc(k.Timers, func(t state.KeyTimer) bool { return t.Name == c.GetTimer() })
	}
	if i < 0 {
		return refuse(CodeNotFound, "timer", c.GetTimer(), cause.TimerUnknown)
	}
	t := k.Timers[i]
	if t.IsHalted() {
		return refuseWithReason(CodeConflict, "timer", c.GetTimer(), *t.Problem)
	}
	f := newForgottenStep(c, t.CallID)
	if t.IsRunning {
		try := s.MustRun(t.Run)
		if refusal := f.checkIsIn(s.View, s.Archive(try)); refusal != nil {
			return refusal
		}
		m.removeStep(try, f)
		return nil
	}
	for _, x := range t.Calls {
		if refusal := f.checkCallHasEnded(s.View, &state.ChildKey{Key: x.Key, Run: x.Run}); refusal != nil {
			return refusal
		}
	}
	before := len(t.Steps) + len(t.Calls)
	t.Steps = slices.DeleteFunc(slices.Clone(t.Steps), func(x state.DurableStep) bool { return f.hasEntry(&x) })
	t.Calls = slices.DeleteFunc(slices.Clone(t.Calls), func(x state.TimerCall) bool { return f.hasCall(&state.ChildKey{Key: x.Key, Run: x.Run}) })
	if len(t.Steps)+len(t.Calls) == before {
		return f.refuseUnknown()
	}
	for n := range t.Steps {
		t.Steps[n].Node = int64(n) + 1
	}
	t.DueAt = min(t.DueAt, s.Now().Add(minTimerPause)) // the pause can have grown to ten minutes
	s.UnparkKeys(read.heads)
	m.setKeyTimer(k.ID, i, t)
	if len(read.heads) > 0 && s.KeyHasRuns(k.ID) {
		changed, _ := s.StoredKey(k.ID)
		m.catchUpBeforeRuns(changed)
	}
	m.admitRunsOfRead(read)
	return nil
}
