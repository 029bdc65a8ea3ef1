package rpc_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// busyTime is how long the tests keep a node busy. A call that can be refused waits only for a millisecond.
const busyTime = 2 * time.Second

// recoveryTime is how long the budget grants no permit after the node was busy for busyTime.
const recoveryTime = 3500*time.Millisecond + time.Nanosecond

// budgetEnv is a worker with a running durable task, on a node with one permit for expensive work.
type budgetEnv struct {
	*durableWorker
	budget *cpubudget.Budget
	task   *compat.AssignedAction
}

func newBudgetEnv(t *testing.T) *budgetEnv {
	t.Helper()
	budget := cpubudget.New(cpubudget.Config{Processors: 2, MaxWait: time.Millisecond, MaxWaiting: 1})
	w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Budget: budget, MaxWaitingBytes: 2 << 20}), compat.SDKS_GO)
	return &budgetEnv{w, budget, w.startTask()}
}

// takePermit takes the only permit for another tenant, and returns the function that gives it back.
func (e *budgetEnv) takePermit() (release func()) {
	e.t.Helper()
	ctx, end := e.budget.Begin(e.t.Context(), cpubudget.Caller{Tenant: "busy"})
	if err := cpubudget.Acquire(ctx); err != nil {
		e.t.Fatal("the permit is not free: ", err)
	}
	return end
}

// wantWaiting checks how much work waits for the permit after busyTime.
func (e *budgetEnv) wantWaiting(want int) {
	e.t.Helper()
	time.Sleep(busyTime)
	synctest.Wait()
	if s := e.budget.Stats(); s.Waiting != want || s.Refused != 0 {
		e.t.Errorf("%d pieces of work wait for a permit and %d were refused, want %d and 0", s.Waiting, s.Refused, want)
	}
}

func waitFrame(task string, invocation int32, expression string) *compatv1.DurableTaskRequest {
	return &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WaitFor{WaitFor: &compatv1.DurableTaskWaitForRequest{
		InvocationCount: invocation, DurableTaskExternalId: task,
		WaitForConditions: &compatv1.DurableEventListenerConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{{
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: "e", OrGroupId: "g", Expression: expression}, UserEventKey: "e",
		}}},
	}}}
}

func largeObject(size int) string { return `{"a":"` + strings.Repeat("x", size) + `"}` }

// SDKs don't repeat a step, so an expensive step must wait for as long as the node is busy.
func TestExpensiveStepsWaitForBudget(t *testing.T) {
	children := func(task string, n int, input string) *compatv1.DurableTaskRequest {
		m := &compatv1.DurableTaskTriggerRunsRequest{InvocationCount: 1, DurableTaskExternalId: task}
		for range n {
			m.TriggerOpts = append(m.TriggerOpts, triggerRequest("child", input))
		}
		return &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: m}}
	}
	for name, frame := range map[string]func(task string) *compatv1.DurableTaskRequest{
		"an expression": func(task string) *compatv1.DurableTaskRequest { return waitFrame(task, 1, "input.a == 1") },
		"a large child": func(task string) *compatv1.DurableTaskRequest {
			return children(task, 1, largeObject(cpubudget.LargePayload))
		},
		"many children": func(task string) *compatv1.DurableTaskRequest { return children(task, 100, largeObject(1000)) },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, busyTime+recoveryTime, func(t *testing.T) {
				e := newBudgetEnv(t)
				release := e.takePermit()
				e.sleep(e.task, "1h") // a cheap step needs no permit
				e.send(frame(e.task.GetTaskRunExternalId()))
				e.wantWaiting(1)
				release()
				if r := e.next(); r.GetWaitForAck() == nil && r.GetTriggerRunsAck() == nil {
					t.Errorf("the step is answered with %v, want its position", r)
				}
				e.takePermit()()
			})
		})
	}
}

