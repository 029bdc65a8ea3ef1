package rpc

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxConcurrencyLimits is the maximum number of concurrency limits of a workflow or a task, and of rate limits of a task. All
// limits of a waiting task are checked whenever one of them has room for another task.
const maxConcurrencyLimits = 10

// convertLimits converts the concurrency limits of a workflow or a task. It compiles their expressions, so that the
// registration fails if an expression is wrong, and not the first run.
func convertLimits(ctx context.Context, field string, in []*compatv1.Concurrency) (out []*limpetv1.Concurrency, err error) {
	if len(in) > maxConcurrencyLimits {
		return nil, input.Invalid(field, itoa(len(in)), fmt.Sprintf("must be at most %d concurrency limits", maxConcurrencyLimits), "combine the keys of several limits in one expression")
	}
	for i, c := range in {
		at := fmt.Sprintf("%s[%d]", field, i)
		l := &limpetv1.Concurrency{
			Expression: c.GetExpression(), MaxRuns: 1, Strategy: int32(c.GetLimitStrategy()),
			Name: c.GetName(), TenantScoped: c.GetIsTenantScoped(), MaxRunsExpression: c.GetMaxRunsExpression(),
		}
		if c.MaxRuns != nil {
			l.MaxRuns = c.GetMaxRuns()
		}
		if l.GetMaxRuns() < 1 {
			return nil, input.Invalid(at+".max_runs", itoa(l.GetMaxRuns()), "must be at least 1", "the default is 1")
		}
		if s := l.GetStrategy(); s < 0 || s > math.MaxUint8 || !definition.LimitStrategy(s).Supported() {
			return nil, input.Invalid(at+".limit_strategy", c.GetLimitStrategy().String(), "this strategy is no longer supported",
				"use GROUP_ROUND_ROBIN to queue runs above the limit, CANCEL_NEWEST to cancel them, or CANCEL_IN_PROGRESS to cancel older runs instead")
		}
		if err := call.CheckExpression(ctx, at+".expression", l.GetExpression(), expression.Keys, "for example input.user_id"); err != nil {
			return nil, err
		}
		if text := l.GetMaxRunsExpression(); text != "" {
			if err := call.CheckNumberExpression(ctx, at+".max_runs_expression", text, "for example 5, or input.seats"); err != nil {
				return nil, err
			}
		}
		out = append(out, l)
	}
	return out, nil
}

// The published SDKs have no option for sticky keys, so a workflow declares its key with a shared concurrency limit
// named limpet.key.SPACE. The node turns this limit into the field sticky_key, from which the state machine takes the key.
// The limit stays in the definition, and lets the runs of a key take turns.

// declareStickyKey sets the sticky key of the definition d, if one of its concurrency limits declares a key.
func declareStickyKey(ctx context.Context, d *limpetv1.WorkflowDefinition) error {
	limit, at, err := findKeyLimit(d)
	if limit == nil {
		return err
	}
	name := limit.GetName()
	space := strings.TrimPrefix(name, limpetv1.StickyKeyPrefix)
	if why := definition.CheckKeySpace(space); why != nil {
		return refusal.New(fsm.CodeInvalid, at+".name", name, *why)
	}
	if !limit.GetTenantScoped() {
		return input.Invalid(at+".name", name, "declares a sticky key, so the limit must be shared by the workflows of the tenant", "set is_tenant_scoped")
	}
	for _, t := range d.GetTasks() {
		if t.GetBatch() != nil {
			return refusal.New(fsm.CodeInvalid, at+".name", name, cause.Because(cause.StickyKeyOfBatch, t.GetName()))
		}
	}
	// SDKs put the limits of a standalone task on the task. All workflows of a space must limit the same thing: whole runs.
	first := d.GetTasks()[0]
	first.Concurrency = slices.DeleteFunc(first.GetConcurrency(), call.IsKeyLimit)
	if !slices.Contains(d.GetConcurrency(), limit) {
		d.Concurrency = append(d.Concurrency, limit)
	}
	d.StickyKey = &limpetv1.StickyKeyDeclaration{Space: space, Expression: limit.GetExpression()}
	first.Unserved = append(first.Unserved, definition.StickyKeysOption)
	// A sticky key can be a whole number, but the key of a limit can't.
	if strings.Contains(limit.GetExpression(), "//") {
		limit.Expression += "\n" // ends a comment
	}
	limit.Expression = "string(" + limit.GetExpression() + ")"
	return call.CheckExpression(ctx, at+".expression", limit.GetExpression(), expression.Keys, "for example input.chat")
}

