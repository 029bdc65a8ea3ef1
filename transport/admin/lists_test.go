package admin_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type (
	row    = transporttest.Row
	filter = transporttest.Filter
)

// list describes a list of the admin service, as it is in a [transporttest.Sample].
type list struct {
	method  string
	options string // fields of all requests, encoded as in a URL; a filter can replace them
	member  string // the field of the answer that contains the rows
	key     string // the field that identifies a row
	rows    int
	filters []filter
	// keepsLast is set if a limit keeps the last rows instead of the first ones.
	keepsLast bool
}

// sampleCluster is a cluster with objects of every kind, and an operator's connection to its admin service.
type sampleCluster struct {
	*testCluster
	*transporttest.Sample

	t         *testing.T
	conn      *grpc.ClientConn
	firstNews state.Seq // of the events in the timeline, which come after all others
}

func newSampleCluster(t *testing.T) *sampleCluster {
	t.Helper()
	b := newTestCluster(t)
	s := &sampleCluster{b, b.cluster.AddSample(t), t, b.node.Dial(t, b.node.Token(t, auth.RoleAdmin)), 0}
	s.firstNews = b.cluster.View().Seq() + 1
	for i := range 6 {
		kind := []fsm.NewsKind{fsm.LeaseLost, fsm.PinMoved}[i%2]
		b.timeline.RecordEntry(state.Stamp{}, nil, []fsm.News{
			{Kind: kind, Seq: s.firstNews + state.Seq(2*i), Tenant: b.cluster.Tenant}, {Kind: kind, Seq: s.firstNews + state.Seq(2*i+1), Tenant: "neighbour"},
		})
	}
	return s
}

func adminMethods() protoreflect.MethodDescriptors {
	return limpetv1.File_limpet_v1_admin_proto.Services().Get(0).Methods()
}

func newMessage(t *testing.T, of protoreflect.MessageDescriptor) proto.Message {
	t.Helper()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(of.FullName())
	if err != nil {
		t.Fatal(err)
	}
	return kind.New().Interface()
}

// call calls a method over gRPC, and returns the answer as JSON. The queries contain the fields of the request. If
// several of them have a field, the last one counts.
func (s *sampleCluster) call(name string, queries ...string) (answer row) {
	s.t.Helper()
	method, fields := adminMethods().ByName(protoreflect.Name(name)), map[string]any{}
	for _, query := range queries {
		values, err := url.ParseQuery(query)
		if err != nil {
			s.t.Fatal(err)
		}
		for field, texts := range values {
			switch f := method.Input().Fields().ByName(protoreflect.Name(field)); {
			case f.IsList():
				fields[field] = texts
			case f.Kind() == protoreflect.BoolKind:
				fields[field] = texts[0] == "true"
			default:
				fields[field] = texts[0]
			}
		}
	}

	request, response := newMessage(s.t, method.Input()), newMessage(s.t, method.Output())
	text, err := json.Marshal(fields)
	if err == nil {
		err = protojson.Unmarshal(text, request)
	}
	if err == nil {
		err = s.conn.Invoke(s.t.Context(), "/limpet.v1.Admin/"+name, request, response)
	}
	if err == nil {
		text, err = protojson.MarshalOptions{UseProtoNames: true}.Marshal(response)
	}
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	if err != nil {
		s.t.Fatalf("%s %q: %v", name, queries, err)
	}
	s.wantNoPermitInUse(s.t)
	return answer
}

func (l *list) rowsIn(answer row) (rows []row) {
	elements, _ := answer[l.member].([]any)
	for _, element := range elements {
		members, _ := element.(map[string]any)
		rows = append(rows, members)
	}
	return rows
}

func (l *list) accepts(field protoreflect.Name) bool {
	return adminMethods().ByName(protoreflect.Name(l.method)).Input().Fields().ByName(field) != nil
}

func (l *list) returns(field protoreflect.Name) bool {
	return adminMethods().ByName(protoreflect.Name(l.method)).Output().Fields().ByName(field) != nil
}

// above returns a filter that must select the rows whose number in a field is above a limit.
func above(query, field string, limit int64) filter {
	return filter{Query: query, Matches: func(r row) bool {
		n, _ := strconv.ParseInt(r.Text(field), 10, 64) // a missing field means 0
		return n > limit
	}}
}

