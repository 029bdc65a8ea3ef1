package rpc_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// workerProcess is one process of a worker program. It makes the calls that the agent and the Go SDK make for the
// program. Its incarnation is a secret that identifies the process.
type workerProcess struct {
	t           testing.TB
	client      *transporttest.Client
	incarnation string
}

func (p workerProcess) ctx() context.Context {
	return metadata.AppendToOutgoingContext(transporttest.Context(p.t), limpetv1.HeaderIncarnation, p.incarnation, limpetv1.HeaderMember, "member-"+p.incarnation)
}

func (p workerProcess) register(identity, generation string) (state.WorkerID, error) {
	r := workerRequest("w:w")
	r.Labels = map[string]*compat.WorkerLabels{
		limpetv1.LabelIdentity: {StrValue: &identity}, limpetv1.LabelGeneration: {StrValue: &generation}, "gpu": {StrValue: new("a100")},
	}
	res, err := p.client.Dispatcher.Register(p.ctx(), r)
	return state.WorkerID(res.GetWorkerId()), err
}

func (p workerProcess) listen(id state.WorkerID) *transporttest.Stream {
	p.t.Helper()
	return p.client.ListenWithContext(p.ctx(), p.t, id)
}

func (p workerProcess) requireWorkerID(id state.WorkerID, err error) state.WorkerID {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
	return id
}

func (p workerProcess) reportExit(id state.WorkerID) {
	p.t.Helper()
	_, err := limpetv1.NewMemberClient(p.client.Conn).ReportExit(transporttest.Context(p.t), &limpetv1.ReportExitRequest{
		WorkerId: string(id), Incarnation: p.incarnation, Reason: "killed by signal 9",
	})
	if err != nil {
		p.t.Fatal(err)
	}
}

func TestRestartedWorkerKeepsItsID(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
		one := workerProcess{t, cluster.Nodes[0].Client(t), "p1"}
		two := workerProcess{t, cluster.Nodes[1].Client(t), "p2"}
		one.client.PutWorkflow(t, oneTaskWorkflow("w"))
		id := one.requireWorkerID(one.register("gpu-1", "g1"))
		one.listen(id)
		run := one.client.Trigger(t, triggerRequest("w", `{}`))
		one.reportExit(id)
		one.reportExit(id) // the same exit can be reported twice
		if got := two.requireWorkerID(two.register("gpu-1", "g1")); got != id {
			t.Fatalf("the second process got worker id %s, want %s", got, id)
		}
		a, err := two.listen(id).Recv()
		if err != nil || a.GetWorkflowRunId() != string(run) || a.GetRetryCount() != 1 {
			t.Fatalf("got order %v and error %v, want attempt 1 of run %s", a, err, run)
		}
		w, _ := cluster.View().Worker(id)
		if w.Lease.Epoch != 2 || w.Member != "member-p2" || w.Identity != "gpu-1" {
			t.Errorf("got worker %+v", w)
		}
		// The second process has taken over the worker. So all calls of the first process fail, with an error that tells it
		// to stop.
		zombie, err := one.client.Dispatcher.ListenV2(one.ctx(), &compat.WorkerListenRequest{WorkerId: string(id)})
		if err == nil {
			_, err = zombie.Recv()
		}
		transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Cause: cause.ProcessReplaced})
		_, err = one.client.Dispatcher.Heartbeat(one.ctx(), &compat.HeartbeatRequest{WorkerId: string(id)})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Cause: cause.ProcessReplaced})
		if w, _ := cluster.View().Worker(id); w.Lease.State != state.LeaseLive {
			t.Errorf("the first process ended the lease of the second: %s", w.Lease.Reason)
		}
	})
}

func TestExitReportsItsRequeuedTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		p := workerProcess{t, f.client, "p1"}
		id := p.requireWorkerID(p.register("gpu-1", ""))
		p.listen(id)
		f.trigger("w")
		f.trigger("w")
		for _, c := range []struct {
			incarnation string
			want        int32
		}{{"p0", 0}, {"p1", 2}, {"p1", 0}} {
			r := &limpetv1.ReportExitRequest{WorkerId: string(id), Incarnation: c.incarnation, Reason: "exit status 3"}
			if got, err := limpetv1.NewMemberClient(f.client.Conn).ReportExit(t.Context(), r); err != nil || got.GetRequeued() != c.want {
				t.Errorf("the exit of %s returned %v, %v, want %d requeued tasks", c.incarnation, got, err, c.want)
			}
		}
		if w, _ := f.cluster.View().Worker(id); w.Lease.Reason != "exit status 3" {
			t.Errorf("the lease has ended with the reason %q, want the reason in the report", w.Lease.Reason)
		}
	})
}

