package admin_test

import (
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestOperationsOnRunsAndWorkflowsSpareFreeRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		k := newKeyCluster(t)
		_, worker := k.addWorker("a", "free=forget")
		k.warmUp(worker, "chat/1")
		k.call("SetMode", "worker=a&mode=WORKER_MODE_PAUSED")
		k.call("ReleaseStickyKey", "name=chat/1")
		free, other, ctx := k.key("chat/1").GetKey().GetFreeRun(), k.say("chat/2"), transporttest.Context(t)

		res, err := k.client.Admin.CancelTasks(ctx, &compatv1.CancelTasksRequest{Filter: &compatv1.TasksFilter{Statuses: []string{"QUEUED"}}})
		if must(t)(res, err); len(res.GetCancelledTasks()) != 1 || res.GetCancelledTasks()[0] != other {
			t.Errorf("the filter has cancelled %q, want only %s", res.GetCancelledTasks(), other)
		}
		var header metadata.MD
		must(t)(k.client.Admin.CancelTasks(ctx, &compatv1.CancelTasksRequest{ExternalIds: []string{other, free}}, grpc.Header(&header)))
		transporttest.WantWarnings(t, "a list of IDs", header.Get(limpetv1.HeaderWarning), free)
		_, err = k.admin.CancelRun(k.ctx, &limpetv1.CancelRunRequest{Id: free})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Field: "id", Names: []string{"--discard-state"}})
		_, err = k.admin.DeleteWorkflow(k.ctx, &limpetv1.DeleteWorkflowRequest{Workflow: "forget", Force: true})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Field: "workflow"})
		_, err = k.admin.CreateSchedule(k.ctx, &limpetv1.CreateScheduleRequest{Workflow: "forget", Name: "s", Cron: "* * * * *"})
		transporttest.WantError(t, err, transporttest.Invalid("workflow", "only the cluster"))
		_, err = k.admin.TriggerRun(k.ctx, &limpetv1.TriggerRunRequest{Workflow: "forget"})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.InvalidArgument, Names: []string{"only the cluster"}})
		if got := k.key("chat/1").GetKey().GetFreeRun(); got != free {
			t.Fatalf("the key has the free run %q, want %s", got, free)
		}

		must(t)(k.admin.CancelRun(k.ctx, &limpetv1.CancelRunRequest{Id: free, DiscardState: true}))
		if n := k.cluster.View().CountBindings(); n != 0 {
			t.Errorf("%d keys are bound after the state was discarded, want 0", n)
		}
	})
}
