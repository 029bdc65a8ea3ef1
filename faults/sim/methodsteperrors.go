package sim

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/class"
)

// Before its other steps, a method stores an error of the step caughtStep. A failed attempt or an operator removes it again, which
// moves the other steps to new positions. The history has no events for this step, so invariant I43 checks that the others stay.

const caughtStep = "card"

// storeCaughtError returns false if the attempt is over.
func (t *stepTaker) storeCaughtError() bool {
	w := t.world
	if !w.observer.latest().view.Has(feature.StepHistory) {
		return true
	}
	status := []limpetv1.MethodStep_Status{limpetv1.MethodStep_RAISED, limpetv1.MethodStep_UNSTORABLE}[t.key.number%2]
	x := &limpetv1.MethodStep{Name: caughtStep, Count: 1, Status: status, Error: "declined", Order: int64(t.key.number) + 1}
	if w.observer.latest().view.Has(feature.KeptErrors) && w.chance(0.5) {
		x.Status, x.IsKept = limpetv1.MethodStep_CANCELLED, w.chance(0.5)
	}
	// A single request is enough, because nothing depends on the error. The next step finds out whether the attempt is over.
	_, _ = t.requestPut(x)
	return t.waitThawed()
}

// storeNote sometimes stores a note with the key, which must change nothing else. The cluster refuses it unless the class is stored.
func (t *stepTaker) storeNote() {
	if t.metadata()[limpetv1.MetadataPinNote] != "" || t.world.chance(0.2) {
		r := &limpetv1.PutNoteRequest{TaskRunId: t.key.task, Attempt: t.key.number, Proof: t.assignment.GetJobRunId(), Note: `"begun"`}
		_, _ = sendAttemptRequest(t.workerProcess, r, limpetv1.MemberClient.PutNote, (*class.Service).PutNote)
	}
}

// settleHeldCalls plays the operator who lets held calls go on after a restore. Sometimes it names a call that isn't held.
func (w *world) settleHeldCalls(host string) {
	for sleep(w.ctx, time.Second) == nil {
		view, c := w.observer.latest().view, &limpetv1.SettleHeldCalls{TenantId: tenant, Interrupt: w.chance(0.5)}
		for t := range view.HeldCalls(tenant, "") {
			c.RunIds = append(c.RunIds, string(t.Run))
		}
		if !w.faultsEnded.Load() && w.chance(0.1) {
			c.RunIds = append(c.RunIds, w.uuid())
		}
		if len(c.GetRunIds()) > 0 && view.Has(feature.CallsInDoubt) {
			_ = w.call(w.ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) error {
				_, err := p.node.ProposeWithin(ctx, stepRequestTimeout, &limpetv1.Command{Kind: &limpetv1.Command_SettleHeldCalls{SettleHeldCalls: c}})
				return err
			})
		}
	}
}

// reportUnusedSteps reports the stored steps beyond the counts of the names that this attempt has used.
func (t *stepTaker) reportUnusedSteps(counts map[string]int32) {
	r := &limpetv1.ReportUnusedStepsRequest{TaskRunId: t.key.task, Attempt: t.key.number, Proof: t.assignment.GetJobRunId()}
	for _, id := range []methodStepID{{payStep, 1}, {planStep, 2}, {toolStep, 2}} {
		if t.stored[id] != nil && counts[id.name] < id.count {
			r.Steps = append(r.Steps, &limpetv1.StepName{Name: id.name, Count: id.count})
		}
	}
	if len(r.GetSteps()) > 0 { // a library ignores a failed report
		_, _ = sendAttemptRequest(t.workerProcess, r, limpetv1.MemberClient.ReportUnusedSteps, (*class.Service).ReportUnusedSteps)
	}
}

// forgetCaughtStep removes caughtStep from a call, or from its timer. The cluster can refuse that for many reasons.
func (w *world) forgetCaughtStep(host string, r *state.Run) {
	c := &limpetv1.ForgetStep{TenantId: tenant, Step: &limpetv1.StepName{Name: caughtStep, Count: 1}, RunId: string(r.ID)}
	if r.IsTimerCall() {
		c.RunId, c.Space, c.Key, c.Timer = "", r.Sticky.ID.Space(), r.Sticky.ID.Key(), r.Sticky.Timer
	}
	_ = w.call(w.ctx, host, w.anyNode(), func(ctx context.Context, p *nodeProcess) error {
		_, err := p.node.ProposeWithin(ctx, stepRequestTimeout, &limpetv1.Command{Kind: &limpetv1.Command_ForgetStep{ForgetStep: c}})
		return err
	})
}
