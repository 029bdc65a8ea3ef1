package fsm_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func concurrencyLimit(strategy definition.LimitStrategy, maxRuns int32, expression string) *limpetv1.Concurrency {
	return &limpetv1.Concurrency{Expression: expression, MaxRuns: maxRuns, Strategy: int32(strategy)}
}

// limitedWorkflow is a workflow whose tasks run one after the other, with concurrency limits for the run and for each
// task.
type limitedWorkflow struct {
	name       string
	sticky     limpetv1.Strategy
	limits     []*limpetv1.Concurrency
	taskLimits [][]*limpetv1.Concurrency
	// retries and backoff apply to each task; backoff is in seconds.
	retries, backoff int
	scheduleTimeout  time.Duration // the schedule timeout of each task
}

// oneLimitWorkflow returns a workflow "w" with one task. The limit l belongs to the task if ofTask is true, and
// otherwise to the workflow.
func oneLimitWorkflow(ofTask bool, l *limpetv1.Concurrency) limitedWorkflow {
	f := limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}}
	if ofTask {
		f.taskLimits[0] = []*limpetv1.Concurrency{l}
	} else {
		f.limits = []*limpetv1.Concurrency{l}
	}
	return f
}

func (b *testCluster) registerWorkflowWithLimits(f limitedWorkflow) {
	b.t.Helper()
	def := &limpetv1.WorkflowDefinition{Name: f.name, Sticky: f.sticky, Concurrency: f.limits}
	for i, limits := range f.taskLimits {
		t := &limpetv1.TaskDefinition{
			Name: fmt.Sprint("t", i), Action: fmt.Sprint(f.name, ":t", i), Concurrency: limits, Retries: int32(f.retries), BackoffFactorMilli: int64(f.backoff) * 1000,
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}, ScheduleTimeout: int64(cmp.Or(f.scheduleTimeout, time.Hour)),
		}
		if i > 0 {
			t.Parents = []string{fmt.Sprint("t", i-1)}
		}
		def.Tasks = append(def.Tasks, t)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, def),
	}}})
}

// triggerForUser triggers a run of the workflow "w". The input of the run contains the user.
func (b *testCluster) triggerForUser(run, user string) {
	b.t.Helper()
	if res := b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Input: fmt.Appendf(nil, `{"user":%q}`, user)}); res.Refusal != nil {
		b.t.Fatalf("run %s: %v", run, res.Refusal)
	}
}

// runStates returns the status of each run. For an unfinished run, this is the status of its first unfinished task, or
// WAITS if a concurrency limit holds the task back.
func (b *testCluster) runStates(names ...string) string {
	b.t.Helper()
	var out []string
	for _, name := range names {
		r, _ := b.m.Peek().Run(state.RunID(b.id(name)))
		s := r.Status.String()
		for _, id := range r.Tasks {
			if t, _ := b.m.Peek().TaskRun(id); !r.Status.Final() && !t.Status.Final() {
				s = t.Status.String()
				if t.WaitsForLimit {
					s = "WAITS"
				}
				break
			}
		}
		out = append(out, s)
	}
	return strings.Join(out, " ")
}

func (b *testCluster) expectRunStates(want string, names ...string) {
	b.t.Helper()
	if got := b.runStates(names...); got != want {
		b.t.Errorf("%v are\n%s, want\n%s", names, got, want)
	}
}

