package admin_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/timeline"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testCluster is a test cluster with the admin service of one of its nodes, and the context of an operator.
type testCluster struct {
	cluster  *transporttest.Cluster
	node     *transporttest.Node
	admin    *admin.Service
	timeline *timeline.Timeline // of the service that the node offers over gRPC
	budget   *cpubudget.Budget
	ctx      context.Context //nolint:containedctx // contains the claims of an operator
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	return newTestClusterAt(t, 0)
}

// newTestClusterAt is like newTestCluster, for a cluster whose state machine uses the rules of an older version. The
// level is the number of these rules. 0 means the newest ones.
func newTestClusterAt(t *testing.T, level int32) *testCluster {
	t.Helper()
	line, budget := timeline.New(time.Now), cpubudget.New(cpubudget.Config{})
	c := transporttest.New(t, transporttest.Config{Level: level, Budget: budget, Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
		limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: n.Wall, Explainer: explain.Explainer{}, Timeline: line}))
	}})
	synctest.Wait() // a server must not be stopped before it has started
	n := c.Nodes[0]
	return &testCluster{
		cluster: c, node: n, timeline: line, budget: budget, admin: admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: c.Wall, Explainer: explain.Explainer{}}),
		ctx: auth.WithClaims(t.Context(), &auth.Claims{Tenant: c.Tenant, Role: auth.RoleAdmin, TokenID: "t-1"}),
	}
}

// must returns a function that stops the test if a call has failed. It accepts the two results of the call.
func must(t *testing.T) func(any, error) {
	t.Helper()
	return func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

// wantNoPermitInUse checks that all calls over gRPC have given back their permits for expensive work.
func (b *testCluster) wantNoPermitInUse(t *testing.T) {
	t.Helper()
	synctest.Wait()
	if stats := b.budget.Stats(); stats.Running+stats.Waiting != 0 {
		t.Fatalf("the budget is %+v, want no running or waiting call", stats)
	}
}

// startHardRun registers a worker, and starts a run with the sticky strategy HARD. The run's only task is running on
// this worker. startHardRun returns the ids of both.
func (b *testCluster) startHardRun(t *testing.T) (state.WorkerID, state.RunID) {
	t.Helper()
	client := b.node.Client(t)
	client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
		Name: "W", Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w", Timeout: "60s"}},
	})
	id := b.registerWorker(t, "gpu-1")
	s := client.Listen(t, id)
	run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", Input: "{}"})
	s.Started(t, s.Next(t))
	return id, run
}

func (b *testCluster) registerWorker(t *testing.T, name string) state.WorkerID {
	t.Helper()
	return b.node.Client(t).Register(t, &compat.WorkerRegisterRequest{
		WorkerName: name, Actions: []string{"w:w"}, SlotConfig: map[string]int32{"default": 2},
		Labels: map[string]*compat.WorkerLabels{"limpet.identity": {StrValue: new(name)}, "gpu": {StrValue: new("a100")}},
	})
}

// refusal describes an error with a gRPC code, the field and its value. The message must contain the names.
func refusal(code codes.Code, field, got string, names ...string) transporttest.Error {
	return transporttest.Error{Code: code, Field: field, Got: got, Names: names}
}

// refusalFor describes an error with a gRPC code, the field and the cause in the state machine.
func refusalFor(code codes.Code, field string, why cause.Code) transporttest.Error {
	return transporttest.Error{Code: code, Field: field, Cause: why}
}

