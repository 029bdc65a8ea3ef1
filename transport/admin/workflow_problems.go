package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
)

const (
	maxProblems = 10
	// minTimerWait is how long a due timer can wait for a worker before that is a problem. A restart takes less time.
	minTimerWait = time.Minute
	// maxCheckedSchedules and maxScheduleCheckTime limit one search for schedules that can't start runs. The expensive
	// expressions of a tenant must not make the health check of the cluster time out.
	maxCheckedSchedules  = 1000
	maxScheduleCheckTime = time.Second
)

// findStuckKeys returns one problem for each space with keys that can't be saved.
func findStuckKeys(v state.View) (out []*limpetv1.WorkflowProblem) {
	for _, t := range v.Tenants() {
		spaces := map[string]bool{}
		for _, w := range v.WorkersOf(t.ID) {
			for b := range v.BindingsOn(w.ID, state.BindingStuck) {
				spaces[b.ID.Space()] = true
			}
		}
		for _, space := range slices.Sorted(maps.Keys(spaces)) {
			out = append(out, &limpetv1.WorkflowProblem{Tenant: t.Name, Workflow: space, Code: limpetv1.ProblemKeysStuck})
		}
	}
	return out
}

// findWorkflowProblems returns up to maxProblems problems of all tenants, and whether there are more.
// The problems contain no texts of errors, because these can quote the inputs of other tenants.
func (s *Service) findWorkflowProblems(ctx context.Context, keys state.KeyReader) (out []*limpetv1.WorkflowProblem, more bool, _ error) {
	v, isReported := keys.View, map[state.WorkflowID]bool{}
	add := func(w *state.Workflow, code string, schedule state.ScheduleID) {
		if t, ok := v.LiveTenant(w.Tenant); ok {
			isReported[w.ID] = true
			out = append(out, &limpetv1.WorkflowProblem{Tenant: t.Name, Workflow: w.Name, Code: code, Schedule: string(schedule)})
		}
	}
	out = slices.Concat(findHeldCalls(v), findStuckKeys(v), findClassesWithoutWorker(v), findBlockedKeys(v))
	unserved := map[state.KeyID]bool{}
	for _, t := range v.Tenants() {
		for w := range v.Workflows(t.ID) {
			if latest, ok := v.Version(w.Latest); ok && latest.HasPlainKeyLimit() {
				add(w, limpetv1.ProblemPlainKeyLimit, "")
			} else if ok && latest.Stored && fsm.FindServingWorker(v, w) == "" {
				unserved[state.NewKeyID(t.ID, latest.KeySpace, strings.TrimPrefix(w.Name, latest.KeySpace+"."))] = true
			}
		}
	}
	ofTimers, err := findTimerProblems(keys, unserved)
	waits, waitErr := findLongWaits(keys)
	if err := cmp.Or(err, waitErr); err != nil {
		return nil, false, err
	}
	out = slices.Concat(out, ofTimers, waits)
	ctx, cancel := context.WithTimeout(ctx, maxScheduleCheckTime)
	defer cancel()
	checked := 0
	for _, x := range schedulesThatMayFail(v) {
		if isReported[x.Workflow] {
			continue
		}
		fault, err := s.calls.CheckSchedule(ctx, v, x)
		if fault != nil {
			add(v.MustWorkflow(x.Workflow), fault.Result.String(), x.ID)
		}
		if checked++; err != nil || checked == maxCheckedSchedules || len(out) > maxProblems {
			break
		}
	}
	return out[:min(len(out), maxProblems)], len(out) > maxProblems, nil
}

// findTimerProblems returns a problem for each method whose timers keep failing or wait for a worker, up to one more than
// maxProblems. The method may not be registered. unserved contains the stored methods that no connected worker has. Their timers
// don't fail while the class has no worker at all.
func findTimerProblems(keys state.KeyReader, unserved map[state.KeyID]bool) (out []*limpetv1.WorkflowProblem, _ error) {
	v := keys.View
	isReported := map[state.KeyID]bool{}
	mayWait := len(unserved) > 0 && v.StoredTotal().Timers > 0
	if v.StoredTotal().FailingTimers == 0 && !mayWait {
		return nil, nil
	}
	for k, err := range keys.Notable("", state.ByFailingMethod, maxProblems+1) {
		if err != nil || len(out) > maxProblems {
			return out, err
		}
		for i := range k.Timers {
			timer, code := &k.Timers[i], limpetv1.ProblemTimerFails
			isLate := timer.IsRunning && timer.DueWall < v.Wall()-int64(minTimerWait)
			keepsFailing := timer.KeepsFailing()
			if !keepsFailing && !isLate {
				continue
			}
			method := state.NewKeyID(k.ID.Tenant(), k.ID.Space(), timer.Method)
			if isLate && unserved[method] {
				code = limpetv1.ProblemTimerWaits
			} else if !keepsFailing {
				continue
			}
			if t, ok := v.LiveTenant(k.ID.Tenant()); ok && !isReported[method] {
				isReported[method] = true
				out = append(out, &limpetv1.WorkflowProblem{Tenant: t.Name, Workflow: k.ID.Space() + "." + timer.Method, Code: code})
			}
		}
	}
	return out, nil
}

// schedulesThatMayFail returns the active schedules that can have a fault. Schedules that have failed come first.
func schedulesThatMayFail(v state.View) []*state.Schedule {
	var failed, others []*state.Schedule
	for _, x := range v.Schedules("") {
		switch {
		case !x.WillFire() || !triggerexpr.MayFail(v, x):
		case x.HasFailed():
			failed = append(failed, x)
		default:
			others = append(others, x)
		}
	}
	return append(failed, others...)
}
