package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// This file contains the rules for event filters. The node that receives an event evaluates the filters, and adds the
// result to the command. The rules only check whether the filters have changed after the evaluation.

const (
	// MaxFilters limits the number of filters of a workflow. Each event is compared with all filters of its scope, and
	// can start a run for each.
	MaxFilters = 1000
	// MaxFilterPayload limits the payload of a filter, in bytes. Each run that the filter starts stores the payload.
	MaxFilterPayload = 64 << 10
	// maxFilterExpression limits the length of a filter's expression, in bytes.
	maxFilterExpression = 4096
	// maxAllFilters and maxFilterBytes limit the filters of all tenants together, because every node has them in
	// memory. A tenant can use at most half of what the other tenants leave free.
	maxAllFilters  = 100_000
	maxFilterBytes = 128 << 20
)

func (m *Machine) putFilter(c *limpetv1.PutFilter) (Result, *Refusal) {
	s, id := m.st, state.FilterID(c.GetFilterId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	old, known := s.Filter(id)
	known = known && string(old.Tenant) == c.GetTenantId()
	n := &state.Filter{ID: id, CreatedWall: s.Wall(), Seq: s.Seq()}
	switch {
	case known && old.Declared:
		return Result{}, refuse(CodeDenied, "id", string(id), cause.FilterDeclared)
	case known:
		*n = *old
	default:
		if refusal := m.findFilterWorkflow(c, n); refusal != nil {
			return Result{}, refusal
		}
	}
	if c.Scope != nil {
		n.Scope = c.GetScope()
	}
	if c.Expression != nil {
		n.Expression = c.GetExpression()
	}
	if c.Payload != nil {
		n.Payload = c.GetPayload()
	}
	if refusal := checkFilter("", n.Scope, n.Expression, n.Payload); refusal != nil {
		return Result{}, refusal
	}
	more, bytes := 1, n.Cost()
	if known {
		more, bytes = 0, max(0, bytes-old.Cost())
	} else if have := len(s.FiltersOf(n.Workflow)); have >= MaxFilters {
		return Result{}, refuse(CodeInvalid, "filters", itoa(have+1), cause.FiltersTooMany, itoa(MaxFilters))
	}
	if refusal := checkRoomForFilters(s.View, n.Tenant, more, bytes); refusal != nil {
		return Result{}, refusal
	}
	res := Result{IDs: []string{string(id)}}
	if known && n.Scope == old.Scope && n.Expression == old.Expression && string(n.Payload) == string(old.Payload) {
		res.Ignored = true
		return res, nil
	}
	n.ChangedWall = s.Wall()
	s.SetFilter(n)
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "filter set", res.IDs, "", res)
	return res, nil
}

// findFilterWorkflow sets the tenant and the workflow of a new filter.
func (m *Machine) findFilterWorkflow(c *limpetv1.PutFilter, n *state.Filter) *Refusal {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if c.GetWorkflow() == "" {
		return refuse(CodeNotFound, "id", c.GetFilterId(), cause.FilterUnknown)
	}
	if _, taken := s.Filter(n.ID); taken || !ids.Valid(c.GetFilterId()) {
		return refuse(CodeInvalid, "id", c.GetFilterId(), cause.MustBeUUID)
	}
	w, ok := s.WorkflowByID(state.WorkflowID(c.GetWorkflow()))
	if !ok || w.Tenant != tenant {
		if w, ok = s.Workflow(tenant, c.GetWorkflow()); !ok {
			return refuse(CodeNotFound, "workflow", c.GetWorkflow(), cause.WorkflowUnknown)
		}
	}
	n.Tenant, n.Workflow = tenant, w.ID
	return nil
}

func (m *Machine) deleteFilter(c *limpetv1.DeleteFilter) (Result, *Refusal) {
	x, ok := m.st.Filter(state.FilterID(c.GetFilterId()))
	switch {
	case !ok || string(x.Tenant) != c.GetTenantId():
		return Result{}, refuse(CodeNotFound, "id", c.GetFilterId(), cause.FilterUnknown)
	case x.Declared:
		return Result{}, refuse(CodeDenied, "id", c.GetFilterId(), cause.FilterDeclared)
	}
	m.st.DeleteFilter(x)
	res := Result{IDs: []string{string(x.ID)}}
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "filter delete", res.IDs, "", res)
	return res, nil
}

// checkFilter refuses a filter without a scope or an expression, and a filter that is too large. at is the position of
// the filter in the request, for the refusal. checkFilter doesn't compile the expression, because the node that
// received the request has done so.
func checkFilter(at, scope, expression string, payload []byte) *Refusal {
	switch {
	case scope == "":
		return refuse(CodeInvalid, at+"scope", "", cause.FilterScopeMissing)
	case expression == "":
		return refuse(CodeInvalid, at+"expression", "", cause.FilterTextMissing)
	}
	return checkSizeLimits(cause.FilterTooLarge, sizeLimit{at + "scope.bytes", len(scope), maxNameBytes}, sizeLimit{at + "expression.bytes", len(expression), maxFilterExpression},
		sizeLimit{at + "payload.bytes", len(payload), MaxFilterPayload})
}

