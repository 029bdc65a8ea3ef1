package rpc

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// Slot types that every SDK knows.
const (
	defaultSlotType = "default"
	durableSlotType = "durable"
)

// Limits of the retry delay, as documented by the SDKs.
const (
	maxBackoffFactor  = 1000
	maxBackoffSeconds = 86400
)

// convertDefinition converts a registration in the current format. It keeps settings that Limpet doesn't support yet,
// because an error would stop a worker with many workflows. The state machine refuses to run workflows with such
// settings.
func convertDefinition(ctx context.Context, r *compatv1.CreateWorkflowVersionRequest) (*limpetv1.WorkflowDefinition, error) {
	if err := checkWorkflow("", r); err != nil {
		return nil, err
	}
	if len(r.GetTasks()) == 0 {
		return nil, input.Invalid("tasks", "", "must have at least one task", "")
	}
	d := &limpetv1.WorkflowDefinition{
		Name: r.GetName(), Description: cleanDescription(r.GetDescription()), Version: cleanVersionName(r.GetVersion()),
		EventTriggers: validEventKeys(r.GetEventTriggers()), CronTriggers: r.GetCronTriggers(), CronInput: r.GetCronInput(),
		InputJsonSchema: r.GetInputJsonSchema(),
	}
	var err error
	if d.DefaultPriority, err = input.Priority("default_priority", r.DefaultPriority); err != nil {
		return nil, err
	}
	if r.Sticky != nil { // SOFT is 0, so only a missing field means "not sticky"
		if d.Sticky, err = convertStrategy(int32(r.GetSticky())); err != nil {
			return nil, err
		}
	}
	for i, t := range r.GetTasks() {
		task, err := convertTask(ctx, fmt.Sprintf("tasks[%d]", i), t)
		if err != nil {
			return nil, err
		}
		d.Tasks = append(d.Tasks, task)
	}
	if r.OnFailureTask != nil {
		if d.OnFailure, err = convertTask(ctx, "on_failure_task", r.GetOnFailureTask()); err != nil {
			return nil, err
		}
		name := d.GetOnFailure().GetName()
		if slices.ContainsFunc(d.GetTasks(), func(t *limpetv1.TaskDefinition) bool { return t.GetName() == name }) {
			return nil, input.Invalid("on_failure_task.readable_id", name, "is the name of another task of the workflow", "choose another name")
		}
	}
	if d.Concurrency, err = convertLimits(ctx, "concurrency", concurrencyLimitsOf(r)); err != nil {
		return nil, err
	}
	if err = declareStickyKey(ctx, d); err != nil {
		return nil, err
	}
	for i, f := range r.GetDefaultFilters() {
		x := &limpetv1.DefaultFilter{Expression: f.GetExpression(), Scope: f.GetScope()}
		if x.Payload, err = call.CheckFilter(ctx, fmt.Sprintf("default_filters[%d].", i), x.GetScope(), x.GetExpression(), f.GetPayload()); err != nil {
			return nil, err
		}
		d.DefaultFilters = append(d.DefaultFilters, x)
	}
	if c := r.GetIdempotency(); c != nil {
		d.Idempotency = &limpetv1.Idempotency{Expression: c.GetExpression(), Method: int32(c.GetMethod())}
		if d.Idempotency.Ttl, err = millisToNanos("idempotency.ttl_ms", min(c.GetTtlMs(), input.MaxDuration.Milliseconds())); err != nil {
			return nil, err
		}
		if err = call.CheckExpression(ctx, "idempotency.expression", c.GetExpression(), expression.Keys, "for example 'order:' + input.order_id"); err != nil {
			return nil, err
		}
	}
	return d, nil
}

// workflowFields are the fields that registrations of both formats have.
type workflowFields interface {
	GetName() string
	GetDescription() string
	GetVersion() string
	GetEventTriggers() []string
	GetCronTriggers() []string
}

func checkWorkflow(at string, r workflowFields) error {
	return cmp.Or(
		input.Name(at+"name", r.GetName()),
		input.Names(at+"cron_triggers", r.GetCronTriggers()),
	)
}

// convertStrategy converts a sticky strategy of either registration format. Both use the same numbers.
func convertStrategy(v int32) (limpetv1.Strategy, error) {
	switch compatv1.StickyStrategy(v) {
	case compatv1.StickyStrategy_SOFT:
		return limpetv1.Strategy_STRATEGY_SOFT, nil
	case compatv1.StickyStrategy_HARD:
		return limpetv1.Strategy_STRATEGY_HARD, nil
	}
	return 0, input.Invalid("sticky", itoa(v), "must be SOFT (0) or HARD (1)", "")
}

