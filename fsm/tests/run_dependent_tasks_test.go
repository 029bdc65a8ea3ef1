package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// TestARunEndsAsItsWorstTask plays all combinations of how three tasks can end. Failed is worse than cancelled, and
// skipped counts as completed.
func TestARunEndsAsItsWorstTask(t *testing.T) {
	ends := []string{"complete", "fail", "cancel", "skip"}
	for _, one := range ends {
		for _, two := range ends {
			for _, three := range ends {
				all := []string{one, two, three}
				want := "COMPLETED"
				switch {
				case slices.Contains(all, "fail"):
					want = "FAILED"
				case slices.Contains(all, "cancel"):
					want = "CANCELLED"
				}
				p := &scenarioPlayer{testCluster: newTestCluster(t)}
				line := new(strings.Builder)
				line.WriteString("workflow w NONE")
				for i, end := range all {
					fmt.Fprint(line, " t", i)
					if end == "skip" {
						fmt.Fprintf(line, ":wait=event/never;skip=event/skip%d", i)
					}
				}
				p.playLines(line.String(), "worker one 3 w", "trigger r w", "sleep 3s")
				for i, end := range all {
					if got := p.answerQuery([]string{"r"}); got != "QUEUED" && got != "RUNNING" {
						t.Fatalf("%v: after the end of %d tasks the run is %s, want it unfinished", all, i, got)
					}
					if end == "skip" {
						p.playLines(fmt.Sprint("push skip", i))
					} else {
						p.playLines(fmt.Sprint(end, " r.t", i))
					}
				}
				r, _ := p.m.View().Run(state.RunID(p.id("r")))
				if r.Status.String() != want || r.Open != 0 || r.FinishedAt != p.now || r.FinishedWall != int64(p.now)+1 {
					t.Errorf("%v: the run is %+v, want %s", all, r, want)
				}
				if n := count(p.effects, fsm.Effect{Kind: fsm.RunFinished, ID: p.id("r")}); n != 1 {
					t.Errorf("%v: readers that wait for the run are woken %d times, want 1", all, n)
				}
			}
		}
	}
}

func count[T comparable](all []T, one T) (n int) {
	for _, x := range all {
		if x == one {
			n++
		}
	}
	return n
}

// A task starts when all its parents have ended, unless one of them failed.
func TestTaskStartsAfterItsParents(t *testing.T) {
	playScenarios(t, []scenario{
		{"all completed", `
			workflow w NONE a b c<a,b
			worker one 3 w
			trigger r w
			complete r.a
			? r.c => BLOCKED attempt=0
			? why r.c => PARENTS_PENDING(1)
			complete r.b
			? r.c => ASSIGNED...`},
		{"one failed", `
			workflow w NONE a b c<a,b d<c
			worker one 3 w
			trigger r w
			fail r.a
			? r.c => BLOCKED attempt=0
			? r => RUNNING
			complete r.b
			? error r.c => PARENT_ENDED(a, FAILED)
			? error r.d => PARENT_ENDED(c, CANCELLED)
			? r => FAILED`},
		{"already cancelled", `
			workflow w NONE a b<a c<b
			worker one 3 w
			trigger r w
			cancel r.b
			? r.c => CANCELLED attempt=0
			complete r.a
			? r.b => CANCELLED attempt=0
			? r => CANCELLED`},
		{"one cancelled", `
			workflow w NONE a b c<a,b
			worker one 3 w
			trigger r w
			complete r.a
			cancel r.b
			? error r.c => PARENT_ENDED(b, CANCELLED)
			? r => CANCELLED`},
		{"one skipped", `
			workflow w NONE a b:wait=event/x;skip=event/go c<a,b d<b e<b,d
			worker one 3 w
			trigger r w
			push go
			? r.c => BLOCKED attempt=0
			? r.d => SKIPPED attempt=0
			? error r.d => PARENTS_SKIPPED
			? r.e => SKIPPED attempt=0
			complete r.a
			? r.c => ASSIGNED...`},
		{"one skipped and one failed", `
			workflow w NONE a b:wait=event/x;skip=event/go c<b,a
			worker one 3 w
			trigger r w
			push go
			fail r.a
			? error r.c => PARENT_ENDED(a, FAILED)`},
	})
}