func TestStepsAreCheckedBeforeExpensiveWork(t *testing.T) {
	testkit.Within(t, busyTime, func(t *testing.T) {
		e := newBudgetEnv(t)
		task, node := e.task.GetTaskRunExternalId(), e.cluster.Nodes[0]
		stranger := func(tenant state.TenantID) *durableWorker {
			w := &durableWorker{t: t, client: node.ClientWith(t, node.TokenOf(t, tenant, auth.RoleWorker)), id: e.id}
			w.connect()
			return w
		}
		longKey := waitFrame(task, 1, "input.a == 1")
		list := longKey.GetWaitFor().GetWaitForConditions()
		list.UserEventConditions = append(list.UserEventConditions, &compatv1.UserEventMatchCondition{
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: strings.Repeat("k", 2049)}, UserEventKey: "e",
		})
		cases := []struct {
			name  string
			from  *durableWorker
			frame *compatv1.DurableTaskRequest
			field string
		}{
			{"an unknown task", e.durableWorker, waitFrame(uuid.NewString(), 1, "input.a == 1"), "durable_task_external_id"},
			{"another tenant", stranger(e.cluster.AddTenant(t, "other")), waitFrame(task, 1, "input.a == 1"), "durable_task_external_id"},
			{"another worker", stranger(e.cluster.Tenant), waitFrame(task, 1, "input.a == 1"), "durable_task_external_id"},
			{"a long key", e.durableWorker, longKey, "wait_for_conditions.user_event_conditions[1].base.readable_data_key"},
			{"another attempt", e.durableWorker, waitFrame(task, 2, "input.a == 1"), "invocation_count"},
		}
		defer e.takePermit()()
		for _, c := range cases {
			c.from.send(c.frame)
			if r := c.from.next(); !strings.HasPrefix(r.GetError().GetErrorMessage()+r.GetServerEvict().GetReason(), c.field+" ") {
				t.Errorf("%s: got %v, want a refusal of the field %s", c.name, r, c.field)
			}
		}
		e.wantWaiting(0)
	})
}

func TestStepEndsWhenItsWorkerHasLeft(t *testing.T) {
	testkit.Within(t, 2*busyTime, func(t *testing.T) {
		e := newBudgetEnv(t)
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		steps, err := e.client.Durable.DurableTask(ctx)
		if err != nil {
			t.Fatal(err)
		}
		release := e.takePermit()
		if err := steps.Send(waitFrame(e.task.GetTaskRunExternalId(), 1, "input.a == 1")); err != nil {
			t.Fatal(err)
		}
		e.wantWaiting(1)
		leave()
		e.wantWaiting(0)
		release()
		synctest.Wait()
		if _, ok := e.cluster.View().DurableLog(state.TaskRunID(e.task.GetTaskRunExternalId())); ok {
			t.Error("the step was taken after its stream had ended")
		}
	})
}

// A short request can ask for a large result. A client that then doesn't read must not keep the permit.
func TestLargeResultsWaitForBudget(t *testing.T) {
	output := largeObject(1 << 20)
	for name, ask := range map[string]func(e *budgetEnv, child string, step *compatv1.DurableEventLogEntryRef) (read func() string){
		"results of runs": func(e *budgetEnv, child string, _ *compatv1.DurableEventLogEntryRef) func() string {
			s := subscribe(e.t, e.client, state.RunID(child), state.RunID(child), state.RunID(child))
			return func() string { return s.next().GetResults()[0].GetOutput() }
		},
		"events of a run": func(e *budgetEnv, child string, _ *compatv1.DurableEventLogEntryRef) func() string {
			s, err := e.client.Dispatcher.SubscribeToWorkflowEvents(e.t.Context(), &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: &child})
			if err != nil {
				e.t.Fatal(err)
			}
			return func() string {
				for {
					if event, err := s.Recv(); err != nil || event.GetEventPayload() != "" {
						return event.GetEventPayload()
					}
				}
			}
		},
		"results of steps": func(e *budgetEnv, _ string, step *compatv1.DurableEventLogEntryRef) func() string {
			e.askForResult(step)
			return func() string { return string(e.next().GetEntryCompleted().GetPayload()) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 5*busyTime, func(t *testing.T) {
				e := newBudgetEnv(t)
				e.send(childrenFrame(e.task, triggerRequest("child", "{}")))
				child := e.next().GetTriggerRunsAck().GetRunEntries()[0].GetWorkflowRunExternalId()
				e.tasks.Completed(t, e.tasks.Next(t), output)
				step := e.next().GetEntryCompleted().GetRef()
				e.askForResult(step) // from now on, the node repeats the result only on request
				time.Sleep(busyTime)

				release := e.takePermit()
				read := ask(e, child, step)
				e.wantWaiting(1)
				release()
				time.Sleep(3 * busyTime) // until the budget has recovered from the busy time
				e.takePermit()()
				if got := read(); got != output {
					t.Errorf("got a result of %d bytes, want %d", len(got), len(output))
				}
			})
		})
	}
}

