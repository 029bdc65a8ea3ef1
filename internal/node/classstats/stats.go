package classstats

import (
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/runindex"
)

// Stats describes the recent calls of a class.
type Stats struct {
	// Total includes the runs that have freed keys, but only in its evictions and in the times of save.
	Total    CallStats
	ByMethod map[string]*CallStats
	// These lists and Minutes are empty unless the caller has asked for details.
	Busiest, Slowest, Failing, FailingWithoutRefused TopKeys
	Refusals                                         RefusalCounts
	// Minutes is ordered by time.
	Minutes []Minute
}

// Minute counts the calls that have ended in the minute before End.
type Minute struct {
	End time.Time
	Counts
}

// CallStats describes the recent calls of a method or a class.
type CallStats struct {
	Summary
	LastMinute Counts
}

// Counts contains numbers of runs that have ended.
type Counts struct {
	// Calls includes the failed and the cancelled calls. Evictions counts the runs that have freed a key to make room.
	Calls, Failed, Cancelled, Evictions int64
	// Refused counts the failed calls that have ended with an AppError.
	Refused int64
}

func (c *Counts) merge(other Counts) {
	c.Calls += other.Calls
	c.Failed += other.Failed
	c.Refused += other.Refused
	c.Cancelled += other.Cancelled
	c.Evictions += other.Evictions
}

// countsOf returns the counts of one finished run, except for Refused.
func countsOf(r *state.Run) (c Counts) {
	switch {
	case !r.FreesKey():
		c.Calls = 1
	case r.Status != state.Cancelled && FreeReason(r) == state.KeyEvicted.String(): // a new call cancels the eviction of its key
		return Counts{Evictions: 1}
	default:
		return c
	}
	if r.Status == state.Failed {
		c.Failed = 1
	}
	if r.Status == state.Cancelled {
		c.Cancelled = 1
	}
	return c
}

// Summary contains the numbers and the times of calls.
type Summary struct {
	Counts
	// Load and Save contain only the calls that had such a step.
	Wait, Load, Method, Save Times
}

func (s *Summary) add(c Call, counts Counts) {
	s.Counts.merge(counts)
	if c.Method != "" {
		s.Wait.add(c.Wait)
	}
	if c.Times.Load > 0 {
		s.Load.add(c.Times.Load)
	}
	if c.HasMethodTime() {
		s.Method.add(c.Times.Method)
	}
	if c.Times.Save > 0 {
		s.Save.add(c.Times.Save)
	}
}

func (s *Summary) merge(other *Summary) {
	s.Counts.merge(other.Counts)
	s.Wait.merge(other.Wait)
	s.Load.merge(other.Load)
	s.Method.merge(other.Method)
	s.Save.merge(other.Save)
}

// Times summarizes durations.
type Times struct {
	runindex.Histogram
	Max time.Duration
}

func (t *Times) add(d time.Duration) {
	t.Add(d, 1)
	t.Max = max(t.Max, d)
}

func (t *Times) merge(other Times) {
	t.Merge(other.Histogram)
	t.Max = max(t.Max, other.Max)
}

// ring contains a value for each of the latest spans of time. The zero value is empty, and can't store values.
type ring[T any] struct {
	span  time.Duration
	slots []ringSlot[T]
}

type ringSlot[T any] struct {
	number int64 // of the span, counted from 1970
	value  T
}

func newRing[T any](span time.Duration, spans int) ring[T] {
	return ring[T]{span: span, slots: make([]ringSlot[T], spans)}
}

func (r *ring[T]) slotAt(t time.Time) (slot *ringSlot[T], number int64) {
	number = max(0, t.UnixNano()) / int64(r.span)
	return &r.slots[number%int64(len(r.slots))], number
}

// at returns the value for a time, which the caller can change. It replaces the value of any other span in the same slot, so
// the ring also follows a clock that was set back.
func (r *ring[T]) at(t time.Time) *T {
	slot, number := r.slotAt(t)
	if slot.number != number {
		*slot = ringSlot[T]{number: number}
	}
	return &slot.value
}

// find returns the value for a time, or nil.
func (r *ring[T]) find(t time.Time) *T {
	if len(r.slots) == 0 {
		return nil
	}
	if slot, number := r.slotAt(t); slot.number == number {
		return &slot.value
	}
	return nil
}

// until returns the values of the spans up to the span that contains now, the oldest first.
func (r *ring[T]) until(now time.Time) (values []*T) {
	for i := range r.slots {
		back := len(r.slots) - 1 - i
		if value := r.find(now.Add(-time.Duration(back) * r.span)); value != nil {
			values = append(values, value)
		}
	}
	return values
}

// maxRefusalCodes limits the memory of a [RefusalCounts], in case that a method puts IDs into its codes.
const maxRefusalCodes = 256

// Refusal identifies the calls that a method has refused with the same code of an AppError.
type Refusal struct{ Workflow, Code string }

// RefusalCounts counts refused calls. The zero value is empty.
type RefusalCounts map[Refusal]int64

// Add counts calls. It ignores a new code if there are too many.
func (c *RefusalCounts) Add(r Refusal, calls int64) {
	if *c == nil {
		*c = RefusalCounts{}
	}
	if _, isKnown := (*c)[r]; isKnown || len(*c) < maxRefusalCodes {
		r.Code = strings.Clone(r.Code) // don't keep the whole error in memory
		(*c)[r] += calls
	}
}
