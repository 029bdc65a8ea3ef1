package bench

import (
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

const (
	// significantDigits determines the precision: quantiles and the mean are off by at most 0.1 %.
	significantDigits = 3
	// maxRecorded is the longest duration that can be recorded. Longer durations are recorded as this value.
	maxRecorded = time.Hour
)

// Histogram counts durations in an HdrHistogram. It is safe for concurrent use, and its zero value is empty.
type Histogram struct {
	mu      sync.Mutex
	buckets *hdrhistogram.Histogram // nil until the first duration is recorded
	max     time.Duration           // exact, while the library rounds up to the end of a bucket
}

// Record adds a duration.
func (h *Histogram) Record(d time.Duration) {
	d = min(max(d, 0), maxRecorded)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.buckets == nil {
		h.buckets = hdrhistogram.New(1, int64(maxRecorded), significantDigits)
	}
	_ = h.buckets.RecordValue(int64(d)) // fails only for values out of range
	h.max = max(h.max, d)
}

// Quantile returns the duration that is not exceeded by the share q of all durations. q is between 0 and 1.
func (h *Histogram) Quantile(q float64) time.Duration {
	return h.read(func() time.Duration { return time.Duration(h.buckets.ValueAtPercentile(100 * q)) })
}

// Mean returns the average duration.
func (h *Histogram) Mean() time.Duration {
	return h.read(func() time.Duration { return time.Duration(h.buckets.Mean()) })
}

// Max returns the longest duration.
func (h *Histogram) Max() time.Duration { return h.read(func() time.Duration { return h.max }) }

// read calls value with the lock held, and limits the result to the longest duration. It returns 0 if h is empty.
func (h *Histogram) read(value func() time.Duration) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.buckets == nil {
		return 0
	}
	return min(value(), h.max)
}
