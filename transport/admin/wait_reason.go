package admin

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxWorkerChecks limits how many workers are checked to find out why the runs of one list wait. After that, the list
// shows a reason for a run only if a run with the same [workerNeeds] was already checked.
const maxWorkerChecks = 100_000

// waitReasonCache finds out why the runs in one answer make no progress. Runs of the same [workerNeeds] wait for the same
// reason, so it checks only one of them.
type waitReasonCache struct {
	reasons      map[workerNeeds]waitReason
	workers      []fsm.WorkerGroup // workers of the tenant; nil until the first run needs them
	workerCount  int
	workerChecks int
}

type waitReason struct {
	code   string
	detail string // see [waitDetail]
	label  string // see say.Guide
	behind string // for a call that waits for its turn: the method at the front of the line
}

// copyTo sets the fields of info that say why the run waits.
func (why waitReason) copyTo(info *limpetv1.RunInfo) {
	info.WaitsFor, info.WaitsDetail, info.WaitsLabel, info.WaitsBehind = why.code, why.detail, why.label, why.behind
}

// workerNeeds describes what a task run needs from a worker. All task runs with the same workerNeeds wait for the same
// reason.
type workerNeeds struct {
	workerClass  string
	pinnedWorker state.WorkerID
	overflow     bool
	joinsBatch   bool
}

// findBlockingTask returns the task run that keeps a run from making progress, or nil if the run has finished or a worker
// has one of its tasks. It prefers task runs that wait for something else than their parents.
func findBlockingTask(v state.View, r *state.Run) (first *state.TaskRun) {
	rank := func(t *state.TaskRun) int {
		switch code := fsm.WaitCode(t); {
		case t.Status != state.Blocked:
			return 0
		case code == cause.ConditionsPending:
			return 1
		case code == cause.ParentsPending:
			return 2
		}
		return 3 // an on-failure task, which waits for the failure of another task
	}
	for _, id := range r.Tasks {
		t, ok := v.TaskRun(id)
		switch {
		case !ok || t.Status.Final():
		case t.Status.Held() && !fsm.IsStalled(v, t):
			return nil
		case first == nil || rank(t) < rank(first):
			first = t
		}
	}
	return first
}

// reasonFor returns the reason why a run makes no progress. It is empty if the run has finished or a worker has one of
// its tasks.
func (s *waitReasonCache) reasonFor(v state.View, r *state.Run) (why waitReason) {
	first := findBlockingTask(v, r)
	switch {
	case first == nil:
		return why
	case first.Status != state.Queued || first.WaitsForLimit || first.WaitsForKey || first.Paused:
		return newWaitReason(v, first, fsm.WaitReason(v, first))
	}
	kind := workerNeeds{workerClass: v.CohortOf(first), overflow: first.Overflow, joinsBatch: first.Batch != nil && !first.Batch.Leads}
	if p, ok := v.Pin(r.ID); ok {
		kind.pinnedWorker = p.Worker
	}
	if why, ok := s.reasons[kind]; ok {
		return why
	}
	if s.reasons == nil {
		all := v.WorkersOf(r.Tenant)
		s.reasons, s.workers, s.workerCount = map[workerNeeds]waitReason{}, fsm.GroupWorkers(all), len(all)
	}
	if s.workerChecks += s.workerCount; s.workerChecks > maxWorkerChecks && s.workerChecks > s.workerCount {
		return why
	}
	why = newWaitReason(v, first, fsm.WaitReasonsAmong(v, first, s.workers)[0])
	s.reasons[kind] = why
	return why
}

func newWaitReason(v state.View, t *state.TaskRun, why cause.Reason) waitReason {
	out := waitReason{code: why.Code.Name(), detail: waitDetail(why)}
	if front := fsm.CallAhead(v, t, why); front != nil {
		out.label, out.behind = say.TurnLabel, v.Task(front).Name
	} else if fsm.BelongsToClass(v, t) {
		out.label = fsm.GuideTo(v, t, why).Label
	}
	return out
}

