package rest_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// repeatRequest sends a request with the given request ID, like a caller that got no answer and repeats the request.
func (b *testCluster) repeatRequest(id, method, path, body string, into any) {
	b.tb.Helper()
	r := httptest.NewRequestWithContext(b.tb.Context(), method, path, strings.NewReader(body))
	r.Header.Set(limpetv1.HeaderRequestID, id)
	w := b.serve(r)
	if w.Code != http.StatusOK {
		b.tb.Fatalf("%s %s: got %d %s, want 200", method, path, w.Code, w.Body)
	}
	if err := json.Unmarshal(w.Body.Bytes(), into); err != nil {
		b.tb.Fatal(err)
	}
}

func TestRepeatedRequestIsProcessedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		start := func(id string) string {
			var got struct {
				Run struct{ Metadata struct{ ID string } }
			}
			h.repeatRequest(id, http.MethodPost, h.tenantPath("workflow-runs/trigger"), `{"workflowName":"w","input":{}}`, &got)
			return got.Run.Metadata.ID
		}
		before := h.cluster.View().Counts().Runs
		first, second, other := start("one"), start("one"), start("two")
		if first == "" || first != second || first == other || h.cluster.View().Counts().Runs != before+2 {
			t.Errorf("two requests, the first of them sent twice, returned the runs %q, %q and %q", first, second, other)
		}
	})
}

// In an earlier build, a request ID was valid for the whole route, whatever its path parameters were. So a call that
// paused a second worker got the answer for the first worker.
func TestRequestIDDependsOnPath(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		for _, id := range []state.WorkerID{h.worker, h.idleWorker} {
			var got sdkWorker
			h.repeatRequest("same", http.MethodPatch, "/api/v1/workers/"+string(id), `{"isPaused":true}`, &got)
			if w, _ := h.cluster.View().Worker(id); w.Mode != state.ModePaused {
				t.Errorf("worker %s is %s", w.Name, w.Mode)
			}
		}
	})
}

// If a cancellation by filter is repeated, it must search for runs again, and also find runs that have started in the
// meantime.
func TestRepeatedCancelFindsNewRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		for range 2 {
			var run struct {
				Run struct{ Metadata struct{ ID string } }
			}
			h.read(http.MethodPost, h.tenantPath("workflow-runs/trigger"), `{"workflowName":"w","input":{},"additionalMetadata":{"part":"x"}}`, &run)
			var got struct{ IDs []string }
			h.repeatRequest("same", http.MethodPost, h.tenantPath("tasks/cancel"), `{"filter":{"since":"2000-01-01T00:00:00Z","additionalMetadata":["part:x"]}}`, &got)
			if r, _ := h.cluster.View().Run(state.RunID(run.Run.Metadata.ID)); r.Status != state.Cancelled {
				t.Errorf("run %s is %s after %v were cancelled", r.ID, r.Status, got.IDs)
			}
		}
	})
}

// Some programs send files that were saved on Windows, which can have another encoding than UTF-8.
func TestBodyInWindowsEncodings(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for form, raw := range testkit.TextForms("{\n  \"key\": \"paid\",\n  \"data\": {\"name\": \"Jürg\"}\n}") {
			var event, got struct {
				Metadata struct{ ID string }
				Data     string
			}
			b.read(http.MethodPost, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/events", string(raw), &event)
			if b.get("/api/v1/events/"+event.Metadata.ID+"/data", &got); got.Data != `{"name": "Jürg"}` {
				t.Errorf("%s: the payload is %q", form, got.Data)
			}
		}
	})
}
