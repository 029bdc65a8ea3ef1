package classstats

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/runindex"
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
