package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// keyWorker is a worker with an identity and a token of the role worker, as under an agent. It has the idle key chat/1.
type keyWorker struct {
	*testCluster
	t           *testing.T
	client      *transporttest.Client
	id          state.WorkerID
	incarnation string
	stream      *transporttest.Stream
	fence       string
}

type handOverState struct {
	Mode                    string
	Drained                 bool
	StickyKeys, UnsavedKeys int
	DeadlineSeconds         float64
}

// newKeyWorker starts the worker at the leader, with options in its label. Its HTTP calls go to the other node.
func newKeyWorker(t *testing.T, options string) *keyWorker {
	t.Helper()
	// The default scheduler of tests assigns nothing to a draining worker.
	cfg := transporttest.Config{Nodes: 2, Decide: func(v state.View, _ state.Instant) []fsm.Command { return scheduler.Plan(v) }}
	w := &keyWorker{testCluster: newTestClusterWith(t, cfg, 1, nil), t: t, incarnation: "p1"}
	w.token = w.node.Token(t, auth.RoleWorker)
	w.client = w.cluster.Nodes[0].ClientWith(t, w.token)
	w.client.PutWorkflow(t, oneTaskWorkflow())
	w.register(options)
	w.listen()
	w.fence = w.useKey("chat/1")
	return w
}

func (w *keyWorker) register(options string) {
	w.t.Helper()
	r := workerRequest("chat", "w:w")
	r.Labels = map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: &options}, limpetv1.LabelIdentity: {StrValue: new("chat-1")}}
	res, err := w.client.Dispatcher.Register(metadata.AppendToOutgoingContext(w.t.Context(), limpetv1.HeaderIncarnation, w.incarnation), r)
	if err != nil {
		w.t.Fatal(err)
	}
	w.id = state.WorkerID(res.GetWorkerId())
}

func (w *keyWorker) listen() {
	w.stream = w.client.ListenWithContext(metadata.AppendToOutgoingContext(w.t.Context(), limpetv1.HeaderIncarnation, w.incarnation), w.t, w.id)
}

// useKey executes a run with a sticky key, and returns its fence.
func (w *keyWorker) useKey(name string) string {
	w.t.Helper()
	w.cluster.Nodes[0].Client(w.t).Trigger(w.t, &compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: new(`{"limpet.key":"` + name + `"}`)})
	task := w.stream.Next(w.t)
	w.stream.Completed(w.t, task, `{}`)
	var entries map[string]string
	if err := json.Unmarshal([]byte(task.GetAdditionalMetadata()), &entries); err != nil {
		w.t.Fatal(err)
	}
	return entries["limpet.pin.fence"]
}

func (w *keyWorker) send(method, route, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(w.t.Context(), method, "/api/v1/workers/"+string(w.id)+route, strings.NewReader(body))
	r.Header.Set(limpetv1.HeaderIncarnation, w.incarnation)
	return w.serve(r)
}

func (w *keyWorker) post(route, body string, into any) {
	w.t.Helper()
	if res := w.send(http.MethodPost, route, body); res.Code != http.StatusOK || json.Unmarshal(res.Body.Bytes(), into) != nil {
		w.t.Fatalf("%s: status %d: %s", route, res.Code, res.Body)
	}
}

func (w *keyWorker) wantHandOver(want handOverState) {
	w.t.Helper()
	var got handOverState
	w.post("/hand-over", `{"deadline":"30s"}`, &got)
	if isNear(&got.DeadlineSeconds, want.DeadlineSeconds) {
		got.DeadlineSeconds = want.DeadlineSeconds
	}
	if got != want {
		w.t.Fatalf("hand-over: got %+v, want %+v", got, want)
	}
}

// setMode sets the mode of the worker as an operator.
func (w *keyWorker) setMode(mode limpetv1.WorkerMode, keys limpetv1.DrainKeys) {
	w.cluster.Propose(w.t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
		TenantId: string(w.cluster.Tenant), WorkerId: string(w.id), Mode: mode, Keys: keys, Actor: "operator",
	}}})
}