// SDKs don't repeat these calls. They must neither fail on a busy node, nor continue without a permit.
func TestCallsOfWorkersWaitForBudget(t *testing.T) {
	for name, call := range map[string]func(e *budgetEnv){
		"a workflow": func(e *budgetEnv) { e.client.PutWorkflow(e.t, oneTaskWorkflow("new")) },
		"a report":   func(e *budgetEnv) { e.tasks.Completed(e.t, e.task, largeObject(cpubudget.LargePayload)) },
		"a large registration": func(e *budgetEnv) {
			r := workerRequest()
			for i := range 100 {
				r.Actions = append(r.Actions, fmt.Sprint(strings.Repeat("w", 700), ":", i))
			}
			e.client.Register(e.t, r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, busyTime+recoveryTime, func(t *testing.T) {
				e := newBudgetEnv(t)
				release := e.takePermit()
				go func() {
					e.wantWaiting(1)
					release()
				}()
				began := time.Now()
				if call(e); time.Since(began) < busyTime {
					t.Errorf("the call returned after %v, want it to wait for the permit", time.Since(began))
				}
			})
		})
	}
}

// A burst that is larger than the memory for waiting requests must stay with its senders until the node has time for it.
func TestBurstOfLargeRequestsWaits(t *testing.T) {
	const calls, size = 200, 128 << 10
	for name, workers := range map[string]int{"one worker": 1, "four workers": 4} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				budget := cpubudget.New(cpubudget.Config{Processors: 2})
				cluster := transporttest.New(t, transporttest.Config{Budget: budget, MaxWaitingBytes: calls * size / 2})
				e := &budgetEnv{durableWorker: newDurableWorkerIn(t, cluster, compat.SDKS_GO), budget: budget}
				node := cluster.Nodes[0]
				other := node.ClientWith(t, node.TokenOf(t, cluster.AddTenant(t, "other"), auth.RoleWorker))
				clients := []*transporttest.Client{e.client}
				for len(clients) < workers {
					clients = append(clients, node.Client(t))
				}
				registration := workerRequest()
				for i := range size / 700 {
					registration.Actions = append(registration.Actions, fmt.Sprint(strings.Repeat("w", 700), ":", i))
				}
				report := &compat.StepActionEvent{EventPayload: largeObject(size)}

				release := e.takePermit()
				results := make(chan error, calls)
				for i := range calls {
					go func() {
						d := clients[i%workers].Dispatcher
						if i%3 == 0 {
							_, err := d.Register(t.Context(), registration)
							results <- err
						} else if _, err := d.SendStepActionEvent(t.Context(), report); status.Code(err) != codes.InvalidArgument {
							results <- fmt.Errorf("got %w, want InvalidArgument for a report without a task", err)
						} else {
							results <- nil
						}
					}()
				}
				synctest.Wait()
				if len(results) > 0 {
					t.Errorf("%d calls have ended without a permit", len(results))
				}
				if _, err := e.client.Dispatcher.GetVersion(transporttest.Context(t), &compat.GetVersionRequest{}); err != nil {
					t.Error("a cheap call of the same connection: ", err)
				}
				other.Register(t, workerRequest())
				release()
				for range calls {
					if err := <-results; err != nil {
						t.Fatal(err)
					}
				}
			})
		})
	}
}

// Requests that are already arriving can exceed the memory for waiting requests. Then the node closes a connection.
func TestWaitingRequestsHaveMemoryLimit(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newBudgetEnv(t)
		node := e.cluster.Nodes[0]
		greedy := node.ClientWith(t, node.TokenOf(t, e.cluster.AddTenant(t, "other"), auth.RoleWorker))
		release := e.takePermit()
		e.send(waitFrame(e.task.GetTaskRunExternalId(), 1, "input.a == 1"))
		results := make(chan error)
		for range 3 {
			go func() {
				_, err := greedy.Dispatcher.SendStepActionEvent(t.Context(), &compat.StepActionEvent{EventPayload: largeObject(1 << 20)})
				results <- err
			}()
		}
		if err := <-results; status.Code(err) != codes.Unavailable {
			t.Errorf("got %v, want Unavailable, because the node closes the connection", err)
		}
		release()
		for range 2 {
			if err := <-results; err == nil {
				t.Error("a report without a task has succeeded")
			}
		}
		if r := e.next(); r.GetWaitForAck() == nil {
			t.Errorf("the step of another tenant is answered with %v, want its position", r)
		}
	})
}

