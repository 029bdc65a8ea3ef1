package rest_test

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	sayPath    = "/api/v1/call/Chat/17/say"
	wantEvents = "Accept: text/event-stream"
)

// callCluster has a worker for the method chat.say, the standalone task w, and the workflow steps with the tasks a and b.
type callCluster struct {
	*testCluster
	t      *testing.T
	client *transporttest.Client
	worker *transporttest.Stream
}

func newCallCluster(t *testing.T) *callCluster {
	t.Helper()
	b := &callCluster{testCluster: newTestCluster(t), t: t}
	b.client = b.node.Client(t)
	b.callsWait = true
	b.client.PutWorkflow(t, oneTaskWorkflow())
	b.client.PutWorkflow(t, methodWorkflow())
	b.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "steps", Tasks: []*compatv1.CreateTaskOpts{
		{ReadableId: "a", Action: "steps:a", Timeout: "60s"}, {ReadableId: "b", Action: "steps:b", Timeout: "60s", Parents: []string{"a"}},
	}})
	b.worker = b.client.Listen(t, b.client.Register(t, workerRequest("one", "w:w", "chat.say:call", "steps:a", "steps:b")))
	return b
}

func methodWorkflow() *compatv1.CreateWorkflowVersionRequest {
	return &compatv1.CreateWorkflowVersionRequest{
		Name: "chat.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "call", Action: "chat.say:call", Timeout: "60s", Retries: 1}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	}
}

// at returns the same cluster with the handler of another node, at which up to places callers can wait.
func (b *callCluster) at(node, places int) *callCluster {
	base, other := *b.testCluster, *b
	base.node = b.cluster.Nodes[node]
	base.handler = rest.New(rest.Config{Backend: base.node, Hub: base.node.Hub, Verifier: base.node.Verifier, Metrics: base.node.Metrics, MaxWaitingCalls: places})
	other.testCluster = &base
	return &other
}

func (b *callCluster) request(method, path, body string, headers ...string) *http.Request {
	r := httptest.NewRequestWithContext(b.t.Context(), method, "http://limpet.test"+path, strings.NewReader(body))
	r.RequestURI = ""
	r.Header.Set("Authorization", "Bearer "+b.token)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Add(name, value)
	}
	return r
}

// post makes a call that must not wait.
func (b *callCluster) post(path, body string, headers ...string) *httptest.ResponseRecorder {
	return b.serve(b.request(http.MethodPost, path, body, headers...))
}

func (b *callCluster) start(path, body string, headers ...string) *transporttest.Pending[*httptest.ResponseRecorder] {
	defer synctest.Wait()
	return transporttest.Start(func() (*httptest.ResponseRecorder, error) { return b.post(path, body, headers...), nil })
}

func (b *callCluster) nextTask() *compat.AssignedAction {
	b.t.Helper()
	task := b.worker.Next(b.t)
	b.worker.Started(b.t, task)
	return task
}

