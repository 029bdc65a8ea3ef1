package rest_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type (
	row    = transporttest.Row
	filter = transporttest.Filter
)

// list describes a list of the API, as it is in a [transporttest.Sample].
type list struct {
	route   string // as in api/openapi.yaml
	options string // parameters of all requests
	key     string // path of the member that identifies a row
	rows    int
	filters []filter
	// orders maps each query that chooses the field of the order to the path of this field. direction is the parameter
	// that accepts ASC and DESC.
	orders    map[string]string
	direction string
	// hasNoPageCount is set if the answer doesn't contain the number of pages.
	hasNoPageCount bool
	// checkSummaries checks other routes that accept the same filters. want contains the rows that the query selects.
	checkSummaries func(query string, want []row)
}

const (
	tenantRoute = "/api/v1/tenants/{tenant}"
	stableRoute = "/api/v1/stable/tenants/{tenant}"
)

// sampleCluster is a cluster with objects of every kind.
type sampleCluster struct {
	*testCluster
	*transporttest.Sample
}

func newSampleCluster(t *testing.T) *sampleCluster {
	t.Helper()
	b := newTestCluster(t)
	b.token = b.node.Token(t, auth.RoleAdmin)
	s := &sampleCluster{b, b.cluster.AddSample(t)}
	b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_ImportStoredKeys{ImportStoredKeys: &limpetv1.ImportStoredKeys{
		TenantId: string(b.cluster.Tenant), Keys: []*limpetv1.ImportedKey{{Space: "notes", Key: "17", Commit: setField("", "v1", "[1]")}},
	}}})
	return s
}

// timeFilters returns the filters since and until for the time at a path. Both limits are the times of rows.
func (s *sampleCluster) timeFilters(path string) []filter {
	since, until := s.TimeOf(2), s.TimeOf(9)
	return []filter{
		{Query: "since=" + since, Matches: func(r row) bool { return r.Text(path) >= since }},
		{Query: "until=" + until, Matches: func(r row) bool { return r.Text(path) <= until }},
	}
}

func isRed(r row) bool   { return r.Text("additionalMetadata.team") == "red" }
func isLarge(r row) bool { return r.Text("additionalMetadata.size") == "large" }

// metadataFilters returns filters with one and with two pairs. A row must have all pairs.
func metadataFilters() []filter {
	return []filter{
		{Query: "additionalMetadata=size:large", Matches: isLarge},
		{Query: "additionalMetadata=team:red&additionalMetadata=size:large", Matches: func(r row) bool { return isRed(r) && isLarge(r) }},
	}
}

// runFilters returns the filters for runs and task runs.
func (s *sampleCluster) runFilters() []filter {
	where, hard, bill := transporttest.Where, s.workflowID("hard"), s.workflowID("bill")
	run := func(r row) *state.Archived {
		a, _ := s.FindRun(r.Text("workflowRunExternalId"))
		return a
	}
	return append(s.timeFilters("createdAt"),
		where("statuses=RUNNING", "status", "RUNNING"),
		where("statuses=FAILED&statuses=CANCELLED&statuses=QUEUED", "status", "FAILED", "CANCELLED", "QUEUED"),
		where("workflow_ids="+hard+"&workflow_ids="+bill, "workflowId", hard, bill),
		where("parent_task_external_id="+string(s.Parent), "parentTaskExternalId", string(s.Parent)),
		where("triggering_event_external_id="+s.Events[0], "additionalMetadata.hatchet__event_id", s.Events[0]),
		where("running_filter=EVICTED", "isEvicted", "true"),
		filter{Query: "running_filter=ON_WORKER", Matches: func(r row) bool { return r.Text("status") == "RUNNING" && r.Text("isEvicted") == "" }},
		filter{Query: "additional_metadata=team:red&additional_metadata=size:large", Matches: func(r row) bool { return isRed(r) || isLarge(r) }},
		filter{Query: "additional_metadata=team:red&additional_metadata=size:large&additional_metadata_operator=AND", Matches: func(r row) bool { return isRed(r) && isLarge(r) }},
		filter{Query: "idempotency_keys=key-0&idempotency_keys=key-2&idempotency_keys=key-8", Matches: func(r row) bool {
			return slices.Contains([]string{"key-0", "key-2", "key-8"}, run(r).Run.Key)
		}},
		filter{Query: "worker_id=" + string(s.Workers[1]), Matches: func(r row) bool {
			return slices.ContainsFunc(run(r).Tasks, func(t *state.TaskRun) bool {
				return t.Worker == s.Workers[1] && (r.Text("type") == "DAG" || string(t.ID) == r.Text("taskExternalId"))
			})
		}},
	)
}

