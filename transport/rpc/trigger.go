package rpc

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strings"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/keymeta"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
)

// TriggerWorkflow starts one run.
func (w *workflowService) TriggerWorkflow(ctx context.Context, r *compatv1.TriggerWorkflowRequest) (*compat.TriggerWorkflowResponse, error) {
	spec, requestID, err := runSpec("", r, w.cfg.MaxMessage)
	if err != nil {
		return nil, err
	}
	id, err := w.startRun(request.WithTriggerIDs(ctx, requestID), spec, nil)
	if err != nil {
		return nil, err
	}
	w.pollDelays.recordTrigger(ctx, id)
	return &compat.TriggerWorkflowResponse{WorkflowRunId: id}, nil
}

// BulkTriggerWorkflow starts several runs. If other runs hold the idempotency keys of some of them, it starts the rest
// and returns an error. Any other refusal applies to all runs.
func (w *workflowService) BulkTriggerWorkflow(ctx context.Context, r *compat.BulkTriggerWorkflowRequest) (*compat.BulkTriggerWorkflowResponse, error) {
	if len(r.GetWorkflows()) == 0 {
		return &compat.BulkTriggerWorkflowResponse{}, nil
	}
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	specs, requestIDs := make([]*limpetv1.RunSpec, len(r.GetWorkflows())), make([]string, len(r.GetWorkflows()))
	for i, one := range r.GetWorkflows() {
		if specs[i], requestIDs[i], err = runSpec(fmt.Sprintf("workflows[%d].", i), one, w.cfg.MaxMessage); err != nil {
			return nil, err
		}
	}
	if err := w.prepareChildren(ctx, t, specs...); err != nil {
		return nil, err
	}
	ids, err := w.cluster.TriggerAll(request.WithTriggerIDs(ctx, requestIDs...), t, specs)
	if err != nil {
		return nil, err
	}
	w.pollDelays.recordTrigger(ctx, ids...)
	return &compat.BulkTriggerWorkflowResponse{WorkflowRunIds: ids}, nil
}

// startRun starts one run, or calls a method. key can be nil.
func (s *Services) startRun(ctx context.Context, spec *limpetv1.RunSpec, key *class.IdempotencyKey) (string, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return "", err
	}
	if err := s.prepareChildren(ctx, t, spec); err != nil {
		return "", err
	}
	return class.Start(ctx, s.cluster, t, spec, key)
}

// prepareChildren prepares runs that tasks start as their children. It checks that the caller runs the parent task, and
// copies the parent's metadata.
func (s *Services) prepareChildren(ctx context.Context, t state.TenantID, specs ...*limpetv1.RunSpec) error {
	size, read := 0, 0
	for _, spec := range specs {
		if err := cpubudget.YieldIfLarge(ctx, read); err != nil {
			return err
		}
		if spec.GetParentTaskRunId() != "" {
			if err := s.checkParentOwner(ctx, t, state.TaskRunID(spec.GetParentTaskRunId())); err != nil {
				return err
			}
			read += s.inheritMetadata(ctx, t, spec)
			if size += len(spec.GetMetadata()); size > 2*s.cfg.MaxMessage {
				return input.Invalid("additional_metadata", itoa(size), "the metadata of all children together is too large", "start fewer children in one call")
			}
		}
	}
	return nil
}

// runSpec converts a request for one run, and returns its limpet.request_id, if any. Errors contain prefix before the
// names of fields.
func runSpec(prefix string, r *compatv1.TriggerWorkflowRequest, limit int) (spec *limpetv1.RunSpec, requestID string, err error) {
	spec = &limpetv1.RunSpec{Workflow: r.GetName()}
	if err = input.Name(prefix+"name", r.GetName()); err != nil {
		return nil, "", err
	}
	if requestID, err = setPayloads(prefix, spec, []byte(r.GetInput()), []byte(r.GetAdditionalMetadata()), limit); err != nil {
		return nil, "", err
	}
	if spec.Priority, err = input.Priority(prefix+"priority", r.Priority); err != nil {
		return nil, "", err
	}
	if spec.ParentRunId, err = input.OptionalID(prefix+"parent_id", r.GetParentId()); err != nil {
		return nil, "", err
	}
	if spec.ParentTaskRunId, err = input.OptionalID(prefix+"parent_task_run_external_id", r.GetParentTaskRunExternalId()); err != nil {
		return nil, "", err
	}
	if spec.DesiredWorker, err = input.OptionalID(prefix+"desired_worker_id", r.GetDesiredWorkerId()); err != nil {
		return nil, "", err
	}
	if spec.Labels, err = convertDesiredLabels(prefix+"desired_worker_labels", r.GetDesiredWorkerLabels()); err != nil {
		return nil, "", err
	}
	if spec.RunId, err = call.NewID(); err != nil {
		return nil, "", err
	}
	// When a parent is retried, it starts its children again, and must get the same runs. A child is identified by its
	// key, or else by its index. A child without either is new each time.
	if err = input.OptionalName(prefix+"child_key", r.GetChildKey()); err != nil {
		return nil, "", err
	}
	spec.ChildKey, spec.ChildIndex = r.GetChildKey(), r.GetChildIndex()
	if spec.GetParentTaskRunId() != "" && spec.GetChildKey() == "" && r.ChildIndex == nil {
		spec.ChildKey = spec.GetRunId()
	}
	return spec, requestID, nil
}

