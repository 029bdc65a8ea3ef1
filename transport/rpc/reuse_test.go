package rpc_test

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The tests in this file use a limited resource more often than its limit allows at once, one use after the other. They fail
// if any way to end a use doesn't give the resource back.

func TestAwaitedRunsAreGivenBack(t *testing.T) {
	const limit = 4
	type env struct {
		t       *testing.T
		cluster *transporttest.Cluster
		client  *transporttest.Client
		s       *resultSubscription // stays open
		past    state.RunID         // a run in the history
	}
	start := func(e *env) state.RunID { return e.client.Trigger(e.t, triggerRequest("idle", "{}")) }
	cancel := func(e *env, run state.RunID) {
		if _, err := e.client.Admin.CancelTasks(e.t.Context(), &compatv1.CancelTasksRequest{ExternalIds: []string{string(run)}}); err != nil {
			e.t.Fatal(err)
		}
	}
	ask := func(e *env, run state.RunID) {
		e.s.sendRunID(run)
		if got := e.s.next().GetWorkflowRunId(); got != string(run) {
			e.t.Fatalf("got an answer for %s, want one for %s", got, run)
		}
	}
	for name, use := range map[string]func(e *env){
		"the run ends": func(e *env) {
			run := start(e)
			e.s.sendRunID(run)
			e.s.sendRunID(run)
			e.s.WantNothing(e.t)
			cancel(e, run)
			e.s.wantResults(string(run))
		},
		"the run had ended": func(e *env) {
			run := start(e)
			cancel(e, run)
			ask(e, run)
		},
		"the run is in the history": func(e *env) { ask(e, e.past) },
		"the run is unknown":        func(e *env) { ask(e, state.RunID(uuid.NewString())) },
		"the ID is invalid":         func(e *env) { ask(e, "no run") },
		"the client leaves": func(e *env) {
			ctx, leave := context.WithCancel(e.t.Context())
			defer leave()
			subscribeWithContext(ctx, e.t, e.client, start(e), start(e)).WantNothing(e.t)
		},
		"the client closes its side": func(e *env) {
			runs := []state.RunID{start(e), start(e)}
			s := subscribe(e.t, e.client, runs...)
			_ = s.stream.CloseSend()
			for _, run := range runs {
				s.WantNothing(e.t)
				cancel(e, run)
				s.wantResults(string(run))
			}
			if _, err := s.Recv(); !errors.Is(err, io.EOF) {
				e.t.Fatalf("after the last result, the stream returned %v, want its end", err)
			}
		},
		"the stream exceeds the limit": func(e *env) {
			s := subscribe(e.t, e.client)
			for range limit + 1 {
				s.sendRunID(start(e))
			}
			transporttest.WantError(e.t, s.WaitForEnd(), transporttest.Error{Code: codes.Unavailable, Names: []string{"workflow_run_id"}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			const uses = 3 * limit
			testkit.Within(t, uses*500*time.Millisecond, func(t *testing.T) { // each search for unknown runs can wait for 500 ms
				e := &env{t: t}
				e.cluster, e.client, e.past = newRunInHistoryOf(t, transporttest.Config{MaxAwaitedRuns: limit})
				e.client.PutWorkflow(t, oneTaskWorkflow("idle"))
				e.s = subscribe(t, e.client)
				for range uses {
					use(e)
					synctest.Wait()
				}
				for range limit {
					e.s.sendRunID(start(e))
				}
				e.s.WantNothing(t)
			})
		})
	}
}

// A large request uses a turn of its connection, memory for waiting requests, and a permit. If much of that memory is in use,
// it also needs a turn of its tenant. A compressed request uses a slot of the decompressor.
func TestLargeRequestsGiveEverythingBack(t *testing.T) {
	const size, uses = 128 << 10, 40 // more than the turns of a tenant, and than the memory for waiting requests
	large := largeObject(size)
	trigger := func(ctx context.Context, e *budgetEnv, workflow string, opts ...grpc.CallOption) error {
		_, err := e.client.Workflows.TriggerWorkflow(ctx, triggerRequest(workflow, large), opts...)
		return err
	}
	report := func(ctx context.Context, c *transporttest.Client, payload string) *transporttest.Pending[*compat.ActionEventResponse] {
		return transporttest.Start(func() (*compat.ActionEventResponse, error) {
			return c.Dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{EventPayload: payload})
		})
	}
	leaveWhileWaiting := func(e *budgetEnv) error {
		ctx, leave := context.WithCancel(e.t.Context())
		call := report(ctx, e.client, large)
		call.WantWaiting(e.t)
		leave()
		_, err := call.Now(e.t)
		return err
	}
	for name, c := range map[string]struct {
		busy, crowded bool
		use           func(e *budgetEnv) error
		want          codes.Code
	}{
		"it succeeds":      {use: func(e *budgetEnv) error { return trigger(e.t.Context(), e, "idle") }},
		"it is compressed": {use: func(e *budgetEnv) error { return trigger(e.t.Context(), e, "idle", grpc.UseCompressor(gzip.Name)) }},
		"it is invalid":    {use: func(e *budgetEnv) error { return trigger(e.t.Context(), e, "") }, want: codes.InvalidArgument},
		"it is refused":    {use: func(e *budgetEnv) error { return trigger(e.t.Context(), e, "nowhere") }, want: codes.NotFound},
		"it can't be decoded": {use: func(e *budgetEnv) error {
			notUTF8 := &compatv1.TriggerWorkflowRunRequest{Input: []byte(large + "\xff")} // the same field is a string in the other request
			return e.client.Conn.Invoke(e.t.Context(), compat.WorkflowService_TriggerWorkflow_FullMethodName, notUTF8, &compat.HeartbeatResponse{})
		}, want: codes.InvalidArgument},
		"the node is busy":                      {busy: true, use: func(e *budgetEnv) error { return trigger(e.t.Context(), e, "idle") }, want: codes.ResourceExhausted},
		"the caller leaves":                     {busy: true, use: leaveWhileWaiting, want: codes.Canceled},
		"the caller leaves a node that is full": {busy: true, crowded: true, use: leaveWhileWaiting, want: codes.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, uses*time.Millisecond, func(t *testing.T) { // a call that can be refused waits for a millisecond
				e := newBudgetEnv(t)
				node, release := e.cluster.Nodes[0], func() {}
				e.client.PutWorkflow(t, oneTaskWorkflow("idle"))
				if c.busy {
					release = e.takePermit()
				}
				if c.crowded {
					report(t.Context(), node.ClientWith(t, node.TokenOf(t, e.cluster.AddTenant(t, "other"), auth.RoleWorker)), largeObject(1<<20))
				}
				for i := range uses {
					if !transporttest.WantError(t, c.use(e), transporttest.Error{Code: c.want}) {
						t.Fatalf("this was use %d", i+1)
					}
				}
				waiting := e.budget.Stats().Waiting
				last := report(t.Context(), e.client, large)
				if c.busy && e.budget.Stats().Waiting != waiting+1 {
					release()
					t.Fatal("the node doesn't read the next large request")
				}
				release()
				_, err := last.Now(t)
				transporttest.WantError(t, err, transporttest.Invalid("task_run_external_id"))
				if s := e.budget.Stats(); s.Running != 0 || s.Waiting != 0 {
					t.Errorf("%d permits are taken and %d calls wait, want none", s.Running, s.Waiting)
				}
				e.tasks.WantNothing(t) // the node has not closed the connection
			})
		})
	}
}

