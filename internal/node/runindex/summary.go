package runindex

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Query selects the runs of a [Summary].
type Query struct {
	Tenant   state.TenantID
	Workflow state.WorkflowID // empty for all workflows
	Since    Minute           // the first minute that the summary must contain
	// Without contains earlier ends of runs that have returned to the state. They don't count as ends.
	Without []state.RunEnd
}

// Minute is a full minute, counted from 1970. As the key of a [Summary], it stands for the minute that ends then.
type Minute int64

// Never is the minute in which unfinished runs end.
const Never Minute = math.MaxInt64

// MinuteOf returns the first full minute that is not before a time in Unix nanoseconds.
func MinuteOf(wall int64) Minute { return Minute((wall + int64(time.Minute) - 1) / int64(time.Minute)) }

// Wall returns the minute as a time in Unix nanoseconds.
func (m Minute) Wall() int64 { return int64(m) * int64(time.Minute) }

// Counts contains the numbers of one minute. Counts can be added up, and can be negative while they correct others.
type Counts struct {
	// Completed, Failed and Cancelled count the runs that ended in this minute.
	Completed, Failed, Cancelled int64
	// Refused counts the failed runs with a [Row.Refusal].
	Refused int64
	// Active is the change in the number of unfinished runs during this minute. Running is the change in the number of runs
	// with a task on a worker. So the number of such runs at a time is minus the sum of all later minutes.
	Active, Running int64
	// Durations describes the completed and failed runs.
	Durations Histogram
}

// Add adds other to c.
func (c *Counts) Add(other *Counts) {
	c.Completed, c.Failed, c.Cancelled = c.Completed+other.Completed, c.Failed+other.Failed, c.Cancelled+other.Cancelled
	c.Refused += other.Refused
	c.Active, c.Running = c.Active+other.Active, c.Running+other.Running
	c.Durations.Merge(other.Durations)
}

// Percentile is like [Histogram.Percentile] for the completed and failed runs.
func (c *Counts) Percentile(percent int64) time.Duration { return c.Durations.Percentile(percent) }

// Summary contains the numbers of runs by minute. The zero value is empty.
type Summary struct {
	Minutes map[Minute]*Counts
	// Last is the position of the newest run of any tenant that the history had when it made the summary. A caller that adds
	// the runs in memory must leave out those that ended up to this position, because they may have moved meanwhile.
	Last state.RunEnd
}

// At returns the counts of a minute, which the caller may change.
func (s *Summary) At(m Minute) *Counts {
	c := s.Minutes[m]
	if c == nil {
		if s.Minutes == nil {
			s.Minutes = map[Minute]*Counts{}
		}
		c = &Counts{}
		s.Minutes[m] = c
	}
	return c
}

// AddRun counts a finished run if q selects it, and advances Last.
func (s *Summary) AddRun(q Query, a *state.Archived) {
	row := RowOf(a.Run, a.Tasks)
	if s.Last.Before(row.End) {
		s.Last = row.End
	}
	if isOtherWorkflow := q.Workflow != "" && row.Workflow != q.Workflow; row.Tenant != q.Tenant || isOtherWorkflow {
		return
	}
	s.AddActivity(a.Run, a.Tasks)
	if !slices.Contains(q.Without, row.End) {
		s.AddEnd(&row, 1)
	}
}

// AddEnd counts the end of a run if sign is 1, and takes it back if sign is -1.
func (s *Summary) AddEnd(row *Row, sign int64) {
	c := s.At(MinuteOf(row.FinishedWall))
	switch row.Status { //nolint:exhaustive // these are the final statuses of runs
	case state.Completed:
		c.Completed += sign
	case state.Failed:
		c.Failed += sign
		if row.Refusal != "" {
			c.Refused += sign
		}
	default:
		c.Cancelled += sign
		return
	}
	c.Durations.Add(time.Duration(row.Duration()), sign)
}

// AddActivity counts a finished or unfinished run as active from its creation or its latest replay. It counts as running
// while one of its tasks was on a worker. The times of earlier attempts are not known.
func (s *Summary) AddActivity(r *state.Run, tasks []*state.TaskRun) {
	active := spanOf(max(r.CreatedWall, r.ReplayedWall), r.FinishedWall)
	if active.from >= active.to {
		return // most runs begin and end within the same minute
	}
	s.At(active.from).Active++
	s.At(active.to).Active--
	var held []span
	for _, t := range tasks {
		if t.AssignedWall != 0 && (t.Status.Held() || t.FinishedWall != 0) {
			held = append(held, spanOf(t.AssignedWall, t.FinishedWall))
		}
	}
	slices.SortFunc(held, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	counted := active.from // the minutes before this one have been counted
	for _, h := range held {
		if from, to := max(h.from, counted), min(h.to, active.to); from < to {
			s.At(from).Running++
			s.At(to).Running--
			counted = to
		}
	}
}

// span contains the full minutes from from up to, but not including, to.
type span struct{ from, to Minute }

// spanOf returns the full minutes between two times. If end is 0, the span has no end.
func spanOf(start, end int64) span {
	if end == 0 {
		return span{MinuteOf(start), Never}
	}
	return span{MinuteOf(start), MinuteOf(end)}
}
