package rpc_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The tests in this file assert when the frames of a durable stream arrive. The stream also looks for due results once a
// second, which would hide a missing notification from a test that only waits.

// startTask starts a run of the durable workflow, and returns its attempt.
func (w *durableWorker) startTask() *compat.AssignedAction {
	w.t.Helper()
	w.client.Trigger(w.t, triggerRequest("agent", `{}`))
	return w.tasks.Next(w.t)
}

// describeFrame returns the kind of a frame, and the position of its step or the number of its invocation.
func describeFrame(r *compatv1.DurableTaskResponse) string {
	switch {
	case r.GetWaitForAck() != nil:
		return fmt.Sprint("wait ", r.GetWaitForAck().GetRef().GetNodeId())
	case r.GetMemoAck() != nil:
		return fmt.Sprint("memo ", r.GetMemoAck().GetRef().GetNodeId())
	case r.GetTriggerRunsAck() != nil:
		words := []string{"children"}
		for _, e := range r.GetTriggerRunsAck().GetRunEntries() {
			words = append(words, strconv.FormatInt(e.GetNodeId(), 10))
		}
		return strings.Join(words, " ")
	case r.GetEntryCompleted().GetIsFailure():
		return fmt.Sprint("failure ", r.GetEntryCompleted().GetRef().GetNodeId())
	case r.GetEntryCompleted() != nil:
		return fmt.Sprint("result ", r.GetEntryCompleted().GetRef().GetNodeId())
	case r.GetEvictionAck() != nil:
		return fmt.Sprint("evicted ", r.GetEvictionAck().GetInvocationCount())
	case r.GetServerEvict() != nil:
		return fmt.Sprint("stop ", r.GetServerEvict().GetInvocationCount())
	case r.GetError() != nil:
		return "error"
	}
	return r.String()
}

// wantFrames stops the test unless exactly these frames have arrived, and returns them. No time passes.
func (w *durableWorker) wantFrames(want ...string) []*compatv1.DurableTaskResponse {
	w.t.Helper()
	frames, got := w.frames.Arrived(w.t), []string(nil)
	for _, r := range frames {
		got = append(got, describeFrame(r))
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("the worker has received %q, want %q: %v", got, want, frames)
	}
	return frames
}

// wantFrameAfter waits for the next frame, which must arrive after the delay, at the next check of the stream.
func (w *durableWorker) wantFrameAfter(delay time.Duration, want string) {
	w.t.Helper()
	testkit.TakesBetween(w.t, delay, delay+time.Second, func() {
		if got := describeFrame(w.next()); got != want {
			w.t.Fatalf("the worker has received %q, want %q", got, want)
		}
	})
	synctest.Wait()
}

func memoFrame(a *compat.AssignedAction, key string) *compatv1.DurableTaskRequest {
	return &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{
		InvocationCount: a.GetDurableTaskInvocationCount(), DurableTaskExternalId: a.GetTaskRunExternalId(), Key: []byte(key),
	}}}
}

func childrenFrame(a *compat.AssignedAction, runs ...*compatv1.TriggerWorkflowRequest) *compatv1.DurableTaskRequest {
	return &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{
		InvocationCount: a.GetDurableTaskInvocationCount(), DurableTaskExternalId: a.GetTaskRunExternalId(), TriggerOpts: runs,
	}}}
}

// newChild returns the request for a child run that differs from all others.
func newChild() *compatv1.TriggerWorkflowRequest {
	return &compatv1.TriggerWorkflowRequest{Name: "child", ChildKey: new(uuid.NewString())}
}

func evictFrame(a *compat.AssignedAction) *compatv1.DurableTaskRequest {
	return &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_EvictInvocation{EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{
		InvocationCount: a.GetDurableTaskInvocationCount(), DurableTaskExternalId: a.GetTaskRunExternalId(),
	}}}
}

