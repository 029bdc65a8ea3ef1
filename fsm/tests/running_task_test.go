package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func refreshTimeoutCommand(p *scenarioPlayer) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RefreshTimeout{RefreshTimeout: &limpetv1.RefreshTimeout{
		TenantId: testTenant, TaskRunId: string(p.task("r.a").ID), By: 1,
	}}}
}

func releaseSlot(p *scenarioPlayer) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{
		TenantId: testTenant, TaskRunId: string(p.task("r.a").ID),
	}}}
}

const startedRunScript = "workflow w NONE a:timeout=10s b\nworker one 2 w\ntrigger r w\nstart r.a"

func TestRefreshTimeoutRefusals(t *testing.T) {
	const field = "task_run_external_id"
	expectRefusals(t, startedRunScript, refreshTimeoutCommand, []refusalCase{
		{"no time", "", func(c fsm.Command) { c.GetRefreshTimeout().By = 0 }, `INVALID increment_timeout_by "0s": MUST_BE_POSITIVE/DURATION(15s)`},
		{"less time", "", func(c fsm.Command) { c.GetRefreshTimeout().By = -5e9 }, `INVALID increment_timeout_by "-5s": MUST_BE_POSITIVE/DURATION(15s)`},
		{"unknown task run", "", func(c fsm.Command) { c.GetRefreshTimeout().TaskRunId = "x" }, `NOT_FOUND ` + field + ` "x": TASK_RUN_UNKNOWN/HELD(x)`},
		{"task run of another tenant", "", func(c fsm.Command) { c.GetRefreshTimeout().TenantId = "x" }, `NOT_FOUND ` + field + `...`},
		{"finished task run", "complete r.a", nil, `CONFLICT ` + field + ` "...": TASK_RUN_NOT_HELD(COMPLETED)`},
		{"queued task run", "lose one", nil, `CONFLICT ` + field + ` "...": TASK_RUN_NOT_HELD(QUEUED)`},
		{"by another process", "", func(c fsm.Command) { c.GetRefreshTimeout().Incarnation = "p2" }, `DENIED ` + field + ` "...": NOT_THE_HOLDER`},
	})
}

func TestRefreshTimeout(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(startedRunScript + "\nsleep 4s\nrefresh r.a 3s")
	if a := p.task("r.a"); a.ExecuteBy != 13e9 || a.Deadline != 13e9 || p.last.IDs[0] != string(a.ID) || p.answerQuery([]string{"woken"}) != "run r" {
		t.Errorf("the task may run until %s, and the entry has woken %q; want 13s and run r", time.Duration(a.Deadline), p.answerQuery([]string{"woken"}))
	}
	// A task that requests more time has started. The time is added to the task's own timeout or to the default.
	for task, want := range map[string]state.Instant{"r.a": 17e9, "r.b": 67e9} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a:timeout=10s b", "worker one 2 w", "trigger r w", "sleep 4s", "refresh "+task+" 3s")
		got := p.task(task)
		if got.Status != state.Running || got.StartedWall != 4e9+1 || got.ExecuteBy != want || got.Deadline != want {
			t.Errorf("%s is %s since %d, until %s; want it to run until %s", task, got.Status, got.StartedWall, time.Duration(got.Deadline), time.Duration(want))
		}
		if r := findRunR(p); r.Status != state.Running || r.StartedWall != 4e9+1 {
			t.Errorf("the run is %s since %d, want it running since the request", r.Status, r.StartedWall)
		}
	}
}

func TestReleaseSlotRefusals(t *testing.T) {
	expectRefusals(t, startedRunScript, releaseSlot, []refusalCase{
		{"unknown task run", "", func(c fsm.Command) { c.GetReleaseSlot().TaskRunId = "x" }, `NOT_FOUND task_run_external_id "x": TASK_RUN_UNKNOWN/HELD(x)`},
		{"queued task run", "lose one", nil, `CONFLICT task_run_external_id "...": TASK_RUN_NOT_HELD(QUEUED)`},
		{"by another process", "", func(c fsm.Command) { c.GetReleaseSlot().Incarnation = "p2" }, `DENIED task_run_external_id "...": NOT_THE_HOLDER`},
	})
}