// lists returns all lists of the service. TestEveryFieldOfAListIsTested fails if one is missing.
func (s *sampleCluster) lists() []list {
	halfway := s.cluster.Wall().Add(-8 * time.Minute).UnixMilli()
	const rounds = transporttest.SampleRounds
	where, parent, view := transporttest.Where, string(s.Parent), s.cluster.View()
	middle, _ := view.Event(s.Events[5])
	after := func(seq state.Seq) filter { return above(fmt.Sprint("after=", uint64(seq)), "seq", int64(seq)) }
	lines := slices.Collect(view.Logs(state.TaskRunID(s.Parent)))
	isCron := func(r row) bool { return r.Text("cron") != "" }
	waits := func(r row) bool { return r.Text("waits_for") != "" }
	return []list{
		{method: "ListRuns", member: "runs", key: "id", rows: 27, filters: []filter{
			where("status=running", "status", "RUNNING"),
			where("status=failed,cancelled,queued", "status", "FAILED", "CANCELLED", "QUEUED"),
			{Query: "status=waiting", Matches: waits},
			{Query: "status=waiting,completed", Matches: func(r row) bool { return waits(r) || r.Text("status") == "COMPLETED" }},
			where("workflow=HARD", "workflow", "hard"),
			where("worker=gpu-1", "pinned_to", string(s.Workers[1])),
			where("parent="+parent, "parent_task_run", parent),
			where("id_prefix="+string(s.Runs[2]), "id", string(s.Runs[2])),
			above("since_seconds=540", "created_ms", s.cluster.Wall().Add(-540*time.Second).UnixMilli()-1),
			above(fmt.Sprint("since_ms=", halfway), "created_ms", halfway-1),
			{Query: fmt.Sprint("until_ms=", halfway), Matches: func(r row) bool { return !above("", "created_ms", halfway).Matches(r) }},
			where("error=NO+PAPER", "error", "no paper"),
			{Query: "metadata=size%3Dlarge", Matches: func(r row) bool {
				run, _ := s.FindRun(r.Text("id"))
				return bytes.Contains(run.Run.Metadata, []byte("large"))
			}},
		}},
		{method: "ListWorkers", member: "workers", key: "id", rows: 11, filters: []filter{
			{Query: "name=GPU", Matches: func(r row) bool { return strings.HasPrefix(r.Text("name"), "gpu") }},
			where("name="+string(s.Workers[1]), "id", string(s.Workers[1])),
			where("state=live", "lease", "live"), where("state=suspect", "lease", "suspect"), where("state=lost", "lease", "lost"),
			where("state=failed", "status", "lost"), where("state=drained", "status", "drained"),
			where("state=active", "mode", "active"), where("state=paused", "mode", "paused"), where("state=draining", "mode", "draining"),
		}},
		{method: "ListPins", member: "pins", key: "run_id", rows: 6, filters: []filter{
			where("worker=gpu-0", "worker", string(s.Workers[0])), where("worker=gpu-1", "worker", string(s.Workers[1])),
			where("strategy=hard", "strategy", "HARD"), where("strategy=SOFT", "strategy", "SOFT"),
		}},
		{method: "ListSchedules", member: "schedules", key: "id", rows: 2 * rounds, filters: []filter{
			{Query: "kind=cron", Matches: isCron}, {Query: "kind=once", Matches: func(r row) bool { return !isCron(r) }}, where("workflow=MAIL", "workflow", "mail"),
		}},
		{method: "ListFilters", member: "filters", key: "id", rows: rounds, filters: []filter{where("scope=eu", "scope", "eu"), where("workflow=SOFT", "workflow", "soft")}},
		{method: "ListTopics", member: "topics", key: "name", rows: rounds, filters: []filter{
			{Query: "search=at-", Matches: func(r row) bool { return strings.HasPrefix(r.Text("name"), "chat-") }},
			where("search=eu", "namespace", "eu"),
		}},
		{method: "ListRateLimits", member: "rate_limits", key: "key", rows: rounds, filters: []filter{
			{Query: "search=b-", Matches: func(r row) bool { return strings.HasPrefix(r.Text("key"), "db-") }},
		}},
		{method: "ListEvents", options: "types=lease&types=pin&types=act&types=push", member: "events", key: "seq", rows: 2*rounds + 11, filters: []filter{
			where("types=act", "type", "act"), where("types=push", "type", "push"), where("types=pin&types=push", "type", "pin", "push"),
			where("types=lease&types=act", "type", "lease", "act"), after(middle.Seq), after(view.Audits(s.cluster.Tenant, 0)[8].Seq), after(s.firstNews + 2),
		}},
		{method: "ListLogs", options: "run=" + parent, member: "lines", key: "message", rows: rounds, keepsLast: true, filters: []filter{after(lines[4].Seq)}},
		{method: "ListSteps", options: "id=" + string(s.Durable.Run) + "&task=order", member: "steps", key: "number", rows: 4},
		{method: "ListWorkflows", member: "workflows", key: "id", rows: 6, filters: []filter{where("name=SOFT", "name", "soft")}},
		{method: "ListWebhooks", member: "webhooks", key: "name", rows: rounds},
		{method: "ListAudit", member: "acts", key: "seq", rows: rounds + 5},
		{method: "ListTokens", member: "tokens", key: "id", rows: rounds},
		{method: "ListTokens", options: "tenant=neighbour", member: "tokens", key: "id", rows: rounds},
		{method: "ListTenants", member: "tenants", key: "id", rows: 2},
		{method: "ListSettings", member: "settings", key: "name", rows: 12},
	}
}