// drainLikeAgent makes the call of an agent with --state disk.
func (w *keyWorker) drainLikeAgent() *limpetv1.DrainInfo {
	w.t.Helper()
	ctx := metadata.AppendToOutgoingContext(w.t.Context(), limpetv1.HeaderIncarnation, w.incarnation)
	res, err := limpetv1.NewMemberClient(w.client.Conn).DrainWorker(ctx, &limpetv1.DrainWorkerRequest{WorkerId: string(w.id), Keys: limpetv1.DrainKeys_DRAIN_KEYS_KEEP})
	if err != nil {
		w.t.Fatal(err)
	}
	return res.GetDrain()
}

func (w *keyWorker) stored() *state.Worker { return w.cluster.View().MustWorker(w.id) }

func TestHandOverSavesKeys(t *testing.T) {
	const paused, draining = limpetv1.WorkerMode_WORKER_MODE_PAUSED, limpetv1.WorkerMode_WORKER_MODE_DRAINING
	for name, c := range map[string]struct {
		before   func(*keyWorker)
		deadline float64
		nextMode state.Mode // of the worker's next process
	}{
		"active":                {func(*keyWorker) {}, 30, state.ModeActive},
		"paused by itself":      {func(w *keyWorker) { w.send(http.MethodPatch, "", `{"isPaused":true}`) }, 30, state.ModeActive},
		"paused by an operator": {func(w *keyWorker) { w.setMode(paused, 0) }, 30, state.ModePaused},
		"drained":               {func(w *keyWorker) { w.setMode(draining, 0) }, 0, state.ModeActive},
		"drained until idle":    {func(w *keyWorker) { w.setMode(draining, limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE) }, 0, state.ModeActive},
		"resumed at another node": {func(w *keyWorker) {
			w.setMode(draining, limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE)
			w.node.Lag()
			w.setMode(limpetv1.WorkerMode_WORKER_MODE_ACTIVE, 0)
		}, 30, state.ModeActive},
		"lost for a while": {func(w *keyWorker) {
			w.cluster.LoseLease(w.t, w.id, "silent")
			w.wantHandOver(handOverState{Mode: "active", StickyKeys: 1})
			w.listen()
		}, 30, state.ModeActive},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newKeyWorker(t, "free=w")
				c.before(w)
				w.wantHandOver(handOverState{Mode: "draining", StickyKeys: 1, DeadlineSeconds: c.deadline})
				w.stream.Completed(t, w.stream.Next(t), `{}`)
				w.wantHandOver(handOverState{Mode: "draining", Drained: true})

				// The published SDKs pause their worker when they stop.
				res := w.send(http.MethodPatch, "", `{"isPaused":true}`)
				if got := w.stored(); res.Code != http.StatusOK || !got.Drained || got.Lease.State != state.LeaseLost {
					t.Errorf("after the pause: status %d, drained %v, lease %v", res.Code, got.Drained, got.Lease.State)
				}
				w.incarnation = "p2"
				w.register("free=w")
				if got := w.stored().Mode; got != c.nextMode {
					t.Errorf("the next process is %v, want %v", got, c.nextMode)
				}
				w.incarnation = "p1"
				wantError(t, w.send(http.MethodPost, "/hand-over", `{}`), apiError{status: http.StatusConflict}.because(cause.ProcessReplaced))
			})
		})
	}
}

func TestHandOverKeepsItsDeadline(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newKeyWorker(t, "free=w")
		w.wantHandOver(handOverState{Mode: "draining", StickyKeys: 1, DeadlineSeconds: 30})
		w.stream.Started(t, w.stream.Next(t))
		w.cluster.Advance(10 * time.Second)
		w.wantHandOver(handOverState{Mode: "draining", StickyKeys: 1, DeadlineSeconds: 20})
		w.cluster.Advance(20 * time.Second)
		w.wantHandOver(handOverState{Mode: "draining", Drained: true, UnsavedKeys: 1})
	})
}

func TestStopGivesItsDeadlineToADrainThatWaitsForAStuckKey(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w, retried := newKeyWorker(t, "free=w"), oneTaskWorkflow()
		retried.Tasks[0].Retries = 100
		w.client.PutWorkflow(t, retried)
		w.setMode(limpetv1.WorkerMode_WORKER_MODE_DRAINING, limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER)
		for range 4 {
			w.wantHandOver(handOverState{Mode: "draining", StickyKeys: 1})
			w.stream.Failed(t, w.stream.Next(t), "the store is down")
		}
		w.wantHandOver(handOverState{Mode: "draining", StickyKeys: 1, DeadlineSeconds: 30})
	})
}