func TestDrainListsBlockersAndIsAudited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, run := b.startHardRun(t)
		set, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{
			Worker: "gpu-1", Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, DeadlineMs: 20_000, Reason: "kernel",
		})
		if err != nil || set.GetWorkerId() != string(id) || len(set.GetDrain().GetBlockers()) != 1 || set.GetDrain().GetBlockers()[0].GetRunId() != string(run) {
			t.Fatalf("drain: %v, %v", set, err)
		}
		got, err := b.admin.GetWorker(b.ctx, &limpetv1.GetWorkerRequest{Worker: string(id)[:13]})
		w := got.GetWorker()
		if err != nil || w.GetMode() != "draining" || w.GetIdentity() != "gpu-1" || len(w.GetLabels()) != 1 || w.GetLabels()[0] != "gpu=a100" || len(got.GetPins()) != 1 {
			t.Errorf("got worker %v, error %v", got, err)
		}
		if d := got.GetDrain(); d.GetDrained() || d.GetDeadlineSeconds() < 19 || d.GetEtaSeconds() < 19 || d.GetEtaSeconds() > 20 {
			t.Errorf("got drain %v", d)
		}
		b.cluster.Advance(21 * time.Second)
		for _, name := range []string{string(id), "gpu-1"} { // a lost worker must also be found by its name
			if got, err = b.admin.GetWorker(b.ctx, &limpetv1.GetWorkerRequest{Worker: name}); err != nil || !got.GetDrain().GetDrained() {
				t.Errorf("worker %s after the deadline of its drain: got %v, error %v", name, got, err)
			}
		}
		acts, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{})
		if err != nil || len(acts.GetActs()) == 0 {
			t.Fatalf("audit: %v, %v", acts, err)
		}
		if a := acts.GetActs()[len(acts.GetActs())-1]; a.GetActor() != "token t-1" || a.GetAction() != "worker drain" || a.GetReason() != "kernel" || a.GetTarget() != string(id) {
			t.Errorf("got audit entry %v", a)
		}
	})
}

// Two lost workers have the same name: one that was drained, and one that has died. The name must select the drained
// worker. In an earlier build, `worker drain NAME` worked, but then `worker resume NAME` found both workers and failed.
func TestNameSelectsDrainedBeforeLostWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		register := func() state.WorkerID {
			return b.node.Client(t).Register(t, &compat.WorkerRegisterRequest{WorkerName: "gpu-2", Actions: []string{"w:w"}})
		}
		means := func(id state.WorkerID, when string) {
			t.Helper()
			got, err := b.admin.GetWorker(b.ctx, &limpetv1.GetWorkerRequest{Worker: "gpu-2"})
			if err != nil || got.GetWorker().GetId() != string(id) {
				t.Errorf("%s: got worker %v, error %v; want %s", when, got.GetWorker().GetId(), err, id)
			}
		}
		b.cluster.LoseLease(t, register(), "not heard of")
		drained := register()
		means(drained, "one worker lost, one registered")
		if _, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: "gpu-2", Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING}); err != nil {
			t.Fatal(err)
		}
		b.cluster.LoseLease(t, drained, "not heard of")
		means(drained, "one worker lost, one drained")
		means(register(), "a new worker registered")
	})
}

// A worker gets a new id whenever it starts, but keeps its name. In an earlier build, `worker resume NAME` returned an
// error if the worker had been lost several times, because the name matched several lost workers.
func TestNameSelectsNewestLostWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		lose := func(mode limpetv1.WorkerMode) (id state.WorkerID) {
			id = b.node.Client(t).Register(t, &compat.WorkerRegisterRequest{WorkerName: "gpu-2", Actions: []string{"w:w"}})
			if _, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: string(id), Mode: mode}); err != nil {
				t.Fatal(err)
			}
			b.cluster.LoseLease(t, id, "not heard of")
			b.cluster.Advance(time.Second)
			return id
		}
		active, paused := limpetv1.WorkerMode_WORKER_MODE_ACTIVE, limpetv1.WorkerMode_WORKER_MODE_PAUSED
		for _, c := range []struct {
			name string
			mode limpetv1.WorkerMode
		}{{"lost", active}, {"lost while paused", paused}} {
			lose(c.mode)
			newest := lose(c.mode)
			got, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: "gpu-2", Mode: active})
			if err != nil || got.GetWorkerId() != string(newest) {
				t.Errorf("%s: got worker %v, error %v; want %s", c.name, got.GetWorkerId(), err, newest)
			}
			if _, err := b.admin.SetMode(b.ctx, &limpetv1.SetModeRequest{Worker: string(newest), Mode: c.mode}); err != nil {
				t.Fatal(err)
			}
		}
		_, err := b.admin.GetWorker(b.ctx, &limpetv1.GetWorkerRequest{Worker: "0"}) // the ids of all workers begin with 0
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "worker", "0"))
	})
}

