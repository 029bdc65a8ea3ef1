package fsm_test

import (
	"fmt"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// runWithLabel returns a run that needs a worker with the label gpu=h100. No worker has this label.
func runWithLabel(b *testCluster, run string) *limpetv1.RunSpec {
	return &limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "gpu", Text: "h100"}, Required: true}}}
}

// rateLimitsPerUser returns two rate limits for a task: the limit with the key all for all users together, and a limit
// for each user. each is the expression for the size of the second limit.
func rateLimitsPerUser(all string, each string) []*limpetv1.RateLimit {
	return []*limpetv1.RateLimit{{Key: all, Units: 1}, {KeyExpression: "'user:' + input.user", LimitExpression: each, Window: 3}}
}

func TestRunBeyondRateLimitDoesNotBlockOthers(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{Key: "api", UnitsExpression: "input.units"}}})
	b.apply(putRateLimitCommand("api", 100, time.Minute))
	b.triggerWithInput("huge", "w", `{"units":101}`)
	b.triggerWithInput("small", "w", `{"units":1}`)
	b.expectRunStates("WAITS ASSIGNED", "huge", "small")
}

func TestOldVersionDoesNotBlockNewOne(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.triggerWithInput("old", "w", ``) // the limit is not set yet
	b.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: "w", scheduleTimeout: time.Hour, rates: []*limpetv1.RateLimit{{Key: "api", Units: 1, LimitExpression: "10", Window: minuteWindow}}})
	b.triggerWithInput("new", "w", ``)
	b.expectRunStates("ASSIGNED ASSIGNED", "new", "old") // the first assignment sets the limit, and so admits the old run
}

func TestUnitsAreNotReservedWithoutWorker(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.apply(putRateLimitCommand("api", 2, time.Minute))
	for i := range 3 {
		b.trigger(runWithLabel(b, fmt.Sprint("x", i)))
	}
	b.triggerWithInput("plain", "w", ``)
	b.expectRunStates("QUEUED QUEUED ASSIGNED", "x0", "x1", "plain")
}

// A child run takes its own units of a rate limit. It shares only places at concurrency limits with its parent.
func TestChildTakesItsOwnUnits(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: []*limpetv1.RateLimit{{KeyExpression: "'a'", UnitsExpression: "input.a"}, {KeyExpression: "input.k", UnitsExpression: "input.b"}}})
	for _, key := range []string{"a", "x", "y"} {
		b.apply(putRateLimitCommand(key, 3, time.Minute))
	}
	b.triggerWithInput("parent", "w", `{"a":0,"b":0,"k":"x"}`)
	b.reportTaskRun("started", "parent", -1, "")
	b.trigger(&limpetv1.RunSpec{
		RunId: b.id("child"), Workflow: "w", ChildKey: "k", ParentRunId: b.id("parent"), ParentTaskRunId: string(b.task("parent").ID), Input: []byte(`{"a":5,"b":1,"k":"y"}`),
	})
	b.expectRunStates("WAITS", "child")
}

// Only a limited number of runs that wait for the same rate limit are checked. So a run that lacks units of another
// limit must wait at that limit, where it doesn't block others.
func TestKeysWithoutUnitsDoNotBlockOthers(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: rateLimitsPerUser("api", "1")})
	b.skipsInvariantChecks = true
	b.apply(putRateLimitCommand("api", 1_000_000, time.Minute))
	for i := range 1001 {
		for _, run := range []string{"first", "second"} {
			run += fmt.Sprint(i)
			b.triggerWithInput(run, "w", fmt.Sprintf(`{"user":"u%d"}`, i))
			if run[0] == 'f' {
				b.reportTaskRun("completed", run, -1, "")
			}
		}
	}
	b.triggerWithInput("fresh", "w", `{"user":"another"}`)
	b.expectRunStates("WAITS ASSIGNED", "second1000", "fresh")
	for _, text := range b.m.View().Check() {
		t.Error(text)
	}
}

func TestFixedUnitsBeyondRateLimitDoNotBlockOthers(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(101)})
	b.apply(putRateLimitCommand("api", 100, time.Minute))
	b.triggerWithInput("huge", "w", ``)
	b.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: "w", scheduleTimeout: time.Hour, rates: apiRateLimit(1)})
	b.triggerWithInput("small", "w", ``)
	b.expectRunStates("WAITS ASSIGNED", "huge", "small")
}