func TestLimitStrategies(t *testing.T) {
	for _, c := range []struct {
		strategy      definition.LimitStrategy
		after3, after string // expected states of three runs with the same key: after their triggers (after3), and after the run called ends has completed (after)
		ends          string
	}{
		{definition.GroupRoundRobin, "ASSIGNED WAITS WAITS", "COMPLETED ASSIGNED WAITS", "a"},
		{definition.CancelInProgress, "CANCELLED CANCELLED ASSIGNED", "CANCELLED CANCELLED COMPLETED", "c"},
		{definition.CancelNewest, "ASSIGNED CANCELLED CANCELLED", "COMPLETED CANCELLED CANCELLED", "a"},
		{definition.CancelQueuedExceptNewest, "ASSIGNED CANCELLED WAITS", "COMPLETED CANCELLED ASSIGNED", "a"},
		{definition.CancelQueuedExceptOldest, "ASSIGNED WAITS CANCELLED", "COMPLETED ASSIGNED CANCELLED", "a"},
	} {
		for _, of := range []string{"the run, found by the leader", "the run, found by the node", "the task"} {
			t.Run(fmt.Sprintf("%s/of %s", c.strategy, of), func(t *testing.T) {
				b, ofTask := newTestCluster(t), of == "the task"
				b.evaluatesKeys = of == "the run, found by the node"
				b.registerWorkflowWithLimits(oneLimitWorkflow(ofTask, concurrencyLimit(c.strategy, 1, "input.user")))
				b.registerNamedWorker("one", 10, nil, "w:t0")
				b.attach("one", "n1")
				for _, run := range []string{"a", "b", "c"} {
					b.triggerForUser(run, "ada")
				}
				b.triggerForUser("other", "bob")
				b.expectRunStates(c.after3+" ASSIGNED", "a", "b", "c", "other")
				b.reportTaskRun("completed", c.ends, -1, "")
				b.expectRunStates(c.after, "a", "b", "c")
				verifyReplay(t, b)
			})
		}
	}
}

// A new version shares the limits of the old one. Otherwise, each limit would double while a new version is rolled out.
func TestANewVersionDoesNotDoubleALimit(t *testing.T) {
	b := newTestCluster(t)
	flow := limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil}}
	b.registerWorkflowWithLimits(flow)
	b.registerNamedWorker("one", 10, nil, "w:t0", "w:t1")
	b.attach("one", "n1")
	b.triggerForUser("a", "")
	flow.taskLimits = append(flow.taskLimits, nil)
	b.registerWorkflowWithLimits(flow)
	b.triggerForUser("b", "")
	b.triggerForUser("c", "")
	b.triggerForUser("d", "")
	b.expectRunStates("ASSIGNED WAITS WAITS WAITS", "a", "b", "c", "d")
	flow.limits[0].MaxRuns = 3 // applies at once, also to waiting runs
	b.registerWorkflowWithLimits(flow)
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED WAITS", "a", "b", "c", "d")
	flow.limits[0].MaxRuns = 1 // does not cancel runs that have started
	b.registerWorkflowWithLimits(flow)
	b.reportTaskRun("completed", "a", -1, "")
	b.expectRunStates("COMPLETED ASSIGNED ASSIGNED WAITS", "a", "b", "c", "d")
	flow.limits = nil // all waiting runs start
	b.registerWorkflowWithLimits(flow)
	b.expectRunStates("COMPLETED ASSIGNED ASSIGNED ASSIGNED", "a", "b", "c", "d")
	verifyReplay(t, b)
}

// Registering an earlier definition again creates no new version, but its limits must apply at once.
func TestEarlierDefinitionRestoresItsLimits(t *testing.T) {
	b := newTestCluster(t)
	flow := func(most int32) limitedWorkflow {
		return limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, most, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil}}
	}
	b.registerWorkflowWithLimits(flow(3))
	b.registerWorkflowWithLimits(flow(1))
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	for _, run := range []string{"a", "b", "c"} {
		b.triggerForUser(run, "")
	}
	b.expectRunStates("ASSIGNED WAITS WAITS", "a", "b", "c")
	b.registerWorkflowWithLimits(flow(3))
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED", "a", "b", "c")
	verifyReplay(t, b)
}

func TestLimitsWithDifferentStrategiesAreSeparate(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}, limits: []*limpetv1.Concurrency{
		concurrencyLimit(definition.GroupRoundRobin, 3, "'all'"), concurrencyLimit(definition.CancelNewest, 2, "'all'"),
	}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	for _, run := range []string{"a", "b", "c"} {
		b.triggerForUser(run, "")
	}
	b.expectRunStates("ASSIGNED ASSIGNED CANCELLED", "a", "b", "c")
	verifyReplay(t, b)
}

