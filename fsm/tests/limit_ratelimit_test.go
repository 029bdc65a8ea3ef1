package fsm_test

import (
	"fmt"
	"slices"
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

const minuteWindow = int32(1) // the SDKs' number for a window of one minute

// rateLimitedWorkflow is a workflow of one task with rate limits.
type rateLimitedWorkflow struct {
	name            string
	sticky          limpetv1.Strategy
	retries         int32
	backoff         int64 // seconds
	scheduleTimeout time.Duration
	rates           []*limpetv1.RateLimit
	limits          []*limpetv1.Concurrency
}

func (b *testCluster) registerWorkflowWithRateLimits(f rateLimitedWorkflow) {
	b.t.Helper()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, &limpetv1.WorkflowDefinition{
			Name: f.name, Sticky: f.sticky, Tasks: []*limpetv1.TaskDefinition{{
				Name: "t0", Action: f.name + ":t0", RateLimits: f.rates, Concurrency: f.limits, Retries: f.retries, BackoffFactorMilli: f.backoff * 1000, ScheduleTimeout: int64(max(f.scheduleTimeout, time.Second)),
			}},
		}),
	}}})
	if b.last.Refusal != nil {
		b.t.Fatal(b.last.Refusal)
	}
}

func putRateLimitCommand(key string, limit int64, window time.Duration) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: &limpetv1.PutRateLimit{
		TenantId: testTenant, Key: key, Limit: limit, Window: int64(window), Actor: "ada",
	}}}
}

func deleteRateLimitCommand(key string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteRateLimit{DeleteRateLimit: &limpetv1.DeleteRateLimit{TenantId: testTenant, Key: key, Actor: "ada"}}}
}

// triggerWithInput triggers a run of a workflow.
func (b *testCluster) triggerWithInput(run, workflow, input string) {
	b.t.Helper()
	if res := b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: workflow, Input: []byte(input)}); res.Refusal != nil {
		b.t.Fatalf("run %s: %v", run, res.Refusal)
	}
}

func (b *testCluster) unitsLeft(key string) int64 {
	b.t.Helper()
	x, ok := b.m.Peek().RateLimit(testTenant, key)
	if !ok {
		b.t.Fatalf("there is no rate limit %q", key)
	}
	return x.Left
}

// apiRateLimit returns the declaration of a task that takes units of the rate limit "api". The size of this limit is
// set with a separate command.
func apiRateLimit(units int32) []*limpetv1.RateLimit {
	return []*limpetv1.RateLimit{{Key: "api", Units: units}}
}

// newRateLimitCluster registers a workflow "w" with rate limits, and a worker with room for all its tasks.
func newRateLimitCluster(tb testing.TB, f rateLimitedWorkflow) *testCluster {
	tb.Helper()
	b := newTestCluster(tb)
	b.now = state.Instant(time.Second)
	f.name = "w"
	f.scheduleTimeout = max(f.scheduleTimeout, time.Hour)
	b.registerWorkflowWithRateLimits(f)
	b.registerNamedWorker("one", 50, nil, "w:t0")
	b.attach("one", "n1")
	return b
}

func TestATaskWaitsForTheNextWindow(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.apply(putRateLimitCommand("api", 2, time.Minute))
	b.advance(time.Hour) // this must not matter, because the window only starts when the first unit is taken
	b.triggerWithInput("a", "w", "")
	b.advance(50 * time.Second)
	for _, run := range []string{"b", "c", "d", "e"} {
		b.triggerWithInput(run, "w", "")
	}
	b.expectRunStates("ASSIGNED ASSIGNED WAITS WAITS WAITS", "a", "b", "c", "d", "e")
	why := fsm.WaitReason(b.m.Peek(), b.task("c"))
	if want := []string{"api", "2", "1m0s", "0", "1", "10s"}; why.Code != cause.RateLimited || !slices.Equal(why.Args, want) {
		t.Errorf("run c waits because of %s %q, want %q", why.Code, why.Args, want)
	}
	b.advance(10*time.Second - 1)
	b.expectRunStates("WAITS", "c")
	b.advance(1)
	b.expectRunStates("ASSIGNED ASSIGNED WAITS", "c", "d", "e")
	verifyReplay(t, b)
}

