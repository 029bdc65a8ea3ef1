package rest_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const watchPath = "/api/v1/watch/Chat/a"

// newRoomCluster has a stored class with the methods say and peek.
func newRoomCluster(t *testing.T) *classCluster {
	t.Helper()
	b := &classCluster{callCluster: &callCluster{testCluster: newTestCluster(t), t: t}}
	b.client, b.callsWait = b.node.Client(t), true
	b.member = limpetv1.NewMemberClient(b.client.Conn)
	var actions []string
	for _, method := range []string{"say", "peek"} {
		w := classWorkflow()
		w.Name, w.Tasks[0].ReadableId, w.Tasks[0].Action = "chat."+method, method, "chat."+method+":call"+limpetv1.StoredActionSuffix
		encoded, _ := proto.Marshal(w)
		b.must(b.member.PutClassWorkflow(t.Context(), &limpetv1.PutClassWorkflowRequest{Workflow: encoded, Options: &limpetv1.ClassOptions{Stored: true}}))
		actions = append(actions, w.GetTasks()[0].GetAction())
	}
	b.workerID = b.client.Register(t, workerRequest("one", actions...))
	b.worker = b.client.Listen(t, b.workerID)
	b.handler = rest.New(b.config(0, 0))
	return b
}

func (b *classCluster) config(node, maxWatchers int) rest.Config {
	n := b.cluster.Nodes[node]
	return rest.Config{Backend: n, Hub: n.Hub, Verifier: n.Verifier, Metrics: n.Metrics, Tickets: b.cluster.Tickets(), MaxWatchers: maxWatchers}
}

// begin starts a call of the key a with a token.
func (b *classCluster) begin(method string) *compat.AssignedAction {
	b.t.Helper()
	b.post("/api/v1/call/chat/a/"+method+"?wait=0s", "")
	return b.nextTask()
}

// publish completes a call of the key a with events.
func (b *classCluster) publish(events ...string) {
	b.t.Helper()
	b.commit(b.begin("say"), &limpetv1.Commit{Events: events})
}

func pinEntry(t *testing.T, task *compat.AssignedAction, name string) string {
	t.Helper()
	var entries map[string]string
	if err := json.Unmarshal([]byte(task.GetAdditionalMetadata()), &entries); err != nil {
		t.Fatal(err)
	}
	return entries[name]
}

// keyStream reads a watcher's events. Each is described by its name and its values; a published event by its JSON alone.
type keyStream struct {
	eventReader
	body io.ReadCloser
}

// openStream returns a stream that nobody reads yet.
func openStream(t *testing.T, c *http.Client, r *http.Request) *keyStream {
	t.Helper()
	res, err := c.Do(r)
	if err != nil || res.StatusCode != http.StatusOK || res.Header.Get("Content-Type") != "text/event-stream" {
		t.Fatalf("got %+v, %v, want a stream", res, err)
	}
	t.Cleanup(func() { _ = res.Body.Close() })
	return &keyStream{eventReader{t: t, events: make(chan [2]string, 2000)}, res.Body}
}

func (b *classCluster) watchAt(h http.Handler, path string, headers ...string) *keyStream {
	b.t.Helper()
	return openStream(b.t, transporttest.ServeHTTP(b.t, h), b.request(http.MethodGet, path, "", headers...)).read()
}

func (s *keyStream) read() *keyStream {
	go func() {
		fields, lines := map[string]string{}, bufio.NewScanner(s.body)
		for lines.Buffer(nil, 1<<20); lines.Scan(); {
			if name, value, _ := strings.Cut(lines.Text(), ":"); lines.Text() != "" {
				fields[name] = strings.TrimPrefix(value, " ")
				continue
			}
			text := fields["data"]
			if fields["event"] != "" {
				var data struct{ Method, Text, Status, Error string }
				_ = json.Unmarshal([]byte(text), &data)
				text = strings.Join(strings.Fields(fmt.Sprint(fields["event"], " ", data.Method, " ", data.Text, " ", data.Status, " ", data.Error)), " ")
			}
			s.events <- [2]string{text, fields["id"]}
			clear(fields)
		}
		s.events <- [2]string{"closed"}
	}()
	return s
}

// published returns the published events and resets since the last call.
func (s *keyStream) published() (got []string) {
	synctest.Wait()
	for len(s.events) > 0 {
		if e := <-s.events; e[1] != "" {
			if s.lastID = e[1]; e[0] != "start" {
				got = append(got, e[0])
			}
		}
	}
	return got
}

func (s *keyStream) wantPublished(want ...string) {
	s.t.Helper()
	if got := s.published(); !slices.Equal(got, want) {
		s.t.Errorf("got the events %.200q, want %.200q", got, want)
	}
}