func TestRunReleasesPlaceWhileWorkerIsAway(t *testing.T) {
	b := newTestCluster(t)
	one := []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'gpu'")}
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", sticky: limpetv1.Strategy_STRATEGY_HARD, taskLimits: [][]*limpetv1.Concurrency{nil, one}})
	for _, w := range []string{"one", "two"} {
		b.registerNamedWorker(w, 1, nil, "w:t0", "w:t1")
		b.attach(w, "n1")
	}
	b.triggerForUser("a", "")
	b.triggerForUser("b", "")
	away := b.nameOf(string(b.task("a.t0").Worker))
	b.reportTaskRun("completed", "a.t0", -1, "")
	b.loseWorker(away) // the second task of run a holds the place; it now waits for the lost worker, and gives the place back
	b.reportTaskRun("completed", "b.t0", -1, "")
	if w := b.task("b.t1"); w.Status != state.Assigned {
		t.Errorf("the second task of run b is %s, held back by its limit: %t; want it assigned", w.Status, w.WaitsForLimit)
	}
	b.reportTaskRun("completed", "b.t1", -1, "")
	b.attach(away, "n1")
	if w := b.task("a.t1"); w.Status != state.Assigned || b.nameOf(string(w.Worker)) != away {
		t.Errorf("after the worker is back, the task of run a is %s on %s, want it assigned to its pinned worker", w.Status, b.nameOf(string(w.Worker)))
	}
	verifyReplay(t, b)
}

func TestPlacesBetweenAttempts(t *testing.T) {
	for _, c := range []struct {
		strategy definition.LimitStrategy
		backoff  int
		want     string
	}{
		{definition.GroupRoundRobin, 0, "ASSIGNED WAITS"},    // the next attempt starts at once and keeps the place
		{definition.GroupRoundRobin, 10, "BACKOFF ASSIGNED"}, // a task run in backoff gives its place back
		{definition.CancelNewest, 10, "BACKOFF CANCELLED"},   // this strategy still counts the run in backoff
	} {
		b := newTestCluster(t)
		b.registerWorkflowWithLimits(limitedWorkflow{name: "w", retries: 3, backoff: c.backoff, taskLimits: [][]*limpetv1.Concurrency{{concurrencyLimit(c.strategy, 1, "'all'")}}})
		b.registerNamedWorker("one", 10, nil, "w:t0")
		b.attach("one", "n1")
		b.triggerForUser("a", "")
		b.reportTaskRun("failed", "a", -1, "no")
		b.triggerForUser("b", "")
		b.expectRunStates(c.want, "a", "b")
		verifyReplay(t, b)
	}
}

// A run that a limit cancels names the new run as the reason, because no user asked for the cancel.
func TestCancelByLimitNamesTheNewRun(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.CancelInProgress, 1, "input.user")}, taskLimits: [][]*limpetv1.Concurrency{nil, nil}})
	b.triggerForUser("a", "ada")
	b.triggerForUser("b", "ada")
	first := b.task("a.t0")
	if first.Cause != cause.DisplacedByLimit || first.Cause.CancelledOnPurpose() || first.Why == nil || first.Why.Args[0] != b.id("b") || first.Why.Args[1] != "ada" {
		t.Errorf("run a was cancelled because of %s %+v, want run b as the reason", first.Cause, first.Why)
	}
	if why := fsm.WaitReason(b.m.Peek(), b.task("b.t0")); why.Code != cause.NoWorkerRegistered {
		t.Errorf("run b waits because of %+v, want the missing worker", why)
	}
}

func TestLimitReasonNamesTheHolder(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", scheduleTimeout: 5 * time.Second, limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("a", "ada")
	b.reportTaskRun("started", "a", -1, "")
	b.triggerForUser("b", "ada")
	why := fsm.WaitReason(b.m.Peek(), b.task("b"))
	if want := []string{"input.user", "1", "ada", "1", b.id("a")}; why.Code != cause.LimitFull || !slices.Equal(why.Args, want) {
		t.Errorf("run b waits because of %s %q, want %q", why.Code, why.Args, want)
	}
	b.advance(5 * time.Second)
	if x := b.task("b"); x.Status != state.Failed || x.Cause != cause.ScheduleTimeout || x.Why.Causes[0].Code != cause.LimitFull {
		t.Errorf("after its schedule timeout the task is %s because of %+v, want it failed because the limit was full", x.Status, x.Why)
	}
}

