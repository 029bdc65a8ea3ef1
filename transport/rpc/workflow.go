package rpc

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// workflowService implements the service WorkflowService.
type workflowService struct {
	compat.UnimplementedWorkflowServiceServer
	*Services
}

// PutWorkflow registers a workflow in the first registration format.
func (w *workflowService) PutWorkflow(ctx context.Context, r *compat.PutWorkflowRequest) (*compat.WorkflowVersion, error) {
	d, err := convertDefinitionV0(ctx, r.GetOpts())
	version, workflow, err := w.putWorkflow(ctx, r, d, err, func() *limpetv1.WorkflowDefinition {
		var steps []*compat.CreateWorkflowStepOpts
		for _, job := range r.GetOpts().GetJobs() {
			steps = append(steps, job.GetSteps()...)
		}
		return outlineDefinition(r.GetOpts(), steps)
	})
	if err != nil {
		return nil, err
	}
	out := &compat.WorkflowVersion{Id: string(version), WorkflowId: string(workflow), Version: cleanVersionName(r.GetOpts().GetVersion())}
	if v, ok := w.cfg.Backend.View().Version(version); ok {
		out.Order = v.Order
		out.CreatedAt = timestamppb.New(time.Unix(0, v.CreatedWall))
		out.UpdatedAt = out.GetCreatedAt()
	}
	return out, nil
}

// TriggerWorkflow starts one run.
func (w *workflowService) TriggerWorkflow(ctx context.Context, r *compatv1.TriggerWorkflowRequest) (*compat.TriggerWorkflowResponse, error) {
	spec, err := runSpec("", r, w.cfg.MaxMessage)
	if err != nil {
		return nil, err
	}
	id, err := w.triggerRun(ctx, spec)
	if err != nil {
		return nil, err
	}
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
	specs := make([]*limpetv1.RunSpec, len(r.GetWorkflows()))
	for i, one := range r.GetWorkflows() {
		if specs[i], err = runSpec(fmt.Sprintf("workflows[%d].", i), one, w.cfg.MaxMessage); err != nil {
			return nil, err
		}
	}
	if err := w.prepareChildren(ctx, t, specs...); err != nil {
		return nil, err
	}
	ids, err := w.cluster.TriggerAll(ctx, t, specs)
	if err != nil {
		return nil, err
	}
	return &compat.BulkTriggerWorkflowResponse{WorkflowRunIds: ids}, nil
}

// putWorkflow registers the workflow d. err is the error from the conversion of the SDK's request to d, or nil. If
// Limpet can't run the workflow but must not refuse it, putWorkflow registers the result of outline instead.
func (s *Services) putWorkflow(
	ctx context.Context, request proto.Message, d *limpetv1.WorkflowDefinition, err error, outline func() *limpetv1.WorkflowDefinition,
) (version state.VersionID, workflow state.WorkflowID, _ error) {
	if err == nil {
		markUnknownOptions(d, request)
		version, workflow, err = s.putDefinition(ctx, d)
	}
	if err != nil && !mustRefuseRegistration(err) {
		d = withRefusalReason(outline(), err)
		version, workflow, err = s.putDefinition(ctx, d)
	}
	if err == nil {
		s.cluster.Warn(ctx, workflowWarnings(s.cfg.Backend.View(), d, version, request)...)
	}
	return version, workflow, err
}

func (s *Services) putDefinition(ctx context.Context, d *limpetv1.WorkflowDefinition) (state.VersionID, state.WorkflowID, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return "", "", err
	}
	for i, cron := range d.GetCronTriggers() {
		if err := call.CheckDeclaredCron(fmt.Sprintf("cron_triggers[%d]", i), cron); err != nil {
			return "", "", err
		}
	}
	// The state machine compares the encoded definitions, so equal registrations must have equal encodings.
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(d)
	if err != nil {
		return "", "", input.Invalid("name", d.GetName(), "could not encode the definition: "+err.Error(), "")
	}
	if no := fsm.CheckDefinition(b); no != nil {
		return "", "", no
	}
	workflow, err := call.NewID()
	if err != nil {
		return "", "", err
	}
	version, err := call.NewID()
	if err != nil {
		return "", "", err
	}
	res, err := s.cluster.Propose(ctx, "register workflow "+d.GetName(), &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{
		PutWorkflow: &limpetv1.PutWorkflow{TenantId: string(t), WorkflowId: workflow, VersionId: version, Definition: b},
	}})
	if err != nil {
		return "", "", err
	}
	return state.VersionID(res.IDs[0]), state.WorkflowID(res.IDs[1]), nil
}

func (s *Services) triggerRun(ctx context.Context, spec *limpetv1.RunSpec) (string, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return "", err
	}
	if err := s.prepareChildren(ctx, t, spec); err != nil {
		return "", err
	}
	return s.cluster.Trigger(ctx, t, spec)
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

// runSpec converts a request for one run. Errors contain prefix before the names of fields.
func runSpec(prefix string, r *compatv1.TriggerWorkflowRequest, limit int) (*limpetv1.RunSpec, error) {
	spec := &limpetv1.RunSpec{Workflow: r.GetName()}
	err := input.Name(prefix+"name", r.GetName())
	if err != nil {
		return nil, err
	}
	if err = setPayloads(prefix, spec, []byte(r.GetInput()), []byte(r.GetAdditionalMetadata()), limit); err != nil {
		return nil, err
	}
	if spec.Priority, err = input.Priority(prefix+"priority", r.Priority); err != nil {
		return nil, err
	}
	if spec.ParentRunId, err = input.OptionalID(prefix+"parent_id", r.GetParentId()); err != nil {
		return nil, err
	}
	if spec.ParentTaskRunId, err = input.OptionalID(prefix+"parent_task_run_external_id", r.GetParentTaskRunExternalId()); err != nil {
		return nil, err
	}
	if spec.DesiredWorker, err = input.OptionalID(prefix+"desired_worker_id", r.GetDesiredWorkerId()); err != nil {
		return nil, err
	}
	if spec.Labels, err = convertDesiredLabels(prefix+"desired_worker_labels", r.GetDesiredWorkerLabels()); err != nil {
		return nil, err
	}
	if spec.RunId, err = call.NewID(); err != nil {
		return nil, err
	}
	// When a parent is retried, it starts its children again, and must get the same runs. A child is identified by its
	// key, or else by its index. A child without either is new each time.
	if err = input.OptionalName(prefix+"child_key", r.GetChildKey()); err != nil {
		return nil, err
	}
	spec.ChildKey, spec.ChildIndex = r.GetChildKey(), r.GetChildIndex()
	if spec.GetParentTaskRunId() != "" && spec.GetChildKey() == "" && r.ChildIndex == nil {
		spec.ChildKey = spec.GetRunId()
	}
	return spec, nil
}

// setPayloads checks the input and the metadata of a run, and stores them in spec.
func setPayloads(at string, spec *limpetv1.RunSpec, payload, metadata []byte, limit int) error {
	err := input.Size(at+"input", len(payload), limit)
	if err != nil {
		return err
	}
	if err = input.Size(at+"additional_metadata", len(metadata), limit); err != nil {
		return err
	}
	if spec.Input, err = input.Payload(at+"input", payload); err != nil {
		return err
	}
	if spec.Metadata, err = input.Object(at+"additional_metadata", metadata); err != nil {
		return err
	}
	spec.Metadata, spec.OnLost, err = request.Metadata(at+"additional_metadata", spec.GetMetadata())
	return err
}
