package admin

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

const (
	// minCountReuse and countReuseFactor determine how long the overview reuses the numbers of a tenant's runs, pins and
	// workers: for minCountReuse, or for countReuseFactor times the duration of the count if that is longer.
	minCountReuse, countReuseFactor = time.Second, 50
	// maxNodeStatusAge is how long the overview reuses the status of the other nodes.
	maxNodeStatusAge = 2 * time.Second
	// maxListedWorkers limits how many workers the overview lists for each node.
	maxListedWorkers = 24
)

// overviewCache caches the latest counts and node statuses for all callers, because many dashboards may be open.
type overviewCache struct {
	mu             sync.Mutex
	byTenant       map[state.TenantID]*cachedCounts
	nodes          []clusterapi.NodeStatus
	nodesRequested time.Time
}

type cachedCounts struct {
	countedAt, expiresAt time.Time
	answer               *limpetv1.GetOverviewResponse
}

// GetOverview returns the data for the first page of the dashboard: the runs, pins and workers of the caller's tenant.
// Callers that operate the cluster also get the status of all nodes.
func (s *Service) GetOverview(ctx context.Context, _ *limpetv1.GetOverviewRequest) (*limpetv1.GetOverviewResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	out := s.tenantCounts(tenant)
	recent := s.recentRunsCache.get(tenant, func() (recentRuns, error) { return s.recentRuns(ctx, tenant) })
	out.RunSeries, out.Failures = recent.points, recent.failures
	if _, foreign := s.calls.OperatorTenant(ctx); foreign != nil { // callers of other tenants see only their own workers, and no nodes
		return out, nil //nolint:nilerr // only operators of the cluster get the status of the nodes
	}
	if err := cpubudget.Wait(ctx, func() error { s.addNodes(ctx, out); return nil }); err != nil {
		return nil, err
	}
	for _, p := range s.cfg.Timeline.Points() {
		out.Series = append(out.Series, &limpetv1.SeriesPoint{
			AtMs: p.At.UnixMilli(), Enqueued: p.Enqueued, Assigned: p.Assigned, AssignP99Ms: p.AssignP99.Seconds() * 1000,
			OldestWaitMs: p.OldestWait.Milliseconds(), Pins: int64(p.Pins), Term: p.Term,
		})
	}
	return out, nil
}

// tenantCounts returns the numbers of a tenant's runs, pins and workers. The numbers may be some seconds old: see
// minCountReuse.
func (s *Service) tenantCounts(t state.TenantID) *limpetv1.GetOverviewResponse {
	s.overview.mu.Lock()
	defer s.overview.mu.Unlock()
	began := time.Now()
	c := s.overview.byTenant[t]
	if c == nil || !began.Before(c.expiresAt) {
		for id, old := range s.overview.byTenant {
			if began.Sub(old.countedAt) > time.Minute {
				delete(s.overview.byTenant, id)
			}
		}
		v := s.view()
		c = &cachedCounts{countedAt: began, answer: countTenant(v, t)}
		c.answer.KeyRoom = fullestKeyRooms(v, t)
		if s.cfg.Explainer != nil {
			c.answer.Waiting = s.cfg.Explainer.Waiting(v, t, "", 0).GetGroups()
		}
		c.expiresAt = began.Add(max(minCountReuse, countReuseFactor*time.Since(began)))
		if s.overview.byTenant == nil {
			s.overview.byTenant = map[state.TenantID]*cachedCounts{}
		}
		s.overview.byTenant[t] = c
	}
	return proto.CloneOf(c.answer)
}

