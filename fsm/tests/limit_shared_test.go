package fsm_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// sharedConcurrency returns a concurrency limit with the name "seats", which several workflows can share.
func sharedConcurrency(strategy definition.LimitStrategy, maxRuns int32, expression string) *limpetv1.Concurrency {
	l := concurrencyLimit(strategy, maxRuns, expression)
	l.Name, l.TenantScoped = "seats", true
	return l
}

// newSharedLimitCluster registers workflows with one task each. Each has a limit, which applies to the task if ofTask
// is true, and otherwise to the run. It also starts a worker for the workflows in served.
func newSharedLimitCluster(t *testing.T, served []string, flows map[string]*limpetv1.Concurrency, ofTask bool) *testCluster {
	t.Helper()
	b := newTestCluster(t)
	for _, name := range []string{"w", "v", "u"} {
		if l := flows[name]; l != nil {
			f := oneLimitWorkflow(ofTask, l)
			f.name = name
			b.registerWorkflowWithLimits(f)
		}
	}
	actions := make([]string, len(served))
	for i, name := range served {
		actions[i] = name + ":t0"
	}
	b.registerNamedWorker("one", 10, nil, actions...)
	b.attach("one", "n1")
	return b
}

func TestWorkflowsShareLimitsWithSameName(t *testing.T) {
	for _, c := range []struct {
		strategy     definition.LimitStrategy
		three, after string // expected states of three runs of two workflows: after their triggers (three), and after the run called ends has completed (after)
		ends         string
	}{
		{definition.GroupRoundRobin, "ASSIGNED WAITS WAITS", "COMPLETED ASSIGNED WAITS", "a"},
		{definition.CancelInProgress, "CANCELLED CANCELLED ASSIGNED", "CANCELLED CANCELLED COMPLETED", "c"},
		{definition.CancelNewest, "ASSIGNED CANCELLED CANCELLED", "COMPLETED CANCELLED CANCELLED", "a"},
		{definition.CancelQueuedExceptNewest, "ASSIGNED CANCELLED WAITS", "COMPLETED CANCELLED ASSIGNED", "a"},
		{definition.CancelQueuedExceptOldest, "ASSIGNED WAITS CANCELLED", "COMPLETED ASSIGNED CANCELLED", "a"},
	} {
		for _, ofTask := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/task=%t", c.strategy, ofTask), func(t *testing.T) {
				flows := map[string]*limpetv1.Concurrency{"w": sharedConcurrency(c.strategy, 1, "input.user"), "v": sharedConcurrency(c.strategy, 1, "input.name")}
				b := newSharedLimitCluster(t, []string{"w", "v"}, flows, ofTask)
				b.triggerWithInput("a", "w", `{"user":"ada"}`)
				b.triggerWithInput("b", "v", `{"name":"ada"}`)
				b.triggerWithInput("c", "w", `{"user":"ada"}`)
				b.triggerWithInput("other", "v", `{"name":"bob"}`)
				b.expectRunStates(c.three+" ASSIGNED", "a", "b", "c", "other")
				b.reportTaskRun("completed", c.ends, -1, "")
				b.expectRunStates(c.after, "a", "b", "c")
				verifyReplay(t, b)
			})
		}
	}
}

// Free places used to be offered to runs that no worker could take, and the runs of other workflows waited behind them.
func TestSharedLimitIgnoresWorkflowsWithoutWorkers(t *testing.T) {
	for _, ofTask := range []bool{false, true} {
		l := sharedConcurrency(definition.GroupRoundRobin, 2, "'all'")
		b := newSharedLimitCluster(t, []string{"w"}, map[string]*limpetv1.Concurrency{"w": l, "v": l}, ofTask)
		for i := range 20 {
			b.triggerWithInput(fmt.Sprint("stuck", i), "v", "")
		}
		b.triggerWithInput("a", "w", "")
		b.triggerWithInput("b", "w", "")
		b.triggerWithInput("c", "w", "")
		b.expectRunStates("ASSIGNED ASSIGNED WAITS", "a", "b", "c")
		b.reportTaskRun("completed", "a", -1, "")
		b.expectRunStates("ASSIGNED", "c")
		b.registerNamedWorker("two", 1, nil, "v:t0")
		b.attach("two", "n1")
		b.reportTaskRun("completed", "c", -1, "")
		b.expectRunStates("ASSIGNED ASSIGNED", "b", "stuck0")
		verifyReplay(t, b)
	}
}

