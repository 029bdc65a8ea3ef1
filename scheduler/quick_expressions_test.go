package scheduler_test

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// While the leader builds a log entry, it evaluates only cheap conditions. The others stay open, and must not delay the
// assignment of other task runs in the same entry.
func TestOnlyCheapConditionsAreEvaluatedInEntry(t *testing.T) {
	long := strings.Repeat(" ", 300) + "true"
	many := `{"l":[` + strings.Repeat("1,", 200) + `1]}`
	for _, c := range []struct {
		name, expression, output string
		open                     int
	}{
		{"cheap", "output.l.size() > 3", many, 0},
		{"broken", "output.none > 3", many, 0},
		{"many steps", "output.l.all(x, output.l.all(y, x == y))", many, 1},
		{"nested lists compared", "[[1]]" + strings.Repeat(".map(x,x+x)", 15) + ".exists(x, x == x)", many, 1},
		{"a long expression", long, many, 1},
		{"a long output", "output.n == 1.0", `{"n":1,"s":"` + strings.Repeat("x", 10_000) + `"}`, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := schedulertest.NewMachine(t)
			w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{
				Name: "b", Parents: []string{"a"}, Conditions: []*limpetv1.Condition{{Parent: "a", Expression: c.expression}},
			})
			w.RegisterWorkflow("other", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
			w.AddWorker(9, nil, "other:a", "w:a", "w:b")
			id := w.Trigger("w")
			run, _ := w.FSM.View().Run(state.RunID(id))
			w.AssignAll()
			draft := w.FSM.Draft(w.FSM.Stamp())
			other := &limpetv1.RunSpec{RunId: w.NewID(), Workflow: "other"}
			for _, r := range draft.Add(
				&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
					TenantId:  schedulertest.Tenant,
					TaskRunId: string(run.Tasks[0]), Output: []byte(c.output),
				}}},
				&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: schedulertest.Tenant, Runs: []*limpetv1.RunSpec{other}}}},
			) {
				if r.Refusal != nil {
					t.Fatal(r.Refusal)
				}
			}
			scheduler.Decide(draft, state.Cursor{})
			if open := draft.View().Counts().Cases; open != c.open {
				t.Errorf("%d conditions are open after the entry, want %d", open, c.open)
			}
			if r, _ := draft.View().Run(state.RunID(other.GetRunId())); r == nil {
				t.Error("the run of the other workflow is missing")
			} else if task, _ := draft.View().TaskRun(r.Tasks[0]); task.Status != state.Assigned {
				t.Errorf("a task run of another workflow is %s in the same entry, want ASSIGNED", task.Status)
			}
		})
	}
}

// The time for evaluating conditions is limited per entry, however many conditions the entry opens.
func TestEntryLimitsConditionSteps(t *testing.T) {
	w := schedulertest.NewMachine(t)
	const tasks = 500
	defs := []*limpetv1.TaskDefinition{{Name: "a"}}
	for range tasks {
		defs = append(defs, &limpetv1.TaskDefinition{
			Name: w.NewID(), Parents: []string{"a"}, Conditions: []*limpetv1.Condition{{Parent: "a", Expression: "output.l.all(x, x == 1.0)"}},
		})
	}
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, defs...)
	w.AddWorker(9, nil, "w:a")
	id := w.Trigger("w")
	run, _ := w.FSM.View().Run(state.RunID(id))
	w.AssignAll()
	draft := w.FSM.Draft(w.FSM.Stamp())
	draft.Add(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
		TenantId:  schedulertest.Tenant,
		TaskRunId: string(run.Tasks[0]), Output: []byte(`{"l":[` + strings.Repeat("1,", 80) + `1]}`),
	}}})
	scheduler.Decide(draft, state.Cursor{})
	if open := draft.View().Counts().Cases; open == 0 || open == tasks {
		t.Errorf("%d of %d conditions are still open after the entry, want some but not all", open, tasks)
	}
}

// While the leader builds a log entry, it evaluates only short expressions with a small input.
func TestSizeLimitsOfConditionsInEntry(t *testing.T) {
	const length, about = 128, 4096
	text := func(n int) []byte {
		return []byte(`{"n":1,"s":"` + strings.Repeat("x", n-len(`{"n":1,"s":""}`)) + `"}`)
	}
	for _, c := range []struct {
		name              string
		expression        int
		payload, metadata int
		judged            bool
	}{
		{"longest expression", length, 20, 20, true},
		{"expression too long", length + 1, 20, 20, false},
		{"largest input", 20, about - 20, 20, true},
		{"payload too large", 20, about, 20, false},
		{"metadata too large", 20, 20, about - 19, false},
	} {
		w := schedulertest.NewMachine(t)
		expression := "payload.n == 1.0"
		expression += strings.Repeat(" ", c.expression-len(expression))
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a", Conditions: []*limpetv1.Condition{{
			Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "k", Expression: expression,
		}}})
		w.AddWorker(1, nil, "w:a")
		w.Trigger("w")
		draft := w.FSM.Draft(w.FSM.Stamp())
		draft.Add(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: schedulertest.Tenant, Events: []*limpetv1.Event{{Id: w.NewID(), Key: "k", Payload: text(c.payload), Metadata: text(c.metadata)}},
		}}})
		scheduler.Decide(draft, state.Cursor{})
		if v := draft.View(); (v.Counts().Held == 1) != c.judged || (v.Counts().Cases == 0) != c.judged {
			t.Errorf("%s: %d conditions are open and %d task runs assigned, want evaluated = %t", c.name, v.Counts().Cases, v.Counts().Held, c.judged)
		}
	}
}

