package rest_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// Each case makes its changes three times, with a snapshot before the last time. So it finds state that the first
// change leaves behind, and state that a snapshot loses. Each request has its own request ID.
func TestChangesCanBeUndoneAndRepeated(t *testing.T) {
	type change struct{ method, suffix, body, want string } // suffix is appended to the route of the object
	const patch, post = http.MethodPatch, http.MethodPost
	for name, c := range map[string]struct {
		route   string
		fields  []string
		changes []change
	}{
		"pause of a worker": {"/api/v1/workers/{worker}", []string{"status"}, []change{
			{patch, "", `{"isPaused":true}`, "PAUSED"},
			{patch, "", `{"isPaused":false}`, "ACTIVE"},
			{patch, "", `{"isPaused":true}`, "PAUSED"},
			{post, "/resume", "{}", "ACTIVE"},
		}},
		"drain of a worker": {"/api/v1/workers/{worker}", []string{"status"}, []change{
			{post, "/drain", `{"deadline":"1s"}`, "PAUSED"}, {patch, "", `{"isPaused":true}`, "PAUSED"}, {post, "/resume", "{}", "ACTIVE"},
		}},
		"workflow": {"/api/v1/workflows/{workflow}", []string{"isPaused", "onLost"}, []change{
			{patch, "", `{"isPaused":true,"onLost":"fail"}`, "true fail"},
			{patch, "", `{"onLost":"repin"}`, "true repin"},
			{patch, "", `{"isPaused":false,"onLost":"fail"}`, "false fail"},
			{patch, "", `{"isPaused":true}`, "true fail"},
			{patch, "", `{"isPaused":false}`, "false fail"},
		}},
		"cron": {tenantRoute + "/workflows/crons/{schedule}", []string{"enabled"}, []change{
			{patch, "", `{"enabled":false}`, "false"},
			{patch, "", `{"enabled":false}`, "false"},
			{patch, "", `{"enabled":true}`, "true"},
			{post, "", "", "true"},
		}},
		"filter": {stableRoute + "/filters/{filter}", []string{"scope", "expression", "payload.n"}, []change{
			{patch, "", `{"scope":"a","expression":"true","payload":{"n":1}}`, "a true 1"},
			{patch, "", `{"scope":"b"}`, "b true 1"},
			{patch, "", `{"expression":"false"}`, "b false 1"},
			{patch, "", `{"payload":{"n":2}}`, "b false 2"},
		}},
		"webhook": {stableRoute + "/webhooks/{webhook}", []string{"eventKeyExpression", "returnEventAsResponsePayload"}, []change{
			{patch, "", `{"eventKeyExpression":"'a'","returnEventAsResponsePayload":false}`, "'a' false"},
			{patch, "", `{"eventKeyExpression":"'b'"}`, "'b' false"},
			{patch, "", `{"returnEventAsResponsePayload":true}`, "'b' true"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				s := newSampleCluster(t)
				path := s.pathOf(c.route)
				for round := range 3 {
					if s.cluster.Advance(time.Minute); round == 2 {
						s.cluster.ReloadSnapshot(t)
					}
					for _, x := range c.changes {
						r := httptest.NewRequestWithContext(t.Context(), x.method, path+x.suffix, strings.NewReader(x.body))
						r.Header.Set(limpetv1.HeaderRequestID, uuid.NewString())
						w := s.serve(r)
						var object row
						s.get(path, &object)
						var got []string
						for _, field := range c.fields {
							got = append(got, object.Text(field))
						}
						if w.Code >= http.StatusBadRequest || strings.Join(got, " ") != x.want {
							t.Fatalf("round %d, %+v: got %d %s, and then the values %q", round, x, w.Code, w.Body, got)
						}
					}
				}
			})
		})
	}
}

func TestPinCanBeMovedAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		s.read(http.MethodPatch, s.pathOf("/api/v1/workflows/{workflow}"), `{"isPaused":true}`, new(row)) // so that no worker gets the run
		var started sdkRun
		s.post("workflow-runs/trigger", fmt.Sprintf(`{"workflowName":"hard","desiredWorkerId":%q}`, s.Workers[0]), &started)
		run := started.Run.Metadata.ID
		for move := 1; move <= 3; move++ {
			to := s.Workers[move%2]
			s.read(http.MethodPost, "/api/v1/stable/workflow-runs/"+run+"/pin/move", fmt.Sprintf(`{"workerId":%q,"reason":"test"}`, to), new(row))
			if pin, ok := s.cluster.View().Pin(state.RunID(run)); !ok || pin.Worker != to || int(pin.Moves) != move {
				t.Fatalf("after move %d, the pin is %+v; want it on %s", move, pin, to)
			}
		}
	})
}

func TestIdempotencyKeyCanBeReleasedAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s := newSampleCluster(t)
		const request = `{"workflowName":"bill","input":{"id":"order"}}`
		for range 3 {
			var started sdkRun
			s.post("workflow-runs/trigger", request, &started)
			wantError(t, s.do(http.MethodPost, s.tenantPath("workflow-runs/trigger"), request), withStatus(http.StatusConflict).naming(started.Run.Metadata.ID))
			var released row
			if s.read(http.MethodDelete, "/api/v1/stable/workflow-runs/"+started.Run.Metadata.ID+"/idempotency-key", "", &released); released.Text("idempotencyKey") != "order" {
				t.Errorf("the release returns %v, want the key order", released)
			}
		}
	})
}

func TestWorkerEndsOnlyItsOwnPause(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		path := "/api/v1/workers/" + string(b.node.Client(t).Register(t, workerRequest("w", "w:w")))
		worker, operator := b.token, b.node.Token(t, auth.RoleOperate)
		for round := range 2 {
			for i, c := range []struct {
				token    string
				isPaused bool
				status   int
			}{
				{worker, true, http.StatusOK},
				{worker, false, http.StatusOK},
				{operator, true, http.StatusOK},
				{worker, false, http.StatusConflict},
				{worker, true, http.StatusOK},
				{worker, false, http.StatusConflict},
				{operator, false, http.StatusOK},
			} {
				b.token = c.token
				if w := b.do(http.MethodPatch, path, fmt.Sprintf(`{"isPaused":%t}`, c.isPaused)); w.Code != c.status {
					t.Fatalf("round %d, request %d: got %d %s, want %d", round, i, w.Code, w.Body, c.status)
				}
			}
		}
	})
}