// checkLimit reads a list with a limit, and follows its cursors if it has any. want contains the keys of all rows
// that the query must select.
func (s *sampleCluster) checkLimit(l *list, query string, want []string, limit int) {
	s.t.Helper()
	for paging := fmt.Sprint("limit=", limit); ; {
		answer := s.call(l.method, l.options, query, paging)
		n := min(limit, len(want))
		page, hasMore := want[:n], n < len(want)
		if l.keepsLast {
			page = want[len(want)-n:]
		}
		if got := transporttest.Column(l.rowsIn(answer), l.key); !slices.Equal(got, page) {
			s.t.Fatalf("%s %s: got %q, want %q", query, paging, got, page)
		}
		if l.returns("more") && (answer["more"] != nil) != hasMore || l.returns("next") && (answer["next"] != nil) != hasMore {
			s.t.Fatalf("%s %s: got more = %v and next = %v, but %d rows remain", query, paging, answer["more"], answer["next"], len(want)-n)
		}
		if !hasMore || !l.accepts("cursor") {
			return
		}
		want, paging = want[n:], fmt.Sprint("limit=", limit, "&cursor=", answer.Text("next"))
	}
}

func TestEveryFieldOfAListIsTested(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		tested := map[string][]string{
			"ListWaiting":    {"code", "limit"},                                                                     // see TestWaitingTasksByCodeAndLimit
			"ListStickyKeys": {"space", "worker", "state", "prefix", "limit", "cursor"}, "ListRuns": {"sticky_key"}, // see TestStickyKeysByFilterAndPage
		}
		tested["ListStickyKeys"] = append(tested["ListStickyKeys"], "by_last_use") // see TestKeysByLastUse
		tested["ListWorkers"] = []string{"without_gone"}                           // see TestGoneWorkersCanBeLeftOut
		for _, method := range []string{"ListRuns", "ListFailures"} {
			tested[method] = append(tested[method], "with_call_summaries") // see TestCallSummary
		}
		tested["ListClasses"] = []string{}                                 // see TestAClassShowsTheTimesOfItsCallsAndItsNotableKeys
		tested["ListHeldCalls"] = []string{"limit", "cursor"}              // see TestHeldCallsAreListedInPages
		tested["ListDisks"] = []string{"prefix", "limit"}                  // see TestDisksAreListedAndForgotten
		tested["ListRuns"] = append(tested["ListRuns"], "by_end", "group") // see TestFailuresAreGrouped
		tested["ListLogs"] = []string{"sticky_key"}                        // see TestLogOfAKeyHasTheLinesOfAllItsRuns
		for field := range strings.FieldsSeq("status workflow limit worker metadata id_prefix since_seconds parent cursor sticky_key since_ms until_ms by_end error group") {
			tested["ListFailures"] = append(tested["ListFailures"], field) // see TestCountsAndFailuresHaveTheFiltersOfTheList
		}
		for _, method := range []string{"ListRuns", "ListFailures"} {
			tested[method] = append(tested[method], "without_refused") // see TestRefusedCallsStayApartInTheHistory
		}
		for _, l := range newSampleCluster(t).lists() {
			queries := []string{"limit&cursor", l.options}
			for _, f := range l.filters {
				queries = append(queries, f.Query)
			}
			tested[l.method] = append(tested[l.method], transporttest.ParameterNames(strings.Join(queries, "&"))...)
		}
		for i := range adminMethods().Len() {
			method := adminMethods().Get(i)
			name, fields := string(method.Name()), method.Input().Fields()
			if !strings.HasPrefix(name, "List") {
				continue
			}
			if tested[name] == nil {
				t.Errorf("no test calls %s: add it to sampleCluster.lists", name)
			}
			for k := range fields.Len() {
				if field := string(fields.Get(k).Name()); !slices.Contains(tested[name], field) {
					t.Errorf("no test uses the field %s of %s: add it to sampleCluster.lists", field, name)
				}
			}
		}
	})
}

