package rpc

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/callinput"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/runfilter"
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
	w, err := m.cluster.OwnWorker(ctx, state.WorkerID(id))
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

// findReplacedCall returns the call that an earlier attempt of the parent has made at the position of spec, if spec has a new
// child key. It ignores failed calls, because each attempt starts these anew, and calls that have left the memory.
func findReplacedCall(v state.View, tenant state.TenantID, spec *limpetv1.RunSpec) *state.Run {
	if spec.GetChildKey() == "" {
		return nil
	}
	parent, ok := v.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	if !ok || parent.Attempt == 0 || parent.Tenant != tenant || len(v.ChildRunsWithKey(parent.ID, spec.GetChildKey())) > 0 {
		return nil
	}
	if flow, ok := v.Workflow(tenant, spec.GetWorkflow()); !ok || !v.MustVersion(flow.Latest).IsMethod() {
		return nil
	}
	r := v.NextChildRun(parent.ID, "")
	for examined := 0; r != nil && examined < maxComparedChildren; examined++ {
		if r.ChildIndex == spec.GetChildIndex() && r.Tenant == tenant && r.CreatedWall <= parent.AssignedWall {
			if kept, _ := v.ChildRun(r.ChildKey); kept == r.ID && fsm.IsCall(v, v.MustTaskRun(r.Tasks[0])) {
				return r
			}
		}
		r = v.NextChildRun(parent.ID, r.ID)
	}
	return nil
}

// adoptIfReordered gives spec the child key of the earlier call, which can be nil, if their inputs differ only in the order of
// members. TypeScript's child keys depend on this order. With identical inputs, the caller has chosen another key on purpose.
func adoptIfReordered(v state.View, spec *limpetv1.RunSpec, earlier *state.Run) {
	if earlier == nil || earlier.Key != "" || v.MustVersion(earlier.Version).Name != spec.GetWorkflow() {
		return
	}
	if !bytes.Equal(earlier.Input, spec.GetInput()) && callinput.Equal(earlier.Input, spec.GetInput(), false) {
		spec.ChildKey = earlier.GivenChildKey()
	}
}

// warnOfChangedCall is called after the trigger of spec. If that has started a call in the place of the earlier call, which can
// be nil, it adds a line to the log of their parent, and so to the log of its key.
func (s *Services) warnOfChangedCall(ctx context.Context, spec *limpetv1.RunSpec, earlier *state.Run) {
	if earlier == nil {
		return
	}
	view, parent := s.cfg.Backend.View(), spec.GetParentTaskRunId()
	child, isNew := view.Run(state.RunID(spec.GetRunId()))
	if !isNew || !child.UsesKey() {
		return
	}
	line := &limpetv1.LogLine{
		TaskRunId: parent, Attempt: call.UnnumberedAttempt, Wall: time.Now().UnixNano(), Level: "WARN",
		Message: fmt.Sprintf("the method, key or argument of a call differs from an earlier attempt's, so both can take effect: %s instead of %s. "+
			"To get the earlier result, use the same order, key and argument in each attempt", describeCall(view, child), describeCall(view, earlier)),
	}
	by := call.CallerForTaskRun(ctx, view, parent)
	// The call has started, so a lost warning must not fail it.
	_, _ = s.cluster.Propose(ctx, "store a warning for task run "+parent, &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{
		PutLogs: &limpetv1.PutLogs{TenantId: string(child.Tenant), Lines: []*limpetv1.LogLine{line}, Token: by.Token, Incarnation: by.Incarnation},
	}})
}

func describeCall(v state.View, r *state.Run) string {
	return fmt.Sprintf("%s of the key %q (run %s)", runfilter.WorkflowName(v, r.Workflow, r.Version), r.Sticky.ID.Key(), r.ID)
}
