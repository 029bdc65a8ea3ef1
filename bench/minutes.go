package bench

import (
	"sync/atomic"
	"time"
)

// minuteSeries divides a measurement into minutes, which show whether the speed and the memory stay level. After begin,
// any goroutine may call record. Only one goroutine at a time may use the other methods and points.
type minuteSeries struct {
	began   time.Time
	current atomic.Pointer[minuteSample]
	points  []Point
}

// minuteSample contains the runs that have ended in one minute.
type minuteSample struct {
	began     time.Time
	runs      atomic.Int64
	latencies Histogram
}

func (s *minuteSeries) begin() {
	s.began = time.Now()
	s.current.Store(&minuteSample{began: s.began})
}

func (s *minuteSeries) record(took time.Duration) {
	sample := s.current.Load()
	sample.runs.Add(1)
	sample.latencies.Record(took)
}

// finishMinuteIfDue adds a point if another whole minute has passed since begin. The point has the memory of the given
// processes.
func (s *minuteSeries) finishMinuteIfDue(nodePIDs []int) {
	const p99 = 0.99
	now, end := time.Now(), time.Duration(len(s.points)+1)*time.Minute
	if now.Sub(s.began) < end {
		return
	}
	sample := s.current.Swap(&minuteSample{began: now})
	s.points = append(s.points, Point{
		Second: end.Seconds(), Runs: float64(sample.runs.Load()) / now.Sub(sample.began).Seconds(),
		P99: ms(sample.latencies.Quantile(p99)), RSS: sum(residentBytes(nodePIDs)),
	})
}