func stepRef(a *compat.AssignedAction, node int64) *compatv1.DurableEventLogEntryRef {
	return &compatv1.DurableEventLogEntryRef{
		DurableTaskExternalId: a.GetTaskRunExternalId(), InvocationCount: a.GetDurableTaskInvocationCount(), BranchId: 1, NodeId: node,
	}
}

func (w *durableWorker) cancel(id string) {
	w.t.Helper()
	w.cluster.Propose(w.t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(w.cluster.Tenant), Ids: []string{id}}}})
}

func TestResultOfStepArrivesAtOnce(t *testing.T) {
	type takeStep func(w *durableWorker, remote *transporttest.Client, a *compat.AssignedAction) (end func())
	event := func(expression string) takeStep {
		return func(w *durableWorker, remote *transporttest.Client, a *compat.AssignedAction) func() {
			w.send(waitFrame(a.GetTaskRunExternalId(), 1, expression))
			w.next()
			return func() {
				if _, err := remote.Events.Push(w.t.Context(), &compat.PushEventRequest{Key: "e", Payload: `{"a":1}`}); err != nil {
					w.t.Fatal(err)
				}
			}
		}
	}
	child := func(end func(w *durableWorker, reports *transporttest.Stream, child *compat.AssignedAction)) takeStep {
		return func(w *durableWorker, remote *transporttest.Client, a *compat.AssignedAction) func() {
			w.tasks.Arrived(w.t) // drop the cancellations of earlier children
			w.send(childrenFrame(a, newChild()))
			w.next()
			task := w.tasks.Next(w.t)
			return func() { end(w, w.tasks.ReportingTo(remote), task) }
		}
	}
	for name, c := range map[string]struct {
		step takeStep
		want string
	}{
		"a sleep": {func(w *durableWorker, _ *transporttest.Client, a *compat.AssignedAction) func() {
			w.sleep(a, "1s")
			return func() { w.cluster.Advance(time.Second) }
		}, "result"},
		"an event":                    {event(""), "result"},
		"an event with an expression": {event("input.a == 1"), "result"},
		"a child completes":           {child(func(w *durableWorker, s *transporttest.Stream, a *compat.AssignedAction) { s.Completed(w.t, a, "{}") }), "result"},
		"a child fails":               {child(func(w *durableWorker, s *transporttest.Stream, a *compat.AssignedAction) { s.Failed(w.t, a, "x") }), "failure"},
		"a child is cancelled": {child(func(w *durableWorker, _ *transporttest.Stream, a *compat.AssignedAction) {
			w.cancel(a.GetWorkflowRunId())
		}), "failure"},
	} {
		for how, deliver := range deliveries {
			for _, sdk := range []compat.SDKS{compat.SDKS_GO, compat.SDKS_PYTHON} {
				t.Run(fmt.Sprint(name, "/", how, "/", sdk), func(t *testing.T) {
					testkit.AtOnce(t, func(t *testing.T) {
						w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 2}), sdk)
						remote, tasks := w.cluster.Nodes[1].Client(t), []*compat.AssignedAction{w.startTask(), w.startTask()}
						for step := int64(1); step <= rounds; step++ {
							var ends []func()
							for _, a := range tasks {
								if ends = append(ends, c.step(w, remote, a)); sdk == compat.SDKS_PYTHON {
									w.askForResult(stepRef(a, step))
								}
							}
							w.wantFrames()
							deliver(w.cluster.Nodes[0], func() { ends[0](); ends[1]() })
							want := fmt.Sprint(c.want, " ", step)
							got := w.wantFrames(want, want)
							if a, b := got[0].GetEntryCompleted().GetRef(), got[1].GetEntryCompleted().GetRef(); a.GetDurableTaskExternalId() == b.GetDurableTaskExternalId() {
								t.Fatalf("got %v, want one result for each task", got)
							}
						}
					})
				})
			}
		}
	}
}

