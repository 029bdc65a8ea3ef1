package rpc

import (
	"context"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// RestoreEvictedTask queues an evicted task run before one of its steps ends.
func (d *dispatcherService) RestoreEvictedTask(ctx context.Context, r *compat.RestoreEvictedTaskRequest) (*compat.RestoreEvictedTaskResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_external_id", r.GetTaskRunExternalId())
	if err != nil {
		return nil, err
	}
	restored, err := d.cluster.RestoreTask(ctx, t, "", id)
	if err != nil {
		return nil, err
	}
	return &compat.RestoreEvictedTaskResponse{Requeued: restored}, nil
}

// BranchDurableTask runs a durable task again from one of its steps.
func (a *adminService) BranchDurableTask(ctx context.Context, r *compatv1.BranchDurableTaskRequest) (*compatv1.BranchDurableTaskResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_external_id", r.GetTaskExternalId())
	if err != nil {
		return nil, err
	}
	at, err := a.cluster.BranchTask(ctx, t, "", call.StepPosition{Task: state.TaskRunID(id), Branch: r.GetBranchId(), Node: r.GetNodeId()})
	if err != nil {
		return nil, err
	}
	return &compatv1.BranchDurableTaskResponse{TaskExternalId: string(at.Task), NodeId: at.Node, BranchId: at.Branch}, nil
}
