package rest_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// pagedList is a list that is read in pages.
type pagedList struct {
	// filter is a query that matches some of the rows, and filteredRows is their number.
	filter       string
	filteredRows int
	// orderParameter contains the parameter for the order and its two values. It is nil for a list with only one order.
	orderParameter []string
}

// TestPagesMatchTheWholeList reads every list of the API that has an offset: whole, with a filter, in both orders, and
// in pages of several sizes from each offset. A page must contain the same rows as that part of the whole list, and the
// correct number of pages.
func TestPagesMatchTheWholeList(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		other := h.cluster.AddTenant(t, "other")
		for i := range 7 { // alternately, so that the rows of the two tenants are mixed
			h.createObjectOfEachKind(t, other, i)
			h.createObjectOfEachKind(t, h.cluster.Tenant, i)
		}
		run, finished := string(h.completedOrder), h.taskRunID(h.completedOrder, "pack")
		writer := h.writeLogLines(t, 7)
		flow := "=" + h.workflowID("flow-1")
		lists := map[string]pagedList{
			"/api/v1/tenants/{tenant}/workflows":             {"name=FLOW-3", 1, nil},
			"/api/v1/stable/tenants/{tenant}/workflow-runs":  {"additional_metadata=team:green", 4, nil},
			"/api/v1/tenants/{tenant}/rate-limits":           {"search=even", 4, []string{"orderByDirection", "ASC", "DESC"}},
			"/api/v1/tenants/{tenant}/workflows/crons":       {"workflowId" + flow, 3, []string{"orderByDirection", "ASC", "DESC"}},
			"/api/v1/tenants/{tenant}/workflows/scheduled":   {"additionalMetadata=team:green", 4, []string{"orderByDirection", "ASC", "DESC"}},
			"/api/v1/stable/workflow-runs/{run}/task-events": {},
			"/api/v1/stable/tasks/{task}/task-events":        {},
			"/api/v1/stable/tasks/{task}/logs":               {"levels=ERROR", 4, []string{"order_by_direction", "ASC", "DESC"}},
			"/api/v1/tenants/{tenant}/events":                {"search=even", 4, []string{"orderByDirection", "asc", "desc"}},
			"/api/v1/stable/tenants/{tenant}/events":         {"keys=even", 4, nil},
			"/api/v1/stable/tenants/{tenant}/filters":        {"scopes=even", 4, nil},
			"/api/v1/stable/tenants/{tenant}/webhooks":       {"webhookNames=hook-1&webhookNames=hook-4", 2, nil},
		}
		for path := range h.contract.Paths {
			if _, ok := h.contract.Paths[path]["get"]; !ok || !slices.Contains(h.contract.parameters(t, path, "GET")["query"], "offset") {
				continue
			}
			if strings.Contains(path, "/durable-tasks/") {
				continue // this answer has no number of pages; see TestStepsOfDurableTask
			}
			l, ok := lists[path]
			if !ok {
				t.Errorf("this test does not know the list %s: add it to lists", path)
				continue
			}
			t.Log(path)
			task := finished
			if strings.HasSuffix(path, "/logs") {
				task = writer
			}
			path := strings.NewReplacer("{tenant}", string(h.cluster.Tenant), "{run}", run, "{task}", task).Replace(path)
			h.wantMatchingPages(t, path, l)
		}
		t.Log("runs of which the oldest are in the history")
		h.archiveRuns()
		h.wantMatchingPages(t, h.tenantPath("workflow-runs"), lists["/api/v1/stable/tenants/{tenant}/workflow-runs"])
	})
}

func (h *clusterWithRuns) wantMatchingPages(t *testing.T, path string, l pagedList) {
	t.Helper()
	whole := h.readRows(t, path, "limit=10000", 0, 10_000)
	if len(whole) < 4 {
		t.Fatalf("the list has %d rows, want 4 or more to make pages of", len(whole))
	}
	queries := []string{""}
	if l.filter != "" {
		queries = append(queries, l.filter)
		some := h.readRows(t, path, l.filter, 0, 50)
		if at := slices.IndexFunc(some, func(row string) bool { return !slices.Contains(whole, row) }); len(some) != l.filteredRows || at >= 0 {
			t.Errorf("query %s: got %d rows, want %d rows that are also in the whole list:\n%s", l.filter, len(some), l.filteredRows, strings.Join(some, "\n"))
		}
	}
	if l.orderParameter != nil {
		for _, q := range queries {
			up, down := q+"&"+l.orderParameter[0]+"="+l.orderParameter[1], q+"&"+l.orderParameter[0]+"="+l.orderParameter[2]
			queries = append(queries, up, down)
			reverse := h.readRows(t, path, down, 0, 50)
			slices.Reverse(reverse)
			if rows := h.readRows(t, path, up, 0, 50); !slices.Equal(rows, reverse) {
				t.Errorf("query %s: got\n%s\nbut the reversed list in the other order is\n%s", up, strings.Join(rows, "\n"), strings.Join(reverse, "\n"))
			}
		}
	}
	for _, q := range queries {
		all := h.readRows(t, path, q+"&limit=10000", 0, 10_000)
		for _, limit := range []int{1, 2, 3, len(all), len(all) + 1} {
			for offset := range len(all) + 2 {
				query := fmt.Sprintf("%s&limit=%d&offset=%d", q, limit, offset)
				got, want := h.readRows(t, path, query, len(all), limit), all[min(offset, len(all)):min(offset+limit, len(all))]
				if !slices.Equal(got, want) {
					t.Fatalf("query %s: got\n%s\nwant\n%s", query, strings.Join(got, "\n"), strings.Join(want, "\n"))
				}
			}
		}
	}
}

