package admin_test

import (
	"math"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
)

// All fields of the run and the worker have different values, so that the test fails if the service swaps two of them.
func TestRunAndWorkerHaveAllFields(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "flow", Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:w", Retries: 1, Timeout: "1h"}, {ReadableId: "b", Action: "w:w", Parents: []string{"a"}, ScheduleTimeout: new("2m")},
		}})
		id := client.Register(t, &compat.WorkerRegisterRequest{
			WorkerName: "gpu-1", Actions: []string{"w:w"}, SlotConfig: map[string]int32{"default": 2, "durable": 3},
			Labels:      map[string]*compat.WorkerLabels{limpetv1.LabelIdentity: {StrValue: new("one")}, limpetv1.LabelGeneration: {StrValue: new("7")}, "gpu": {StrValue: new("a100")}},
			RuntimeInfo: &compat.RuntimeInfo{SdkVersion: new("1.2.3"), Language: compat.SDKS_PYTHON.Enum()},
		})
		stream := client.Listen(t, id)
		began := b.cluster.Wall().UnixMilli()
		made, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "flow", Input: `{"a":1}`, Metadata: `{"b":"c"}`, Priority: 3})
		if err != nil {
			t.Fatal(err)
		}
		first := stream.Next(t)
		b.cluster.Advance(time.Second)
		stream.Started(t, first)
		b.cluster.Advance(time.Second)
		stream.Completed(t, first, `{"out":1}`)
		live, _ := b.cluster.View().Worker(id)
		if _, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: "gpu-1", Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED}); err != nil {
			t.Fatal(err)
		}
		worker := &limpetv1.WorkerInfo{
			Id: string(id), Name: "gpu-1", Lease: "live", Mode: "paused", Epoch: live.Lease.Epoch, Node: "n1", Session: string(live.Lease.Session), LeaseSeconds: 2,
			Slots:   []*limpetv1.SlotInfo{{Type: "default", Used: 1, Total: 2}, {Type: "durable", Total: 3}},
			Actions: []string{"w:w"}, Labels: []string{"gpu=a100"}, Sdk: "PYTHON 1.2.3", Running: 1, Pins: 1, Identity: "one", Generation: "7", Status: "live",
		}
		pin := &limpetv1.PinInfo{
			RunId: made.GetId(), Workflow: "flow", Strategy: "HARD", Worker: string(id), WorkerName: "gpu-1", Lease: "live, paused", Cause: "first assignment", AgeSeconds: 2,
			WorkerStatus: "live, paused",
		}
		told := func(when string) {
			t.Helper()
			got, err := b.admin.GetWorker(b.ctx, &limpetv1.GetWorkerRequest{Worker: string(id)})
			if err != nil {
				t.Fatal(err)
			}
			wantMessage(t, "the worker "+when, got, &limpetv1.GetWorkerResponse{Worker: worker, Pins: []*limpetv1.PinInfo{pin}})
		}
		told("at work")
		b.cluster.LoseLease(t, id, "not heard of")
		b.cluster.Advance(time.Second)
		v := b.cluster.View()
		run, _ := v.Run(state.RunID(made.GetId()))
		second, _ := v.TaskRun(run.Tasks[1])
		waits := fsm.WaitReason(v, second)
		worker.Lease, worker.Reason, worker.LeaseSeconds, worker.Running, worker.Slots[0].Used = "lost", "not heard of", 1, 0, 0
		pin.Lease, pin.WaitingTask, pin.WhyCode, pin.Why, pin.FailsInSeconds = "lost, paused", "b", waits.Code.Name(), say.Reason(waits), 119
		worker.Status, pin.WorkerStatus = "lost", "lost, paused"
		pin.AgeSeconds++
		told("lost")
		got, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: made.GetId()})
		if err != nil {
			t.Fatal(err)
		}
		if run.Priority != 3 {
			t.Errorf("got priority %d, want 3", run.Priority)
		}
		wantMessage(t, "the run", got, &limpetv1.GetRunResponse{
			Run: &limpetv1.RunInfo{
				Id: made.GetId(), Workflow: "flow", Status: "RUNNING", Sticky: "HARD", PinnedTo: string(id), PinnedName: "gpu-1", CreatedMs: began, StartedMs: began + 1000, Tasks: 2, Open: 1, Completed: 1,
				WaitsFor: "PIN_WORKER_LOST", WaitsDetail: "gpu-1",
			},
			Pin: pin, Input: `{"a":1}`, Metadata: `{"b":"c"}`,
			Tasks: []*limpetv1.TaskRunInfo{{
				Id: first.GetTaskRunExternalId(), Name: "a", Status: "COMPLETED", Worker: string(id), WorkerName: "gpu-1", AssignedBecause: "FIRST_FIT", Output: `{"out":1}`,
				QueuedMs: began, AssignedMs: began, StartedMs: began + 1000, FinishedMs: began + 2000, Retries: 1,
			}, {
				Id: string(second.ID), Name: "b", Status: "QUEUED", Attempt: 1, Worker: string(id), WorkerName: "gpu-1", AssignedBecause: "FIRST_FIT",
				WhyCode: waits.Code.Name(), WhyDetail: "gpu-1", Why: say.Reason(waits), FailsInSeconds: 119, QueuedMs: began + 2000, Parents: []string{first.GetTaskRunExternalId()},
			}},
		})
	})
}

// The clock in the state stands still between two commands. Ages must grow all the same.
func TestAgesGrowOnAQuietCluster(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startHardRun(t)
		for _, idle := range []time.Duration{10 * time.Second, 30 * time.Second} {
			s := admin.New(admin.Config{Backend: b.node, Hub: b.node.Hub, Now: func() time.Time { return b.cluster.Wall().Add(idle) }})
			got, err := s.GetWorker(b.ctx, &limpetv1.GetWorkerRequest{Worker: "gpu-1"})
			if err != nil || math.Round(got.GetWorker().GetLeaseSeconds()) != idle.Seconds() || math.Round(got.GetPins()[0].GetAgeSeconds()) != idle.Seconds() {
				t.Errorf("after %v: got %v, %v", idle, got, err)
			}
		}
	})
}