// A task that releases its slots continues with its lease and its timeouts.
func TestReleaseSlot(t *testing.T) {
	playWithRestores(t, "workflow w NONE a:timeout=10s;slots=2\nworker one 2 w\ntrigger r w\nstart r.a\ntrigger s w", []scenario{
		{"another task starts", "? s.a => QUEUED attempt=0\nrelease-slot r.a\n? r.a => RUNNING attempt=0 on one...\n? s.a => ASSIGNED attempt=0 on one...\n? slots one => default 2 of 2"},
		{"its end returns no slots", "release-slot r.a\ncomplete r.a\n? r.a => COMPLETED...\n? slots one => default 2 of 2"},
		{"it releases them only once", "release-slot r.a\nrelease-slot r.a\n? refusal => none\n? slots one => default 2 of 2\ntrigger q w\n? q.a => QUEUED attempt=0"},
		{"its timeout stays", "release-slot r.a\nsleep 10s\n? r.a => FAILED attempt=0"},
		{"it is lost with its worker", "release-slot r.a\nlose one\n? r.a => QUEUED attempt=1\nattach one\n? r.a => ASSIGNED attempt=1 on one...\n? slots one => default 2 of 2"},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(startedRunScript + "\nrelease-slot r.a")
	a := p.task("r.a")
	if last := a.Past[len(a.Past)-1]; !a.Released || last.Name() != "SLOT_RELEASED" || last.Worker != p.id("one") || p.last.IDs[0] != string(a.ID) {
		t.Errorf("the task run is %+v, want it to continue without slots, with an event for this", a)
	}
	c := releaseSlot(p)
	if res := p.apply(c); !res.Ignored || res.IDs[0] != string(a.ID) || len(p.task("r.a").Past) != len(a.Past) {
		t.Errorf("the second release returns %+v, and the events are %v; want it ignored, and no further event", res, p.task("r.a").Past)
	}
}

func TestTimeoutReasonNamesTheTimeThatApplied(t *testing.T) {
	playWithRestores(t, "workflow w NONE a:timeout=3s;retries=1\nworker one 2 w\ntrigger r w", []scenario{
		{"extended twice", "fail r.a\nstart r.a\nrefresh r.a 2s\nrefresh r.a 3s\nsleep 8s\n? error r.a => EXECUTION_TIMEOUT(8s)"},
		{"extended before the report about the start", "fail r.a\nrefresh r.a 5s\nsleep 8s\n? error r.a => EXECUTION_TIMEOUT(8s)"},
		{"extended in an earlier attempt", "start r.a\nrefresh r.a 5s\nsleep 8s\nstart r.a\nsleep 3s\n? error r.a => EXECUTION_TIMEOUT(3s)"},
	})
	t.Run("the default has changed", func(t *testing.T) {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a b", "worker one 1 w", "trigger r w", "start r.a", "pause one")
		before := p.m.View().Settings()
		p.apply(settingsCommand(&limpetv1.Settings{ExecutionTimeout: int64(time.Hour), ScheduleTimeout: int64(time.Hour)}))
		p.advance(max(before.ExecutionTimeout, before.ScheduleTimeout))
		if got := p.task("r.a").Why.Args[0]; got != before.ExecutionTimeout.String() {
			t.Errorf("the reason names the execution timeout %s, want %s", got, before.ExecutionTimeout)
		}
		if got := p.task("r.b").Why.Args[1]; got != before.ScheduleTimeout.String() {
			t.Errorf("the reason names the schedule timeout %s, want %s", got, before.ScheduleTimeout)
		}
	})
}