func TestSetModeRefusesInvalidRequests(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.registerWorker(t, "a")
		draining, paused := limpetv1.WorkerMode_WORKER_MODE_DRAINING, limpetv1.WorkerMode_WORKER_MODE_PAUSED
		for _, c := range []struct {
			name string
			r    *limpetv1.SetModeRequest
			want transporttest.Error
		}{
			{"unknown worker", &limpetv1.SetModeRequest{Worker: "b", Mode: draining}, refusal(codes.NotFound, "worker", "b", "limpet worker list")},
			{"no worker", &limpetv1.SetModeRequest{Mode: draining}, refusal(codes.NotFound, "worker", "")},
			{"negative deadline", &limpetv1.SetModeRequest{Worker: "a", Mode: draining, DeadlineMs: -1}, refusal(codes.InvalidArgument, "deadline", "-1")},
			{"deadline without drain", &limpetv1.SetModeRequest{Worker: "a", Mode: paused, DeadlineMs: 1000}, refusal(codes.InvalidArgument, "deadline", "1s")},
			{"unknown mode", &limpetv1.SetModeRequest{Worker: "a", Mode: 9}, refusalFor(codes.InvalidArgument, "mode", cause.ModeUnknown)},
		} {
			t.Log(c.name)
			_, err := b.admin.SetMode(b.ctx, c.r)
			transporttest.WantError(t, err, c.want)
		}
	})
}

func TestListWorkflowsShowsPolicy(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startHardRun(t)
		_, err := b.admin.SetWorkflowPolicy(b.ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "w", OnLost: "FAIL"})
		if err != nil {
			t.Fatal(err)
		}
		got, err := b.admin.ListWorkflows(b.ctx, &limpetv1.ListWorkflowsRequest{})
		if err != nil || len(got.GetWorkflows()) != 1 {
			t.Fatal(got, err)
		}
		if w := got.GetWorkflows()[0]; w.GetName() != "w" && w.GetName() != "W" || w.GetSticky() != "HARD" || w.GetOnLost() != "fail" || w.GetTasks() != 1 || w.GetWorkers() != 1 {
			t.Errorf("got workflow %v", w)
		}
		_, err = b.admin.SetWorkflowPolicy(b.ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "w", OnLost: "no"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "on_lost", "no"))
		_, err = b.admin.SetWorkflowPolicy(b.ctx, &limpetv1.SetWorkflowPolicyRequest{Workflow: "none", OnLost: "fail"})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "workflow", cause.WorkflowUnknown))
	})
}

// If a node doesn't answer a call, the command line and the agent repeat the call at another node. This must not start
// a second run.
func TestRepeatedTriggerStartsOneRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now}))
		}})
		n := c.Nodes[0]
		n.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		operator := limpetv1.NewAdminClient(n.Dial(t, n.Token(t, auth.RoleAdmin)))
		ctx := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderRequestID, "0190d3a4-0000-7000-8000-00000000000a")
		first, err := operator.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "w"})
		if err != nil {
			t.Fatal(err)
		}
		again, err := operator.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "w"})
		if err != nil || again.GetId() != first.GetId() {
			t.Errorf("got run %s from the first call and %s from the second, error %v", first.GetId(), again.GetId(), err)
		}
	})
}

func TestDeleteWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "W", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		got, err := b.admin.DeleteWorkflow(b.ctx, &limpetv1.DeleteWorkflowRequest{Workflow: "w"})
		if err != nil || got.GetWorkflow().GetVersions() != 1 {
			t.Fatalf("%v, %v", got, err)
		}
		_, err = b.admin.DeleteWorkflow(b.ctx, &limpetv1.DeleteWorkflowRequest{Workflow: "w"})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "workflow", cause.WorkflowUnknown))
		audit, err := b.admin.ListAudit(b.ctx, &limpetv1.ListAuditRequest{})
		if err != nil || len(audit.GetActs()) == 0 || audit.GetActs()[0].GetAction() != "workflow delete" {
			t.Errorf("got audit log %v, error %v", audit, err)
		}
	})
}

func TestTriggerSetsOnLostPolicy(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startHardRun(t)
		res, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Metadata: `{"limpet.on_lost":"repin"}`})
		if err != nil {
			t.Fatal(err)
		}
		if r, _ := b.cluster.View().Run(state.RunID(res.GetId())); r.OnLost != definition.OnLostRepin {
			t.Errorf("got policy %s, want repin", r.OnLost)
		}
		_, err = b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Metadata: `{"limpet.on_lost":7}`})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "metadata.limpet.on_lost", "7"))
	})
}

func TestMovePinNeedsReasonAndNoRunningTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		b.node.Client(t).Listen(t, b.registerWorker(t, "gpu-2"))
		_, err := b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: string(run), Worker: "gpu-2"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "reason", ""))
		_, err = b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: string(run), Worker: "gpu-2", Reason: "x"})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "run_id", cause.RunAtWork))
		_, err = b.admin.ReleaseRunPin(b.ctx, &limpetv1.ReleaseRunPinRequest{RunId: string(run), Reason: ""})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "reason", ""))
	})
}

