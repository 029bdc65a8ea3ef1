package rest_test

import (
	"math"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type drainState struct {
	Mode            string
	Drained         bool
	DeadlineSeconds *float64
	ETASeconds      *float64
	Blockers        []struct {
		WorkflowRunID, WorkflowName, TaskName, Status string
		EndsInSeconds                                 *float64
	}
}

// startPinnedRun starts a HARD run on a new worker with the given name.
func startPinnedRun(t *testing.T, b *testCluster, name string) (state.WorkerID, state.RunID, *transporttest.Stream, *compat.AssignedAction) {
	t.Helper()
	client := b.node.Client(t)
	w := oneTaskWorkflow()
	w.Sticky = compatv1.StickyStrategy_HARD.Enum()
	client.PutWorkflow(t, w)
	id := client.Register(t, workerRequest(name, "w:w"))
	stream := client.Listen(t, id)
	run := client.Trigger(t, runRequest())
	order := stream.Next(t)
	stream.Started(t, order)
	return id, run, stream, order
}

func TestDrainListsBlockers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, run, stream, order := startPinnedRun(t, b, "gpu-1")
		b.token = b.node.Token(t, auth.RoleAdmin)
		path := "/api/v1/workers/" + string(id)
		var d drainState
		b.read(http.MethodGet, path+"/drain", "", &d)
		if d.Mode != "active" || d.Drained || len(d.Blockers) != 0 {
			t.Errorf("before: %+v", d)
		}
		b.read(http.MethodPost, path+"/drain", `{"deadline":"20s","reason":"kernel"}`, &d)
		if d.Mode != "draining" || d.Drained || !isNear(d.DeadlineSeconds, 20) || !isNear(d.ETASeconds, 20) {
			t.Errorf("the answer to the drain is %+v, want a draining worker with a deadline and an end in 20 s", d)
		}
		if len(d.Blockers) != 1 || d.Blockers[0].WorkflowRunID != string(run) || d.Blockers[0].TaskName != "w" || d.Blockers[0].Status != "RUNNING" ||
			!isNear(d.Blockers[0].EndsInSeconds, 60) {
			t.Errorf("the drain waits for %+v", d.Blockers)
		}
		b.cluster.Advance(5 * time.Second)
		b.read(http.MethodPost, path+"/drain", `{"deadline":"1h"}`, &d)
		if !isNear(d.DeadlineSeconds, 15) {
			t.Errorf("a later deadline changed the remaining seconds to %v, want 15", *d.DeadlineSeconds)
		}
		stream.Completed(t, order, `{}`)
		b.read(http.MethodGet, path+"/drain", "", &d)
		if !d.Drained || len(d.Blockers) != 0 {
			t.Errorf("after the last task: %+v, want a drained worker", d)
		}
		b.read(http.MethodPost, path+"/resume", "{}", &d)
		if d.Mode != "active" || d.Drained {
			t.Errorf("after the resume: %+v, want an active worker", d)
		}
		wantError(t, b.do(http.MethodPost, path+"/drain", `{"deadline":"soon"}`), invalidValue("deadline", "soon"))
		wantError(t, b.do(http.MethodPost, path+"/drain", `{"deadline":"-1s"}`), invalidValue("deadline", "-1s"))
		wantError(t, b.do(http.MethodPost, "/api/v1/workers/"+string(run)+"/drain", `{}`), notFound("worker").because(cause.WorkerUnknown))
	})
}

func TestDrainCanKeepKeysUntilIdle(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, _, stream, task := startPinnedRun(t, b, "browser")
		stream.Completed(t, task, `{}`)
		b.node.Client(t).Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: new(`{"limpet.key":"chat/1"}`)})
		stream.Completed(t, stream.Next(t), `{}`)
		b.token = b.node.Token(t, auth.RoleAdmin)
		for _, step := range []struct {
			body       string
			isNewDrain bool
			keys       int
		}{{`{"keepKeysUntilIdle":true}`, false, 1}, {`{}`, false, 1}, {`{}`, true, 0}} {
			if step.isNewDrain {
				b.read(http.MethodPost, "/api/v1/workers/"+string(id)+"/resume", `{}`, new(any))
			}
			var d struct {
				Drained    bool
				StickyKeys int
			}
			b.read(http.MethodPost, "/api/v1/workers/"+string(id)+"/drain", step.body, &d)
			if d.StickyKeys != step.keys || d.Drained != (step.keys == 0) {
				t.Errorf("%s: got %+v, want a drain that waits for %d keys", step.body, d, step.keys)
			}
		}
	})
}

