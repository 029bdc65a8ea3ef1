package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// This file lists and settles the calls that are held after a restore. fsm/class_doubt.go has the rules.

// maxHeldCalls limits one page, and one request that settles calls.
const maxHeldCalls = 1000

// ListHeldCalls returns one page of the tenant's held calls.
func (s *Service) ListHeldCalls(ctx context.Context, r *limpetv1.ListHeldCallsRequest) (*limpetv1.ListHeldCallsResponse, error) {
	tenant, err := call.Tenant(ctx)
	after, cursorErr := input.OptionalID("cursor", r.GetCursor())
	if err := cmp.Or(err, cursorErr, input.Range("limit", r.GetLimit(), 0, maxHeldCalls)); err != nil {
		return nil, err
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	v, out := s.calls.Backend.View(), &limpetv1.ListHeldCallsResponse{}
	for t := range v.HeldCalls(tenant, state.TaskRunID(after)) {
		if n := len(out.GetCalls()); n == int(cmp.Or(r.GetLimit(), maxHeldCalls)) {
			out.Next = out.GetCalls()[n-1].GetRun()
			break
		}
		out.Calls = append(out.Calls, describeHeldCall(v, t))
	}
	return out, nil
}

func describeHeldCall(v state.View, t *state.TaskRun) *limpetv1.HeldCall {
	r := v.MustRun(t.Run)
	out := &limpetv1.HeldCall{Run: string(r.ID), Key: r.Sticky.ID.Name(), Method: v.Task(t).Name, Timer: r.Sticky.Timer, StepId: fsm.CallID(v, r)}
	if step := fsm.HeldStep(t); step != nil {
		out.Step, out.StepId = titleWithCount(step.GetName(), step.GetCount()), ids.ForStep(out.GetStepId(), step.GetName(), step.GetCount())
	}
	if r.HasNewID { // a bank can't know this ID, even if the original has paid
		out.StepId = ""
	}
	return out
}

// SettleHeldCalls lets held calls go on. It settles none if one of the runs doesn't exist, and leaves out runs that aren't held.
func (s *Service) SettleHeldCalls(ctx context.Context, r *limpetv1.SettleHeldCallsRequest) (*limpetv1.SettleHeldCallsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err := cmp.Or(err, input.Range("runs.length", len(r.GetRuns()), 1, maxHeldCalls)); err != nil {
		return nil, err
	}
	c := &limpetv1.SettleHeldCalls{TenantId: string(tenant), Interrupt: r.GetInterrupt(), Actor: call.CallerActor(ctx)}
	for _, id := range r.GetRuns() {
		_, run, err := s.findRunInStateOrHistory(ctx, tenant, id)
		if err != nil {
			return nil, err
		}
		c.RunIds = append(c.RunIds, string(run.ID))
	}
	res, err := s.calls.Propose(ctx, "settle held calls", &limpetv1.Command{Kind: &limpetv1.Command_SettleHeldCalls{SettleHeldCalls: c}})
	return &limpetv1.SettleHeldCallsResponse{Runs: res.IDs}, err
}

// findHeldCalls returns one problem for each class with held calls.
func findHeldCalls(v state.View) (out []*limpetv1.WorkflowProblem) {
	for _, tenant := range v.Tenants() {
		counts := map[string]int64{}
		for t := range v.HeldCalls(tenant.ID, "") {
			counts[v.MustRun(t.Run).Sticky.ID.Space()]++
		}
		for _, class := range slices.Sorted(maps.Keys(counts)) {
			out = append(out, &limpetv1.WorkflowProblem{Tenant: tenant.Name, Workflow: class, Code: limpetv1.ProblemCallsHeld, Calls: counts[class]})
		}
	}
	return out
}