func TestAPausedLimitGivesNoUnits(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.apply(putRateLimitCommand("api", 2, time.Minute))
	b.triggerWithInput("a", "w", "")
	at := func(in time.Duration) int64 { return int64(b.now.Add(in)) + 1 }
	b.apply(pauseRateLimitCommand("api", at(90*time.Second)))
	if b.apply(pauseRateLimitCommand("api", at(10*time.Second))); !b.last.Ignored {
		t.Error("a second pause has made the first one shorter")
	}
	b.triggerWithInput("b", "w", "")
	b.expectRunStates("ASSIGNED WAITS", "a", "b")
	if why := fsm.WaitReason(b.m.Peek(), b.task("b")); why.Code != cause.RatePaused || !slices.Equal(why.Args, []string{"api", "1m30s"}) {
		t.Errorf("run b waits because of %s %q, want the pause", why.Code, why.Args)
	}
	b.advance(90*time.Second - 1)
	b.expectRunStates("WAITS", "b")
	if n := b.unitsLeft("api"); n != 2 {
		t.Errorf("%d units are left, want 2, because a window also ends if no run takes units", n)
	}
	b.advance(1)
	b.expectRunStates("ASSIGNED", "b")
	for name, c := range map[string]struct {
		key  string
		at   int64
		want cause.Code
	}{"past": {"api", at(-time.Second), cause.PauseOutOfRange}, "now": {"api", at(0), cause.PauseOutOfRange}, "never": {"api", 1<<63 - 1, cause.PauseOutOfRange}, "another": {"x", at(time.Second), cause.RateLimitMissing}} {
		if b.apply(pauseRateLimitCommand(c.key, c.at)); b.last.Refusal == nil || b.last.Refusal.Why.Code != c.want {
			t.Errorf("%s: the refusal is %v, want the reason of the test case", name, b.last.Refusal)
		}
	}
	verifyReplay(t, b)
}

// A rate limit that tasks declare is removed after its window, but not while it is paused.
func TestADeclaredLimitStaysWhileItIsPaused(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{Key: "k", KeyExpression: "'k'", Units: 1, LimitExpression: "5", Window: minuteWindow}}})
	b.triggerWithInput("a", "w", "{}")
	b.apply(pauseRateLimitCommand("k", int64(b.now.Add(150*time.Second))+1))
	b.advance(130 * time.Second)
	b.triggerWithInput("b", "w", "{}")
	b.expectRunStates("WAITS", "b")
	b.advance(20 * time.Second)
	b.expectRunStates("ASSIGNED", "b")
	b.advance(time.Hour)
	if all := b.m.Peek().RateLimits(testTenant); len(all) != 0 {
		t.Errorf("%d unused rate limits are still stored", len(all))
	}
	verifyReplay(t, b)
}

func TestComputedRateLimits(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{
		Key: "tokens", KeyExpression: "input.user // who asks", UnitsExpression: "input.tokens", LimitExpression: "input.paid ? 100 : 10", Window: minuteWindow,
	}}})
	start := func(run, user string, tokens float64, paid bool) {
		b.triggerWithInput(run, "w", fmt.Sprintf(`{"user":%q,"tokens":%g,"paid":%t}`, user, tokens, paid))
	}
	start("a", "ada", 6.9, false) // only the whole part counts
	start("b", "ada", 6, false)
	start("c", "bob", 60, true)
	start("d", "bob", 60, true)
	start("e", "ada", 3, false) // 4 units are left, but run b comes first
	b.expectRunStates("ASSIGNED WAITS ASSIGNED WAITS WAITS", "a", "b", "c", "d", "e")
	if n := b.unitsLeft("ada"); n != 4 {
		t.Errorf("ada has %d units left, want 4", n)
	}
	b.advance(time.Minute)
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED", "b", "d", "e")
	b.advance(time.Minute)
	if all := b.m.Peek().RateLimits(testTenant); len(all) != 0 {
		t.Errorf("%d unused rate limits are still stored", len(all))
	}
	verifyReplay(t, b)
}