// isNear reports whether two numbers of seconds are almost equal. They can differ because each command advances the
// cluster's clock.
func isNear(got *float64, want float64) bool { return got != nil && math.Abs(*got-want) < 0.5 }

// In an earlier build, the token of a worker was enough to read the command line of the node, which contained the
// cluster's key.
func TestProfilesNeedOperatorRole(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		ask := func(token string) int {
			r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/debug/pprof/cmdline", http.NoBody)
			r.Header.Set("Authorization", "Bearer "+token)
			w := httptest.NewRecorder()
			b.handler.ServeHTTP(w, r)
			return w.Code
		}
		if got := ask("none"); got != http.StatusUnauthorized {
			t.Errorf("an invalid token gets %d, want 401", got)
		}
		if got := ask(b.node.Token(t, auth.RoleSDK)); got != http.StatusForbidden {
			t.Errorf("a worker's token gets %d, want 403", got)
		}
		if got := ask(b.node.Token(t, auth.RoleAdmin)); got != http.StatusOK {
			t.Errorf("an admin's token gets %d, want 200", got)
		}
	})
}

func TestMoveAndReleasePinAreAudited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		one, run, stream, order := startPinnedRun(t, b, "gpu-1")
		other := b.node.Client(t).Register(t, workerRequest("gpu-2", "w:w"))
		away := b.node.Client(t).Register(t, workerRequest("gpu-3", "w:w"))
		b.node.Client(t).Listen(t, other)
		b.token = b.node.Token(t, auth.RoleAdmin)
		path := "/api/v1/stable/workflow-runs/" + string(run) + "/pin/"
		move := func(to state.WorkerID) string { return `{"workerId":"` + string(to) + `","reason":"rebalance"}` }
		wantError(t, b.do(http.MethodPost, path+"move", move(other)), conflict("run_id").because(cause.RunAtWork))
		stream.Failed(t, order, "again") // the task has no retries, so the run has failed
		wantError(t, b.do(http.MethodPost, path+"move", move(other)), conflict("run_id").because(cause.RunOver))
		b.post("tasks/replay", `{"externalIds":["`+string(run)+`"]}`, &struct{}{})
		next := stream.Next(t)
		stream.Started(t, next)
		wantError(t, b.do(http.MethodPost, path+"move", `{"workerId":"`+string(other)+`"}`), invalidValue("reason", ""))
		wantError(t, b.do(http.MethodPost, path+"move", `{"workerId":"gpu-2","reason":"x"}`), invalidValue("workerId", "gpu-2"))
		wantError(t, b.do(http.MethodPost, path+"release", `{"reason":" "}`), invalidValue("reason", " "))
		wantError(t, b.do(http.MethodPost, path+"release", `{"reason":"x"}`), conflict("run_id").because(cause.RunAtWork))
		stream.Close()
		b.cluster.LoseLease(t, one, "the test says so")
		wantError(t, b.do(http.MethodPost, path+"move", move(away)), conflict("worker_id").because(cause.LeaseNotLive))
		var got struct{ WorkflowRunID, WorkerID string }
		b.read(http.MethodPost, path+"move", move(other), &got)
		if p, ok := b.cluster.View().Pin(run); !ok || p.Worker != other || got.WorkerID != string(other) {
			t.Errorf("the pin is %+v, the answer %+v; want the other worker in both", p, got)
		}
		var audit struct {
			Rows []struct{ Actor, Action, Target, From, To, Reason string }
		}
		b.read(http.MethodGet, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/audit", "", &audit)
		if len(audit.Rows) != 2 || audit.Rows[1].Action != "run replay" || audit.Rows[0].Action != "pin move" || audit.Rows[0].Target != string(run) || audit.Rows[0].From != string(one) ||
			audit.Rows[0].To != string(other) || audit.Rows[0].Reason != "rebalance" || len(audit.Rows[0].Actor) < len("token x") {
			t.Errorf("the audit is %+v, want the replay of the run, and then the move of its pin with both workers and the reason", audit.Rows)
		}
		b.cluster.LoseLease(t, other, "the test says so")
		got.WorkerID = ""
		b.read(http.MethodPost, path+"release", `{"reason":"it is gone"}`, &got)
		if p, ok := b.cluster.View().Pin(run); ok || got.WorkflowRunID != string(run) || got.WorkerID != "" {
			t.Errorf("after its release the pin is %+v, the answer %+v", p, got)
		}
		b.read(http.MethodGet, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/audit?limit=1", "", &audit)
		if len(audit.Rows) != 1 || audit.Rows[0].Action != "pin release" || audit.Rows[0].Reason != "it is gone" || audit.Rows[0].From != string(other) {
			t.Errorf("the latest entry is %+v, want the release of the pin from the other worker", audit.Rows)
		}
	})
}