// A list must apply all of its filters before its limit.
func TestFiltersAndTheirPairsWorkWithLimitsAndCursors(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		for _, l := range s.lists() {
			s.checkList(&l)
		}
	})
}

// checkList reads a list with each filter, each pair of filters, and each limit.
func (s *sampleCluster) checkList(l *list) {
	s.t.Helper()
	s.t.Log(l.method, l.options)
	whole := l.rowsIn(s.call(l.method, l.options))
	if keys := slices.Compact(slices.Sorted(slices.Values(transporttest.Column(whole, l.key)))); len(whole) != l.rows || len(keys) != l.rows {
		s.t.Errorf("got %d rows, of which %d are different; want the %d rows of the tenant", len(whole), len(keys), l.rows)
	}
	for _, f := range l.filters {
		if n := len(f.Select(whole)); n == 0 || n == len(whole) {
			s.t.Errorf("%s must select %d of %d rows, so it proves nothing", f.Query, n, len(whole))
		}
	}

	for _, f := range slices.Concat([]filter{{Matches: func(row) bool { return true }}}, l.filters, transporttest.Pairs(l.filters)) {
		want := transporttest.Column(f.Select(whole), l.key)
		if got := transporttest.Column(l.rowsIn(s.call(l.method, l.options, f.Query)), l.key); !slices.Equal(got, want) {
			s.t.Fatalf("%s: got %q, want %q", f.Query, got, want)
		}
		for limit := 1; l.accepts("limit") && limit <= len(want)+1; limit++ {
			s.checkLimit(l, f.Query, want, limit)
		}
	}
}

// The list of waiting task runs shares its limit among the reasons, so it doesn't return the first rows.
func TestWaitingTasksByCodeAndLimit(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, l := newSampleCluster(t), &list{member: "tasks"}
		whole := l.rowsIn(s.call("ListWaiting", "limit=1000"))
		reasons := slices.Compact(slices.Sorted(slices.Values(transporttest.Column(whole, "code"))))
		if len(reasons) < 2 {
			t.Fatalf("the task runs wait for %q, want several reasons", reasons)
		}
		for _, code := range reasons {
			want := transporttest.Column(transporttest.Where("", "code", code).Select(whole), "task_run_id")
			for _, limit := range []int{1, 2, 1000} {
				answer := s.call("ListWaiting", fmt.Sprint("code=", strings.ToLower(code), "&limit=", limit))
				got := transporttest.Column(l.rowsIn(answer), "task_run_id")
				isForeign := func(id string) bool { return !slices.Contains(want, id) }
				if len(got) != min(limit, len(want)) || slices.ContainsFunc(got, isForeign) || (answer["more"] != nil) != (limit < len(want)) {
					t.Errorf("%s with limit %d: got %q and more = %v, want rows of %q", code, limit, got, answer["more"], want)
				}
			}
		}
	})
}