// The stream watches runs. When one task of a run ends, the stream must keep watching the run for the others.
func TestSecondDurableTaskOfRunGetsItsResults(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		flow := workflowWithTasks("pair", "a", "b")
		for _, task := range flow.GetTasks() {
			task.IsDurable, task.Action, task.Timeout = true, "agent:agent", "24h"
		}
		w.client.PutWorkflow(t, flow)
		for first := range 2 {
			w.client.Trigger(t, triggerRequest("pair", "{}"))
			tasks := []*compat.AssignedAction{w.tasks.Next(t), w.tasks.Next(t)}
			w.sleep(tasks[first], "1s")
			w.sleep(tasks[1-first], "2s")
			for _, a := range []*compat.AssignedAction{tasks[first], tasks[1-first]} {
				w.cluster.Advance(time.Second)
				if got := w.wantFrames("result 1")[0].GetEntryCompleted().GetRef(); got.GetDurableTaskExternalId() != a.GetTaskRunExternalId() {
					t.Errorf("got the result for %v, want the result for the task %s", got, a.GetTaskName())
				}
				w.tasks.Completed(t, a, "{}")
				w.wantFrames()
			}
		}
	})
}

func TestChildrenOfOneStepReturnInOrderOfTheirEnds(t *testing.T) {
	for how, deliver := range deliveries {
		t.Run(how, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 2}), compat.SDKS_GO)
				a := w.startTask()
				w.send(childrenFrame(a, newChild(), triggerRequest("child", "[]")))
				if text := w.wantFrames("error")[0].GetError().GetErrorMessage(); !strings.HasPrefix(text, "trigger_opts[1].input ") {
					t.Errorf("got the error %q, want one for the input of the second child", text)
				}
				w.send(childrenFrame(a, newChild(), newChild(), newChild()))
				entries := w.wantFrames("children 1 2 3")[0].GetTriggerRunsAck().GetRunEntries()
				children, reports := map[string]*compat.AssignedAction{}, w.tasks.ReportingTo(w.cluster.Nodes[1].Client(t))
				for _, child := range w.tasks.Arrived(t) {
					children[child.GetWorkflowRunId()] = child
				}
				deliver(w.cluster.Nodes[0], func() {
					reports.Completed(t, children[entries[2].GetWorkflowRunExternalId()], `{"n":3}`)
					reports.Failed(t, children[entries[0].GetWorkflowRunExternalId()], "no paper")
					reports.Completed(t, children[entries[1].GetWorkflowRunExternalId()], `{"n":2}`)
				})
				got := w.wantFrames("result 3", "failure 1", "result 2")
				if a, b := got[0].GetEntryCompleted().GetPayload(), got[2].GetEntryCompleted().GetPayload(); string(a) != `{"n":3}` || string(b) != `{"n":2}` {
					t.Errorf("the children 3 and 2 returned %s and %s", a, b)
				}
			})
		})
	}
}

func TestQueuedStepsAreAnsweredInOrderAfterElection(t *testing.T) {
	const election = 40 * time.Second
	testkit.Within(t, 2*election, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		for _, want := range [][]string{{"memo 1", "error", "wait 2", "children 3"}, {"memo 4", "error", "wait 5", "children 6"}} {
			w.cluster.SetLeader(false)
			w.send(memoFrame(a, "k"))
			w.send(childrenFrame(a))
			w.send(waitFrame(a.GetTaskRunExternalId(), 1, ""))
			w.send(childrenFrame(a, newChild()))
			time.Sleep(election)
			w.wantFrames()
			w.cluster.SetLeader(true)
			w.wantFrames(want...)
		}
	})
}

func TestLaggingNodeAcceptsStepAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 2}), compat.SDKS_GO)
		w.connectTo(1)
		w.client = w.cluster.Nodes[0].Client(t)
		for range rounds {
			w.cluster.Nodes[1].Lag()
			w.sleep(w.startTask(), "1s")
			w.wantFrames()
			w.cluster.Advance(time.Second)
			w.wantFrames("result 1")
		}
	})
}

