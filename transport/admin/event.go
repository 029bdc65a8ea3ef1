package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/timeline"
)

const (
	defaultEvents = 100
	// auditEventType is the type of events that show actions of operators, from the audit log.
	auditEventType = "act"
	// pushedEventType is the type of events that clients and webhooks have pushed.
	pushedEventType = "push"
	// maxShownPayload limits how many bytes of an event's payload the list of events contains.
	maxShownPayload = 400
)

// eventTypes contains all types that a request can select.
var eventTypes = []string{string(timeline.Elections), string(timeline.Nodes), string(timeline.Leases), string(timeline.Pins), string(timeline.Keys), auditEventType, pushedEventType} //nolint:gochecknoglobals // a table that is never changed

// ListEvents returns recent events of the cluster, newest first. Only callers that operate the cluster see events of
// nodes, and only callers with the role operate or admin see entries of the audit log.
func (s *Service) ListEvents(ctx context.Context, r *limpetv1.ListEventsRequest) (*limpetv1.ListEventsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	for _, t := range r.GetTypes() {
		if !slices.Contains(eventTypes, t) {
			return nil, input.Invalid("types", t, "must be one of "+strings.Join(eventTypes, ", "), "")
		}
	}
	limit := rowLimit(r.GetLimit(), defaultEvents)
	_, foreign := s.calls.OperatorTenant(ctx)
	var all []timeline.Event
	for _, t := range eventTypes {
		if isWanted := len(r.GetTypes()) == 0 || slices.Contains(r.GetTypes(), t); !isWanted || t == pushedEventType {
			continue
		}
		if t == auditEventType {
			if c, ok := auth.FromContext(ctx); ok && c.Operates() {
				all = append(all, s.auditEvents(tenant, state.Seq(r.GetAfter()), limit)...)
			}
			continue
		}
		all = append(all, s.cfg.Timeline.Events(timeline.Type(t), state.Seq(r.GetAfter()), limit, func(e *timeline.Event) bool {
			isForOperator := e.Tenant == "" && foreign == nil
			return e.Tenant == tenant || isForOperator
		})...)
	}
	slices.SortStableFunc(all, func(a, b timeline.Event) int { return cmp.Or(cmp.Compare(b.Seq, a.Seq), cmp.Compare(b.Wall, a.Wall)) })
	out := &limpetv1.ListEventsResponse{}
	for _, e := range all[:min(limit, len(all))] {
		out.Events = append(out.Events, &limpetv1.ClusterEvent{
			Seq: uint64(e.Seq), AtMs: nanosToMillis(e.Wall), Type: string(e.Type), Code: e.Code, Text: e.Text, Kind: e.Kind, Subject: e.Subject,
		})
	}
	if slices.Contains(r.GetTypes(), pushedEventType) {
		out.Events = append(out.GetEvents(), pushedEvents(s.view(), tenant, state.Seq(r.GetAfter()), limit)...)
		slices.SortStableFunc(out.GetEvents(), func(a, b *limpetv1.ClusterEvent) int { return cmp.Compare(b.GetSeq(), a.GetSeq()) })
		out.Events = out.GetEvents()[:min(limit, len(out.GetEvents()))]
	}
	return out, nil
}

// pushedEvents returns up to limit events that clients and webhooks have pushed to the tenant, newest first, with the
// runs that each event started. It returns only events with a sequence number above after.
func pushedEvents(v state.View, tenant state.TenantID, after state.Seq, limit int) (out []*limpetv1.ClusterEvent) {
	for e := range v.NewestEvents(tenant) {
		if e.Seq <= after || len(out) == limit {
			break
		}
		x := &limpetv1.ClusterEvent{Seq: uint64(e.Seq), AtMs: nanosToMillis(e.Wall), Type: pushedEventType, Code: "EVENT_PUSHED", Text: e.Key, Kind: "event", Subject: e.ID}
		x.Payload = strings.ToValidUTF8(string(e.Payload[:min(maxShownPayload, len(e.Payload))]), "")
		for i := range e.Starts {
			start := &e.Starts[i]
			effect := &limpetv1.EventEffect{Outcome: start.Cause.String()}
			if w, ok := v.WorkflowByID(start.Workflow); ok {
				effect.Workflow = w.Name
			}
			if start.Cause == cause.Started {
				addRunToEffect(v, effect, e.RunOf(start.Workflow, start.Filter))
			} else {
				effect.Text = call.DescribeEventStart(v, start)
			}
			x.Effects = append(x.Effects, effect)
		}
		for _, run := range e.Woke {
			effect := &limpetv1.EventEffect{Outcome: "WOKE"}
			addRunToEffect(v, effect, run)
			x.Effects = append(x.Effects, effect)
		}
		out = append(out, x)
	}
	return out
}

// addRunToEffect adds a run to the description of what an event has done. The event has started this run, or has woken
// one of its tasks. If the run is in memory, addRunToEffect also sets the run's workflow and status.
func addRunToEffect(v state.View, to *limpetv1.EventEffect, id state.RunID) {
	to.Run = string(id)
	if r, ok := v.Run(id); ok {
		to.Status = r.Status.String()
		if version, ok := v.Version(r.Version); ok {
			to.Workflow = version.Name
		}
	}
}

