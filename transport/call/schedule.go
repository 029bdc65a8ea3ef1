package call

import (
	"context"
	"errors"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/cronexpr"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// CheckDeclaredCron checks a cron expression in the definition of a workflow. It accepts dates that don't exist, such
// as February 30, because other engines do, and the worker could not start otherwise.
func CheckDeclaredCron(field, text string) error {
	if _, err := cronexpr.Parse(text); errors.Is(err, cronexpr.ErrNoTick) {
		return nil
	}
	return CheckCron(field, text)
}

// CheckCron checks a cron expression.
func CheckCron(field, text string) error {
	if _, err := cronexpr.Parse(text); err != nil {
		return input.Invalid(field, text, err.Error(), `for example "0 9 * * MON-FRI", or "TZ=Europe/Berlin 0 9 * * *"; without TZ, times are in UTC`)
	}
	return nil
}

// PutSchedules creates all of the given schedules or none, and returns them.
func (d *Cluster) PutSchedules(ctx context.Context, t state.TenantID, actor string, specs ...*limpetv1.ScheduleSpec) ([]*state.Schedule, error) {
	for _, spec := range specs {
		if word, ok := cronexpr.MissedPolicy(spec.GetMetadata()); !ok {
			return nil, input.Invalid("metadata."+cronexpr.MissedKey, word, "must be last, skip or all", "")
		}
		id, err := NewID()
		if err != nil {
			return nil, err
		}
		spec.Id = id
	}
	warnings, err := d.checkNewSchedules(ctx, t, specs)
	if err != nil {
		return nil, err
	}
	res, err := d.Propose(ctx, "schedule workflow "+specs[0].GetWorkflow(), &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{
		PutSchedules: &limpetv1.PutSchedules{TenantId: string(t), Schedules: specs, Actor: actor},
	}})
	if err != nil {
		return nil, err
	}
	d.Warn(ctx, warnings...)
	out := make([]*state.Schedule, 0, len(res.IDs))
	for _, id := range res.IDs { // use the ids in the result, because a repeated call gets those of the first one
		x, err := d.Schedule(ctx, t, id)
		if err != nil {
			return nil, err
		}
		out = append(out, x)
	}
	return out, nil
}

// Schedule returns a schedule of the tenant.
func (d *Cluster) Schedule(ctx context.Context, t state.TenantID, id string) (*state.Schedule, error) {
	_, x, ok, err := Find(ctx, d, func(v state.View) (*state.Schedule, bool) {
		x, ok := v.Schedule(state.ScheduleID(id))
		return x, ok && x.Tenant == t
	})
	if err == nil && !ok {
		err = refusal.New(fsm.CodeNotFound, "id", id, cause.Because(cause.ScheduleUnknown))
	}
	if err != nil {
		return nil, err
	}
	return x, nil
}

// SetSchedules makes all of the given changes to schedules or none.
func (d *Cluster) SetSchedules(ctx context.Context, t state.TenantID, actor string, changes ...*limpetv1.ScheduleChange) error {
	_, err := d.Propose(ctx, "change a schedule", &limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{
		SetSchedules: &limpetv1.SetSchedules{TenantId: string(t), Changes: changes, Actor: actor},
	}})
	return err
}

// DeleteSchedules deletes all of the given schedules or none.
func (d *Cluster) DeleteSchedules(ctx context.Context, t state.TenantID, actor string, ids ...string) error {
	_, err := d.Propose(ctx, "delete a schedule", &limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{
		DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: string(t), Ids: ids, Actor: actor},
	}})
	return err
}

// When a schedule is due, no caller waits for an error. So nodes check in advance whether its runs can start.

// ScheduleFault is the reason why the next run of a schedule can't start.
type ScheduleFault struct {
	// Result is [cause.Unserved], [cause.NoKey], [cause.NoStickyKey] or [cause.NoWorker].
	Result cause.Start
	// Err is the error that a trigger of the same run would get. It can quote the input.
	Err error
	// warning describes the fault without the input, for logs.
	warning string
}

// CheckSchedule returns the fault of a schedule, or nil if it has none. It returns an error if ctx ends or the node is too
// busy.
func (d *Cluster) CheckSchedule(ctx context.Context, v state.View, x *state.Schedule) (*ScheduleFault, error) {
	if !triggerexpr.MayFail(v, x) {
		return nil, nil //nolint:nilnil // no fault
	}
	if err := cpubudget.Yield(ctx); err != nil {
		return nil, err
	}
	metadata := x.Metadata
	if x.Cron != "" {
		metadata = cronexpr.Metadata(metadata, x.Cron, x.Name, time.Unix(0, max(x.Due, v.Wall())))
	}
	result, no, err := d.evaluator.CheckSchedule(ctx, v, x, metadata)
	if no == nil {
		return nil, err
	}
	fault := &ScheduleFault{Result: result, Err: d.refusalError(no)}
	if fault.warning = fault.Err.Error(); result == cause.NoKey || result == cause.NoStickyKey {
		fault.warning = fmt.Sprintf("%s %q gives no valid key for the input; see `limpet schedule list`", no.Field, no.Got)
	}
	return fault, nil
}

// checkNewSchedules returns an error if the runs of a new schedule would not get their keys. For other faults, it
// returns a warning, because a named worker may start later. The schedules must have their ids.
func (d *Cluster) checkNewSchedules(ctx context.Context, t state.TenantID, specs []*limpetv1.ScheduleSpec) (warnings []string, err error) {
	v := d.Backend.View()
	for _, x := range specs[:min(len(specs), fsm.MaxSchedulesAtOnce)] { // the state machine refuses more
		if asked, _ := keymeta.Read("", x.GetMetadata()); asked.Key != "" { // callers have checked the metadata
			if err := d.Require(feature.StickyKeys); err != nil {
				return nil, err
			}
		}
		if keymeta.Worker(x.GetMetadata()) != "" {
			if err := d.Require(feature.NamedWorkers); err != nil {
				return nil, err
			}
		}
		w, ok := v.Workflow(t, x.GetWorkflow())
		if !ok {
			continue
		}
		fault, err := d.CheckSchedule(ctx, v, &state.Schedule{
			ID: state.ScheduleID(x.GetId()), Tenant: t, Workflow: w.ID, Name: x.GetName(), Cron: x.GetCron(), Due: x.GetDue(), Input: x.GetInput(), Metadata: x.GetMetadata(),
		})
		switch {
		case err != nil:
			return nil, err
		case fault == nil:
		case fault.Result == cause.NoKey, fault.Result == cause.NoStickyKey:
			return nil, fault.Err
		default:
			warnings = []string{"the schedule can't start runs: " + fault.warning}
		}
	}
	return warnings, nil
}

// WarnAboutDeclaredCrons warns if the crons that a workflow declares would not get their keys.
func (d *Cluster) WarnAboutDeclaredCrons(ctx context.Context, id state.WorkflowID) {
	v := d.Backend.View()
	for _, x := range v.SchedulesOf(id, 1) { // declared crons come first, and all of them have the same input
		if !x.Declared {
			return
		}
		// The workflow is registered, so a busy node only omits the warning. Unserved workflows have their own warning.
		if fault, _ := d.CheckSchedule(ctx, v, x); fault != nil && fault.Result != cause.Unserved {
			d.Warn(ctx, fmt.Sprintf("workflow %q: its crons can't start runs: %s", v.MustWorkflow(id).Name, fault.warning))
		}
	}
}
