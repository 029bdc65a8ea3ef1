package rpc

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// SendStepActionEvent accepts a worker's report about an attempt. The task run id and the retry count identify the
// attempt. The worker id is ignored, because one SDK sends a name in this field.
func (d *dispatcherService) SendStepActionEvent(ctx context.Context, r *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	rep, err := newReport("", r.GetEventType(), r.GetTaskRunExternalId(), r.RetryCount)
	if err != nil {
		return nil, err
	}
	rep.Proof, rep.Payload, rep.NoRetry, rep.RetryAfter = r.GetJobRunId(), r.GetEventPayload(), r.GetShouldNotRetry(), r.RetryAfterMs
	rep.Times = d.reports.CallTimes(ctx)
	if err := d.reports.Propose(ctx, t, rep); err != nil {
		return nil, err
	}
	return &compat.ActionEventResponse{TenantId: string(t), WorkerId: r.GetWorkerId()}, nil
}

// SendBatchActionEvent accepts reports about several task runs. If these are a batch, the job id contains the proof
// that the worker received with the batch. Otherwise, it contains the proofs of the task runs, separated by commas and
// in the order of the reports. After an error, some of the reports may have been accepted. It is safe to send all of
// them again.
func (d *dispatcherService) SendBatchActionEvent(ctx context.Context, r *compat.BatchActionEvent) (*compat.ActionEventResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	reports, proofs := make([]call.Report, len(r.GetItems())), strings.Split(r.GetJobId(), ",")
	for i, item := range r.GetItems() {
		rep, err := newReport(fmt.Sprintf("items[%d].", i), r.GetEventType(), item.GetTaskRunExternalId(), item.RetryCount)
		if err != nil {
			return nil, err
		}
		if i < len(proofs) {
			rep.Proof = proofs[i]
		}
		rep.Payload, rep.NoRetry, rep.RetryAfter = item.GetEventPayload(), item.GetShouldNotRetry(), item.RetryAfterMs
		reports[i] = rep
	}
	if reports, err = d.fillMissingAttempts(ctx, r, reports); err != nil {
		return nil, err
	}
	// The reports are proposed concurrently, so that they share a log entry. Their order doesn't matter, because
	// reports about different task runs don't affect each other.
	var takes sync.WaitGroup
	errs := make([]error, len(reports))
	for i, rep := range reports {
		takes.Go(func() { errs[i] = d.reports.Propose(ctx, t, rep) })
	}
	takes.Wait()
	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	return &compat.ActionEventResponse{TenantId: string(t), WorkerId: r.GetWorkerId()}, nil
}

// fillMissingAttempts sets the attempt number in each report about a member of a batch, because SDKs send none, or the
// same number for all members. It drops reports about task runs that are no longer in the batch, because other workers
// may have them now. If the call is not about a batch, or doesn't contain its proof, fillMissingAttempts returns the
// reports unchanged.
func (d *dispatcherService) fillMissingAttempts(ctx context.Context, r *compat.BatchActionEvent, reports []call.Report) ([]call.Report, error) {
	era := d.cfg.Backend.View().Era()
	if r.GetBatchId() == "" || !d.reports.Attempts.Proves(r.GetJobId(), era, state.TaskRunID(r.GetBatchId()), 0) {
		return reports, nil
	}
	member := func(rep call.Report) (*state.TaskRun, bool) {
		t, ok := d.cfg.Backend.View().TaskRun(rep.TaskRun)
		return t, ok && t.Batch != nil && t.Batch.Batch == r.GetBatchId()
	}
	// This node may not have applied the assignment yet.
	if slices.ContainsFunc(reports, func(rep call.Report) bool { _, ok := member(rep); return !ok }) {
		if err := d.cluster.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
	}
	out := reports[:0]
	for _, rep := range reports {
		t, ok := member(rep)
		if !ok {
			d.cfg.Metrics.IgnoredReports.Inc()
			continue
		}
		rep.Attempt, rep.Proof = t.Attempt, d.reports.Attempts.Proof(era, rep.TaskRun, t.Attempt)
		out = append(out, rep)
	}
	return out, nil
}

func newReport(at string, kind compat.StepActionEventType, taskRun string, attempt *int32) (call.Report, error) {
	id, err := input.ID(at+"task_run_external_id", taskRun)
	if err != nil {
		return call.Report{}, err
	}
	if compat.StepActionEventType_name[int32(kind)] == "" || kind == compat.StepActionEventType_STEP_EVENT_TYPE_UNKNOWN {
		return call.Report{}, input.Invalid("event_type", kind.String(), "must be STARTED, COMPLETED, FAILED or CANCELLED", "")
	}
	rep := call.Report{Kind: kind, TaskRun: state.TaskRunID(id), Attempt: call.UnnumberedAttempt}
	if attempt != nil {
		if err := input.NotNegative(at+"retry_count", *attempt); err != nil {
			return call.Report{}, err
		}
		rep.Attempt = *attempt
	}
	return rep, nil
}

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