func TestInvalidLimitKeyFailsRun(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.nobody")}, taskLimits: [][]*limpetv1.Concurrency{nil, nil}})
	b.triggerForUser("a", "ada")
	if x := b.task("a.t0"); x.Status != state.Failed || x.Cause != cause.LimitKeyBroken || !strings.Contains(x.Why.Args[1], "no such key") {
		t.Errorf("the task is %s because of %+v, want it failed", x.Status, x.Why)
	}
	b.expectRunStates("FAILED", "a")
	verifyReplay(t, b)
}

// If a child has the same key as its parent, it shares the parent's place. Otherwise, the parent would wait forever for
// the child, and the child for the place.
func TestAChildSharesThePlaceOfItsParent(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("parent", "")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("child"), Workflow: "w", ParentRunId: b.id("parent"), ParentTaskRunId: string(b.task("parent").ID), ChildKey: "k"})
	b.triggerForUser("other", "")
	b.expectRunStates("ASSIGNED ASSIGNED WAITS", "parent", "child", "other")
	verifyReplay(t, b)
}

func TestAReplayCountsAsTheNewest(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.CancelInProgress, 1, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("a", "")
	b.triggerForUser("b", "")
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{b.id("a")}}}})
	b.expectRunStates("ASSIGNED CANCELLED", "a", "b")
	verifyReplay(t, b)
}

// No key ever has more assigned runs than its limit allows. A free place always goes to a waiting run, and all runs end
// at last.
func TestConcurrencyLimitInvariants(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		b := newTestCluster(t)
		draw := func(to int, of string) int { return rapid.IntRange(0, to).Draw(r, of) }
		b.evaluatesKeys = draw(1, "judges") == 0
		most := map[string]int{}
		limits := func(at string) (out []*limpetv1.Concurrency) {
			for i, expression := range []string{"'all'", "input.user"}[:draw(2, "limits")] {
				n := 1 + draw(2, "max")
				most[fmt.Sprint(at, i)] = n
				strategies := []definition.LimitStrategy{
					definition.GroupRoundRobin, definition.GroupRoundRobin, definition.GroupRoundRobin, definition.CancelInProgress, definition.CancelNewest,
					definition.CancelQueuedExceptNewest, definition.CancelQueuedExceptOldest,
				}
				out = append(out, concurrencyLimit(strategies[draw(6, "strategy")], int32(n), expression))
			}
			return out
		}
		f := limitedWorkflow{name: "w", sticky: limpetv1.Strategy(draw(2, "sticky")), retries: 20, backoff: draw(2, "backoff"), limits: limits("run")}
		for i := range 1 + draw(1, "tasks") {
			f.taskLimits = append(f.taskLimits, limits(fmt.Sprint("t", i)))
		}
		b.registerWorkflowWithLimits(f)
		workers := []string{"one", "two"}
		for _, w := range workers {
			b.registerNamedWorker(w, int32(1+draw(3, "slots")), nil, "w:t0", "w:t1")
			b.attach(w, "n1")
		}
		users := map[string]string{}
		held := func() (out []*state.TaskRun) {
			for t := range b.m.Peek().TaskRuns() {
				if t.Status.Held() {
					out = append(out, t)
				}
			}
			return out
		}
		check := func() {
			runs, used := map[state.RunID]bool{}, map[string]int{}
			count := func(at, user string) {
				used[at+"0"]++
				used[at+"1/"+user]++
			}
			for _, x := range held() {
				user := users[string(x.Run)]
				count(fmt.Sprint("t", x.Index), user)
				if !runs[x.Run] {
					runs[x.Run] = true
					count("run", user)
				}
			}
			for at, n := range used {
				name, _, _ := strings.Cut(at, "/")
				if allowed, limited := most[name]; limited && n > allowed {
					r.Fatalf("%s: %d are assigned, but the limit is %d", at, n, allowed)
				}
			}
		}
		for i := range 30 {
			switch draw(8, "act") {
			case 0, 1, 2:
				run, user := fmt.Sprint("r", i), []string{"ada", "bob"}[draw(1, "user")]
				users[b.id(run)] = user
				b.triggerForUser(run, user)
			case 3, 4:
				if all := held(); len(all) > 0 {
					b.apply(reportCommand([]string{"completed", "failed", "cancelled"}[draw(2, "end")], string(all[draw(len(all)-1, "which")].ID), -1, ""))
				}
			case 5:
				b.loseWorker(workers[draw(1, "worker")])
			case 6:
				b.attach(workers[draw(1, "worker")], "n1")
			case 7:
				b.advance(3 * time.Second)
			case 8:
				c := &limpetv1.ReplayTasks{TenantId: testTenant}
				for x := range b.m.Peek().Runs(draw(1, "newest first") == 0) {
					c.Ids = append(c.Ids, string(x.Tasks[draw(len(x.Tasks)-1, "task")]))
					break
				}
				b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: c}})
			}
			check()
		}
		for _, w := range workers {
			b.attach(w, "n1")
		}
		for i := 0; b.m.Peek().Counts().LiveRuns > 0; i++ {
			all := held()
			for _, x := range all {
				b.apply(reportCommand("completed", string(x.ID), -1, ""))
				check()
			}
			if len(all) == 0 {
				if i > 200 {
					for x := range b.m.Peek().TaskRuns() {
						if !x.Status.Final() {
							c, _ := b.m.Peek().Claim(limitstate.RunClaim(x.Run))
							r.Errorf("task run %s is %s, held back by its limit: %t, and waits because of %+v; its run claims %+v; want it to end", x.ID, x.Status, x.WaitsForLimit, fsm.WaitReason(b.m.Peek(), x), c)
						}
					}
					r.Fatalf("%d runs never end", b.m.Peek().Counts().LiveRuns)
				}
				b.advance(time.Second)
			}
		}
		if n := tables.Get(b.m.Peek(), "claims").Addr().MethodByName("Len").Call(nil)[0].Int() + tables.Get(b.m.Peek(), "claimCounts").Addr().MethodByName("Len").Call(nil)[0].Int(); n != 0 {
			r.Fatalf("%d claims or keys are left after all runs have ended", n)
		}
		verifyReplay(t, b)
	})
}