func TestEveryEntryOfWorkerStatusIsHandled(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		var tasks []*compat.AssignedAction
		for range 2 {
			a := w.startTask()
			w.send(childrenFrame(a, newChild(), newChild()))
			w.wantFrames("children 1 2")
			for _, child := range w.tasks.Arrived(t) {
				w.tasks.Completed(t, child, "{}")
			}
			tasks = append(tasks, a)
		}
		w.wantFrames() // this SDK must ask for the results of children
		unknownTask := &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: noSuchID, InvocationCount: 1}
		w.askForResult(unknownTask, stepRef(tasks[0], 9), stepRef(tasks[0], 1), stepRef(tasks[0], 2), stepRef(tasks[1], 1), stepRef(tasks[1], 2))
		w.wantFrames("result 1", "result 2", "result 1", "result 2")
	})
}

func TestResultIsRepeatedWheneverWorkerAsksAgain(t *testing.T) {
	const pause = 15 * time.Second // longer than the delays after which other workers get a result again
	testkit.Within(t, rounds*pause, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.startTask()
		refs := []*compatv1.DurableEventLogEntryRef{w.sleep(a, "2s"), w.sleep(a, "1s")}
		w.askForResult(refs...)
		w.wantFrames()
		w.cluster.Advance(2 * time.Second)
		w.wantFrames("result 2", "result 1")
		for range rounds {
			w.askForResult(refs...) // the request may have crossed the results on their way
			time.Sleep(pause)
			w.wantFrames()
			w.askForResult(refs...)
			w.wantFrames("result 2", "result 1")
		}
	})
}

func TestEachUnconfirmedResultIsRepeatedTwice(t *testing.T) {
	const quiet = 30 * time.Second
	testkit.Within(t, 2*(14*time.Second+quiet), func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		for _, result := range []string{"result 1", "result 2"} {
			w.sleep(a, "1s")
			time.Sleep(time.Millisecond)
			w.cluster.Advance(time.Second)
			w.wantFrames(result)
			w.wantFrameAfter(time.Second, result)
			w.wantFrameAfter(10*time.Second, result)
			time.Sleep(quiet)
			w.wantFrames()
		}
	})
}

func TestResultsFollowWorkerFromNodeToNode(t *testing.T) {
	for _, sdk := range []compat.SDKS{compat.SDKS_GO, compat.SDKS_PYTHON} {
		t.Run(sdk.String(), func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 3}), sdk)
				for _, node := range []int{1, 2, 0, 0} {
					// Each task waits twice. One wait ends while the worker has no stream, the other after it has connected again.
					tasks := []*compat.AssignedAction{w.startTask(), w.startTask()}
					var refs []*compatv1.DurableEventLogEntryRef
					for _, a := range tasks {
						refs = append(refs, w.sleep(a, "1s"), w.sleep(a, "2s"))
					}
					_ = w.steps.CloseSend()
					_ = w.frames.WaitForEnd()
					w.cluster.Advance(time.Second)
					if w.connectTo(node); sdk == compat.SDKS_PYTHON {
						w.wantFrames()
						w.askForResult(refs...)
						w.wantFrames("evicted 1", "evicted 1", "result 1", "result 1") // the worker may have asked for evictions
					} else {
						w.wantFrames("result 1", "result 1")
					}
					w.cluster.Advance(time.Second)
					w.wantFrames("result 2", "result 2")
					for _, a := range tasks {
						w.tasks.Completed(t, a, "{}")
					}
				}
			})
		})
	}
}

const replayTime = time.Millisecond

// replay takes the first steps of a resumed task again. They are sleeps that have ended, so each returns at once.
func (w *durableWorker) replay(a *compat.AssignedAction, steps int) {
	w.t.Helper()
	for step := 1; step <= steps; step++ {
		w.sleep(a, "1h")
		w.wantFrames(fmt.Sprint("result ", step))
	}
	time.Sleep(replayTime) // the next step must be later than these results, to show that the task has received them
}