// auditEvents converts up to limit entries of the audit log to events, newest first. It returns only entries with a
// sequence number above after.
func (s *Service) auditEvents(tenant state.TenantID, after state.Seq, limit int) (out []timeline.Event) {
	v := s.view()
	for _, a := range v.Audits(tenant, limit) {
		if a.Seq <= after {
			break
		}
		e := timeline.Event{Type: auditEventType, Seq: a.Seq, Wall: a.Wall, Code: strings.ToUpper(strings.ReplaceAll(a.Action, " ", "_")), Subject: a.Target}
		target := a.Target
		if w, ok := v.Worker(state.WorkerID(a.Target)); ok && w.Tenant == tenant {
			target = w.Name
		}
		e.Text = strings.TrimSpace(call.ActorName(v, tenant, a.Actor) + ": " + a.Action + " " + target)
		if why := say.AuditReason(a.Reason, a.Why); why != "" {
			e.Text += ": " + why
		}
		for prefix, kind := range map[string]string{"worker ": "worker", "pin ": "run", "run ": "run", "cluster ": "node"} {
			if strings.HasPrefix(a.Action, prefix) {
				e.Kind = kind
			}
		}
		out = append(out, e)
	}
	return out
}

// ListFilters returns the event filters of the tenant, newest first. An event filter decides which events start runs of
// a workflow.
func (s *Service) ListFilters(ctx context.Context, r *limpetv1.ListFiltersRequest) (*limpetv1.ListFiltersResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	limit := rowLimit(r.GetLimit(), defaultLimit)
	v := s.view()
	request.WarnOfUnknownWorkflow(ctx, v, tenant, r.GetWorkflow())
	all := v.Filters(tenant)
	slices.SortFunc(all, func(a, b *state.Filter) int { return -cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.ID, b.ID)) })
	out := &limpetv1.ListFiltersResponse{}
	for _, x := range all {
		info := filterInfo(v, x)
		matchesScope := r.GetScope() == "" || x.Scope == r.GetScope()
		matchesWorkflow := r.GetWorkflow() == "" || v.IsSameWorkflow(tenant, info.GetWorkflow(), r.GetWorkflow())
		if !matchesScope || !matchesWorkflow {
			continue
		}
		if out.More = len(out.GetFilters()) == limit; out.GetMore() {
			break
		}
		out.Filters = append(out.Filters, info)
	}
	return out, nil
}

func filterInfo(v state.View, x *state.Filter) *limpetv1.FilterInfo {
	out := &limpetv1.FilterInfo{Id: string(x.ID), Scope: x.Scope, Expression: x.Expression, Payload: string(x.Payload), Declared: x.Declared}
	if w, ok := v.WorkflowByID(x.Workflow); ok {
		out.Workflow = w.Name
	}
	return out
}

// CreateFilter creates an event filter, which decides which events start runs of a workflow.
func (s *Service) CreateFilter(ctx context.Context, r *limpetv1.CreateFilterRequest) (*limpetv1.CreateFilterResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("workflow", r.GetWorkflow()); err != nil {
		return nil, err
	}
	c := &limpetv1.PutFilter{Workflow: r.GetWorkflow(), Scope: &r.Scope, Expression: &r.Expression, Actor: call.CallerActor(ctx)}
	if c.Payload, err = call.CheckFilter(ctx, "", r.GetScope(), r.GetExpression(), []byte(r.GetPayload())); err != nil {
		return nil, err
	}
	made, err := s.calls.PutFilter(ctx, tenant, c)
	if err != nil {
		return nil, err
	}
	return &limpetv1.CreateFilterResponse{Filter: filterInfo(s.view(), made)}, nil
}

// DeleteFilter deletes a filter. The request contains its id or a unique prefix. A filter that the workflow declares
// can't be deleted.
func (s *Service) DeleteFilter(ctx context.Context, r *limpetv1.DeleteFilterRequest) (*limpetv1.DeleteFilterResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err := input.Name("filter", r.GetFilter()); err != nil {
		return nil, err
	}
	if err := s.calls.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	v := s.view()
	found := slices.DeleteFunc(v.Filters(tenant), func(x *state.Filter) bool { return !strings.HasPrefix(string(x.ID), strings.ToLower(r.GetFilter())) })
	switch len(found) {
	case 0:
		return nil, notFoundError("filter", r.GetFilter(), "no such filter", "see `limpet filter list`")
	case 1:
		return &limpetv1.DeleteFilterResponse{Filter: filterInfo(v, found[0])}, s.calls.DeleteFilter(ctx, tenant, call.CallerActor(ctx), string(found[0].ID))
	}
	return nil, input.Invalid("filter", r.GetFilter(), "matches several filter IDs", "use the full ID: `limpet filter list -o wide`")
}
