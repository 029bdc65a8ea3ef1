package rpc

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// RefreshTimeout extends the execution timeout of a running task.
func (d *dispatcherService) RefreshTimeout(ctx context.Context, r *compat.RefreshTimeoutRequest) (*compat.RefreshTimeoutResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_external_id", r.GetTaskRunExternalId())
	if err != nil {
		return nil, err
	}
	by, err := parseNanos("increment_timeout_by", r.GetIncrementTimeoutBy())
	if err != nil {
		return nil, err
	}
	caller := call.CallerForTaskRun(ctx, d.cfg.Backend.View(), id)
	_, err = d.cluster.Propose(ctx, "refresh the timeout of task run "+id, &limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{
		RefreshTimeout: &limpetv1.RefreshTimeout{TenantId: string(t), TaskRunId: id, By: by, Token: caller.Token, Incarnation: caller.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	out := &compat.RefreshTimeoutResponse{TimeoutAt: timestamppb.Now()}
	view := d.cfg.Backend.View()
	if run, ok := view.TaskRun(state.TaskRunID(id)); ok {
		out.TimeoutAt = timestamppb.New(time.Unix(0, view.Wall()).Add(run.ExecuteBy.Sub(view.Now())))
	}
	return out, nil
}

// ReleaseSlot frees the slots of a running task, which continues to run.
func (d *dispatcherService) ReleaseSlot(ctx context.Context, r *compat.ReleaseSlotRequest) (*compat.ReleaseSlotResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("task_run_external_id", r.GetTaskRunExternalId())
	if err != nil {
		return nil, err
	}
	by := call.CallerForTaskRun(ctx, d.cfg.Backend.View(), id)
	_, err = d.cluster.Propose(ctx, "release the slots of task run "+id, &limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{
		ReleaseSlot: &limpetv1.ReleaseSlot{TenantId: string(t), TaskRunId: id, Token: by.Token, Incarnation: by.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	return &compat.ReleaseSlotResponse{}, nil
}

// PutOverridesData does nothing. It exists because an old development tool calls it.
func (d *dispatcherService) PutOverridesData(context.Context, *compat.OverridesData) (*compat.OverridesDataResponse, error) {
	return &compat.OverridesDataResponse{}, nil
}
