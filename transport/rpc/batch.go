package rpc

import (
	"context"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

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