func TestImpossibleRateLimitFailsTask(t *testing.T) {
	for name, c := range map[string]struct {
		rate *limpetv1.RateLimit
		want cause.Code
	}{
		"more than the limit":     {&limpetv1.RateLimit{KeyExpression: "'k'", Units: 11, LimitExpression: "10"}, cause.RateTooLow},
		"more than a fixed limit": {&limpetv1.RateLimit{Key: "k", Units: 11, LimitExpression: "10"}, cause.RateTooLow},
		"a negative number":       {&limpetv1.RateLimit{Key: "k", UnitsExpression: "0 - 1"}, cause.RateOutOfRange},
		"a negative limit":        {&limpetv1.RateLimit{KeyExpression: "'k'", LimitExpression: "0 - 2"}, cause.RateOutOfRange},
		"no such field":           {&limpetv1.RateLimit{KeyExpression: "input.nobody"}, cause.PartBroken},
		"no number":               {&limpetv1.RateLimit{Key: "k", UnitsExpression: "input.user"}, cause.PartBroken},
	} {
		t.Run(name, func(t *testing.T) {
			b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{c.rate}})
			b.triggerWithInput("a", "w", `{"user":"ada"}`)
			if x := b.task("a"); x.Status != state.Failed || x.Cause != cause.RateBroken || x.Why.Causes[0].Code != c.want {
				t.Errorf("the task is %s because of %s %+v, want it failed with the reason of the test case", x.Status, x.Cause, x.Why)
			}
			verifyReplay(t, b)
		})
	}
}

func TestUndeclaredRateLimitIsSetLater(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(3)})
	b.triggerWithInput("a", "w", "")
	if why := fsm.WaitReason(b.m.Peek(), b.task("a")); why.Code != cause.RateUnknown {
		t.Errorf("run a waits because of %+v, want an unknown rate limit", why)
	}
	b.apply(putRateLimitCommand("api", 2, time.Minute))
	if why := fsm.WaitReason(b.m.Peek(), b.task("a")); why.Code != cause.RateTooLow {
		t.Errorf("run a waits because of %+v, want a rate limit that is too low", why)
	}
	b.apply(putRateLimitCommand("api", 10, time.Minute)) // all units are available, because no window is running
	b.expectRunStates("ASSIGNED", "a")
	b.apply(putRateLimitCommand("api", 5, time.Minute))
	if n := b.unitsLeft("api"); n != 5 {
		t.Errorf("%d units are left, want 5", n)
	}
	b.apply(putRateLimitCommand("api", 50, time.Minute)) // additional units are available in the next window
	if n := b.unitsLeft("api"); n != 5 {
		t.Errorf("%d units are left, want 5", n)
	}
	b.advance(time.Minute)
	if n := b.unitsLeft("api"); n != 50 {
		t.Errorf("%d units are left, want 50", n)
	}
	b.apply(deleteRateLimitCommand("api"))
	b.triggerWithInput("b", "w", "")
	b.expectRunStates("WAITS", "b")
	b.expectRefusal(deleteRateLimitCommand("api"), `NOT_FOUND key "api": RATE_LIMIT_UNKNOWN`)
	b.expectRefusal(putRateLimitCommand("", 1, time.Minute), `INVALID key "": MUST_NOT_BE_EMPTY/RATE_LIMIT`)
	b.expectRefusal(putRateLimitCommand("api", -1, time.Minute), `INVALID limit "-1": RATE_LIMIT_OUT_OF_RANGE(2147483647)`)
	b.expectRefusal(putRateLimitCommand("api", 1, 0), `INVALID duration "0s": MUST_BE_POSITIVE/DURATION(1m)`)
	verifyReplay(t, b)
}

