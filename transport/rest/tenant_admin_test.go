package rest_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestManageTenants(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.token = b.node.Token(t, auth.RoleAdmin)
		const path = "/api/v1/cluster/tenants"
		type tenant struct {
			Metadata struct{ ID string }
			Name     string
			Limits   struct{ LiveRuns, LiveBytes, NewRunsPerSecond int64 }
			Operates bool `json:"operatesCluster"`
			Deleted  bool
		}
		var made, set, gone tenant
		b.read(http.MethodPost, path, `{"name":"acme","limits":{"liveRuns":5}}`, &made)
		b.read(http.MethodPatch, path+"/ACME", `{"limits":{"newRunsPerSecond":7}}`, &set)
		if set.Metadata.ID != made.Metadata.ID || set.Name != "acme" || set.Limits.LiveRuns != 5 || set.Limits.NewRunsPerSecond != 7 {
			t.Errorf("made %+v, and set %+v", made, set)
		}
		wantError(t, b.do(http.MethodPost, path, `{"name":"Acme"}`), conflict("name").because(cause.TenantNameTaken))
		wantError(t, b.do(http.MethodPatch, path+"/acme", `{"limits":{"liveRuns":-1}}`), invalidValue("limits.live_runs", "-1").because(cause.MustNotBeNegative))
		wantError(t, b.do(http.MethodDelete, path+"/nobody", ""), notFound("tenant").because(cause.TenantUnknown))
		wantError(t, b.do(http.MethodDelete, path+"/default", ""), conflict("tenant").because(cause.TenantOperates))

		operator := b.token
		b.token = b.node.TokenOf(t, state.TenantID(made.Metadata.ID), auth.RoleAdmin)
		notOperator := call.CheckOperator(b.cluster.View(), state.TenantID(made.Metadata.ID))
		for _, request := range [][2]string{
			{http.MethodGet, path},
			{http.MethodPost, path},
			{http.MethodPatch, path + "/acme"},
			{http.MethodDelete, path + "/acme"},
			{http.MethodGet, "/api/v1/cluster"},
			{http.MethodGet, "/debug/pprof/cmdline"},
		} {
			wantError(t, b.do(request[0], request[1], "{}"), withStatus(http.StatusForbidden).naming(notOperator.Error()))
		}
		own := b.token
		b.token = operator
		b.read(http.MethodDelete, path+"/acme", "", &gone)
		var list struct{ Rows []tenant }
		b.read(http.MethodGet, path, "", &list)
		if len(list.Rows) < 1 || list.Rows[0].Name != "default" || !list.Rows[0].Operates || len(list.Rows) == 2 && !list.Rows[1].Deleted {
			t.Errorf("the list is %+v, want the tenant default first, which operates the cluster", list)
		}
		b.token = own
		wantError(t, b.do(http.MethodGet, "/api/v1/tenants/"+made.Metadata.ID, ""), withStatus(http.StatusUnauthorized).naming(made.Metadata.ID))
	})
}

// createObjects creates one object of each kind in the tenant. The names of all objects start with prefix. It returns
// the objects' IDs and names by path parameter.
func (b *testCluster) createObjects(tenant state.TenantID, prefix string) map[string]string {
	b.tb.Helper()
	client := b.node.ClientWith(b.tb, b.node.TokenOf(b.tb, tenant, auth.RoleSDK))
	client.PutWorkflow(b.tb, &compatv1.CreateWorkflowVersionRequest{
		Name: prefix + "flow", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: prefix + "flow:w", Timeout: "60s"}},
	})
	event, err := client.Events.Push(transporttest.Context(b.tb), &compat.PushEventRequest{Key: prefix + "event"})
	if err != nil {
		b.tb.Fatal(err)
	}
	run := string(client.Trigger(b.tb, &compatv1.TriggerWorkflowRequest{Name: prefix + "flow", Input: `{"secret":"` + prefix + `input"}`}))
	out := map[string]string{
		"tenant": string(tenant), "event": event.GetEventId(), "run": run, "task": run, "name": prefix + "flow",
		"worker": string(client.Register(b.tb, workerRequest(prefix+"worker", prefix+"flow:w"))),
	}
	for w := range b.cluster.View().Workflows(tenant) {
		out["workflow"] = string(w.ID)
	}
	out["schedule"] = scheduleRun(b.tb, client, prefix+"flow")
	out["filter"], out["webhook"] = b.createEventFilter(tenant, prefix+"flow"), prefix+"hook-"+uuid.NewString()
	key := "'k'"
	res := b.cluster.Propose(b.tb, &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
		TenantId: string(tenant), Name: out["webhook"], WebhookId: uuid.NewString(), EventKey: &key, Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC,
		Auth: &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "X-Key", Secret: []byte("k")},
	}}})
	if res.Refusal != nil {
		b.tb.Fatal(res.Refusal)
	}
	return out
}

