package rpc

import (
	"cmp"
	"context"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// CancelTasks cancels the given runs and task runs, and the unfinished runs that match the filter.
func (a *adminService) CancelTasks(ctx context.Context, r *compatv1.CancelTasksRequest) (*compatv1.CancelTasksResponse, error) {
	t, ids, f, err := readSelection(ctx, r.GetExternalIds(), r.Filter)
	if err != nil {
		return nil, err
	}
	ids, err = a.cluster.CancelTasks(ctx, t, "", ids, f)
	return &compatv1.CancelTasksResponse{CancelledTasks: ids}, err
}

// ReplayTasks repeats runs, or task runs together with the tasks that depend on them. A filter without states selects
// only runs that have ended.
func (a *adminService) ReplayTasks(ctx context.Context, r *compatv1.ReplayTasksRequest) (*compatv1.ReplayTasksResponse, error) {
	t, ids, f, err := readSelection(ctx, r.GetExternalIds(), r.Filter)
	if err != nil {
		return nil, err
	}
	ids, err = a.cluster.ReplayTasks(ctx, t, call.CallerActor(ctx), ids, f)
	return &compatv1.ReplayTasksResponse{ReplayedTasks: ids}, err
}

// readSelection reads which runs a call cancels or replays: those with the ids in named, and those that match the
// filter in. The returned filter is nil if the call has none.
//
//nolint:revive // four results: both callers need all of them
func readSelection(ctx context.Context, named []string, in *compatv1.TasksFilter) (t state.TenantID, ids []string, f *runfilter.Filter, err error) {
	if t, err = call.Tenant(ctx); err != nil {
		return t, nil, nil, err
	}
	if len(named) == 0 && in == nil {
		return t, nil, nil, input.Invalid("external_ids", "", "either external_ids or filter must be provided", "")
	}
	if ids, err = input.IDs[string]("external_ids", named); err == nil && in != nil {
		f, err = newFilter(t, in)
	}
	return t, ids, f, err
}

func newFilter(t state.TenantID, in *compatv1.TasksFilter) (*runfilter.Filter, error) {
	if unknown := request.UnknownFields(in); len(unknown) > 0 { // without the condition, the filter would select more runs than meant
		return nil, input.Invalid("filter", unknown[0], "this version doesn't know the condition", "omit it, or select the runs by their IDs")
	}
	f := runfilter.New(t)
	if in.GetSince() != nil {
		f.Since = input.Nanos(in.GetSince().AsTime())
	}
	if in.GetUntil() != nil {
		f.Until = input.Nanos(in.GetUntil().AsTime())
	}
	return f, cmp.Or(f.SetStatuses("filter.statuses", in.GetStatuses()), f.SetWorkflows("filter.workflow_ids", in.GetWorkflowIds()),
		f.SetMetadata("filter.additional_metadata", in.GetAdditionalMetadata()))
}
