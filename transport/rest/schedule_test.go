package rest_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type sdkSchedules struct {
	Rows []struct {
		Metadata          struct{ ID string }
		TriggerAt         time.Time
		Input             map[string]int
		WorkflowRunStatus string
		Name              string
		Enabled           bool
	}
	Pagination struct {
		CurrentPage int `json:"current_page"`
		NextPage    int `json:"next_page"`
		NumPages    int `json:"num_pages"`
	}
}

// summary returns the inputs of the rows, or the names of crons, and the number of pages.
func (s *sdkSchedules) summary() string {
	var out []string
	for _, r := range s.Rows {
		if r.Name != "" {
			out = append(out, r.Name)
		} else {
			out = append(out, fmt.Sprint(r.Input["n"]))
		}
	}
	return fmt.Sprintf("%s of %d", strings.Join(out, " "), s.Pagination.NumPages)
}

func (b *testCluster) listSchedules(path, query string) string {
	b.tb.Helper()
	var got sdkSchedules
	b.get(path+"?"+query, &got)
	return got.summary()
}

// The filter must be applied before the list is cut into pages, and not to a single page.
func TestListScheduledRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		tenant := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows/"
		var one struct{ Metadata struct{ ID string } }
		for n := range 8 { // schedules 0, 2, 4 and 6 have started their runs when the lists are read
			minutes := 60 + n
			if n%2 == 0 {
				minutes = 1 + n
			}
			b.read(http.MethodPost, tenant+"w/scheduled", fmt.Sprintf(`{"input":{"n":%d},"additionalMetadata":{"odd":"%t"},"triggerAt":%q}`, n, n%2 == 1, b.timeAfter(minutes)), &one)
		}
		b.cluster.Advance(10 * time.Minute)
		for _, x := range b.cluster.View().Schedules(b.cluster.Tenant) { // the test fires the schedules, as the leader would
			if x.Due <= b.cluster.Wall().UnixNano() {
				b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{ScheduleId: string(x.ID), Due: x.Due, Tick: x.Due}}})
			}
		}
		for query, want := range map[string]string{
			"":                                                      "7 5 3 1 6 4 2 0 of 1",
			"orderByDirection=ASC&limit=3":                          "0 2 4 of 3",
			"limit=3&offset=6":                                      "2 0 of 3",
			"orderByField=createdAt&limit=2":                        "7 6 of 4",
			"additionalMetadata=odd:true":                           "7 5 3 1 of 1",
			"statuses=SCHEDULED&limit=2":                            "7 5 of 2",
			"statuses=SCHEDULED&limit=3&offset=3":                   "1 of 2",
			"statuses=QUEUED&limit=2":                               "6 4 of 2",
			"statuses=QUEUED&limit=2&offset=2":                      "2 0 of 2",
			"statuses=QUEUED&statuses=SCHEDULED":                    "7 5 3 1 6 4 2 0 of 1",
			"workflowName=w&limit=1":                                "7 of 8",
			"workflowName=other":                                    " of 1",
			"workflowId=" + b.workflowID("w") + "&limit=5&offset=5": "4 2 0 of 2",
		} {
			if got := b.listSchedules(tenant+"scheduled", query); got != want {
				t.Errorf("%q lists %q, want %q", query, got, want)
			}
		}
		at := tenant + "scheduled/" + one.Metadata.ID
		b.read(http.MethodPatch, at, fmt.Sprintf(`{"triggerAt":%q}`, b.timeAfter(61)), &one)
		if got := b.listSchedules(tenant+"scheduled", "statuses=SCHEDULED"); got != "5 3 7 1 of 1" {
			t.Errorf("after a schedule got another time, the list is %q", got)
		}
		wantError(t, b.do(http.MethodGet, tenant+"crons/"+one.Metadata.ID, ""), notFound("id").naming("/scheduled/"))
		b.read(http.MethodDelete, at, "", new(struct{}))
		if got := b.listSchedules(tenant+"scheduled", "statuses=SCHEDULED"); got != "5 3 1 of 1" {
			t.Errorf("after the deletion of a schedule, the list is %q", got)
		}
	})
}