// eventFilters returns the filters of both lists of events. workflows and statuses are the names of two parameters.
func (s *sampleCluster) eventFilters(workflows, statuses string) []filter {
	where, bill, mail := transporttest.Where, workflows+"="+s.workflowID("bill"), workflows+"="+s.workflowID("mail")
	return append(metadataFilters(),
		where("keys=paid&keys=noise", "key", "paid", "noise"),
		where("eventIds="+strings.Join(s.Events[3:9], "&eventIds="), "metadata.id", s.Events[3:9]...),
		where(bill, "key", "paid"),
		where(bill+"&"+mail, "key", "paid", "sent"),
		where(statuses+"=QUEUED", "workflowRunSummary.queued", "1"),
		where(statuses+"=FAILED&"+statuses+"=CANCELLED", "workflowRunSummary.cancelled", "1"),
	)
}

// lists returns all lists of the API. TestEveryParameterOfAListIsTested fails if one is missing.
func (s *sampleCluster) lists() []list {
	const rounds = transporttest.SampleRounds
	where, hard, parent := transporttest.Where, s.workflowID("hard"), string(s.Parent)
	scheduleFilters := func(more ...filter) []filter {
		return slices.Concat(metadataFilters(), more, []filter{where("workflowId="+hard, "workflowId", hard), where("workflowName=MAIL", "workflowName", "mail")})
	}
	hasParent := func(r row) bool {
		x, _ := s.cluster.View().Schedule(state.ScheduleID(r.Text("metadata.id")))
		return x.ParentRun == s.Parent
	}
	return []list{
		{route: stableRoute + "/workflow-runs", key: "taskExternalId", rows: 27, filters: s.runFilters(), checkSummaries: s.checkCountAndIDs},
		{route: stableRoute + "/workflow-runs", options: "only_tasks=true&include_payloads=false", key: "taskExternalId", rows: 30, filters: s.runFilters(), checkSummaries: s.checkTaskCounts},
		{route: tenantRoute + "/worker", key: "metadata.id", rows: 11, filters: []filter{
			where("labels=zone:1", "name", "gpu-idle-1", "gpu-idle-3", "cpu-5", "cpu-7"), where("labels=zone:1&labels=disk:ssd", "name", "gpu-idle-3", "cpu-5"),
			where("statuses=PAUSED", "status", "PAUSED"), where("statuses=active&statuses=INACTIVE", "status", "ACTIVE", "INACTIVE"),
		}},
		{route: tenantRoute + "/workflows", key: "metadata.id", rows: 6, filters: []filter{where("name=SOFT", "name", "soft")}},
		{route: tenantRoute + "/audit", key: "id", rows: rounds + 6, hasNoPageCount: true}, // with the import of a key
		{route: "/api/v1/stable/workflow-runs/{run}/task-events", key: "id", rows: 8},
		{route: "/api/v1/stable/tasks/{task}/task-events", key: "id", rows: 8},
		{route: stableRoute + "/durable-tasks/{task}", key: "nodeId", rows: 4, hasNoPageCount: true},
		{route: "/api/v1/stable/durable-tasks/{task}", key: "nodeId", rows: 4, hasNoPageCount: true},
		{
			route: "/api/v1/stable/tasks/{task}/logs", key: "message", rows: rounds, direction: "order_by_direction", orders: map[string]string{"": "createdAt"},
			filters: append(s.timeFilters("createdAt"), where("levels=INFO&levels=ERROR", "level", "INFO", "ERROR"), where("attempt=2", "attempt", "2"),
				filter{Query: "search=wRote", Matches: func(r row) bool { return strings.HasPrefix(r.Text("message"), "Wrote") }}),
		},
		{route: stableRoute + "/streams/topics", key: "topic", rows: rounds, filters: []filter{
			{Query: "search=at-", Matches: func(r row) bool { return strings.HasPrefix(r.Text("topic"), "chat-") }},
			where("search=eu", "namespace", "eu"),
		}},
		{
			route: tenantRoute + "/rate-limits", key: "key", rows: rounds, direction: "orderByDirection",
			orders:  map[string]string{"orderByField=key": "key", "orderByField=value": "value", "orderByField=limitValue": "limitValue"},
			filters: []filter{{Query: "search=pi-", Matches: func(r row) bool { return strings.HasPrefix(r.Text("key"), "api-") }}},
		},
		{
			route: tenantRoute + "/workflows/crons", key: "metadata.id", rows: rounds, direction: "orderByDirection",
			orders:  map[string]string{"orderByField=createdAt": "metadata.createdAt", "orderByField=name": "name"},
			filters: scheduleFilters(where("cronName=nightly", "name", "nightly")),
		},
		{
			route: tenantRoute + "/workflows/scheduled", key: "metadata.id", rows: rounds, direction: "orderByDirection",
			orders: map[string]string{"orderByField=createdAt": "metadata.createdAt", "orderByField=triggerAt": "triggerAt"},
			filters: scheduleFilters(
				where("statuses=SCHEDULED", "workflowRunStatus", ""), where("statuses=FAILED&statuses=QUEUED", "workflowRunStatus", "QUEUED"),
				filter{Query: "parentWorkflowRunId=" + parent, Matches: hasParent}, filter{Query: "parentStepRunId=" + parent, Matches: hasParent}),
		},
		{
			route: tenantRoute + "/events", key: "metadata.id", rows: rounds, direction: "orderByDirection", orders: map[string]string{"orderByField=createdAt": "metadata.createdAt"},
			filters: append(s.eventFilters("workflows", "statuses"),
				where("search=AID", "key", "paid"), where("search=KEY-1", "metadata.id", s.Events[1], s.Events[10], s.Events[11])),
		},
		{
			route: stableRoute + "/events", key: "metadata.id", rows: rounds,
			filters: slices.Concat(s.eventFilters("workflowIds", "workflowRunStatuses"), s.timeFilters("seenAt"), []filter{where("scopes=eu&scopes=asia", "scope", "eu", "asia")}),
		},
		{
			route: stableRoute + "/filters", key: "metadata.id", rows: rounds,
			filters: []filter{where("scopes=eu&scopes=asia", "scope", "eu", "asia"), where("workflowIds="+s.workflowID("mail")+"&workflowIds="+hard, "workflowId", hard)},
		},
		{
			route: stableRoute + "/webhooks", key: "name", rows: rounds,
			filters: []filter{
				where("webhookNames=hook-1&webhookNames=hook-3&webhookNames=hook-4&webhookNames=hook-8", "name", "hook-1", "hook-3", "hook-4", "hook-8"),
				where("sourceNames=github&sourceNames=LINEAR", "sourceName", "GITHUB", "LINEAR"),
			},
		},
	}
}

