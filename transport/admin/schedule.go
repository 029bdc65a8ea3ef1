package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// ListSchedules returns crons and runs that are scheduled for a set time, newest first.
func (s *Service) ListSchedules(ctx context.Context, r *limpetv1.ListSchedulesRequest) (*limpetv1.ListSchedulesResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if !slices.Contains([]string{"", "cron", "once"}, r.GetKind()) {
		return nil, input.Invalid("kind", r.GetKind(), "must be cron or once", "omit it to list both")
	}
	limit := rowLimit(r.GetLimit(), defaultLimit)
	v := s.view()
	request.WarnOfUnknownWorkflow(ctx, v, tenant, r.GetWorkflow())
	all := v.Schedules(tenant)
	slices.SortFunc(all, func(a, b *state.Schedule) int {
		return -cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.ID, b.ID))
	})
	out := &limpetv1.ListSchedulesResponse{}
	for _, x := range all {
		info := scheduleInfo(v, x)
		matchesKind := r.GetKind() == "" || (x.Cron != "") == (r.GetKind() == "cron")
		matchesWorkflow := r.GetWorkflow() == "" || v.IsSameWorkflow(tenant, info.GetWorkflow(), r.GetWorkflow())
		if !matchesKind || !matchesWorkflow {
			continue
		}
		if out.More = len(out.GetSchedules()) == limit; out.GetMore() {
			break
		}
		fault, err := s.calls.CheckSchedule(ctx, v, x)
		if err != nil {
			return nil, err
		}
		if fault != nil {
			info.Problem = fault.Err.Error()
		}
		out.Schedules = append(out.Schedules, info)
	}
	return out, nil
}

func scheduleInfo(v state.View, x *state.Schedule) *limpetv1.ScheduleInfo {
	const ms = int64(time.Millisecond)
	out := &limpetv1.ScheduleInfo{
		Id: string(x.ID), Name: x.Name, Cron: x.Cron, Declared: x.Declared, Enabled: !x.Disabled, LastMs: x.Last / ms, Run: string(x.Run), Missed: x.Missed,
	}
	if x.LastResult != 0 {
		out.LastResult = x.LastResult.String()
	}
	if !x.Disabled && x.Fired == 0 {
		out.NextMs = x.Due / ms
	}
	if w, ok := v.WorkflowByID(x.Workflow); ok {
		out.Workflow = w.Name
	}
	return out
}

// CreateSchedule creates a cron, or schedules a single run for a set time.
func (s *Service) CreateSchedule(ctx context.Context, r *limpetv1.CreateScheduleRequest) (*limpetv1.CreateScheduleResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	spec := &limpetv1.ScheduleSpec{Workflow: r.GetWorkflow(), Name: r.GetName(), Cron: r.GetCron(), Due: r.GetAtMs() * int64(time.Millisecond), Priority: r.GetPriority()}
	if err = input.Name("workflow", r.GetWorkflow()); err != nil {
		return nil, err
	}
	if err = input.OptionalName("name", r.GetName()); err != nil {
		return nil, err
	}
	if r.GetCron() != "" {
		if err = call.CheckCron("cron", r.GetCron()); err != nil {
			return nil, err
		}
	} else if err = input.Range("at_ms", r.GetAtMs(), 1, maxTimeMillis); err != nil {
		return nil, err
	}
	if spec.Input, err = input.Payload("input", []byte(r.GetInput())); err != nil {
		return nil, err
	}
	if spec.Metadata, err = input.Object("metadata", []byte(r.GetMetadata())); err != nil {
		return nil, err
	}
	if spec.Metadata, _, err = request.Metadata("metadata", spec.GetMetadata()); err != nil {
		return nil, err
	}
	if err = s.checkCronName(ctx, tenant, spec); err != nil {
		return nil, err
	}
	made, err := s.calls.PutSchedules(ctx, tenant, call.CallerActor(ctx), spec)
	if err != nil {
		return nil, err
	}
	return &limpetv1.CreateScheduleResponse{Schedule: scheduleInfo(s.view(), made[0])}, nil
}