func TestChildSharesPlaceAtSharedLimit(t *testing.T) {
	for _, strategy := range []definition.LimitStrategy{definition.GroupRoundRobin, definition.CancelInProgress, definition.CancelNewest} {
		for _, ofTask := range []bool{false, true} {
			b := newSharedLimitCluster(t, []string{"w", "v"}, map[string]*limpetv1.Concurrency{"w": sharedConcurrency(strategy, 1, "input.user"), "v": sharedConcurrency(strategy, 1, "input.user")}, ofTask)
			b.triggerForUser("parent", "ada")
			b.triggerChildOf("child", "v", "parent")
			b.expectRunStates("ASSIGNED ASSIGNED", "parent", "child")
			verifyReplay(t, b)
		}
	}
}

func TestLatestRegistrationSetsSharedLimit(t *testing.T) {
	flow := func(name string, most int32) limitedWorkflow {
		f := oneLimitWorkflow(true, sharedConcurrency(definition.GroupRoundRobin, most, "'all'"))
		f.name = name
		return f
	}
	b := newSharedLimitCluster(t, []string{"w", "v"}, nil, true)
	b.registerWorkflowWithLimits(flow("w", 1))
	for _, run := range []string{"a", "b", "c", "d"} {
		b.triggerWithInput(run, "w", "")
	}
	b.expectRunStates("ASSIGNED WAITS WAITS WAITS", "a", "b", "c", "d")
	b.advance(time.Second)
	b.registerWorkflowWithLimits(flow("v", 2))
	b.expectRunStates("ASSIGNED ASSIGNED WAITS WAITS", "a", "b", "c", "d")
	if why := fsm.WaitReason(b.m.Peek(), b.task("c")); fmt.Sprint(why.Args[:4]) != "[seats 2 all 2]" {
		t.Errorf("run c waits because of %+v, want the shared limit seats with 2 places", why)
	}
	b.advance(time.Second)
	b.registerWorkflowWithLimits(flow("w", 3))
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED WAITS", "a", "b", "c", "d")
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}}) // now v is the latest workflow that declares the limit, so its size applies
	for _, run := range []string{"a", "b"} {
		b.reportTaskRun("completed", run, -1, "")
	}
	b.expectRunStates("ASSIGNED ASSIGNED", "c", "d")
	b.triggerWithInput("e", "v", "")
	b.expectRunStates("WAITS", "e")
	verifyReplay(t, b)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "v", taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.expectRunStates("ASSIGNED", "e") // the limit is no longer declared
	verifyReplay(t, b)
}

// A definition that is registered again counts as the latest, even if it is an earlier version.
func TestEarlierDefinitionSetsSharedLimit(t *testing.T) {
	b := newSharedLimitCluster(t, []string{"w", "v"}, nil, true)
	flow := func(name string, most int32) limitedWorkflow {
		f := oneLimitWorkflow(true, sharedConcurrency(definition.GroupRoundRobin, most, "'all'"))
		f.name = name
		return f
	}
	for _, f := range []limitedWorkflow{flow("w", 3), flow("w", 1), flow("v", 1)} {
		b.registerWorkflowWithLimits(f)
	}
	for _, run := range []string{"a", "b", "c", "d"} {
		b.triggerWithInput(run, "w", "")
	}
	b.expectRunStates("ASSIGNED WAITS WAITS WAITS", "a", "b", "c", "d")
	b.registerWorkflowWithLimits(flow("w", 3))
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED WAITS", "a", "b", "c", "d")
	verifyReplay(t, b)
}

