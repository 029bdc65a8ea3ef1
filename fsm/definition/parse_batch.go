package definition

import (
	"cmp"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// BatchGroupKey is the strategy of a [Limit] that contains the group key of a batch task. The key is evaluated like the
// expression of a concurrency limit, but limits nothing. SDKs never send this strategy.
const BatchGroupKey LimitStrategy = 201

// Batch configures a batch task, whose task runs are collected and sent to a worker together.
type Batch struct {
	// MaxSize limits the task runs in a batch. MaxRuns limits the batches of a group that run at the same time.
	MaxSize, MaxRuns int32
	// Interval is how long the first task run of a batch waits for others.
	Interval time.Duration
}

// These values apply to batch tasks that don't set their own.
const (
	defaultBatchInterval      = time.Second
	defaultMaxBatchesPerGroup = 100
)

// parseBatch returns the batch settings of a task, or nil if the task is not a batch task.
func parseBatch(b *limpetv1.Batch) *Batch {
	if b == nil {
		return nil
	}
	return &Batch{
		MaxSize: max(1, b.GetMaxSize()), MaxRuns: cmp.Or(max(0, b.GetGroupMaxRuns()), defaultMaxBatchesPerGroup),
		Interval: cmp.Or(max(0, time.Duration(b.GetMaxInterval())), defaultBatchInterval),
	}
}

// parseBatchGroup returns the group key of a batch task in the form of a limit. Only task runs with the same key share
// a batch. It returns nil if the task has no group key.
func parseBatchGroup(b *limpetv1.Batch) []Limit {
	if b.GetGroupKey() == "" {
		return nil
	}
	return []Limit{{Strategy: BatchGroupKey, Expression: b.GetGroupKey()}}
}
