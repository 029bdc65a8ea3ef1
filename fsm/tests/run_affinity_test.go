package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// affinityFeature is a feature in the definition of a workflow, or a way to start its runs. The test checks which
// worker then runs the second task of a run.
type affinityFeature struct {
	name       string
	setFeature func(d *limpetv1.WorkflowDefinition)
	// startRun starts a run without a trigger, for example with an event. It is nil if the test triggers the run. Only a
	// trigger can name a worker.
	startRun func(b *testCluster)
}

func affinityFeatures() []affinityFeature {
	own, shared := concurrencyLimit(definition.GroupRoundRobin, 2, "'all'"), sharedConcurrency(definition.GroupRoundRobin, 2, "'all'")
	computed := &limpetv1.Concurrency{Expression: "'all'", MaxRunsExpression: "1 + 1", Strategy: int32(definition.GroupRoundRobin)}
	return []affinityFeature{
		{"no feature", func(*limpetv1.WorkflowDefinition) {}, nil},
		{"concurrency limits of the workflow", func(d *limpetv1.WorkflowDefinition) { d.Concurrency = []*limpetv1.Concurrency{own} }, nil},
		{"concurrency limits of a task", func(d *limpetv1.WorkflowDefinition) { d.Tasks[1].Concurrency = []*limpetv1.Concurrency{own} }, nil},
		{"shared concurrency limits", func(d *limpetv1.WorkflowDefinition) { d.Tasks[1].Concurrency = []*limpetv1.Concurrency{shared} }, nil},
		{"computed concurrency limits", func(d *limpetv1.WorkflowDefinition) { d.Tasks[1].Concurrency = []*limpetv1.Concurrency{computed} }, nil},
		{"rate limits", func(d *limpetv1.WorkflowDefinition) {
			d.Tasks[1].RateLimits = []*limpetv1.RateLimit{{Key: "api", Units: 1, LimitExpression: "100"}}
		}, nil},
		{"idempotency keys", func(d *limpetv1.WorkflowDefinition) {
			d.Idempotency = &limpetv1.Idempotency{Expression: "input.k", Ttl: int64(time.Hour)}
		}, nil},
		{"batch tasks", func(d *limpetv1.WorkflowDefinition) {
			d.Tasks[1].Batch = &limpetv1.Batch{MaxSize: 5, MaxInterval: int64(100 * time.Millisecond)}
		}, nil},
		{"a start by an event", func(d *limpetv1.WorkflowDefinition) { d.EventTriggers = []string{"e"} }, func(b *testCluster) { b.push("e") }},
		{"a start by a schedule", func(*limpetv1.WorkflowDefinition) {}, func(b *testCluster) {
			id, due := b.nextID(), int64(b.now)
			b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Name: "c", Cron: "0 2 * * *"}))
			b.apply(fireSchedule(id, 0, 0, due))
			b.apply(fireSchedule(id, due, due, due+int64(24*time.Hour)))
		}},
	}
}

// homeWorkerStates are the states into which the test brings the worker of the first task before the second task
// starts.
var homeWorkerStates = []string{"live", "full", "draining", "lost"}

// TestFeaturesKeepThePin checks where the second task of a run executes, for each state of the first task's worker. No
// feature may change the result.
func TestFeaturesKeepThePin(t *testing.T) {
	const anywhere, here, waits, moves = "runs on any worker", "runs on this worker", "waits for this worker", "runs on another worker; the pin moves there"
	for sticky, want := range []map[string]string{
		{"live": anywhere, "full": anywhere, "draining": anywhere, "lost": anywhere},
		limpetv1.Strategy_STRATEGY_SOFT: {"live": here, "full": "runs on another worker after 0.5 seconds; the pin stays", "draining": moves, "lost": moves},
		limpetv1.Strategy_STRATEGY_HARD: {"live": here, "full": waits, "draining": here, "lost": waits},
	} {
		strategy := limpetv1.Strategy(sticky)
		for _, fate := range homeWorkerStates {
			for _, u := range affinityFeatures() {
				for _, named := range []bool{false, true} {
					if named && (u.startRun != nil || sticky == 0) { // a trigger may name a worker only if the workflow has a sticky strategy
						continue
					}
					if got := u.describeSecondTaskWorker(t, strategy, fate, named); got != want[fate] {
						t.Errorf("%s, worker %s, with %s, worker in the trigger: %t: the next task %s, want: %s", strategy, fate, u.name, named, got, want[fate])
					}
				}
			}
		}
	}
}

// describeSecondTaskWorker runs the first task of a run on the worker "home", brings that worker into the state
// homeWorkerState, and describes where the second task runs. If named is true, the trigger names the worker.
func (u affinityFeature) describeSecondTaskWorker(t *testing.T, sticky limpetv1.Strategy, homeWorkerState string, named bool) string {
	t.Helper()
	b := newTestCluster(t)
	b.now = state.Instant(time.Second)
	def := &limpetv1.WorkflowDefinition{Name: "w", Sticky: sticky}
	for _, name := range []string{"a", "b"} {
		def.Tasks = append(def.Tasks, &limpetv1.TaskDefinition{Name: name, Action: "w:" + name, ScheduleTimeout: int64(time.Hour), ExecutionTimeout: int64(time.Hour)})
	}
	def.Tasks[1].Parents = []string{"a"}
	u.setFeature(def)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(t, def)}}})
	b.registerWorkflow("filler", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "f"}})
	b.registerNamedWorker("home", 1, nil, "w:a", "w:b", "filler:f")
	b.attach("home", "n1")
	if u.startRun != nil {
		u.startRun(b)
	} else {
		spec := &limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"}
		if named {
			spec.DesiredWorker = b.id("home")
		}
		if w, _ := b.m.Peek().Workflow(testTenant, "w"); def.GetIdempotency() != nil {
			spec.Verdict = &limpetv1.Verdict{VersionId: string(w.Latest), Key: "k"}
		}
		b.trigger(spec)
	}
	for r := range b.m.Peek().Runs(false) {
		b.names["r"] = string(r.ID)
	}
	b.reportTaskRun("started", "r.a", -1, "")
	b.registerNamedWorker("other", 9, nil, "w:a", "w:b", "filler:f")
	b.attach("other", "n1")
	switch homeWorkerState {
	case "full":
		b.trigger(&limpetv1.RunSpec{RunId: b.id("filler"), Workflow: "filler", Priority: 3, DesiredWorker: b.id("home")})
	case "draining":
		b.drain("home", "")
	}
	b.reportTaskRun("completed", "r.a", -1, "{}")
	if b.advance(200 * time.Millisecond); homeWorkerState == "lost" {
		b.loseWorker("home")
	}
	b.advance(2 * time.Second)
	x := b.task("r.b")
	switch {
	case !x.Status.Held():
		return "waits for this worker"
	case sticky == 0:
		return "runs on any worker"
	case b.nameOf(string(x.Worker)) == "home":
		return "runs on this worker"
	}
	if p, _ := b.m.Peek().Pin(x.Run); b.nameOf(string(p.Worker)) == "home" {
		return "runs on another worker after 0.5 seconds; the pin stays"
	}
	return "runs on another worker; the pin moves there"
}