func TestWatcherGetsCallsTextAndOnlyCommittedEvents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		all, quiet := b.watchAt(rest.New(b.config(1, 0)), watchPath+"?text=true"), b.watchAt(b.handler, watchPath)
		other := b.watchAt(b.handler, watchPath+"b?text=true")
		all.want("start")
		first := b.begin("say")
		all.want("call say")
		b.stream(first, 0, "one\n\nevent: reset")
		all.want("chunk say one event: reset")
		late := b.watchAt(b.handler, watchPath+"?text=true")
		late.want("start", "call say", "chunk say one event: reset")

		b.worker.Failed(t, first, "once")
		second := b.nextTask()
		b.commit(first, &limpetv1.Commit{Events: []string{`"late"`}})
		b.stream(second, 0, "two")
		all.want("call say", "chunk say two")
		b.commit(second, &limpetv1.Commit{Events: []string{"{\n\"a\": 1}", "null"}})
		all.want(`{"a":1}`, "null", "end say COMPLETED")

		failing := b.begin("peek")
		all.want("call peek")
		b.commit(failing, &limpetv1.Commit{Events: []string{"1", "not JSON"}})
		all.want("end peek FAILED")
		quiet.wantPublished(`{"a":1}`, "null")
		other.want("start")
	})
}

func TestWatcherContinuesAfterEveryKindOfCursor(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		first := b.watchAt(b.handler, watchPath)
		first.want("start")
		beforeAll := first.lastID
		task := b.begin("say")
		ofMethod := strings.TrimSuffix(pinEntry(t, task, limpetv1.MetadataPinCursor), "0") + "1"
		commit := setField("", "v1", "1")
		commit.Events = []string{"1", "2"}
		b.commit(task, commit)
		first.wantPublished("1", "2")
		var state struct{ Cursor string }
		b.read(http.MethodGet, "/api/v1/state/chat/a", "", &state)

		// The second node must not take the newest cursor for an invalid one.
		b.cluster.Nodes[1].Lag()
		task = b.begin("say")
		b.commit(task, &limpetv1.Commit{BaseVersion: "v1", Events: []string{"3"}})
		first.wantPublished("3")
		h := rest.New(b.config(1, 0))
		b.watchAt(h, watchPath, "Last-Event-ID: "+first.lastID).wantPublished()
		b.watchAt(h, watchPath+"?after="+beforeAll).wantPublished("1", "2", "3")
		b.watchAt(h, watchPath+"?after="+ofMethod).wantPublished("2", "3")
		b.watchAt(h, watchPath+"?after="+state.Cursor).wantPublished("3")
		b.watchAt(h, watchPath+"?after="+beforeAll, "Last-Event-ID: "+state.Cursor).wantPublished("3")
		b.watchAt(h, watchPath+"b?after="+state.Cursor).wantPublished("reset")
	})
}

func TestWatcherIsResetWhenItsEventsAreGone(t *testing.T) {
	for name, change := range map[string]func(*classCluster){
		"destroy": func(b *classCluster) { b.commit(b.begin("say"), &limpetv1.Commit{Destroy: true}) },
		"restore": func(b *classCluster) { b.cluster.Restore(b.cluster.View(), 7) },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newRoomCluster(t)
				s := b.watchAt(b.handler, watchPath)
				b.publish("1")
				s.wantPublished("1")
				old := s.lastID
				change(b)
				s.wantPublished("reset")
				b.watchAt(b.handler, watchPath+"?after="+s.lastID).wantPublished()
				b.watchAt(b.handler, watchPath+"?after="+old).wantPublished("reset")
			})
		})
	}
}

func TestSlowWatcherDelaysNobodyAndIsResetOrClosed(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b := newRoomCluster(t)
		client := transporttest.ServeHTTP(t, b.handler)
		slow, dead := openStream(t, client, b.request(http.MethodGet, watchPath, "")), openStream(t, client, b.request(http.MethodGet, watchPath, ""))
		fast := b.watchAt(b.handler, watchPath)
		large := `"` + strings.Repeat("x", 200<<10) + `"`
		for range 16 {
			b.publish(large)
			fast.wantPublished(large)
		}
		if got := slow.read().published(); len(got) > 10 || got[len(got)-1] != "reset" {
			t.Errorf("the slow watcher got %.10q, want some events and a reset", got)
		}
		b.publish("1")
		slow.wantPublished("1")
		wantWatchers := func(want float64) {
			t.Helper()
			synctest.Wait()
			if got := transporttest.MetricValue(t, b.node.Metrics, "limpet_watchers"); got != want {
				t.Errorf("got %v watchers, want %v", got, want)
			}
		}
		wantWatchers(3)
		time.Sleep(30 * time.Second)
		wantWatchers(2)
		_ = dead.body.Close()
	})
}