func (s *sampleCluster) checkCount(query string, want int) {
	s.tb.Helper()
	var got struct{ Count int }
	if s.get(s.tenantPath("workflow-runs/count?"+query), &got); got.Count != want {
		s.tb.Errorf("the count for %q is %d, want %d", query, got.Count, want)
	}
}

func (s *sampleCluster) checkCountAndIDs(query string, want []row) {
	s.tb.Helper()
	s.checkCount(query, len(want))
	if strings.Contains(query, "worker_id") { // the other routes don't have this filter
		return
	}
	s.checkCountsByStatus(query, want)
	var got []string
	s.get(s.tenantPath("workflow-runs/external-ids?"+query), &got)
	if ids := transporttest.Column(want, "workflowRunExternalId"); !slices.Equal(got, ids) {
		s.tb.Errorf("the IDs for %q are %q, want %q", query, got, ids)
	}
}

func (s *sampleCluster) checkTaskCounts(query string, want []row) {
	s.tb.Helper()
	s.checkCount("only_tasks=true&"+query, len(want))
}

func (s *sampleCluster) checkCountsByStatus(query string, want []row) {
	s.tb.Helper()
	var got []struct {
		Status string
		Count  int
	}
	s.get(s.tenantPath("task-metrics?"+query), &got)
	for _, x := range got {
		if n := len(transporttest.Where("", "status", x.Status).Select(want)); x.Count != n {
			s.tb.Errorf("the metrics for %q count %d runs as %s, want %d", query, x.Count, x.Status, n)
		}
	}
}