func (b *callCluster) stream(task *compat.AssignedAction, index int64, text string) {
	b.t.Helper()
	_, err := b.client.Events.PutStreamEvent(b.t.Context(), &compat.PutStreamEventRequest{
		TaskRunExternalId: task.GetTaskRunExternalId(), EventIndex: &index, Message: []byte(text),
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

type callAnswer struct {
	Run                string `json:"run_id"`
	Status, Error, URL string
	FailedTask         string `json:"failed_task"`
	Output             json.RawMessage
}

func wantCall(t *testing.T, w *httptest.ResponseRecorder, code int, status, output string) (got callAnswer) {
	t.Helper()
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || w.Code != code || got.Status != status || string(got.Output) != output {
		t.Fatalf("got %d %s, want %d with the status %s and the output %s", w.Code, w.Body, code, status, output)
	}
	if got.URL != "/api/v1/calls/"+got.Run || w.Header().Get("Location") != got.URL {
		t.Errorf("got the addresses %q and %q for run %s", got.URL, w.Header().Get("Location"), got.Run)
	}
	return got
}

func now(t *testing.T, p *transporttest.Pending[*httptest.ResponseRecorder]) *httptest.ResponseRecorder {
	t.Helper()
	w, _ := p.Now(t)
	return w
}

func TestCallAnswersWithTheOutput(t *testing.T) {
	for _, c := range []struct {
		path, body, input string
		outputs           []string
		want              string
	}{
		{"/api/v1/call/W", `{"n": 1}`, `{"n": 1}`, []string{`{"n":12345678901234567890}`}, `{"n":12345678901234567890}`},
		{"/api/v1/call/w", "", `{}`, []string{""}, `{}`},
		{"/api/v1/call/w", "\ufeff{\"n\":1}\r\n", `{"n":1}`, []string{`{"output":1}`}, `{"output":1}`},
		{"/api/v1/call/steps", `{}`, `{}`, []string{`{"n":1}`, `{"n":2}`}, `{"a":{"n":1},"b":{"n":2}}`},
		{sayPath, `"hi"`, `{"key":"17","input":"hi"}`, []string{`{"output":[1]}`}, `[1]`},
		{sayPath, "", `{"key":"17"}`, []string{`{}`}, `null`},
		{sayPath, "null", `{"key":"17","input":null}`, []string{`{}`}, `null`},
		{"/api/v1/call/chat/a%2F%22%C3%A4/SAY", `{}`, `{"key":"a/\"ä","input":{}}`, []string{`{"output":1,"more":2}`}, `{"output":1,"more":2}`},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newCallCluster(t)
			pending := b.start(c.path, c.body)
			for _, output := range c.outputs {
				pending.WantWaiting(t)
				b.worker.Completed(t, b.nextTask(), output)
			}
			got := wantCall(t, now(t, pending), http.StatusOK, "COMPLETED", c.want)
			if run, _ := b.cluster.View().Run(state.RunID(got.Run)); string(run.Input) != c.input {
				t.Errorf("%s: the run has the input %s, want %s", c.path, run.Input, c.input)
			}
			b.cluster.Advance(time.Hour)
			if _, inMemory := b.cluster.View().Run(state.RunID(got.Run)); inMemory {
				t.Fatal("the run has not moved to the history")
			}
			wantCall(t, b.at(1, 1).do(http.MethodGet, got.URL, ""), http.StatusOK, "COMPLETED", c.want)
		})
	}
}

func TestCallNamesTheFailedTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		pending := b.start("/api/v1/call/steps", "")
		b.worker.Failed(t, b.nextTask(), `{"message":"no paper","stack":"Error: no paper\n    at /srv/print.js"}`)
		if got := wantCall(t, now(t, pending), http.StatusUnprocessableEntity, "FAILED", "null"); got.Error != "no paper" || got.FailedTask != "a" {
			t.Errorf("got %+v, want the error of task a", got)
		}
		pending = b.start(sayPath, "")
		b.read(http.MethodPost, "/api/v1/stable/tenants/"+string(b.cluster.Tenant)+"/tasks/cancel", fmt.Sprintf(`{"externalIds":[%q]}`, b.nextTask().GetWorkflowRunId()), new(any))
		if got := wantCall(t, now(t, pending), http.StatusUnprocessableEntity, "CANCELLED", "null"); got.Error == "" {
			t.Errorf("got %+v, want a reason", got)
		}
	})
}

func TestCallReturnsTheAddressOfAnUnfinishedRun(t *testing.T) {
	for query, wait := range map[string]time.Duration{"?wait=0s": 0, "?wait=3s": 3 * time.Second, "": 50 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			b, began := newCallCluster(t), time.Now()
			b.worker.Close()
			b.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "idle", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "idle:a", Timeout: "60s"}}})
			got := wantCall(t, b.post("/api/v1/call/idle"+query, ""), http.StatusAccepted, "QUEUED", "null")
			wantCall(t, b.at(1, 1).do(http.MethodGet, got.URL+query, ""), http.StatusAccepted, "QUEUED", "null")
			if took := time.Since(began); took != 2*wait {
				t.Errorf("two requests with %q took %v, want %v", query, took, 2*wait)
			}
		})
	}
}