func TestIdleWatcherGetsCommentsUntilItsTokenOrNodeEnds(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b := newRoomCluster(t)
		s := b.watchAt(b.handler, watchPath)
		b.token = b.node.Token(t, auth.RoleClient)
		revoked := b.watchAt(b.handler, watchPath)
		time.Sleep(15 * time.Second)
		s.want("start", "")
		b.revoke(b.token)
		time.Sleep(15 * time.Second)
		revoked.want("start", "", "closed")
		b.node.Hub.SetIsolated(true)
		s.want("", "closed")
	})
}

func (b *classCluster) revoke(token string) {
	claims, _ := auth.UnverifiedClaims(token)
	b.cluster.Propose(b.t, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: string(b.cluster.Tenant), TokenId: claims.TokenID}}})
}

func TestWatchRefusesBadRequests(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		b.client.PutWorkflow(t, oneTaskWorkflow())
		for path, want := range map[string]apiError{
			watchPath + "?after=7":               invalidValue("after", "7"),
			watchPath + "?text=maybe":            invalid("text"),
			watchPath + strings.Repeat("k", 256): invalid("key"),
			"/api/v1/watch/w/a":                  notFound("class"),
			"/api/v1/watch/cha/a":                notFound("class"),
			"/api/v1/watch/chat":                 withStatus(http.StatusNotFound).naming("CLASS/KEY"),
		} {
			wantError(t, b.do(http.MethodGet, path, ""), want)
		}
		wantError(t, b.serve(b.request(http.MethodGet, watchPath, "", "Last-Event-ID: x")), invalid("Last-Event-ID"))
		b.token = b.node.TokenOf(t, b.cluster.AddTenant(t, "other"), auth.RoleClient)
		wantError(t, b.do(http.MethodGet, watchPath, ""), notFound("class"))
	})
}

func TestWatchersOfAKeyAndANodeAreLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		b.handler = rest.New(b.config(0, 10))
		var streams []*keyStream
		for i := range 10 {
			streams = append(streams, b.watchAt(b.handler, fmt.Sprint(watchPath, i/2)))
			if i == 1 {
				wantError(t, b.do(http.MethodGet, watchPath+"0", ""), withStatus(http.StatusTooManyRequests).naming("key has 2"))
			}
		}
		wantError(t, b.do(http.MethodGet, watchPath, ""), withStatus(http.StatusTooManyRequests).naming("node has 10"))
		_ = streams[1].body.Close()
		synctest.Wait()
		b.watchAt(b.handler, watchPath+"0").want("start")

		b.token = b.node.Token(t, auth.RoleClient)
		b.watchAt(b.handler, watchPath).want("start")
		streams[0].want("start", "closed")
		streams[2].want("start")
	})
}

func TestManyWatchersOfABusyKeyGetLargerBatches(t *testing.T) {
	const watchers, events, pause = 100, 20, 10 * time.Millisecond
	testkit.Within(t, pause, func(t *testing.T) {
		b := newRoomCluster(t)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var inboxes []*transporttest.Inbox[*limpetv1.WatchKeyResponse]
		for range watchers {
			stream, err := b.member.WatchKey(ctx, &limpetv1.WatchKeyRequest{Space: "chat", Key: "a"})
			b.must(nil, err)
			b.must(stream.Recv())
			inboxes = append(inboxes, transporttest.NewInbox(stream.Recv))
		}
		for i := range events {
			b.publish(fmt.Sprint(i))
			synctest.Wait()
		}
		time.Sleep(pause)
		for _, inbox := range inboxes {
			batches, next := inbox.Arrived(t), 0
			for _, batch := range batches {
				for _, item := range batch.GetItems() {
					if next++; item.GetValue() != fmt.Sprint(next-1) {
						t.Fatalf("got %v as event %d", item, next)
					}
				}
			}
			if next != events || len(batches) > 10 {
				t.Fatalf("got %d events in %d batches, want %d in at most 10", next, len(batches), events)
			}
		}
	})
}