// pathOf replaces the parameters in a route with objects of the sample.
func (s *sampleCluster) pathOf(route string) string {
	view, tenant, task := s.cluster.View(), s.cluster.Tenant, string(s.Parent)
	if strings.Contains(route, "/durable-tasks/") {
		task = string(s.Durable.ID)
	}
	schedules := view.Schedules(tenant)
	schedule := schedules[slices.IndexFunc(schedules, func(x *state.Schedule) bool { return (x.Cron != "") == strings.Contains(route, "/crons/") })]
	return strings.NewReplacer(
		"{tenant}", string(tenant), "{run}", string(s.Parent), "{id}", string(s.Parent), "{task}", task, "{worker}", string(s.Workers[0]),
		"{workflow}", s.workflowID("hard"), "{schedule}", string(schedule.ID), "{event}", s.Events[2], "{filter}", string(view.Filters(tenant)[0].ID), "{webhook}", "hook-2",
		"{class}", "notes", "{key}", "17",
	).Replace(route)
}

// readPage returns the rows of a list for a query, and the number of pages in the answer.
func (s *sampleCluster) readPage(l *list, query string) (rows []row, pages int) {
	s.tb.Helper()
	var body json.RawMessage
	s.get(s.pathOf(l.route)+"?"+l.options+"&"+query, &body)
	var got struct {
		Rows       []row
		Warnings   []string
		Pagination struct {
			Pages int `json:"num_pages"`
		}
	}
	var into any = &got
	if body[0] == '[' {
		into = &got.Rows
	}
	if err := json.Unmarshal(body, into); err != nil || len(got.Warnings) > 0 {
		s.tb.Fatalf("%s?%s: got the error %v and the warnings %q", l.route, query, err, got.Warnings)
	}
	return got.Rows, got.Pagination.Pages
}

// checkPage compares one page with the same part of all rows that the query must select.
func (s *sampleCluster) checkPage(l *list, query string, all []row, limit, offset int) {
	s.tb.Helper()
	query = fmt.Sprintf("%s&limit=%d&offset=%d", query, limit, offset)
	got, pages := s.readPage(l, query)
	if want := all[min(offset, len(all)):min(offset+limit, len(all))]; len(got)+len(want) > 0 && !reflect.DeepEqual(got, want) {
		s.tb.Fatalf("%s: got the rows %q, want %q with the same content as in the whole list", query, transporttest.Column(got, l.key), transporttest.Column(want, l.key))
	}
	if want := max(1, (len(all)+limit-1)/limit); !l.hasNoPageCount && pages != want {
		s.tb.Fatalf("%s: got %d pages, want %d", query, pages, want)
	}
}

// checkFilter reads the rows of a filter in three pages, or in fewer if there are only few rows.
func (s *sampleCluster) checkFilter(l *list, order string, f filter, whole []row) {
	s.tb.Helper()
	want := f.Select(whole)
	limit := max(1, (len(want)+2)/3)
	for offset := 0; offset <= len(want); offset += limit {
		s.checkPage(l, order+"&"+f.Query, want, limit, offset)
	}
	if l.checkSummaries != nil {
		l.checkSummaries(f.Query, want)
	}
}

