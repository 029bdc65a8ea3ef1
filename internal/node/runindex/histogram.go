package runindex

import (
	"cmp"
	"math/bits"
	"slices"
	"time"
)

// Histogram counts durations. It is ordered by bucket, and the zero value is empty.
type Histogram []Durations

// Durations describes runs whose durations differ by less than an eighth.
type Durations struct {
	Bucket      uint16
	Runs, Micro int64 // number of the runs, and the sum of their durations in microseconds
}

// Add counts a duration if sign is 1, and takes it back if sign is -1.
func (h *Histogram) Add(d time.Duration, sign int64) {
	micro := d.Microseconds()
	h.addDurations(Durations{Bucket: bucketOf(micro), Runs: sign, Micro: sign * micro})
}

// Merge adds all durations of other.
func (h *Histogram) Merge(other Histogram) {
	for _, d := range other {
		h.addDurations(d)
	}
}

func (h *Histogram) addDurations(d Durations) {
	i, found := slices.BinarySearchFunc(*h, d.Bucket, func(x Durations, bucket uint16) int { return cmp.Compare(x.Bucket, bucket) })
	if !found {
		*h = slices.Insert(*h, i, d)
		return
	}
	(*h)[i].Runs += d.Runs
	(*h)[i].Micro += d.Micro
}

// bucketOf returns the bucket of a duration. Each power of two has eight buckets.
func bucketOf(micro int64) uint16 {
	const exactBits = 4
	shift := max(0, bits.Len64(uint64(micro))-exactBits)
	return uint16(shift<<(exactBits-1)) + uint16(micro>>shift)
}

// Count returns the number of durations.
func (h *Histogram) Count() (n int64) {
	for _, d := range *h {
		n += d.Runs
	}
	return n
}

// Percentile returns a percentile of the durations, or 0 if there are none. Similar durations are counted together, so the
// result can be off by up to an eighth.
func (h *Histogram) Percentile(percent int64) time.Duration {
	rank := (h.Count()*percent + 99) / 100
	for _, d := range *h {
		if rank -= d.Runs; rank <= 0 && d.Runs > 0 {
			return time.Duration(d.Micro/d.Runs) * time.Microsecond
		}
	}
	return 0
}