// createEventFilter creates an event filter for a workflow, and returns its ID.
func (b *testCluster) createEventFilter(tenant state.TenantID, workflow string) string {
	id, scope, text := uuid.NewString(), "eu", "true"
	res := b.cluster.Propose(b.tb, &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{
		TenantId: string(tenant), FilterId: id, Workflow: workflow, Scope: &scope, Expression: &text,
	}}})
	if res.Refusal != nil {
		b.tb.Fatal(res.Refusal)
	}
	return id
}

// scheduleRun schedules a run for the year 2096, and returns the ID of the schedule.
func scheduleRun(tb testing.TB, client *transporttest.Client, workflow string) string {
	tb.Helper()
	made, err := client.Workflows.ScheduleWorkflow(transporttest.Context(tb), &compat.ScheduleWorkflowRequest{
		Name: workflow, Schedules: []*timestamppb.Timestamp{{Seconds: 4e9}},
	})
	if err != nil {
		tb.Fatal(err)
	}
	return made.GetScheduledWorkflows()[0].GetId()
}

// unknownID changes an ID or a name into one of the same form that does not exist.
func unknownID(of string) string {
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '8' || r >= 'a' && r <= 'e' {
			return r + 1
		}
		return r
	}, of)
}

// callDependentPattern matches the parts in which two equal answers can differ: new IDs and numbers, times and durations.
var callDependentPattern = regexp.MustCompile(`\d{4}-\d\d-\d\dT[0-9:.]+|[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|\d+\.\d+|:\d{3,}|has \d+ runs`)

// This test calls each route with the IDs and names of another tenant's objects: in its path, in each parameter of its
// query, and in its body. The answer must be the same as for an object that does not exist.
func TestRoutesRevealNothingAboutOtherTenants_Long(t *testing.T) {
	testkit.SkipSlow(t)
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		theirs := b.createObjects(b.cluster.AddTenant(t, "acme-tenant"), "acme-")
		tenant := b.cluster.AddTenant(t, "own-tenant")
		b.token = b.node.TokenOf(t, tenant, auth.RoleAdmin)
		cells, answered := 0, 0
		for _, pattern := range slices.Sorted(maps.Keys(b.contract.operations)) {
			t.Log(pattern)
			method, path, _ := strings.Cut(pattern, " ")
			ask := func(ids map[string]string, query, sent string) string {
				q := b.contract.request(t, pattern, ids)
				w := b.do(method, q.target+query, strings.ReplaceAll(q.body, `"w"`, `"`+ids["name"]+`"`))
				got := fmt.Sprint(w.Code, " ", w.Body)
				if sent != "" {
					got = strings.ReplaceAll(got, sent, "<sent>")
				}
				for name, secret := range theirs {
					if strings.Contains(got, secret) || strings.Contains(got, "acme-") {
						t.Errorf("%s%s reveals the other tenant's %s: %s", q.target, query, name, got)
					}
				}
				return callDependentPattern.ReplaceAllString(got, "<new>")
			}
			own := b.createObjects(tenant, "own-")
			if usual := ask(own, "", ""); strings.HasPrefix(usual, "2") {
				answered++
			} else {
				t.Logf("the valid request got %s", usual)
			}
			compare := func(what, secret string, with func(text string) string) {
				changes := method != http.MethodGet
				if changes {
					own = b.createObjects(tenant, "own-")
				}
				foreign := with(secret)
				if changes {
					own = b.createObjects(tenant, "own-")
				}
				if none := with(unknownID(secret)); foreign != none {
					t.Errorf("the answer for %s %q of another tenant is\n%s\nbut for an object that does not exist it is\n%s", what, secret, foreign, none)
				}
				cells++
			}
			for _, name := range slices.Sorted(maps.Keys(own)) {
				if !strings.Contains(path, "{"+name+"}") && (name == "tenant" || b.contract.operations[pattern].RequestBody.Content == nil) {
					continue
				}
				compare(name, theirs[name], func(text string) string {
					ids := maps.Clone(own)
					ids[name] = text
					return ask(ids, "", text)
				})
			}
			for _, name := range b.contract.parameters(t, path, method)["query"] {
				for _, secret := range []string{theirs["name"], theirs["run"], theirs["worker"], theirs["workflow"]} {
					compare("?"+name, secret, func(text string) string { return ask(own, "?"+name+"="+url.QueryEscape(text), text) })
				}
			}
		}
		t.Logf("%d routes, of which %d accepted the tenant's own objects; %d requests with an object of another tenant", len(b.contract.operations), answered, cells)
		if cells < 200 || answered < 25 {
			t.Errorf("got %d requests with another tenant's object and %d routes that accepted the own objects, want at least 200 and 25", cells, answered)
		}
	})
}