func TestTaskIsEvictedAgainAndAgain(t *testing.T) {
	testkit.Within(t, rounds*(time.Second+replayTime), func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		attempts := []*compat.AssignedAction{w.startTask()}
		for round := 1; round <= rounds; round++ {
			a := attempts[round-1]
			w.sleep(a, "1h")
			w.send(evictFrame(a))
			w.wantFrames(fmt.Sprint("evicted ", round))
			w.tasks.WantNothing(t)
			w.cluster.Advance(time.Hour)
			testkit.Takes(t, time.Second, func() { a = w.tasks.Next(t) }) // the SDK needs this time to stop the earlier invocation
			if a.GetDurableTaskInvocationCount() != int32(round+1) || a.GetRetryCount() != 0 {
				t.Fatalf("after eviction %d, the worker gets %v", round, a)
			}
			w.replay(a, round)
			attempts = append(attempts, a)
		}
		for _, old := range attempts[:rounds] {
			w.tasks.Failed(t, old, "stopped")
			w.send(waitFrame(old.GetTaskRunExternalId(), old.GetDurableTaskInvocationCount(), ""))
			w.wantFrames(fmt.Sprint("stop ", old.GetDurableTaskInvocationCount()))
		}
		w.tasks.Completed(t, attempts[rounds], "{}")
		wantTaskStatus(t, w.cluster, attempts[rounds], state.Completed)
	})
}

// If the result of a step crosses the request for the eviction, the task has not seen the result, and must not wait for another.
func TestTaskThatMayLackResultIsResumedAfterEviction(t *testing.T) {
	for since, want := range map[time.Duration]state.Status{2*time.Second - time.Nanosecond: state.Assigned, 2 * time.Second: state.Evicted} {
		testkit.Within(t, since, func(t *testing.T) {
			w := newDurableWorker(t, compat.SDKS_PYTHON)
			a := w.startTask()
			w.sleep(a, "1h")
			w.sleep(a, "0s")
			a = w.restart(a)
			w.askForResult(w.sleep(a, "1h"), w.sleep(a, "0s"))
			w.wantFrames("result 2")
			time.Sleep(since)
			synctest.Wait() // for the check that the stream makes once a second
			w.send(evictFrame(a))
			w.wantFrames("evicted 2")
			wantTaskStatus(t, w.cluster, a, want)
		})
	}
}

// Otherwise, a task that never awaits its child would return to its worker after each eviction.
func TestChildThatIsNotAwaitedDoesNotResumeEvictedTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.startTask()
		w.send(childrenFrame(a, newChild()))
		w.wantFrames("children 1")
		w.tasks.Completed(t, w.tasks.Next(t), "{}")
		w.askForResult(w.sleep(a, "1h"))
		w.send(evictFrame(a))
		w.wantFrames("evicted 1")
		wantTaskStatus(t, w.cluster, a, state.Evicted)
	})
}

func TestNewBranchGetsOnlyResultsOfItsOwnSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		for _, result := range []string{"result 1", "result 2"} {
			w.sleep(a, "0s")
			w.wantFrames(result)
		}
		w.tasks.Completed(t, a, "{}")
		if _, err := w.client.Admin.BranchDurableTask(t.Context(), &compatv1.BranchDurableTaskRequest{TaskExternalId: a.GetTaskRunExternalId(), NodeId: 2}); err != nil {
			t.Fatal(err)
		}
		w.frames.Arrived(t)
		a = w.tasks.Next(t)
		w.sleep(a, "0s")
		w.wantFrames("result 1")
		w.sleep(a, "1m")
		w.wantFrames()
		w.cluster.Advance(time.Minute)
		if got := w.wantFrames("result 2")[0].GetEntryCompleted().GetRef(); got.GetBranchId() != 2 {
			t.Errorf("got the result of %v, want step 2 of branch 2", got)
		}
	})
}

func TestResultsArriveAfterFailedEviction(t *testing.T) {
	const patience = 50 * time.Second
	testkit.Within(t, patience, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		w.sleep(a, "1s")
		w.cluster.SetLeader(false)
		w.send(evictFrame(a))
		w.wantFrameAfter(patience, "error")
		w.cluster.SetLeader(true)
		w.cluster.Advance(time.Second)
		w.wantFrames("result 1")
	})
}

