package bench

import (
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestHistogramIsPrecise(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		values := rapid.SliceOfN(rapid.Int64Range(0, int64(10*time.Minute)), 1, 300).Draw(t, "values")
		q := float64(rapid.IntRange(0, 1024).Draw(t, "q")) / 1024 // exact in binary, so that the rank has no rounding error
		h := &Histogram{}
		for _, v := range values {
			h.Record(time.Duration(v))
		}
		slices.Sort(values)
		rank := min(max(int(q*float64(len(values))+0.5), 1), len(values))
		want, got := float64(values[rank-1]), float64(h.Quantile(q))
		if math.Abs(got-want) > 0.001*want {
			t.Errorf("quantile %v of %v is %v, want %v within 0.1 %%", q, values, got, want)
		}
		if h.Max() != time.Duration(values[len(values)-1]) {
			t.Errorf("max is %v, want %v", h.Max(), time.Duration(values[len(values)-1]))
		}
	})
}

func TestEmptyHistogramIsZero(t *testing.T) {
	h := &Histogram{}
	if h.Quantile(0.99) != 0 || h.Mean() != 0 || h.Max() != 0 {
		t.Errorf("an empty histogram has the values %v, %v, %v; want 0", h.Quantile(0.99), h.Mean(), h.Max())
	}
	h.Record(-time.Second)
	h.Record(2 * time.Hour)
	if h.Quantile(0) != 0 || h.Max() != time.Hour {
		t.Errorf("for durations out of range, got %v and %v, want 0s and 1h", h.Quantile(0), h.Max())
	}
}
