package conditions_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/conditions"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
)

const tenant = "11111111-1111-4111-8111-111111111111"

// node is a leader that applies proposals to a state machine immediately.
type node struct {
	tb               testing.TB
	mu               sync.Mutex
	machine          *fsm.Machine
	lastID           int
	isLeader         bool
	dropsProposals   bool // proposals are lost
	refusesProposals bool // proposals are refused immediately
	proposalCount    int
	polls            int           // calls of Leading
	applied          chan struct{} // closed by the next call of apply; nil if nothing waits
	// onResult is called with the task run of each applied result. It may be nil.
	onResult func(task string)
}

func (n *node) View() state.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine.View()
}

func (n *node) Leading() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.polls++
	return n.isLeader
}

func (n *node) AwaitApplied(ctx context.Context, _ state.Instant) error {
	n.mu.Lock()
	applied, isOpen := make(chan struct{}), n.machine.View().Counts().Cases > 0
	n.applied = applied
	n.mu.Unlock()
	if !isOpen {
		select {
		case <-applied:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (n *node) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.proposalCount++
	if n.refusesProposals {
		return fsm.Result{}, errors.New("too many waiting proposals")
	}
	if n.dropsProposals {
		n.mu.Unlock()
		<-ctx.Done()
		n.mu.Lock()
		return fsm.Result{}, ctx.Err()
	}
	res := n.machine.ApplyCommands([]fsm.Command{cmd}).Results[0]
	if n.onResult != nil {
		n.onResult(cmd.GetJudgeCondition().GetTaskRunId())
	}
	return res, nil
}

func (n *node) setLeading(leads, dropsProposals bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.isLeader, n.dropsProposals = leads, dropsProposals
}

func (n *node) apply(cmds ...*limpetv1.Command) {
	n.tb.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.applied != nil {
		close(n.applied)
		n.applied = nil
	}
	for _, r := range n.machine.ApplyCommands(cmds).Results {
		if r.Refusal != nil {
			n.tb.Fatal(r.Refusal)
		}
	}
}

func (n *node) newID() string {
	n.lastID++
	return fmt.Sprintf("00000000-0000-7000-8000-%012x", n.lastID)
}

// testWorkflow is a workflow with a worker. Its second task has a skip condition on the output of the first task.
type testWorkflow struct{ name, worker string }

func (n *node) addWorkflow(expression string) testWorkflow {
	n.tb.Helper()
	f := testWorkflow{"w" + n.newID(), n.newID()}
	n.putWorkflow(&limpetv1.WorkflowDefinition{Name: f.name, Tasks: []*limpetv1.TaskDefinition{
		{Name: "a", Action: f.name + ":a"},
		{Name: "b", Action: f.name + ":b", Parents: []string{"a"}, Conditions: []*limpetv1.Condition{
			{Parent: "a", Expression: expression, Action: limpetv1.ConditionAction_CONDITION_ACTION_SKIP},
		}},
	}})
	n.apply(
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: tenant, WorkerId: f.worker, Actions: []string{f.name + ":a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1000}},
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: f.worker, Node: "n", Session: "s"}}},
	)
	return f
}

func (n *node) putWorkflow(w *limpetv1.WorkflowDefinition) {
	n.tb.Helper()
	def, err := proto.Marshal(w)
	if err != nil {
		n.tb.Fatal(err)
	}
	n.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: n.newID(), VersionId: n.newID(), Definition: def}}})
}

// trigger starts a run of a workflow for each input.
func (n *node) trigger(workflow string, inputs ...string) (runs []*state.Run) {
	n.tb.Helper()
	c := &limpetv1.TriggerRuns{TenantId: tenant}
	for _, input := range inputs {
		c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: n.newID(), Workflow: workflow, Input: []byte(input)})
	}
	n.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}})
	for _, spec := range c.GetRuns() {
		r, _ := n.View().Run(state.RunID(spec.GetRunId()))
		runs = append(runs, r)
	}
	return runs
}

// startRunsWithCases starts a run for each output, and completes its first task with this output. Then the condition of
// the second task must be evaluated. It returns the second tasks.
func (n *node) startRunsWithCases(f testWorkflow, outputs ...string) (tasks []state.TaskRunID) {
	n.tb.Helper()
	var done []*limpetv1.Command
	for i, r := range n.trigger(f.name, make([]string, len(outputs))...) {
		task := string(r.Tasks[0])
		done = append(done,
			&limpetv1.Command{Kind: &limpetv1.Command_Assign{Assign: &limpetv1.Assign{TaskRunId: task, WorkerId: f.worker, Epoch: 1}}},
			&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: tenant, TaskRunId: task, Output: []byte(outputs[i])}}},
		)
		tasks = append(tasks, r.Tasks[1])
	}
	n.apply(done...)
	return tasks
}