func TestRegistrationWaitsForIdentity(t *testing.T) {
	const wait, interval = 5 * time.Second, 50 * time.Millisecond // the node checks the identity once in each interval
	testkit.Within(t, 2*(wait+interval), func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{RegisterTimeout: transporttest.Timeout})
		one := workerProcess{t, cluster.Nodes[0].Client(t), "p1"}
		id := one.requireWorkerID(one.register("gpu-1", ""))
		one.listen(id)
		for _, next := range []workerProcess{{t, one.client, "p2"}, {t, one.client, "p3"}} {
			registration := transporttest.Start(func() (state.WorkerID, error) { return next.register("gpu-1", "") })
			time.Sleep(wait)
			registration.WantWaiting(t)
			one.reportExit(id)
			testkit.TakesBetween(t, 0, interval, func() {
				if got := next.requireWorkerID(registration.Wait()); got != id {
					t.Errorf("the process %s got worker id %s, want %s", next.incarnation, got, id)
				}
			})
			next.listen(id)
			one = next
		}
	})
}

func TestRegistrationTimesOut(t *testing.T) {
	testkit.Within(t, 50*time.Millisecond, func(t *testing.T) { // the node checks the identity at this interval
		cluster := transporttest.New(t, transporttest.Config{RegisterTimeout: time.Nanosecond})
		one := workerProcess{t, cluster.Nodes[0].Client(t), "p1"}
		id := one.requireWorkerID(one.register("gpu-1", ""))
		one.listen(id)
		_, err := workerProcess{t, one.client, "p2"}.register("gpu-1", "")
		transporttest.WantError(t, err, transporttest.Error{Code: codes.Unavailable, Cause: cause.IdentityTaken, Got: "gpu-1"})
		_, err = workerProcess{t, one.client, "p3"}.register(" ", "")
		transporttest.WantError(t, err, transporttest.Invalid("labels["+limpetv1.LabelIdentity+"]"))
	})
}

func TestNewGenerationGetsNewWorkerID(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		one := workerProcess{t, cluster.Nodes[0].Client(t), "p1"}
		id := one.requireWorkerID(one.register("gpu-1", "g1"))
		one.reportExit(id)
		two := workerProcess{t, one.client, "p2"}
		if got := two.requireWorkerID(two.register("gpu-1", "g2")); got == id {
			t.Error("a worker with another generation got the old worker id")
		}
	})
}

func TestRepeatedRequestIDAppliesOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
		first, second := cluster.Nodes[0].Client(t), cluster.Nodes[1].Client(t)
		first.PutWorkflow(t, oneTaskWorkflow("w"))
		ctx := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderRequestID, "5b2ad1be-0000-7000-8000-000000000001")
		call := func(c *transporttest.Client) string {
			res, err := c.Workflows.TriggerWorkflow(ctx, &compatv1.TriggerWorkflowRequest{Name: "w", Input: "{}"})
			if err != nil {
				t.Fatal(err)
			}
			return res.GetWorkflowRunId()
		}
		if a, b := call(first), call(second); a != b {
			t.Errorf("repeating a call through another node started runs %s and %s", a, b)
		}
		if n := cluster.View().Counts().Runs; n != 1 {
			t.Errorf("got %d runs, want 1", n)
		}
		// The same request id in a call of another method is a different request.
		if _, err := second.Events.Push(ctx, &compat.PushEventRequest{Key: "k", Payload: "{}"}); err != nil {
			t.Fatal(err)
		}
		first.Register(t, workerRequest("w:w"))
	})
}

// incarnationCredentials adds the incarnation of a worker process to every call of a client, as the agent does.
type incarnationCredentials string

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (i incarnationCredentials) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{limpetv1.HeaderIncarnation: string(i)}, nil
}

// RequireTransportSecurity returns false, because the connections of the test are in memory.
func (incarnationCredentials) RequireTransportSecurity() bool { return false }

// Agents always say what happens to the sticky keys of their worker. That must not fail their drain during an upgrade.
func TestDrainWorkerKeepsKeysIfTheClusterHasThem(t *testing.T) {
	const keep = limpetv1.DrainKeys_DRAIN_KEYS_KEEP
	for level, want := range map[int32]limpetv1.DrainKeys{6: 0, state.NewestLevel: keep} {
		testkit.AtOnce(t, func(t *testing.T) {
			cluster := transporttest.New(t, transporttest.Config{Level: level})
			client := cluster.Nodes[0].Client(t, grpc.WithPerRPCCredentials(incarnationCredentials("p1")))
			id := client.Register(t, workerRequest("w:w"))
			_, err := limpetv1.NewMemberClient(client.Conn).DrainWorker(transporttest.Context(t), &limpetv1.DrainWorkerRequest{WorkerId: string(id), Keys: keep})
			if w, _ := cluster.View().Worker(id); err != nil || w.Mode != state.ModeDraining || w.DrainKeys != want {
				t.Errorf("level %d: the worker is %v with %v, error %v; want a drain with %v", level, w.Mode, w.DrainKeys, err, want)
			}
		})
	}
}

func TestDrainWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		client, stranger := cluster.Nodes[0].Client(t, grpc.WithPerRPCCredentials(incarnationCredentials("p1"))), cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		id := client.Register(t, workerRequest("w:w"))
		stream := client.Listen(t, id)
		client.Trigger(t, triggerRequest("w", `{}`))
		a := stream.Next(t)
		stream.Started(t, a)
		drain := func() *limpetv1.DrainInfo {
			res, err := limpetv1.NewMemberClient(client.Conn).DrainWorker(transporttest.Context(t), &limpetv1.DrainWorkerRequest{
				WorkerId: string(id), DeadlineMs: 30000, Reason: "stopping",
			})
			if err != nil {
				t.Fatal(err)
			}
			return res.GetDrain()
		}
		d := drain()
		if d.GetDrained() || len(d.GetBlockers()) != 1 || d.GetBlockers()[0].GetTask() != "w" || d.GetDeadlineSeconds() != 30 {
			t.Errorf("got drain %v", d)
		}
		stream.Completed(t, a, "{}")
		if d = drain(); !d.GetDrained() || len(d.GetBlockers()) != 0 {
			t.Errorf("got drain %v after the last task", d)
		}
		if w, _ := cluster.View().Worker(id); w.Lease.State != state.LeaseLost {
			t.Errorf("got lease %s, want lost", w.Lease.State)
		}
		_, err := limpetv1.NewMemberClient(client.Conn).DrainWorker(transporttest.Context(t), &limpetv1.DrainWorkerRequest{WorkerId: "x"})
		transporttest.WantError(t, err, transporttest.Invalid("worker_id", "UUID"))
		// Only operators can drain the workers of other processes.
		_, err = limpetv1.NewMemberClient(stranger.Conn).DrainWorker(transporttest.Context(t), &limpetv1.DrainWorkerRequest{WorkerId: string(id)})
		transporttest.WantError(t, err, transporttest.Invalid("header "+limpetv1.HeaderIncarnation, "limpet worker drain"))
		other := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderIncarnation, "another")
		_, err = limpetv1.NewMemberClient(stranger.Conn).DrainWorker(other, &limpetv1.DrainWorkerRequest{WorkerId: string(id)})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.FailedPrecondition, Cause: cause.ProcessReplaced})
		_, err = limpetv1.NewMemberClient(client.Conn).ReportExit(transporttest.Context(t), &limpetv1.ReportExitRequest{WorkerId: string(id)})
		transporttest.WantError(t, err, transporttest.Invalid("incarnation"))
	})
}

func TestOnLostMetadata(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		start := func(metadata string) error {
			_, err := f.client.Workflows.TriggerWorkflow(transporttest.Context(t), &compatv1.TriggerWorkflowRequest{
				Name: "w", Input: "{}", AdditionalMetadata: &metadata,
			})
			return err
		}
		if err := start(`{"limpet.on_lost":"Repin"}`); err != nil {
			t.Fatal(err)
		}
		for r := range f.cluster.View().Runs(true) {
			if r.OnLost != definition.OnLostRepin {
				t.Errorf("got on_lost %q", r.OnLost)
			}
		}
		transporttest.WantError(t, start(`{"limpet.on_lost":"later"}`), transporttest.Invalid("additional_metadata.limpet.on_lost", "later", "wait", "fail", "repin", "restart"))
		transporttest.WantError(t, start(`{"limpet.on_lost":3}`), transporttest.Invalid("additional_metadata.limpet.on_lost", "wait", "fail", "repin", "restart"))
	})
}

func TestCompanionIsInGossipForItsWorkerFromLevel9(t *testing.T) {
	for level, want := range map[int32]string{8: "", 9: "member-1"} {
		testkit.AtOnce(t, func(t *testing.T) {
			cluster := transporttest.New(t, transporttest.Config{Level: level})
			ctx := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderCompanion, "member-1")
			res, err := cluster.Nodes[0].Client(t).Dispatcher.Register(ctx, workerRequest("w:w"))
			if err != nil {
				t.Fatal(err)
			}
			if w := cluster.View().MustWorker(state.WorkerID(res.GetWorkerId())); w.Member != want || w.HasCompanion != (want != "") {
				t.Errorf("level %d: got member %q and companion %v, want member %q", level, w.Member, w.HasCompanion, want)
			}
		})
	}
}