// forEachList runs a test for each list, with the whole list in its default order.
func forEachList(t *testing.T, test func(t *testing.T, s *sampleCluster, l *list, whole []row)) {
	t.Helper()
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		for _, l := range s.lists() {
			t.Log(l.route, l.options)
			whole, _ := s.readPage(&l, "limit=10000")
			if keys := slices.Compact(slices.Sorted(slices.Values(transporttest.Column(whole, l.key)))); len(whole) != l.rows || len(keys) != l.rows {
				t.Errorf("got %d rows, of which %d are different; want the %d rows of the tenant", len(whole), len(keys), l.rows)
			}
			test(t, s, &l, whole)
		}
	})
}

func TestEveryParameterOfAListIsTested(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		tested := map[string][]string{ // other tests check these routes, which return a single object
			"/api/v1/workflows/{workflow}/versions": {"version"},
			"/api/v1/workflows/{workflow}/metrics":  {"groupKey"},
			"/api/v1/stable/tasks/{task}":           {"attempt"},
			tenantRoute + "/task-stats":             {"taskNames"},
			tenantRoute + "/queue-metrics":          {"workflows", "additionalMetadata"},
			tenantRoute + "/explain/{id}":           {"kind"},
			stableRoute + "/streams/payloads":       {"ref"},
			"/api/v1/calls/{run}":                   {"wait", "attempt"},
			"/api/v1/calls/{class}/{key}":           {"after"}, // see TestPagesOfCallsSkipNoCallWhileOthersEnd
			"/api/v1/watch/{class}/{key}":           {"after", "text"},
			"/api/v1/state/{class}/{key}":           {"list", "start", "last", "limit"},
			"/api/v1/state/{class}":                 {"prefix", "after", "limit", "values", "key", "list", "start", "last"}, // also a list; see TestStateOfAnyKeyCanBeReadAndListed
		}
		for _, l := range s.lists() {
			queries := append(slices.Collect(maps.Keys(l.orders)), "limit&offset", l.options, l.direction)
			for _, f := range l.filters {
				queries = append(queries, f.Query)
			}
			tested[l.route] = append(tested[l.route], transporttest.ParameterNames(strings.Join(queries, "&"))...)
		}
		for _, summary := range []string{"/workflow-runs/count", "/workflow-runs/external-ids", "/task-metrics"} {
			tested[stableRoute+summary] = tested[stableRoute+"/workflow-runs"]
		}

		for route, methods := range s.contract.Paths {
			if _, ok := methods["get"]; !ok {
				continue
			}
			for _, name := range s.contract.parameters(t, route, http.MethodGet)["query"] {
				if !slices.Contains(tested[route], name) {
					t.Errorf("no test uses the parameter %s of %s: add it to sampleCluster.lists", name, route)
				}
			}
		}
	})
}

func TestPagesMatchTheWholeList(t *testing.T) {
	forEachList(t, func(_ *testing.T, s *sampleCluster, l *list, whole []row) {
		selections := map[string][]row{"": whole}
		if len(l.filters) > 0 {
			last := l.filters[len(l.filters)-1]
			selections[last.Query] = last.Select(whole)
		}
		for query, all := range selections {
			for _, limit := range []int{1, 2, 3, len(all), len(all) + 1} {
				for offset := range len(all) + 2 {
					s.checkPage(l, query, all, limit, offset)
				}
			}
		}
	})
}

// A list must apply all of its filters before it cuts the rows into pages.
func TestFiltersAndTheirPairsWorkWithPages(t *testing.T) {
	forEachList(t, func(t *testing.T, s *sampleCluster, l *list, whole []row) {
		t.Helper()
		for _, f := range l.filters {
			if n := len(f.Select(whole)); n == 0 || n == len(whole) {
				t.Errorf("%s must select %d of %d rows, so it proves nothing", f.Query, n, len(whole))
			}
		}
		for _, f := range slices.Concat(l.filters, transporttest.Pairs(l.filters)) {
			s.checkFilter(l, "", f, whole)
		}
	})
}

