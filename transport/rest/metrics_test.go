package rest_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/uuid"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestMetricsNeedNoToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.token = ""
		w := b.do(http.MethodGet, "/metrics", "")
		if w.Code != http.StatusOK || !strings.HasPrefix(w.Header().Get("Content-Type"), "text/plain; version=0.0.4") {
			t.Fatalf("got %d %v, want 200 and plain text", w.Code, w.Header())
		}
		for _, line := range []string{"limpet_ready 1", "limpet_fsm_seq 1", "# TYPE limpet_calls_total counter", "limpet_dispatched_total 0"} {
			if !strings.Contains(w.Body.String(), line+"\n") {
				t.Errorf("the metrics have no line %q", line)
			}
		}
	})
}

func TestMetricsCountActivity(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		stream := client.Listen(t, client.Register(t, workerRequest("w", "w:w")))
		client.Trigger(t, runRequest())
		stream.Next(t)
		client.Register(t, workerRequest("quiet"))
		wantError(t, b.do(http.MethodGet, "/api/v1/workers/"+uuid.NewString(), ""), notFound("worker").because(cause.WorkerUnknown))
		text := b.do(http.MethodGet, "/metrics", "").Body.String()
		for _, line := range []string{
			"limpet_live_runs 1", `limpet_task_runs{state="held"} 1`, `limpet_workers{lease="live"} 1`, `limpet_workers{lease="suspect"} 1`,
			"limpet_sessions 1", "limpet_dispatched_total 1", `limpet_refusals_total{code="NOT_FOUND"} 1`,
			`limpet_calls_total{code="OK",method="/Dispatcher/Register"} 2`, `limpet_call_duration_seconds_count{code="OK",method="/Dispatcher/Register"} 2`,
			"limpet_dispatch_duration_seconds_count 1", `limpet_request_duration_seconds_count{code="404",route="GET /api/v1/workers/{worker}"} 1`,
		} {
			if !strings.Contains(text, line+"\n") {
				t.Errorf("the metrics have no line %q:\n%s", line, text)
			}
		}
	})
}

// Callers choose the paths and methods of their requests. If each new name created a series, the series would stay in
// memory and in Prometheus.
func TestUnknownPathsCreateNoSeries(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		ask := func(i int) {
			for _, target := range []string{
				"/madeup%d", "//madeup%d", "/api/../madeup%d/", "/api/v1/workers/madeup%d", "/api/v1/madeup%d", "/debug/pprof/madeup%d", "/metrics?madeup=%d", "/%%00madeup%d",
			} {
				for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodOptions, fmt.Sprintf("MADEUP%d", i)} {
					b.handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), method, fmt.Sprintf(target, i), nil))
				}
			}
		}
		ask(0)
		before := transporttest.MetricsText(t, b.node.Metrics)
		for i := range 50 {
			ask(i + 1)
		}
		after := transporttest.MetricsText(t, b.node.Metrics)
		if was, is := strings.Count(before, "\nlimpet_"), strings.Count(after, "\nlimpet_"); was != is || was == 0 {
			t.Errorf("unknown paths changed the number of series from %d to %d", was, is)
		}
		if strings.Contains(strings.ToLower(after), "madeup") {
			t.Errorf("the metrics contain a name from a request:\n%s", after)
		}
		if n := transporttest.MetricValue(t, b.node.Metrics, `limpet_request_duration_seconds_count{code="404",route="unregistered"}`); n < 51 {
			t.Errorf("got %v requests for unknown routes, want at least 51", n)
		}
	})
}

// Each HTTP status in api/openapi.yaml must have a series of its own, and not be counted as "other".
func TestEveryContractStatusHasItsOwnSeries(t *testing.T) {
	m := metrics.New("test")
	routes, seen := m.Routes("GET /x"), 0
	for _, op := range readContract(t).operations {
		for code := range op.Responses {
			status, err := strconv.Atoi(code)
			if err != nil { // the description of all other statuses is named "default"
				continue
			}
			seen++
			routes.Answered("GET /x", status, 0)
			transporttest.MetricValue(t, m, `limpet_request_duration_seconds_count{code="`+code+`",route="GET /x"}`)
		}
	}
	if seen == 0 {
		t.Error("the contract contains no status")
	}
}

