package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestTasksOfAPausedWorkflow(t *testing.T) {
	playScenarios(t, []scenario{
		{"new runs wait", `
			workflow w NONE a
			worker one 1 w
			hold w
			trigger r w
			? r.a => QUEUED attempt=0
			? why r.a => WORKFLOW_PAUSED(w)
			sleep 24h
			? r.a => QUEUED attempt=0
			let-go w
			? r.a => ASSIGNED attempt=0 on one LEAST_LOADED`},
		{"queued tasks leave the queue, and keep their order", `
			workflow w NONE a
			workflow other NONE a
			worker one 1 w other
			trigger busy other
			trigger first w
			trigger second w
			hold w
			trigger third w
			complete busy.a
			? first.a => QUEUED attempt=0
			let-go w
			? first.a => ASSIGNED attempt=0 on one LEAST_LOADED
			complete first.a
			? second.a => ASSIGNED attempt=0 on one LEAST_LOADED
			? third.a => QUEUED attempt=0`},
		{"running tasks continue, and later ones wait", `
			workflow w HARD a b<a
			worker one 1 w
			trigger r w
			start r.a
			hold w
			complete r.a
			? r.b => QUEUED attempt=0
			let-go w
			? r.b => ASSIGNED attempt=0 on one PINNED`},
		{"a retry waits", `
			workflow w NONE a:retries=2;backoff=2
			worker one 1 w
			trigger r w
			hold w
			fail r.a
			sleep 5s
			? r.a => QUEUED attempt=1
			let-go w
			? r.a => ASSIGNED attempt=1 on one LEAST_LOADED`},
		{"the schedule timeout starts again", `
			workflow w NONE a:schedule=10s
			trigger r w
			sleep 9s
			hold w
			sleep 9s
			let-go w
			sleep 9s
			? r.a => QUEUED attempt=0
			sleep 1s
			? r.a => FAILED attempt=0`},
		{"tasks that are queued for too long are cancelled", `
			workflow w NONE a
			trigger old w
			sleep 30s
			hold w ttl=1m
			trigger new w
			? why new.a => WORKFLOW_PAUSED/UNTIL(w, 1m0s)
			sleep 29s
			? old.a => QUEUED attempt=0
			sleep 1s
			? old => CANCELLED
			? error old.a => QUEUE_TTL(1m0s)
			? new.a => QUEUED attempt=0
			hold w ttl=2m
			sleep 1m
			? new.a => QUEUED attempt=0
			hold w
			sleep 24h
			? new.a => QUEUED attempt=0`},
		{"tasks that were queued for too long before the pause are cancelled at once", `
			workflow w NONE a
			trigger old w
			sleep 2m
			hold w ttl=1m
			sleep 0s
			? old => CANCELLED`},
		{"the on-lost rule applies to waiting runs", `
			workflow w HARD a b<a
			worker one 1 w
			trigger r w
			complete r.a
			hold w
			on-lost w fail
			lose one
			? r => FAILED`},
		{"a cancelled run ends", `
			workflow w NONE a
			hold w
			trigger r w
			cancel r
			? r => CANCELLED
			let-go w
			replay r
			? r => QUEUED`},
		{"a deletion cancels the runs that wait", `
			workflow w NONE a b<a
			worker one 1 w
			trigger busy w
			trigger r w
			hold w
			delete w
			? r => CANCELLED
			? error r.a => WORKFLOW_DELETED(w)
			complete busy.a
			? busy.b => ASSIGNED attempt=0 on one LEAST_LOADED`},
		{"only the workflow's own tasks wait", `
			workflow w NONE a
			workflow other NONE a
			worker one 1 other
			hold w
			trigger r other
			? r.a => ASSIGNED attempt=0 on one LEAST_LOADED
			? audit => ops workflow pause w ...`},
	})
}

