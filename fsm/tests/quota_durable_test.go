package fsm_test

import (
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// changeLog changes the log of the durable task r.a without commands, because these would take too long.
func (p *scenarioPlayer) changeLog(how func(l *state.DurableLog)) {
	all := tables.Of[durableLogs](p.m.Peek(), "durableLogs")
	old, _ := all.Get(p.task("r.a").ID)
	l := *old
	how(&l)
	all.Set(l.Task, &l)
}

func TestStepLimits(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(l *state.DurableLog)
		text   string
	}{
		{"steps", func(l *state.DurableLog) { l.Steps = 10_000 }, "memo r.a n\n? refusal => EXHAUSTED durable_task_external_id \"r\": STEPS_TOO_MANY(10000)"},
		{"one step fewer", func(l *state.DurableLog) { l.Steps = 9_999 }, "memo r.a n\n? refusal => none"},
		{"open steps have no limit of their own", func(l *state.DurableLog) { l.Open = 2_000 }, "wait r.a sleep/1s\n? refusal => none\nspawn r.a k=child l=child\n? refusal => none"},
		{"bytes", func(l *state.DurableLog) { l.Bytes = 16 << 20 }, "memo r.a n\n? refusal => EXHAUSTED durable_task_external_id \"r\": STEPS_TOO_LARGE(16)"},
		{"branches", func(l *state.DurableLog) { l.Forks = make([]state.Fork, 999) }, "branch r.a 1\n? refusal => EXHAUSTED task_external_id \"r\": BRANCHES_TOO_MANY(1000)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(durableFlow + "memo r.a m")
			p.skipsInvariantChecks = true // the changed log is wrong
			p.changeLog(c.change)
			p.playText(c.text)
		})
	}
}

func TestLimitOfOpenStepsAtLevel6(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, 6)}
	p.playText(durableFlow + "memo r.a m")
	p.skipsInvariantChecks = true // the changed log is wrong
	p.changeLog(func(l *state.DurableLog) { l.Open = 1_999 })
	p.playText(`
		spawn r.a k=child l=child
		? refusal => EXHAUSTED durable_task_external_id "r": STEPS_TOO_MANY/OPEN(2000)
		spawn r.a k=child
		? refusal => none
		wait r.a sleep/1s
		? refusal => EXHAUSTED durable_task_external_id "r": STEPS_TOO_MANY/OPEN(2000)
		memo r.a n
		? refusal => none`)
}

// Workers accept no message above 4 MiB, and each log is in the memory of all nodes.
func TestLargeResultsOfSteps(t *testing.T) {
	const mib = 1 << 20
	large := func(n int) string { return `"` + strings.Repeat("x", n-2) + `"` }
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(durableFlow + "spawn r.a k=child l=child\nwait r.a event/e event/f\nmemo r.a m")
	p.reportTaskRun("completed", "k.c", -1, large(4*mib))
	p.reportTaskRun("completed", "l.c", -1, large(4*mib+1))
	p.play("push", []string{"e", large(3 * mib)})
	p.play("push", []string{"f", large(2 * mib)})
	p.play("remember", []string{"r.a", "4", large(5 * mib)})
	p.playText(`? refusal => EXHAUSTED payload "5242880 bytes": STEPS_TOO_LARGE/RESULT(5242880, 4194304)`)
	for node, want := range []state.StepState{state.StepDone, state.StepFailed, state.StepFailed, state.StepOpen} {
		x, _ := p.m.Peek().DurableStep(p.task("r.a").ID, 1, int64(node)+1)
		if x.State != want || (x.Why != nil) != (want == state.StepFailed) {
			t.Errorf("step %d has the state %d and the reason %v, want %d, with a reason if it has failed", node+1, x.State, x.Why, want)
		}
	}
	verifyReplay(t, p.testCluster)
}

// If each run waits for the approval with its own scope, an event must not count or visit the waits of all other runs.
func TestEventReachesOnlyWaitsOfItsScope(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(durableFlow + "wait r.a event/e/eu\nwait r.a event/e/us\nwait r.a event/e\nwait r.a event/f/eu")
	for scope, want := range map[string][2]int{"": {1, 2}, "eu": {2, 1}, "asia": {1, 2}} {
		v := p.m.Peek()
		if got := [2]int{len(v.StepListeners(testTenant, "e", scope)), len(v.StepListenersOfOtherScopes(testTenant, "e", scope, 10))}; got != want {
			t.Errorf("scope %q: got %v waits that accept it and that don't, want %v", scope, got, want)
		}
	}
}

func TestInvalidSteps(t *testing.T) {
	playScenarios(t, []scenario{
		{"a wait for nothing", durableFlow + "wait r.a\n? refusal => INVALID wait_for_conditions \"0\": STEP_CONDITIONS_OUT_OF_RANGE(1000)"},
		{"a long key", durableFlow + "memo r.a " + strings.Repeat("x", 1025) + "\n? refusal => INVALID key \"1025 bytes\": MEMO_KEY_TOO_LONG(1024)"},
		{"a timeout in a wait", durableFlow + "wait r.a sleep/2h\ncomplete r.a\nworkflow v NONE a:durable;timeout=10s\nworker two 1 v\ntrigger s v\nwait s.a sleep/1m\nsleep 10s\n" +
			"? error s.a => EXECUTION_TIMEOUT/STEP(10s)[SLEEP_PENDING(50s)]"},
	})
}

// Nodes can't process other commands while a task starts child runs, so this must not take longer for each earlier step.
func BenchmarkChildRunsAfterManySteps(b *testing.B) {
	const steps, children = 8000, 1900
	for b.Loop() {
		b.StopTimer()
		p := &scenarioPlayer{testCluster: newTestCluster(b)}
		p.playText(durableFlow + "spawn r.a first=child\ncomplete first.c")
		p.skipsInvariantChecks = true // the steps are added without commands, because these would take too long
		id := p.task("r.a").ID
		all := tables.Of[table.Map[string, *state.DurableStep]](p.m.Peek(), "durableSteps")
		first, _ := p.m.Peek().DurableStep(id, 1, 1)
		for i := int64(2); i <= steps; i++ {
			x := *first
			x.Node, x.Order = i, i
			all.Set(fmt.Sprintf("%s/%08d/%08d", id, 1, i), &x)
		}
		p.changeLog(func(l *state.DurableLog) { l.Node, l.Steps, l.Ended = steps, steps, steps })
		c := &limpetv1.AddChildren{TenantId: testTenant, TaskRunId: string(id)}
		for i := range int32(children) {
			c.Runs = append(c.Runs, &limpetv1.RunSpec{
				RunId: p.nextID(), Workflow: "child", Input: []byte(`{}`), ParentRunId: string(p.task("r.a").Run), ParentTaskRunId: string(id), ChildIndex: i + 1,
			})
		}
		b.StartTimer()
		if res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: c}}); len(res.IDs) != 3*children {
			b.Fatalf("the command returns %d values, want %d: %v", len(res.IDs), 3*children, res.Refusal)
		}
	}
}
