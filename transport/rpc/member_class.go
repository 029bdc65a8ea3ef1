package rpc

import (
	"context"
	"encoding/json"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/class"
)

// These two calls of the libraries contain messages of Hatchet's protocol. [class.Service] implements the others.

// PutClassWorkflow registers a method or the free workflow of a class with options. Unlike PutWorkflow, it refuses a workflow
// that can't run, because only Limpet's own libraries call it.
func (m *memberService) PutClassWorkflow(ctx context.Context, r *limpetv1.PutClassWorkflowRequest) (*limpetv1.PutClassWorkflowResponse, error) {
	var registration compatv1.CreateWorkflowVersionRequest
	if proto.Unmarshal(r.GetWorkflow(), &registration) != nil {
		return nil, input.Invalid("workflow", itoa(len(r.GetWorkflow()))+" bytes", "must be an encoded CreateWorkflowVersionRequest", "")
	}
	if err := class.CheckOptions(m.cluster, registration.GetName(), r.GetOptions()); err != nil {
		return nil, err
	}
	d, err := convertDefinition(ctx, &registration)
	if err != nil {
		return nil, err
	}
	class.ApplyOptions(m.cfg.Backend.View(), d, r.GetOptions())
	markUnknownOptions(d, &registration)
	version, _, err := m.putDefinition(ctx, d)
	if err == nil {
		m.cluster.Warn(ctx, workflowWarnings(m.cfg.Backend.View(), d, version, &registration)...)
	}
	return &limpetv1.PutClassWorkflowResponse{}, err
}

// StartCall starts a call of a method, unless an earlier call had the same idempotency key.
func (m *memberService) StartCall(ctx context.Context, r *limpetv1.StartCallRequest) (*limpetv1.StartCallResponse, error) {
	var trigger compatv1.TriggerWorkflowRequest
	if proto.Unmarshal(r.GetTrigger(), &trigger) != nil {
		return nil, input.Invalid("trigger", itoa(len(r.GetTrigger()))+" bytes", "must be an encoded TriggerWorkflowRequest", "")
	}
	spec, _, err := runSpec("trigger.", &trigger, m.cfg.MaxMessage)
	if err != nil {
		return nil, err
	}
	var envelope struct {
		Key string `json:"key"`
	}
	if json.Unmarshal(spec.GetInput(), &envelope) != nil || envelope.Key == "" {
		return nil, input.Invalid("trigger.input", string(spec.GetInput()), `must have the text "key"`, "")
	}
	key := &class.IdempotencyKey{Field: "idempotency_key", Text: r.GetIdempotencyKey(), StickyKey: envelope.Key, TTL: class.DefaultIdempotencyTTL}
	id, err := m.startRun(ctx, spec, key)
	return &limpetv1.StartCallResponse{RunId: id}, err
}
