package limpet_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestCleanupIsCalledAfterTheTasksOfTheRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newFakeCluster(t)
		release, freed := make(chan struct{}), []limpet.EndedRun{}
		chat := limpet.NewStandaloneTask(w.client, "Chat", func(ctx limpet.Context, _ testInput) (testOutput, error) {
			<-ctx.Done()
			<-release // a task may need some time to stop
			return testOutput{}, ctx.Err()
		}, limpet.WithSticky(limpet.Hard), limpet.WithCleanup(func(_ context.Context, run limpet.EndedRun) error {
			freed = append(freed, run)
			return nil
		}))
		stream, stop := w.startWorker(t, limpet.WithWorkflows(chat))
		if puts := w.takeCalls("PutWorkflow"); len(puts) != 2 {
			t.Errorf("the worker registered %d workflows, want 2", len(puts))
		} else {
			free := puts[0].request.(*compatv1.CreateWorkflowVersionRequest) //nolint:forcetypeassert // requests of this method have this type
			if free.GetName() != "Chat-cleanup" || free.Sticky == nil || free.GetSticky() != compatv1.StickyStrategy_HARD {
				t.Errorf("the first workflow is %v, want the cleanup workflow", free)
			}
			if got := puts[1].header.Get(limpetv1.HeaderCleanup); len(got) != 1 || got[0] != "Chat-cleanup" {
				t.Errorf("the workflow names the cleanup workflow %q", got)
			}
		}
		task := newAssignment("chat:chat", 0)
		task.WorkflowRunId = "r"
		free := &compat.AssignedAction{
			ActionId: "chat-cleanup:cleanup", TaskRunExternalId: "c", WorkflowRunId: "c", ActionPayload: `{"input":{"run_id":"r","reason":"cancelled","metadata":{"k":1}}}`,
		}
		stream.send(task, cancelMessage(task), free)
		if len(freed) != 0 {
			t.Errorf("the state of %v was freed while a task used it", freed)
		}
		close(release)
		synctest.Wait()
		if len(freed) != 1 || freed[0].ID != "r" || freed[0].Reason != "cancelled" || string(freed[0].Metadata["k"]) != "1" {
			t.Errorf("the function was called with %v, want the cancelled run", freed)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}
