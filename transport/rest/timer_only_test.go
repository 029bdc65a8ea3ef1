package rest_test

import (
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestMethodForTimersIsNeitherCalledNorOffered(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		w := classWorkflow()
		w.Name, w.Tasks[0].ReadableId, w.Tasks[0].Action = "chat.charge", "charge", "chat.charge:charge"+limpetv1.StoredActionSuffix
		encoded, _ := proto.Marshal(w)
		register := func(options *limpetv1.ClassOptions) error {
			_, err := b.member.PutClassWorkflow(t.Context(), &limpetv1.PutClassWorkflowRequest{Workflow: encoded, Options: options})
			return err
		}
		transporttest.WantError(t, register(&limpetv1.ClassOptions{TimerOnly: true}), transporttest.Invalid("options"))
		transporttest.WantError(t, register(&limpetv1.ClassOptions{TimerOnly: true, Stored: true, Shared: true}), transporttest.Invalid("options"))
		earlier := b.ticket(`"methods":["charge"]`)
		b.must(nil, register(&limpetv1.ClassOptions{TimerOnly: true, Stored: true}))

		wantHTTPStatus(t, "a call", b.post("/api/v1/call/chat/a/charge?wait=0s", ""), http.StatusBadRequest)
		wantHTTPStatus(t, "an earlier ticket", b.ask(earlier, http.MethodPost, "/api/v1/call/chat/a/charge?wait=0s", ""), http.StatusBadRequest)
		wantHTTPStatus(t, "a new ticket", b.post("/api/v1/tickets", ticketBody(`"methods":["say","Charge"]`)), http.StatusBadRequest)
		if hint := b.post("/api/v1/call/chat/a/other?wait=0s", "").Body.String(); !strings.Contains(hint, "say") || strings.Contains(hint, "charge") {
			t.Errorf("got %s for an unknown method, want only the methods that callers can use", hint)
		}
	})
}
