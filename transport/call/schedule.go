package call

import (
	"context"
	"errors"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cronexpr"
	"github.com/limpet-dev/limpet/internal/input"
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
