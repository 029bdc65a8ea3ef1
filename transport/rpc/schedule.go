package rpc

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// ScheduleWorkflow schedules a run for each of the given times, or none at all. A run whose time has passed starts at
// once. If a task makes the call, the schedules record its id, but the runs are not children of the task.
func (w *workflowService) ScheduleWorkflow(ctx context.Context, r *compat.ScheduleWorkflowRequest) (*compat.WorkflowVersion, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("name", r.GetName()); err != nil {
		return nil, err
	}
	if len(r.GetSchedules()) == 0 {
		return nil, input.Invalid("schedules", "", "must have at least one time", "")
	}
	run := &limpetv1.RunSpec{ParentTaskRunId: r.GetParentTaskRunExternalId()}
	requestID, err := setPayloads("", run, []byte(r.GetInput()), []byte(r.GetAdditionalMetadata()), w.cfg.MaxMessage)
	if err != nil {
		return nil, err
	}
	if requestID != "" {
		return nil, request.MisplacedRequestID("additional_metadata", requestID)
	}
	if run.Priority, err = input.Priority("priority", r.Priority); err != nil {
		return nil, err
	}
	if run.ParentRunId, err = input.OptionalID("parent_id", r.GetParentId()); err != nil {
		return nil, err
	}
	if run.ParentTaskRunId, err = input.OptionalID("parent_task_run_external_id", r.GetParentTaskRunExternalId()); err != nil {
		return nil, err
	}
	if run.GetParentTaskRunId() != "" {
		w.inheritMetadata(ctx, t, run)
	}
	specs := make([]*limpetv1.ScheduleSpec, len(r.GetSchedules()))
	for i, at := range r.GetSchedules() {
		due, err := input.Timestamp(fmt.Sprintf("schedules[%d]", i), at)
		if err != nil {
			return nil, err
		}
		specs[i] = &limpetv1.ScheduleSpec{
			Workflow: r.GetName(), Due: due, Input: run.GetInput(), Metadata: run.GetMetadata(), Priority: run.GetPriority(),
			ParentRunId: run.GetParentRunId(), ParentTaskRunId: run.GetParentTaskRunId(),
		}
	}
	made, err := w.cluster.PutSchedules(ctx, t, "", specs...)
	if err != nil {
		return nil, err
	}
	if r.GetChildKey() != "" {
		w.cluster.Warn(ctx, "child_key has no effect for scheduled runs; if the task runs again, it schedules them again")
	}
	return w.workflowVersionWithSchedules(made), nil
}

// workflowVersionWithSchedules returns the current version of the workflow and the schedules that were created.
func (w *workflowService) workflowVersionWithSchedules(made []*state.Schedule) *compat.WorkflowVersion {
	out := &compat.WorkflowVersion{WorkflowId: string(made[0].Workflow)}
	view := w.cfg.Backend.View()
	if of, ok := view.WorkflowByID(made[0].Workflow); ok {
		if v, ok := view.Version(of.Latest); ok {
			out.Id, out.Order = string(v.ID), v.Order
			out.CreatedAt = timestamppb.New(time.Unix(0, v.CreatedWall))
			out.UpdatedAt = out.GetCreatedAt()
		}
	}
	for _, x := range made {
		out.ScheduledWorkflows = append(out.ScheduledWorkflows, &compat.ScheduledWorkflow{Id: string(x.ID), TriggerAt: timestamppb.New(time.Unix(0, x.Due))})
	}
	return out
}
