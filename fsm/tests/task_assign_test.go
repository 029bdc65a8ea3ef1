package fsm_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

func assignCommand(task, worker string) func(p *scenarioPlayer) fsm.Command {
	return func(p *scenarioPlayer) fsm.Command {
		return fsm.NewAssign(p.task(task), p.worker(worker), "WHY", false)
	}
}

// An assignment must be refused if the state has changed since the scheduler made its decision.
func TestOutdatedAssignmentIsRefused(t *testing.T) {
	given := "no-scheduler\nworkflow w NONE a:retries=3\nworkflow other NONE a\nregister one 1 w other\nattach one\ntrigger r w\ntrigger s other"
	const over, gone = `STALE task_run_id "...": TASK_RUN_NOT_QUEUED`, `STALE worker_id "one": EPOCH_OVER`
	expectRefusals(t, given, assignCommand("r.a", "one"), []refusalCase{
		{"unknown task run", "", func(c fsm.Command) { c.GetAssign().TaskRunId = "x" }, over},
		{"assigned task run", "assign r.a one", nil, over},
		{"cancelled task run", "cancel r", nil, over},
		{"later attempt", "", func(c fsm.Command) { c.GetAssign().Attempt = 1 }, over},
		{"earlier attempt", "assign r.a one\nfail r.a", nil, over},
		{"unknown worker", "", func(c fsm.Command) { c.GetAssign().WorkerId = "x" }, `STALE worker_id "x": EPOCH_OVER`},
		{"worker without a stream", "detach one", nil, gone},
		{"lost worker", "lose one", nil, gone},
		{"worker that was lost and is back", "lose one\nattach one", nil, gone},
		{"paused worker", "pause one", nil, `STALE worker_id "one": WORKER_REJECTS[WORKER_PAUSED]`},
		{"draining worker", "assign s.a one\ndrain one", nil, `STALE worker_id "one": WORKER_REJECTS[WORKER_DRAINING]`},
		{"full worker", "assign s.a one", nil, `STALE worker_id "one": WORKER_REJECTS[SLOTS_TAKEN]`},
		{"borrowed slots without a parent", "", func(c fsm.Command) { c.GetAssign().Borrow = true }, `STALE borrow "...": NOTHING_TO_LEND`},
	})
}

func TestAssignmentToUnsuitableWorkerIsRefused(t *testing.T) {
	given := "no-scheduler\nworkflow w NONE a:label=disk=ssd;required b:slots=2\nregister one 2 disk=ssd w\nattach one\n"
	expectRefusals(t, given+"trigger r w", assignCommand("r.a", "one"), []refusalCase{
		{"without the label", "label one disk=hdd", nil, `STALE worker_id "one": WORKER_REJECTS[LABEL_MISSING(disk)]`},
		{"with other labels of the run", "trigger s w label=zone:a", func(c fsm.Command) { c.GetAssign().TaskRunId = "" }, `STALE task_run_id "": TASK_RUN_NOT_QUEUED`},
	})
	playWithRestores(t, given+"register two 1 w:a\nattach two", []scenario{
		{"without the action", "trigger r w\nassign r.b two\n? refusal => STALE worker_id \"two\": WORKER_REJECTS[ACTION_MISSING(w:b)]"},
		{"the run's labels count instead of the task's", "trigger r w label=zone:a\nassign r.a one\n? refusal => STALE worker_id \"one\": WORKER_REJECTS[LABEL_MISSING(zone)]"},
		{"the run's labels count for all its tasks", "trigger r w label=disk:ssd\nassign r.b one\n? refusal => none\nassign r.b two\n? refusal => STALE task_run_id \"...\": TASK_RUN_NOT_QUEUED"},
	})
}

// An assignment must not exceed a concurrency limit, or separate a run from its batch.
func TestAssignmentBeyondLimitOrBatchIsRefused(t *testing.T) {
	for want, f := range map[string]batchWorkflow{
		`STALE task_run_id "...": NO_PLACE_AT_LIMIT(all)`: {limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}},
		`STALE task_run_id "...": TASK_RUN_NOT_QUEUED`:    {batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Hour)}},
	} {
		b := newBatchCluster(t, f, 9)
		b.withoutScheduler = f.batch != nil // the test needs the scheduler for limits, because the scheduler computes their keys
		b.startRuns("a", "b")
		b.expectRefusal(fsm.NewAssign(b.task("b"), b.worker("one"), "WHY", false), want)
	}
}

