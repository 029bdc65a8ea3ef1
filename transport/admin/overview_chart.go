package admin

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/transport/call"
)

const (
	// The overview shows how many runs there were at seriesPoints times in the past. These are seriesStep apart. If so
	// many runs have ended that the node can't read those of the last minSeriesSpan, the times are only shortSeriesStep
	// apart.
	seriesPoints                = 60
	seriesStep, shortSeriesStep = time.Minute, 5 * time.Second
	minSeriesSpan               = 10 * time.Minute
	// minSeriesReuse and seriesReuseFactor determine how long the overview reuses the numbers of runs: for minSeriesReuse, or
	// for seriesReuseFactor times the duration of the count if that is longer.
	minSeriesReuse, seriesReuseFactor = 2 * time.Second, 50
	// maxHistoryReadTime limits how long the node reads the history to count runs. If the time is not enough, the numbers
	// cover a shorter part of the past.
	maxHistoryReadTime = 500 * time.Millisecond
	// runsPerYield is the number of runs after which a count lets other calls use the processor.
	runsPerYield = 512
)

// recentRuns describes the runs of the last hour. Several callers share it, so it must not be changed.
type recentRuns struct {
	points   []*limpetv1.RunPoint
	failures []*limpetv1.FailedRun
}

// recentRunsCache caches the latest recentRuns of each tenant, because each open dashboard requests them every second.
type recentRunsCache struct {
	mu       sync.Mutex
	byTenant map[state.TenantID]*cachedRuns
}

type cachedRuns struct {
	runs       recentRuns
	expiresAt  time.Time
	refreshing bool // true while a caller counts the runs for the next result
}

// get returns the recent runs of a tenant. If the cached result is too old, get calls count for a new one. While
// another caller does this, or if count fails, get returns the old result.
func (c *recentRunsCache) get(t state.TenantID, count func() (recentRuns, error)) recentRuns {
	began := time.Now()
	c.mu.Lock()
	x := c.byTenant[t]
	if x == nil {
		x = &cachedRuns{}
		if c.byTenant == nil {
			c.byTenant = map[state.TenantID]*cachedRuns{}
		}
		for id, old := range c.byTenant {
			if !old.refreshing && began.Sub(old.expiresAt) > time.Minute {
				delete(c.byTenant, id)
			}
		}
		c.byTenant[t] = x
	}
	runs := x.runs
	if x.refreshing || began.Before(x.expiresAt) {
		c.mu.Unlock()
		return runs
	}
	x.refreshing = true
	c.mu.Unlock()
	runs, err := count()
	c.mu.Lock()
	defer c.mu.Unlock()
	x.refreshing = false
	x.expiresAt = time.Now().Add(max(minSeriesReuse, seriesReuseFactor*time.Since(began))) // wait before the next count even if this one failed, because the node may be too busy
	if err == nil {
		x.runs = runs
	}
	return x.runs
}

// recentRuns counts the runs of a tenant at several times of the last hour. It reads the runs in memory and the newest
// runs in the history.
func (s *Service) recentRuns(ctx context.Context, tenant state.TenantID) (out recentRuns, err error) {
	v, now := s.view(), s.cfg.Now()
	long, short := newRunSeries(now, seriesStep), newRunSeries(now, shortSeriesStep)
	failed := latestFailures{}
	add := func(v state.View, r *state.Run) {
		long.add(v, r)
		short.add(v, r)
		failed.add(v, r)
	}
	n := 0
	v.RunsBefore(0, func(r *state.Run) bool {
		if n++; n%runsPerYield == 0 {
			err = cpubudget.Yield(ctx)
		}
		if r.Tenant == tenant && (!r.Status.Final() || r.FinishedWall >= long.start()) {
			add(v, r)
		}
		return err == nil
	})
	if err != nil {
		return out, err
	}
	complete := long.start() // start of the time for which the series contain all runs
	began, cut := time.Now(), false
	more, err := call.PastRuns(ctx, s.cfg.Backend, func(a *state.Archived) bool {
		cut = time.Since(began) > maxHistoryReadTime
		if cut || a.Run.FinishedWall < long.start() {
			return false
		}
		complete = a.Run.FinishedWall
		if _, still := v.Run(a.Run.ID); !still && a.Run.Tenant == tenant {
			add(v.Past(a), a.Run)
		}
		return true
	})
	if err != nil {
		return out, err
	}
	out.failures = failed.list
	switch {
	case !more && !cut:
		out.points = long.points(long.start())
	case now.Sub(time.Unix(0, complete)) < minSeriesSpan:
		out.points = short.points(complete)
	default:
		out.points = long.points(complete)
	}
	return out, nil
}