// checkCronName returns an error if the workflow already has a cron with this name, because `limpet schedule pause
// NAME` could not tell the two apart. The HTTP API accepts a second cron with the same name if its expression differs,
// as SDKs expect.
func (s *Service) checkCronName(ctx context.Context, tenant state.TenantID, spec *limpetv1.ScheduleSpec) error {
	if spec.GetCron() == "" || spec.GetName() == "" {
		return nil
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return err
	}
	v := s.view()
	w, ok := v.Workflow(tenant, spec.GetWorkflow())
	if !ok {
		return nil
	}
	if x, taken := v.OtherCronWithName(w.ID, spec.GetName(), spec.GetCron()); taken {
		return input.Invalid("name", x.Name, "belongs to another cron of this workflow: "+x.Cron, "use another name, or delete that cron first")
	}
	return nil
}

// maxTimeMillis is the latest time that a request can contain, in Unix milliseconds. A later time would not fit into an
// int64 as nanoseconds.
const maxTimeMillis = int64(1<<63-1) / int64(time.Millisecond)

// SetSchedule enables or disables a cron, or changes the time of a scheduled run.
func (s *Service) SetSchedule(ctx context.Context, r *limpetv1.SetScheduleRequest) (*limpetv1.SetScheduleResponse, error) {
	tenant, x, err := s.findSchedule(ctx, r.GetSchedule())
	if err != nil {
		return nil, err
	}
	if err := input.Range("at_ms", r.GetAtMs(), 0, maxTimeMillis); err != nil {
		return nil, err
	}
	change := &limpetv1.ScheduleChange{Id: string(x.ID), Enabled: r.Enabled, Due: r.GetAtMs() * int64(time.Millisecond)}
	if err := s.calls.SetSchedules(ctx, tenant, call.CallerActor(ctx), change); err != nil {
		return nil, err
	}
	v := s.view()
	if now, ok := v.Schedule(x.ID); ok {
		x = now
	}
	return &limpetv1.SetScheduleResponse{Schedule: scheduleInfo(v, x)}, nil
}

// DeleteSchedule deletes a schedule. A cron that the workflow declares can't be deleted.
func (s *Service) DeleteSchedule(ctx context.Context, r *limpetv1.DeleteScheduleRequest) (*limpetv1.DeleteScheduleResponse, error) {
	tenant, x, err := s.findSchedule(ctx, r.GetSchedule())
	if err != nil {
		return nil, err
	}
	before := scheduleInfo(s.view(), x)
	return &limpetv1.DeleteScheduleResponse{Schedule: before}, s.calls.DeleteSchedules(ctx, tenant, call.CallerActor(ctx), string(x.ID))
}

// findSchedule returns the schedule with this id, a unique prefix of it, or the name of a cron.
func (s *Service) findSchedule(ctx context.Context, text string) (state.TenantID, *state.Schedule, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return "", nil, err
	}
	if err := input.Name("schedule", text); err != nil {
		return "", nil, err
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return "", nil, err
	}
	view := s.view()
	if x, ok := view.Schedule(state.ScheduleID(text)); ok && x.Tenant == tenant {
		return tenant, x, nil
	}
	var found []*state.Schedule
	for _, x := range view.Schedules(tenant) {
		if strings.HasPrefix(string(x.ID), strings.ToLower(text)) || x.Name == text {
			found = append(found, x)
		}
	}
	switch len(found) {
	case 0:
		return "", nil, notFoundError("schedule", text, "no such schedule", "see `limpet schedule list`")
	case 1:
		return tenant, found[0], nil
	}
	return "", nil, input.Invalid("schedule", text, "matches several schedules", "use the full ID: `limpet schedule list -o wide`")
}