// When a task run is assigned again, it must not keep data of its earlier attempts.
func TestAssignmentStartsNewAttempt(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w NONE a:retries=1 b", "worker one 2 w", "trigger r w", "assign r.a one", "start r.a", "release-slot r.a", "fail r.a",
		"lose one", "attach one", "sleep 2s", "assign r.a one")
	got := p.task("r.a")
	want := &state.TaskRun{
		ID: got.ID, Run: got.Run, Tenant: testTenant, Version: got.Version, Status: state.Assigned, Attempt: 1, Failures: 1,
		Worker: state.WorkerID(p.id("one")), Epoch: 2, Reason: "BY_HAND", QueueSeq: got.QueueSeq,
		Deadline: 32e9, ScheduleBy: 300e9, QueuedWall: 1, AssignedWall: 2e9 + 1, Past: got.Past,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the task run differs (-want +got):\n%s", diff)
	}
	if s := p.answerQuery([]string{"slots", "one"}); s != "default 1 of 2" {
		t.Errorf("the worker's slots are %s, want 1 of 2 taken", s)
	}
	if s := p.answerQuery([]string{"woken"}); s != "worker one, run r" {
		t.Errorf("the entry has woken %s, want worker one and run r", s)
	}
	if w := p.worker("one"); w.LastAssigned != p.last.Seq || w.LastAssigned == 0 {
		t.Errorf("the last assignment of the worker has number %d, want %d", w.LastAssigned, p.last.Seq)
	}
	if ids := p.last.IDs; len(ids) != 2 || ids[0] != string(got.ID) || ids[1] != p.id("one") {
		t.Errorf("the result has the IDs %v, want those of the task run and the worker", ids)
	}
	if c := fsm.NewBorrow(got, p.worker("one"), "WHY").GetAssign(); !c.GetBorrow() || c.GetMovePin() || c.GetReason() != "WHY" || c.GetEpoch() != 2 || c.GetAttempt() != 1 {
		t.Errorf("the command to borrow slots is %v, want the arguments of NewBorrow and the current epoch and attempt", c)
	}
}

// playAndFindPin runs a script and returns the pin of run r, which must exist.
func playAndFindPin(t *testing.T, script string) (*scenarioPlayer, *state.Pin) {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(script)
	if p.last.Refusal != nil {
		t.Fatalf("refused: %v", p.last.Refusal)
	}
	pin, ok := p.m.View().Pin(state.RunID(p.id("r")))
	if !ok {
		t.Fatal("the run has no pin")
	}
	return p, pin
}

// A retry gets the children that earlier attempts spawned. A child that failed would fail the retry too, so the retry
// spawns it again.
func TestRetrySpawnsFailedChildAgain(t *testing.T) {
	for _, c := range []struct {
		name, child, between string
		same                 bool
	}{
		{"failed", "fail kid.x", "fail r.a", false},
		{"completed", "complete kid.x", "fail r.a", true},
		{"cancelled", "cancel kid", "fail r.a", true},
		{"failed, in the same attempt", "fail kid.x", "detach one\nattach one", true},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a:retries=1", "workflow c NONE x", "worker one 2 w c", "trigger r w", "start r.a", "trigger kid c parent=r.a key=k", c.child)
		p.playText(c.between)
		p.playLines("trigger again c parent=r.a key=k")
		if p.task("r.a").Status != state.Assigned && !c.same || (p.id("kid") == p.id("again")) != c.same {
			t.Errorf("%s: the second spawn returns the same child: %t, want %t", c.name, !c.same, c.same)
		}
	}
}

func TestReassignedLenderReservesItsSlots(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "workflow c SOFT x", "worker one 1 w c", "trigger r w", "start r.a", "trigger kid c parent=r.a")
	if a, x := p.task("r.a"), p.task("kid.x"); a.LentTo != x.ID || x.Lender != a.ID {
		t.Fatalf("the parent has lent its slots to %q, the child has them from %q; want each to name the other", a.LentTo, x.Lender)
	}
	p.playLines("lose one", "cancel kid", "attach one")
	if a := p.task("r.a"); a.Status != state.Assigned || a.LentTo != "" || p.answerQuery([]string{"slots", "one"}) != "default 1 of 1" {
		t.Errorf("the parent is %s and has lent its slots to %q, want it assigned with its own slots again", a.Status, a.LentTo)
	}
}
