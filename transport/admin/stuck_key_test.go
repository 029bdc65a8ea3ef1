package admin_test

import (
	"strings"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestOperatorSeesAKeyThatCannotBeSaved(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		class := newServedClass(t)
		class.client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "chat-free", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "free", Action: "chat-free:free", Retries: 100}},
		})
		w := class.addWorker("a", 1, 2, &limpetv1.WorkerClass{})
		class.say("ann")
		class.end(w, "", "")
		class.say("bob")
		for range 4 {
			wantMessages(t, "before the fourth failure", class.check().GetProblems())
			class.end(w, "", "the store is down")
		}
		wantMessages(t, "the problems", class.check().GetProblems(), &limpetv1.WorkflowProblem{Tenant: "default", Workflow: "chat", Code: limpetv1.ProblemKeysStuck})
		stuck, err := class.admin.ListStickyKeys(class.ctx, &limpetv1.ListStickyKeysRequest{State: "stuck"})
		if err != nil || len(stuck.GetKeys()) != 1 || stuck.GetKeys()[0].GetKey() != "ann" {
			t.Errorf("got the stuck keys %v and the error %v, want ann", stuck.GetKeys(), err)
		}
		if got := class.get().GetAdvice(); got.GetCode() != "NO_ROOM" || !strings.Contains(got.GetText(), "--state stuck") {
			t.Errorf("got %v, want NO_ROOM with a warning about the stuck key", got)
		}
		if got := class.explainAsText("chat/bob"); !strings.Contains(got, "--state stuck") {
			t.Errorf("the explanation for the waiting key doesn't lead to the stuck key: %s", got)
		}
		class.end(w, "", "")
		wantMessages(t, "after the save", class.check().GetProblems())
	})
}