func TestCallsWithTheSameIdempotencyKeyShareTheirRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		const key = "Idempotency-Key: message-1"
		other := b.at(1, 10)
		other.node.Lag() // so that it proposes the run again
		first, second := b.start(sayPath, `{"a":1,"b":2}`, key), other.start(sayPath, `{ "b": 2, "a": 1 }`, key)
		other.node.CatchUp()
		b.worker.Completed(t, b.nextTask(), `{"output":"once"}`)
		run := wantCall(t, now(t, first), http.StatusOK, "COMPLETED", `"once"`).Run
		wantCall(t, now(t, second), http.StatusOK, "COMPLETED", `"once"`)
		wantError(t, b.post(sayPath, `{"a":1,"b":3}`, key), conflict("Idempotency-Key").naming(run))

		b.cluster.Advance(time.Hour - time.Second) // the run is in the history
		b.cluster.ReloadSnapshot(t)
		wantCall(t, other.post(sayPath, `{"a":1,"b":2}`, key), http.StatusOK, "COMPLETED", `"once"`)
		b.worker.WantNothing(t)

		runs := []string{run}
		startsNewRun := func(path string) {
			t.Helper()
			var got callAnswer
			if w := b.post(path, `{"a":1,"b":2}`, key); json.Unmarshal(w.Body.Bytes(), &got) != nil || w.Code != http.StatusAccepted || slices.Contains(runs, got.Run) {
				t.Fatalf("%s: got %d %s, want a new run", path, w.Code, w.Body)
			}
			runs = append(runs, got.Run)
		}
		startsNewRun("/api/v1/call/chat/18/say?wait=0s")
		startsNewRun("/api/v1/call/w?wait=0s&idempotency_ttl=1s")
		b.cluster.Advance(time.Second)
		startsNewRun("/api/v1/call/w?wait=0s")
		b.read(http.MethodDelete, "/api/v1/stable/workflow-runs/"+runs[3]+"/idempotency-key", "", new(any))
		startsNewRun("/api/v1/call/w?wait=0s")
		startsNewRun(sayPath + "?wait=0s")
	})
}

func TestCallKeepsTheIdempotencyKeyOfItsWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, w := newCallCluster(t), oneTaskWorkflow()
		w.Idempotency = &compatv1.IdempotencyConfig{Expression: "input.order", TtlMs: 60_000}
		b.client.PutWorkflow(t, w)
		pending := b.start("/api/v1/call/w", `{"order":"7"}`, "Idempotency-Key: a")
		b.worker.Completed(t, b.nextTask(), `{"n":1}`)
		run := wantCall(t, now(t, pending), http.StatusOK, "COMPLETED", `{"n":1}`).Run
		wantCall(t, b.post("/api/v1/call/w", `{"order":"7"}`, "Idempotency-Key: a"), http.StatusOK, "COMPLETED", `{"n":1}`)
		wantError(t, b.post("/api/v1/call/w", `{"order":"7"}`, "Idempotency-Key: b"), withStatus(http.StatusConflict).naming(run))
		wantError(t, b.post("/api/v1/call/w", `{"order":"7"}`), withStatus(http.StatusConflict).naming(run))
	})
}

func TestCallWithIdempotencyKeyWaitsForTheUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := &callCluster{testCluster: newTestCluster(t), t: t}
		b.cluster = transporttest.New(t, transporttest.Config{Level: 6})
		b.token = b.cluster.Token
		b = b.at(0, 1)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		if w := b.post("/api/v1/call/w?wait=0s", "", "Idempotency-Key: a"); !strings.Contains(w.Body.String(), `"reason":"UPGRADE_UNFINISHED"`) {
			t.Errorf("got %d %s, want a refusal", w.Code, w.Body)
		}
		wantCall(t, b.post("/api/v1/call/w?wait=0s", ""), http.StatusAccepted, "QUEUED", "null")
	})
}

func TestCallSetsMetadata(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		pending := b.start(sayPath+"?metadata=limpet.release:true&metadata=url:http://a", "")
		task := b.nextTask()
		if !strings.Contains(task.GetAdditionalMetadata(), `"url":"http://a"`) {
			t.Errorf("the task has the metadata %s", task.GetAdditionalMetadata())
		}
		b.worker.Completed(t, task, "")
		now(t, pending)
		if _, isBound := b.cluster.View().Binding(state.NewKeyID(b.cluster.Tenant, "chat", "17")); isBound {
			t.Error("the call has not released its key")
		}
	})
}