func convertTask(ctx context.Context, at string, t *compatv1.CreateTaskOpts) (*limpetv1.TaskDefinition, error) {
	d := &limpetv1.TaskDefinition{
		Name: t.GetReadableId(), Action: naming.Fold(t.GetAction()), Inputs: t.GetInputs(),
		Parents: t.GetParents(), Retries: t.GetRetries(), Durable: t.GetIsDurable(),
	}
	err := checkTask(at, d)
	if err != nil {
		return nil, err
	}
	if d.ExecutionTimeout, err = parseTimeout(at+".timeout", t.GetTimeout()); err != nil {
		return nil, err
	}
	if d.ScheduleTimeout, err = parseTimeout(at+".schedule_timeout", t.GetScheduleTimeout()); err != nil {
		return nil, err
	}
	if err = setBackoff(at, d, t.BackoffFactor, t.BackoffMaxSeconds); err != nil {
		return nil, err
	}
	if d.Slots, err = convertTaskSlots(at+".slot_requests", t); err != nil {
		return nil, err
	}
	if d.Labels, err = convertDesiredLabels(at+".worker_labels", t.GetWorkerLabels()); err != nil {
		return nil, err
	}
	if d.RateLimits, err = convertRateLimits(ctx, at+".rate_limits", t.GetRateLimits()); err != nil {
		return nil, err
	}
	if d.Concurrency, err = convertLimits(ctx, at+".concurrency", t.GetConcurrency()); err != nil {
		return nil, err
	}
	if d.Conditions, d.Unserved, err = convertConditions(ctx, at, t.GetConditions()); err != nil {
		return nil, err
	}
	if d.Batch, err = convertBatchConfig(ctx, at+".batch", t.GetBatch()); err != nil {
		return nil, err
	}
	if t.MaxReassignmentsAllowed != nil {
		if err = input.NotNegative(at+".max_reassignments_allowed", t.GetMaxReassignmentsAllowed()); err != nil {
			return nil, err
		}
		d.MaxReassignments, d.Unserved = t.MaxReassignmentsAllowed, append(d.Unserved, definition.ReassignmentsOption)
	}
	return d, nil
}

// checkTask checks the fields that tasks of both registration formats have.
func checkTask(at string, d *limpetv1.TaskDefinition) error {
	if err := input.Name(at+".readable_id", d.GetName()); err != nil {
		return err
	}
	if err := input.Name(at+".action", d.GetAction()); err != nil {
		return err
	}
	if err := input.NotNegative(at+".retries", d.GetRetries()); err != nil {
		return err
	}
	return input.Names(at+".parents", d.GetParents())
}

// parseTimeout parses a timeout and returns it in nanoseconds. Programs that want no timeout set a very long one, so
// parseTimeout reduces it to the maximum that can be stored.
func parseTimeout(field, text string) (int64, error) {
	if d, err := time.ParseDuration(text); err == nil && d > input.MaxDuration {
		return int64(input.MaxDuration), nil
	}
	return parseNanos(field, text)
}

// setBackoff sets the delays between the retries of the task d. Replicated data has no floats, so the factor is stored
// in thousandths. Without a factor there are no delays, and the maximum delay is ignored, as in Hatchet.
func setBackoff(at string, d *limpetv1.TaskDefinition, factor *float32, seconds *int32) error {
	if factor == nil {
		return nil
	}
	f := float64(*factor)
	if math.IsNaN(f) || f < 1 || f > maxBackoffFactor {
		return input.Invalid(at+".backoff_factor", fmt.Sprint(*factor), "must be between 1 and "+itoa(maxBackoffFactor), "")
	}
	d.BackoffFactorMilli = int64(math.Round(f * 1000))
	if seconds != nil {
		if err := input.Range(at+".backoff_max_seconds", *seconds, 1, maxBackoffSeconds); err != nil {
			return err
		}
		d.BackoffMax = int64(time.Duration(*seconds) * time.Second)
	}
	return nil
}

func convertTaskSlots(field string, t *compatv1.CreateTaskOpts) ([]*limpetv1.SlotRequest, error) {
	slots, err := convertSlotRequests(field, t.GetSlotRequests())
	if err != nil || len(slots) > 0 {
		return slots, err
	}
	kind := defaultSlotType
	if t.GetIsDurable() {
		kind = durableSlotType
	}
	return []*limpetv1.SlotRequest{{Type: kind, Units: 1}}, nil
}

// concurrencyLimitsOf returns the concurrency limits of a workflow. For a single limit, SDKs set the older field
// concurrency, the list concurrency_arr, or both with the same limit.
func concurrencyLimitsOf(r *compatv1.CreateWorkflowVersionRequest) []*compatv1.Concurrency {
	list := slices.Clone(r.GetConcurrencyArr())
	if one := r.GetConcurrency(); one != nil {
		same := func(c *compatv1.Concurrency) bool { return proto.Equal(c, one) }
		if !slices.ContainsFunc(list, same) {
			list = append(list, one)
		}
	}
	return list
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

// putWorkflow registers the workflow d. err is the error from the conversion of the SDK's request to d, or nil. If
// Limpet can't run the workflow but must not refuse it, putWorkflow registers the result of outline instead.
func (s *Services) putWorkflow(
	ctx context.Context, original proto.Message, d *limpetv1.WorkflowDefinition, err error, outline func() *limpetv1.WorkflowDefinition,
) (version state.VersionID, workflow state.WorkflowID, _ error) {
	if err := request.CheckLimitNames(d); err != nil { // such code was written for Limpet
		return "", "", err
	}
	if err == nil {
		markUnknownOptions(d, original)
		version, workflow, err = s.putDefinition(ctx, d)
	}
	if err != nil && !mustRefuseRegistration(err) {
		d = withRefusalReason(outline(), err)
		version, workflow, err = s.putDefinition(ctx, d)
	}
	if err == nil {
		s.cluster.Warn(ctx, workflowWarnings(s.cfg.Backend.View(), d, version, original)...)
		s.cluster.WarnAboutDeclaredCrons(ctx, workflow)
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
