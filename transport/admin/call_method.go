package admin

import (
	"context"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

// An operator's call of a method needs two commands: the audit record, and then the run. In this order, no call can start
// without its record. The node first plans the run, so a call that the cluster would refuse leaves no record. A record
// without a run remains only if the second command fails although the plan has succeeded.

// CallMethod records the call of a method in the audit log, without its argument, and starts it.
func (s *Service) CallMethod(ctx context.Context, r *limpetv1.CallMethodRequest) (*limpetv1.CallMethodResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	id, err := call.ParseKeyName("name", tenant, r.GetName())
	if err != nil {
		return nil, err
	}
	if err := call.CheckMethodCall(id.Space(), id.Key(), r.GetMethod()); err != nil {
		return nil, err
	}
	spec := &limpetv1.RunSpec{}
	if spec.Input, err = call.MethodInput("argument", id.Key(), []byte(r.GetArgument())); err != nil {
		return nil, err
	}
	// The plan needs the present state, and a repeated request must find its record.
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	v, flow, err := s.calls.FindMethod(ctx, tenant, id.Space(), r.GetMethod())
	if err != nil {
		return nil, err
	}
	if flow == nil {
		return nil, call.UnknownMethodError(ctx, v, tenant, id.Space(), r.GetMethod())
	}
	spec.Workflow = flow.Name
	if spec.RunId, err = call.NewID(); err != nil {
		return nil, err
	}
	version := v.MustVersion(flow.Latest) // the version has the exact names; the request can spell them in another case
	runID, err := s.recordAndStart(ctx, state.NewKeyID(tenant, version.KeySpace, id.Key()), call.MethodName(version), spec)
	if err != nil {
		return nil, err
	}
	return &limpetv1.CallMethodResponse{RunId: runID}, nil
}

// recordAndStart adds the audit record of a call, starts its run, and returns the ID of the run.
func (s *Service) recordAndStart(ctx context.Context, id state.KeyID, method string, spec *limpetv1.RunSpec) (string, error) {
	// If a request ID is used again for another call, that call must get a record of its own.
	ctx = request.WithPart(ctx, []string{call.CallerActor(ctx), spec.GetWorkflow(), id.Key()})
	record := auditCommand(ctx, id.Tenant(), "key call", id.Name(), "method "+method)
	request.SetID(ctx, record)
	// A repeated request has no plan, because the run of its first try may have taken the last room.
	if _, isRepeat := s.view().StoredResult(string(record.GetRequestId())); !isRepeat {
		planner := &call.Cluster{Backend: &planningBackend{Backend: s.cfg.Backend, service: s}}
		planCtx := request.WithPart(ctx, []string{"plan"}) // the plan must not use up the request ID of the run
		if _, err := planner.Trigger(planCtx, id.Tenant(), proto.CloneOf(spec)); err != nil {
			return "", err
		}
	}
	if _, err := s.calls.ProposeFor(ctx, "record the call in the audit log", call.LeaderTimeout, record); err != nil {
		return "", err
	}
	return s.calls.Trigger(ctx, id.Tenant(), spec)
}