// A task keeps its units until an attempt has started. Otherwise, it would take them twice when its worker is lost
// before that.
func TestTaskKeepsUnitsUntilStart(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1), retries: 3})
	b.apply(putRateLimitCommand("api", 2, time.Hour))
	b.triggerWithInput("a", "w", "")
	b.loseWorker("one") // before the attempt has started
	b.attach("one", "n1")
	b.expectRunStates("ASSIGNED", "a")
	if n := b.unitsLeft("api"); n != 1 {
		t.Errorf("%d units are left after an attempt that never started, want 1", n)
	}
	b.reportTaskRun("started", "a", -1, "")
	b.loseWorker("one")
	b.attach("one", "n1")
	b.expectRunStates("ASSIGNED", "a")
	if n := b.unitsLeft("api"); n != 0 {
		t.Errorf("%d units are left after an attempt that had started, want 0", n)
	}
	b.reportTaskRun("failed", "a", -1, "no")
	b.expectRunStates("WAITS", "a")
	b.advance(time.Hour)
	b.expectRunStates("FAILED", "a") // the schedule timeout is as long as the window
	if x := b.task("a"); x.Cause != cause.ScheduleTimeout || x.Why.Causes[0].Code != cause.RateLimited {
		t.Errorf("run a has failed because of %s %+v, want its schedule timeout and RATE_LIMITED", x.Cause, x.Why)
	}
	verifyReplay(t, b)
}

func TestCancelledTaskReturnsUnusedUnits(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(2)})
	b.apply(putRateLimitCommand("api", 5, time.Hour))
	for _, run := range []string{"a", "b"} {
		b.triggerWithInput(run, "w", "")
	}
	b.reportTaskRun("started", "a", -1, "")
	for i, want := range []int64{1, 3} {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{b.id([]string{"a", "b"}[i])}}}})
		if n := b.unitsLeft("api"); n != want {
			t.Errorf("%d units are left, want %d", n, want)
		}
	}
	b.triggerWithInput("c", "w", "")
	b.advance(time.Hour) // the assignment was sent several times; by now, another window may be running
	verifyReplay(t, b)
}

func TestRunTakesNoUnitsWhileWorkerIsAway(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: "w", sticky: limpetv1.Strategy_STRATEGY_HARD, rates: apiRateLimit(1), scheduleTimeout: time.Hour})
	for _, w := range []string{"one", "two"} {
		b.registerNamedWorker(w, 5, nil, "w:t0")
		b.attach(w, "n1")
	}
	b.loseWorker("one")
	b.apply(putRateLimitCommand("api", 1, time.Hour))
	b.trigger(&limpetv1.RunSpec{RunId: b.id("a"), Workflow: "w", DesiredWorker: b.id("one")})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("b"), Workflow: "w", DesiredWorker: b.id("two")})
	b.expectRunStates("QUEUED ASSIGNED", "a", "b")
	if why := fsm.WaitReason(b.m.Peek(), b.task("a")); why.Code != cause.PinWorkerLost {
		t.Errorf("run a waits because of %+v, want its lost worker", why)
	}
	b.attach("one", "n1")
	b.expectRunStates("WAITS", "a")
	verifyReplay(t, b)
}

// A run that waits for units must not hold a place at a concurrency limit, because it would block the other runs.
func TestRunHoldsNoPlaceWhileItWaitsForUnits(t *testing.T) {
	one := []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")}
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{KeyExpression: "input.key", LimitExpression: "1", Window: minuteWindow}}, limits: one, retries: 1})
	b.triggerWithInput("a", "w", `{"user":"ada","key":"x"}`)
	b.reportTaskRun("failed", "a", -1, "no") // the retry needs another unit
	b.triggerWithInput("b", "w", `{"user":"ada","key":"x"}`)
	b.triggerWithInput("c", "w", `{"user":"ada","key":"y"}`)
	b.expectRunStates("WAITS WAITS ASSIGNED", "a", "b", "c")
	b.reportTaskRun("completed", "c", -1, "")
	b.advance(time.Minute)
	b.expectRunStates("ASSIGNED WAITS", "a", "b")
	verifyReplay(t, b)
}

// All workflows of a tenant share a rate limit. Task runs without a suitable worker must not block the task runs behind
// them.
func TestTasksWithoutWorkerDoNotBlockOthers(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: "idle", rates: apiRateLimit(2), scheduleTimeout: time.Hour})
	b.apply(putRateLimitCommand("api", 2, time.Minute))
	for i := range 5 {
		b.triggerWithInput(fmt.Sprint("idle", i), "idle", "")
	}
	for i := range 3 {
		b.triggerWithInput(fmt.Sprint("w", i), "w", "")
	}
	b.expectRunStates("ASSIGNED ASSIGNED WAITS", "w0", "w1", "w2")
	b.advance(time.Minute)
	b.expectRunStates("ASSIGNED", "w2")
	verifyReplay(t, b)
}