// setPayloads checks the input and the metadata of a run, and stores them in spec. It returns the entry
// limpet.request_id of the metadata, which spec doesn't get.
func setPayloads(at string, spec *limpetv1.RunSpec, payload, metadata []byte, limit int) (requestID string, err error) {
	if err = input.MessageSize(at+"input", len(payload), limit); err != nil {
		return "", err
	}
	if err = input.MessageSize(at+"additional_metadata", len(metadata), limit); err != nil {
		return "", err
	}
	if spec.Input, err = input.Payload(at+"input", payload); err != nil {
		return "", err
	}
	if spec.Metadata, err = input.Object(at+"additional_metadata", metadata); err != nil {
		return "", err
	}
	if spec.Metadata, requestID, err = request.CutRequestID(at+"additional_metadata", spec.GetMetadata()); err != nil {
		return "", err
	}
	spec.Metadata, spec.OnLost, err = request.Metadata(at+"additional_metadata", spec.GetMetadata())
	return requestID, err
}

// TriggerWorkflowRun starts one run without a parent.
func (a *adminService) TriggerWorkflowRun(ctx context.Context, r *compatv1.TriggerWorkflowRunRequest) (*compatv1.TriggerWorkflowRunResponse, error) {
	spec := &limpetv1.RunSpec{Workflow: r.GetWorkflowName()}
	err := input.Name("workflow_name", r.GetWorkflowName())
	if err != nil {
		return nil, err
	}
	requestID, err := setPayloads("", spec, r.GetInput(), r.GetAdditionalMetadata(), a.cfg.MaxMessage)
	if err != nil {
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
	id, err := a.startRun(request.WithTriggerIDs(ctx, requestID), spec, nil)
	if err != nil {
		return nil, err
	}
	return &compatv1.TriggerWorkflowRunResponse{ExternalId: id}, nil
}

// inheritMetadata copies the metadata and the policy for lost workers from the parent run to a child run. The child's
// own values take precedence. Two of the SDKs copy the metadata themselves, the others rely on the server. A child never
// inherits a sticky key. inheritMetadata returns the number of bytes of metadata that it has read.
func (s *Services) inheritMetadata(ctx context.Context, t state.TenantID, spec *limpetv1.RunSpec) (read int) {
	id := state.TaskRunID(spec.GetParentTaskRunId())
	view := s.cfg.Backend.View()
	parent, ok := view.TaskRun(id)
	if !ok && s.cluster.WaitUpToDate(ctx) == nil { // this node may not have applied the parent's start yet
		view = s.cfg.Backend.View()
		parent, ok = view.TaskRun(id)
	}
	if !ok || parent.Tenant != t {
		return 0
	}
	run, ok := view.Run(parent.Run)
	if !ok {
		return 0
	}
	read = len(run.Metadata) + len(spec.GetMetadata())
	out := map[string]json.RawMessage{}
	var own map[string]json.RawMessage
	_ = json.Unmarshal(run.Metadata, &out) // valid: it was checked when the run was started
	maps.DeleteFunc(out, func(k string, _ json.RawMessage) bool {
		return strings.HasPrefix(k, request.ReservedPrefix) || keymeta.IsEntry(k)
	})
	_ = json.Unmarshal(spec.GetMetadata(), &own)
	maps.Copy(out, own)
	out[request.ReservedPrefix+"parent_workflow_run_id"] = encodeString(string(run.ID))
	out[request.ReservedPrefix+"parent_step_run_id"] = encodeString(string(parent.ID))
	if b, err := json.Marshal(out); err == nil {
		spec.Metadata = b
	}
	if spec.GetOnLost() == limpetv1.OnLost_ON_LOST_UNSET {
		spec.OnLost = limpetv1.OnLost(run.OnLost)
	}
	return read
}

// checkParentOwner returns an error if the parent task run is assigned to a different worker than the caller.
func (s *Services) checkParentOwner(ctx context.Context, tenant state.TenantID, parent state.TaskRunID) error {
	owns := func() bool {
		view := s.cfg.Backend.View()
		t, ok := view.TaskRun(parent)
		if !ok || t.Tenant != tenant {
			// This check is only for existing task runs of the caller's tenant. Those of other tenants must look like unknown
			// ones.
			return true
		}
		w, ok := view.Worker(t.Worker)
		return ok && w.IsSameProcess(request.CallerForWorker(ctx, w))
	}
	if owns() {
		return nil
	}
	if err := s.cluster.WaitUpToDate(ctx); err != nil { // this node may not have applied the assignment yet
		return err
	}
	if owns() {
		return nil
	}
	return &fsm.Refusal{
		Code: fsm.CodeDenied, Field: "parent_task_run_external_id", Got: string(parent), Want: "the task run is not assigned to the worker that makes this call",
		Hint: "only the worker that executes a task run can start its child runs",
	}
}

func encodeString(s string) json.RawMessage {
	b, _ := json.Marshal(s)
	return b
}