// findKeyLimit returns the concurrency limit that declares a sticky key, and its field in the registration. The limit is
// nil if there is none, or after an error.
func findKeyLimit(d *limpetv1.WorkflowDefinition) (found *limpetv1.Concurrency, at string, err error) {
	search := func(field string, limits []*limpetv1.Concurrency, coversRun bool) {
		for i, l := range limits {
			if !call.IsKeyLimit(l) || err != nil {
				continue
			}
			switch here := fmt.Sprintf("%s[%d]", field, i); {
			case !coversRun:
				err = input.Invalid(here+".name", l.GetName(), "declares a sticky key, which belongs to a whole run and not to one of its tasks",
					"move the limit to the workflow")
			case found == nil:
				found, at = l, here
			case strings.HasPrefix(at, field) || !proto.Equal(l, found): // a standalone task may repeat the limit of its workflow
				err = input.Invalid(here+".name", l.GetName(), "declares a second sticky key, but a run can have only one", "combine the values in one expression")
			}
		}
	}
	search("concurrency", d.GetConcurrency(), true)
	for i, t := range d.GetTasks() {
		search(fmt.Sprintf("tasks[%d].concurrency", i), t.GetConcurrency(), len(d.GetTasks()) == 1)
	}
	search("on_failure_task.concurrency", d.GetOnFailure().GetConcurrency(), false)
	if err != nil {
		return nil, "", err
	}
	return found, at, nil
}

// Limits of a batch task: the size of a batch, the time in milliseconds that it waits for more members, and the number
// of batches that a group runs at a time.
const (
	maxBatchSize     = 100_000
	maxBatchInterval = 24 * 60 * 60 * 1000
	maxBatchRuns     = 10_000
)

// convertBatchConfig converts the batch settings of a task. It returns nil for a task without them.
func convertBatchConfig(ctx context.Context, field string, b *compatv1.TaskBatchConfig) (*limpetv1.Batch, error) {
	if b == nil {
		return nil, nil
	}
	out := &limpetv1.Batch{MaxSize: b.GetBatchMaxSize(), GroupKey: b.GetBatchGroupKey(), GroupMaxRuns: b.GetBatchGroupMaxRuns(), BroadcastOutput: b.GetBroadcastOutput()}
	err := input.Range(field+".batch_max_size", out.GetMaxSize(), 1, maxBatchSize)
	if err == nil && b.BatchMaxIntervalMs != nil {
		err = input.Range(field+".batch_max_interval_ms", b.GetBatchMaxIntervalMs(), 1, maxBatchInterval)
	}
	if err == nil && b.BatchGroupMaxRuns != nil {
		err = input.Range(field+".batch_group_max_runs", out.GetGroupMaxRuns(), 1, maxBatchRuns)
	}
	if err != nil {
		return nil, err
	}
	if out.MaxInterval, err = millisToNanos(field+".batch_max_interval_ms", int64(b.GetBatchMaxIntervalMs())); err != nil || out.GetGroupKey() == "" {
		return out, err
	}
	if err := call.CheckExpression(ctx, field+".batch_group_key", out.GetGroupKey(), expression.Keys, "for example input.user_id"); err != nil {
		return nil, err
	}
	return out, nil
}
