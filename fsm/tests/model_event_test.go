package fsm_test

import (
	"fmt"
	"slices"
	"strings"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// modelEvent is an event that a client pushes.
type modelEvent struct {
	id, key, scope, team string
	priority             int32
	onLost               definition.OnLost
}

// pushRandomEvent pushes a random event, sometimes twice.
func (m *model) pushRandomEvent() {
	if m.createdRuns >= manyModelRuns {
		return
	}
	e := modelEvent{
		id: m.nextID(), key: rapid.SampledFrom([]string{"go", "gone", "stop"}).Draw(m.rt, "event"),
		scope: rapid.SampledFrom([]string{"", "s1", "s2"}).Draw(m.rt, "scope"), team: rapid.SampledFrom([]string{"", "red", "blue"}).Draw(m.rt, "team"),
		priority: int32(m.draw(0, 3, "priority")), onLost: definition.OnLost(m.draw(0, len(definition.OnLostNames()), "on lost")),
	}
	p := &limpetv1.Event{Id: e.id, Key: e.key, Scope: e.scope, Payload: []byte(`{}`), Priority: e.priority, OnLost: limpetv1.OnLost(e.onLost)}
	if e.team != "" {
		p.Metadata = fmt.Appendf(nil, `{"team":%q}`, e.team)
	}
	var late bool
	p.Verdicts, late = m.evaluateFilters(e)
	c := &limpetv1.PushEvents{TenantId: testTenant, Events: []*limpetv1.Event{p}}
	eventAccepted := false
	for more := true; more; more = m.oneIn(8, "twice") {
		m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: c}}, func() modelAnswer {
			if late {
				return refusedAnswer(fsm.CodeBusy)
			}
			return m.applyEvent(e, &eventAccepted)
		},
			"push %s scope=%q team=%q priority=%d on-lost=%s", e.key, e.scope, e.team, e.priority, e.onLost)
	}
}

// applyEvent applies an event to the model: it first meets the conditions that wait for the event, and then starts runs
// of the workflows that the event triggers. wasAccepted is set when the event was accepted; a repetition then changes
// nothing.
func (m *model) applyEvent(e modelEvent, wasAccepted *bool) modelAnswer {
	type start struct {
		flow   *modelWorkflow
		filter string
	}
	var starts []start
	for _, f := range m.flows {
		for _, filter := range m.startingFilterIDs(f, e) {
			starts = append(starts, start{f, filter})
		}
	}
	// The model has too few runs to fill the extra room of awaited events.
	if len(starts) > 0 && (!m.hasRoomForLiveRuns(len(starts)) || !m.isWithinTenantLimits(len(starts))) && !m.isAwaited(e.key, e.scope) {
		return refusedAnswer(fsm.CodeExhausted)
	}
	if *wasAccepted {
		return acceptedAnswer(e.id) // a repeated event changes nothing
	}
	*wasAccepted = true
	// Expressions are evaluated later, so their conditions follow the waits of durable tasks.
	var withExpression []*modelTask
	meetConditions := func(t *modelTask) {
		for i, c := range t.def.conditions {
			if c.event == e.key && (c.scope == "" || c.scope == e.scope) && (c.team == "" || c.team == e.team) {
				t.conditions[i].met = true
			}
		}
		m.settleBlockedTasks(t.run)
	}
	for _, t := range m.tasks(func(t *modelTask) bool { return t.status == state.Blocked && t.conditions != nil }) {
		if slices.ContainsFunc(t.def.conditions, func(c modelCondition) bool { return c.event == e.key && c.team != "" }) {
			withExpression = append(withExpression, t)
		} else {
			meetConditions(t)
		}
	}
	for _, scope := range []string{"", e.scope} { // waits without a scope end first
		m.eachOpenStep(func(t *modelTask, x *modelDurableStep) {
			if x.event == e.key && x.scope == scope && !t.status.Final() {
				m.endStep(t, x, state.StepDone)
			}
		})
	}
	for _, t := range withExpression {
		meetConditions(t)
	}
	age := m.createdRuns + 1
	for _, x := range starts {
		r := m.newRun(x.flow.latest, string((&state.Event{ID: e.id}).RunOf(state.WorkflowID(x.flow.id), state.FilterID(x.filter))))
		r.onLost = e.onLost
		if e.priority != 0 {
			r.priority = e.priority
		}
		m.addRun(r)
		r.age = age // all runs of an event have the same age
	}
	return acceptedAnswer(e.id)
}

// isAwaited reports whether a condition waits for an event with the key. Only for the waits of durable tasks, the scope must
// match too.
func (m *model) isAwaited(key, scope string) (awaited bool) {
	m.eachOpenStep(func(_ *modelTask, x *modelDurableStep) {
		awaited = awaited || x.event == key && (x.scope == "" || x.scope == scope)
	})
	return awaited || len(m.tasks(func(t *modelTask) bool {
		for i := range t.conditions {
			if t.status == state.Blocked && t.def.conditions[i].event == key && !t.conditions[i].met {
				return true
			}
		}
		return false
	})) > 0
}

// startsOnEvent reports whether events with the key start runs of the version.
func (v *modelVersion) startsOnEvent(key string) bool {
	if v.trigger == "" {
		return false
	}
	start, pattern := strings.CutSuffix(v.trigger, "*")
	return pattern && strings.HasPrefix(key, start) || v.trigger == key
}
