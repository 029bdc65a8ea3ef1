package rpc

import (
	"cmp"
	"context"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// adminService implements v1.AdminService. Despite its name, this service is for SDKs, and its calls need no admin
// token.
type adminService struct {
	compatv1.UnimplementedAdminServiceServer
	*Services
}

// PutWorkflow registers a workflow in the current registration format.
func (a *adminService) PutWorkflow(ctx context.Context, r *compatv1.CreateWorkflowVersionRequest) (*compatv1.CreateWorkflowVersionResponse, error) {
	d, err := convertDefinition(ctx, r)
	version, workflow, err := a.putWorkflow(ctx, r, d, err, func() *limpetv1.WorkflowDefinition { return outlineDefinition(r, r.GetTasks()) })
	if err != nil {
		return nil, err
	}
	if err := a.setCleanupWorkflow(ctx, workflow, request.Header(ctx, limpetv1.HeaderCleanup)); err != nil {
		return nil, err
	}
	return &compatv1.CreateWorkflowVersionResponse{Id: string(version), WorkflowId: string(workflow)}, nil
}

// TriggerWorkflowRun starts one run without a parent.
func (a *adminService) TriggerWorkflowRun(ctx context.Context, r *compatv1.TriggerWorkflowRunRequest) (*compatv1.TriggerWorkflowRunResponse, error) {
	spec := &limpetv1.RunSpec{Workflow: r.GetWorkflowName()}
	err := input.Name("workflow_name", r.GetWorkflowName())
	if err != nil {
		return nil, err
	}
	if err = setPayloads("", spec, r.GetInput(), r.GetAdditionalMetadata(), a.cfg.MaxMessage); err != nil {
		return nil, err
	}
	if spec.Priority, err = input.Priority("priority", r.Priority); err != nil {
		return nil, err
	}
	if spec.Labels, err = convertDesiredLabels("desired_worker_labels", r.GetDesiredWorkerLabels()); err != nil {
		return nil, err
	}
	if spec.RunId, err = call.NewID(); err != nil {
		return nil, err
	}
	id, err := a.triggerRun(ctx, spec)
	if err != nil {
		return nil, err
	}
	return &compatv1.TriggerWorkflowRunResponse{ExternalId: id}, nil
}

// GetRunDetails returns the state of a run and of its task runs. If the answer would be too large for an SDK, some
// payloads are left out: see shrinkRunDetails.
func (a *adminService) GetRunDetails(ctx context.Context, r *compatv1.GetRunDetailsRequest) (*compatv1.GetRunDetailsResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("external_id", r.GetExternalId())
	if err != nil {
		return nil, err
	}
	view, run, err := a.cluster.Run(ctx, t, "external_id", state.RunID(id))
	if err != nil {
		return nil, err
	}
	out := runDetails(view, run)
	shrinkRunDetails(out, min(a.cfg.MaxMessage, maxSDKMessageSize))
	return out, nil
}

// maxSDKMessageSize is the size in bytes of the largest message that SDKs accept by default.
const maxSDKMessageSize = 4 << 20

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
	ids, err = a.cluster.ReplayTasks(ctx, t, "", ids, f)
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
