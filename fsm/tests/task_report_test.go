package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// commandsLeadingToStatus contains, for each status, the commands that bring the task run r.a to attempt 1 in this
// status. Its parent is z.
var commandsLeadingToStatus = map[string][]string{
	"BLOCKED":   {"complete r.a", "replay r"},
	"QUEUED":    {"pause one", "fail r.a", "sleep 2s"},
	"BACKOFF":   {"fail r.a"},
	"ASSIGNED":  {"fail r.a", "sleep 2s"},
	"RUNNING":   {"fail r.a", "sleep 2s", "start r.a"},
	"COMPLETED": {"fail r.a", "sleep 2s", "complete r.a"},
	"FAILED":    {"fail r.a", "sleep 2s", "fail r.a"},
	"CANCELLED": {"fail r.a", "sleep 2s", "cancel r.a"},
	"SKIPPED":   {"complete r.a", "replay r", `complete r.z output={"skip":true}`},
}

// TestReportsOfOtherAttemptsAreRefused plays every report in every status: for the previous attempt, for the current
// one, for a later one, and without an attempt.
func TestReportsOfOtherAttemptsAreRefused(t *testing.T) {
	const stale, ignored, taken = "refused", "ignored", "taken"
	after := map[string]string{"started": "RUNNING", "completed": "COMPLETED", "failed": "FAILED", "cancelled": "CANCELLED"}
	for state, stage := range commandsLeadingToStatus {
		for verb, becomes := range after {
			for _, attempt := range []int32{0, 1, 2, -1} {
				p := &scenarioPlayer{testCluster: newTestCluster(t)}
				p.playLines("workflow w NONE z a<z:retries=1;backoff=2;skip=parent/z/output.skip", "worker one 1 w", "trigger r w", `complete r.z output={"skip":false}`)
				p.playLines(stage...)
				before := *p.task("r.a")
				if before.Status.String() != state || before.Attempt != 1 {
					t.Fatalf("%v bring the task run to %s at attempt %d, want %s at 1", stage, before.Status, before.Attempt, state)
				}
				want, fenced := stale, p.fencedReportCount
				switch held := before.Status.Held(); {
				case verb == "cancelled" && before.Status.Final():
					want = ignored // such a task run was usually cancelled before its worker was informed
				case attempt != 1 && attempt != -1:
				case held && (verb != "started" || state == "ASSIGNED"):
					want = taken
				case held, state == "COMPLETED", state == "FAILED":
					want = ignored
				}
				res := p.apply(reportCommand(verb, string(before.ID), attempt, "x"))
				got, now := taken, p.task("r.a")
				switch {
				case res.Refusal != nil:
					got = stale
				case res.Ignored:
					got = ignored
				}
				if got != want || (want == stale) != (p.fencedReportCount == fenced+1) {
					t.Errorf("%s for attempt %d while the task run is %s at attempt 1: the report is %s, want %s (fenced %d)", verb, attempt, state, got, want, p.fencedReportCount-fenced)
				}
				if want != taken {
					becomes := before.Status
					if now.Status != becomes || now.Attempt != 1 || string(now.Output) != string(before.Output) || now.StartedWall != before.StartedWall {
						t.Errorf("%s for attempt %d while the task run is %s: want no change, but the task run is %+v", verb, attempt, state, now)
					}
				} else if now.Status.String() != becomes {
					t.Errorf("%s while the task run is %s: it becomes %s, want %s", verb, state, now.Status, becomes)
				}
			}
		}
	}
}