// A run with two shared limits waits at one of them. When the second limit was raised, the run used to keep waiting.
func TestRaisedSecondSharedLimit(t *testing.T) {
	for raised := range 2 {
		b := newSharedLimitCluster(t, []string{"w"}, nil, true)
		flow := func(most ...int32) limitedWorkflow {
			f := oneLimitWorkflow(true, sharedConcurrency(definition.GroupRoundRobin, most[0], "'all'"))
			desks := sharedConcurrency(definition.GroupRoundRobin, most[1], "'all'")
			desks.Name = "desks"
			f.taskLimits[0] = append(f.taskLimits[0], desks)
			return f
		}
		most := []int32{10, 10}
		most[raised] = 1
		b.registerWorkflowWithLimits(flow(most...))
		b.triggerWithInput("a", "w", "")
		b.triggerWithInput("b", "w", "")
		b.expectRunStates("ASSIGNED WAITS", "a", "b")
		b.registerWorkflowWithLimits(flow(10, 10))
		b.expectRunStates("ASSIGNED ASSIGNED", "a", "b")
		verifyReplay(t, b)
	}
}

// If one workflow computes the limit, but has no runs, the fixed number of the other workflow applies. Without runs,
// the limit used to have only one place.
func TestSharedLimitWithoutComputedValue(t *testing.T) {
	computed := sharedConcurrency(definition.GroupRoundRobin, 1, "'all'")
	computed.MaxRunsExpression = "input.seats"
	b := newSharedLimitCluster(t, []string{"w", "v"}, map[string]*limpetv1.Concurrency{"w": sharedConcurrency(definition.GroupRoundRobin, 2, "'all'")}, true)
	f := oneLimitWorkflow(true, computed)
	f.name = "v"
	b.registerWorkflowWithLimits(f)
	for _, run := range []string{"a", "b", "c"} {
		b.triggerWithInput(run, "w", "")
	}
	b.expectRunStates("ASSIGNED ASSIGNED WAITS", "a", "b", "c")
	b.triggerWithInput("d", "v", `{"seats":3}`)
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED", "a", "b", "c")
	verifyReplay(t, b)
}

// The position in the queue counts the runs of all workflows that share the limit.
func TestSharedLimitReasonHasQueuePosition(t *testing.T) {
	l := sharedConcurrency(definition.GroupRoundRobin, 1, "'all'")
	b := newSharedLimitCluster(t, []string{"w", "v"}, map[string]*limpetv1.Concurrency{"w": l, "v": l}, true)
	for i, flow := range []string{"w", "v", "v", "v", "w", "w", "w"} {
		b.triggerWithInput(fmt.Sprint("r", i), flow, "")
	}
	v := b.m.View()
	if n := v.CountLimitQueue(b.task("r6")); n.Older+n.HigherPriority < 3 || n.Older+n.HigherPriority > 5 || n.All > 6 || n.All < 4 {
		t.Errorf("the last of six waiting runs has the position %+v; want it behind the runs of both workflows", n)
	}
	for line := range v.LimitSummaries(10) {
		if line.Name != "seats" {
			t.Errorf("the limits with waiting runs include %+v, want only the shared limit seats", line)
		}
	}
}

// If an expression computes the size of a shared limit, the newest run with a key determines the size for this key,
// whatever its workflow.
func TestASharedLimitMayBeComputed(t *testing.T) {
	l := sharedConcurrency(definition.GroupRoundRobin, 1, "'all'")
	l.MaxRunsExpression = "input.seats"
	b := newSharedLimitCluster(t, []string{"w", "v"}, map[string]*limpetv1.Concurrency{"w": l, "v": l}, true)
	b.triggerWithInput("a", "w", `{"seats":1}`)
	b.triggerWithInput("b", "w", `{"seats":1}`)
	b.expectRunStates("ASSIGNED WAITS", "a", "b")
	b.triggerWithInput("c", "v", `{"seats":2}`)
	if got := b.runStates("b", "c"); got != "ASSIGNED WAITS" && got != "WAITS ASSIGNED" {
		t.Errorf("with a second place the runs b and c are %s, want one of them assigned", got)
	}
	verifyReplay(t, b)
}

