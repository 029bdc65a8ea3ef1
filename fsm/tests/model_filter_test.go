package fsm_test

import (
	"slices"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	starts "github.com/limpet-dev/limpet/fsm/trigger"
)

// modelFilter starts runs of a workflow for events with a certain scope. If team is set, the event must also name this
// team.
type modelFilter struct {
	id, scope, team string
	flow            *modelWorkflow
	declared        bool
}

// matches reports whether the filter matches an event.
func (x *modelFilter) matches(e modelEvent) bool {
	return x.scope == e.scope && (x.team == "" || x.team == e.team)
}

func (m *model) drawFilter(f *modelWorkflow) *modelFilter {
	return &modelFilter{flow: f, scope: rapid.SampledFrom([]string{"s1", "s2"}).Draw(m.rt, "of scope"), team: rapid.SampledFrom([]string{"", "red"}).Draw(m.rt, "of team")}
}

func (x *modelFilter) declaration() *limpetv1.DefaultFilter {
	return &limpetv1.DefaultFilter{Scope: x.scope, Expression: "team=" + x.team}
}

// changeRandomFilter creates, changes or deletes a filter.
func (m *model) changeRandomFilter() {
	if len(m.filters) == 0 || len(m.filters) < 6 && m.oneIn(2, "another") {
		f := pick(m, m.flows, "workflow")
		x := m.drawFilter(f)
		x.id = m.nextID()
		m.applyAndCompare(putFilter(x.id, f.name, x.scope, "team="+x.team, ""), func() modelAnswer {
			if f.latest == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			m.filters = append(m.filters, x)
			return acceptedAnswer(x.id)
		}, "filter %s scope=%s team=%q", f.name, x.scope, x.team)
		return
	}
	x := pick(m, m.filters, "filter")
	if m.oneIn(2, "delete") {
		m.applyAndCompare(deleteFilter(x.id), func() modelAnswer {
			if x.declared {
				return refusedAnswer(fsm.CodeDenied)
			}
			m.filters = slices.DeleteFunc(m.filters, func(o *modelFilter) bool { return o == x })
			return acceptedAnswer(x.id)
		}, "delete a filter of %s", x.flow.name)
		return
	}
	n := m.drawFilter(x.flow)
	m.applyAndCompare(putFilter(x.id, "", n.scope, "team="+n.team, ""), func() modelAnswer {
		if x.declared {
			return refusedAnswer(fsm.CodeDenied)
		}
		same := x.scope == n.scope && x.team == n.team
		x.scope, x.team = n.scope, n.team
		return modelAnswer{ignored: same, ids: []string{x.id}}
	}, "a filter of %s is scope=%s team=%q", x.flow.name, n.scope, n.team)
}

// declareFilters replaces the declared filters of a workflow by the filters of its latest version. If the workflow is
// deleted, it removes all its filters.
func (m *model) declareFilters(f *modelWorkflow) {
	m.filters = slices.DeleteFunc(m.filters, func(x *modelFilter) bool { return x.flow == f && (x.declared || f.latest == nil) })
	if f.latest == nil {
		return
	}
	for _, x := range f.latest.filters {
		n := *x
		d := x.declaration()
		n.declared, n.id = true, string(starts.DeclaredFilter(state.WorkflowID(f.id), &definition.Filter{Scope: d.GetScope(), Expression: d.GetExpression()}))
		if !slices.ContainsFunc(m.filters, func(o *modelFilter) bool { return o.id == n.id }) {
			m.filters = append(m.filters, &n)
		}
	}
}

// startingFilterIDs returns the IDs of the filters through which an event starts runs of a workflow. If the workflow
// has no filters, it returns one empty ID.
func (m *model) startingFilterIDs(f *modelWorkflow, e modelEvent) (by []string) {
	if f.latest == nil || !f.latest.startsOnEvent(e.key) {
		return nil
	}
	if !slices.ContainsFunc(m.filters, func(x *modelFilter) bool { return x.flow == f }) {
		return []string{""}
	}
	for _, x := range m.filters {
		if x.flow == f && x.matches(e) {
			by = append(by, x.id)
		}
	}
	return by
}

// evaluateFilters returns the verdicts that a node adds to an event before it sends the event to the leader.
// filtersAreOutdated reports whether the filters have changed since, so that the event is refused.
func (m *model) evaluateFilters(e modelEvent) (out []*limpetv1.Verdict, filtersAreOutdated bool) {
	old := m.oneIn(8, "filters of before")
	for _, f := range m.flows {
		if f.latest == nil || !f.latest.startsOnEvent(e.key) {
			continue
		}
		w, _ := m.m.Peek().WorkflowByID(state.WorkflowID(f.id))
		x := &limpetv1.Verdict{VersionId: f.latest.id, Filters: int64(w.FiltersChanged), Matches: m.startingFilterIDs(f, e)}
		if old {
			x.Filters--
		}
		filtersAreOutdated = filtersAreOutdated || old && slices.ContainsFunc(m.filters, func(x *modelFilter) bool { return x.flow == f && x.scope == e.scope })
		out = append(out, x)
	}
	return out, filtersAreOutdated
}

func (m *model) compareFilters(v state.View) {
	if n, _ := v.CountFilters(); n != len(m.filters) {
		m.failWithScript("there are %d filters, want %d", n, len(m.filters))
	}
	for _, x := range m.filters {
		got, ok := v.Filter(state.FilterID(x.id))
		if !ok || got.Scope != x.scope || got.Expression != "team="+x.team || got.Declared != x.declared || string(got.Workflow) != x.flow.id {
			m.failWithScript("a filter of %s is %+v, want %+v", x.flow.name, got, x)
		}
	}
}