func TestOrdersWorkWithFiltersAndPages(t *testing.T) {
	forEachList(t, func(t *testing.T, s *sampleCluster, l *list, whole []row) {
		t.Helper()
		for query, path := range l.orders {
			up, down := query+"&"+l.direction+"=ASC", query+"&"+l.direction+"=desc"
			ascending, _ := s.readPage(l, up)
			if len(ascending) != len(whole) || !slices.IsSortedFunc(ascending, func(a, b row) int { return cmp.Compare(a.Text(path), b.Text(path)) }) {
				t.Errorf("%s: got %q, want %d sorted rows", up, transporttest.Column(ascending, path), len(whole))
			}
			descending := slices.Clone(ascending)
			slices.Reverse(descending)
			for _, f := range append(l.filters, filter{Matches: func(row) bool { return true }}) {
				s.checkFilter(l, up, f, ascending)
				s.checkFilter(l, down, f, descending)
			}
		}
	})
}

func TestEveryAnswerIsTheSameAfterASnapshot(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		var targets []string
		for pattern := range s.contract.operations {
			if route, ok := strings.CutPrefix(pattern, "GET "); ok {
				target := s.pathOf(route)
				if target == s.payloadsPath() {
					target += "?ref=" + s.upload(t, s.uploadRequest("payload", "large"))
				}
				targets = append(targets, target)
			}
		}
		for _, l := range s.lists() {
			for _, f := range l.filters {
				targets = append(targets, s.pathOf(l.route)+"?"+l.options+"&"+f.Query)
			}
		}
		for _, run := range s.Runs {
			targets = append(targets, "/api/v1/stable/workflow-runs/"+string(run))
		}

		before := map[string]string{}
		for _, target := range targets {
			w := s.do(http.MethodGet, target, "")
			if before[target] = w.Body.String(); w.Code != http.StatusOK && w.Code != http.StatusAccepted {
				t.Errorf("%s: got %d %s, want a success; add the parameters of its path to sampleCluster.pathOf", target, w.Code, w.Body)
			}
		}
		s.cluster.ReloadSnapshot(t)
		for target, want := range before {
			if got := s.do(http.MethodGet, target, "").Body.String(); got != want {
				t.Errorf("%s: got\n%safter the snapshot, want\n%s", target, got, want)
			}
		}
	})
}

func TestQueueMetricsWithTwoFilters(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		soft, bill := s.workflowID("soft"), s.workflowID("bill")
		filters := append(metadataFilters(), transporttest.Where("workflows="+soft+"&workflows="+bill, "workflowId", soft, bill))
		tasks, _ := s.readPage(&list{route: stableRoute + "/workflow-runs"}, "only_tasks=true")
		for _, f := range slices.Concat(filters, transporttest.Pairs(filters)) {
			var got struct {
				Total struct{ NumQueued, NumRunning int }
			}
			s.get(s.pathOf(tenantRoute+"/queue-metrics?")+f.Query, &got)
			count := func(status string) int { return len(transporttest.Where("", "status", status).Select(f.Select(tasks))) }
			if got.Total.NumQueued != count("QUEUED") || got.Total.NumRunning != count("RUNNING") {
				t.Errorf("%s: got %+v, want %d queued and %d running task runs", f.Query, got.Total, count("QUEUED"), count("RUNNING"))
			}
		}
	})
}

// A backup brings back runs that have moved to the history since. They are then in both places, and must count once.
func TestRestoredRunsAreListedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, l := newSampleCluster(t), &list{route: stableRoute + "/workflow-runs", key: "taskExternalId"}
		want, _ := s.readPage(l, "")
		s.RestoreArchivedRuns(t)
		if got, _ := s.readPage(l, ""); !slices.Equal(transporttest.Column(got, l.key), transporttest.Column(want, l.key)) {
			t.Errorf("got the runs %q, want %q", transporttest.Column(got, l.key), transporttest.Column(want, l.key))
		}
		s.checkCount("", len(want))
	})
}