// waitText returns the sentence for a reason why a task run waits, and the label that replaces its code, if any.
func waitText(v state.View, t *state.TaskRun, why cause.Reason) (text, label string) {
	if !fsm.BelongsToClass(v, t) {
		return say.Reason(why), ""
	}
	g := fsm.GuideTo(v, t, withoutActions(why))
	return g.Summary, g.Label
}

// withoutActions returns a copy of the reason why a call waits, which speaks of a missing method instead of a missing action.
func withoutActions(why cause.Reason) cause.Reason {
	if why.Code == cause.ActionMissing {
		return cause.Because(cause.Verbatim, "doesn't have this method")
	}
	why.Causes = slices.Clone(why.Causes)
	for i, c := range why.Causes {
		why.Causes[i] = withoutActions(c)
	}
	return why
}

// waitDetail returns the name of the event, limit, worker, disk, action or sticky key that a reason is about, or an empty string.
func waitDetail(why cause.Reason) string {
	arg := func(i int) string {
		if i < len(why.Args) {
			return why.Args[i]
		}
		return ""
	}
	switch name := why.Code.Name(); {
	case name == cause.ConditionsPending.Name():
		var parts []string
		for _, c := range why.Causes {
			switch {
			case c.Code == cause.EventPending && len(c.Args) > 0:
				parts = append(parts, "event "+c.Args[0])
			case c.Code == cause.SleepPending:
				parts = append(parts, "sleep")
			case c.Code == cause.ChildPending && len(c.Args) > 1:
				parts = append(parts, "run of "+c.Args[1])
			}
		}
		return strings.Join(parts, ", ")
	case strings.HasPrefix(name, "PIN_"), name == cause.HardDiskGone.Name():
		return arg(1)
	case why.Code == cause.KeyClosing, why.Code == cause.KeyStuck, why.Code == cause.KeyWorkerAway, why.Code == cause.KeyLineFull, why.Code == cause.KeyOnDisk,
		name == cause.WorkersAtMax.Name(), why.Code == cause.WorkersOutdated, why.Code == cause.KeyTooLarge, why.Code == cause.NoWorkerHasResource,
		why.Code == cause.WorkerAvoided:
		return arg(0)
	case why.Code == cause.LimitFull, name == cause.RateLimited.Name(), why.Code == cause.NoWorkerRegistered:
		return arg(0)
	}
	return ""
}

const (
	// maxWaitingAge limits how long a list of waiting task runs is cached.
	maxWaitingAge = 2 * time.Second
	// minDurationToCache is the time below which the node creates a list again for each request, instead of caching it.
	minDurationToCache = 5 * time.Millisecond
)

// waitingListKey contains the parameters of a request for a list of waiting task runs. It is the key of the cache.
type waitingListKey struct {
	tenant state.TenantID
	code   string
	limit  int
}

type cachedWaitingList struct {
	expiresAt time.Time
	answer    *limpetv1.ListWaitingResponse // shared by several callers, so it must not be changed
}

// waitingListCache caches the latest lists of waiting task runs, because each open dashboard requests one every second.
// Only one list is created at a time.
type waitingListCache struct {
	mu    sync.Mutex
	lists map[waitingListKey]cachedWaitingList
}

func (w *waitingListCache) get(of waitingListKey, list func() *limpetv1.ListWaitingResponse) *limpetv1.ListWaitingResponse {
	w.mu.Lock()
	defer w.mu.Unlock()
	began := time.Now()
	if kept, ok := w.lists[of]; ok && began.Before(kept.expiresAt) {
		return kept.answer
	}
	maps.DeleteFunc(w.lists, func(_ waitingListKey, old cachedWaitingList) bool { return !began.Before(old.expiresAt) })
	answer := list()
	now := time.Now()
	if took := now.Sub(began); took > minDurationToCache {
		if w.lists == nil {
			w.lists = map[waitingListKey]cachedWaitingList{}
		}
		w.lists[of] = cachedWaitingList{now.Add(min(maxWaitingAge, countReuseFactor*took)), answer}
	}
	return answer
}
