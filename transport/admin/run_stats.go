package admin

import (
	"context"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// runsPerYield is the number of runs after which a count lets other calls use the processor.
const runsPerYield = 512

// statsSpan is a time for which runs are counted, and the time between two points, both in minutes.
type statsSpan struct {
	name         string
	length, step runindex.Minute
}

// statsSpans returns the spans that a request can choose, the default first.
func statsSpans() []statsSpan {
	const hour, day = 60, 24 * 60
	return []statsSpan{{"hour", hour, 1}, {"day", day, hour / 4}, {"week", 7 * day, 2 * hour}}
}

// GetRunStats returns how many runs were active and have ended over an hour, a day or a week.
func (s *Service) GetRunStats(ctx context.Context, r *limpetv1.GetRunStatsRequest) (*limpetv1.GetRunStatsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(statsSpans(), func(x statsSpan) bool { return x.name == r.GetSpan() || r.GetSpan() == "" })
	if i < 0 {
		return nil, input.Invalid("span", r.GetSpan(), "must be hour, day or week", "")
	}
	v, q := s.view(), runindex.Query{Tenant: tenant}
	if r.GetWorkflow() != "" {
		w, ok := v.Workflow(tenant, r.GetWorkflow())
		if !ok {
			return nil, notFoundError("workflow", r.GetWorkflow(), "no such workflow", "see `limpet workflow list`")
		}
		q.Workflow = w.ID
	}
	return s.runStats(ctx, v, q, statsSpans()[i], s.cfg.Now())
}

// runStats adds the runs in memory to the summaries of the history, and divides the span before now into points.
func (s *Service) runStats(ctx context.Context, v state.View, q runindex.Query, span statsSpan, now time.Time) (*limpetv1.GetRunStatsResponse, error) {
	present := runindex.MinuteOf(now.UnixNano())
	q.Since = present - span.length + 1
	var own []*state.Run
	for r := range v.Runs(false) {
		if matchesWorkflow := q.Workflow == "" || r.Workflow == q.Workflow; r.Tenant != q.Tenant || !matchesWorkflow {
			continue
		}
		if own = append(own, r); r.EarlierEnd != 0 {
			q.Without = append(q.Without, state.RunEnd{At: state.Instant(r.EarlierEnd), Run: r.ID})
		}
	}
	sum, err := s.cfg.Backend.PastSummary(q)
	if err != nil {
		return nil, apierror.Unavailable("%v", err)
	}
	for i, r := range own {
		if i%runsPerYield == 0 {
			if err := cpubudget.Yield(ctx); err != nil {
				return nil, err
			}
		}
		if r.Status.Final() && !sum.Last.Before(state.EndOf(r)) {
			continue // the run has moved to the history since the view was taken
		}
		tasks := v.TasksOf(r)
		if sum.AddActivity(r, tasks); r.Status.Final() {
			row := runindex.RowOf(r, nil)
			row.Refusal = state.RefusalOf(r, tasks)
			sum.AddEnd(&row, 1)
		}
	}
	return statsOf(sum, q.Since, present, span.step, now), nil
}

// statsOf returns the points of a summary. Each describes the minutes since the previous point, beginning with first. The last
// point is the time now, in the minute present.
func statsOf(sum *runindex.Summary, first, present, step runindex.Minute, now time.Time) *limpetv1.GetRunStatsResponse {
	// The clock of a leader can be ahead of this node's clock. Its runs have ended in the present.
	var open, ahead runindex.Counts
	for minute, c := range sum.Minutes {
		switch {
		case minute == runindex.Never:
			open = *c
		case minute > present:
			ahead.Add(c)
		}
	}
	sum.At(present).Add(&ahead)
	active, running := -open.Active, -open.Running

	out := &limpetv1.GetRunStatsResponse{StepSeconds: int64(step) * int64(time.Minute/time.Second)}
	var total runindex.Counts
	for end, at := present, now.UnixNano(); end >= first; at = end.Wall() {
		var c runindex.Counts
		for start := max((end-1)/step*step, first-1); end > start; end-- {
			if minute := sum.Minutes[end]; minute != nil {
				c.Add(minute)
			}
		}
		total.Add(&c)
		out.Points = append(out.Points, runPoint(&c, at, active, running))
		active, running = active-c.Active, running-c.Running
	}
	slices.Reverse(out.GetPoints())
	out.Total = runPoint(&total, now.UnixNano(), -open.Active, -open.Running)
	return out
}

// runPoint returns the point at a time in Unix nanoseconds. c describes the runs that have ended since the previous point.
func runPoint(c *runindex.Counts, at, active, running int64) *limpetv1.RunPoint {
	const median, high = 50, 95
	millis := func(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
	return &limpetv1.RunPoint{
		AtMs: nanosToMillis(at), Running: int32(running), Waiting: int32(active - running),
		Completed: int32(c.Completed), Failed: int32(c.Failed), Cancelled: int32(c.Cancelled),
		Refused:  int32(max(0, min(c.Refused, c.Failed))), // an older release may have changed the history without this number
		MedianMs: millis(c.Percentile(median)), P95Ms: millis(c.Percentile(high)),
	}
}
