package rpc

import (
	"cmp"
	"context"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
)

// This file handles what an earlier attempt of a call leaves behind: code that still runs, and calls of other keys.

const (
	maxAttemptsToCheck = 1000
	// maxComparedChildren limits the search for the call that an earlier attempt has made.
	maxComparedChildren = 1000
)

// FindStaleAttempts returns the attempts that the calling worker no longer holds. After a restore, the worker can get the number
// of an attempt again, and that assignment cancels the older attempt.
func (m *memberService) FindStaleAttempts(ctx context.Context, r *limpetv1.FindStaleAttemptsRequest) (*limpetv1.FindStaleAttemptsResponse, error) {
	id, err := input.ID("worker_id", r.GetWorkerId())
	if err := cmp.Or(err, input.Range("attempts.length", len(r.GetAttempts()), 0, maxAttemptsToCheck)); err != nil {
		return nil, err
	}
	for i, a := range r.GetAttempts() {
		field := "attempts[" + itoa(i) + "]."
		a.TaskRunId, err = input.ID(field+"task_run_id", a.GetTaskRunId())
		if err := cmp.Or(err, input.NotNegative(field+"attempt", a.GetAttempt())); err != nil {
			return nil, err
		}
	}
	w, err := m.ownWorker(ctx, state.WorkerID(id))
	if err != nil {
		return nil, err
	}
	stale := staleAttempts(m.cfg.Backend.View(), w.ID, r.GetAttempts())
	if len(stale) > 0 { // this node may not have applied their assignments yet
		if err := m.cluster.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
		stale = staleAttempts(m.cfg.Backend.View(), w.ID, stale)
	}
	return &limpetv1.FindStaleAttemptsResponse{Attempts: stale}, nil
}

func staleAttempts(v state.View, worker state.WorkerID, attempts []*limpetv1.RunningAttempt) (stale []*limpetv1.RunningAttempt) {
	for _, a := range attempts {
		t, ok := v.TaskRun(state.TaskRunID(a.GetTaskRunId()))
		if !ok || !t.Status.Held() || t.Worker != worker || t.Attempt != a.GetAttempt() {
			stale = append(stale, a)
		}
	}
	return stale
}

// warnOfChangedCall is called after the trigger of spec. If an earlier attempt of its parent has made another call at the same
// position, it adds a line to the parent's log, and so to the log of its key.
func (s *Services) warnOfChangedCall(ctx context.Context, spec *limpetv1.RunSpec) {
	if spec.GetParentTaskRunId() == "" {
		return
	}
	view := s.cfg.Backend.View()
	parent, hasParent := view.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	child, isNew := view.Run(state.RunID(spec.GetRunId()))
	if !hasParent || !isNew || parent.Attempt == 0 || parent.Tenant != child.Tenant || !fsm.IsCall(view, view.MustTaskRun(child.Tasks[0])) {
		return
	}
	earlier := findReplacedCall(view, parent, child)
	if earlier == nil {
		return
	}
	line := &limpetv1.LogLine{
		TaskRunId: string(parent.ID), Attempt: parent.Attempt, Wall: time.Now().UnixNano(), Level: "WARN",
		Message: fmt.Sprintf("this attempt makes another call than an earlier one, so both can take effect: %s instead of %s. "+
			"To get the earlier result, use the same order, key and argument in each attempt", describeCall(view, child), describeCall(view, earlier)),
	}
	by := callerForTaskRun(ctx, view, string(parent.ID))
	// The call has started, so a lost warning must not fail it.
	_, _ = s.cluster.Propose(ctx, "store a warning for task run "+string(parent.ID), &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{
		PutLogs: &limpetv1.PutLogs{TenantId: string(parent.Tenant), Lines: []*limpetv1.LogLine{line}, Token: by.Token, Incarnation: by.Incarnation},
	}})
}

// findReplacedCall returns another call of parent at the position of child, or nil. It ignores failed calls, because each
// attempt starts these anew, and calls that have left the memory.
func findReplacedCall(v state.View, parent *state.TaskRun, child *state.Run) *state.Run {
	r := v.NextChildRun(parent.ID, "")
	for examined := 0; r != nil && examined < maxComparedChildren; examined++ {
		hasSamePosition := r.ChildIndex == child.ChildIndex && r.Tenant == child.Tenant && r.Seq < child.Seq
		if kept, _ := v.ChildRun(r.ChildKey); hasSamePosition && kept == r.ID && r.UsesKey() {
			return r
		}
		r = v.NextChildRun(parent.ID, r.ID)
	}
	return nil
}

func describeCall(v state.View, r *state.Run) string {
	return fmt.Sprintf("%s of the key %q (run %s)", v.MustVersion(r.Version).Name, r.Sticky.ID.Key(), r.ID)
}