func newNode(tb testing.TB) *node {
	tb.Helper()
	n := &node{tb: tb, machine: fsm.NewMachine(), isLeader: true}
	n.apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}})
	return n
}

// outputWithList returns a task output that contains a list of the given length.
func outputWithList(length int) string { return `{"l":[` + strings.Repeat("1,", length-1) + `1]}` }

// repeatOutput returns the same output for the given number of runs.
func repeatOutput(runs int, output string) []string { return slices.Repeat([]string{output}, runs) }

// quadraticCondition is a condition that needs some steps for each pair of numbers in the list. The budget of the
// second attempt is sufficient for a list of 10 numbers, but not for 100.
const quadraticCondition = "output.l.all(x, output.l.all(y, x + y >= 0.0))"

// expensiveCondition is a condition that needs 27 million steps for a list of 300 numbers. A workflow with this
// condition can be registered, because the condition is cheap without a list.
const expensiveCondition = "output.l.all(x, output.l.all(y, output.l.all(z, x + y + z >= 0.0)))"

func TestExpensiveConditionFailsWithoutDelayingOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		bad := append(n.startRunsWithCases(n.addWorkflow(expensiveCondition), outputWithList(300)), n.startRunsWithCases(n.addWorkflow(expensiveCondition), outputWithList(300))...)
		good := n.startRunsWithCases(n.addWorkflow("output.l[0] == 1.0"), outputWithList(300))[0]
		broken := n.startRunsWithCases(n.addWorkflow("output.none == 1.0"), outputWithList(300))[0]
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go conditions.Run(ctx, n)
		time.Sleep(time.Second)
		synctest.Wait()
		for _, c := range []struct {
			task   state.TaskRunID
			status state.Status
			cause  cause.End
		}{{bad[0], state.Failed, cause.ConditionCostly}, {bad[1], state.Failed, cause.ConditionCostly}, {good, state.Skipped, cause.SkipCondition}, {broken, state.Failed, cause.ConditionBroken}} {
			if got, _ := n.View().TaskRun(c.task); got.Status != c.status || got.Cause != c.cause {
				t.Errorf("task run %s: got %s, %s: %s; want %s, %s", c.task, got.Status, got.Cause, got.Error, c.status, c.cause)
			}
		}
		if open := n.View().Counts().Cases; open != 0 {
			t.Errorf("got %d open conditions, want 0", open)
		}
	})
}

// countResultsBefore runs the evaluation until the given task run has a result. It returns how many other results came
// first.
func (n *node) countResultsBefore(task state.TaskRunID) (others int) {
	n.tb.Helper()
	ctx, cancel := context.WithCancel(n.tb.Context())
	defer cancel()
	found := false
	n.onResult = func(of string) {
		if found = found || of == string(task); found {
			cancel() // evaluating the other conditions could need half a minute of processor time
			return
		}
		others++
	}
	go conditions.Run(ctx, n)
	time.Sleep(time.Minute)
	synctest.Wait()
	if !found {
		n.tb.Errorf("got no result after a minute, but %d other results", others)
	}
	return others
}

// A workflow with many expensive conditions must not delay the conditions of other workflows, whichever came first.
func TestExpensiveWorkflowDoesNotDelayOthers(t *testing.T) {
	for _, first := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			var honest []state.TaskRunID
			if first {
				honest = n.startRunsWithCases(n.addWorkflow(quadraticCondition), outputWithList(100))
			}
			n.startRunsWithCases(n.addWorkflow(expensiveCondition), repeatOutput(60, outputWithList(300))...)
			if !first {
				honest = n.startRunsWithCases(n.addWorkflow(quadraticCondition), outputWithList(100))
			}
			if others := n.countResultsBefore(honest[0]); others > 2 {
				t.Errorf("first: %v: got %d results before its own, want at most 2", first, others)
			}
		})
	}
}

