package rest

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/runfilter"
)

// maxStatKeys limits how many keys of a concurrency limit the statistics contain for a task. They contain the most
// frequent keys.
const maxStatKeys = 100

// maxTaskNames limits how many task names a caller can ask for.
const maxTaskNames = 1000

// taskStat counts the unfinished task runs of all tasks with the same name.
type taskStat struct {
	Queued  *taskStatusCounts `json:"queued,omitempty"`
	Running *taskStatusCounts `json:"running,omitempty"`
}

type taskStatusCounts struct {
	Total int64 `json:"total"`
	// Queues counts the task runs by the name of their action, which identifies the code that a worker runs.
	Queues      map[string]int64  `json:"queues,omitempty"`
	Concurrency []*limitKeyCounts `json:"concurrency,omitempty"`
	// Oldest is when the oldest of the task runs was queued for its first attempt. OldestFirst is the same, but ignores
	// task runs that are being retried.
	Oldest      *time.Time `json:"oldest,omitempty"`
	OldestFirst *time.Time `json:"oldestExcludingRetries,omitempty"`
}

// limitKeyCounts counts task runs by the key of a concurrency limit. Queued task runs count for the key that they wait
// for, and running task runs for the key that they use.
type limitKeyCounts struct {
	Expression string           `json:"expression"`
	Strategy   string           `json:"type"`
	Keys       map[string]int64 `json:"keys"`
}

func (s *taskStatusCounts) add(v state.View, t *state.TaskRun) {
	s.Total++
	wall := t.QueuedWall
	if len(t.Past) > 0 {
		wall = t.Past[0].Wall
	}
	created := time.Unix(0, wall).UTC()
	if s.Oldest == nil || created.Before(*s.Oldest) {
		s.Oldest = &created
	}
	if !t.Past.HasRestart(0, t.Attempt) && (s.OldestFirst == nil || created.Before(*s.OldestFirst)) {
		s.OldestFirst = &created
	}
	for _, c := range claimsOf(v, t) {
		keys := c.Keys[:c.Taken]
		if t.Status == state.Queued {
			if keys = nil; c.Stage == limitstate.Waiting {
				keys = c.NextKeys()
			}
		}
		for i := range keys {
			s.addKey(v, t, keys[i].Key)
		}
	}
}

// claimsOf returns the claims of a task run and of its run.
func claimsOf(v state.View, t *state.TaskRun) (claims []*limitstate.Claim) {
	if c, ok := v.ClaimOfRun(v.MustRun(t.Run)); ok {
		claims = append(claims, c)
	}
	if c, ok := v.ClaimOfTaskRun(t); ok {
		claims = append(claims, c)
	}
	return claims
}

func (s *taskStatusCounts) addKey(v state.View, t *state.TaskRun, key string) {
	version, _ := v.Version(t.Version)
	_, sum, ok := limitstate.SplitKey(key)
	if !ok || limitstate.IsRateKey(key) || version == nil {
		return
	}
	l, ok := version.Limit(sum)
	if !ok {
		return
	}
	strategy := l.Strategy.String()
	i := slices.IndexFunc(s.Concurrency, func(x *limitKeyCounts) bool { return x.Expression == l.Expression && x.Strategy == strategy })
	if i < 0 {
		i = len(s.Concurrency)
		s.Concurrency = append(s.Concurrency, &limitKeyCounts{l.Expression, strategy, map[string]int64{}})
	}
	s.Concurrency[i].Keys[limitstate.KeyValue(key)]++
}

// keepFrequentKeys removes all keys of each concurrency limit except for the maxStatKeys most frequent ones.
func (s *taskStatusCounts) keepFrequentKeys() {
	if s == nil {
		return
	}
	for _, l := range s.Concurrency {
		if len(l.Keys) <= maxStatKeys {
			continue
		}
		keys := slices.SortedFunc(maps.Keys(l.Keys), func(a, b string) int { return cmp.Or(cmp.Compare(l.Keys[b], l.Keys[a]), cmp.Compare(a, b)) })
		for _, k := range keys[maxStatKeys:] {
			delete(l.Keys, k)
		}
	}
}

// eachUnfinishedTask calls visit for the unfinished task runs of all runs that match f. It replaces the statuses in f.
func (s *server) eachUnfinishedTask(ctx context.Context, f *runfilter.Filter, visit func(v state.View, run *state.Run, t *state.TaskRun)) error {
	f.Statuses = []state.Status{state.Queued, state.Running}
	view := s.Backend.View()
	for run := range f.Runs(ctx, view) {
		for _, id := range run.Tasks {
			if t, ok := view.TaskRun(id); ok && !t.Status.Final() {
				visit(view, run, t)
			}
		}
	}
	return f.Search.CheckLimits(ctx)
}