func TestARefusedReportSaysWhy(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a:retries=1;backoff=2 b<a", "worker one 1 w", "trigger r w")
	id := string(p.task("r.a").ID)
	for _, verb := range []string{"started", "completed", "failed", "cancelled"} {
		p.expectRefusal(reportCommand(verb, id, 7, ""), `STALE retry_count "7": ATTEMPT_OVER(0)`)
		p.expectRefusal(reportCommand(verb, "x", 0, ""), `NOT_FOUND task_run_external_id "x": TASK_RUN_UNKNOWN`)
		p.expectRefusal(reportCommand(verb, string(p.task("r.b").ID), 0, ""), `STALE task_run_external_id "...": TASK_RUN_NOT_HELD(BLOCKED)`)
		other := reportCommand(verb, id, 0, "")
		switch k := other.GetKind().(type) {
		case *limpetv1.Command_ReportStarted:
			k.ReportStarted.TenantId = "another"
		case *limpetv1.Command_ReportCompleted:
			k.ReportCompleted.TenantId = "another"
		case *limpetv1.Command_ReportFailed:
			k.ReportFailed.TenantId = "another"
		case *limpetv1.Command_ReportCancelled:
			k.ReportCancelled.TenantId = "another"
		}
		p.expectRefusal(other, `NOT_FOUND task_run_external_id "...": TASK_RUN_UNKNOWN`)
	}
}

// The first start of a task also starts its run. Each start begins the execution timeout of the attempt.
func TestReportStarted(t *testing.T) {
	for opts, want := range map[string]time.Duration{"a:timeout=10s": 10 * time.Second, "a": time.Minute} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE "+opts+" b", "worker one 2 w", "trigger r w", "sleep 3s", "start r.a")
		got := p.task("r.a")
		r, _ := p.m.View().Run(got.Run)
		if got.Status != state.Running || got.StartedWall != int64(p.now)+1 || got.ExecuteBy != p.now.Add(want) || got.Deadline != got.ExecuteBy {
			t.Errorf("%s: the task run is %+v, want it running until its execution timeout", opts, got)
		}
		if r.Status != state.Running || r.StartedWall != int64(p.now)+1 || count(p.effects, fsm.Effect{Kind: fsm.RunChanged, ID: string(r.ID)}) == 0 {
			t.Errorf("%s: the run is %s since %d, effects %v; want it running since this report, with an effect", opts, r.Status, r.StartedWall, p.effects)
		}
		p.playLines("sleep 3s", "start r.b")
		if again, _ := p.m.View().Run(got.Run); again.StartedWall != r.StartedWall {
			t.Errorf("the second task moves the start of the run to %d", again.StartedWall)
		}
	}
}

// A task can choose when it is retried. Its backoff then doesn't count, but its retries do.
func TestATaskChoosesWhenItIsRetried(t *testing.T) {
	for _, c := range []struct {
		after   time.Duration
		level   int32
		backoff string
		want    time.Duration // expected time until the next attempt
	}{
		{0, 6, ";backoff=2", 0},
		{time.Millisecond, 6, "", time.Millisecond},
		{time.Minute, 6, "", time.Minute},
		{time.Minute, 6, ";backoff=2", time.Minute},
		{time.Second, 6, ";backoff=5", time.Second},
		{48 * time.Hour, 6, "", 24 * time.Hour},
		{-time.Minute, 6, ";backoff=2", 0},
		{time.Minute, 5, ";backoff=2", 2 * time.Second},
		{time.Minute, 5, "", 0},
	} {
		p := &scenarioPlayer{testCluster: newTestClusterAt(t, c.level)}
		p.playLines("workflow w NONE a:retries=1"+c.backoff, "worker one 1 w", "trigger r w")
		fail := func() {
			cmd := reportCommand("failed", string(p.task("r.a").ID), -1, "slow down")
			cmd.GetReportFailed().RetryAfter = new(int64(c.after))
			p.apply(cmd)
		}
		fail()
		got := p.task("r.a")
		if wait := got.Deadline.Sub(p.now); got.Failures != 1 || got.Status == state.Backoff && wait != c.want || (got.Status == state.Backoff) != (c.want > 0) {
			t.Errorf("%+v: the task run is %s, and its next attempt starts in %v; want one failure, and the delay of the test case", c, got.Status, wait)
		}
		p.advance(c.want)
		p.playLines("start r.a")
		fail()
		if got = p.task("r.a"); got.Status != state.Failed {
			t.Errorf("%+v: after its only retry the task run is %s, want it failed", c, got.Status)
		}
		verifyReplay(t, p.testCluster)
	}
}