func TestHandOverUnderAgent(t *testing.T) {
	t.Run("state in memory", func(t *testing.T) {
		testkit.AtOnce(t, func(t *testing.T) {
			w := newKeyWorker(t, "free=w state=memory")
			w.setMode(limpetv1.WorkerMode_WORKER_MODE_DRAINING, limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE)
			if d := w.drainLikeAgent(); d.GetDrained() || d.GetKeys() != 1 {
				t.Fatalf("got %v, want a drain that waits for the key", d)
			}
			w.stream.Completed(t, w.stream.Next(t), `{}`)
			w.wantHandOver(handOverState{Mode: "draining", Drained: true})
		})
	})
	t.Run("after the agent has kept the keys", func(t *testing.T) {
		testkit.AtOnce(t, func(t *testing.T) {
			w := newKeyWorker(t, "free=w")
			w.drainLikeAgent()
			w.wantHandOver(handOverState{Mode: "draining", Drained: true, UnsavedKeys: 1})
		})
	})
	t.Run("while the agent waits for a task", func(t *testing.T) {
		testkit.AtOnce(t, func(t *testing.T) {
			w := newKeyWorker(t, "free=w")
			other, run := oneTaskWorkflow(), runRequest()
			other.Name, run.Name = "other", "other"
			w.client.PutWorkflow(t, other)
			w.node.Client(t).Trigger(t, run)
			task := w.stream.Next(t)
			w.drainLikeAgent()
			w.wantHandOver(handOverState{Mode: "draining", StickyKeys: 1})
			w.stream.Completed(t, task, `{}`)
			w.stream.Completed(t, w.stream.Next(t), `{}`)
			w.wantHandOver(handOverState{Mode: "draining", Drained: true})
		})
	})
}

func TestHandOverDuringUpgrade(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterWith(t, transporttest.Config{Level: 6}, 0, nil)
		id := b.node.Client(t).Register(t, workerRequest("chat", "w:w"))
		var got handOverState
		if b.read(http.MethodPost, "/api/v1/workers/"+string(id)+"/hand-over", `{}`, &got); !got.Drained {
			t.Errorf("got %+v, want a drained worker", got)
		}
	})
}

func fencedKey(key, fence string) string {
	return fmt.Sprintf(`{"space":"chat","key":%q,"fence":%q}`, key, fence)
}

func keyList(keys ...string) string { return `{"keys":[` + strings.Join(keys, ",") + `]}` }

func TestStaleKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newKeyWorker(t, "free=w")
		wantStale := func(asked, want string) {
			t.Helper()
			var got json.RawMessage
			if w.post("/stale-keys", asked, &got); string(got) != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		own, older, unbound := fencedKey("1", w.fence), fencedKey("1", "7"), fencedKey("9", w.fence)
		wantStale(keyList(older, own, unbound), keyList(older, unbound))

		w.node.Lag()
		wantStale(keyList(fencedKey("2", w.useKey("chat/2"))), keyList())

		w.cluster.LoseLease(t, w.id, "silent")
		wantStale(keyList(own), keyList())
		w.cluster.Advance(time.Hour / 4)
		wantStale(keyList(own), keyList(own))
	})
}

func TestCallsForWorkersRefuseBadRequests(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newKeyWorker(t, "free=w")
		for _, c := range []struct{ route, body, field string }{
			{"/hand-over", `{"deadline":"0s"}`, "deadline"},
			{"/hand-over", `{"timeout":"1s"}`, "body"},
			{"/stale-keys", keyList(fencedKey("1", "1"), fencedKey("2", "x")), "keys[1].fence"},
			{"/stale-keys", keyList(fencedKey("1", "0")), "keys[0].fence"},
			{"/stale-keys", keyList(fencedKey("", "1")), "keys[0].key"},
			{"/stale-keys", keyList(`{"space":"a/b","key":"1","fence":"1"}`), "keys[0].space"},
			{"/stale-keys", keyList(slices.Repeat([]string{fencedKey("1", "1")}, 1001)...), "keys.length"},
		} {
			wantError(t, w.send(http.MethodPost, c.route, c.body), invalid(c.field))
		}
		w.incarnation = ""
		for _, route := range []string{"/hand-over", "/stale-keys"} {
			wantError(t, w.send(http.MethodPost, route, `{}`), withStatus(http.StatusForbidden).because(cause.NotTheWorker))
		}
	})
}
