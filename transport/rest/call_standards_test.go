package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// startedRun makes a call that doesn't wait, and returns its run.
func (b *callCluster) startedRun(path string, headers ...string) *state.Run {
	b.t.Helper()
	var got callAnswer
	if w := b.post(path, "", headers...); w.Code != http.StatusAccepted || json.Unmarshal(w.Body.Bytes(), &got) != nil {
		b.t.Fatalf("%s %q: got %d %s, want an unfinished run", path, headers, w.Code, w.Body)
	}
	run, _ := b.cluster.View().Run(state.RunID(got.Run))
	return run
}

// callClusterWith returns a cluster with the workflow w, and without workers.
func callClusterWith(t *testing.T, cfg transporttest.Config) *callCluster {
	t.Helper()
	b := &callCluster{testCluster: newTestClusterWith(t, cfg, 0, nil), t: t}
	b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
	return b
}

func TestCallReachesTheKeyInItsPath(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		b.callsWait = false
		for path, key := range map[string]string{
			"/api/v1/call/chat/auth0|1:x%2F..%2Fbob/say": "auth0|1:x/../bob",
			"/api/v1/call/chat/ä^{%2F%2F}%252F/say":      "ä^{//}%2F",
			"/api/v1/call/chat/%2E%2E/say":               "..",
			"//api/v1//call/chat/a|%2Fb/say?wait=0s":     "a|/b",
		} {
			if got := b.startedRun(path).Sticky.ID.Key(); got != key {
				t.Errorf("%s has reached the key %q, want %q", path, got, key)
			}
		}
		for _, path := range []string{
			"/api/v1/call/chat/x/../bob/say", "/api/v1/call/chat//say", "/api/v1/call//./w", "/api/v1/call/chat/../w",
			"/api/v1/call/chat/../../../../livez", "/docs/../api/v1/call/w", "//api/v1/call/chat/x/../bob/say", sayPath + "//",
		} {
			wantError(t, b.post(path, ""), invalid("path"))
		}
	})
}

func TestNoRouteOfTheAPIRedirects(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := &callCluster{testCluster: newTestCluster(t), t: t}
		for _, pattern := range rest.APIRoutePatterns() {
			method, path, _ := strings.Cut(pattern, " ")
			before, _, hasText := strings.Cut(path, "{")
			for _, text := range []string{"a|%2F..%2Fb", "a/../b", ".", "/b"} {
				if hasText {
					if w := b.serve(b.request(method, before+text+path[strings.Index(path, "}")+1:], "")); w.Code < http.StatusBadRequest {
						t.Errorf("%s with %q: got status %d, want an error", pattern, text, w.Code)
					}
				}
			}
		}
	})
}

func TestEventSourceStopsAfterTheResultOfAFinishedRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		events := b.open(http.MethodPost, sayPath+"?wait=0s")
		events.want("run", "result QUEUED null", "end")
		events = b.open(http.MethodPost, sayPath, "Last-Event-ID: "+events.lastID)
		task := b.nextTask()
		b.stream(task, 0, "a")
		b.worker.Completed(t, task, `{"output":1}`)
		events.want("run", "chunk call a", "result COMPLETED 1", "end")

		header := "Last-Event-ID: " + events.lastID
		for path, method := range map[string]string{sayPath: http.MethodPost, "/api/v1/calls/" + task.GetWorkflowRunId(): http.MethodGet} {
			if w := b.at(1, 1).serve(b.request(method, path, "", wantEvents, header)); w.Code != http.StatusNoContent {
				t.Errorf("%s %s: got %d %s, want 204", method, path, w.Code, w.Body)
			}
		}
		wantError(t, b.post("/api/v1/call/chat/18/say", "", wantEvents, header), invalid("Last-Event-ID"))
		b.worker.WantNothing(t)
	})
}

func TestEventSourceStopsAfterAnAnswerThatIsTooLarge(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		large := &compatv1.CreateWorkflowVersionRequest{Name: "large"}
		for i := range 17 {
			large.Tasks = append(large.Tasks, &compatv1.CreateTaskOpts{ReadableId: "t" + strconv.Itoa(i), Action: "large:t" + strconv.Itoa(i), Timeout: "60s"})
		}
		b.client.PutWorkflow(t, large)
		var actions []string
		for _, task := range large.GetTasks() {
			actions = append(actions, task.GetAction())
		}
		b.worker = b.client.Listen(t, b.client.Register(t, workerRequest("large", actions...)))
		events := b.open(http.MethodPost, "/api/v1/call/large")
		output := `{"text":"` + strings.Repeat("x", 4_000_000) + `"}`
		for range actions {
			b.worker.Completed(t, b.nextTask(), output)
		}
		events.want("run", "error", "end")

		again := b.request(http.MethodPost, "/api/v1/call/large", "", wantEvents, "Last-Event-ID: "+events.lastID)
		if w := b.serve(again); w.Code != http.StatusNoContent {
			t.Errorf("got %d %s, want 204", w.Code, w.Body)
		}
	})
}

