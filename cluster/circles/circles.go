// Package circles finds sticky keys whose calls wait for each other.
//
// The calls of a key run one at a time. So if a method of the key A waits for a call of B, and a method of B waits for a
// call of A, both wait until a timeout. The replicated state has these calls, but only the workers know whether a method
// waits for one. So each worker reports its waits that last for a while, and the leader collects the reports in memory:
//
//	key of the waiting method --wait--> key of the awaited run
//
// A shared call neither waits for its key nor holds it, so its run stands in place of the key.
//
// A circle of such edges can never end. Its newest wait for a call that is still blocked has closed it, and the worker of
// this wait gets the circle as the answer to its report. So exactly one wait ends, whichever worker reports first.
//
// Nothing here changes the state. A new leader knows all waits a second later, because workers repeat their reports.
package circles

import (
	"maps"
	"slices"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// reportTTL is how long a report counts. Workers repeat it every second.
	reportTTL = 3 * time.Second
	// maxSteps limits the edges that the search for one report follows.
	maxSteps = 20_000
)

// Finder collects the waits of all workers. The zero value is ready to use.
type Finder struct {
	mu        sync.Mutex
	reports   map[state.WorkerID]report
	edges     map[vertex][]*edge  // by the waiting method
	waits     map[state.RunID]int // the number of edges, by the run of the waiting method
	lastSweep time.Time
}

type report struct {
	at    time.Time
	edges []*edge
}

// vertex is a key, or a shared call of this key.
type vertex struct {
	key    state.KeyID
	shared state.RunID
}

func newVertex(view state.View, key state.KeyID, run *state.Run) vertex {
	if view.IsSharedCall(run) {
		return vertex{key, run.ID}
	}
	return vertex{key: key}
}

type edge struct {
	wait     *limpetv1.CallWait
	worker   state.WorkerID
	from, to vertex
	// waiter is the run of the waiting method, and awaited is the run that it waits for.
	waiter, awaited state.RunID
}

// Report replaces the waits of a worker, and returns the circles that this worker must break.
func (f *Finder) Report(view state.View, r *limpetv1.ReportWaitsRequest) *limpetv1.ReportWaitsResponse {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reports == nil {
		f.reports, f.edges, f.waits = map[state.WorkerID]report{}, map[vertex][]*edge{}, map[state.RunID]int{}
	}
	if time.Since(f.lastSweep) >= time.Second {
		f.lastSweep = time.Now()
		for _, worker := range slices.Collect(maps.Keys(f.reports)) {
			if time.Since(f.reports[worker].at) > reportTTL {
				f.remove(worker)
			}
		}
	}
	worker := state.WorkerID(r.GetWorkerId())
	f.remove(worker)
	own := report{at: time.Now()}
	for _, wait := range r.GetWaits() {
		if e := newEdge(view, worker, wait); e != nil {
			own.edges, f.edges[e.from] = append(own.edges, e), append(f.edges[e.from], e)
			f.waits[e.waiter]++
		}
	}
	f.reports[worker] = own

	out, s := &limpetv1.ReportWaitsResponse{}, search{Finder: f, view: view}
	for _, e := range own.edges {
		if keys := s.circleClosedBy(e); keys != nil {
			out.Circles = append(out.Circles, &limpetv1.Circle{Wait: e.wait, Keys: keys})
		}
	}
	return out
}

func (f *Finder) remove(worker state.WorkerID) {
	for _, e := range f.reports[worker].edges {
		if f.edges[e.from] = slices.DeleteFunc(f.edges[e.from], func(x *edge) bool { return x.worker == worker }); len(f.edges[e.from]) == 0 {
			delete(f.edges, e.from)
		}
		if f.waits[e.waiter]--; f.waits[e.waiter] == 0 {
			delete(f.waits, e.waiter)
		}
	}
	delete(f.reports, worker)
}

// newEdge returns nil if the wait has ended, or if its run has no sticky key.
func newEdge(view state.View, worker state.WorkerID, wait *limpetv1.CallWait) *edge {
	t, hasTask := view.TaskRun(state.TaskRunID(wait.GetTaskRunId()))
	run, hasRun := view.Run(state.RunID(wait.GetRunId()))
	if !hasTask || !hasRun || run.Tenant != t.Tenant || !run.UsesKey() {
		return nil
	}
	from := newVertex(view, state.KeyID(string(t.Tenant)+"/"+wait.GetKey()), view.MustRun(t.Run))
	e := &edge{wait: wait, worker: worker, from: from, to: newVertex(view, run.Sticky.ID, run), waiter: t.Run, awaited: run.ID}
	if !e.lasts(view) {
		return nil
	}
	return e
}

// lasts reports whether the method is still running at its worker, and the awaited run is unfinished.
func (e *edge) lasts(view state.View) bool {
	t, hasTask := view.TaskRun(state.TaskRunID(e.wait.GetTaskRunId()))
	run, hasRun := view.Run(e.awaited)
	return hasTask && hasRun && t.Status.Held() && t.Worker == e.worker && !run.Status.Final()
}

type search struct {
	*Finder

	view  state.View
	steps int
}

// comesAfter reports whether e rather than other must end, if both are in a circle. A wait for a run that hasn't begun comes
// after a wait for a run that waits itself. Otherwise, the newer run decides: IDs begin with the time of their creation.
func (s *search) comesAfter(e, other *edge) bool {
	if isBlocked := s.waits[e.awaited] == 0; isBlocked != (s.waits[other.awaited] == 0) {
		return isBlocked
	}
	return e.awaited > other.awaited
}

// circleClosedBy returns the keys of a circle in which no wait comes after last, or nil.
func (s *search) circleClosedBy(last *edge) []string {
	if len(s.edges[last.to]) == 0 {
		return nil
	}
	seen := map[vertex]bool{}
	var walk func(path []string, at vertex) []string
	walk = func(path []string, at vertex) []string {
		if path = append(path, at.key.Name()); at == last.from {
			return path
		}
		seen[at] = true
		for _, e := range s.edges[at] {
			if s.steps++; s.steps > maxSteps {
				return nil
			}
			if seen[e.to] || !e.lasts(s.view) || s.comesAfter(e, last) {
				continue
			}
			if circle := walk(path, e.to); circle != nil {
				return circle
			}
		}
		return nil
	}
	return walk([]string{last.from.key.Name()}, last.to)
}
