package rest_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// scheduleTimes returns the times of one-time schedules, with "" for a schedule that doesn't exist.
func (b *testCluster) scheduleTimes(ids []string) (times []string) {
	for _, id := range ids {
		due := ""
		if x, ok := b.cluster.View().Schedule(state.ScheduleID(id)); ok {
			due = time.Unix(0, x.Due).UTC().Format(time.RFC3339)
		}
		times = append(times, due)
	}
	return times
}

// The commands of a call with a request ID must each get their own result.
func TestBulkCallsForSchedulesContinueAfterAnError(t *testing.T) {
	for _, requestID := range []string{"", "one"} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestCluster(t)
			client := b.node.Client(t)
			client.PutWorkflow(t, oneTaskWorkflow())
			ids := []string{scheduleRun(t, client, "w"), uuid.NewString(), scheduleRun(t, client, "w"), scheduleRun(t, client, "w"), scheduleRun(t, client, "w")}
			path, unchanged := "/api/v1/tenants/"+string(b.cluster.Tenant)+"/workflows/scheduled/", b.scheduleTimes(ids)[0]
			var got struct {
				UpdatedIDs, DeletedIDs []string
				Errors                 []row
			}

			var updates []string
			for i, at := range []string{b.timeAfter(1), b.timeAfter(2), b.timeAfter(3), "soon", b.timeAfter(5)} {
				updates = append(updates, fmt.Sprintf(`{"id":%q,"triggerAt":%q}`, ids[i], at))
			}
			b.repeatRequest(requestID, http.MethodPost, path+"bulk-update", `{"updates":[`+strings.Join(updates, ",")+`]}`, &got)
			if !slices.Equal(got.UpdatedIDs, []string{ids[0], ids[2], ids[4]}) || !slices.Equal(transporttest.Column(got.Errors, "id"), []string{ids[1], ids[3]}) {
				t.Errorf("request ID %q: the update of %q returns %+v, want errors for the second and the fourth", requestID, ids, got)
			}
			if times, want := b.scheduleTimes(ids), []string{b.timeAfter(1), "", b.timeAfter(3), unchanged, b.timeAfter(5)}; !slices.Equal(times, want) {
				t.Errorf("request ID %q: got the times %q, want %q", requestID, times, want)
			}

			b.repeatRequest(requestID, http.MethodPost, path+"bulk-delete", `{"scheduledWorkflowRunIds":["`+strings.Join(ids[:4], `","`)+`"]}`, &got)
			if !slices.Equal(got.DeletedIDs, []string{ids[0], ids[2], ids[3]}) || !slices.Equal(transporttest.Column(got.Errors, "id"), ids[1:2]) {
				t.Errorf("request ID %q: the deletion of %q returns %+v, want an error for the second", requestID, ids[:4], got)
			}
			if times, want := b.scheduleTimes(ids), []string{"", "", "", "", b.timeAfter(5)}; !slices.Equal(times, want) {
				t.Errorf("request ID %q: got the times %q after the deletion, want %q", requestID, times, want)
			}
		})
	}
}

func TestBulkDeletionOfSchedulesByFilter(t *testing.T) {
	for _, c := range []struct{ filter, query string }{
		{`"workflowId":"HARD"`, "workflowId=HARD"},
		{`"parentWorkflowRunId":"PARENT"`, "parentWorkflowRunId=PARENT"},
		{`"parentStepRunId":"PARENT"`, "parentStepRunId=PARENT"},
		{`"additionalMetadata":["team:red","size:large"]`, "additionalMetadata=team:red&additionalMetadata=size:large"},
		{`"workflowId":"HARD","additionalMetadata":["size:large"]`, "workflowId=HARD&additionalMetadata=size:large"},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			s := newSampleCluster(t)
			fill := strings.NewReplacer("HARD", s.workflowID("hard"), "PARENT", string(s.Parent)).Replace
			path := s.pathOf(tenantRoute + "/workflows/scheduled")
			var matches struct{ Rows []row }
			s.get(path+"?"+fill(c.query), &matches)
			want, before := transporttest.Column(matches.Rows, "metadata.id"), len(s.cluster.View().Schedules(s.cluster.Tenant))
			for range 2 { // the second call finds nothing, and the contract requires the empty list
				var got struct{ DeletedIDs []string }
				s.read(http.MethodPost, path+"/bulk-delete", `{"filter":{`+fill(c.filter)+`}}`, &got)
				if slices.Sort(want); !slices.Equal(slices.Sorted(slices.Values(got.DeletedIDs)), want) {
					t.Errorf("%s: deleted %q, want %q", c.filter, got.DeletedIDs, want)
				}
				want = nil
			}
			if gone := before - len(s.cluster.View().Schedules(s.cluster.Tenant)); gone == 0 || gone != len(matches.Rows) {
				t.Errorf("%s: %d schedules are gone, want %d and at least one", c.filter, gone, len(matches.Rows))
			}
		})
	}
}

