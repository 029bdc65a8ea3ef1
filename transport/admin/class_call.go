package admin

import (
	"context"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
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
	if err := class.CheckMethodCall(id.Space(), id.Key(), r.GetMethod()); err != nil {
		return nil, err
	}
	spec := &limpetv1.RunSpec{}
	if spec.Input, err = class.MethodInput("argument", id.Key(), []byte(r.GetArgument())); err != nil {
		return nil, err
	}
	// The plan needs the present state, and a repeated request must find its record.
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	v, flow, err := class.FindMethod(ctx, s.calls, tenant, id.Space(), r.GetMethod())
	if err != nil {
		return nil, err
	}
	if flow == nil {
		return nil, class.UnknownMethodError(ctx, v, tenant, id.Space(), r.GetMethod())
	}
	spec.Workflow = flow.Name
	if spec.RunId, err = call.NewID(); err != nil {
		return nil, err
	}
	version := v.MustVersion(flow.Latest) // the version has the exact names; the request can spell them in another case
	method, _ := version.CallableMethod()
	runID, err := s.recordAndStart(ctx, state.NewKeyID(tenant, version.KeySpace, id.Key()), method, spec)
	if err != nil {
		return nil, err
	}
	return &limpetv1.CallMethodResponse{RunId: runID}, nil
}

// recordAndStart adds the audit record of a call, starts its run, and returns the ID of the run.
func (s *Service) recordAndStart(ctx context.Context, id state.KeyID, method string, spec *limpetv1.RunSpec) (string, error) {
	// If a request ID is used again for another call, that call must get a record of its own.
	ctx = request.WithPart(ctx, []string{call.CallerActor(ctx), spec.GetWorkflow(), id.Key()})
	err := s.recordCall(ctx, id, method, func(ctx context.Context, planner *call.Cluster) (string, error) {
		return class.Start(ctx, planner, id.Tenant(), proto.CloneOf(spec), nil)
	})
	if err != nil {
		return "", err
	}
	return class.Start(ctx, s.calls, id.Tenant(), spec, nil)
}

// recordTriggeredCall adds an audit record if an operator triggers the workflow of a method, as `limpet call` does.
func (s *Service) recordTriggeredCall(ctx context.Context, r *limpetv1.TriggerRunRequest) error {
	claims, ok := auth.FromContext(ctx)
	if !ok || !claims.Operates() {
		return nil
	}
	v, flow, ok, err := call.Find(ctx, s.calls, func(v state.View) (*state.Workflow, bool) { return v.Workflow(claims.Tenant, r.GetWorkflow()) })
	if !ok {
		return err
	}
	version := v.MustVersion(flow.Latest)
	method, ok := version.CallableMethod()
	if !ok {
		return nil
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return err
	}
	id := state.NewKeyID(claims.Tenant, version.KeySpace, class.KeyOfInput(r.GetInput()))
	// The run keeps its own request ID, which the nodes of earlier releases use for a repeat.
	ctx = request.WithPart(ctx, []string{"record"})
	return s.recordCall(ctx, id, method, func(ctx context.Context, planner *call.Cluster) (string, error) {
		return s.trigger(ctx, planner, r)
	})
}

// recordCall adds the audit record of a call, unless plan fails. plan must trigger the call's run with the given planner.
func (s *Service) recordCall(ctx context.Context, id state.KeyID, method string, plan func(context.Context, *call.Cluster) (string, error)) error {
	record := auditCommand(ctx, id.Tenant(), "key call", id.Name(), "method "+method)
	request.SetID(ctx, record)
	// A repeated request has no plan, because the run of its first try may have taken the last room.
	if _, isRepeat := s.view().StoredResult(string(record.GetRequestId())); !isRepeat {
		planner := &call.Cluster{Backend: &planningBackend{Backend: s.cfg.Backend, service: s}}
		planCtx := request.WithPart(ctx, []string{"plan"}) // the plan must not use up the request ID of the run
		if _, err := plan(planCtx, planner); err != nil {
			return err
		}
	}
	_, err := s.calls.ProposeFor(ctx, "record the call in the audit log", call.LeaderTimeout, record)
	return err
}

// callInfo returns nil unless the run calls a method, or frees a key of a class.
func callInfo(v state.View, r *state.Run) *limpetv1.CallInfo {
	c, isCall := classstats.CallOf(v, r)
	if !isCall {
		return nil
	}
	out := &limpetv1.CallInfo{Method: c.Method, Timer: r.Sticky.Timer, User: r.Sticky.User, WaitUs: c.Wait.Microseconds()}
	out.ContinuedBy = string(r.ContinuedBy())
	if r.FreesKey() {
		out.FreeReason = classstats.FreeReason(r)
	}
	if c.HasTimes {
		out.Times = &limpetv1.CallTimes{LoadUs: c.Times.Load.Microseconds(), MethodUs: c.Times.Method.Microseconds(), SaveUs: c.Times.Save.Microseconds()}
	}
	return out
}
