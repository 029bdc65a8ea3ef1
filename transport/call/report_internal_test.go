package call

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// laggingBackend is the backend of a node that has not applied an assignment yet.
type laggingBackend struct {
	clusterapi.Backend
	view state.View
}

func (b laggingBackend) View() state.View { return b.view }

// A worker can receive its task from another node, which is ahead of this one, and then report to this node that it has
// cancelled the task. This node must not ignore the report.
func TestLaggingNodeKeepsCancellation(t *testing.T) {
	id := func(n int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012x", n) }
	definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	if err != nil {
		t.Fatal(err)
	}
	m := fsm.NewMachine()
	m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: 1}, Commands: []fsm.Command{
		{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: id(1), ClusterId: "c", KeyId: "k", Key: []byte{1}}}},
		{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: id(1), WorkflowId: id(2), VersionId: id(3), Definition: definition,
		}}},
		{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: id(1), Runs: []*limpetv1.RunSpec{{RunId: id(4), Workflow: "w"}},
		}}},
	}})
	r := Reporter{Cluster: &Cluster{Backend: laggingBackend{view: m.View()}}}
	of := func(attempt int32) Report { return Report{TaskRun: state.TaskRunID(id(4)), Attempt: attempt} }
	if task, ok := m.View().TaskRun(of(0).TaskRun); !ok || task.Status != state.Queued {
		t.Fatalf("got task run %+v, want it queued", task)
	}
	for _, attempt := range []int32{0, 1} {
		if r.cancellationCommand(state.TenantID(id(1)), of(attempt)) == nil {
			t.Errorf("a node that has not applied the start of attempt %d dropped the report of its cancellation", attempt)
		}
	}
}
