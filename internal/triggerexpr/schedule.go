package triggerexpr

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/keymeta"
)

// evaluateSchedule evaluates the keys for a command that starts a run of the schedule x, and adds them to the command.
// x is nil if the schedule doesn't exist.
func (ev *Evaluator) evaluateSchedule(ctx context.Context, v state.View, x *state.Schedule, c *limpetv1.FireSchedule) error {
	c.Verdict = nil
	if x == nil {
		return nil
	}
	w, ok := v.WorkflowByID(x.Workflow)
	if !ok {
		return nil
	}
	in := x.Input
	if latest, ok := v.Version(w.Latest); ok && x.Declared {
		in = latest.CronInput
	}
	b := ev.begin(ctx, string(x.Tenant))
	defer ev.finish(b)
	c.Verdict = ev.evaluateIdempotencyKey(b, v, w, in, c.GetMetadata())
	if v.Has(feature.StickyKeys) { // until then, a schedule that an older build has stored starts its runs as before
		c.Verdict = ev.addStickyKey(b, v, w, c.GetVerdict(), expression.Event{ID: string(x.RunOf(c.GetTick())), Payload: in, Metadata: c.GetMetadata()})
	}
	if v.Has(feature.NamedWorkers) {
		c.NamedWorker = keymeta.Worker(c.GetMetadata())
	}
	return b.err
}

// MayFail returns false if [Evaluator.CheckSchedule] can't find a fault in the schedule. It evaluates no expressions.
func MayFail(v state.View, x *state.Schedule) bool {
	w, ok := v.WorkflowByID(x.Workflow)
	if !ok || x.Fired != 0 {
		return false
	}
	latest := v.MustVersion(w.Latest)
	return latest.Idempotency != nil || w.KeyRule(latest).Expression != "" || len(v.Unserved(latest)) > 0 || keymeta.MayHaveEntry(x.Metadata)
}

// CheckSchedule returns why the next run of a schedule can't start; see [fsm.CheckScheduledRun]. The schedule doesn't have
// to be in the state, but its workflow does. metadata is the metadata of the run. The error is as for [Evaluator.FillWithin].
func (ev *Evaluator) CheckSchedule(ctx context.Context, v state.View, x *state.Schedule, metadata []byte) (cause.Start, *fsm.Refusal, error) {
	c := &limpetv1.FireSchedule{Tick: x.Due, Metadata: metadata}
	if err := ev.evaluateSchedule(ctx, v, x, c); err != nil {
		return 0, nil, err
	}
	result, no := fsm.CheckScheduledRun(v, v.MustWorkflow(x.Workflow), c)
	return result, no, nil
}
