package rpc

import (
	"context"
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// convertDefinitionV0 converts a registration in the first format. The steps of all its jobs become one list of tasks.
func convertDefinitionV0(ctx context.Context, o *compat.CreateWorkflowVersionOpts) (*limpetv1.WorkflowDefinition, error) {
	if err := checkWorkflow("opts.", o); err != nil {
		return nil, err
	}
	d := &limpetv1.WorkflowDefinition{
		Name: o.GetName(), Description: cleanDescription(o.GetDescription()), Version: cleanVersionName(o.GetVersion()),
		EventTriggers: validEventKeys(o.GetEventTriggers()), CronTriggers: o.GetCronTriggers(), CronInput: o.GetCronInput(),
		Kind: int32(o.GetKind()),
	}
	var err error
	if d.DefaultPriority, err = input.Priority("opts.default_priority", o.DefaultPriority); err != nil {
		return nil, err
	}
	if o.Sticky != nil {
		if d.Sticky, err = convertStrategy(int32(o.GetSticky())); err != nil {
			return nil, err
		}
	}
	wait, err := input.Duration("opts.schedule_timeout", o.GetScheduleTimeout())
	if err != nil {
		return nil, err
	}
	for i, t := range o.GetScheduledTriggers() {
		at, err := input.Timestamp(fmt.Sprintf("opts.scheduled_triggers[%d]", i), t)
		if err != nil {
			return nil, err
		}
		d.ScheduledTriggers = append(d.ScheduledTriggers, at)
	}
	for i, job := range o.GetJobs() {
		for k, step := range job.GetSteps() {
			task, err := convertTaskV0(ctx, fmt.Sprintf("opts.jobs[%d].steps[%d]", i, k), step, wait)
			if err != nil {
				return nil, err
			}
			d.Tasks = append(d.Tasks, task)
		}
	}
	if len(d.GetTasks()) == 0 {
		return nil, input.Invalid("opts.jobs", "", "must have at least one step", "")
	}
	if job := o.GetOnFailureJob(); job != nil {
		if n := len(job.GetSteps()); n != 1 {
			return nil, input.Invalid("opts.on_failure_job.steps", itoa(n), "must have exactly one step", "")
		}
		if d.OnFailure, err = convertTaskV0(ctx, "opts.on_failure_job.steps[0]", job.GetSteps()[0], wait); err != nil {
			return nil, err
		}
	}
	if c := o.GetConcurrency(); c != nil {
		limit := &limpetv1.Concurrency{
			Expression: c.GetExpression(), MaxRuns: 1, Strategy: int32(c.GetLimitStrategy()), Name: c.GetAction(),
		}
		if c.MaxRuns != nil {
			limit.MaxRuns = c.GetMaxRuns()
		}
		d.Concurrency = append(d.Concurrency, limit)
		if c.GetExpression() == "" {
			d.Tasks[0].Unserved = append(d.Tasks[0].Unserved, "concurrency keys without an expression")
		}
	}
	return d, nil
}

func convertTaskV0(ctx context.Context, at string, s *compat.CreateWorkflowStepOpts, wait time.Duration) (*limpetv1.TaskDefinition, error) {
	d := &limpetv1.TaskDefinition{
		Name: s.GetReadableId(), Action: naming.Fold(s.GetAction()), Inputs: s.GetInputs(), Parents: s.GetParents(),
		Retries: s.GetRetries(), UserData: s.GetUserData(), ScheduleTimeout: int64(wait),
		Slots: []*limpetv1.SlotRequest{{Type: defaultSlotType, Units: 1}},
	}
	err := checkTask(at, d)
	if err != nil {
		return nil, err
	}
	if d.ExecutionTimeout, err = parseTimeout(at+".timeout", s.GetTimeout()); err != nil {
		return nil, err
	}
	if err = setBackoff(at, d, s.BackoffFactor, s.BackoffMaxSeconds); err != nil {
		return nil, err
	}
	if d.Labels, err = convertDesiredLabels(at+".worker_labels", s.GetWorkerLabels()); err != nil {
		return nil, err
	}
	d.RateLimits, err = convertRateLimits(ctx, at+".rate_limits", convertRateLimitsV0(s.GetRateLimits()))
	return d, err
}
