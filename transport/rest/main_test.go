package rest_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"go.uber.org/goleak"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testCluster is a cluster and the HTTP handler of one of its nodes.
type testCluster struct {
	tb      testing.TB
	cluster *transporttest.Cluster
	node    *transporttest.Node
	handler http.Handler
	token   string
	budget  *cpubudget.Budget

	contract *apiContract // part of the API's description with which each answer is compared
	// callsWait is false in tests that visit all routes. Then calls return at once, unless the request sets a time.
	callsWait bool
}

func newTestCluster(tb testing.TB) *testCluster {
	tb.Helper()
	return newTestClusterAt(tb, 0, nil)
}

// newTestClusterAt starts a cluster of two nodes, and returns the HTTP handler of the i-th. Node 0 is the leader.
func newTestClusterAt(tb testing.TB, i int, ready func() (bool, string)) *testCluster {
	tb.Helper()
	return newTestClusterWith(tb, transporttest.Config{Nodes: 2}, i, ready)
}

func newTestClusterWith(tb testing.TB, cfg transporttest.Config, i int, ready func() (bool, string)) *testCluster {
	tb.Helper()
	cluster := transporttest.New(tb, cfg)
	synctest.Wait() // a server must not be stopped before it has started
	node, budget := cluster.Nodes[i], cpubudget.New(cpubudget.Config{})
	return &testCluster{tb: tb, cluster: cluster, node: node, token: cluster.Token, budget: budget, contract: readContract(tb), handler: rest.New(rest.Config{
		Backend: node, Hub: node.Hub, Verifier: node.Verifier, Metrics: node.Metrics, Ready: ready, Budget: budget, Version: "v1.2.3", MaxMessage: cfg.MaxMessage,
		Explain: admin.New(admin.Config{Backend: node, Hub: node.Hub, Now: cluster.Wall, Explainer: explain.Explainer{}}).Explain,
	})}
}

// do makes a request with the current token.
func (b *testCluster) do(method, path, body string) *httptest.ResponseRecorder {
	b.tb.Helper()
	r := httptest.NewRequestWithContext(b.tb.Context(), method, path, strings.NewReader(body))
	return b.serve(r)
}

// serve sends a request with the current token. It checks that the answer matches the contract, and that the request has
// given back its permit for expensive work.
func (b *testCluster) serve(r *http.Request) *httptest.ResponseRecorder {
	if b.token != "" {
		r.Header.Set("Authorization", "Bearer "+b.token)
	}
	if !b.callsWait && strings.HasPrefix(r.URL.Path, "/api/v1/call") && r.URL.Query().Get("wait") == "" {
		r.URL.RawQuery = "wait=0s&" + r.URL.RawQuery
	}
	w := httptest.NewRecorder()
	if strings.HasPrefix(r.URL.Path, "/api/v1/watch/") {
		b.handler.ServeHTTP(leavingReader{w}, r)
	} else {
		b.handler.ServeHTTP(w, r)
	}
	b.contract.check(b.tb, r, w)
	if stats := b.budget.Stats(); stats.Running != 0 {
		b.tb.Fatalf("%s %s still holds a permit: %+v", r.Method, r.URL, stats)
	}
	return w
}

// leavingReader leaves a stream after its first event.
type leavingReader struct{ *httptest.ResponseRecorder }

func (leavingReader) FlushError() error { return io.ErrClosedPipe }

// read makes a request and decodes its JSON answer. The status must be 200.
func (b *testCluster) read(method, path, body string, into any) {
	b.tb.Helper()
	w := b.do(method, path, body)
	if w.Code != http.StatusOK || w.Header().Get("Content-Type") != "application/json" {
		b.tb.Fatalf("%s %s: got %d %s, want 200 and JSON", method, path, w.Code, w.Body)
	}
	if err := json.Unmarshal(w.Body.Bytes(), into); err != nil {
		b.tb.Fatalf("%s %s: got %s: %v", method, path, w.Body, err)
	}
}

// apiError describes the error that a test expects. The status is always compared, and the other fields if they are set.
type apiError struct {
	status int
	cause  cause.Code
	field  string
	got    *string
	names  []string // IDs, names and numbers that the description must contain
}

func invalid(field string) apiError { return apiError{status: http.StatusBadRequest, field: field} }

func invalidValue(field, got string) apiError {
	return apiError{status: http.StatusBadRequest, field: field, got: &got}
}

func notFound(field string) apiError { return apiError{status: http.StatusNotFound, field: field} }

func conflict(field string) apiError { return apiError{status: http.StatusConflict, field: field} }

func withStatus(status int) apiError { return apiError{status: status} }

func (e apiError) because(code cause.Code) apiError {
	e.cause = code
	return e
}

func (e apiError) naming(names ...string) apiError {
	e.names = names
	return e
}

// wantError checks that an answer is the expected error, in the JSON format of errors.
func wantError(tb testing.TB, w *httptest.ResponseRecorder, want apiError) {
	tb.Helper()
	var body struct {
		Errors []struct{ Description, Reason, Field, Got string }
	}
	if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil || w.Code != want.status || len(body.Errors) != 1 {
		tb.Errorf("got %d %.500s, want one error with the status %d", w.Code, w.Body, want.status)
		return
	}
	got := body.Errors[0]
	if want.cause != "" && got.Reason != want.cause.Name() || want.field != "" && got.Field != want.field {
		tb.Errorf("got %+v, want the cause %q and the field %q", got, want.cause, want.field)
	}
	if want.got != nil && got.Got != *want.got {
		tb.Errorf("got %+v, want the value %q", got, *want.got)
	}
	for _, name := range want.names {
		if !strings.Contains(got.Description, name) {
			tb.Errorf("got %+v, want a description with %q", got, name)
		}
	}
}

// oneTaskWorkflow returns the workflow w, which has one task with the action w:w.
func oneTaskWorkflow() *compatv1.CreateWorkflowVersionRequest {
	return &compatv1.CreateWorkflowVersionRequest{
		Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w", Timeout: "60s"}},
	}
}

// runRequest returns a request for a run of the workflow w.
func runRequest() *compatv1.TriggerWorkflowRequest {
	return &compatv1.TriggerWorkflowRequest{Name: "w", Input: "{}"}
}

func workerRequest(name string, actions ...string) *compat.WorkerRegisterRequest {
	return &compat.WorkerRegisterRequest{WorkerName: name, Actions: actions, SlotConfig: map[string]int32{"default": 10, "durable": 3}}
}
