package rpc_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRestoreEvictedTask(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) { // an evicted task returns to the same worker after a second
		f := newFixture(t)
		task := f.cluster.StartDurableTask(t, f.client)
		task.Wait(t, "", transporttest.Sleep(time.Hour, "a"))
		wantEvicted := func(want bool) {
			t.Helper()
			got, err := f.client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: string(task.Run)})
			if err != nil {
				t.Fatal(err)
			}
			one := got.GetTaskRuns()["order"]
			if one.GetStatus() != compatv1.RunStatus_RUNNING && want || one.GetIsEvicted() != want || got.GetIsEvicted() != want || got.GetDone() {
				t.Errorf("the details are %v, want an unfinished run with is_evicted = %v", got, want)
			}
		}
		wantEvicted(false)
		task.Evict(t)
		wantEvicted(true)
		for _, want := range []bool{true, false} {
			got, err := f.client.Dispatcher.RestoreEvictedTask(transporttest.Context(t), &compat.RestoreEvictedTaskRequest{TaskRunExternalId: string(task.ID)})
			if err != nil || got.GetRequeued() != want {
				t.Errorf("the answer is %v, %v, want requeued = %v", got, err, want)
			}
			wantEvicted(false)
		}
		if next := task.Stream.Next(t); next.GetTaskRunExternalId() != string(task.ID) {
			t.Errorf("the worker gets %v, want the restored task", next)
		}
	})
}

func TestBranchDurableTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		task := f.cluster.StartDurableTask(t, f.client)
		for range 2 {
			task.Wait(t, "", transporttest.Sleep(0, "a"))
		}
		got, err := f.client.Admin.BranchDurableTask(transporttest.Context(t), &compatv1.BranchDurableTaskRequest{TaskExternalId: string(task.ID), NodeId: 2})
		if err != nil || got.GetTaskExternalId() != string(task.ID) || got.GetNodeId() != 2 || got.GetBranchId() != 2 {
			t.Fatalf("the answer is %v, %v, want step 2 on branch 2", got, err)
		}
		for _, c := range []struct {
			r    *compatv1.BranchDurableTaskRequest
			want string
		}{
			{&compatv1.BranchDurableTaskRequest{TaskExternalId: "x", NodeId: 1}, `task_external_id "x"`},
			{&compatv1.BranchDurableTaskRequest{TaskExternalId: uuid.NewString(), NodeId: 1}, "task_external_id"},
			{&compatv1.BranchDurableTaskRequest{TaskExternalId: string(task.ID)}, `node_id "0"`},
			{&compatv1.BranchDurableTaskRequest{TaskExternalId: string(task.ID), NodeId: 9}, `node_id "9"`},
			{&compatv1.BranchDurableTaskRequest{TaskExternalId: string(task.ID), NodeId: 1, BranchId: -1}, `branch_id "-1"`},
			{&compatv1.BranchDurableTaskRequest{TaskExternalId: string(task.ID), NodeId: 1, BranchId: 3}, `branch_id "3"`},
		} {
			if _, err := f.client.Admin.BranchDurableTask(transporttest.Context(t), c.r); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%v returns %v, want an error with %s", c.r, err, c.want)
			}
		}
	})
}
