package fsm_test

import (
	"fmt"
	"slices"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	starts "github.com/limpet-dev/limpet/fsm/trigger"
)

// modelSchedule starts runs at certain times: once, or as a cron.
type modelSchedule struct {
	id, cron, name     string
	flow               *modelWorkflow
	declared, disabled bool
	hasFired           bool // a one-time schedule that has fired
	due                int64
	first, last        int64 // the first and the last time at which the schedule was due and started a run, without a gap between them
	priority           int32
}

// modelCrons are the expressions that versions may declare. The model does not evaluate them.
var modelCrons = []string{"0 * * * *", "@daily"}

// changeRandomSchedule creates, changes or deletes a schedule.
func (m *model) changeRandomSchedule() {
	switch {
	case len(m.schedules) == 0 || len(m.schedules) < 6 && m.oneIn(2, "another"):
		m.makeSchedule()
	case m.oneIn(3, "delete"):
		x := pick(m, m.schedules, "schedule")
		c := &limpetv1.DeleteSchedules{TenantId: testTenant, Ids: []string{x.id}, Actor: "ops"}
		m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: c}}, func() modelAnswer {
			if x.declared {
				return refusedAnswer(fsm.CodeDenied)
			}
			m.schedules = slices.DeleteFunc(m.schedules, func(o *modelSchedule) bool { return o == x })
			return acceptedAnswer(x.id)
		}, "delete schedule %s", x.cron)
	default:
		m.changeSchedule(pick(m, m.schedules, "schedule"))
	}
}

func (m *model) makeSchedule() {
	f := pick(m, m.flows, "workflow")
	x := &modelSchedule{id: m.nextID(), flow: f, priority: int32(m.draw(0, 3, "priority"))}
	if m.oneIn(2, "cron") {
		x.cron, x.name = modelCrons[0], rapid.SampledFrom([]string{"a", "b"}).Draw(m.rt, "name")
	} else {
		x.due = int64(m.now) + int64(time.Minute)
	}
	spec := &limpetv1.ScheduleSpec{Id: x.id, Workflow: f.name, Name: x.name, Cron: x.cron, Due: x.due, Priority: x.priority, Input: []byte(`{}`)}
	c := &limpetv1.PutSchedules{TenantId: testTenant, Schedules: []*limpetv1.ScheduleSpec{spec}, Actor: "ops"}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: c}}, func() modelAnswer {
		if f.latest == nil {
			return refusedAnswer(fsm.CodeNotFound)
		}
		if slices.ContainsFunc(m.schedules, func(o *modelSchedule) bool {
			return x.cron != "" && o.flow == f && !o.declared && o.cron == x.cron && o.name == x.name
		}) {
			return refusedAnswer(fsm.CodeInvalid)
		}
		m.schedules = append(m.schedules, x)
		return acceptedAnswer(x.id)
	}, "schedule %s %q %s", f.name, x.cron, x.name)
}

// changeSchedule enables or disables a cron, or changes the time of a one-time schedule. Crons have no time that can be
// changed, and one-time schedules can't be disabled. The machine must refuse such a change.
func (m *model) changeSchedule(x *modelSchedule) {
	change, on := &limpetv1.ScheduleChange{Id: x.id}, m.oneIn(2, "on")
	if m.oneIn(2, "turn") {
		change.Enabled = &on
	} else {
		change.Due = int64(m.now) + int64(time.Hour)
	}
	c := &limpetv1.SetSchedules{TenantId: testTenant, Changes: []*limpetv1.ScheduleChange{change}, Actor: "ops"}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: c}}, func() modelAnswer {
		before := *x
		switch {
		case (change.Enabled != nil) != (x.cron != ""), change.Enabled == nil && x.hasFired:
			return refusedAnswer(fsm.CodeInvalid)
		case change.Enabled == nil:
			x.due = change.GetDue()
		case on == x.disabled:
			x.disabled, x.due, x.first = !on, 0, 0
		}
		return modelAnswer{ignored: *x == before, ids: []string{x.id}}
	}, "change schedule %q of %s: %v", x.cron, x.flow.name, change)
}