func TestRateKeysWithSpaces(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{KeyExpression: "input.user", UnitsExpression: "1", LimitExpression: "1", Window: minuteWindow}}})
	b.triggerWithInput("a", "w", `{"user":"Jane Doe"}`)
	b.triggerWithInput("b", "w", `{"user":"Jane Roe"}`)
	b.triggerWithInput("c", "w", `{"user":"Jane"}`)
	b.expectRunStates("ASSIGNED ASSIGNED ASSIGNED", "a", "b", "c")
	verifyReplay(t, b)
}

// If small requests could overtake a large one, the large one might never get its units.
func TestSmallRequestWaitsBehindLargeOne(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{Key: "api", UnitsExpression: "input.units"}}})
	b.apply(putRateLimitCommand("api", 10, time.Minute))
	b.triggerWithInput("first", "w", `{"units":2}`)
	b.triggerWithInput("large", "w", `{"units":10}`)
	for i := range 5 {
		b.triggerWithInput(fmt.Sprint("small", i), "w", `{"units":1}`)
	}
	b.expectRunStates("ASSIGNED WAITS WAITS WAITS", "first", "large", "small0", "small4")
	b.advance(time.Minute)
	b.expectRunStates("ASSIGNED WAITS WAITS", "large", "small0", "small4")
	b.advance(time.Minute)
	b.expectRunStates("ASSIGNED ASSIGNED", "small0", "small4")
	verifyReplay(t, b)
}

// unitCounter counts the used units of a rate limit. It knows only the changes of task runs that clients can see too.
type unitCounter struct {
	limit         int64
	window        time.Duration
	windowStart   state.Instant // the start of the current window
	windowRunning bool
	usedUnits     int64
	unitsTakenAt  map[state.TaskRunID]state.Instant // for task runs that have not started: when they took their units
}

func (l *unitCounter) take(id state.TaskRunID, now state.Instant, units int64) bool {
	if _, had := l.unitsTakenAt[id]; had {
		return true
	}
	if !l.windowRunning || now >= l.windowStart.Add(l.window) {
		l.windowStart, l.windowRunning, l.usedUnits = now, true, 0
	}
	l.unitsTakenAt[id] = now
	l.usedUnits += units
	return l.usedUnits <= l.limit
}

func (l *unitCounter) endTaskRun(id state.TaskRunID, now state.Instant, begun bool, units int64) {
	if at, had := l.unitsTakenAt[id]; had && !begun && at >= l.windowStart && now < l.windowStart.Add(l.window) {
		l.usedUnits -= units
	}
	delete(l.unitsTakenAt, id)
}