// Workflows whose conditions have used many steps wait for other workflows. When no condition is open, no workflow has
// to wait any more, so the steps must be counted from 0 again.
func TestStepsAreForgottenWhenNoConditionIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		old, young := n.addWorkflow(quadraticCondition), n.addWorkflow(quadraticCondition)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go conditions.Run(ctx, n)
		n.startRunsWithCases(old, repeatOutput(10, outputWithList(100))...)
		time.Sleep(time.Second)
		synctest.Wait()
		if open := n.View().Counts().Cases; open != 0 {
			t.Fatalf("got %d open conditions, want 0", open)
		}
		n.setLeading(false, false)
		var order []string
		n.mu.Lock()
		n.onResult = func(task string) { order = append(order, task) }
		n.mu.Unlock()
		n.startRunsWithCases(young, repeatOutput(10, outputWithList(100))...)
		task := n.startRunsWithCases(old, outputWithList(100))[0]
		n.setLeading(true, false)
		time.Sleep(time.Second)
		synctest.Wait()
		if at := slices.Index(order, string(task)); at < 0 || at > 2 {
			t.Errorf("got result %d of %d for the workflow with many earlier conditions, want one of the first three", at+1, len(order))
		}
	})
}

// Conditions on large outputs are evaluated one at a time. Conditions on small outputs of the same workflow don't wait
// for them.
func TestSmallOutputDoesNotWaitForLargeOnes(t *testing.T) {
	for name, length := range map[string]int{"small": 1, "medium": 10} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			tasks := n.startRunsWithCases(n.addWorkflow(quadraticCondition), append(repeatOutput(20, outputWithList(100)), outputWithList(length))...)
			if others := n.countResultsBefore(tasks[20]); others > 4 {
				t.Errorf("%s output: got %d results for large outputs before its own, want at most 4", name, others)
			}
		})
	}
}

// While new cheap conditions arrive continuously, expensive conditions wait longer, but not forever.
func TestExpensiveConditionsAreNotStarved(t *testing.T) {
	for _, c := range []struct {
		name        string
		length      int
		least, most int
	}{{"medium", 10, 0, 256}, {"costly", 100, 1000, 2200}} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			for range 8 {
				n.startRunsWithCases(n.addWorkflow("output.l[0] == 1.0"), repeatOutput(300, outputWithList(1))...)
			}
			if others := n.countResultsBefore(n.startRunsWithCases(n.addWorkflow(quadraticCondition), outputWithList(c.length))[0]); others < c.least || others > c.most {
				t.Errorf("%s condition: got %d of 2400 results for cheap conditions before its own, want %d to %d", c.name, others, c.least, c.most)
			}
		})
	}
}

// slowContext simulates a slow processor. An expensive evaluation calls Err every 256 steps, so sleeping in Err
// delays it.
type slowContext struct {
	context.Context //nolint:containedctx // it wraps a context

	pause time.Duration
}

func (s slowContext) Err() error {
	time.Sleep(s.pause)
	return s.Context.Err()
}

// evaluateSlowly runs the evaluation for the given time, on a processor that needs 100 ms for 256 steps. It returns the
// statistics of the budget for the one processor.
func (n *node) evaluateSlowly(during time.Duration) cpubudget.Stats {
	ctx, cancel := context.WithCancel(n.tb.Context())
	budget := cpubudget.New(cpubudget.Config{Processors: 1})
	ctx, end := budget.BeginPatient(ctx, cpubudget.Caller{})
	defer end()
	time.AfterFunc(during, cancel)
	conditions.Run(slowContext{ctx, 100 * time.Millisecond}, n)
	return budget.Stats()
}

func TestSlowConditionsUseAtMostQuarterOfTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.startRunsWithCases(n.addWorkflow(expensiveCondition), repeatOutput(3, outputWithList(300))...)
		const during = 10 * time.Minute
		if share := n.evaluateSlowly(during).Used.Seconds() / during.Seconds(); share < 0.2 || share > 0.26 {
			t.Errorf("the evaluations took %.2f of the time, want 0.25", share)
		}
	})
}

// A condition that stays within its steps must get its result, however slow the node is.
func TestSlowNodeFailsNoCondition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		task := n.startRunsWithCases(n.addWorkflow(quadraticCondition), outputWithList(100))[0]
		if used := n.evaluateSlowly(10 * time.Minute).Used; used < 20*time.Second {
			t.Fatalf("the evaluation took only %v", used)
		}
		if x, _ := n.View().TaskRun(task); x.Status != state.Skipped {
			t.Errorf("got %s, %s; want the task skipped", x.Status, x.Cause)
		}
	})
}

// If a node stops during an evaluation, it must not report the condition as too expensive.
func TestInterruptedEvaluationFailsNoRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		task := n.startRunsWithCases(n.addWorkflow(expensiveCondition), outputWithList(300))[0]
		n.evaluateSlowly(time.Minute) // long enough to reach the last attempt
		if x, _ := n.View().TaskRun(task); x.Status != state.Blocked || n.proposalCount != 0 {
			t.Errorf("got %s, %s after %d proposals, want it blocked without a proposal", x.Status, x.Cause, n.proposalCount)
		}
	})
}

