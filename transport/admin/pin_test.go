package admin_test

import (
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestReleaseAndMovePin(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		away := b.registerWorkers(t, b.cluster.Tenant, "away", 1)[0]
		runs := b.startPinnedRuns(t, b.cluster.Tenant, "hard", away, away)
		released, err := b.admin.ReleaseRunPin(b.ctx, &limpetv1.ReleaseRunPinRequest{RunId: runs[0][:35], Reason: "it is away"})
		if _, pinned := b.cluster.View().Pin(state.RunID(runs[0])); err != nil || released.GetRunId() != runs[0] || pinned {
			t.Errorf("ReleaseRunPin: got %v, error %v; pinned: %t", released, err, pinned)
		}
		to := b.registerWorker(t, "gpu-1")
		b.node.Client(t).Listen(t, to)
		moved, err := b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: runs[1][:35], Worker: "gpu-1", Reason: "so is this"})
		if p, _ := b.cluster.View().Pin(state.RunID(runs[1])); err != nil || moved.GetRunId() != runs[1] || moved.GetWorkerId() != string(to) || p == nil || p.Worker != to {
			t.Errorf("MoveRunPin: got %v, error %v; pin %+v", moved, err, p)
		}
		acts, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{Limit: 2})
		if err != nil || len(acts.GetActs()) != 2 {
			t.Fatal(acts, err)
		}
		for i, want := range []*limpetv1.AuditInfo{
			{Action: "pin move", Target: runs[1], From: away, To: string(to), Reason: "so is this"}, {Action: "pin release", Target: runs[0], From: away, Reason: "it is away"},
		} {
			got := acts.GetActs()[i]
			want.Actor, want.Seq, want.AtMs = "token t-1", got.GetSeq(), b.cluster.Wall().UnixMilli()
			wantMessage(t, "the act", got, want)
		}
		_, err = b.admin.ListPins(b.ctx, &limpetv1.ListPinsRequest{Strategy: "NONE"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "strategy", "NONE"))
	})
}

// In an earlier build, lists showed the status RUNNING for a run whose worker was lost, as for a run that makes
// progress. A run could also be moved to the lost worker.
func TestListRunsShowsLostWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		worker, run := b.startHardRun(t)
		waits := func() string {
			t.Helper()
			list, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{})
			if err != nil || len(list.GetRuns()) != 1 {
				t.Fatal(list, err)
			}
			return list.GetRuns()[0].GetWaitsFor()
		}
		if got := waits(); got != "" {
			t.Errorf("got reason %s for a run with a running task, want none", got)
		}
		b.cluster.LoseLease(t, worker, "not heard of")
		if got := waits(); got != "PIN_WORKER_LOST" {
			t.Errorf("got reason %q, want PIN_WORKER_LOST", got)
		}
		_, err := b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: string(run), Worker: string(worker), Reason: "x"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "worker", string(worker)))
	})
}

// A run or worker that was just created through another node must be found, even if this node has not applied its
// creation when a call begins.
func TestObjectsCreatedDuringCallAreFound(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.putStickyWorkflows(t, b.cluster.Tenant)
		for name, call := range map[string]func(run, worker string) error{
			"GetRun": func(run, _ string) error {
				_, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: run})
				return err
			},
			"CancelRun": func(run, _ string) error {
				_, err := b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: run})
				return err
			},
			"ReleaseRunPin": func(run, _ string) error {
				_, err := b.admin.ReleaseRunPin(b.ctx, &limpetv1.ReleaseRunPinRequest{RunId: run, Reason: "test"})
				return err
			},
			"SetMode": func(_, worker string) error {
				_, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: worker, Mode: limpetv1.WorkerMode_WORKER_MODE_PAUSED})
				return err
			},
		} {
			t.Log(name)
			worker, run := uuid.NewString(), uuid.NewString()
			b.node.CallBetweenReads(1, func() { // create the objects after the call has read the state for the first time
				b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
					TenantId: string(b.cluster.Tenant), WorkerId: worker, Name: name, Actions: []string{"w:w"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
				}}})
				b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
					TenantId: string(b.cluster.Tenant), Runs: []*limpetv1.RunSpec{{RunId: run, Workflow: "hard", Input: []byte("{}"), DesiredWorker: worker}},
				}}})
			})
			if err := call(run, worker); err != nil {
				t.Error(err)
			}
		}
	})
}
