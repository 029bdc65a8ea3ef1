package rest_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

func wantCodeOfCall(t *testing.T, w *httptest.ResponseRecorder, code, message string) {
	t.Helper()
	var got struct{ Code, Error string }
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || got.Code != code || !strings.HasPrefix(got.Error, message) || strings.Contains(got.Error, "at limpet") {
		t.Errorf("got %s, want the code %s and the error %q", w.Body, code, message)
	}
}

func TestFailedCallHasACode(t *testing.T) {
	const quoted = "no seats\nTraceback (most recent call last):\n  in a message"
	for _, c := range []struct{ report, code, message string }{
		{taskerror.Mark("sold_out", quoted, "\n    at secret.js:1"), "sold_out", quoted},
		{"the inner call: " + taskerror.Mark("sold_out", "no seats", ""), taskerror.Crash, "the inner call: no seats"},
		{"no paper", taskerror.Crash, "no paper"},
		{"", taskerror.Timeout, "TIMED_OUT"},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newCallCluster(t)
			pending := b.start("/api/v1/call/steps", "")
			if task := b.nextTask(); c.report != "" {
				b.worker.Failed(t, task, c.report)
			} else {
				b.cluster.Advance(time.Minute + time.Second)
			}
			wantCodeOfCall(t, now(t, pending), c.code, c.message)
		})
	}
}

func TestDeleteCancelsACallUnlessItHasEnded(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		pending := b.start(sayPath, "")
		task := b.nextTask()
		b.worker.Completed(t, task, `{"output":"dGV4dA==","hints":{"base64":[[]]}}`)
		done := wantCall(t, now(t, pending), http.StatusOK, "COMPLETED", `"dGV4dA=="`)
		wantDeleted := func(b *callCluster, url, status string) {
			var got callAnswer
			if b.read(http.MethodDelete, url, "", &got); got.Status != status {
				t.Errorf("got %+v, want the status %s", got, status)
			}
		}
		wantDeleted(b, done.URL, "COMPLETED")

		pending = b.start(sayPath, "")
		url := "/api/v1/calls/" + b.nextTask().GetWorkflowRunId()
		for node := range 2 {
			wantDeleted(b.at(node, 1), url, "CANCELLED")
		}
		wantCodeOfCall(t, now(t, pending), taskerror.Cancelled, "")
		if w := b.do(http.MethodDelete, "/api/v1/calls/0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e", ""); w.Code != http.StatusNotFound {
			t.Errorf("got %d %s for an unknown run", w.Code, w.Body)
		}
	})
}

func TestStreamCountsLostChunks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newCallCluster(t)
		pending := b.start(sayPath, "", wantEvents)
		task := b.nextTask()
		b.stream(task, 0, "first")
		b.stream(task, 3, "fourth")
		b.worker.Completed(t, task, "{}")
		w, _ := pending.Wait()
		if text := w.Body.String(); !strings.Contains(text, `"text":"first"}`) || !strings.Contains(text, `"text":"fourth","missing":2}`) {
			t.Errorf("got the events %s", text)
		}
	})
}