func TestBadCallsStartNothing(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t).at(0, 1) // a refused call must give back its place
		const run = "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"
		for _, c := range []struct {
			path, body string
			headers    []string
			want       apiError
		}{
			{"/api/v1/call/stepz", "", nil, notFound("workflow").naming("steps")},
			{"/api/v1/call/chat", "", nil, notFound("workflow").naming("/call/chat/KEY/say")},
			{"/api/v1/call/chats/17/say", "", nil, notFound("class").naming(`"chat"`)},
			{"/api/v1/call/chat/17/load", "", nil, notFound("method").naming("say")},
			{"/api/v1/call/chat.say", "{}", nil, withStatus(http.StatusBadRequest).because(cause.StickyKeyBroken)},
			{"/api/v1/call/chat/" + strings.Repeat("k", 257) + "/say", "", nil, invalid("key")},
			{"/api/v1/call/chat/%FF/say", "", nil, invalid("key")},
			{"/api/v1/call/w", "[1]", nil, invalid("body")},
			{sayPath, `1, "key": "18"`, nil, invalid("body")},
			{sayPath, strings.Repeat(" ", 5<<20), nil, withStatus(http.StatusRequestEntityTooLarge)},
			{sayPath, `{"text":"\"1e999","fits":[1e300,1e-400],"id":-1e400}`, nil, invalid("body").naming(`"-1e400"`)},
			{sayPath + "?wait=5", "", nil, invalid("wait").naming("unit")},
			{sayPath, "hello", nil, invalid("body").naming(`'"hello"'`)},
			{sayPath + "?wait=61m", "", nil, invalid("wait")},
			{sayPath + "?metadata=user", "", nil, invalid("metadata")},
			{sayPath + "?metadata=a:1&metadata=a:2", "", nil, invalid("metadata")},
			{sayPath + "?metadata=limpet.on_lost:never", "", nil, withStatus(http.StatusBadRequest)},
			{sayPath + "?idempotency_ttl=1m", "", nil, invalid("idempotency_ttl")},
			{sayPath + "?idempotency_ttl=8d", "", []string{"Idempotency-Key: a"}, invalid("idempotency_ttl")},
			{sayPath, "", []string{"Idempotency-Key: "}, invalid("Idempotency-Key")},
			{sayPath, "", []string{"Idempotency-Key: a", "Idempotency-Key: b"}, invalid("Idempotency-Key")},
			{sayPath, "", []string{"Idempotency-Key: " + strings.Repeat("a", 256)}, invalid("Idempotency-Key")},
			{sayPath, "", []string{"Last-Event-ID: " + run}, invalid("Last-Event-ID")},
			{sayPath, "", []string{wantEvents, "Last-Event-ID: 7"}, invalid("Last-Event-ID")},
			{sayPath, "", []string{wantEvents, "Last-Event-ID: " + run + "_0.0.-1.0"}, invalid("Last-Event-ID")},
			{sayPath, "", []string{wantEvents, "Last-Event-ID: " + run + "_0.0.1.0x"}, invalid("Last-Event-ID")},
			{sayPath, "", []string{wantEvents, "Last-Event-ID: " + run}, notFound("run")},
		} {
			transporttest.Case(t, fmt.Sprintf("%.80s %.80q", c.path, c.headers), func() { wantError(t, b.post(c.path, c.body, c.headers...), c.want) })
		}
		b.worker.WantNothing(t)
	})
}

func TestWrongRoutesOfCallsNameTheRightOnes(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		for _, path := range []string{"/api/v1/call/chat/say", sayPath + "/", "/api/v1/call/chat/a/b/say", "/api/v1/call/"} {
			wantError(t, b.post(path, ""), withStatus(http.StatusNotFound).naming("POST /api/v1/call/CLASS/KEY/METHOD"))
		}
		wantError(t, b.do(http.MethodGet, sayPath, ""), withStatus(http.StatusNotFound).naming("POST /api/v1/call/CLASS/KEY/METHOD"))
	})
}