func TestEvictionsCompleteDrainAndTasksResumeElsewhere(t *testing.T) {
	testkit.Within(t, 2*2*replayTime, func(t *testing.T) {
		w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 3}), compat.SDKS_GO)
		tasks := []*compat.AssignedAction{w.startTask(), w.startTask()}
		for move := 1; move <= 2; move++ {
			for _, a := range tasks {
				w.sleep(a, "1h")
			}
			w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
				TenantId: string(w.cluster.Tenant), WorkerId: string(w.id), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
			}}})
			for i, a := range tasks {
				w.send(evictFrame(a))
				w.wantFrames(fmt.Sprint("evicted ", move))
				if worker, _ := w.cluster.View().Worker(w.id); worker.Drained != (i == len(tasks)-1) {
					t.Fatalf("move %d: after eviction %d of %d, drained is %t", move, i+1, len(tasks), worker.Drained)
				}
			}
			drained := w
			w = newDurableWorkerAt(t, w.cluster, move, compat.SDKS_GO)
			w.tasks.WantNothing(t)
			w.cluster.Advance(time.Hour)
			if tasks = w.tasks.Arrived(t); len(tasks) != 2 {
				t.Fatalf("move %d: the new worker gets %v, want both tasks", move, tasks)
			}
			for _, a := range tasks {
				w.replay(a, move)
			}
			drained.tasks.WantNothing(t)
			drained.wantFrames()
		}
	})
}

func TestEachCancelledTaskIsStoppedAfterASecond(t *testing.T) {
	testkit.Within(t, rounds*2*time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_RUBY)
		for range rounds {
			tasks := []*compat.AssignedAction{w.startTask(), w.startTask()}
			for _, a := range tasks {
				w.sleep(a, "1h")
				w.cancel(a.GetWorkflowRunId())
			}
			w.wantFrameAfter(time.Second, "stop 1")
			w.wantFrames("stop 1")
		}
	})
}

func TestReplacedInvocationIsStoppedAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		tasks := []*compat.AssignedAction{w.startTask(), w.startTask()}
		refs := []*compatv1.DurableEventLogEntryRef{w.sleep(tasks[0], "1h"), w.sleep(tasks[1], "1h")}
		w.cluster.LoseLease(t, w.id, "not heard of")
		w.wantFrames("stop 1", "stop 1")
		w.askForResult(refs...) // as if these frames had been lost
		w.wantFrames("stop 1", "stop 1")
	})
}

func TestEachIsolationGetsTheWholePatience(t *testing.T) {
	const patience, short, pause = 15 * time.Second, 14 * time.Second, 2 * time.Second
	testkit.Within(t, 2*(short+pause)+patience+time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		hub := w.cluster.Nodes[0].Hub
		for range 2 {
			hub.SetIsolated(true)
			time.Sleep(short)
			hub.SetIsolated(false)
			time.Sleep(pause)
			w.frames.WantNothing(t)
		}
		hub.SetIsolated(true)
		testkit.TakesBetween(t, patience, patience+time.Second, func() {
			transporttest.WantError(t, w.frames.WaitForEnd(), transporttest.Error{Code: codes.Unavailable, Is: session.ErrIsolated})
		})
	})
}

// restart makes the cluster start the next attempt of a durable task, and returns it.
func (w *durableWorker) restart(a *compat.AssignedAction) *compat.AssignedAction {
	w.t.Helper()
	w.tasks.Failed(w.t, a, "crashed")
	if _, err := w.client.Admin.ReplayTasks(w.t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: []string{a.GetTaskRunExternalId()}}); err != nil {
		w.t.Fatal(err)
	}
	w.frames.Arrived(w.t)
	return w.tasks.Next(w.t)
}