// readRows requests a list and returns its rows. If total is not 0, it checks the number of pages in the answer, for total
// rows and limit rows on each page.
func (h *clusterWithRuns) readRows(t *testing.T, path, query string, total, limit int) (out []string) {
	t.Helper()
	var got struct {
		Rows       []json.RawMessage
		Pagination struct {
			Pages int `json:"num_pages"`
		}
	}
	h.get(path+"?"+strings.TrimPrefix(query, "&"), &got)
	for _, row := range got.Rows {
		out = append(out, string(row))
	}
	if want := max(1, (total+limit-1)/limit); total > 0 && got.Pagination.Pages != want {
		t.Errorf("query %s: got %d pages, want %d", query, got.Pagination.Pages, want)
	}
	return out
}

// createObjectOfEachKind creates one object of each kind that a tenant can have: a workflow, a run, an event, a webhook and so on. The
// names and other fields of the objects depend on i.
func (h *clusterWithRuns) createObjectOfEachKind(t *testing.T, tenant state.TenantID, i int) {
	t.Helper()
	h.cluster.Advance(time.Second)
	parity, metadata := []string{"even", "odd"}[i%2], fmt.Appendf(nil, `{"team":%q}`, []string{"green", "grey"}[i%2])
	flow := fmt.Sprint("flow-", i)
	def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: flow, Tasks: []*limpetv1.TaskDefinition{{Name: "w", Action: "none:w"}}})
	if err != nil {
		t.Fatal(err)
	}
	id, key, always := string(tenant), "'k'", "true"
	schedule := func(x *limpetv1.ScheduleSpec) *limpetv1.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: &limpetv1.PutSchedules{TenantId: id, Schedules: []*limpetv1.ScheduleSpec{x}}}}
	}
	all := []*limpetv1.Command{
		{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: id, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: def}}},
		{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: id, Runs: []*limpetv1.RunSpec{{RunId: uuid.NewString(), Workflow: flow, Metadata: metadata}}}}},
		{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: &limpetv1.PutRateLimit{TenantId: id, Key: fmt.Sprint(parity, i), Limit: int64(i + 1), Window: int64(time.Minute)}}},
		{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: id, Events: []*limpetv1.Event{{Id: uuid.NewString(), Key: parity, Payload: []byte("{}")}}}}},
		{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
			TenantId: id, Name: fmt.Sprint("hook-", i), WebhookId: uuid.NewString(), Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, EventKey: &key,
			Auth: &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "X-Key", Secret: []byte("sealed")},
		}}},
		schedule(&limpetv1.ScheduleSpec{Id: uuid.NewString(), Workflow: flow, Due: h.cluster.Wall().Add(time.Duration(i+1) * time.Hour).UnixNano(), Metadata: metadata}),
		{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{TenantId: id, FilterId: uuid.NewString(), Workflow: flow, Scope: &parity, Expression: &always, Payload: []byte("{}")}}},
	}
	if i > 0 { // each of the workflows flow-0 and flow-1 gets three crons
		all = append(all, schedule(&limpetv1.ScheduleSpec{Id: uuid.NewString(), Workflow: fmt.Sprint("flow-", i%2), Name: fmt.Sprint("cron-", i), Cron: "@daily"}))
	}
	for _, c := range all {
		if res := h.cluster.Propose(t, c); res.Refusal != nil {
			t.Fatalf("%v is refused: %v", c, res.Refusal)
		}
	}
}

// writeLogLines lets a worker write n log lines, of which every second is an error. It returns the ID of the task run.
func (h *clusterWithRuns) writeLogLines(t *testing.T, n int) string {
	t.Helper()
	task := h.client.Listen(t, h.client.Register(t, workerRequest("writer", "w:w"))).Next(t).GetTaskRunExternalId()
	for i := range n {
		line := &compat.PutLogRequest{TaskRunExternalId: task, Message: fmt.Sprint("line ", i), Level: new([]string{"ERROR", "INFO"}[i%2])}
		if _, err := h.client.Events.PutLog(transporttest.Context(t), line); err != nil {
			t.Fatal(err)
		}
	}
	return task
}
