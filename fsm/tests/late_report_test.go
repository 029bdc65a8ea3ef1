package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A worker may report that it has cancelled an attempt through a node that does not know yet that the attempt is over.
func TestLateCancellationDoesNotEndNextAttempt(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a"}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "n1")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	b.advance(b.m.View().Settings().DeliveryTimeout) // the start was not reported, so the task run was assigned again
	if got := b.task("r.a"); got.Status != state.Assigned || got.Attempt != 1 {
		t.Fatalf("the task run is %s at attempt %d, want ASSIGNED at 1", got.Status, got.Attempt)
	}
	res := b.apply(reportCommand("cancelled", string(b.task("r.a").ID), 0, ""))
	if got := b.task("r.a"); got.Status != state.Assigned || res.Refusal == nil || res.Refusal.Code != fsm.CodeStale || b.fencedReportCount != 1 {
		t.Errorf("after attempt 0 is cancelled, the task run is %s, the answer %v, fenced %d; want ASSIGNED, a refusal and 1", got.Status, res.Refusal, b.fencedReportCount)
	}
	if res := b.apply(reportCommand("cancelled", string(b.task("r.a").ID), 1, "")); res.Refusal != nil || b.task("r.a").Status != state.Cancelled {
		t.Errorf("after attempt 1 is cancelled, the task run is %s, the answer %v; want it cancelled", b.task("r.a").Status, res.Refusal)
	}
	if res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCancelled{ReportCancelled: &limpetv1.ReportCancelled{
		TenantId: "another", TaskRunId: string(b.task("r.a").ID), Attempt: 1,
	}}}); res.Refusal == nil || res.Refusal.Code != fsm.CodeNotFound {
		t.Errorf("a report by another tenant returns %+v, want NOT_FOUND", res)
	}
	if res := b.apply(reportCommand("cancelled", string(b.task("r.a").ID), 0, "")); !res.Ignored || b.fencedReportCount != 1 {
		t.Errorf("a cancelled task run is cancelled again: %+v, fenced %d; want it ignored, and not counted as fenced", res, b.fencedReportCount)
	}
}

// For short tasks, the SDK may report only the end, or the start after the end.
func TestEndReportMarksTaskStarted(t *testing.T) {
	for _, how := range []string{"completed", "failed", "cancelled"} {
		b := newTestCluster(t)
		b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a"}})
		b.registerNamedWorker("one", 1, nil, "w:a")
		b.attach("one", "n1")
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
		b.advance(1)
		id := string(b.task("r.a").ID)
		if res := b.apply(reportCommand(how, id, 0, "")); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		ended := *b.task("r.a")
		if !ended.Status.Final() || ended.StartedWall == 0 || ended.StartedWall != ended.FinishedWall {
			t.Errorf("%s: the task run is %s, started at %d, finished at %d; want it ended, with both times equal", how, ended.Status, ended.StartedWall, ended.FinishedWall)
		}
		if run, _ := b.m.View().Run(ended.Run); run.StartedWall != ended.StartedWall {
			t.Errorf("%s: the run started at %d, and its task run at %d", how, run.StartedWall, ended.StartedWall)
		}
		res := b.apply(reportCommand("started", id, 0, ""))
		if how == "cancelled" { // a start after a cancellation is refused, as if a user had cancelled the task run
			if res.Refusal == nil || res.Refusal.Code != fsm.CodeStale {
				t.Errorf("a start after the cancellation returns %+v, want STALE", res)
			}
		} else if res.Refusal != nil || !res.Ignored || b.task("r.a").StartedWall != ended.StartedWall {
			t.Errorf("%s, then started: the report returns %+v, and the task run started at %d; want the report ignored", how, res, b.task("r.a").StartedWall)
		}
	}
	// After a failure, the next attempt has no start time yet.
	r := newTestCluster(t)
	r.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a", opts: map[string]string{"retries": "1"}}})
	r.registerNamedWorker("one", 1, nil, "w:a")
	r.attach("one", "n1")
	r.trigger(&limpetv1.RunSpec{RunId: r.id("r"), Workflow: "w"})
	r.advance(1)
	r.apply(reportCommand("failed", string(r.task("r.a").ID), 0, ""))
	if got := r.task("r.a"); got.Attempt != 1 || got.StartedWall != 0 {
		t.Errorf("after a failure the task run is at attempt %d, started at %d; want attempt 1 without a start time", got.Attempt, got.StartedWall)
	}
	// If a task run ends before a worker has started it, it must have no start time.
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a"}})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	b.advance(b.m.View().Settings().ScheduleTimeout)
	if got := b.task("r.a"); !got.Status.Final() || got.StartedWall != 0 {
		t.Errorf("without a worker the task run is %s, started at %d", got.Status, got.StartedWall)
	}
}