func TestInvalidSharedLimitIsRefused(t *testing.T) {
	one, two, waits := sharedConcurrency(definition.CancelNewest, 1, "'all'"), sharedConcurrency(definition.CancelNewest, 2, "'all'"), sharedConcurrency(definition.GroupRoundRobin, 1, "'all'")
	nameless := sharedConcurrency(definition.CancelNewest, 1, "'all'")
	nameless.Name = " "
	own := concurrencyLimit(definition.GroupRoundRobin, 7, "'all'")
	own.Name = "seats"
	type limits = []*limpetv1.Concurrency
	for name, c := range map[string]struct {
		run, a, b, fails limits
		want             string
	}{
		"two tasks share it":                             {nil, limits{one}, limits{own, one}, nil, ""},
		"two tasks with other keys":                      {nil, limits{one}, limits{sharedConcurrency(definition.CancelNewest, 1, "input.user")}, nil, ""},
		"a task with two keys":                           {nil, limits{one, sharedConcurrency(definition.CancelNewest, 1, "input.user")}, nil, nil, `INVALID tasks[0].concurrency[1].name "seats": SHARED_LIMIT_TWICE`},
		"without a name":                                 {limits{own, nameless}, nil, nil, nil, `INVALID concurrency[1].name " ": MUST_NOT_BE_EMPTY/SHARED_LIMIT`},
		"for a task, without a name":                     {nil, nil, limits{nameless}, nil, `INVALID tasks[1].concurrency[0].name " ": MUST_NOT_BE_EMPTY/SHARED_LIMIT`},
		"for the run and for its task":                   {limits{one}, nil, limits{one}, nil, `INVALID tasks[1].concurrency[0].name "seats": SHARED_LIMIT_TWICE/RUN_AND_TASK`},
		"with two numbers":                               {nil, limits{one}, limits{two}, nil, `INVALID tasks[1].concurrency[0].name "seats": SHARED_LIMIT_TWICE`},
		"with two strategies":                            {nil, limits{one}, nil, limits{waits}, `INVALID on_failure_task.concurrency[0].name "seats": SHARED_LIMIT_TWICE`},
		"with another strategy than in another workflow": {nil, limits{waits}, nil, nil, `CONFLICT concurrency.limit_strategy "GROUP_ROUND_ROBIN": SHARED_LIMIT_AT_ODDS(v, seats, CANCEL_NEWEST)`},
		"for runs, but for a task in another workflow":   {limits{one}, nil, nil, nil, `CONFLICT concurrency.name "seats": SHARED_LIMIT_AT_ODDS/RUN_AND_TASK(v)`},
	} {
		t.Run(name, func(t *testing.T) {
			b := newSharedLimitCluster(t, nil, map[string]*limpetv1.Concurrency{"v": two}, true)
			d := exampleDefinition()
			d.Concurrency, d.Tasks[0].Concurrency, d.Tasks[1].Concurrency, d.OnFailure.Concurrency = c.run, c.a, c.b, c.fails
			got := ""
			if no := fsm.CheckDefinition(marshal(t, d)); no != nil {
				got = describeRefusal(no)
			} else if no := b.apply(putDefinition(b, d)).Refusal; no != nil {
				got = describeRefusal(no)
			}
			if !matches(got, c.want) {
				t.Errorf("the definition returns\n%s, want\n%s", got, c.want)
			}
		})
	}
}

// A workflow may change the strategy of a shared limit that no other workflow uses. It remains the same limit.
func TestChangeStrategyOfSharedLimit(t *testing.T) {
	b := newSharedLimitCluster(t, []string{"w"}, map[string]*limpetv1.Concurrency{"w": sharedConcurrency(definition.GroupRoundRobin, 1, "'all'")}, true)
	b.triggerWithInput("a", "w", "")
	b.triggerWithInput("b", "w", "")
	b.registerWorkflowWithLimits(oneLimitWorkflow(true, sharedConcurrency(definition.CancelNewest, 1, "'all'")))
	b.triggerWithInput("c", "w", "")
	b.expectRunStates("ASSIGNED WAITS CANCELLED", "a", "b", "c")
	b.reportTaskRun("completed", "a", -1, "")
	b.expectRunStates("ASSIGNED", "b")
	verifyReplay(t, b)
}

