package bench

import (
	"testing"
	"time"
)

func TestOneCollectionChangesOnlyMeanOfIdleCPU(t *testing.T) {
	var samples []processorUsage
	for i, total := range []float64{10, 10.25, 10.5, 12, 12.25, 12.5} {
		samples = append(samples, processorUsage{at: time.Unix(int64(i), 0), nodeSeconds: total})
	}
	if usual, mean := nodesCPUPercent(samples); usual != 25 || mean != 50 {
		t.Errorf("the median is %v %% and the mean %v %%, want 25 and 50", usual, mean)
	}
}