// After each page, the object at the cursor leaves the list and a new object arrives. Each object that was in the list
// at the start must still be on exactly one page.
func TestCursorsSurviveChangesBetweenPages(t *testing.T) {
	endAndStartRun := func(s *sampleCluster, id string) {
		if _, inMemory := s.FindRun(id); inMemory {
			s.cancelRuns(s.t, id)
		}
		s.startPinnedRuns(s.t, s.cluster.Tenant, "hard", string(s.Workers[0]))
	}
	for name, c := range map[string]struct {
		list
		change func(s *sampleCluster, last string)
	}{
		"all runs":        {list{method: "ListRuns", member: "runs", key: "id"}, endAndStartRun},
		"unfinished runs": {list{method: "ListRuns", options: "status=queued,running", member: "runs", key: "id"}, endAndStartRun},
		"pins":            {list{method: "ListPins", member: "pins", key: "run_id"}, endAndStartRun},
		"workers": {list{method: "ListWorkers", options: "state=live", member: "workers", key: "id"}, func(s *sampleCluster, last string) {
			s.cluster.LoseLease(s.t, state.WorkerID(last), "silent")
			s.registerWorkers(s.t, s.cluster.Tenant, "new", 1)
		}},
		"runs across snapshots": {list{method: "ListRuns", member: "runs", key: "id"}, func(s *sampleCluster, _ string) { s.cluster.ReloadSnapshot(s.t) }},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				s := newSampleCluster(t)
				want := transporttest.Column(c.rowsIn(s.call(c.method, c.options)), c.key)
				var got []string
				for cursor, pages := "", 0; pages == 0 || cursor != ""; pages++ {
					answer := s.call(c.method, c.options, "limit=2&cursor="+cursor)
					got, cursor = append(got, transporttest.Column(c.rowsIn(answer), c.key)...), answer.Text("next")
					if pages > 100 {
						t.Fatalf("the list has no end: %q", got)
					}
					c.change(s, got[len(got)-1])
				}
				if got = slices.DeleteFunc(got, func(id string) bool { return !slices.Contains(want, id) }); len(want) < 5 || !slices.Equal(got, want) {
					t.Errorf("got %q, want %q, with 5 rows or more", got, want)
				}
			})
		})
	}
}

// A run that moves to the history while a caller reads the pages can be listed twice, but must not be missed.
func TestNoRunIsMissedWhileRunsMoveToTheHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, l := newSampleCluster(t), &list{member: "runs"}
		missed := transporttest.Column(l.rowsIn(s.call("ListRuns")), "id")
		for cursor, pages := "", 0; pages == 0 || cursor != "" && pages < 20; pages++ {
			answer := s.call("ListRuns", "limit=3&cursor="+cursor)
			page := transporttest.Column(l.rowsIn(answer), "id")
			missed, cursor = slices.DeleteFunc(missed, func(id string) bool { return slices.Contains(page, id) }), answer.Text("next")
			s.cluster.Advance(2 * time.Minute)
		}
		if len(missed) > 0 {
			t.Errorf("no page contains %q", missed)
		}
	})
}

func TestEveryAnswerIsTheSameAfterASnapshot(t *testing.T) {
	const cacheAge = 2 * time.Second // of the overview
	testkit.Within(t, cacheAge, func(t *testing.T) {
		s := newSampleCluster(t)
		keys := s.withKeysOf(s.cluster.Tenant)
		_, worker := keys.addWorker("talker", "max=3 free=forget")
		keys.warmUp(worker, "chat/1", "chat/2")
		s.call("ReleaseStickyKey", "name=chat/2")
		keys.say("chat/2")
		putChat(t, keys.client.Conn, &limpetv1.ClassOptions{})
		must(t)(keys.client.Dispatcher.Register(withFolder(t.Context(), "disk-a", hardFolder()), &compat.WorkerRegisterRequest{
			WorkerName: "coder", Labels: map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("state=memory")}},
		}))
		parent := string(s.Parent)
		queries := map[string][]string{
			"ListDisks": {""}, "ListHeldCalls": {""}, "ListClasses": {""}, "GetClass": {"name=chat"},
			"GetClusterStatus": {""}, "GetOverview": {""}, "GetCaller": {""}, "ListWaiting": {""}, "ListFailures": {""}, "GetRunStats": {"span=day"},
			"GetWorker": {"worker=gpu-0", "worker=cpu-5"}, "PlanDrain": {"worker=gpu-0", "worker=talker"},
			"ListStickyKeys": {""}, "GetStickyKey": {"name=chat/1", "name=chat/2"}, "DescribeKey": {"name=chat/1", "name=chat/2", "name=chat/3"},
			"GetRun":  {"id=" + parent + "&events=true", "id=" + string(s.Runs[0]), "id=" + string(s.Runs[10]), "id=" + string(s.Durable.Run)},
			"Explain": {"id=" + parent, "id=" + parent + "&kind=pin", "id=" + parent + "/a", "id=gpu-1", "id=" + string(s.Durable.Run)},
			"PlanRun": {"workflow=hard&desired_worker=gpu-1", "workflow=soft", "workflow=mail"},
		}
		for _, l := range s.lists() {
			queries[l.method] = append(queries[l.method], l.options)
			for _, f := range l.filters {
				queries[l.method] = append(queries[l.method], l.options+"&"+f.Query)
			}
		}
		read := func() map[string]row {
			answers := map[string]row{}
			for i := range adminMethods().Len() {
				name := string(adminMethods().Get(i).Name())
				if queries[name] == nil && regexp.MustCompile(`^(Get|List|Describe|Explain|Plan)`).MatchString(name) {
					t.Errorf("this test has no request for %s: add one", name)
				}
				for _, query := range queries[name] {
					answers[name+" "+query] = s.call(name, query)
				}
			}
			return answers
		}

		before := read()
		s.cluster.ReloadSnapshot(t)
		time.Sleep(cacheAge)
		if diff := cmp.Diff(before, read()); diff != "" {
			t.Errorf("the answers differ (-before +after):\n%s", diff)
		}
	})
}

