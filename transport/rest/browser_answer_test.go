package rest_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestBrowserGetsOnlyTheHintAboutBase64(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		ticket := b.ticket("")
		address := b.startCall(ticket, ownCall)
		b.commitOutput(b.nextTask(), &limpetv1.Commit{}, `{"output":{"a":["AP8="]},"hints":{"base64":[["a",0]],"unset":[["secret"]]}}`)
		if got := b.ask(ticket, http.MethodGet, address, "").Body.String(); !strings.Contains(got, `"base64":[["a",0]]`) || strings.Contains(got, "secret") {
			t.Errorf("got %s", got)
		}
	})
}

func TestBrowserLearnsThatACallWaitsForAWorkerButNotForItsTurn(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		wantWaiting := func(want bool, ticket string, addresses ...string) {
			t.Helper()
			synctest.Wait()
			for i, address := range addresses {
				w := b.ask(ticket, http.MethodGet, address+"?wait=0s", "")
				if w.Code != http.StatusAccepted || strings.Contains(w.Body.String(), `"waits_for_worker":true`) != want {
					t.Errorf("call %d: got %d %s, want waits_for_worker: %t", i, w.Code, w.Body, want)
				}
			}
		}
		ticket, newKeyTicket := b.ticket(""), b.ticket(`"key":"b"`)
		running, next := b.startCall(ticket, ownCall), b.startCall(ticket, ownCall)
		wantWaiting(false, ticket, running, next)

		b.worker.Close()
		wantWaiting(true, ticket, running, next)
		ofNewKey := b.startCall(newKeyTicket, "/api/v1/call/chat/b/say?wait=0s")
		wantWaiting(true, newKeyTicket, ofNewKey)

		b.ask(ticket, http.MethodDelete, next, "") // the scheduler of these tests doesn't pass a blocked call
		b.worker = b.client.Listen(t, b.workerID)
		wantWaiting(false, ticket, running)
		wantWaiting(false, newKeyTicket, ofNewKey)
	})
}