// Long keys are cut, because the state stores a key for each waiting run. Keys that differ only at the end must stay
// different.
func TestLongLimitKeysStayDifferent(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	long := strings.Repeat("é", 500)
	b.triggerForUser("a", long+"a")
	b.triggerForUser("b", long+"b")
	b.triggerForUser("c", long+"a")
	b.expectRunStates("ASSIGNED ASSIGNED WAITS", "a", "b", "c")
	b.triggerForUser("d", "x\ny") // names of queues use line breaks to separate keys, so a line break in a key is a special case
	b.triggerForUser("e", "x y")
	b.expectRunStates("ASSIGNED ASSIGNED", "d", "e")
	if why := fsm.WaitReason(b.m.Peek(), b.task("c")); len(why.Args[2]) > 100 {
		t.Errorf("the stored key has %d bytes, want at most 100", len(why.Args[2]))
	}
}

// registerWorkflowWithEventWait registers a workflow whose only task waits for an event before it is queued.
func (b *testCluster) registerWorkflowWithEventWait(f limitedWorkflow, event string) {
	b.t.Helper()
	def := &limpetv1.WorkflowDefinition{Name: f.name, Concurrency: f.limits, Tasks: []*limpetv1.TaskDefinition{{
		Name: "t0", Action: f.name + ":t0", ScheduleTimeout: int64(time.Hour),
		Conditions: []*limpetv1.Condition{{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: event, Group: "g", Expression: "input.user == 'ada'"}},
	}}}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, def),
	}}})
}

// A run that waited for its event used to be first in the queue of its key, and blocked the runs behind it. The lists
// of waiting runs were then empty, which crashed the node.
func TestRunWaitingForEventDoesNotBlockOthers(t *testing.T) {
	b := newTestCluster(t)
	all := []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}
	b.registerWorkflowWithEventWait(limitedWorkflow{name: "w", limits: all}, "go")
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("a", "")
	b.triggerForUser("b", "")
	b.m.Peek().OldestWait()
	for range b.m.Peek().LimitSummaries(1) {
		t.Error("a run waits for a place, although both runs still wait for their event")
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.nextID(), Key: "go", Payload: []byte(`{"user":"ada"}`)}},
	}}})
	b.expectRunStates("ASSIGNED WAITS", "a", "b")
	b.reportTaskRun("completed", "a", -1, "")
	b.expectRunStates("COMPLETED ASSIGNED", "a", "b")
	verifyReplay(t, b)
}

