package triggerexpr_test

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
)

// contains reports whether a kind of message contains the kind wanted, at any depth.
func contains(m protoreflect.MessageDescriptor, wanted proto.Message, seen map[protoreflect.FullName]bool) bool {
	if m == nil || seen[m.FullName()] {
		return false
	}
	seen[m.FullName()] = true
	for i := range m.Fields().Len() {
		if contains(m.Fields().Get(i).Message(), wanted, seen) {
			return true
		}
	}
	return m.FullName() == proto.MessageName(wanted)
}

// A new command that starts runs fails this test, until it has a row and gets its keys. All other ways to
// start a run use one of these commands: child runs of ordinary tasks and replays from the history are triggers, and
// webhooks push events. The exception are cleanup runs, which take no key.
func TestEveryCommandThatStartsRunsGetsItsKeys(t *testing.T) {
	m := newMachine(t)
	input := []byte(`{"order":"a"}`)
	putWorkflow(t, m, id(1), id(2), &limpetv1.WorkflowDefinition{
		Name: "w", EventTriggers: []string{"e"}, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
		Idempotency: &limpetv1.Idempotency{Expression: "input.order", Ttl: 1000},
		StickyKey:   &limpetv1.StickyKeyDeclaration{Space: "orders", Expression: "input.order"},
	})
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{
		TenantId: tenant, Schedules: []*limpetv1.ScheduleSpec{{Id: id(3), Workflow: "w", Due: 5, Input: input}},
	}}})
	trigger, child := &limpetv1.RunSpec{Workflow: "w", Input: input}, &limpetv1.RunSpec{Workflow: "w", Input: input}
	event := &limpetv1.Event{Id: id(4), Key: "e", Payload: input}
	tick := &limpetv1.FireSchedule{ScheduleId: id(3), Due: 5, Tick: 5}
	rows := map[protoreflect.Name]struct {
		arguments proto.Message // nil if the command only runs existing runs again, which keep their keys
		verdict   func() *limpetv1.Verdict
	}{
		"trigger_runs":  {&limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{trigger}}, trigger.GetVerdict},
		"add_children":  {&limpetv1.AddChildren{TenantId: tenant, Runs: []*limpetv1.RunSpec{child}}, child.GetVerdict},
		"fire_schedule": {tick, tick.GetVerdict},
		"push_events": {&limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{event}}, func() *limpetv1.Verdict {
			return append(event.GetVerdicts(), nil)[0]
		}},
		"replay_tasks": {},
		"branch_task":  {},
	}
	kinds := new(limpetv1.Command).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		kind, cmd := kinds.Get(i), &limpetv1.Command{}
		cmd.ProtoReflect().Mutable(kind)
		needsVerdict := contains(kind.Message(), &limpetv1.Verdict{}, map[protoreflect.FullName]bool{})
		row, listed := rows[kind.Name()]
		if row.arguments == nil {
			if needsVerdict || (fsm.TraitsOf(cmd).Runs && !listed) {
				t.Errorf("the command %s starts runs, but has no row with arguments in this test", kind.Name())
			}
			continue
		}
		cmd.ProtoReflect().Set(kind, protoreflect.ValueOfMessage(row.arguments.ProtoReflect()))
		new(triggerexpr.Evaluator).Fill(m.View, cmd)
		if got := row.verdict(); got.GetKey() != "a" || got.GetStickyKey().GetKey() != "a" || got.GetVersionId() != id(2) {
			t.Errorf("the command %s gets the verdict %v, want the key of the input", kind.Name(), got)
		}
		_, specs := fsm.RunSpecsOf(cmd)
		if want := contains(kind.Message(), &limpetv1.RunSpec{}, map[protoreflect.FullName]bool{}); want != (len(specs) > 0) {
			t.Errorf("RunSpecsOf finds %d runs in the command %s", len(specs), kind.Name())
		}
	}
}