func TestPauseWorkflowRefusals(t *testing.T) {
	expectRefusals(t, "workflow w NONE a", func(*scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PauseWorkflow{PauseWorkflow: &limpetv1.PauseWorkflow{TenantId: testTenant, Workflow: "w", Paused: true}}}
	}, []refusalCase{
		{"unknown workflow", "", func(c fsm.Command) { c.GetPauseWorkflow().Workflow = "x" }, `NOT_FOUND workflow "x": WORKFLOW_UNKNOWN`},
		{"negative queue TTL", "", func(c fsm.Command) { c.GetPauseWorkflow().QueueTtl = new(int64(-1)) }, `INVALID queue_ttl "-1ns": QUEUE_TTL_OUT_OF_RANGE`},
		{"queue TTL that is too long", "", func(c fsm.Command) { c.GetPauseWorkflow().QueueTtl = new(int64(101 * 365 * 24 * time.Hour)) }, `INVALID queue_ttl "884760h0m0s": QUEUE_TTL_OUT_OF_RANGE`},
	})
}

// A run that waits for the end of a pause occupies no place at a limit. Limits that cancel runs are applied when a run
// is triggered, and not at the end of the pause. Otherwise, many runs would be cancelled at once.
func TestLimitsDuringAPause(t *testing.T) {
	for _, c := range []struct {
		strategy      definition.LimitStrategy
		paused, after string // expected states of three runs with the same key, during the pause and after it
	}{
		{definition.GroupRoundRobin, "QUEUED QUEUED QUEUED", "ASSIGNED WAITS WAITS"},
		{definition.CancelInProgress, "CANCELLED CANCELLED QUEUED", "CANCELLED CANCELLED ASSIGNED"},
		{definition.CancelNewest, "QUEUED CANCELLED CANCELLED", "ASSIGNED CANCELLED CANCELLED"},
		{definition.CancelQueuedExceptNewest, "QUEUED CANCELLED QUEUED", "ASSIGNED CANCELLED WAITS"},
		{definition.CancelQueuedExceptOldest, "QUEUED QUEUED CANCELLED", "ASSIGNED WAITS CANCELLED"},
	} {
		for _, ofTask := range []bool{false, true} {
			for _, early := range []bool{false, true} { // whether the pause starts before the runs
				t.Run(fmt.Sprintf("%s/of the task: %t/early: %t", c.strategy, ofTask, early), func(t *testing.T) {
					p := &scenarioPlayer{testCluster: newTestCluster(t)}
					p.registerWorkflowWithLimits(oneLimitWorkflow(ofTask, concurrencyLimit(c.strategy, 1, "input.user")))
					if early {
						p.playLines("hold w")
					}
					for _, run := range []string{"a", "b", "c"} {
						p.triggerForUser(run, "ada")
					}
					p.playLines("hold w")
					p.expectRunStates(c.paused, "a", "b", "c")
					p.registerNamedWorker("one", 10, nil, "w:t0")
					p.attach("one", "n1")
					p.playLines("let-go w")
					p.expectRunStates(c.after, "a", "b", "c")
					verifyReplay(t, p.testCluster)
				})
			}
		}
	}
}