func TestWatcherOverGRPCGetsCallsAndValidText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		task := b.begin("say")
		b.stream(task, 0, "a\xff")
		stream, err := b.member.WatchKey(t.Context(), &limpetv1.WatchKeyRequest{Space: "Chat", Key: "a", WithCalls: true})
		b.must(nil, err)
		synctest.Wait()
		b.commit(task, &limpetv1.Commit{Events: []string{"1"}})
		var got []string
		for _, batch := range transporttest.NewInbox(stream.Recv).Arrived(t) {
			for _, x := range batch.GetItems() {
				got = append(got, x.GetKind().String()+" "+x.GetMethod()+x.GetText()+x.GetValue()+x.GetStatus())
			}
		}
		if want := []string{"START ", "CALL say", "CHUNK saya?", "EVENT 1", "END sayCOMPLETED"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestWatcherFollowsLostCancelledAndTimedCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		s := b.watchAt(b.handler, watchPath+"?text=true")
		lost := b.begin("say")
		b.stream(lost, 0, "one")
		s.want("start", "call say", "chunk say one")
		b.cluster.LoseLease(t, b.workerID, "test")
		s.want("call say")
		wantHTTPStatus(t, "cancel", b.do(http.MethodDelete, "/api/v1/calls/"+lost.GetWorkflowRunId(), ""), http.StatusOK)
		s.want("end say CANCELLED")
	})
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		b.commit(b.begin("say"), &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "peek"}}})
		s := b.watchAt(b.handler, watchPath)
		b.cluster.Advance(time.Second)
		task := b.nextTask()
		s.want("start", "call peek")
		b.commit(task, &limpetv1.Commit{Events: []string{"1"}})
		s.want("1", "end peek COMPLETED")
	})
}

func TestWatcherSeesNoRestartAfterARefusedClaim(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		b.cluster.LoseLease(t, b.workerID, "test")
		addWorker := func(name string, total int64) (state.WorkerID, *transporttest.Stream) {
			header, _ := proto.Marshal(&limpetv1.WorkerClasses{Classes: []*limpetv1.WorkerClass{
				{Space: "chat", Resource: &limpetv1.ResourceOptions{Name: "gpu", Total: total}},
			}})
			r := workerRequest(name, "chat.say:call"+limpetv1.StoredActionSuffix)
			r.Labels = map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("state=memory")}}
			res, err := b.client.Dispatcher.Register(metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderClasses, string(header)), r)
			b.must(res, err)
			id := state.WorkerID(res.GetWorkerId())
			return id, b.client.Listen(t, id)
		}
		b.workerID, b.worker = addWorker("small", 1)
		s := b.watchAt(b.handler, watchPath+"?text=true")
		b.begin("say")
		s.want("start", "call say")
		bound, _ := b.cluster.View().Binding(state.NewKeyID(b.cluster.Tenant, "chat", "a"))
		b.must(b.member.ClaimResource(t.Context(), &limpetv1.ClaimResourceRequest{
			WorkerId: string(b.workerID), Key: &limpetv1.FencedKey{Space: "chat", Key: "a", Fence: bound.Fence}, Amount: 2,
		}))
		b.cluster.LoseLease(t, b.workerID, "test") // it holds no call now
		b.workerID, b.worker = addWorker("large", 2)
		b.stream(b.nextTask(), 0, "one")
		s.want("chunk say one")
		b.cluster.LoseLease(t, b.workerID, "test")
		s.want("call say")
	})
}

func TestStartReplacesACursorFromBeforeTheKeyHadData(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		task := b.begin("say")
		b.commit(task, setField("", "v1", "1"))
		s := b.watchAt(b.handler, watchPath+"?after="+pinEntry(t, task, limpetv1.MetadataPinCursor))
		s.want("start")
		b.commit(b.begin("say"), &limpetv1.Commit{BaseVersion: "v1", Destroy: true})
		b.watchAt(b.handler, watchPath+"?after="+s.lastID).wantPublished("reset")
	})
}

func TestWatchersWithNothingToSendAreSlowedToo(t *testing.T) {
	const pause = time.Millisecond // one step of each of 100 watchers
	testkit.Within(t, pause, func(t *testing.T) {
		b := newRoomCluster(t)
		task, client := b.begin("say"), transporttest.ServeHTTP(t, b.handler)
		var last *keyStream
		for range 100 {
			last = openStream(t, client, b.request(http.MethodGet, watchPath, "")).read()
		}
		for i := range int64(100) { // these watchers haven't asked for text
			b.stream(task, i, "x")
			synctest.Wait()
		}
		b.commit(task, &limpetv1.Commit{Events: []string{"1"}})
		last.wantPublished()
		time.Sleep(pause)
		last.wantPublished("1")
	})
}

func TestStreamOfACallDropsTheCursorsOfUnknownTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		run := b.begin("say").GetWorkflowRunId()
		events := b.open(http.MethodGet, "/api/v1/calls/"+run, "Last-Event-ID: "+run+"_0.0.0.0_1.0.0.0")
		if events.want("run"); events.lastID != run+"_0.0.0.0" {
			t.Errorf("got the ID %s, want only the cursor of task 0", events.lastID)
		}
		b.node.Hub.SetIsolated(true) // ends the stream
	})
}