func TestBulkDeletionByFilterFindsAllSchedulesAtALaggingNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterAt(t, 1, nil)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		b.node.Lag()
		for _, n := range []int{fsm.MaxSchedulesAtOnce, 1} {
			put := &limpetv1.PutSchedules{TenantId: string(b.cluster.Tenant)}
			for range n {
				put.Schedules = append(put.Schedules, &limpetv1.ScheduleSpec{Id: uuid.NewString(), Workflow: "w", Due: 4e18})
			}
			b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: put}})
		}
		var got struct{ DeletedIDs []string }
		b.read(http.MethodPost, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/workflows/scheduled/bulk-delete", `{"filter":{"workflowId":"`+b.workflowID("w")+`"}}`, &got)
		if left := b.cluster.View().Schedules(b.cluster.Tenant); len(got.DeletedIDs) != fsm.MaxSchedulesAtOnce+1 || len(left) > 0 {
			t.Errorf("deleted %d schedules and left %d, want all deleted", len(got.DeletedIDs), len(left))
		}
	})
}

func TestBulkDeletionOfSchedulesRefusesUnclearFilters(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		id := scheduleRun(t, b.node.Client(t), "w")
		for body, want := range map[string]apiError{
			`{}`:                                   invalid("scheduledWorkflowRunIds.length"),
			`{"filter":{}}`:                        invalid("filter"),
			`{"filter":{"additionalMetadata":[]}}`: invalid("filter"),
			`{"filter":{"additionalMetadata":["team"]}}`:                                         invalidValue("filter.additionalMetadata[0]", "team"),
			`{"filter":{"workflowId":"w"}}`:                                                      invalidValue("filter.workflowId", "w"),
			`{"filter":{"parentWorkflowRunId":"1"}}`:                                             invalidValue("filter.parentWorkflowRunId", "1"),
			`{"filter":{"parentStepRunId":"1"}}`:                                                 invalidValue("filter.parentStepRunId", "1"),
			`{"filter":{"workflowId":"` + b.workflowID("w") + `","statuses":["FAILED"]}}`:        withStatus(http.StatusBadRequest).naming("statuses"),
			`{"filter":{"additionalMetadata":["a:b"]},"scheduledWorkflowRunIds":["` + id + `"]}`: invalid("filter"),
		} {
			wantError(t, b.do(http.MethodPost, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/workflows/scheduled/bulk-delete", body), want)
		}
		if b.scheduleTimes([]string{id})[0] == "" {
			t.Error("a refused call has deleted the schedule")
		}
	})
}

