package fsm_test

import (
	"fmt"
	"slices"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// modelCondition is a condition of a task: a sleep or an event. TestDAGsAgreeWithTheRules covers groups of conditions,
// and conditions on the output of parents.
type modelCondition struct {
	action limpetv1.ConditionAction
	sleep  time.Duration
	event  string
	scope  string // empty if events of all scopes match
	team   string // the event's metadata must name this team; empty if events of all teams match
}

// modelCondState is the state of a condition.
type modelCondState struct {
	met      bool
	sleepEnd state.Instant // the end of a sleep
}

func (m *model) drawConditions() []modelCondition {
	var out []modelCondition
	for _, action := range []limpetv1.ConditionAction{0, 1, 2} { // queue, cancel, skip
		switch m.draw(0, 4, "condition") {
		case 0:
			out = append(out, modelCondition{action: action, sleep: time.Duration(m.draw(1, 5, "seconds")) * time.Second})
		case 1, 2:
			c := modelCondition{action: action, event: rapid.SampledFrom([]string{"go", "gone"}).Draw(m.rt, "event")}
			if m.oneIn(2, "of a scope") {
				c.scope = "s1"
			}
			if m.oneIn(2, "of a team") {
				c.team = "red"
			}
			out = append(out, c)
		}
	}
	return out
}

func (c modelCondition) proto(i int) *limpetv1.Condition {
	p := &limpetv1.Condition{Action: c.action, Group: fmt.Sprint(i), Key: fmt.Sprint(i), EventKey: c.event, EventScope: c.scope, Sleep: int64(c.sleep)}
	if p.Kind = limpetv1.ConditionKind_CONDITION_KIND_SLEEP; c.event != "" {
		p.Kind = limpetv1.ConditionKind_CONDITION_KIND_EVENT
	}
	if c.team != "" {
		p.Expression = fmt.Sprintf("additional_metadata.team == %q", c.team)
	}
	return p
}

func (c modelCondition) text() string {
	verb := [...]string{"wait", "cancel-if", "skip-if"}[c.action]
	if c.event == "" {
		return fmt.Sprintf("%s{sleep %s}", verb, c.sleep)
	}
	return fmt.Sprintf("%s{event %s scope=%q team=%q}", verb, c.event, c.scope, c.team)
}

// settleBlockedTasks decides for the blocked task runs of a run whether they can start or end, until nothing changes.
func (m *model) settleBlockedTasks(r *modelRun) {
	for changed := true; changed; {
		changed = false
		for _, t := range r.tasks {
			if t.status != state.Blocked {
				continue
			}
			if m.updateBlockedTask(t); t.status != state.Blocked {
				changed = true
			}
		}
	}
	open := slices.ContainsFunc(r.tasks, func(t *modelTask) bool { return !t.status.Final() })
	if !open && !r.ended {
		r.ended, r.endedAt = true, m.now
		m.endStepsOf(r)
	}
}

// updateBlockedTask decides what happens to a blocked task run whose parents have ended: it may start, end, or keep
// waiting for conditions.
func (m *model) updateBlockedTask(t *modelTask) {
	finish := func(status state.Status, why cause.End) { t.status, t.cause = status, why }
	before := t.awaitedTasks()
	count := func(of ...state.Status) int {
		n := 0
		for _, p := range before {
			if slices.Contains(of, p.status) {
				n++
			}
		}
		return n
	}
	if count(state.Completed, state.Failed, state.Cancelled, state.Skipped) < len(before) {
		return
	}
	if t.def.onFailure {
		if count(state.Failed) > 0 {
			m.queueTask(t)
		} else {
			finish(state.Skipped, cause.NotNeeded)
		}
		return
	}
	switch {
	case count(state.Failed, state.Cancelled) > 0:
		finish(state.Cancelled, cause.ParentEnded)
		return
	case len(before) > 0 && count(state.Skipped) == len(before):
		finish(state.Skipped, cause.ParentsSkipped)
		return
	}
	if t.conditions == nil {
		m.startConditions(t)
	}
	switch { // skip comes before cancel, and both come before the start
	case t.meetsConditionsFor(limpetv1.ConditionAction_CONDITION_ACTION_SKIP):
		finish(state.Skipped, cause.SkipCondition)
	case t.meetsConditionsFor(limpetv1.ConditionAction_CONDITION_ACTION_CANCEL):
		finish(state.Cancelled, cause.CancelCondition)
	case t.meetsConditionsFor(limpetv1.ConditionAction_CONDITION_ACTION_QUEUE) || !t.hasConditionFor(limpetv1.ConditionAction_CONDITION_ACTION_QUEUE):
		m.queueTask(t)
	}
}

// awaitedTasks returns the task runs for which a task run waits: its parents or, for the on-failure task, all other
// task runs.
func (t *modelTask) awaitedTasks() []*modelTask {
	var out []*modelTask
	for i, o := range t.run.tasks {
		if slices.Contains(t.def.parents, i) || t.def.onFailure && o != t {
			out = append(out, o)
		}
	}
	return out
}

// startConditions starts the wait for conditions: sleeps start now, and only later events count.
func (m *model) startConditions(t *modelTask) {
	t.conditions = make([]modelCondState, len(t.def.conditions))
	for i, c := range t.def.conditions {
		if c.event == "" {
			t.conditions[i].sleepEnd = m.now.Add(c.sleep)
		}
	}
}

func (t *modelTask) hasConditionFor(action limpetv1.ConditionAction) bool {
	return slices.ContainsFunc(t.def.conditions, func(c modelCondition) bool { return c.action == action })
}

func (t *modelTask) meetsConditionsFor(action limpetv1.ConditionAction) bool {
	for i, c := range t.def.conditions {
		if c.action == action && !t.conditions[i].met {
			return false
		}
	}
	return t.hasConditionFor(action)
}