func TestManageCrons(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		tenant := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows/"
		ids := map[string]string{}
		for _, name := range []string{"b", "c", "a"} {
			var one struct{ Metadata struct{ ID string } }
			b.read(http.MethodPost, tenant+"w/crons", fmt.Sprintf(`{"input":{},"additionalMetadata":{},"cronName":%q,"cronExpression":"0 12 * * *"}`, name), &one)
			ids[name] = one.Metadata.ID
		}
		for query, want := range map[string]string{
			"": "a c b of 1", "orderByField=name&orderByDirection=ASC": "a b c of 1", "limit=2&offset=2": "b of 2", "cronName=c&limit=1": "c of 1", "cronName=d": " of 1",
		} {
			if got := b.listSchedules(tenant+"crons", query); got != want {
				t.Errorf("%q lists %q, want %q", query, got, want)
			}
		}
		wantError(t, b.do(http.MethodPost, tenant+"w/crons", `{"input":{},"cronName":"d","cronExpression":"0 25 * * *"}`), invalidValue("cronExpression", "0 25 * * *"))
		wantError(t, b.do(http.MethodPost, tenant+"w/crons", `{"input":{},"cronName":"b","cronExpression":"0 12 * * *"}`), invalidValue("cron_name", "b").because(cause.CronTaken))
		// Hatchet accepts a second cron with the same name if its expression differs.
		var second struct {
			Metadata struct{ ID string }
			Warning  string
		}
		b.read(http.MethodPost, tenant+"w/crons", `{"input":{},"cronName":"b","cronExpression":"0 13 * * *"}`, &second)
		if !strings.Contains(second.Warning, ids["b"]) || !strings.Contains(second.Warning, "0 12 * * *") {
			t.Errorf("a second cron with the same name is answered with the warning %q", second.Warning)
		}
		if w := b.do(http.MethodDelete, tenant+"crons/"+second.Metadata.ID, ""); w.Code >= http.StatusBadRequest {
			t.Errorf("the deletion of the second cron gets %d %s", w.Code, w.Body)
		}
		var deleted struct {
			DeletedIDs []string
			Errors     []struct{ ID, Error string }
		}
		b.read(http.MethodPost, tenant+"scheduled/bulk-delete", fmt.Sprintf(`{"scheduledWorkflowRunIds":[%q]}`, ids["a"]), &deleted)
		if len(deleted.DeletedIDs) > 0 || len(deleted.Errors) != 1 || !strings.Contains(deleted.Errors[0].Error, "/crons/") {
			t.Errorf("the deletion of a cron as a one-time schedule is answered with %+v, want an error", deleted)
		}
		wantError(t, b.do(http.MethodPatch, tenant+"crons/"+ids["a"], `{}`), invalidValue("enabled", ""))
		for _, c := range []struct{ method, body string }{{http.MethodPatch, `{"enabled":false}`}, {http.MethodDelete, ""}} {
			if w := b.do(c.method, tenant+"crons/"+ids["a"], c.body); w.Code >= http.StatusBadRequest {
				t.Errorf("%s: got %d %s", c.method, w.Code, w.Body)
			}
			var list sdkSchedules
			b.get(tenant+"crons?orderByField=name&orderByDirection=ASC", &list)
			if c.method == http.MethodPatch && list.Rows[0].Enabled || c.method == http.MethodDelete && list.Rows[0].Name != "b" {
				t.Errorf("after %s the list is %+v", c.method, list.Rows)
			}
		}
	})
}

func TestDeletionsReturnStatus200(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.token = b.node.Token(t, auth.RoleAdmin)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		tenant := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows/"
		var cron, once struct{ Metadata struct{ ID string } }
		b.read(http.MethodPost, tenant+"w/crons", `{"input":{},"additionalMetadata":{},"cronName":"c","cronExpression":"0 12 * * *"}`, &cron)
		b.read(http.MethodPost, tenant+"w/scheduled", fmt.Sprintf(`{"input":{},"additionalMetadata":{},"triggerAt":%q}`, b.timeAfter(1)), &once)
		for _, path := range []string{
			tenant + "crons/" + cron.Metadata.ID,
			tenant + "scheduled/" + once.Metadata.ID,
			"/api/v1/workflows/" + b.workflowID("w"),
		} {
			if w := b.do(http.MethodDelete, path, ""); w.Code != http.StatusOK {
				t.Errorf("the deletion of %s gets status %d, but the Go SDK accepts only 200", path, w.Code)
			}
		}
	})
}

