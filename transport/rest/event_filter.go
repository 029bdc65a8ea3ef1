package rest

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
)

// eventFilter describes a filter of a workflow. Events that match the filter start runs of this workflow.
type eventFilter struct {
	Metadata   resourceMeta    `json:"metadata"`
	Tenant     string          `json:"tenantId"`
	Workflow   string          `json:"workflowId"`
	Scope      string          `json:"scope"`
	Expression string          `json:"expression"`
	Payload    json.RawMessage `json:"payload"`
	Declared   bool            `json:"isDeclarative"`
}

type eventFilterList struct {
	Rows       []eventFilter `json:"rows"`
	Pagination pagination    `json:"pagination"`
}

func describeFilter(x *state.Filter) eventFilter {
	return eventFilter{
		Metadata: newResourceMeta(string(x.ID), x.CreatedWall, x.ChangedWall), Tenant: string(x.Tenant), Workflow: string(x.Workflow),
		Scope: x.Scope, Expression: x.Expression, Payload: jsonObject(x.Payload), Declared: x.Declared,
	}
}

// listFilters lists the event filters of a tenant, oldest first.
func (s *server) listFilters(r *http.Request, tenant state.TenantID) (any, error) {
	q := newQuery(r)
	workflows, err := input.IDs[state.WorkflowID]("workflowIds", q.list("workflowIds"))
	if err != nil {
		q.addError(err)
	}
	scopes := q.list("scopes")
	limit, offset := q.limitAndOffset(maxRows)
	if q.err != nil {
		return nil, q.err
	}
	all := slices.DeleteFunc(s.Backend.View().Filters(tenant), func(x *state.Filter) bool {
		return !emptyOrContains(workflows, x.Workflow) || !emptyOrContains(scopes, x.Scope)
	})
	slices.SortFunc(all, func(a, b *state.Filter) int { return cmp.Or(cmp.Compare(a.Seq, b.Seq), cmp.Compare(a.ID, b.ID)) })
	out, size := eventFilterList{Rows: []eventFilter{}, Pagination: newPagination(limit, offset, len(all))}, 0
	for _, x := range all[min(offset, len(all)):min(offset+limit, len(all))] {
		size += x.Cost()
		if err := checkAnswerSize(size, "request fewer rows"); err != nil {
			return nil, err
		}
		out.Rows = append(out.Rows, describeFilter(x))
	}
	return out, nil
}

// filterChange creates a filter or changes one. Fields that are nil stay as they are.
type filterChange struct {
	Workflow   string          `json:"workflowId"`
	Scope      *string         `json:"scope"`
	Expression *string         `json:"expression"`
	Payload    json.RawMessage `json:"payload"`
}

// storeFilter applies a change to the filter old, validates the result, and stores it.
func (s *server) storeFilter(r *http.Request, tenant state.TenantID, old *state.Filter, in *filterChange) (any, error) {
	scope, text, payload := old.Scope, old.Expression, old.Payload
	if in.Scope != nil {
		scope = *in.Scope
	}
	if in.Expression != nil {
		text = *in.Expression
	}
	if in.Payload != nil {
		payload = in.Payload
	}
	payload, err := call.CheckFilter(r.Context(), "", scope, text, payload)
	if err != nil {
		return nil, err
	}
	made, err := s.calls.PutFilter(r.Context(), tenant, &limpetv1.PutFilter{
		FilterId: string(old.ID), Workflow: in.Workflow, Scope: &scope, Expression: &text, Payload: append([]byte{}, payload...), Actor: operatorName(r),
	})
	if err != nil {
		return nil, err
	}
	return describeFilter(made), nil
}

func (s *server) createFilter(r *http.Request, tenant state.TenantID) (any, error) {
	var in filterChange
	err := s.decodeStrict(r, &in)
	if err != nil {
		return nil, err
	}
	if in.Workflow, err = input.ID("workflowId", in.Workflow); err != nil {
		return nil, err
	}
	out, err := s.storeFilter(r, tenant, &state.Filter{}, &in)
	if no, ok := apierror.RefusalOf(err); ok && no.Code == fsm.CodeNotFound {
		wrong := *no // don't answer with status 404, because one SDK repeats requests that fail with it
		wrong.Code = fsm.CodeInvalid
		return nil, &wrong
	}
	return out, err
}

func (s *server) findFilter(r *http.Request, tenant state.TenantID) (*state.Filter, error) {
	id, err := input.ID("filter", r.PathValue("filter"))
	if err != nil {
		return nil, err
	}
	return s.calls.Filter(r.Context(), tenant, id)
}

func (s *server) getFilter(r *http.Request, tenant state.TenantID) (any, error) {
	x, err := s.findFilter(r, tenant)
	if err != nil {
		return nil, err
	}
	return describeFilter(x), nil
}

func (s *server) patchFilter(r *http.Request, tenant state.TenantID) (any, error) {
	var in struct {
		Scope      *string         `json:"scope"`
		Expression *string         `json:"expression"`
		Payload    json.RawMessage `json:"payload"`
	}
	if err := s.decodeStrict(r, &in); err != nil {
		return nil, err
	}
	x, err := s.findFilter(r, tenant)
	if err != nil {
		return nil, err
	}
	return s.storeFilter(r, tenant, x, &filterChange{Scope: in.Scope, Expression: in.Expression, Payload: in.Payload})
}

func (s *server) deleteFilter(r *http.Request, tenant state.TenantID) (any, error) {
	x, err := s.findFilter(r, tenant)
	if err != nil {
		return nil, err
	}
	return describeFilter(x), s.calls.DeleteFilter(r.Context(), tenant, operatorName(r), string(x.ID))
}
