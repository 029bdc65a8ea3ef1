package admin_test

import (
	"slices"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// newRefusingClass returns a class with one completed call, three refused calls, a crash with the same message, and a save
// that has raised an AppError.
func newRefusingClass(t *testing.T, options *limpetv1.ClassOptions) *servedClass {
	t.Helper()
	c := newServedClass(t)
	putChat(t, c.client.Conn, options)
	w := c.addWorker("a", 0, 1, &limpetv1.WorkerClass{})
	c.say("ann", "ann", "ann", "ann")
	c.end(w, "0,1,0", "")
	for _, code := range []string{"too_fast", "banned", "too_fast"} {
		c.end(w, "0,1,0", taskerror.Mark(code, "no", ""))
	}
	c.say("bob")
	c.end(w, "0,1,0", taskerror.Mark(taskerror.Crash, "no", ""))
	must(t)(c.admin.ReleaseStickyKey(c.ctx, &limpetv1.ReleaseStickyKeyRequest{Name: "chat/bob"}))
	c.end(w, "0,0,1", taskerror.Mark("disk_full", "no", ""))
	return c
}

func sayRefusals(code string, calls int64) *limpetv1.RefusalCount {
	return &limpetv1.RefusalCount{Workflow: "chat.say", Code: code, Calls: calls}
}

func TestAClassCountsRefusedCallsApart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		got := newRefusingClass(t, &limpetv1.ClassOptions{}).get()
		if calls := got.GetInfo().GetCalls(); calls.GetCalls() != 5 || calls.GetFailed() != 4 || calls.GetRefused() != 3 {
			t.Errorf("got %v, want 5 calls, of which 4 have failed and 3 were refused", calls)
		}
		wantMessages(t, "the codes", got.GetRefusals(), sayRefusals("too_fast", 2), sayRefusals("banned", 1))
		if keys := got.GetFailingWithoutRefused(); len(keys) != 1 || keys[0].GetName() != "chat/bob" || len(got.GetFailing()) != 2 {
			t.Errorf("got %v without and %v with refused calls, want bob and both keys", keys, got.GetFailing())
		}
	})
}

func TestRefusedCallsStayApartInTheHistory(t *testing.T) {
	recorded := []*limpetv1.RefusalCount{sayRefusals("too_fast", 2), sayRefusals("banned", 1)}
	for name, x := range map[string]struct {
		age          time.Duration
		isUnrecorded bool
		want         []*limpetv1.RefusalCount
	}{
		"in memory":      {time.Second, false, recorded},
		"in the history": {11 * time.Minute, false, recorded},
		"not recorded":   {11 * time.Minute, true, []*limpetv1.RefusalCount{sayRefusals(taskerror.NotRecorded, 3)}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				c := newRefusingClass(t, &limpetv1.ClassOptions{Unrecorded: x.isUnrecorded})
				c.cluster.Advance(x.age)
				for request, want := range map[*limpetv1.ListRunsRequest][2]int{
					{Status: "failed"}: {5, 3}, {Status: "failed", WithoutRefused: true}: {2, 0}, {WithoutRefused: true}: {3, 0},
					{Status: "refused"}: {3, 3}, {Status: "completed, REFUSED"}: {4, 3}, {Status: "refused,failed"}: {5, 3},
					{Status: "refused,waiting"}: {3, 3}, {Status: "refused", StickyKey: "chat/bob"}: {0, 0},
				} {
					res, err := c.admin.ListRuns(c.ctx, request)
					must(t)(res, err)
					refused := slices.DeleteFunc(slices.Clone(res.GetRuns()), func(r *limpetv1.RunInfo) bool { return r.GetRefusal() == "" || r.GetStatus() != "FAILED" })
					if got := [2]int{len(res.GetRuns()), len(refused)}; got != want {
						t.Errorf("%v: got %v runs and refused calls, want %v", request, got, want)
					}
				}
				for withoutRefused, want := range map[bool]int64{false: 5, true: 2} {
					res, err := c.admin.ListFailures(c.ctx, &limpetv1.ListRunsRequest{WithoutRefused: withoutRefused})
					if err != nil || res.GetTotalRuns() != want || res.GetTotalRefused() != 3 {
						t.Errorf("got %v and %v, want %d runs in groups, and 3 refused calls", res, err, want)
					}
					wantMessages(t, "the codes", res.GetRefusals(), x.want...)
				}
				stats, err := c.admin.GetRunStats(c.ctx, &limpetv1.GetRunStatsRequest{})
				if total := stats.GetTotal(); err != nil || total.GetFailed() != 5 || total.GetRefused() != 3 {
					t.Errorf("got %v and %v, want 5 failed runs with 3 refused calls", total, err)
				}
				overview, err := c.admin.GetOverview(c.ctx, &limpetv1.GetOverviewRequest{})
				if err != nil || len(overview.GetFailures()) != 2 {
					t.Errorf("got the latest failures %v and %v, want 2", overview.GetFailures(), err)
				}
			})
		})
	}
}

func TestARetryOmitsRefusedCallsOrNamesThem(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newRefusingClass(t, &limpetv1.ClassOptions{})
		for withoutRefused, want := range map[bool]int{false: 3, true: 0} {
			res, err := c.admin.RetryRuns(c.ctx, &limpetv1.RetryRunsRequest{Preview: true, Force: true, Filter: &limpetv1.ListRunsRequest{WithoutRefused: withoutRefused}})
			noted := 0
			for _, note := range res.GetNotes() {
				if note.GetCode() == "REFUSED" {
					noted += int(note.GetRuns())
				}
			}
			if err != nil || len(res.GetRuns()) != 1+want || noted != want {
				t.Errorf("got %v and %v, want the crash and %d refused calls", res, err, want)
			}
		}
	})
}