// The number of attempts is one more than the number of retries, unless a failure forbids further retries.
func TestNumberOfAttempts(t *testing.T) {
	for retries := range 3 {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a:retries="+fmt.Sprint(retries), "worker one 1 w", "trigger r w")
		tries := 0
		for ; p.task("r.a").Status.Held() && tries < 9; tries++ {
			if got := p.task("r.a"); got.Attempt != int32(tries) || got.Failures != int32(tries) || got.Error != "" {
				t.Errorf("%d retries: after %d failures: attempt %d, %d failures counted, error %q", retries, tries, got.Attempt, got.Failures, got.Error)
			}
			p.playLines("fail r.a")
		}
		if got := p.task("r.a"); tries != retries+1 || got.Status != state.Failed || got.Error != "boom" || got.Attempt != int32(retries) {
			t.Errorf("%d retries: the task has %d attempts, and is %s at attempt %d: %s; want one attempt more than retries", retries, tries, got.Status, got.Attempt, got.Error)
		}
	}
	for last, want := range map[bool]state.Status{true: state.Failed, false: state.Backoff} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a:retries=1;backoff=2", "worker one 1 w", "trigger r w")
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{TenantId: testTenant, TaskRunId: string(p.task("r.a").ID), NoRetry: last}}})
		if got := p.task("r.a"); got.Status != want || got.Cause != cause.TaskFailed || describeEndReason(got) != cause.TaskFailed.String() {
			t.Errorf("a failure that forbids retries: %t: the task run is %s, %s: %s; want it failed, or waiting for a retry", last, got.Status, got.Cause, describeEndReason(got))
		}
		if used := p.worker("one").Used[0].Units; used != 0 {
			t.Errorf("a failure that forbids retries: %t: %d slots are still in use", last, used)
		}
		if count(p.effects, fsm.Effect{Kind: fsm.RunChanged, ID: p.id("r")}) == 0 {
			t.Errorf("a failure that forbids retries: %t: readers of the run are not woken: %v", last, p.effects)
		}
	}
}

// A task that returns to the queue does not lose a retry, but the number of returns is limited.
func TestRequeuesAreLimited(t *testing.T) {
	for most := range int32(3) {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.apply(settingsCommand(&limpetv1.Settings{MaxRequeues: most + 1, DeliveryTimeout: int64(time.Second)}))
		p.playLines("workflow w NONE a:retries=1", "worker one 1 w", "trigger r w")
		for i := range most + 1 {
			if got := p.task("r.a"); got.Status != state.Assigned || got.Requeues != i || got.Failures != 0 || got.Attempt != i {
				t.Fatalf("after %d returns the task run is %+v, want it assigned again without a used retry", i, got)
			}
			p.advance(time.Second)
		}
		if got := p.task("r.a"); got.Status != state.Assigned {
			t.Fatalf("the last of %d allowed returns ends the task: %s", most+1, describeEndReason(got))
		}
		p.advance(time.Second)
		want := fmt.Sprintf("REQUEUES(%d)[NOT_STARTED(1s)]", most+1)
		if got := p.task("r.a"); got.Status != state.Failed || got.Cause != cause.Requeues || !matches(describeEndReason(got), want) {
			t.Errorf("after one more return the task is %s because of %s: %s, want it failed because of too many returns", got.Status, got.Cause, describeEndReason(got))
		}
		if used := p.worker("one").Used[0].Units; used != 0 {
			t.Errorf("%d slots are still in use", used)
		}
	}
}

// A worker that has unsubscribed loses its lease after its last task, no matter how the task ends.
func TestLeavingWorkerIsLostAfterLastTask(t *testing.T) {
	for _, end := range []string{"complete r.a", "fail r.a", "cancel r.a", "give-up r.a", "sleep 30s", "start r.a\nsleep 60s"} {
		for _, opts := range []string{"", ":retries=1", ":retries=1;backoff=9"} {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText("workflow w NONE a" + opts + "\nworker one 1 w\ntrigger r w\nleave one\n? worker one => suspect epoch=1 draining\n" + end)
			if got := p.answerQuery([]string{"worker", "one"}); !strings.HasPrefix(got, "lost epoch=1") {
				t.Errorf("%q with %q: the worker is %s, want it lost", end, opts, got)
			}
		}
	}
}