// A list reuses the reason of one run for similar runs, so its rows could differ from the answers for single objects.
func TestRowsEqualTheAnswersForSingleObjects(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		s.call("SetMode", "worker=gpu-1&mode=WORKER_MODE_PAUSED")
		s.cluster.LoseLease(t, s.Workers[0], "silent")
		s.startPinnedRuns(t, s.cluster.Tenant, "hard", string(s.Workers[0]), string(s.Workers[1]), "")
		for _, c := range []struct {
			list
			get, field, single string
		}{
			{list{method: "ListRuns", member: "runs", key: "id"}, "GetRun", "id", "run"},
			{list{method: "ListWorkers", member: "workers", key: "id"}, "GetWorker", "worker", "worker"},
			{list{method: "ListPins", member: "pins", key: "run_id"}, "GetRun", "id", "pin"},
		} {
			for _, r := range c.rowsIn(s.call(c.method)) {
				if diff := cmp.Diff(s.call(c.get, c.field+"="+r.Text(c.key))[c.single], map[string]any(r)); diff != "" {
					t.Errorf("a row of %s differs from the answer of %s (-single +row):\n%s", c.method, c.get, diff)
				}
			}
		}
	})
}

func TestCountsAndFailuresHaveTheFiltersOfTheList(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		l := s.lists()[0]
		for _, f := range append(l.filters, filter{}, filter{Query: "by_end=true&since_seconds=540"}, filter{Query: "sticky_key=chat/1"}) {
			runs := l.rowsIn(s.call("ListRuns", f.Query))
			if got := s.call("CountRuns", f.Query, "limit=1"); got.Text("count") != strings.TrimLeft(fmt.Sprint(len(runs)), "0") {
				t.Errorf("%q: the count is %v, want %d", f.Query, got, len(runs))
			}
			failed := len(transporttest.Where("", "status", "FAILED").Select(runs))
			if strings.HasPrefix(f.Query, "status=") {
				continue
			}
			if got := s.call("ListFailures", f.Query); got.Text("total_runs") != strings.TrimLeft(fmt.Sprint(failed), "0") {
				t.Errorf("%q: the failures are %v, want %d runs", f.Query, got, failed)
			}
		}
	})
}

// A backup brings back runs that have moved to the history since. They are then in both places, and must count once.
func TestRestoredRunsAreListedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, l := newSampleCluster(t), &list{method: "ListRuns", member: "runs", key: "id"}
		want := transporttest.Column(l.rowsIn(s.call(l.method)), l.key)
		s.RestoreArchivedRuns(t)
		for _, limit := range []int{1, 4, 100} {
			s.checkLimit(l, "", want, limit)
		}

		overview, failed := &list{member: "failures"}, transporttest.Column(l.rowsIn(s.call(l.method, "status=failed")), l.key)
		if got := transporttest.Column(overview.rowsIn(s.call("GetOverview")), "id"); !slices.Equal(got, failed) {
			t.Errorf("the overview has the failures %q, want %q", got, failed)
		}
	})
}