// countTenant counts the runs, pins and workers of a tenant.
func countTenant(v state.View, t state.TenantID) *limpetv1.GetOverviewResponse {
	out := &limpetv1.GetOverviewResponse{IsDiskNearlyFull: v.Settings().IsDiskNearlyFull}
	for status, n := range v.CountRuns(t) {
		st := state.Status(status)
		if isEndOfRun := st.Final() && st != state.Skipped; st == state.Queued || st == state.Running || isEndOfRun {
			out.Runs = append(out.Runs, &limpetv1.RunCount{Status: st.String(), Count: int64(n)})
		}
	}
	pins, kinds := map[state.WorkerID]int{}, map[[2]string]int{}
	for _, p := range v.CountPins(t) {
		lease := "forgotten"
		if w, ok := v.Worker(p.Worker); ok {
			lease = w.Lease.State.String()
		}
		pins[p.Worker] = p.Soft + p.Hard
		kinds[[2]string{definition.StrategyHard.String(), lease}] += p.Hard
		kinds[[2]string{definition.StrategySoft.String(), lease}] += p.Soft
	}
	for kind, n := range kinds {
		if n > 0 {
			out.Pins = append(out.Pins, &limpetv1.PinCount{Strategy: kind[0], State: kind[1], Count: int64(n)})
		}
	}
	slices.SortFunc(out.GetPins(), func(a, b *limpetv1.PinCount) int {
		return cmp.Or(cmp.Compare(a.GetStrategy(), b.GetStrategy()), cmp.Compare(a.GetState(), b.GetState()))
	})
	nodes := map[state.NodeID]*limpetv1.NodeOverview{}
	for _, w := range v.WorkersOf(t) {
		if w.Lease.State == state.LeaseLost {
			continue
		}
		d := &limpetv1.DockedWorker{Id: string(w.ID), Name: w.Name, Lease: w.Lease.State.String(), Mode: w.Mode.String(), Pins: int64(pins[w.ID]), Drained: w.Drained}
		for i := range w.Slots {
			if w.Slots[i].Type != limpetv1.SharedSlotType {
				d.Used, d.Total = d.GetUsed()+w.Used[i].Units, d.GetTotal()+w.Slots[i].Units
			}
		}
		if w.Lease.State == state.LeaseLive {
			out.SlotsUsed, out.SlotsTotal = out.GetSlotsUsed()+int64(d.GetUsed()), out.GetSlotsTotal()+int64(d.GetTotal())
		}
		n := nodes[w.Lease.Node]
		if n == nil {
			n = &limpetv1.NodeOverview{Name: string(w.Lease.Node), Voter: true}
			nodes[w.Lease.Node] = n
		}
		n.Workers = append(n.Workers, d)
	}
	for _, n := range nodes {
		slices.SortFunc(n.GetWorkers(), func(a, b *limpetv1.DockedWorker) int {
			return cmp.Or(cmp.Compare(int64(b.GetUsed())*int64(a.GetTotal()), int64(a.GetUsed())*int64(b.GetTotal())), cmp.Compare(a.GetName(), b.GetName()), cmp.Compare(a.GetId(), b.GetId()))
		})
		if more := len(n.GetWorkers()) - maxListedWorkers; more > 0 {
			n.Workers, n.MoreWorkers = n.GetWorkers()[:maxListedWorkers], int64(more)
		}
		out.Nodes = append(out.Nodes, n)
	}
	slices.SortFunc(out.GetNodes(), compareNodeNames)
	return out
}

func compareNodeNames(a, b *limpetv1.NodeOverview) int { return cmp.Compare(a.GetName(), b.GetName()) }

// addNodes adds the status of all nodes to the overview, and entries for the nodes without workers.
func (s *Service) addNodes(ctx context.Context, out *limpetv1.GetOverviewResponse) {
	for _, n := range s.nodeStatuses(ctx) {
		at := slices.IndexFunc(out.GetNodes(), func(o *limpetv1.NodeOverview) bool { return o.GetName() == string(n.Name) })
		if at < 0 {
			at = len(out.GetNodes())
			out.Nodes = append(out.Nodes, &limpetv1.NodeOverview{Name: string(n.Name)})
		}
		o := out.GetNodes()[at]
		o.State, o.Voter, o.Term, o.Seq, o.Http, o.Version = n.State, n.Voter, n.Term, uint64(n.Seq), n.HTTPAddr, n.Version
		o.UptimeSeconds, o.Error = int64(n.Since/time.Second), n.Error
		o.Damage, o.RepairProblem = n.Storage.GetDamage(), n.Storage.GetRepairProblem()
		o.ErasureProblem, o.BackupProblem = n.Storage.GetErasureProblem(), n.Storage.GetBackupProblem()
	}
	slices.SortFunc(out.GetNodes(), compareNodeNames)
}

// nodeStatusTimeout limits how long the overview waits for the status of the other nodes.
const nodeStatusTimeout = 15 * time.Second

// nodeStatuses returns the status of all nodes. It requests the status again if the last request is older than
// [maxNodeStatusAge].
func (s *Service) nodeStatuses(ctx context.Context) []clusterapi.NodeStatus {
	s.overview.mu.Lock()
	list, asked := s.overview.nodes, s.overview.nodesRequested
	if time.Since(asked) >= maxNodeStatusAge {
		s.overview.nodesRequested = time.Now() // other callers use the cached status meanwhile
	}
	s.overview.mu.Unlock()
	if time.Since(asked) < maxNodeStatusAge {
		return list
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), nodeStatusTimeout) // go on if this caller disconnects, because other callers wait for the result too
	defer cancel()
	if s.cfg.Nodes != nil {
		list = s.cfg.Nodes(ctx)
	} else if st, err := s.calls.ClusterStatus(ctx, clusterapi.WithoutHashes); err == nil {
		list = st.Nodes
	}
	s.overview.mu.Lock()
	defer s.overview.mu.Unlock()
	s.overview.nodes = list
	return list
}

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