func TestListRunsByStatus(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startHardRun(t)
		for status, runs := range map[string]int{"": 1, "running": 1, "RUNNING": 1, "failed": 0, "queued, running": 1, "queued,failed": 0} {
			if got, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Status: status}); err != nil || len(got.GetRuns()) != runs {
				t.Errorf("status %q: got %d runs, error %v; want %d runs", status, len(got.GetRuns()), err, runs)
			}
		}
		_, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Status: "queued,bogus"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "status", "bogus"))
	})
}

func TestTriggerFindsDesiredWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id, _ := b.startHardRun(t)
		client := b.node.Client(t)
		twins := make([]string, 2)
		for i := range twins {
			twin := client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "twin", Actions: []string{"w:w"}})
			client.Listen(t, twin)
			twins[i] = string(twin)
		}
		for _, name := range []string{"gpu-1", string(id), string(id)[:35]} {
			res, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", DesiredWorker: name})
			if err != nil {
				t.Errorf("%q: %v", name, err)
				continue
			}
			if p, ok := b.cluster.View().Pin(state.RunID(res.GetId())); !ok || p.Worker != id || p.Cause != state.PinDesired {
				t.Errorf("%q: got pin %+v", name, p)
			}
		}
		_, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", DesiredWorker: "nobody"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "worker", "nobody", "limpet worker list"))
		_, err = b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", DesiredWorker: "twin"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "worker", "twin", twins...))
	})
}

// A program gets a new ID whenever it starts, so a lost worker without an identity never returns. Its name must not
// select it for a run. Callers with an ID, such as SDKs, can still do so.
func TestNameOfLostWorkerIsRefusedForRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		kept, run := b.startHardRun(t)
		client := b.node.Client(t)
		register := func() state.WorkerID {
			return client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "agent-1", Actions: []string{"w:w"}})
		}
		trigger := func(worker string) (state.WorkerID, error) {
			res, err := b.admin.TriggerRun(b.ctx, &limpetv1.TriggerRunRequest{Workflow: "w", DesiredWorker: worker})
			p, ok := b.cluster.View().Pin(state.RunID(res.GetId()))
			if !ok {
				return "", err
			}
			return p.Worker, err
		}
		lost := register()
		client.Listen(t, lost)
		b.cluster.LoseLease(t, lost, "not heard of")
		b.cluster.Advance(12 * time.Second)
		_, err := trigger("agent-1")
		transporttest.WantError(t, err, refusal(codes.FailedPrecondition, "worker", "agent-1", "12s"))
		if got, err := trigger(string(lost)); err != nil || got != lost {
			t.Errorf("the ID of the lost worker: got a pin to %s, error %v", got, err)
		}

		disconnected, live := register(), register()
		client.Listen(t, live)
		for _, name := range []string{"agent-1", string(live)} {
			if got, err := trigger(name); err != nil || got != live {
				t.Errorf("%s: got a pin to %s, error %v; want the connected worker %s, not %s", name, got, err, live, disconnected)
			}
		}

		b.cluster.LoseLease(t, kept, "not heard of")
		if got, err := trigger("gpu-1"); err != nil || got != kept {
			t.Errorf("a worker with an identity can return: got a pin to %s, error %v", got, err)
		}
		_, err = b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: string(run), Worker: string(lost), Reason: "test"})
		transporttest.WantError(t, err, refusal(codes.FailedPrecondition, "worker", string(lost), "agent-1", string(live)))
	})
}

func TestMovePinSuggestsWorkers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		_, err := b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: string(run)})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "worker", ""))
		if strings.Contains(err.Error(), "gpu-1") {
			t.Errorf("the error suggests the worker that has the run: %v", err)
		}

		client := b.node.Client(t)
		would := b.registerWorker(t, "gpu-2")
		client.Listen(t, would)
		client.Listen(t, client.Register(t, &compat.WorkerRegisterRequest{WorkerName: "other", Actions: []string{"x:x"}}))
		_, err = b.admin.MoveRunPin(b.ctx, &limpetv1.MoveRunPinRequest{RunId: string(run)})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "worker", "", "gpu-2", string(would)))
		if strings.Contains(err.Error(), "other") || strings.Contains(err.Error(), "gpu-1") {
			t.Errorf("the error names an unsuitable worker: %v", err)
		}
	})
}