func TestCallsStayWithinTheirTenantAndRole(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		pending := b.start(sayPath, "", "Idempotency-Key: a")
		b.worker.Completed(t, b.nextTask(), `{"output":1}`)
		got := wantCall(t, now(t, pending), http.StatusOK, "COMPLETED", "1")
		b.token = b.node.Token(t, auth.RoleRead)
		wantCall(t, b.do(http.MethodGet, got.URL, ""), http.StatusOK, "COMPLETED", "1")
		wantError(t, b.post(sayPath, ""), withStatus(http.StatusForbidden))

		b.token = b.node.TokenOf(t, b.cluster.AddTenant(t, "other"), auth.RoleSDK)
		wantError(t, b.do(http.MethodGet, got.URL, ""), notFound("run"))
		wantError(t, b.post(sayPath, "", wantEvents, "Last-Event-ID: "+got.Run), notFound("run"))
		wantError(t, b.post(sayPath, ""), notFound("class"))
		b.node.ClientWith(t, b.token).PutWorkflow(t, methodWorkflow())
		wantCall(t, b.post(sayPath+"?wait=0s", "", "Idempotency-Key: a"), http.StatusAccepted, "QUEUED", "null")
	})
}

func TestWaitingCallersShareTheirPlaces(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t).at(0, 2)
		first, second := b.start(sayPath, "1"), b.start(sayPath, "2")
		wantError(t, b.post(sayPath, "3"), apiError{status: http.StatusTooManyRequests, field: "wait"})
		wantCall(t, b.post(sayPath+"?wait=0s", "4"), http.StatusAccepted, "QUEUED", "null")
		if live := b.cluster.View().UsageOf(b.cluster.Tenant).Live; live != 3 {
			t.Errorf("%d runs have started, want 3", live)
		}

		other := *b
		base := *b.testCluster
		other.testCluster, base.token = &base, b.node.TokenOf(t, b.cluster.AddTenant(t, "other"), auth.RoleSDK)
		b.node.ClientWith(t, base.token).PutWorkflow(t, methodWorkflow())
		third := other.start(sayPath, "")
		wantCall(t, now(t, first), http.StatusAccepted, "QUEUED", "null")
		second.WantWaiting(t)
		third.WantWaiting(t)

		b.node.Hub.Shutdown("the node stops")
		wantCall(t, now(t, third), http.StatusAccepted, "QUEUED", "null")
		now(t, second)
		wantError(t, b.post(sayPath, ""), withStatus(http.StatusServiceUnavailable))
	})
}

func TestWaitingCallerLosesAccessWithItsToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		b.token = b.node.Token(t, auth.RoleClient)
		pending := b.start(sayPath, "")
		task := b.nextTask()
		events := b.open(http.MethodGet, "/api/v1/calls/"+task.GetWorkflowRunId())
		events.want("run")
		claims, err := b.node.Verifier.VerifyRequest(b.request(http.MethodGet, "/", ""))
		if err != nil {
			t.Fatal(err)
		}
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: string(b.cluster.Tenant), TokenId: claims.TokenID}}})
		b.stream(task, 0, "secret")
		b.worker.Completed(t, task, `{"output":"secret"}`)
		wantError(t, now(t, pending), withStatus(http.StatusUnauthorized))
		events.want("end")
	})
}

// eventReader reads a stream over a connection.
type eventReader struct {
	t      *testing.T
	events chan [2]string // description and ID
	lastID string
}

// open starts a request for events. Each event is described by its name and its most important values.
func (b *callCluster) open(method, path string, headers ...string) *eventReader {
	b.t.Helper()
	res, err := transporttest.ServeHTTP(b.t, b.handler).Do(b.request(method, path, "", append(headers, wantEvents)...)) //nolint:bodyclose // readEvents closes it
	if err != nil || res.StatusCode != http.StatusOK || res.Header.Get("Content-Type") != "text/event-stream" {
		b.t.Fatalf("got %+v, %v, want a stream", res, err)
	}
	r := &eventReader{t: b.t, events: make(chan [2]string, 100)}
	go r.readEvents(res.Body)
	return r
}

func (r *eventReader) readEvents(body io.ReadCloser) {
	defer func() { _ = body.Close() }()
	fields := map[string]string{}
	for lines := bufio.NewScanner(body); lines.Scan(); {
		if name, value, _ := strings.Cut(lines.Text(), ":"); lines.Text() != "" {
			fields[name] = strings.TrimPrefix(value, " ")
			continue
		}
		var data struct {
			Task, Text, Status string
			Attempt, Output    json.RawMessage
		}
		_ = json.Unmarshal([]byte(fields["data"]), &data) // comments have no data
		words := []string{fields["event"], data.Task, data.Text, string(data.Attempt), data.Status, string(data.Output)}
		r.events <- [2]string{strings.Join(slices.DeleteFunc(words, func(w string) bool { return w == "" }), " "), fields["id"]}
		clear(fields)
	}
	r.events <- [2]string{"end"}
}