// The key of a concurrency limit is computed from the input of each run. It decides which runs share the limit.
func TestConcurrencyKeyIsComputedFromInput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.putWorkflow(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}, Concurrency: []*limpetv1.Concurrency{
			{Expression: "input.user", MaxRuns: 1, Strategy: int32(definition.CancelNewest)},
		}})
		runs := n.trigger("w", `{"user":"ada"}`, `{"user":"bob"}`, `{"user":"ada"}`)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go conditions.Run(ctx, n)
		time.Sleep(time.Second)
		synctest.Wait()
		var cancelled [3]bool // runs 0 and 2 have the same key, so one of them must be cancelled
		for i := range runs {
			r, _ := n.View().Run(runs[i].ID)
			cancelled[i] = r.Status == state.Cancelled
		}
		if cancelled[0] == cancelled[2] || cancelled[1] {
			t.Errorf("got cancelled runs %v, want one of the two runs with the same key", cancelled)
		}
		if open := n.View().Counts().Cases; open != 0 {
			t.Errorf("got %d open keys, want 0", open)
		}
	})
}

func TestNextLeaderEvaluatesUnfinishedConditions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		task := n.startRunsWithCases(n.addWorkflow(expensiveCondition), outputWithList(300))[0]
		n.setLeading(false, false)
		run := func(lead func()) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go conditions.Run(ctx, n)
			lead()
			time.Sleep(time.Second)
			synctest.Wait()
		}
		run(func() {})
		if n.proposalCount != 0 {
			t.Fatalf("got %d proposals by a follower, want 0", n.proposalCount)
		}
		run(func() { n.setLeading(true, true) }) // the first leader fails before its result is in the log
		if got, _ := n.View().TaskRun(task); got.Status != state.Blocked || n.proposalCount == 0 {
			t.Fatalf("got status %s after %d proposals, want it blocked after at least one", got.Status, n.proposalCount)
		}
		run(func() { n.setLeading(true, false) })
		if got, _ := n.View().TaskRun(task); got.Status != state.Failed {
			t.Errorf("got status %s, want FAILED by the next leader", got.Status)
		}
	})
}

// If the node refuses the results, Run must not propose them again before the next poll.
func TestRefusedResultsAreRetriedAtNextPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.startRunsWithCases(n.addWorkflow("output.l[0] == 1.0"), repeatOutput(100, outputWithList(1))...)
		n.refusesProposals = true
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go conditions.Run(ctx, n)
		time.Sleep(501 * time.Millisecond)
		synctest.Wait()
		if n.proposalCount != 10*100 {
			t.Errorf("got %d proposals after ten polls, want %d", n.proposalCount, 10*100)
		}
		n.mu.Lock()
		n.refusesProposals = false
		n.mu.Unlock()
		time.Sleep(50 * time.Millisecond) // when the node accepts proposals again, one poll evaluates all conditions
		synctest.Wait()
		if open := n.View().Counts().Cases; open != 0 {
			t.Errorf("got %d open conditions, want 0", open)
		}
	})
}

// BenchmarkOpenConditions evaluates many cheap conditions of one workflow.
func BenchmarkOpenConditions(b *testing.B) {
	for _, count := range []int{100, 1000, 10_000} {
		b.Run(strconv.Itoa(count), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				n := newNode(b)
				workflow := n.addWorkflow("output.l[0] == 1.0")
				for range count / 100 {
					n.startRunsWithCases(workflow, repeatOutput(100, outputWithList(1))...)
				}
				ctx, cancel := context.WithCancel(b.Context())
				open := count
				n.onResult = func(string) {
					if open--; open == 0 {
						cancel()
					}
				}
				b.StartTimer()
				conditions.Run(ctx, n)
			}
		})
	}
}

func TestIdleNodeDoesNotPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		workflow := n.addWorkflow("output.l[0] == 1.0")
		go conditions.Run(t.Context(), n)
		time.Sleep(time.Minute)
		synctest.Wait()
		if n.polls != 1 {
			t.Errorf("got %d polls in an idle minute, want 1", n.polls)
		}
		n.startRunsWithCases(workflow, outputWithList(1))
		time.Sleep(50 * time.Millisecond)
		synctest.Wait()
		if n.proposalCount != 1 {
			t.Errorf("got %d results for a new condition, want 1", n.proposalCount)
		}
	})
}