// checkRoomForFilters refuses new filters if they would leave too little room for other tenants.
func checkRoomForFilters(s state.View, tenant state.TenantID, more, bytes int) *Refusal {
	n, size := s.CountFilters()
	used := s.UsageOf(tenant)
	if more+bytes > 0 && exceedsFairShare(s, tenant, sharedResource{n, used.Filters, more, maxAllFilters}, sharedResource{size, used.FilterBytes, bytes, maxFilterBytes}) {
		return refuse(CodeExhausted, "filters", itoa(more), cause.NoRoomForFilters, itoa(n), itoa(size))
	}
	return nil
}

// checkDeclaredFilters refuses a version that declares invalid filters or too many.
func checkDeclaredFilters(s state.View, v *state.Version, w state.WorkflowID) *Refusal {
	if len(v.Filters) == 0 || !s.Has(feature.EventFilters) {
		return nil
	}
	size, others := 0, 0
	for i := range v.Filters {
		f := &v.Filters[i]
		if refusal := checkFilter("default_filters["+itoa(i)+"].", f.Scope, f.Expression, f.Payload); refusal != nil {
			return refusal
		}
		size += (&state.Filter{Scope: f.Scope, Expression: f.Expression, Payload: f.Payload}).Cost()
	}
	for _, x := range s.FiltersOf(w) {
		if !x.Declared {
			others++
		}
	}
	if n := len(v.Filters) + others; n > MaxFilters {
		return refuse(CodeInvalid, "default_filters", itoa(n), cause.FiltersTooMany, itoa(MaxFilters))
	}
	return checkRoomForFilters(s, v.Tenant, len(v.Filters), size)
}

// declareFilters creates the filters that the latest version of a workflow declares, and deletes those that it no
// longer declares. Filters that are declared again stay as they are.
func (m *Machine) declareFilters(w *state.Workflow, v *state.Version) {
	s := m.st
	if !s.Has(feature.EventFilters) {
		return
	}
	declared := v.Filters[:min(len(v.Filters), MaxFilters)] // workflow versions from clusters below level 5 may have more
	wanted := make(map[state.FilterID]*definition.Filter, len(declared))
	for i := range declared {
		wanted[trigger.DeclaredFilter(w.ID, &declared[i])] = &declared[i] // never iterated, because the order of a map is random
	}
	for _, x := range s.FiltersOf(w.ID) {
		if x.Declared && wanted[x.ID] == nil {
			s.DeleteFilter(x)
		}
	}
	for i := range declared {
		f := &declared[i]
		id := trigger.DeclaredFilter(w.ID, f)
		if _, ok := s.Filter(id); !ok {
			s.SetFilter(&state.Filter{
				ID: id, Tenant: w.Tenant, Workflow: w.ID, Scope: f.Scope, Expression: f.Expression, Payload: f.Payload, Declared: true,
				Seq: s.Seq(), CreatedWall: s.Wall(), ChangedWall: s.Wall(),
			})
		}
	}
}

// hasCurrentFilters reports whether the filter results in given are still valid. The node that received the event has
// evaluated the workflow's filters, and an operator may have changed them since. The result is also true if the
// workflow has no filters for the scope of the event.
func (m *Machine) hasCurrentFilters(v *state.Version, scope string, given *limpetv1.Verdict) bool {
	w, _ := m.st.WorkflowByID(v.Workflow)
	return len(m.st.FiltersIn(v.Workflow, scope)) == 0 || (given != nil && given.GetFilters() == int64(w.FiltersChanged))
}

// applyFilters returns the results of an event for one workflow that it triggers: a new run for each filter that the
// event passes, or the reason why no run starts. given contains the filters that match, from the node that received the
// event.
func (m *Machine) applyFilters(v *state.Version, scope string, given *limpetv1.Verdict) []state.EventStart {
	s, none := m.st, state.EventStart{Workflow: v.Workflow, Cause: m.st.EventResult(v)}
	if none.Cause != cause.Started || !s.IsFiltered(v.Workflow) {
		return []state.EventStart{none}
	}
	all := s.FiltersIn(v.Workflow, scope)
	switch {
	case scope == "":
		none.Cause = cause.NoScope
	case len(all) == 0:
		none.Cause = cause.OtherScope
	default:
		none.Cause = cause.NoMatch
	}
	through := make(map[string]bool, len(given.GetMatches())) // never iterated, because the order of a map is random
	for _, id := range given.GetMatches() {
		through[id] = true
	}
	var out []state.EventStart
	for _, f := range all {
		if through[string(f.ID)] {
			out = append(out, state.EventStart{Workflow: v.Workflow, Cause: cause.Started, Filter: f.ID})
		}
	}
	if fault := given.GetFilterFault(); fault != "" && len(all) > 0 {
		out = append(out, state.EventStart{Workflow: v.Workflow, Cause: cause.FilterBroken, Filter: state.FilterID(given.GetFilterBroken()), Fault: truncate(fault, maxTextBytes)})
	}
	if len(out) == 0 {
		return []state.EventStart{none}
	}
	return out
}