// A run and a child are admitted at once, and wait in the same queue of the scheduler. Another workflow takes the shared
// place, so the run must wait again. The child behind it can still use the place of its parent.
func TestChildStartsWhenRunBeforeItIsHeldBack(t *testing.T) {
	b := newTestCluster(t)
	for name, own := range map[string]int32{"w": 1, "v": 2} {
		f := oneLimitWorkflow(true, sharedConcurrency(definition.GroupRoundRobin, 2, "'all'"))
		f.name, f.taskLimits[0] = name, append(f.taskLimits[0], concurrencyLimit(definition.GroupRoundRobin, own, "'all'"))
		b.registerWorkflowWithLimits(f)
	}
	b.registerNamedWorker("one", 10, nil, "w:t0", "v:t0")
	b.attach("one", "n1")
	b.triggerWithInput("first", "w", "")
	b.triggerWithInput("parent", "v", "")
	b.triggerWithInput("older", "v", "")
	b.triggerWithInput("newer", "w", "")
	parent := b.task("parent")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("child"), Workflow: "w", ParentRunId: string(parent.Run), ParentTaskRunId: string(parent.ID)})
	b.expectRunStates("WAITS WAITS WAITS", "older", "newer", "child")
	b.reportTaskRun("completed", "first", -1, "")
	b.expectRunStates("ASSIGNED WAITS ASSIGNED", "older", "newer", "child")
}

// The first run has no place when its grandchild is created. When it has taken the place again, it waits for the grandchild.
func TestGrandchildGetsExtraPlaceOfAncestorBetweenAttempts(t *testing.T) {
	b := newTestCluster(t)
	for _, name := range []string{"w", "v"} {
		f := oneLimitWorkflow(true, concurrencyLimit(definition.GroupRoundRobin, 1, "'all'"))
		f.name, f.retries = name, 1
		b.registerWorkflowWithLimits(f)
		b.registerNamedWorker("for-"+name, 10, nil, name+":t0")
		b.attach("for-"+name, "n1")
	}
	startChild := func(name, workflow, of string) {
		parent := b.task(of)
		b.trigger(&limpetv1.RunSpec{RunId: b.id(name), Workflow: workflow, ParentRunId: string(parent.Run), ParentTaskRunId: string(parent.ID)})
	}
	b.triggerWithInput("first", "w", "")
	startChild("child", "v", "first")
	b.loseWorker("for-w")
	startChild("grandchild", "w", "child")
	b.attach("for-w", "n1")
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED", "first", "child", "grandchild")
	verifyReplay(t, b)
}

// limitsFormCycle reports whether parents block each other's children at several limits, like threads that take two locks
// in opposite orders. No child could start then without exceeding a limit. It returns false if a child waits only because
// of its own ancestors. held contains the assigned task runs, which all wait for children.
func limitsFormCycle(v state.View, held []*state.TaskRun) (hasCycle bool) {
	for child := range v.Runs(false) {
		t := v.MustTaskRun(child.Tasks[0])
		if parent, ok := v.TaskRun(child.ParentTaskRun); !ok || !parent.Status.Held() || t.Status != state.Queued {
			continue
		}
		isAncestor := map[state.TaskRunID]bool{}
		for p, ok := v.TaskRun(child.ParentTaskRun); ok && !p.Status.Final(); p, ok = v.TaskRun(v.MustRun(p.Run).ParentTaskRun) {
			isAncestor[p.ID] = true
		}
		hasOwnLimit := slices.ContainsFunc(v.Task(t).Limits, func(l definition.Limit) bool { return l.Name == "" })
		hasRival := hasOwnLimit && slices.ContainsFunc(held, func(o *state.TaskRun) bool { return o.Version == t.Version && !isAncestor[o.ID] })
		siblingHasPlace := false
		for o := range v.Runs(false) {
			c, ok := v.Claim(limitstate.RunClaim(o.ID))
			hasPlace := ok && c.Stage == limitstate.Holding || v.MustTaskRun(o.Tasks[0]).Status.Held()
			siblingHasPlace = siblingHasPlace || o.ID != child.ID && o.ParentTaskRun == child.ParentTaskRun && hasPlace
		}
		if !hasRival && !siblingHasPlace {
			return false
		}
		hasCycle = hasCycle || hasRival
	}
	return hasCycle
}