// If too many calls run at once, the node closes the connection with the most.
func TestEndedCallsDoNotCountAsRunning(t *testing.T) {
	const limit, uses = 10, 200 // a connection with few calls is never closed
	testkit.AtOnce(t, func(t *testing.T) {
		node := transporttest.New(t, transporttest.Config{MaxCalls: limit}).Nodes[0]
		client := node.ClientWith(t, node.Token(t, auth.RoleRead))
		witness := subscribe(t, client)
		for range uses {
			transporttest.WantError(t, secondError(client.Dispatcher.GetVersion(t.Context(), &compat.GetVersionRequest{})), transporttest.Error{})
			transporttest.WantError(t, secondError(client.Events.Push(t.Context(), &compat.PushEventRequest{})), transporttest.Error{Code: codes.PermissionDenied})
			transporttest.WantError(t, openAssignmentStream(t, client, noSuchID)(), transporttest.Error{Code: codes.PermissionDenied})
			ctx, leave := context.WithCancel(t.Context())
			subscribeWithContext(ctx, t, client).waitUntilServed()
			leave()
			synctest.Wait()
		}
		witness.WantNothing(t)
	})
}

// A call that waits for the cluster must not keep the permit, or an election would stop all expensive work of the node.
func TestCallsReturnPermitWhileTheyWaitForLeader(t *testing.T) {
	large := largeObject(cpubudget.LargePayload)
	for name, call := range map[string]func(e *budgetEnv) (any, error){
		"a run": func(e *budgetEnv) (any, error) {
			return e.client.Workflows.TriggerWorkflow(e.t.Context(), triggerRequest("child", large))
		},
		"an event": func(e *budgetEnv) (any, error) {
			return e.client.Events.Push(e.t.Context(), &compat.PushEventRequest{Key: "e", Payload: large})
		},
		"a workflow": func(e *budgetEnv) (any, error) {
			return e.client.Admin.PutWorkflow(e.t.Context(), oneTaskWorkflow("new"))
		},
		"a filter": func(e *budgetEnv) (any, error) {
			return e.client.Admin.CancelTasks(e.t.Context(), &compatv1.CancelTasksRequest{Filter: &compatv1.TasksFilter{Statuses: []string{"QUEUED"}}})
		},
		"a step": func(e *budgetEnv) (any, error) {
			e.send(waitFrame(e.task.GetTaskRunExternalId(), 1, "input.a == 1"))
			return e.frames.Recv()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newBudgetEnv(t)
				for range rounds {
					e.cluster.SetLeader(false)
					pending := transporttest.Start(func() (any, error) { return call(e) })
					pending.WantWaiting(t)
					e.takePermit()()
					e.cluster.SetLeader(true)
					if _, err := pending.Now(t); err != nil {
						t.Fatal(err)
					}
				}
			})
		})
	}
}