// The leader passes all variables to an expression that it evaluates while it builds a log entry: the event for a
// condition, and the run ID for the key of a concurrency limit.
func TestVariablesOfConditionsInEntry(t *testing.T) {
	for expression, holds := range map[string]bool{
		"event_key == 'k'": true, "event_key == ''": false,
		"payload.n == 1.0": true, "payload == {}": false,
		"additional_metadata.m == 2.0": true, "additional_metadata == {}": false,
	} {
		w := schedulertest.NewMachine(t)
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a", Conditions: []*limpetv1.Condition{{
			Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "k", Expression: expression,
		}}})
		w.AddWorker(1, nil, "w:a")
		w.Trigger("w")
		draft := w.FSM.Draft(w.FSM.Stamp())
		draft.Add(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: schedulertest.Tenant, Events: []*limpetv1.Event{{Id: w.NewID(), Key: "k", Payload: []byte(`{"n":1}`), Metadata: []byte(`{"m":2}`)}},
		}}})
		scheduler.Decide(draft, state.Cursor{})
		if v := draft.View(); v.Counts().Cases != 0 || (v.Counts().Held == 1) != holds {
			t.Errorf("%s: %d conditions are open and %d task runs assigned, want a result of %t", expression, v.Counts().Cases, v.Counts().Held, holds)
		}
	}
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a", Concurrency: []*limpetv1.Concurrency{{Expression: "workflow_run_id", MaxRuns: 1, Strategy: int32(definition.GroupRoundRobin)}}})
	w.AddWorker(9, nil, "w:a")
	for range 3 {
		w.Trigger("w")
	}
	w.AssignAll()
	w.AssignAll()
	if got := w.FSM.View().Counts().Held; got != 3 {
		t.Errorf("%d of 3 runs were assigned, want 3 because each has its own key", got)
	}
}

// A condition that is too costly stays open, but the cheap ones after it are evaluated in the same entry.
func TestCostlyConditionDoesNotDelayOthers(t *testing.T) {
	w := schedulertest.NewMachine(t)
	defs := []*limpetv1.TaskDefinition{{Name: "a"}}
	for _, expression := range []string{"true", strings.Repeat(" ", 300) + "true", "true"} {
		defs = append(defs, &limpetv1.TaskDefinition{Name: w.NewID(), Parents: []string{"a"}, Conditions: []*limpetv1.Condition{{Parent: "a", Expression: expression}}})
	}
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, defs...)
	w.AddWorker(9, nil, "w:a")
	id := w.Trigger("w")
	w.AssignAll()
	run, _ := w.FSM.View().Run(state.RunID(id))
	draft := w.FSM.Draft(w.FSM.Stamp())
	draft.Add(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: string(run.Tasks[0])}}})
	scheduler.Decide(draft, state.Cursor{})
	if open := draft.View().Counts().Cases; open != 1 {
		t.Errorf("%d conditions are open, want only the costly one", open)
	}
}

// If the expression is true, the task is assigned. If it is false, the task is cancelled. If it is invalid, the task
// fails.
func TestResultsOfConditions(t *testing.T) {
	for expression, want := range map[string]string{
		"output.n == 1.0": "ASSIGNED NONE",
		"output.n == 2.0": "CANCELLED CONDITION_UNMET",
		"output.m == 1.0": "FAILED CONDITION_BROKEN",
	} {
		s := schedulertest.NewScript(t)
		s.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{
			Name: "b", Parents: []string{"a"}, Conditions: []*limpetv1.Condition{{Parent: "a", Expression: expression}},
		})
		s.Play("worker one 9 w:a w:b\nrun r w\nsettle")
		s.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: s.TaskRunIDOf("r.a"), Output: []byte(`{"n":1}`)}}})
		s.AssignAll() // also evaluates conditions that are already open
		task, _ := s.FSM.View().TaskRun(state.TaskRunID(s.TaskRunIDOf("r.b")))
		if got := task.Status.String() + " " + task.Cause.String(); got != want {
			t.Errorf("%s: got %s, want %s", expression, got, want)
		}
	}
}

// The results of conditions count towards the limit on commands that the scheduler adds to one entry.
func TestEntryLimitsConditionResults(t *testing.T) {
	w := schedulertest.NewMachine(t)
	defs := []*limpetv1.TaskDefinition{{Name: "a"}}
	for range 400 {
		defs = append(defs, &limpetv1.TaskDefinition{Name: w.NewID(), Parents: []string{"a"}, Conditions: []*limpetv1.Condition{{Parent: "a", Expression: "true"}}})
	}
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, defs...)
	w.AddWorker(9, nil, "w:a")
	var reports []fsm.Command
	for range 3 {
		id := w.Trigger("w")
		run, _ := w.FSM.View().Run(state.RunID(id))
		reports = append(reports, &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: string(run.Tasks[0])}}})
	}
	w.AssignAll()
	draft := w.FSM.Draft(w.FSM.Stamp())
	draft.Add(reports...)
	scheduler.Decide(draft, state.Cursor{})
	if got, open := draft.Len()-len(reports), draft.View().Counts().Cases; got != scheduler.MaxAssignments || open != 1200-got {
		t.Errorf("%d results are in the entry and %d conditions are open, want %d results and the rest open", got, open, scheduler.MaxAssignments)
	}
}