func TestSchedulesOfAPausedWorkflow(t *testing.T) {
	for _, c := range []struct {
		pause, crons, once string
	}{
		{"hold w", "STARTED", "STARTED"},
		{"hold w drop-crons", "DROPPED", "STARTED"},
		{"hold w drop-scheduled", "STARTED", "DROPPED"},
		{"hold w drop-crons drop-scheduled", "DROPPED", "DROPPED"},
		{"let-go w", "STARTED", "STARTED"},
	} {
		t.Run(c.pause, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w NONE a", c.pause)
			cron, once := p.nextID(), p.nextID()
			p.apply(putSchedules(&limpetv1.ScheduleSpec{Id: cron, Workflow: "w", Name: "n", Cron: "@daily"}, &limpetv1.ScheduleSpec{Id: once, Workflow: "w", Due: 100}))
			p.apply(fireSchedule(cron, 0, 0, 100))
			p.apply(fireSchedule(cron, 100, 100, 200))
			p.apply(fireSchedule(once, 100, 100, 0))
			var came []string
			for _, id := range []string{cron, once} {
				x, _ := p.m.Peek().Schedule(state.ScheduleID(id))
				came = append(came, x.LastResult.String())
			}
			if got, want := strings.Join(came, " "), c.crons+" "+c.once; got != want {
				t.Errorf("the schedules are %s, want %s", got, want)
			}
			p.playLines("let-go w")
			if got, want := p.m.Peek().Counts().Runs, strings.Count(c.crons+c.once, cause.Started.String()); got != want {
				t.Errorf("%d runs have started, want %d", got, want)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}

// Pausing a workflow with many runs takes several log entries, and so does the end of the pause. During this time, no
// task run that is still in the queue may start.
func TestPauseWithManyRuns(t *testing.T) {
	const runs = 2500
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	for range runs {
		b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
	}
	p := &scenarioPlayer{testCluster: b}
	p.playLines("hold w")
	b.registerNamedWorker("one", runs, nil, "w:a")
	b.attach("one", "n1")
	if held := b.m.Peek().CountHeld(state.WorkerID(b.id("one"))); held != 0 {
		t.Errorf("%d tasks have started during the pause", held)
	}
	w, _ := b.m.Peek().Workflow(testTenant, "w")
	for n := 0; b.m.Peek().CountPaused(w.ID) < runs; n++ {
		if n > 10 {
			t.Fatalf("%d tasks wait for the end of the pause, want %d", b.m.Peek().CountPaused(w.ID), runs)
		}
		b.advance(1)
	}
	b.skipsInvariantChecks = false
	p.playLines("let-go w")
	for range 10 {
		b.advance(1)
	}
	if held := b.m.Peek().CountHeld(state.WorkerID(b.id("one"))); held != runs {
		t.Errorf("%d tasks have started after the pause, want %d", held, runs)
	}
}

// It takes several entries to apply a longer queue TTL to many task runs. In the meantime, the old TTL must not cancel
// them.
func TestLongerQueueTTLWithManyRuns(t *testing.T) {
	const runs = 2500
	for _, pause := range []string{"hold w ttl=1h", "hold w"} {
		t.Run(pause, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.skipsInvariantChecks = true
			p.playLines("workflow w NONE a", "hold w ttl=1m")
			for range runs {
				p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w"})
			}
			w, _ := p.m.Peek().Workflow(testTenant, "w")
			p.advanceUntilJustBefore(time.Minute)
			p.playLines(pause)
			p.advance(time.Second)
			if got := p.m.Peek().CountPaused(w.ID); got != runs {
				t.Errorf("after the old TTL, %d tasks wait for the end of the pause, want %d", got, runs)
			}
			p.advance(time.Hour)
			if got := p.m.Peek().CountPaused(w.ID); got > 0 != (pause == "hold w") {
				t.Errorf("after an hour, %d tasks wait for the end of the pause", got)
			}
		})
	}
}

// A deleted workflow stays in memory until its last run is removed, but it can no longer be found.
func TestADeletedWorkflowWithRuns(t *testing.T) {
	for name, play := range map[string]string{
		"a finished run":       "trigger r w\ncancel r",
		"an assigned run":      "worker one 1 w\ntrigger r w",
		"runs of two versions": "trigger r w\nworkflow w NONE b\ntrigger s w\ncancel r\ncancel s",
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w NONE a")
			p.playText(play)
			old, _ := p.m.Peek().Workflow(testTenant, "w")
			status := p.answerQuery([]string{"r"})
			p.playLines("delete w")
			if p.last.Refusal != nil {
				t.Fatal(p.last.Refusal)
			}
			if got := p.answerQuery([]string{"r"}); got != status {
				t.Errorf("the run is %s, want %s", got, status)
			}
			if _, ok := p.m.Peek().WorkflowByID(old.ID); ok {
				t.Error("the workflow is still found")
			}
			if res := p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w"}); res.Refusal == nil || res.Refusal.Code != fsm.CodeNotFound {
				t.Errorf("a new run returns %+v, want NOT_FOUND", res)
			}
			p.playLines("workflow w NONE a")
			again, _ := p.m.Peek().Workflow(testTenant, "w")
			if again == nil || again.ID == old.ID {
				t.Errorf("after it is registered again the workflow is %+v, want a new workflow", again)
			}
			p.playLines("cancel r", "sleep 1h")
			if _, ok := p.m.Peek().RetiredWorkflow(old.ID); ok || p.m.Peek().Counts().Workflows != 1 {
				t.Errorf("without runs, the deleted workflow is still in memory: %t; want it removed with its last run", ok)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}
