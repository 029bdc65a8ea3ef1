package call_test

import (
	"strings"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The task c depends on a and b, and d depends on c.
func TestTasksThatAreCancelledWithoutAnError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		client := c.Nodes[0].Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:w"},
			{ReadableId: "b", Action: "w:w"},
			{ReadableId: "c", Action: "w:w", Parents: []string{"a", "b"}},
			{ReadableId: "d", Action: "w:w", Parents: []string{"c"}},
		}})
		id := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"})
		started, _ := c.View().Run(id)
		cancelledBy := func(why cause.End) state.TaskRun { return state.TaskRun{Status: state.Cancelled, Cause: why} }
		requested, follows := cancelledBy(cause.CancelRequested), cancelledBy(cause.ParentEnded)
		completed, failed := state.TaskRun{Status: state.Completed}, state.TaskRun{Status: state.Failed}
		onPurpose := func(status state.Status, a, b state.TaskRun) string {
			run := *started
			run.Status = status
			past := &state.Archived{Run: &run}
			for i, task := range []state.TaskRun{a, b, follows, follows} {
				task.ID = run.Tasks[i]
				past.Tasks = append(past.Tasks, &task)
			}
			found := call.CancelledWithoutError(c.View().Past(past), &run)
			var out []byte
			for i, id := range run.Tasks {
				if found[id] {
					out = append(out, "abcd"[i])
				}
			}
			return string(out)
		}
		byCondition := cancelledBy(cause.CancelCondition)
		if alone, mixed := onPurpose(state.Cancelled, byCondition, completed), onPurpose(state.Cancelled, byCondition, requested); alone != "acd" || mixed != "a" {
			t.Errorf("by default: got the tasks %q and %q", alone, mixed)
		}
		c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
			TenantId: string(c.Tenant), Workflow: "w", Cancelled: limpetv1.Cancelled_CANCELLED_EMPTY,
		}}})
		for i, row := range []struct {
			status state.Status
			a, b   state.TaskRun
			want   string
		}{
			{state.Cancelled, requested, completed, "acd"},
			{state.Cancelled, requested, cancelledBy(cause.CancelledByWorker), "abcd"},
			{state.Cancelled, requested, cancelledBy(cause.TaskFailed), "a"},
			{state.Failed, failed, requested, "b"},
			{state.Running, requested, completed, ""},
		} {
			if got := onPurpose(row.status, row.a, row.b); got != row.want {
				t.Errorf("row %d: got the tasks %q, want %q", i, got, row.want)
			}
		}

		c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
			TenantId: string(c.Tenant), Workflow: "w", Cancelled: limpetv1.Cancelled_CANCELLED_ERROR,
		}}})
		if got := onPurpose(state.Cancelled, byCondition, requested); got != "" {
			t.Errorf("the workflow reports cancelled tasks as errors: got the tasks %q, want none", got)
		}
	})
}

// SDKs treat an empty error text as success.
func TestOnlyFailedAndCancelledTasksHaveAnErrorText(t *testing.T) {
	for status, want := range map[state.Status]bool{state.Failed: true, state.Cancelled: true, state.Backoff: false, state.Completed: false, state.Skipped: false} {
		for _, reported := range []string{"", "no paper"} {
			if got := call.ErrorText(&state.TaskRun{Status: status, Error: reported}); (got != "") != want || want && !strings.Contains(got, reported) {
				t.Errorf("%s with the error %q: got the text %q", status, reported, got)
			}
		}
	}
}