func TestDurableStreamTakesMoreFramesThanItCanQueue(t *testing.T) {
	const slots = 1000
	for name, c := range map[string]struct {
		frame  func(a *compat.AssignedAction) *compatv1.DurableTaskRequest
		frames int
		want   string
	}{
		"accepted": {func(a *compat.AssignedAction) *compatv1.DurableTaskRequest {
			r := memoFrame(a, "k")
			r.RequestId = "once"
			return r
		}, slots + 1, "memo 1"},
		"invalid": {func(*compat.AssignedAction) *compatv1.DurableTaskRequest { return waitFrame("no task", 1, "") }, slots + 1, "error"},
		"refused": {func(*compat.AssignedAction) *compatv1.DurableTaskRequest { return waitFrame(noSuchID, 1, "") }, slots + 1, "error"},
		"large": {func(a *compat.AssignedAction) *compatv1.DurableTaskRequest {
			return memoFrame(a, string(make([]byte, 1<<20))) // uses 17 slots
		}, slots/16 + 2, "error"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_GO)
				frame := c.frame(w.startTask())
				for i := range c.frames {
					if w.send(frame); describeFrame(w.next()) != c.want {
						t.Fatalf("the answer to frame %d is not %q", i+1, c.want)
					}
				}
			})
		})
	}
}

// The node checks the tokens of open streams once a second, for as long as it runs.
func TestEachRevocationEndsStreamsWithinASecond(t *testing.T) {
	testkit.Within(t, rounds*time.Second, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		node := cluster.Nodes[0]
		kept := subscribe(t, node.Client(t))
		for range rounds {
			var streams []*resultSubscription
			for _, token := range []string{node.Token(t, auth.RoleSDK), node.Token(t, auth.RoleRead)} {
				client := node.ClientWith(t, token)
				ctx, leave := context.WithCancel(t.Context())
				subscribeWithContext(ctx, t, client).waitUntilServed()
				leave() // the token has no stream for a moment
				synctest.Wait()
				streams = append(streams, subscribe(t, client), subscribe(t, client))
				synctest.Wait()
				claims, _ := auth.UnverifiedClaims(token)
				cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: string(cluster.Tenant), TokenId: claims.TokenID}}})
			}
			testkit.TakesBetween(t, 0, time.Second, func() {
				for _, s := range streams {
					transporttest.WantError(t, s.WaitForEnd(), transporttest.Error{Code: codes.Unauthenticated})
				}
			})
			synctest.Wait()
		}
		kept.waitUntilServed()
	})
}