// latestFailures collects the runs that failed last, newest first.
type latestFailures struct{ list []*limpetv1.FailedRun }

func (f *latestFailures) add(v state.View, r *state.Run) {
	const most, maxText = 6, 200
	if r.Status != state.Failed {
		return
	}
	at := sort.Search(len(f.list), func(i int) bool { return f.list[i].GetFinishedMs() < nanosToMillis(r.FinishedWall) })
	if at == most {
		return
	}
	x := &limpetv1.FailedRun{Id: string(r.ID), FinishedMs: nanosToMillis(r.FinishedWall)}
	if version, ok := v.Version(r.Version); ok {
		x.Workflow = version.Name
	}
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok && t.Status == state.Failed {
			text := say.End(t.Cause, t.Error, t.Why)
			x.Task, x.Error = v.Task(t).Name, strings.ToValidUTF8(text[:min(len(text), maxText)], "")
			break
		}
	}
	f.list = slices.Insert(f.list, at, x)
	f.list = f.list[:min(len(f.list), most)]
}

// runSeries contains how many runs were waiting and running at several times, and how many ended between these times.
// The last time is the present.
type runSeries struct {
	times     [seriesPoints]int64 // Unix nanoseconds, ascending
	counts    [seriesPoints]limpetv1.RunPoint
	durations [seriesPoints][]float64 // durations in milliseconds of the runs that ended between this time and the previous one
}

func newRunSeries(now time.Time, step time.Duration) *runSeries {
	s := &runSeries{}
	last := now.Truncate(step)
	for i := range s.times {
		s.times[i] = last.Add(-time.Duration(seriesPoints-2-i) * step).UnixNano()
	}
	s.times[seriesPoints-1] = now.UnixNano()
	return s
}

func (s *runSeries) start() int64 { return s.times[0] }

// maskOfTimesBetween returns a bit mask of the times in the series at which a run existed, if it existed from the time
// from until the time to. If to is 0, the run still exists.
func (s *runSeries) maskOfTimesBetween(from, to int64) (mask uint64) {
	first := sort.Search(seriesPoints, func(i int) bool { return s.times[i] >= from })
	end := seriesPoints
	if to != 0 {
		end = sort.Search(seriesPoints, func(i int) bool { return s.times[i] >= to })
	}
	if first >= end {
		return 0
	}
	return 1<<end - 1<<first
}

// add counts a run at each time of the series. The run counts as running while one of its tasks was on a worker. The
// times of earlier attempts are not known, so they count as waiting.
func (s *runSeries) add(v state.View, r *state.Run) {
	if alive := s.maskOfTimesBetween(r.CreatedWall, r.FinishedWall); alive != 0 {
		var held uint64
		for _, id := range r.Tasks {
			if t, ok := v.TaskRun(id); ok && t.AssignedWall != 0 && (t.Status.Held() || t.FinishedWall != 0) {
				held |= s.maskOfTimesBetween(t.AssignedWall, t.FinishedWall)
			}
		}
		for rest := alive; rest != 0; rest &= rest - 1 {
			if i := bits.TrailingZeros64(rest); held>>i&1 != 0 {
				s.counts[i].Running++
			} else {
				s.counts[i].Waiting++
			}
		}
	}
	i := sort.Search(seriesPoints, func(i int) bool { return s.times[i] >= r.FinishedWall })
	if !r.Status.Final() || i == 0 || i == seriesPoints {
		return
	}
	switch r.Status { //nolint:exhaustive // these are the final statuses of runs
	case state.Completed:
		s.counts[i].Completed++
	case state.Failed:
		s.counts[i].Failed++
	default:
		s.counts[i].Cancelled++
		return
	}
	s.durations[i] = append(s.durations[i], float64(r.FinishedWall-cmp.Or(r.StartedWall, r.CreatedWall))/float64(time.Millisecond))
}

// points returns the points of the series whose time is not before from.
func (s *runSeries) points(from int64) (out []*limpetv1.RunPoint) {
	const high = 95
	for i := range s.counts {
		if s.times[i] < from {
			continue
		}
		p := &s.counts[i]
		p.AtMs = nanosToMillis(s.times[i])
		if all := s.durations[i]; len(all) > 0 {
			slices.Sort(all)
			p.MedianMs, p.P95Ms = all[(len(all)-1)/2], all[(len(all)*high+99)/100-1]
		}
		out = append(out, p)
	}
	return out
}