// want checks the events since the last call. A comment is described by an empty text.
func (r *eventReader) want(want ...string) {
	r.t.Helper()
	synctest.Wait()
	var got []string
	for len(r.events) > 0 {
		e := <-r.events
		if got = append(got, e[0]); e[1] != "" {
			r.lastID = e[1]
		}
	}
	if !slices.Equal(got, want) {
		r.t.Errorf("got the events %q, want %q", got, want)
	}
}

func TestStreamHasEachChunkOnceAndMarksAttempts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		events := b.open(http.MethodPost, sayPath)
		events.want("run")
		task, path := b.nextTask(), "/api/v1/calls/"+events.lastID
		ids, all := []string{events.lastID}, []string{}
		arrives := func(event string) {
			t.Helper()
			events.want(event)
			ids, all = append(ids, events.lastID), append(all, event)
		}
		b.stream(task, 0, "a\n\nevent: result")
		arrives("chunk call a\n\nevent: result")
		b.stream(task, 1, "ä")
		arrives("chunk call ä")
		b.worker.Failed(t, task, "again")
		arrives("attempt call 2")
		task = b.nextTask()
		b.stream(task, 0, "b")
		arrives("chunk call b")
		b.worker.Completed(t, task, `{"output":"b"}`)
		const result = `result COMPLETED "b"`
		events.want(result, "end")

		// A reader can continue after each event, at another node, and also when the run is in the history.
		for range 2 {
			for i, id := range ids {
				want := slices.Concat([]string{"run"}, all[i:], []string{result, "end"})
				b.at(1, 1).open(http.MethodGet, path, "Last-Event-ID: "+id).want(want...)
				b.at(1, 1).open(http.MethodPost, sayPath, "Last-Event-ID: "+id).want(want...)
			}
			b.cluster.Advance(time.Hour)
		}
		b.worker.WantNothing(t)
	})
}

// A backend chooses the path for its user, and passes Last-Event-ID on. So the header must not open other runs.
func TestStreamContinuesOnlyAtItsOwnPath(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		forget := methodWorkflow()
		forget.Name, forget.Tasks[0].Action = "chat.forget", "chat.forget:call"
		b.client.PutWorkflow(t, forget)
		paths := []string{sayPath, "/api/v1/call/Chat/17%2F1/say", "/api/v1/call/Chat/17/forget", "/api/v1/call/w", "/api/v1/call/steps"}
		for _, own := range paths {
			events := b.open(http.MethodPost, own)
			events.want("run")
			header := "Last-Event-ID: " + events.lastID
			for _, path := range paths {
				if path == own {
					b.open(http.MethodPost, path, header).want("run")
				} else {
					wantError(t, b.post(path+"?wait=0s", "", wantEvents, header), invalid("Last-Event-ID"))
				}
			}
		}
	})
}

func TestStreamOfDeletedWorkflowContinuesOnlyAtTheAddressOfItsRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		events := b.open(http.MethodPost, "/api/v1/call/w")
		events.want("run")
		run := events.lastID
		task := b.nextTask()
		b.worker.Completed(t, task, `{}`)
		b.cluster.Advance(time.Hour)
		b.token = b.node.Token(t, auth.RoleAdmin)
		b.read(http.MethodDelete, "/api/v1/workflows/"+b.workflowID("w"), "", new(struct{}))
		wantError(t, b.post("/api/v1/call/w", "", wantEvents, "Last-Event-ID: "+run), invalid("Last-Event-ID"))
		b.open(http.MethodGet, "/api/v1/calls/"+run, "Last-Event-ID: "+run).want("run", `result COMPLETED {"`+task.GetTaskRunExternalId()+`":{}}`, "end")
	})
}

