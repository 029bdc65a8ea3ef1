package admin_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestSetWorkflowPolicy(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "w:w"}}})
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:w"}, {ReadableId: "b", Action: "x:x"},
		}})
		b.registerWorker(t, "no stream")
		client.Listen(t, b.registerWorker(t, "half of it"))
		client.Listen(t, client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "all", Actions: []string{"w:w", "x:x"}}))
		want := &limpetv1.WorkflowInfo{Name: "w", Sticky: "HARD", Versions: 2, Tasks: 2, OnLost: "wait", Workers: 1, Cancelled: "empty"}
		for _, c := range []struct{ cancelled, onLost string }{{"error", ""}, {"", "repin"}, {"empty", ""}, {"", "fail"}, {"", "wait"}} {
			got, err := b.admin.SetWorkflowPolicy(b.ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "W", Cancelled: c.cancelled, OnLost: c.onLost})
			if err != nil {
				t.Fatal(err)
			}
			if want.Id = got.GetWorkflow().GetId(); c.cancelled != "" {
				want.Cancelled = c.cancelled
			} else {
				want.OnLost, want.OnLostIsSet = c.onLost, true
			}
			wantMessage(t, "the workflow", got.GetWorkflow(), want)
		}
		_, err := b.admin.SetWorkflowPolicy(b.ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "w", Cancelled: "no"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "cancelled", "no"))
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "free", Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "a", Action: "free:a"}}})
		for _, c := range []string{"", "FREE"} {
			got, err := b.admin.SetWorkflowPolicy(b.ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "w", Cleanup: &c})
			if err != nil {
				t.Fatal(err)
			}
			if want.Cleanup = ""; c != "" {
				want.Cleanup = "free"
			}
			wantMessage(t, "the workflow", got.GetWorkflow(), want)
		}
		if _, err := b.admin.DeleteWorkflow(b.ctx, &limpetv1.DeleteWorkflowRequest{Workflow: "free"}); err != nil {
			t.Fatal(err)
		}

		gone, err := b.admin.DeleteWorkflow(b.ctx, &limpetv1.DeleteWorkflowRequest{Workflow: "w", Force: true})
		if err != nil {
			t.Fatal(err)
		}
		if want.Notes = gone.GetWorkflow().GetNotes(); len(want.GetNotes()) != 1 || !strings.Contains(want.GetNotes()[0], `cleanup "free"`) {
			t.Errorf("got the notes %q, want one about the missing cleanup workflow", want.GetNotes())
		}
		wantMessage(t, "the deleted one", gone.GetWorkflow(), want)
	})
}

func TestEachVersionIsListedWithItsRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		workflow := &compatv1.CreateWorkflowVersionRequest{Name: "w"}
		var want []string
		for version := 1; version <= 3; version++ {
			workflow.Tasks = append(workflow.Tasks, &compatv1.CreateTaskOpts{ReadableId: fmt.Sprint("t", version), Action: "w:w"})
			b.node.Client(t).PutWorkflow(t, workflow)
			b.startRuns(t, "w", 2*version, "")
			want = slices.Insert(want, 0, fmt.Sprint(version, version, 2*version))
		}
		got, err := b.admin.ListWorkflows(b.ctx, &limpetv1.ListWorkflowsRequest{Name: "w"})
		if err != nil {
			t.Fatal(err)
		}
		w := got.GetWorkflows()[0]
		versions := pageOf(w.GetHistory(), func(v *limpetv1.WorkflowVersion) string { return fmt.Sprint(v.GetNumber(), v.GetTasks(), v.GetRuns()) }, false, "").ids
		if !slices.Equal(versions, want) || len(w.GetDefinition()) != 3 {
			t.Errorf("got the numbers, tasks and runs %q and %d tasks in the definition, want %q and 3", versions, len(w.GetDefinition()), want)
		}
	})
}
