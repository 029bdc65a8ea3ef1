package call

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cronexpr"
	"github.com/limpet-dev/limpet/internal/keymeta"
	"github.com/limpet-dev/limpet/internal/triggerexpr"
)

// checkStickyKeyOfSchedule returns an error if the runs of a new schedule would not get their sticky key. Later, no
// caller could be told. The schedule must have its id.
func (d *Cluster) checkStickyKeyOfSchedule(ctx context.Context, ev *triggerexpr.Evaluator, t state.TenantID, x *limpetv1.ScheduleSpec) error {
	if asked, _ := keymeta.Read("", x.GetMetadata()); asked.Key != "" { // callers have checked the metadata
		if err := d.Require(feature.StickyKeys); err != nil {
			return err
		}
	}
	if d.metadataUse(t, x.GetWorkflow()).KeyRule.Expression == "" {
		return nil
	}
	run := &limpetv1.RunSpec{RunId: x.GetId(), Workflow: x.GetWorkflow(), Input: x.GetInput(), Metadata: x.GetMetadata()}
	if x.GetCron() != "" {
		run.Metadata = cronexpr.Metadata(x.GetMetadata(), x.GetCron(), x.GetName(), time.Now())
	}
	trial := &limpetv1.TriggerRuns{TenantId: string(t), Runs: []*limpetv1.RunSpec{run}}
	if err := ev.FillWithin(ctx, d.Backend.View, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: trial}}); err != nil {
		return err
	}
	key := run.GetVerdict().GetStickyKey()
	why := definition.CheckStickyKey(key.GetKey())
	if key == nil || why == nil {
		return nil
	}
	if key.GetFault() != "" {
		why = new(cause.Because(cause.StickyKeyBroken, key.GetFault()))
	}
	return refusal.New(fsm.CodeInvalid, "input", key.GetExpression(), *why)
}