// When a limit cancelled a run, the on-failure task of the run used to be queued. The limit then cancelled the run
// again, in an endless loop.
func TestCancelByLimitEndsOnFailureTask(t *testing.T) {
	b := newTestCluster(t)
	task := func(name string, patience time.Duration) *limpetv1.TaskDefinition {
		return &limpetv1.TaskDefinition{Name: name, Action: "w:" + name, ScheduleTimeout: int64(patience)}
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(t, &limpetv1.WorkflowDefinition{
			Name: "w", Concurrency: []*limpetv1.Concurrency{concurrencyLimit(definition.CancelQueuedExceptNewest, 1, "'all'")},
			Tasks: []*limpetv1.TaskDefinition{task("t0", time.Second), task("t1", time.Hour)}, OnFailure: task("f", time.Hour),
		}),
	}}})
	b.registerNamedWorker("one", 10, nil, "w:t0", "w:t1", "w:f")
	b.attach("one", "n1")
	b.triggerForUser("a", "")
	b.reportTaskRun("started", "a.t0", -1, "")
	b.triggerForUser("b", "")
	b.advance(time.Second)
	b.triggerForUser("c", "")
	if r, _ := b.m.Peek().Run(state.RunID(b.id("b"))); !r.Status.Final() {
		t.Errorf("the displaced run is %s, want it ended", r.Status)
	}
	verifyReplay(t, b)
}

func TestReplayBeforeKeyIsEvaluated(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("a", "")
	b.reportTaskRun("completed", "a", -1, "")
	again := &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{b.id("a")}}}}
	b.apply(again, again)
	b.expectRunStates("ASSIGNED", "a")
}

// This workflow has a limit for all users, and one for each user. Runs of a busy user used to be first in the queue for
// the common limit, although they had no place at the other one. So they blocked all other users.
func TestBacklogOfOneKeyDoesNotBlockOthers(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 2, "'all'"), concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	for i, user := range []string{"ada", "ada", "ada", "bob", "bob", "bob", "eve"} {
		b.triggerForUser(fmt.Sprint(user, i), user)
	}
	b.expectRunStates("ASSIGNED WAITS WAITS ASSIGNED WAITS WAITS WAITS", "ada0", "ada1", "ada2", "bob3", "bob4", "bob5", "eve6")
	b.reportTaskRun("completed", "ada0", -1, "") // the next run of ada is older than the run of eve
	b.expectRunStates("ASSIGNED WAITS ASSIGNED WAITS", "ada1", "ada2", "bob3", "eve6")
	b.reportTaskRun("completed", "bob3", -1, "")
	b.reportTaskRun("completed", "ada1", -1, "")
	b.reportTaskRun("completed", "bob4", -1, "")
	b.expectRunStates("ASSIGNED ASSIGNED", "ada2", "bob5")
	b.reportTaskRun("completed", "ada2", -1, "")
	b.expectRunStates("ASSIGNED", "eve6")
	verifyReplay(t, b)
}

// Runs that waited for a lost worker used to block all other runs with the same key.
func TestRunsOfLostWorkerDoNotBlockOthers(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", sticky: limpetv1.Strategy_STRATEGY_HARD, taskLimits: [][]*limpetv1.Concurrency{nil, {concurrencyLimit(definition.GroupRoundRobin, 1, "'gpu'")}}})
	for _, w := range []string{"one", "two"} {
		b.registerNamedWorker(w, 30, nil, "w:t0", "w:t1")
		b.attach(w, "n1")
	}
	start := func(run, on string) {
		b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Input: []byte(`{}`), DesiredWorker: b.id(on)})
		b.reportTaskRun("completed", run+".t0", -1, "")
	}
	for i := range 20 {
		start(fmt.Sprint("gone", i), "one")
	}
	start("here", "two")
	b.expectRunStates("ASSIGNED WAITS", "gone0", "here")
	b.changeWorkerMode("one", limpetv1.WorkerMode_WORKER_MODE_PAUSED)
	b.expectRunStates("ASSIGNED WAITS", "gone0", "here") // the task continues on the paused worker
	b.loseWorker("one")
	b.expectRunStates("ASSIGNED", "here")
	b.attach("one", "n1")
	b.changeWorkerMode("one", limpetv1.WorkerMode_WORKER_MODE_ACTIVE)
	b.reportTaskRun("completed", "here.t1", -1, "")
	b.expectRunStates("ASSIGNED", "gone0")
	verifyReplay(t, b)
}