// A page has up to 10,000 rows, but the filters by name and by status must search all schedules.
func TestFiltersSearchMoreSchedulesThanFitOnAPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		const all = 10_001
		var specs []*limpetv1.ScheduleSpec
		for i := range all {
			specs = append(specs,
				&limpetv1.ScheduleSpec{Id: uuid.NewString(), Workflow: "w", Name: fmt.Sprintf("%05d", i), Cron: "@daily"},
				&limpetv1.ScheduleSpec{Id: uuid.NewString(), Workflow: "w", Due: b.cluster.Wall().Add(time.Duration(i) * time.Second).UnixNano()})
		}
		for part := range slices.Chunk(specs, fsm.MaxSchedulesAtOnce) {
			if res := b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: string(b.cluster.Tenant), Schedules: part}}}); res.Refusal != nil {
				t.Fatal(res.Refusal)
			}
		}

		path := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows/"
		if got := b.listSchedules(path+"crons", "cronName=00000&orderByField=name"); got != "00000 of 1" {
			t.Errorf("the search for the last cron of the list returns %q", got)
		}
		if got := b.listSchedules(path+"scheduled", "statuses=SCHEDULED&limit=1&offset=10000"); got != "0 of 10001" {
			t.Errorf("the last page of the waiting schedules is %q", got)
		}
	})
}

// newScheduleWithRunInHistory returns a cluster with a one-time schedule whose run has completed and left the memory, and
// the path of the list of such schedules.
func newScheduleWithRunInHistory(t *testing.T) (h *clusterWithRuns, path string) {
	t.Helper()
	h = newClusterWithRuns(t)
	path = "/api/v1/tenants/" + string(h.cluster.Tenant) + "/workflows/scheduled"
	var started struct{ ExternalID string }
	h.read(http.MethodPost, path+"/"+scheduleRun(t, h.client, "w"), "", &started)
	stream := h.client.Listen(t, h.idleWorker)
	for range 2 { // the waiting child run, and the run of the schedule
		stream.Completed(t, stream.Next(t), "{}")
	}
	if got := h.listSchedules(path, "statuses=SUCCEEDED"); got != "0 of 1" {
		t.Errorf("the schedules with a completed run are %q, want one", got)
	}
	h.archiveRuns()
	if _, ok := h.cluster.View().Run(state.RunID(started.ExternalID)); ok {
		t.Fatal("the run is still in memory")
	}
	return h, path
}

func TestScheduleKeepsItsStatusWhenItsRunMovesToHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h, path := newScheduleWithRunInHistory(t)
		if all, waiting := h.listSchedules(path, ""), h.listSchedules(path, "statuses=SCHEDULED"); all != "0 of 1" || waiting != " of 1" {
			t.Errorf("got the schedules %q, of which %q wait; want one schedule that doesn't wait", all, waiting)
		}
		for query, want := range map[string]string{
			"statuses=SUCCEEDED": "0 of 1", "statuses=SCHEDULED&statuses=SUCCEEDED": "0 of 1", "statuses=FAILED": " of 1",
		} {
			if got := h.listSchedules(path, query); got != want {
				t.Errorf("%q lists %q, want %q", query, got, want)
			}
		}
		var list sdkSchedules
		var one struct{ WorkflowRunStatus string }
		h.get(path, &list)
		h.get(path+"/"+list.Rows[0].Metadata.ID, &one)
		if list.Rows[0].WorkflowRunStatus != "SUCCEEDED" || one.WorkflowRunStatus != "SUCCEEDED" {
			t.Errorf("the run is %q in the list and %q in the schedule, want SUCCEEDED", list.Rows[0].WorkflowRunStatus, one.WorkflowRunStatus)
		}
	})
}

// nodeWithoutHistory finds no run in the history, and returns err from each search.
type nodeWithoutHistory struct {
	*transporttest.Node

	err error
}

func (n nodeWithoutHistory) Past(context.Context, state.TenantID, string) (*state.Archived, error) {
	return nil, n.err
}

func TestListSchedulesWhoseRunsAreNotInHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h, path := newScheduleWithRunInHistory(t)
		failSearches := func(err error) {
			h.handler = rest.New(rest.Config{Backend: nodeWithoutHistory{h.node, err}, Verifier: h.node.Verifier, Metrics: h.node.Metrics, Budget: h.budget})
		}
		for _, err := range []error{nil, clusterapi.ErrOnlyOnSilentNodes} {
			failSearches(err)
			if all, completed := h.listSchedules(path, ""), h.listSchedules(path, "statuses=SUCCEEDED"); all != "0 of 1" || completed != " of 1" {
				t.Errorf("the search returned %v: got the schedules %q, of which %q have completed; want one without a status", err, all, completed)
			}
		}

		failSearches(clusterapi.ErrUnavailable)
		for query, want := range map[string]int{
			"": http.StatusOK, "statuses=SCHEDULED&statuses=RUNNING": http.StatusOK, "statuses=SUCCEEDED": http.StatusServiceUnavailable,
		} {
			if w := h.do(http.MethodGet, path+"?"+query, ""); w.Code != want {
				t.Errorf("while the history can't be searched, %q gets %d, want %d", query, w.Code, want)
			}
		}
	})
}