// For each key, a shared limit never has more assigned runs than it allows. All runs that a worker can run must end at
// last, even if other runs have no suitable worker.
func TestSharedLimitInvariants(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		draw := func(to int, of string) int { return rapid.IntRange(0, to).Draw(r, of) }
		most := 1 + draw(2, "most")
		strategy := []definition.LimitStrategy{
			definition.GroupRoundRobin, definition.GroupRoundRobin, definition.CancelInProgress, definition.CancelNewest, definition.CancelQueuedExceptNewest,
		}[draw(4, "strategy")]
		b, names, ofTask := newTestCluster(t), []string{"w", "v", "u"}, draw(1, "of the task") == 0
		b.evaluatesKeys = draw(1, "judges") == 0
		for _, name := range names {
			f := oneLimitWorkflow(ofTask, sharedConcurrency(strategy, int32(most), "'all'"))
			if f.name, f.sticky, f.retries = name, limpetv1.Strategy(draw(2, "sticky")), 20; draw(1, "another") == 0 {
				f.taskLimits[0] = append(f.taskLimits[0], concurrencyLimit(definition.GroupRoundRobin, 2, "'all'"))
			}
			b.registerWorkflowWithLimits(f)
		}
		workers := []string{"one", "two"}
		for _, w := range workers {
			b.registerNamedWorker(w, 40, nil, "w:t0", "v:t0") // the actions of u have no worker
			b.attach(w, "n1")
		}
		served := map[string]bool{}
		check := func() (held []*state.TaskRun) {
			for t := range b.m.Peek().TaskRuns() {
				if t.Status.Held() {
					held = append(held, t)
				}
			}
			lent := 0
			for _, x := range held {
				for _, id := range []limitstate.ClaimID{limitstate.RunClaim(x.Run), limitstate.TaskRunClaim(x.ID)} {
					if c, ok := b.m.Peek().Claim(id); ok && len(c.BorrowedKeys()) > 0 {
						lent++
					}
				}
			}
			if len(held) > most+lent {
				r.Fatalf("%d runs are assigned, %d of them with the place of an ancestor, but the limit is %d", len(held), lent, most)
			}
			return held
		}
		for i := range 30 {
			held := check()
			switch draw(6, "act") {
			case 0, 1, 2:
				flow := draw(2, "workflow")
				if strategy.String() != "GROUP_ROUND_ROBIN" {
					flow = draw(1, "served") // with other strategies, a run without a worker keeps its place
				}
				b.triggerWithInput(fmt.Sprint("r", i), names[flow], "")
				served[b.id(fmt.Sprint("r", i))] = flow < 2
			case 3:
				if len(held) > 0 {
					b.apply(reportCommand([]string{"completed", "failed"}[draw(1, "end")], string(held[draw(len(held)-1, "which")].ID), -1, ""))
				}
			case 4:
				b.loseWorker(workers[draw(1, "worker")])
			case 5:
				b.attach(workers[draw(1, "worker")], "n1")
			case 6:
				if len(held) == 0 || strategy != definition.GroupRoundRobin { // with other strategies, children share a place at the same time, or cancel each other
					break
				}
				name, parent := fmt.Sprint("r", i), held[draw(len(held)-1, "parent")]
				served[b.id(name)] = true
				b.trigger(&limpetv1.RunSpec{RunId: b.id(name), Workflow: names[draw(1, "served")], ParentRunId: string(parent.Run), ParentTaskRunId: string(parent.ID), ChildKey: name})
			}
		}
		for _, w := range workers {
			b.attach(w, "n1")
		}
		for held := check(); len(held) > 0; held = check() {
			waits := map[state.TaskRunID]bool{} // whether a task run waits for its children
			for x := range b.m.Peek().Runs(true) {
				waits[x.ParentTaskRun] = waits[x.ParentTaskRun] || !x.Status.Final()
			}
			ending := slices.DeleteFunc(slices.Clone(held), func(t *state.TaskRun) bool { return waits[t.ID] })
			if len(ending) == 0 {
				if !limitsFormCycle(b.m.Peek(), held) {
					r.Fatal("all assigned runs wait for children that wait for a place")
				}
				ending = held[:1] // only a timeout ends such a cycle
			}
			for _, x := range ending {
				b.apply(reportCommand("completed", string(x.ID), -1, ""))
			}
		}
		for x := range b.m.Peek().Runs(true) {
			if served[string(x.ID)] && !x.Status.Final() {
				r.Errorf("run %s never ends: %+v", x.ID, fsm.WaitReason(b.m.Peek(), b.task(b.nameOf(string(x.ID)))))
			}
		}
		verifyReplay(t, b)
	})
}