func TestAcceptChoosesByWeight(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := callClusterWith(t, transporttest.Config{})
		for accept, wantsEvents := range map[string]bool{
			"": false, "*/*": false, "text/html": false, "text/*": true, "TEXT/Event-Stream; charset=utf-8": true,
			"application/json, text/event-stream":                   true,
			"application/json, text/event-stream;q=0.9":             false,
			"application/json;q=0.5, text/event-stream;Q=0.6":       true,
			"text/event-stream;q=0.5, */*":                          false,
			"text/event-stream;q=0.5, application/*;q=0.1, */*":     true,
			`a/b;x="open, text/event-stream`:                        false,
			"text/event-stream;q=0":                                 false,
			"text/event-stream;q=0, text/*":                         false,
			"application/json;q=0, */*":                             true,
			`text/event-stream;x="a,b";q=0.9, application/json;q=0`: true,
		} {
			w := b.post("/api/v1/call/w", "", "Accept: "+accept)
			if got := w.Header().Get("Content-Type"); (got == "text/event-stream") != wantsEvents {
				t.Errorf("Accept: %s: got %s", accept, got)
			}
		}
	})
}

func TestSpellingsOfAnIdempotencyKeyShareTheirRun(t *testing.T) {
	for _, level := range []int32{7, state.NewestLevel} {
		testkit.AtOnce(t, func(t *testing.T) {
			b, long := callClusterWith(t, transporttest.Config{Level: level}), strings.Repeat("k", 255)
			runs := map[state.RunID]bool{}
			for _, same := range [][]string{
				{`k`, `"k"`, `"k";a=1; b;c="d;"`}, {`"l"`, `l`}, {`"a\"b\\"`, `a"b\`}, {`"\\\""`, `\"`}, {`"\"k\""`}, {`"k`}, {`"k", "l"`}, {`"` + long + `"`, long},
			} {
				first := b.startedRun("/api/v1/call/w", "Idempotency-Key: "+same[0]).ID
				if runs[first] {
					t.Errorf("level %d: %s has the run of another key", level, same[0])
				}
				runs[first] = true
				for _, value := range same {
					if b.startedRun("/api/v1/call/w", "Idempotency-Key: "+value).ID != first {
						t.Errorf("level %d: %s and %s have started two runs", level, same[0], value)
					}
				}
			}
			wantError(t, b.post("/api/v1/call/w", "", `Idempotency-Key: ""`), invalid("Idempotency-Key"))
		})
	}
}

// Release 0.1.0 has stored the header with its quotes.
func TestQuotedIdempotencyKeyOutlastsTheUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := callClusterWith(t, transporttest.Config{})
		first := b.startedRun("/api/v1/call/w", `Idempotency-Key: other`)
		run := b.cluster.View().MustRun(first.ID)
		stored := &limpetv1.RunSpec{
			RunId: "00000000-0000-7000-8000-000000000001", Workflow: "w", Input: run.Input,
			CallerKey: strings.TrimSuffix(first.Key, "other") + `"k"`, CallerKeyTtl: int64(time.Hour),
		}
		res := b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: string(b.cluster.Tenant), Runs: []*limpetv1.RunSpec{stored},
		}}})
		if res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		first.ID = state.RunID(res.IDs[0])
		b.cluster.ReloadSnapshot(t)
		for _, value := range []string{`"k"`, `k`} {
			if b.startedRun("/api/v1/call/w", "Idempotency-Key: "+value).ID != first.ID {
				t.Errorf("%s has started another run", value)
			}
		}
		if key := b.startedRun("/api/v1/call/w", `Idempotency-Key: "l"`).Key; !strings.HasSuffix(key, "/l") {
			t.Errorf("a new run has the key %s, want it without quotes", key)
		}
	})
}

func TestLimitsOfBodiesFollowMaxMessage(t *testing.T) {
	for _, limit := range []int{64 << 10, 5 << 20} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := callClusterWith(t, transporttest.Config{MaxMessage: limit})
			b.token = b.node.Token(t, auth.RoleAdmin)
			tenant := "/tenants/" + string(b.cluster.Tenant)
			object := func(size int) string { return `{"a":"` + strings.Repeat("x", size-len(`{"a":""}`)) + `"}` }
			for _, c := range []struct {
				path, body string
				limit      int
			}{
				{"/api/v1/call/w", "%s", limit},
				{"/api/v1/stable" + tenant + "/workflow-runs/trigger", `{"workflowName":"w","input":%s}`, limit},
				{"/api/v1" + tenant + "/events", `{"key":"k","data":%s}`, limit},
				{"/api/v1/stable" + tenant + "/cel/debug", `{"expression":"true","input":%s}`, max(64<<10, limit/4) - len(`{"expression":"true","input":}`)},
			} {
				if w := b.post(c.path, fmt.Sprintf(c.body, object(c.limit))); w.Code > http.StatusAccepted {
					t.Errorf("%s with %d bytes: got %d %.300s", c.path, c.limit, w.Code, w.Body)
				}
				if w := b.post(c.path, fmt.Sprintf(c.body, object(c.limit+1))); w.Code < http.StatusBadRequest || !strings.Contains(w.Body.String(), "limit") {
					t.Errorf("%s with %d bytes: got %d %.300s, want an error that names the limit", c.path, c.limit+1, w.Code, w.Body)
				}
			}
		})
	}
}

func TestIdempotencyKeyExpiresWithoutALogEntry(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := callClusterWith(t, transporttest.Config{})
		start := func() state.RunID { return b.startedRun("/api/v1/call/w?idempotency_ttl=1s", "Idempotency-Key: k").ID }
		first := start()
		if b.cluster.Idle(999 * time.Millisecond); start() != first {
			t.Error("the key has expired too early")
		}
		if b.cluster.Idle(time.Millisecond); start() == first {
			t.Error("the key still holds after its time")
		}
	})
}