func TestSetOnLostPolicy(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		b.token = b.node.Token(t, auth.RoleAdmin)
		w, _ := b.cluster.View().Workflow(b.cluster.Tenant, "w")
		path := "/api/v1/workflows/" + string(w.ID)
		var got struct{ OnLost string }
		b.read(http.MethodGet, path, "", &got)
		if got.OnLost != "wait" {
			t.Errorf("the default policy is %q, want wait", got.OnLost)
		}
		b.read(http.MethodPatch, path, `{"onLost":"repin"}`, &got)
		if w, _ := b.cluster.View().WorkflowByID(w.ID); got.OnLost != "repin" || w.OnLost != definition.OnLostRepin {
			t.Errorf("set to repin: %q, %s", got.OnLost, w.OnLost)
		}
		b.read(http.MethodPatch, path, `{"onLost":"fail","isPaused":true}`, &got)
		if w, _ := b.cluster.View().WorkflowByID(w.ID); got.OnLost != "fail" || w.Pause == nil {
			t.Errorf("set to fail and paused: %q, %v", got.OnLost, w.Pause)
		}
		wantError(t, b.do(http.MethodPatch, path, `{"onLost":"never"}`), invalidValue("onLost", "never"))
		wantError(t, b.do(http.MethodPatch, path, `{}`), invalidValue("onLost", ""))
	})
}

func TestOperatorCallsNeedOperatorRole(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, run, _, _ := startPinnedRun(t, b, "gpu-1")
		w, _ := b.cluster.View().Workflow(b.cluster.Tenant, "w")
		for _, c := range []struct{ method, path, body string }{
			{http.MethodPost, "/api/v1/workers/" + string(id) + "/drain", `{}`},
			{http.MethodPost, "/api/v1/workers/" + string(id) + "/resume", `{}`},
			{http.MethodPost, "/api/v1/stable/workflow-runs/" + string(run) + "/pin/release", `{"reason":"x"}`},
			{http.MethodPost, "/api/v1/stable/workflow-runs/" + string(run) + "/pin/move", `{"reason":"x","workerId":"` + string(id) + `"}`},
			{http.MethodPatch, "/api/v1/workflows/" + string(w.ID), `{"onLost":"fail"}`},
			{http.MethodGet, "/api/v1/tenants/" + string(b.cluster.Tenant) + "/audit", ``},
		} {
			wantError(t, b.do(c.method, c.path, c.body), withStatus(http.StatusForbidden).naming("operate"))
		}
		if got, _ := b.cluster.View().Worker(id); got.Mode != state.ModeActive {
			t.Errorf("the worker is %s, want it active", got.Mode)
		}
	})
}

func TestDeleteWorkflowNeedsOperatorRole(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		path := "/api/v1/workflows/" + b.workflowID("w")
		b.token = b.node.Token(t, auth.RoleSDK)
		wantError(t, b.do(http.MethodDelete, path, ""), withStatus(http.StatusForbidden))
		b.token = b.node.Token(t, auth.RoleAdmin)
		b.read(http.MethodDelete, path, "", new(struct{}))
		wantError(t, b.do(http.MethodGet, path, ""), notFound("workflow"))
	})
}

func TestDrainCountsUnsavedKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		worker := workerRequest("browser", "w:w")
		worker.Labels = map[string]*compat.WorkerLabels{"limpet.key.chat": {StrValue: new("free=w")}}
		id := client.Register(t, worker)
		stream := client.Listen(t, id)
		client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: new(`{"limpet.key":"chat/1","limpet.release":"true"}`)})
		stream.Completed(t, stream.Next(t), `{}`)
		free := stream.Next(t)
		b.token = b.node.Token(t, auth.RoleAdmin)
		b.read(http.MethodPost, "/api/v1/workers/"+string(id)+"/drain", `{}`, new(any))
		stream.Failed(t, free, "the disk is full")
		var d struct{ UnsavedKeys int }
		if b.read(http.MethodPost, "/api/v1/workers/"+string(id)+"/drain", `{}`, &d); d.UnsavedKeys != 1 {
			t.Errorf("got %d unsaved keys, want 1", d.UnsavedKeys)
		}
	})
}