// fireRandomTick lets a schedule start its run, as the leader does: usually for the next time at which the schedule is
// due, and sometimes for a time that was already processed.
func (m *model) fireRandomTick() {
	if len(m.schedules) == 0 || m.createdRuns >= manyModelRuns {
		return
	}
	x := pick(m, m.schedules, "schedule")
	due, next := x.due, int64(0)
	if m.oneIn(5, "stale") {
		due++
	}
	tick := due
	if x.cron != "" {
		next = max(due, int64(m.now)) + int64(time.Minute)
		if m.oneIn(4, "none starts") {
			tick = 0
		}
	}
	c := &limpetv1.FireSchedule{ScheduleId: x.id, Due: due, Tick: tick, Next: next}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: c}}, func() modelAnswer { return m.applyTick(x, due, tick, next) },
		"schedule %q of %s: due %d, tick %d, next %d", x.cron, x.flow.name, due, tick, next)
}

func (m *model) applyTick(x *modelSchedule, due, tick, next int64) modelAnswer {
	if x.disabled || x.hasFired || x.due != due {
		return refusedAnswer(fsm.CodeStale)
	}
	ids := []string{x.id}
	if ran := x.last != 0 && x.first <= tick && tick <= x.last; tick != 0 && !ran {
		run := string((&state.Schedule{ID: state.ScheduleID(x.id)}).RunOf(tick))
		dropped := x.cron != "" && x.flow.pause != nil && x.flow.pause.dropsCrons
		if dropped {
			run = ""
		} else if m.run(run) == nil {
			if !m.hasRoomForLiveRuns(1) || !m.isWithinTenantLimits(1) {
				return refusedAnswer(fsm.CodeExhausted)
			}
			r := m.newRun(x.flow.latest, run)
			if x.priority != 0 {
				r.priority = x.priority
			}
			m.addRun(r)
		}
		if tick > x.last {
			if x.last = tick; x.first == 0 {
				x.first = tick
			}
		}
		ids = append(ids, run)
	}
	x.due, x.hasFired = next, x.cron == ""
	return acceptedAnswer(ids...)
}

// declareTriggers updates the declared filters and crons of a workflow after its latest version has changed.
func (m *model) declareTriggers(f *modelWorkflow) {
	m.declareFilters(f)
	m.schedules = slices.DeleteFunc(m.schedules, func(x *modelSchedule) bool {
		return x.flow == f && (f.latest == nil || x.declared && !slices.Contains(f.latest.crons, x.cron))
	})
	if f.latest == nil {
		return
	}
	for _, cron := range f.latest.crons {
		id := string(starts.DeclaredSchedule(state.WorkflowID(f.id), cron))
		if !slices.ContainsFunc(m.schedules, func(x *modelSchedule) bool { return x.id == id }) {
			m.schedules = append(m.schedules, &modelSchedule{id: id, cron: cron, flow: f, declared: true})
		}
	}
}

func (m *model) compareSchedules(v state.View) {
	if got := v.Schedules(""); len(got) != len(m.schedules) {
		m.failWithScript("there are %d schedules, want %d", len(got), len(m.schedules))
	}
	for _, x := range m.schedules {
		got, ok := v.Schedule(state.ScheduleID(x.id))
		if !ok {
			m.failWithScript("schedule %q of %s is missing", x.cron, x.flow.name)
		}
		is := fmt.Sprint(got.Cron, got.Declared, got.Disabled, got.Fired != 0, got.Due, got.Last)
		if want := fmt.Sprint(x.cron, x.declared, x.disabled, x.hasFired, x.due, x.last); is != want {
			m.failWithScript("schedule %q of %s is %s, want %s", x.cron, x.flow.name, is, want)
		}
	}
}
