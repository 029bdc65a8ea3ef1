package admin

import (
	"context"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/runindex"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

const (
	// minSeriesReuse and seriesReuseFactor determine how long the overview reuses the numbers of runs: for minSeriesReuse, or
	// for seriesReuseFactor times the duration of the count if that is longer.
	minSeriesReuse, seriesReuseFactor = 2 * time.Second, 50
	// maxLatestFailures is the number of failed runs that the overview lists.
	maxLatestFailures = 6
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

// recentRuns counts the runs of a tenant at several times of the last hour, and finds its latest failed runs.
func (s *Service) recentRuns(ctx context.Context, tenant state.TenantID) (out recentRuns, err error) {
	v, now := s.view(), s.cfg.Now()
	stats, err := s.runStats(ctx, v, runindex.Query{Tenant: tenant}, statsSpans()[0], now)
	if err != nil {
		return out, err
	}
	out.points = stats.GetPoints()
	wanted := min(maxLatestFailures, int(stats.GetTotal().GetFailed()-stats.GetTotal().GetRefused()))
	if wanted == 0 {
		return out, nil // the search would read the rows of the whole hour
	}
	f := runfilter.New(tenant)
	f.Refusals = runfilter.WithoutRefused
	f.Statuses, f.ByEnd, f.Since = []state.Status{state.Failed}, true, now.Add(-time.Hour).UnixNano()
	_, err = s.visitEndedRuns(ctx, v, f, state.RunEnd{}, func(row *runindex.Row) bool {
		out.failures = append(out.failures, &limpetv1.FailedRun{
			Id: string(row.End.Run), FinishedMs: nanosToMillis(row.FinishedWall), Workflow: runfilter.WorkflowName(v, row.Workflow, row.Version),
			Task: runfilter.FailedTaskName(v, row), Error: row.Error,
		})
		return len(out.failures) < wanted
	})
	for _, failed := range out.failures {
		failed.StickyKey = s.keyOfEndedRun(ctx, v, tenant, failed.GetId())
	}
	return out, err
}
