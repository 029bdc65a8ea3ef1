package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/request"
)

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
