package rpc

import (
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

func TestConvertBatchConfig(t *testing.T) {
	for want, b := range map[string]*compatv1.TaskBatchConfig{
		"":                                     {BatchMaxSize: 3, BatchGroupKey: new("input.user")},
		"tasks[0].batch.batch_max_size":        {},
		"tasks[0].batch.batch_max_interval_ms": {BatchMaxSize: 3, BatchMaxIntervalMs: new(int32(0))},
		"tasks[0].batch.batch_group_max_runs":  {BatchMaxSize: 3, BatchGroupMaxRuns: new(int32(20_000))},
		"tasks[0].batch.batch_group_key":       {BatchMaxSize: 3, BatchGroupKey: new("input.user +")},
	} {
		_, err := convertBatchConfig(t.Context(), "tasks[0].batch", b)
		wantInvalid(t, err, want)
	}
	if got, err := convertBatchConfig(t.Context(), "tasks[0].batch", nil); got != nil || err != nil {
		t.Errorf("a task without batch settings was converted to %v, %v", got, err)
	}
}