func TestPanicIsCountedAsError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		h := rest.New(rest.Config{
			Backend: b.node, Verifier: b.node.Verifier, Metrics: b.node.Metrics, Ready: func() (bool, string) { panic("planted") },
		})
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/readyz", nil))
		wantError(t, w, withStatus(http.StatusInternalServerError))
		if n := transporttest.MetricValue(t, b.node.Metrics, `limpet_request_duration_seconds_count{code="500",route="GET /readyz"}`); n != 1 {
			t.Errorf("got %v requests with status 500, want 1", n)
		}
	})
}

// In an earlier build, the metrics showed the names of all tenants' workflows to everybody who could reach the port.
func TestMetricsHideNamesOfOtherTenants(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for setting, want := range map[metrics.VisibleNames]string{"": "mine", metrics.NamesFounding: "mine", metrics.NamesNone: "", metrics.NamesAll: "mine theirs"} {
			c := transporttest.New(t, transporttest.Config{})
			node := c.Nodes[0]
			other := c.AddTenant(t, "other")
			for name, token := range map[string]string{"mine": c.Token, "theirs": node.TokenOf(t, other, auth.RoleSDK)} {
				client := node.ClientWith(t, token)
				client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "flow-" + name, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
				client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "flow-" + name, Input: "{}"})
			}
			h := rest.New(rest.Config{Backend: node, Verifier: node.Verifier, Metrics: node.Metrics, MetricsNames: setting})
			for _, caller := range []struct{ who, token, want string }{
				{"a stranger", "", want},
				{"a caller with an invalid token", "x", want},
				{"an admin of another tenant", node.TokenOf(t, other, auth.RoleAdmin), want},
				{"a worker of the founding tenant", node.Token(t, auth.RoleWorker), want},
				{"a reader of the founding tenant", node.Token(t, auth.RoleRead), "mine theirs"},
			} {
				r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil)
				if caller.token != "" {
					r.Header.Set("Authorization", "Bearer "+caller.token)
				}
				w := httptest.NewRecorder()
				h.ServeHTTP(w, r)
				if w.Code != http.StatusOK || !strings.Contains(w.Body.String(), `limpet_queue_depth{reason="SLOTS_FULL",workflow="`) {
					t.Errorf("%s gets status %d, and no queue depth", caller.who, w.Code)
				}
				for _, name := range []string{"mine", "theirs"} {
					if got := strings.Contains(w.Body.String(), `workflow="flow-`+name); got != strings.Contains(caller.want, name) {
						t.Errorf("with metrics-names %q, %s sees the workflow of %s: %v", setting, caller.who, name, got)
					}
				}
			}
		}
	})
}

// The two tenants of the sample have the same objects, except for one worker and two runs of the durable task.
func TestMetricsOfATenantCountOnlyItsObjects(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		view := s.cluster.View()
		neighbour := view.Tenants()[slices.IndexFunc(view.Tenants(), func(x *state.Tenant) bool { return !x.First() })].ID
		s.token = s.node.TokenOf(t, neighbour, auth.RoleAdmin)
		page := s.do(http.MethodGet, "/api/v1/tenants/"+string(neighbour)+"/prometheus-metrics", "").Body.String()
		for _, line := range []string{
			`limpet_live_runs 15`, `limpet_workers{lease="suspect"} 2`, `limpet_slots_used{type="default"} 6`,
			`limpet_pinned_runs{strategy="hard",worker="active"} 3`, `limpet_pinned_runs{strategy="soft",worker="active"} 3`,
			`limpet_queue_depth{reason="NO_WORKER_REGISTERED",workflow="bill"} 4`, `limpet_queue_depth{reason="NO_WORKER_REGISTERED",workflow="mail"} 5`,
		} {
			if !strings.Contains(page, line+"\n") {
				t.Errorf("the metrics have no line %s:\n%s", line, page)
			}
		}
		if strings.Contains(page, `"pack"`) || strings.Contains(page, `"durable"`) {
			t.Errorf("the metrics contain a name of the other tenant:\n%s", page)
		}
	})
}
