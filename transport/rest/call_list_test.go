package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// listedCalls describes each call of an answer by its method, status, user and argument.
func listedCalls(t *testing.T, w *httptest.ResponseRecorder) (calls []string, next string) {
	t.Helper()
	var page struct {
		Calls []struct {
			Method, Status, User string
			Argument             json.RawMessage
		}
		Next string
	}
	if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil || w.Code != http.StatusOK {
		t.Fatalf("got %d %.200s", w.Code, w.Body)
	}
	for _, c := range page.Calls {
		calls = append(calls, strings.Join(strings.Fields(fmt.Sprintf("%s %s %s %.5s", c.Method, c.Status, c.User, c.Argument)), " "))
	}
	return calls, page.Next
}

func TestTokenListsAllCallsOfAKeyAndATicketOnlyItsOwn(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const path = "/api/v1/calls/Chat/a"
		b := newBrowserCluster(t)
		ada, bob := b.ticket(`"methods":["say","peek"]`), b.ticket(`"user":"bob"`)
		want := func(who string, w *httptest.ResponseRecorder, want ...string) {
			t.Helper()
			if got, next := listedCalls(t, w); !slices.Equal(got, want) || next != "" {
				t.Errorf("%s gets %q and the next page %q, want %q", who, got, next, want)
			}
		}
		want("a token", b.do(http.MethodGet, path, ""))
		b.ask(ada, http.MethodPost, ownCall, `"a"`)
		b.ask(bob, http.MethodPost, ownCall, `"b"`)
		b.ask(ada, http.MethodPost, "/api/v1/call/chat/a/peek?wait=0s", "")
		b.post(ownCall, "[1]")
		first := b.nextTask()
		b.post("/api/v1/call/chat/ab/say?wait=0s", "")

		want("a token", b.do(http.MethodGet, path, ""), `say RUNNING ada "a"`, `say QUEUED bob "b"`, "peek QUEUED ada", "say QUEUED [1]")
		want("ada", b.ask(ada, http.MethodGet, path, ""), "say RUNNING ada", "peek QUEUED ada")
		want("ada without peek", b.ask(b.ticket(""), http.MethodGet, path, ""), "say RUNNING ada")
		want("a watcher", b.ask(b.ticket(`"methods":[]`), http.MethodGet, path, ""))
		wantHTTPStatus(t, "another key", b.ask(ada, http.MethodGet, path+"b", ""), http.StatusForbidden)
		wantError(t, b.do(http.MethodGet, path+"?after=x", ""), invalid("after"))

		b.commit(first, &limpetv1.Commit{})
		want("bob", b.ask(bob, http.MethodGet, path, ""), "say RUNNING bob")
		want("ada", b.ask(ada, http.MethodGet, path, ""), "peek QUEUED ada")
	})
}

func TestPagesOfCallsSkipNoCallWhileOthersEnd(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		for i := range 3 {
			b.post(ownCall, fmt.Sprintf(`"%d%s"`, i, strings.Repeat("x", 2<<20)))
		}
		var all []string
		for after, pages := "", 0; pages == 0 || after != ""; pages++ {
			var page []string
			if page, after = listedCalls(t, b.do(http.MethodGet, "/api/v1/calls/chat/a?after="+after, "")); len(page) != 1 {
				t.Fatalf("a page has %q, want one large call", page)
			}
			all = append(all, page...)
			b.commit(b.nextTask(), &limpetv1.Commit{})
		}
		if want := []string{`say RUNNING "0xxx`, `say RUNNING "1xxx`, `say RUNNING "2xxx`}; !slices.Equal(all, want) {
			t.Errorf("got %q, want %q", all, want)
		}
	})
}

// subscribe returns the chunks that a subscription over gRPC gets at once, each with the attempt of its text.
func (b *classCluster) subscribe(r *compat.SubscribeToWorkflowEventsRequest) (chunks []string) {
	b.t.Helper()
	stream, err := b.client.Dispatcher.SubscribeToWorkflowEvents(b.t.Context(), r)
	b.must(nil, err)
	for _, e := range transporttest.NewInbox(stream.Recv).Arrived(b.t) {
		if e.GetEventType() == compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM {
			chunks = append(chunks, fmt.Sprint(e.GetLimpetTextAttempt(), ":", e.GetEventPayload(), map[bool]string{true: "dropped"}[e.GetLimpetIsDropped()]))
		}
	}
	return chunks
}

func TestReaderOfTheLatestAttemptSkipsOnlyEarlierText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		task := b.begin("say")
		path := "/api/v1/calls/" + task.GetWorkflowRunId()
		b.stream(task, 0, "dead")
		first := b.open(http.MethodGet, path+"?attempt=latest")
		first.want("run", "chunk say dead")
		b.worker.Failed(t, task, "once")
		task = b.nextTask()
		early := b.open(http.MethodGet, path+"?attempt=latest")
		early.want("run")
		b.stream(task, 0, "a")
		early.want("chunk say a")
		b.open(http.MethodGet, path).want("run", "chunk say dead", "attempt say 2", "chunk say a")
		if got := b.subscribe(&compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: &task.WorkflowRunId, LimpetLatestAttempt: true}); fmt.Sprint(got) != "[1:a]" {
			t.Errorf("a subscriber gets %q", got)
		}
		b.stream(task, 1, "b")
		b.open(http.MethodGet, path+"?attempt=latest", "Last-Event-ID: "+early.lastID).want("run", "chunk say b")
		b.open(http.MethodGet, path+"?attempt=latest", "Last-Event-ID: "+first.lastID).want("run", "attempt say 2", "chunk say a", "chunk say b")
		w := httptest.NewRecorder()
		b.handler.ServeHTTP(w, b.request(http.MethodGet, path+"?attempt=2", "", wantEvents))
		wantError(t, w, invalid("attempt"))
	})
}

func TestOnlyReadersThatKnowTheMarkLearnOfDroppedText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		task := b.begin("say")
		reader, watcher := b.open(http.MethodGet, "/api/v1/calls/"+task.GetWorkflowRunId()), b.watchAt(b.handler, watchPath+"?text=true")
		b.stream(task, 0, "a")
		b.must(b.member.PutText(t.Context(), &limpetv1.PutTextRequest{TaskRunId: task.GetTaskRunExternalId(), DroppedIndex: new(int64(1))}))
		b.stream(task, 2, "b")
		reader.want("run", "chunk say a", "dropped say")
		watcher.want("start", "call say", "chunk say a", "dropped say")
		b.open(http.MethodGet, "/api/v1/calls/"+task.GetWorkflowRunId(), "Last-Event-ID: "+reader.lastID).want("run")
		for knowsMark, want := range map[bool]string{false: "[0:a] [START CALL CHUNK]", true: "[0:a 0:dropped] [START CALL CHUNK DROPPED]"} {
			chunks := b.subscribe(&compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: &task.WorkflowRunId, LimpetWithDrops: knowsMark})
			stream, err := b.member.WatchKey(t.Context(), &limpetv1.WatchKeyRequest{Space: "chat", Key: "a", WithCalls: true, WithDrops: knowsMark})
			b.must(nil, err)
			var kinds []limpetv1.WatchItem_Kind
			for _, batch := range transporttest.NewInbox(stream.Recv).Arrived(t) {
				for _, x := range batch.GetItems() {
					kinds = append(kinds, x.GetKind())
				}
			}
			if got := fmt.Sprint(chunks, kinds); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		b.commit(task, &limpetv1.Commit{})
		reader.want("result COMPLETED 1", "end")
	})
}