func TestLaterAttemptsGetStoredResultsAtOnceAndInTheSameOrder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a, children := w.startTask(), []*compatv1.TriggerWorkflowRequest{newChild(), newChild()}
		w.send(memoFrame(a, "k"))
		w.send(memoValueFrame(stepRef(a, 1), []byte("7")))
		w.wantFrames("memo 1", "result 1")
		w.send(childrenFrame(a, children...))
		for _, child := range w.wantFrames("children 2 3")[0].GetTriggerRunsAck().GetRunEntries() {
			w.cancel(child.GetWorkflowRunExternalId())
		}
		w.wantFrames("failure 2", "failure 3")
		w.tasks.Arrived(t)
		w.sleep(a, "2s")
		w.sleep(a, "1s")
		w.cluster.Advance(2 * time.Second)
		w.wantFrames("result 5", "result 4")
		for range 2 {
			a = w.restart(a)
			w.send(memoFrame(a, "k"))
			if ack := w.wantFrames("memo 1", "result 1")[0].GetMemoAck(); !ack.GetMemoAlreadyExisted() || string(ack.GetMemoResultPayload()) != "7" {
				t.Errorf("the memo is answered with %v, want its value", ack)
			}
			w.send(childrenFrame(a, children...))
			w.wantFrames("children 2 3", "failure 2", "failure 3")
			w.sleep(a, "2s")
			w.wantFrames() // step 5 has ended first
			w.sleep(a, "1s")
			w.wantFrames("result 5", "result 4")
		}
	})
}

func TestTaskIsResumedIfResultStillWaitsForBudgetAtEviction(t *testing.T) {
	testkit.Within(t, 2*busyTime, func(t *testing.T) {
		e := newBudgetEnv(t)
		e.sleep(e.task, "1h")
		e.send(childrenFrame(e.task, newChild()))
		e.next()
		child := e.tasks.Next(t)
		defer e.takePermit()()
		e.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
			TenantId: string(e.cluster.Tenant), TaskRunId: child.GetTaskRunExternalId(), Output: []byte(largeObject(cpubudget.LargePayload)),
		}}})
		time.Sleep(2 * busyTime)
		e.send(evictFrame(e.task))
		synctest.Wait()
		if task, _ := e.cluster.View().TaskRun(state.TaskRunID(e.task.GetTaskRunExternalId())); task.Attempt != 1 || task.Status != state.Assigned {
			t.Errorf("the task is %s at attempt %d, want the next attempt assigned", task.Status, task.Attempt)
		}
	})
}

func TestWrongSecondConditionRefusesWait(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		event := func(key, expression string) *compatv1.UserEventMatchCondition {
			return &compatv1.UserEventMatchCondition{UserEventKey: key, Base: &compatv1.BaseMatchCondition{Expression: expression}}
		}
		sleeps := []*compatv1.SleepMatchCondition{{SleepFor: "1s"}, {SleepFor: "soon"}}
		for field, conditions := range map[string]*compatv1.DurableEventListenerConditions{
			"sleep_conditions[1].sleep_for":            {SleepConditions: sleeps},
			"user_event_conditions[1].user_event_key":  {UserEventConditions: []*compatv1.UserEventMatchCondition{event("e", ""), event("", "")}},
			"user_event_conditions[1].base.expression": {SleepConditions: sleeps[:1], UserEventConditions: []*compatv1.UserEventMatchCondition{event("e", ""), event("e", "input.")}},
		} {
			w.wantStepError(conditionsFrame(a, conditions), ordinaryError, "wait_for_conditions."+field)
		}
	})
}

func TestLaggingNodeAcceptsReportOfResumedTask(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 2}), compat.SDKS_GO)
		a := w.startTask()
		w.cluster.Nodes[1].Lag()
		w.sleep(a, "1h")
		w.send(evictFrame(a))
		w.wantFrames("evicted 1")
		w.cluster.Advance(time.Hour)
		w.tasks.ReportingTo(w.cluster.Nodes[1].Client(t)).Completed(t, w.tasks.Next(t), "{}")
		wantTaskStatus(t, w.cluster, a, state.Completed)
	})
}
