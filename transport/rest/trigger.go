package rest

import (
	"encoding/json"
	"net/http"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/request"
)

type triggerRequest struct {
	Workflow string          `json:"workflowName"`
	Input    json.RawMessage `json:"input"`
	Extra    json.RawMessage `json:"additionalMetadata"`
	Priority *int32          `json:"priority"`
	Worker   string          `json:"desiredWorkerId"`
	// OnlyID allows a shorter answer. The full answer contains the ID too.
	OnlyID json.RawMessage `json:"return_only_id"`
}

// trigger starts a run without a parent, and describes it.
func (s *server) trigger(r *http.Request, tenant state.TenantID) (any, error) {
	var in triggerRequest
	err := s.decodeUpTo(r, s.maxPayloadSize(), &in)
	if err != nil {
		return nil, err
	}
	spec := &limpetv1.RunSpec{Workflow: in.Workflow}
	if err = input.Name("workflowName", in.Workflow); err != nil {
		return nil, err
	}
	if spec.Input, err = s.checkInput(in.Input); err != nil {
		return nil, err
	}
	if spec.Metadata, err = input.Object("additionalMetadata", in.Extra); err != nil {
		return nil, err
	}
	if spec.Metadata, spec.OnLost, err = request.Metadata("additionalMetadata", spec.GetMetadata()); err != nil {
		return nil, err
	}
	if spec.Priority, err = input.Priority("priority", in.Priority); err != nil {
		return nil, err
	}
	if spec.DesiredWorker, err = input.OptionalID("desiredWorkerId", in.Worker); err != nil {
		return nil, err
	}
	if spec.RunId, err = call.NewID(); err != nil {
		return nil, err
	}
	id, err := class.Start(r.Context(), s.calls, tenant, spec, nil)
	if no, ok := apierror.RefusalOf(err); ok && no.Field == "desired_worker_id" {
		return nil, renameErrorFields(err, no.Field, "desiredWorkerId")
	} else if ok && no.Field == "additional_metadata."+limpetv1.MetadataWorker {
		return nil, renameErrorFields(err, no.Field, "additionalMetadata."+limpetv1.MetadataWorker)
	}
	if err != nil {
		return nil, err
	}
	view := s.Backend.View()
	run, ok := view.Run(state.RunID(id)) // if the call was repeated, this is the run that the first call started
	if !ok {
		return nil, apierror.Unavailable("start workflow %q: run %q was started, but this node has not received it yet", in.Workflow, id)
	}
	return describeRun(view, run), nil
}

type idempotencyKeyAnswer struct {
	Run string `json:"workflowRunId"`
	Key string `json:"idempotencyKey"`
}

// releaseIdempotencyKey frees the idempotency key of a run, so that another run can start with it.
func (s *server) releaseIdempotencyKey(r *http.Request, tenant state.TenantID) (any, error) {
	id, err := input.ID("run", r.PathValue("run"))
	if err != nil {
		return nil, err
	}
	_, run, err := s.calls.Run(r.Context(), tenant, "run", state.RunID(id))
	if err != nil {
		return nil, err
	}
	if run.Key == "" {
		return nil, input.Invalid("run", id, "the run has no idempotency key", "only runs of workflows with an idempotency expression have one")
	}
	if _, err = s.calls.ReleaseKey(r.Context(), tenant, operatorName(r), run.Key, run.ID); err != nil {
		return nil, err
	}
	return idempotencyKeyAnswer{Run: id, Key: run.Key}, nil
}
