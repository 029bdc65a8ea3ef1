package rpc

import (
	"cmp"
	"context"
	"encoding/json"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/taskerror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// waitsTimeout limits the time for forwarding a worker's waits to the leader. The worker reports them again anyway.
const waitsTimeout = time.Second

// StartCall starts a call of a method, unless an earlier call had the same idempotency key.
func (m *memberService) StartCall(ctx context.Context, r *limpetv1.StartCallRequest) (*limpetv1.StartCallResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	var trigger compatv1.TriggerWorkflowRequest
	if proto.Unmarshal(r.GetTrigger(), &trigger) != nil {
		return nil, input.Invalid("trigger", itoa(len(r.GetTrigger()))+" bytes", "must be an encoded TriggerWorkflowRequest", "")
	}
	spec, _, err := runSpec("trigger.", &trigger, m.cfg.MaxMessage)
	if err != nil {
		return nil, err
	}
	var envelope struct {
		Key string `json:"key"`
	}
	if json.Unmarshal(spec.GetInput(), &envelope) != nil || envelope.Key == "" {
		return nil, input.Invalid("trigger.input", string(spec.GetInput()), `must have the text "key"`, "")
	}
	if err := m.prepareChildren(ctx, t, spec); err != nil {
		return nil, err
	}
	if w, ok := m.cfg.Backend.View().Workflow(t, spec.GetWorkflow()); ok {
		spec.Workflow = w.Name
	}
	key := class.IdempotencyKey{Field: "idempotency_key", Text: r.GetIdempotencyKey(), StickyKey: envelope.Key, TTL: class.DefaultIdempotencyTTL}
	earlier := findReplacedCall(m.cfg.Backend.View(), t, spec)
	id, err := class.StartOnce(ctx, m.cluster, t, spec, key)
	if err == nil {
		m.warnOfChangedCall(ctx, spec, earlier)
	}
	return &limpetv1.StartCallResponse{RunId: string(id)}, err
}

// GetCall returns the workflow, the key, the status and the instance of a run, and the reason if it has failed.
func (m *memberService) GetCall(ctx context.Context, r *limpetv1.GetCallRequest) (*limpetv1.GetCallResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := input.ID("run_id", r.GetRunId())
	if err != nil {
		return nil, err
	}
	view, run, err := m.cluster.Run(ctx, t, "run_id", state.RunID(id))
	if err == nil && !run.Status.Final() { // the caller may have seen the end at another node
		if err = m.cluster.WaitUpToDate(ctx); err == nil {
			view, run, err = m.cluster.Run(ctx, t, "run_id", run.ID)
		}
	}
	if err != nil {
		return nil, err
	}
	out := &limpetv1.GetCallResponse{Workflow: runfilter.WorkflowName(view, run.Workflow, run.Version), Status: run.Status.Simple().String()}
	if run.UsesKey() {
		out.Key = run.Sticky.ID.Key()
	}
	out.InstanceId, out.IsNewInstance = class.InstanceOf(view, run)
	if task := call.CauseOfEnd(view, run); task != nil {
		out.Code, out.Error = call.ErrorCode(task), input.Clean(taskerror.Message(call.ErrorText(task)))
	}
	return out, nil
}

// RenewFence gives the sticky key of a task run of the calling worker a higher fence.
func (m *memberService) RenewFence(ctx context.Context, r *limpetv1.RenewFenceRequest) (*limpetv1.RenewFenceResponse, error) {
	worker, workerErr := input.ID("worker_id", r.GetWorkerId())
	task, taskErr := input.ID("task_run_id", r.GetTaskRunId())
	if err := cmp.Or(workerErr, taskErr); err != nil {
		return nil, err
	}
	w, err := m.cluster.OwnWorker(ctx, state.WorkerID(worker))
	if err != nil {
		return nil, err
	}
	if !m.cfg.Backend.View().Has(feature.FenceRenewal) { // a refusal would fail each call of the key until the upgrade ends
		return &limpetv1.RenewFenceResponse{Fence: r.GetFence()}, nil
	}
	by := request.Caller(ctx)
	res, err := m.cluster.Propose(ctx, "renew the fence of task run "+task, &limpetv1.Command{Kind: &limpetv1.Command_RenewFence{
		RenewFence: &limpetv1.RenewFence{TenantId: string(w.Tenant), TaskRunId: task, Fence: r.GetFence(), Token: by.Token, Incarnation: by.Incarnation},
	}})
	if err != nil {
		return nil, err
	}
	fence, err := strconv.ParseInt(res.IDs[0], 10, 64)
	return &limpetv1.RenewFenceResponse{Fence: fence}, err
}

// ReportWaits returns the waits of the calling worker that close a circle.
func (m *memberService) ReportWaits(ctx context.Context, r *limpetv1.ReportWaitsRequest) (*limpetv1.ReportWaitsResponse, error) {
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err := cmp.Or(err, input.Range("waits", len(r.GetWaits()), 0, limpetv1.MaxWaitsPerCall)); err != nil {
		return nil, err
	}
	for _, wait := range r.GetWaits() {
		_, taskErr := input.ID("waits.task_run_id", wait.GetTaskRunId())
		_, runErr := input.ID("waits.run_id", wait.GetRunId())
		if err := cmp.Or(taskErr, runErr, input.Text("waits.key", wait.GetKey(), input.MaxText)); err != nil {
			return nil, err
		}
	}
	if _, err := m.cluster.OwnWorker(ctx, state.WorkerID(id)); err != nil || m.cfg.ReportWaits == nil {
		return &limpetv1.ReportWaitsResponse{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, waitsTimeout)
	defer cancel()
	return m.cfg.ReportWaits(ctx, &limpetv1.ReportWaitsRequest{WorkerId: id, Waits: r.GetWaits()}), nil
}