// The path of a workflow doesn't name the user, so only the body shows that a request belongs to another run.
func TestStreamContinuesOnlyWithItsOwnBody(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		for _, path := range []string{sayPath, "/api/v1/call/w"} {
			path += "?wait=0s"
			header := "Last-Event-ID: " + wantCall(t, b.post(path, `{"user":"ann","n":1}`), http.StatusAccepted, "QUEUED", "null").Run
			for _, body := range []string{`{"user":"bob","n":1}`, ""} {
				wantError(t, b.post(path, body, wantEvents, header), invalid("Last-Event-ID"))
			}
			if res, err := transporttest.ServeHTTP(t, b.handler).Do(b.request(http.MethodPost, path, `{"n": 1, "user": "ann"}`, wantEvents, header)); err != nil ||
				res.StatusCode != http.StatusOK || res.Body.Close() != nil {
				t.Errorf("%s: got %+v, %v, want the stream", path, res, err)
			}
		}
	})
}

// Many clients send the whole body before they read the answer.
func TestStreamContinuesAfterARepeatedLargeBody(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		text := `"` + strings.Repeat("a", 1<<20) + `"`
		run := wantCall(t, b.post(sayPath+"?wait=0s", text), http.StatusAccepted, "QUEUED", "null").Run
		body := strings.NewReader(text)
		r := b.request(http.MethodPost, sayPath, "", wantEvents, "Last-Event-ID: "+run)
		r.Body, r.ContentLength = io.NopCloser(body), body.Size()
		res, err := transporttest.ServeHTTP(t, b.handler).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = res.Body.Close() }()
		if synctest.Wait(); body.Len() > 0 {
			t.Errorf("the caller can't send the last %d bytes of its request", body.Len())
		}
	})
}

func TestStreamContinuesAtALaggingNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		events, other := b.open(http.MethodPost, "/api/v1/call/steps"), b.at(1, 1)
		task := b.nextTask()
		b.stream(task, 0, "1")
		other.node.Lag()
		b.stream(task, 1, "2")
		b.worker.Completed(t, task, `{}`)
		task = b.nextTask()
		b.stream(task, 0, "3")
		events.want("run", "chunk a 1", "chunk a 2", "chunk b 3")
		b.node.Hub.SetIsolated(true)
		events.want("end")

		resumed := other.open(http.MethodGet, "/api/v1/calls/"+task.GetWorkflowRunId(), "Last-Event-ID: "+events.lastID)
		resumed.want("run")
		b.stream(task, 1, "4")
		b.worker.Failed(t, task, "no paper")
		other.node.CatchUpBySnapshot()
		resumed.want("chunk b 4", "result FAILED null", "end")
	})
}

func TestStreamWaitsForMissingChunksAndStaysOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newCallCluster(t)
		events := b.open(http.MethodPost, "/api/v1/call/w?wait=20s")
		task := b.nextTask()
		b.stream(task, 1, "b")
		events.want("run")
		b.stream(task, 0, "a")
		b.stream(task, 3, "d")
		events.want("chunk w a", "chunk w b")
		time.Sleep(5 * time.Second)
		events.want("chunk w d")
		time.Sleep(10 * time.Second)
		events.want("")
		time.Sleep(5 * time.Second)
		events.want("result RUNNING null", "end")
	})
}

func TestStreamOfADurableTaskContinuesInLaterAttempts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, w := newCallCluster(t), oneTaskWorkflow()
		w.Tasks[0].IsDurable, w.Tasks[0].Retries = true, 2
		b.client.PutWorkflow(t, w)
		events := b.open(http.MethodPost, "/api/v1/call/w")
		attempt := func(texts ...string) {
			task := b.nextTask()
			for i, text := range texts {
				b.stream(task, int64(i), text)
			}
			b.worker.Failed(t, task, "again")
		}
		attempt("a")
		attempt("a", "b")
		events.want("run", "chunk w a", "chunk w b")
		attempt("a", "c")
		events.want("attempt w 3", "chunk w a", "chunk w c", "result FAILED null", "end")
	})
}

func TestNodeServesItsContract(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.token = ""
		if w := b.do(http.MethodGet, "/api/openapi.yaml", ""); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), "\n  /api/v1/call/{workflow}:\n") {
			t.Errorf("got %d %.100s, want the description of the API", w.Code, w.Body)
		}
	})
}