// The place belongs to the first task, which continues on the paused worker. It must keep the place, although the
// second task of its run is queued.
func TestRunningTaskKeepsPlaceWhileAnotherTaskIsQueued(t *testing.T) {
	b := newTestCluster(t)
	task := func(name string, limits ...*limpetv1.Concurrency) *limpetv1.TaskDefinition {
		return &limpetv1.TaskDefinition{Name: name, Action: "w:" + name, Concurrency: limits, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, &limpetv1.WorkflowDefinition{
			Name: "w", Sticky: limpetv1.Strategy_STRATEGY_HARD, Tasks: []*limpetv1.TaskDefinition{task("t0", concurrencyLimit(definition.GroupRoundRobin, 1, "'gpu'")), task("t1")},
		}),
	}}})
	for _, worker := range []string{"one", "two"} {
		b.registerNamedWorker(worker, 1, nil, "w:t0", "w:t1")
		b.attach(worker, "n1")
	}
	b.trigger(&limpetv1.RunSpec{RunId: b.id("a"), Workflow: "w", Input: []byte(`{}`), DesiredWorker: b.id("one")})
	if first, second := b.task("a.t0"), b.task("a.t1"); first.Status != state.Assigned || second.Status != state.Queued {
		t.Fatalf("the tasks of run a are %s and %s, want ASSIGNED and QUEUED", first.Status, second.Status)
	}
	b.trigger(&limpetv1.RunSpec{RunId: b.id("b"), Workflow: "w", Input: []byte(`{}`), DesiredWorker: b.id("two")})
	b.changeWorkerMode("one", limpetv1.WorkerMode_WORKER_MODE_PAUSED)
	if x := b.task("b.t0"); !x.WaitsForLimit {
		t.Errorf("the first task of run b is %s, want it to wait for the place of run a", x.Status)
	}
	verifyReplay(t, b)
}

// After its pin is released, a run may use any worker. Its request for a place used to keep the lost worker, so the run
// never got a place.
func TestRunGetsPlaceAfterItsPinIsReleased(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", sticky: limpetv1.Strategy_STRATEGY_HARD, taskLimits: [][]*limpetv1.Concurrency{nil, {concurrencyLimit(definition.GroupRoundRobin, 1, "'gpu'")}}})
	for _, w := range []string{"one", "two"} {
		b.registerNamedWorker(w, 30, nil, "w:t0", "w:t1")
		b.attach(w, "n1")
	}
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w", Input: []byte(`{}`), DesiredWorker: b.id("one")})
	b.loseWorker("one")
	b.reportTaskRun("completed", "r.t0", -1, "")
	b.apply(releasePin(&scenarioPlayer{testCluster: b}))
	b.expectRunStates("ASSIGNED", "r")
	verifyReplay(t, b)
}

// When a parent ended before its child, the child used to lose its place, and another run started beside it.
func TestChildKeepsPlaceOfFinishedParent(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("parent", "")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("child"), Workflow: "w", ParentRunId: b.id("parent"), ParentTaskRunId: string(b.task("parent").ID), ChildKey: "k"})
	b.triggerForUser("other", "")
	b.reportTaskRun("completed", "parent", -1, "")
	b.expectRunStates("ASSIGNED WAITS", "child", "other")
	b.reportTaskRun("completed", "child", -1, "")
	b.expectRunStates("ASSIGNED", "other")
	verifyReplay(t, b)
}