// getTaskStats counts the queued and running task runs by the name of their task. Names that the caller asks for are
// always in the answer, so that an autoscaler finds them.
func (s *server) getTaskStats(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	var names []string
	for _, list := range q.list("taskNames") {
		names = append(names, strings.Split(list, ",")...)
	}
	if q.err != nil {
		return nil, q.err
	}
	if len(names) > maxTaskNames {
		return nil, input.Invalid("taskNames", "", "can have at most 1000 names", "leave it out to get all tasks")
	}
	out := map[string]*taskStat{}
	err := s.eachUnfinishedTask(r.Context(), runfilter.New(tenant), func(v state.View, _ *state.Run, t *state.TaskRun) {
		if t.Status == state.Blocked || t.Status == state.Evicted { // more workers would not help
			return
		}
		def := v.Task(t)
		stat := out[def.Name]
		if stat == nil {
			stat = &taskStat{}
			out[def.Name] = stat
		}
		if t.Status.Held() {
			if stat.Running == nil {
				stat.Running = &taskStatusCounts{}
			}
			stat.Running.add(v, t)
			return
		}
		if stat.Queued == nil {
			stat.Queued = &taskStatusCounts{Queues: map[string]int64{}}
		}
		stat.Queued.add(v, t)
		stat.Queued.Queues[def.Action]++
	})
	if err != nil {
		return nil, err
	}
	for _, stat := range out {
		stat.Queued.keepFrequentKeys()
		stat.Running.keepFrequentKeys()
	}
	for _, name := range names {
		if name = strings.TrimSpace(name); name == "" {
			continue
		}
		stat := out[name]
		if stat == nil {
			stat = &taskStat{}
			out[name] = stat
		}
		stat.Queued, stat.Running = cmp.Or(stat.Queued, &taskStatusCounts{}), cmp.Or(stat.Running, &taskStatusCounts{})
	}
	return out, nil
}

// taskProgressCounts counts task runs by their progress. Queued task runs wait for a worker, and pending ones wait for
// something else first, such as a parent or the next event for an evicted task.
type taskProgressCounts struct {
	Queued  int `json:"numQueued"`
	Running int `json:"numRunning"`
	Pending int `json:"numPending"`
}

func (c *taskProgressCounts) add(t *state.TaskRun) {
	switch {
	case t.Status.Held():
		c.Running++
	case t.Status == state.Blocked || t.Status == state.Evicted:
		c.Pending++
	default:
		c.Queued++
	}
}

type queueMetrics struct {
	Total     taskProgressCounts             `json:"total"`
	Workflows map[string]*taskProgressCounts `json:"workflow"`
	// Queues counts the queued task runs by action.
	Queues map[string]int `json:"queues"`
}

// getQueueMetrics counts the unfinished task runs by workflow, and the queued ones by action.
func (s *server) getQueueMetrics(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	f, err := newRunFilter(tenant, &runFilterRequest{Workflows: q.list("workflows"), Metadata: q.list("additionalMetadata")}, runFilterFieldNames{
		"since", "until", "statuses", "workflows", "additionalMetadata",
	})
	if q.addError(err); q.err != nil {
		return nil, q.err
	}
	out := queueMetrics{Workflows: map[string]*taskProgressCounts{}, Queues: map[string]int{}}
	err = s.eachUnfinishedTask(r.Context(), f, func(v state.View, run *state.Run, t *state.TaskRun) {
		w := out.Workflows[string(run.Workflow)]
		if w == nil {
			w = &taskProgressCounts{}
			out.Workflows[string(run.Workflow)] = w
		}
		w.add(t)
		out.Total.add(t)
		if t.Status == state.Queued || t.Status == state.Backoff {
			out.Queues[v.Task(t).Action]++
		}
	})
	return out, err
}

// getQueueLengths counts the queued task runs by action.
func (s *server) getQueueLengths(r *http.Request, tenant state.TenantID) (any, error) {
	queues := map[string]int{}
	err := s.eachUnfinishedTask(r.Context(), runfilter.New(tenant), func(v state.View, _ *state.Run, t *state.TaskRun) {
		if t.Status == state.Queued || t.Status == state.Backoff {
			queues[v.Task(t).Action]++
		}
	})
	return map[string]any{"queues": queues}, err
}

// workflowMetrics describes the use of a workflow's concurrency limits.
type workflowMetrics struct {
	// Runs is the number of runs with the key that the caller asked for. Keys is the number of different keys in use.
	Runs int `json:"groupKeyRunsCount"`
	Keys int `json:"groupKeyCount"`
}

// getWorkflowMetrics counts the unfinished runs of a workflow by the keys of its concurrency limits.
func (s *server) getWorkflowMetrics(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	only := q.text("groupKey")
	q.rejectUnsupportedFilters("status")
	if q.err != nil {
		return nil, q.err
	}
	w, err := s.findWorkflow(r, tenant)
	if err != nil {
		return nil, err
	}
	out, seen, last := workflowMetrics{}, map[string]bool{}, state.RunID("")
	f := runfilter.New(tenant)
	f.Workflows = []state.WorkflowID{w.ID}
	err = s.eachUnfinishedTask(r.Context(), f, func(v state.View, run *state.Run, t *state.TaskRun) {
		for _, c := range claimsOf(v, t) {
			for _, k := range c.Keys {
				if k.Key == "" || limitstate.IsRateKey(k.Key) {
					continue
				}
				seen[limitstate.BaseKey(k.Key)] = true
				if limitstate.KeyValue(k.Key) == only && only != "" && last != run.ID {
					out.Runs, last = out.Runs+1, run.ID
				}
			}
		}
	})
	out.Keys = len(seen)
	return out, err
}

// getTenantMetrics returns the metrics of the tenant in the Prometheus text format.
func (s *server) getTenantMetrics(r *http.Request, tenant state.TenantID) (any, error) {
	now := time.Now()
	v := s.Backend.View().AtWall(now)
	text, err := metrics.Tenant(v, tenant, now, s.dueTimers.Find(r.Context(), v, tenant)...)
	return textAnswer(text), err
}