func TestOversizedMessageIsRefusedBeforeDecoding(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newBudgetEnv(t)
		defer e.takePermit()()
		s := subscribe(t, e.client)
		_ = s.stream.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: strings.Repeat("x", 1<<20)}) // Recv returns the error
		if _, err := s.stream.Recv(); status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v, want InvalidArgument", err)
		}
	})
}

// Every node applies steps outside the budget, and no other command advances meanwhile. So the work for a wait must not grow
// with the square of its conditions. The test counts allocated bytes, because each copy of the wait allocates.
func TestEventMeetsManyConditionsInLinearWork(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const conditions, maxBytes = 1000, 40 << 20
		for _, eventFirst := range []bool{true, false} {
			w := newDurableWorker(t, compat.SDKS_GO)
			frame := waitFrame(w.startTask().GetTaskRunExternalId(), 1, "")
			list := frame.GetWaitFor().GetWaitForConditions()
			list.UserEventConditions = nil
			for i := range conditions {
				list.UserEventConditions = append(list.UserEventConditions, &compatv1.UserEventMatchCondition{
					Base:         &compatv1.BaseMatchCondition{ReadableDataKey: fmt.Sprint("key", i), OrGroupId: fmt.Sprint(i)},
					UserEventKey: "e", EventScope: new("s"), ConsiderEventsSince: timestamppb.New(time.Unix(1, 0)),
				})
			}
			push := func() {
				if _, err := w.client.Events.Push(t.Context(), &compat.PushEventRequest{Key: "e", Scope: new("s"), Payload: `{"met":1}`}); err != nil {
					t.Fatal(err)
				}
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			if eventFirst {
				push()
			}
			w.send(frame)
			if w.next(); !eventFirst {
				push()
			}
			met := strings.Count(string(w.next().GetEntryCompleted().GetPayload()), `{"met":1}`)
			runtime.ReadMemStats(&after)
			if used := after.TotalAlloc - before.TotalAlloc; met != conditions || used > maxBytes {
				t.Errorf("event first %v: %d conditions were met with %d bytes, want %d with at most %d", eventFirst, met, used, conditions, maxBytes)
			}
		}
	})
}

// SDKs don't repeat a call after InvalidArgument. So a busy node must not take its own delay for a fault of an expression.
func TestBusyNodeDoesNotBlameExpressions(t *testing.T) {
	const costly = "input.l.all(x, x == 1)"
	input := `{"l":[` + strings.Repeat("1,", 1000) + `1]}`
	for name, call := range map[string]func(e *budgetEnv) error{
		"an idempotency key": func(e *budgetEnv) error {
			return secondError(e.client.Workflows.TriggerWorkflow(e.t.Context(), triggerRequest("keyed", input)))
		},
		"a filter": func(e *budgetEnv) error {
			return secondError(e.client.Events.Push(e.t.Context(), &compat.PushEventRequest{Key: "e", Scope: new("s"), Payload: input}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Millisecond, func(t *testing.T) {
				type flow = *compatv1.CreateWorkflowVersionRequest
				e := newBudgetEnv(t)
				e.client.PutWorkflow(t, workflowV1("keyed", func(r flow) {
					r.Idempotency = &compatv1.IdempotencyConfig{Expression: costly + " ? 'ones' : 'other'", TtlMs: 1000}
				}))
				e.client.PutWorkflow(t, workflowV1("filtered", func(r flow) {
					r.EventTriggers, r.DefaultFilters = []string{"e"}, []*compatv1.DefaultFilter{{Scope: "s", Expression: costly}}
				}))
				release, before := e.takePermit(), e.cluster.View().Counts().Runs
				transporttest.WantError(t, call(e), transporttest.Error{Code: codes.ResourceExhausted})
				release()
				if err, started := call(e), e.cluster.View().Counts().Runs-before; err != nil || started != 1 {
					t.Errorf("the repeated call returned %v, and both have started %d runs, want 1", err, started)
				}
			})
		})
	}
}