// No window ever gives more units than its limit, each attempt has its units when it starts, and all runs end.
func TestRateLimitInvariants(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		b := newTestCluster(t)
		b.now = state.Instant(time.Second)
		draw := func(to int, of string) int { return rapid.IntRange(0, to).Draw(r, of) }
		f := rateLimitedWorkflow{name: "w", sticky: limpetv1.Strategy(draw(2, "sticky")), retries: 20, backoff: int64(draw(2, "backoff")), scheduleTimeout: 100 * time.Hour}
		l := &unitCounter{limit: int64(3 + draw(3, "limit")), window: time.Minute, unitsTakenAt: map[state.TaskRunID]state.Instant{}}
		if draw(1, "declared") == 0 {
			f.rates = []*limpetv1.RateLimit{{KeyExpression: "'api'", UnitsExpression: "input.units", LimitExpression: fmt.Sprint(l.limit), Window: minuteWindow}}
		} else {
			f.rates = []*limpetv1.RateLimit{{Key: "api", UnitsExpression: "input.units"}}
			b.apply(putRateLimitCommand("api", l.limit, l.window))
		}
		if draw(1, "also limited") == 0 {
			f.limits = []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 2, "'all'")}
		}
		b.registerWorkflowWithRateLimits(f)
		workers := []string{"one", "two"}
		for _, w := range workers {
			b.registerNamedWorker(w, int32(1+draw(3, "slots")), nil, "w:t0")
			b.attach(w, "n1")
		}
		units, before := map[state.TaskRunID]int64{}, map[state.TaskRunID]*state.TaskRun{}
		check := func(failed state.TaskRunID) {
			now := map[state.TaskRunID]*state.TaskRun{}
			var taken []state.TaskRunID
			for x := range b.m.Peek().TaskRuns() {
				now[x.ID] = x
				old := before[x.ID]
				if old != nil && !old.Status.Final() {
					begun := old.Status.Held() && (old.StartedWall != 0 || x.ID == failed)
					if x.Status.Final() || begun && old.Attempt != x.Attempt {
						l.endTaskRun(x.ID, b.now, begun, units[x.ID])
					}
				}
				if x.Status.Held() && (old == nil || !old.Status.Held() || old.Attempt != x.Attempt) {
					taken = append(taken, x.ID)
				}
			}
			for _, id := range taken {
				if !l.take(id, b.now, units[id]) {
					r.Fatalf("%d units are taken in a window, but the limit is %d", l.usedUnits, l.limit)
				}
			}
			before = now
		}
		held := func() (out []*state.TaskRun) {
			for x := range b.m.Peek().TaskRuns() {
				if x.Status.Held() {
					out = append(out, x)
				}
			}
			return out
		}
		for i := range 30 {
			var failed state.TaskRunID
			switch draw(9, "act") {
			case 0, 1, 2:
				run, n := fmt.Sprint("r", i), 1+draw(2, "units")
				units[state.TaskRunID(b.id(run))] = int64(n)
				b.triggerWithInput(run, "w", fmt.Sprintf(`{"units":%d}`, n))
			case 3, 4, 5:
				if all := held(); len(all) > 0 {
					x := all[draw(len(all)-1, "which")]
					end := []string{"completed", "failed", "started"}[draw(2, "report")]
					if failed = x.ID; end == "started" {
						failed = ""
					}
					b.apply(reportCommand(end, string(x.ID), -1, ""))
				}
			case 6:
				b.loseWorker(workers[draw(1, "worker")])
			case 7:
				b.attach(workers[draw(1, "worker")], "n1")
			case 8:
				for range 1 + draw(4, "long") {
					b.now += state.Instant(5 * time.Second)
					b.apply()
					check("")
				}
			case 9:
				for x := range b.m.Peek().Runs(draw(1, "newest first") == 0) {
					b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{string(x.ID)}}}})
					break
				}
			}
			check(failed)
		}
		for _, w := range workers {
			b.attach(w, "n1")
		}
		for i := 0; b.m.Peek().Counts().LiveRuns > 0; i++ {
			for _, x := range held() {
				b.apply(reportCommand("completed", string(x.ID), -1, ""))
				check(x.ID)
			}
			if i > 400 { // each of the 30 runs may need its own window
				for x := range b.m.Peek().TaskRuns() {
					if !x.Status.Final() {
						c, _ := b.m.Peek().Claim(limitstate.TaskRunClaim(x.ID))
						r.Errorf("task run %s is %s, held back by its limit: %t, and waits because of %+v; it claims %+v; want it to end", x.ID, x.Status, x.WaitsForLimit, fsm.WaitReason(b.m.Peek(), x), c)
					}
				}
				r.Fatalf("%d runs never end", b.m.Peek().Counts().LiveRuns)
			}
			b.now += state.Instant(5 * time.Second)
			b.apply()
			check("")
		}
		if n := tables.Get(b.m.Peek(), "claims").Addr().MethodByName("Len").Call(nil)[0].Int() + tables.Get(b.m.Peek(), "claimCounts").Addr().MethodByName("Len").Call(nil)[0].Int(); n != 0 {
			r.Fatalf("%d claims or keys are left after all runs have ended", n)
		}
		verifyReplay(t, b)
	})
}

func pauseRateLimitCommand(key string, until int64) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PauseRateLimit{PauseRateLimit: &limpetv1.PauseRateLimit{TenantId: testTenant, Key: key, Until: until, Actor: "ada"}}}
}