// The on-failure task starts when all other tasks have ended, if one of them failed.
func TestOnFailureTaskStartsLast(t *testing.T) {
	playScenarios(t, []scenario{
		{"after a failure", `
			workflow w NONE a b c<a f:onfailure
			worker one 3 w
			trigger r w
			fail r.a
			? r.c => CANCELLED attempt=0
			? r.f => BLOCKED attempt=0
			complete r.b
			? r.f => ASSIGNED...
			complete r.f
			? r => FAILED`},
		{"the on-failure task fails", `
			workflow w NONE a f:onfailure
			worker one 3 w
			trigger r w
			fail r.a
			fail r.f
			? r.f => FAILED attempt=0
			? r => FAILED`},
		{"not after a cancel", `
			workflow w NONE a b f:onfailure
			worker one 3 w
			trigger r w
			cancel r.a
			complete r.b
			? r.f => SKIPPED attempt=0
			? error r.f => NOT_NEEDED
			? r => CANCELLED`},
		{"the on-failure task is cancelled early", `
			workflow w NONE a f:onfailure
			worker one 3 w
			trigger r w
			cancel r.f
			? r => QUEUED
			fail r.a
			? r.f => CANCELLED attempt=0
			? r => FAILED`},
	})
}

// A task run stores how it ended. The slots of the worker are free again, and readers that wait for the run are
// informed.
func TestFinishedTaskRun(t *testing.T) {
	for _, c := range []struct {
		how    string
		status state.Status
		cause  cause.End
		text   string
	}{
		{"complete", state.Completed, cause.EndNone, ""},
		{"fail", state.Failed, cause.TaskFailed, "boom"},
		{"give-up", state.Cancelled, cause.CancelledByWorker, cause.CancelledByWorker.String()},
		{"cancel", state.Cancelled, cause.CancelRequested, "CANCEL_REQUESTED"},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a:slots=2 b", "worker one 3 w", "trigger r w", "start r.a", "sleep 3s", c.how+" r.a")
		got := p.task("r.a")
		if got.Status != c.status || got.Cause != c.cause || describeEndReason(got) != c.text || got.Deadline != 0 || got.FinishedWall != int64(p.now)+1 || got.StartedWall != 1 {
			t.Errorf("%s: the task run is %+v, want the end that the test case describes", c.how, got)
		}
		if used := p.worker("one").Used[0].Units; used != 1 {
			t.Errorf("%s: %d slots are in use, want the slot of the other task", c.how, used)
		}
		for _, e := range []fsm.Effect{{Kind: fsm.WorkerChanged, ID: p.id("one")}, {Kind: fsm.RunChanged, ID: p.id("r")}} {
			if !slices.Contains(p.effects, e) {
				t.Errorf("%s: the entry does not wake %+v", c.how, e)
			}
		}
	}
}

// A worker that has unsubscribed loses its lease after its last task run. A draining worker loses it when no run is
// pinned to it any more.
func TestLastTaskRunEndsLeaseOfDrainingWorker(t *testing.T) {
	playScenarios(t, []scenario{
		{"unsubscribed", `
			workflow w NONE a b
			worker one 3 w
			trigger r w
			leave one
			complete r.a
			? worker one => suspect epoch=1 draining
			complete r.b
			? worker one => lost epoch=1 draining`},
		{"draining, with a HARD run", `
			workflow w HARD a b<a
			worker one 3 w
			trigger r w
			drain one
			complete r.a
			? worker one => live epoch=1 draining
			cancel r
			? worker one => lost epoch=1 draining drained`},
		{"draining, with a HARD run that has no assigned task", `
			workflow w HARD a b<a:wait=event/go
			worker one 3 w
			trigger r w
			drain one
			complete r.a
			? worker one => live epoch=1 draining
			cancel r
			? worker one => lost epoch=1 draining drained`},
	})
}