// A run was replayed while it waited at a limit. It stayed first in the queue although none of its tasks could start
// yet, and blocked the runs behind it.
func TestReplayOfWaitingRunDoesNotBlockOthers(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithEventWait(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}}, "go")
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	event := func() {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.nextID(), Key: "go", Payload: []byte(`{"user":"ada"}`)}},
		}}})
	}
	for _, run := range []string{"a", "b", "c", "d"} {
		b.triggerForUser(run, "")
	}
	event()
	b.expectRunStates("ASSIGNED WAITS WAITS WAITS", "a", "b", "c", "d")
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{b.id("b"), b.id("c")}}}})
	b.reportTaskRun("completed", "a", -1, "")
	b.expectRunStates("COMPLETED BLOCKED BLOCKED ASSIGNED", "a", "b", "c", "d")
	verifyReplay(t, b)
}

// If an expression computes the size of a limit, the newest run with a key determines the size for this key.
func TestALimitMayBeComputed(t *testing.T) {
	b := newTestCluster(t)
	b.now = state.Instant(time.Second)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}, limits: []*limpetv1.Concurrency{
		{Expression: "input.user // who", MaxRuns: 1, MaxRunsExpression: "input.seats", Strategy: int32(definition.GroupRoundRobin)},
	}})
	b.registerNamedWorker("one", 9, nil, "w:t0")
	b.attach("one", "n1")
	for i, in := range []string{`"x","seats":2`, `"x","seats":2`, `"x","seats":2`, `"y","seats":-3`, `"y","seats":0`} {
		b.triggerWithInput(fmt.Sprint(i), "w", `{"user":`+in+`}`)
	}
	b.expectRunStates("ASSIGNED ASSIGNED WAITS ASSIGNED WAITS", "0", "1", "2", "3", "4")
	b.triggerWithInput("5", "w", `{"user":"x","seats":4}`)
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED ASSIGNED WAITS", "0", "1", "2", "5", "4")
	for _, run := range []string{"0", "1", "2", "3", "5"} {
		b.reportTaskRun("completed", run, -1, "{}")
	}
	b.expectRunStates("ASSIGNED", "4")
	b.triggerWithInput("6", "w", `{"user":"x"}`)
	if x := b.task("6"); x.Status != state.Failed || x.Cause != cause.LimitKeyBroken {
		t.Errorf("a run without input.seats is %s because of %s, want it failed", x.Status, x.Cause)
	}
	verifyReplay(t, b)
}

// If a new workflow version adds a MaxRunsExpression, runs that started earlier keep the fixed MaxRuns.
func TestLimitWithNewMaxRunsExpression(t *testing.T) {
	b := newTestCluster(t)
	b.now = state.Instant(time.Second)
	flow := limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}, limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")}}
	b.registerWorkflowWithLimits(flow)
	b.registerNamedWorker("one", 9, nil, "w:t0")
	b.attach("one", "n1")
	for _, run := range []string{"a", "b", "c"} {
		b.triggerForUser(run, "x")
	}
	flow.limits = []*limpetv1.Concurrency{{Expression: "input.user", MaxRuns: 1, MaxRunsExpression: "input.seats", Strategy: int32(definition.GroupRoundRobin)}}
	b.registerWorkflowWithLimits(flow)
	b.expectRunStates("ASSIGNED WAITS WAITS", "a", "b", "c")
	b.triggerWithInput("d", "w", `{"user":"x","seats":2}`)
	b.expectRunStates("ASSIGNED ASSIGNED WAITS WAITS", "a", "b", "c", "d")
	verifyReplay(t, b)
}

// The task runs that wait for the place of their run need not be the first ones of the run.
func TestReplayedLaterTasksWaitForPlaceOfTheirRun(t *testing.T) {
	playScenarios(t, []scenario{{"with and without limits of their own", `
		workflow w NONE a:runlimit=1 b<a c<a:limit=1 d<a
		worker one 9 w
		trigger r w
		complete r.a
		cancel r
		trigger s w
		replay r.b
		replay r.c
		replay r.d
		? why r.d => CONCURRENCY_LIMIT...
		cancel s
		? r.b => ASSIGNED...
		? r.c => ASSIGNED...
		? r.d => ASSIGNED...`}})
}