func resumeRateLimitCommand(key string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ResumeRateLimit{ResumeRateLimit: &limpetv1.ResumeRateLimit{TenantId: testTenant, Key: key, Actor: "ada"}}}
}

// An operator can end the pause of a rate limit early.
func TestAPausedLimitIsResumed(t *testing.T) {
	dynamic := []*limpetv1.RateLimit{{Key: "api", KeyExpression: "'api'", Units: 1, LimitExpression: "5", Window: minuteWindow}}
	for name, c := range map[string]struct {
		rates []*limpetv1.RateLimit
		after time.Duration // the time since the start of the pause
		left  int64         // units after the next run has taken one
	}{
		"in the same window":                     {apiRateLimit(1), time.Second, 3},
		"in another window":                      {apiRateLimit(1), 2 * time.Minute, 4},
		"declared by a task, in the same window": {dynamic, time.Second, 3},
		"declared by a task, after its window":   {dynamic, 2 * time.Minute, 4},
	} {
		b := newRateLimitCluster(t, rateLimitedWorkflow{rates: c.rates})
		if c.rates[0].GetKeyExpression() == "" {
			b.apply(putRateLimitCommand("api", 5, time.Minute))
		}
		b.triggerWithInput("a", "w", "{}")
		b.apply(pauseRateLimitCommand("api", int64(b.now.Add(24*time.Hour))+1))
		b.triggerWithInput("b", "w", "{}")
		b.advance(c.after)
		b.expectRunStates("WAITS", "b")
		if res := b.apply(resumeRateLimitCommand("api")); res.Refusal != nil || res.Ignored {
			t.Errorf("%s: resuming the limit returns %+v, want it accepted", name, res)
		}
		b.expectRunStates("ASSIGNED", "b")
		if n := b.unitsLeft("api"); n != c.left {
			t.Errorf("%s: %d units are left, want %d", name, n, c.left)
		}
		if b.apply(resumeRateLimitCommand("api")); !b.last.Ignored {
			t.Errorf("%s: resuming the limit again is not ignored", name)
		}
		b.expectRefusal(resumeRateLimitCommand("other"), `NOT_FOUND key "other": RATE_LIMIT_UNKNOWN`)
		verifyReplay(t, b)
	}
}

// Units that were taken in an earlier window are not returned to the current one.
func TestUnitsOfOldWindowAreNotReturned(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(2)})
	b.apply(putRateLimitCommand("api", 4, 10*time.Second))
	b.triggerWithInput("a", "w", "")
	b.advance(11 * time.Second)
	b.triggerWithInput("b", "w", "")
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{b.id("a")}}}})
	if n := b.unitsLeft("api"); n != 2 {
		t.Errorf("%d units are left, want 2", n)
	}
	verifyReplay(t, b)
}

// When an operator sets a rate limit that tasks have declared, it becomes a limit of the operator. It stays after its
// window, and its pause ends.
func TestOperatorTakesOverDeclaredRateLimit(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{Key: "k", KeyExpression: "'k'", Units: 1, LimitExpression: "5", Window: minuteWindow}}})
	b.triggerWithInput("a", "w", "{}")
	b.apply(putRateLimitCommand("k", 9, time.Minute))
	b.apply(pauseRateLimitCommand("k", int64(b.now.Add(time.Second))+1))
	b.advance(time.Hour)
	x, ok := b.m.Peek().RateLimit(testTenant, "k")
	if !ok || x.Limit != 9 || x.Left != 9 || x.PausedUntil != 0 || x.PausedUntilWall != 0 {
		t.Errorf("the rate limit is %+v, want 9 units and no pause", x)
	}
	verifyReplay(t, b)
}

func TestResumeAfterEndOfWindowAdmitsTasksAtOnce(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.apply(putRateLimitCommand("api", 1, time.Second))
	b.startRuns("first")
	for _, run := range []string{"second", "third"} {
		b.apply(pauseRateLimitCommand("api", int64(b.now.Add(time.Hour))))
		b.startRuns(run)
		b.advance(2 * time.Second)
		b.expectRunStates("WAITS", run)
		b.apply(resumeRateLimitCommand("api"))
		b.expectRunStates("ASSIGNED", run)
	}
}
