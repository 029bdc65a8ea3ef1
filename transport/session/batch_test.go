package session_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
)

// receivedBatchMessages returns the received messages as text. Each contains "start" or "cancel", and the names of the
// runs in the batch. runsByBatch stores these names by batch id for later calls.
func (s *stream) receivedBatchMessages(runsByBatch map[string]string) (got []string) {
	s.node.t.Helper()
	for a := s.next(); a != nil; a = s.next() {
		if a.GetActionType() == compat.ActionType_CANCEL_STEP_RUN {
			got = append(got, "cancel "+runsByBatch[a.GetTaskRunExternalId()])
			continue
		}
		var members map[string]struct {
			Run string `json:"workflow_run_id"`
		}
		if err := json.Unmarshal([]byte(a.GetActionPayload()), &members); err != nil || a.GetActionType() != compat.ActionType_START_BATCH || int(a.GetBatchStartPayload().GetExpectedSize()) != len(members) {
			s.node.t.Fatalf("got order %v, %v", a, err)
		}
		var names []string
		for id, m := range members {
			for name, run := range s.node.runs {
				if run == m.Run && string(s.node.firstTask(name).ID) == id {
					names = append(names, name)
				}
			}
		}
		slices.Sort(names)
		runsByBatch[a.GetBatchId()] = strings.Join(names, "")
		got = append(got, "start "+runsByBatch[a.GetBatchId()]+" by "+a.GetBatchStartPayload().GetTriggerReason())
	}
	return got
}

// The node starts a batch with one message. It can only cancel the whole batch, because a worker can't give up a single
// member.
func TestBatchIsSentAsOneMessage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "many", Tasks: []*limpetv1.TaskDefinition{{Name: "m", Action: "w:w", Batch: &limpetv1.Batch{MaxSize: 3}}}})
		s, known := b.listen(b.registerWorker(&limpetv1.RegisterWorker{})), map[string]string{}
		gives := func(when string, want ...string) {
			t.Helper()
			if got := s.receivedBatchMessages(known); !slices.Equal(got, want) {
				t.Errorf("%s: the worker got %q, want %q", when, got, want)
			}
		}
		for _, run := range []string{"a", "b"} {
			b.startRun(run, "many")
		}
		gives("two of three")
		b.startRun("c", "many")
		gives("three", "start abc by size")
		for _, run := range []string{"d", "e", "f"} {
			b.startRun(run, "many")
		}
		gives("three more", "start def by size")
		b.hub.Reset()
		gives("nothing new")
		b.cancelRun("a")
		gives("one of the first is cancelled")
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: b.tenant(), Ids: []string{b.runs["b"], b.runs["c"]}}}})
		gives("all of the first are cancelled", "cancel abc")
		b.reportCompleted("d")
		b.reportCompleted("e")
		b.reportCompleted("f")
		gives("the second has completed")
	})
}

// Older versions accepted texts that are not valid UTF-8. Such texts can't be sent.
func TestInvalidBatchMemberFailsAlone(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "many", Tasks: []*limpetv1.TaskDefinition{{Name: "m", Action: "w:w", Batch: &limpetv1.Batch{MaxSize: 3}}}})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		for i, input := range []string{"{\"a\":\"\xff\"}", `{}`, `{}`} {
			b.startRunWith(fmt.Sprint(i), &limpetv1.RunSpec{Workflow: "many", Input: []byte(input)})
		}
		if got := s.receivedBatchMessages(map[string]string{}); len(got) != 1 || !strings.HasPrefix(got[0], "start 12 ") {
			t.Errorf("the worker got %q, want an order for the two other runs", got)
		}
		if first, other := b.firstTask("0").Status, b.firstTask("1").Status; first != state.Failed || other != state.Assigned {
			t.Errorf("the task that can't be sent is %v, another one is %v", first, other)
		}
	})
}

func TestMemberOfRunningBatchDelaysNoOtherCancellation(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "many", Tasks: []*limpetv1.TaskDefinition{{Name: "m", Action: "w:w", Batch: &limpetv1.Batch{MaxSize: 2}}}})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		for i, workflow := range []string{"many", "many", "w"} { // the session handles attempts in the order of their IDs
			b.startRunWith(fmt.Sprint(i), &limpetv1.RunSpec{RunId: fmt.Sprintf("00000000-0000-7000-8000-%012d", i), Workflow: workflow})
		}
		s.receivedMessages()
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: b.tenant(), Ids: []string{b.runs["0"], b.runs["2"]}}}})
		s.wantMessages("cancel 2 0")
	})
}
