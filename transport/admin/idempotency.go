package admin

import (
	"context"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// ReleaseKey releases an idempotency key, so that another run can start with it. The request contains either the key or
// its run.
func (s *Service) ReleaseKey(ctx context.Context, r *limpetv1.ReleaseKeyRequest) (*limpetv1.ReleaseKeyResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if (r.GetRun() == "") == (r.GetKey() == "") {
		return nil, input.Invalid("run", r.GetRun(), "name either the run or the key", "")
	}
	key, run := r.GetKey(), state.RunID("")
	if r.GetRun() != "" {
		_, x, err := s.findRunInStateOrHistory(ctx, tenant, r.GetRun())
		if err != nil {
			return nil, err
		}
		if x.Key == "" {
			return nil, input.Invalid("run", string(x.ID), "the run has no idempotency key", "only runs of workflows with an idempotency expression have one")
		}
		key, run = x.Key, x.ID
	}
	holder, err := s.calls.ReleaseKey(ctx, tenant, callerActor(ctx), key, run)
	if err != nil {
		return nil, err
	}
	return &limpetv1.ReleaseKeyResponse{Key: key, Run: holder}, nil
}

// replayFromHistory starts a new run with the input and the settings of a run in the history. If the old run still
// holds its idempotency key, the new run takes the key over.
func (s *Service) replayFromHistory(ctx context.Context, tenant state.TenantID, old *state.Run) (*limpetv1.ReplayRunResponse, error) {
	v := s.view()
	w, ok := v.WorkflowByID(old.Workflow)
	if !ok {
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "id", Got: string(old.ID), Want: "the workflow of the run no longer exists", Hint: "register it again, and use `limpet run trigger`"}
	}
	id, err := call.NewID()
	if err != nil {
		return nil, err
	}
	id, err = s.calls.Trigger(ctx, tenant, &limpetv1.RunSpec{
		RunId: id, Workflow: w.Name, Input: old.Input, Metadata: old.Metadata, Priority: old.Priority,
		Labels: label.Encode(old.Labels), OnLost: limpetv1.OnLost(old.OnLost), Repeats: string(old.ID),
	})
	if no, ok := apierror.RefusalOf(err); ok {
		return nil, no
	}
	if err != nil {
		return nil, err
	}
	out := &limpetv1.ReplayRunResponse{NewRun: id}
	if r, ok := s.view().Run(state.RunID(id)); ok {
		for _, t := range r.Tasks {
			out.TaskRuns = append(out.TaskRuns, string(t))
		}
	}
	return out, nil
}