func TestBulkCallsForEventsHandleEachEvent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for _, name := range []string{"bill", "mail"} { // each event "paid" starts two runs
			flow := oneTaskWorkflow()
			flow.Name, flow.EventTriggers = name, []string{"paid"}
			b.node.Client(t).PutWorkflow(t, flow)
		}
		path := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/events"
		wantCounts := func(when string, events, liveRuns int) {
			t.Helper()
			if view := b.cluster.View(); len(view.Events(b.cluster.Tenant)) != events || view.Counts().LiveRuns != liveRuns {
				t.Fatalf("%s: got %d events and %d unfinished runs, want %d and %d", when, len(view.Events(b.cluster.Tenant)), view.Counts().LiveRuns, events, liveRuns)
			}
		}
		wantPayloads := func(events []row, want ...string) {
			t.Helper()
			var got []string
			for _, e := range events {
				stored, _ := b.cluster.View().Event(e.Text("metadata.id"))
				got = append(got, e.Text("key")+" "+string(stored.Payload)+" "+e.Text("additionalMetadata.by")+" "+stored.Scope)
			}
			if !slices.Equal(got, want) {
				t.Errorf("got the events %q, want %q", got, want)
			}
		}
		const first, second, third = `paid {"n":1} ada eu`, `noise {"n":2}  `, `paid {"n":3} bob us`

		var got struct {
			Events, Rows   []row
			WorkflowRunIDs []string
		}
		b.read(http.MethodPost, path+"/bulk", `{"events":[{"key":"paid","data":{"n":1},"additionalMetadata":{"by":"ada"},"scope":"eu"},{"key":"noise","data":{"n":2}},`+
			`{"key":"paid","data":{"n":3},"additionalMetadata":{"by":"bob"},"scope":"us"}]}`, &got)
		wantPayloads(got.Events, first, second, third)
		ids := transporttest.Column(got.Events, "metadata.id")
		selection := func(ids ...string) string { return `{"eventIds":["` + strings.Join(ids, `","`) + `"]}` }

		wantError(t, b.do(http.MethodPost, path+"/bulk", `{"events":[{"key":"paid"},{"key":"paid","data":[]}]}`), invalid("events[1].data"))
		for _, call := range []string{"/replay", "/cancel"} {
			wantError(t, b.do(http.MethodPost, path+call, selection(ids[0], uuid.NewString())), notFound("eventIds[1]"))
		}
		wantCounts("after calls with a bad second event", 3, 4)

		b.read(http.MethodPost, path+"/replay", selection(ids[2], ids[2], ids[1], ids[0]), &got)
		wantPayloads(got.Rows, third, second, first)
		wantCounts("after the replay", 6, 8)

		b.read(http.MethodPost, path+"/cancel", selection(ids[0]), &got)
		wantCounts("after the first cancellation", 6, 6)
		if b.read(http.MethodPost, path+"/cancel", selection(ids...), &got); len(got.WorkflowRunIDs) != 2 {
			t.Errorf("the second cancellation returns %q, want the two runs of the third event", got.WorkflowRunIDs)
		}
		wantCounts("after the second cancellation", 6, 4)
	})
}

// The IDs and the filter of one request select different runs. Runs that have ended, even in the history, must not stop
// the cancellation of the runs after them. The other tenant has runs that match the filter too.
func TestCancelAndReplayHandleIDsAndFilterTogether(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		liveRuns := s.cluster.View().Counts().LiveRuns
		check := func(call string, wantLive bool, changed ...int) {
			t.Helper()
			for _, round := range changed {
				if run, _ := s.FindRun(string(s.Runs[round])); run.Run.Status.Final() == wantLive {
					t.Errorf("after the %s, run %d is %s", call, round, run.Run.Status)
				}
			}
			want := liveRuns
			if !wantLive {
				want -= len(changed)
			}
			if got := s.cluster.View().Counts().LiveRuns; got != want {
				t.Errorf("after the %s, %d runs are unfinished, want %d", call, got, want)
			}
		}
		filter := fmt.Sprintf(`"filter":{"workflowIds":[%q,%q],"additionalMetadata":["team:red"],"since":%q}`, s.workflowID("hard"), s.workflowID("soft"), s.TimeOf(6))
		for range 2 {
			s.post("tasks/cancel", fmt.Sprintf(`{"externalIds":[%q,%q,%q,%q],%s}`, s.Runs[0], s.Runs[1], s.Runs[10], s.Runs[11], filter), nil)
			check("cancellation", false, 1, 11, 6, 9)
			s.post("tasks/replay", fmt.Sprintf(`{"externalIds":[%q,%q],%s}`, s.Runs[1], s.Runs[11], filter), nil)
			check("replay", true, 1, 11, 6, 9)
		}
	})
}
