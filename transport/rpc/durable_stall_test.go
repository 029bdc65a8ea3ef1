package rpc_test

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func (w *durableWorker) taskRun(a *compat.AssignedAction) *state.TaskRun {
	return w.cluster.View().MustTaskRun(state.TaskRunID(a.GetTaskRunExternalId()))
}

func (w *durableWorker) wantHold(a *compat.AssignedAction, want cause.Code) {
	w.t.Helper()
	t := w.taskRun(a)
	if hold := w.cluster.View().HoldOf(t); t.Status != state.Evicted || hold == nil || hold.Code != want {
		w.t.Fatalf("the task is %s with the hold %v, want EVICTED with %s", t.Status, hold, want)
	}
}

// resume queues an evicted task, and returns its next attempt.
func (w *durableWorker) resume(a *compat.AssignedAction) *compat.AssignedAction {
	w.t.Helper()
	w.cluster.Propose(w.t, &limpetv1.Command{Kind: &limpetv1.Command_RestoreTask{RestoreTask: &limpetv1.RestoreTask{
		TenantId: string(w.cluster.Tenant), TaskRunId: a.GetTaskRunExternalId(),
	}}})
	for {
		if next := w.tasks.Next(w.t); next.GetActionType() == compat.ActionType_START_STEP_RUN && next.GetTaskRunExternalId() == a.GetTaskRunExternalId() {
			return next
		}
	}
}

func (w *durableWorker) evict(a *compat.AssignedAction) {
	w.t.Helper()
	w.send(evictFrame(a))
	if got := w.next(); got.GetEvictionAck() == nil {
		w.t.Fatalf("the eviction is answered with %v", got)
	}
}

func (w *durableWorker) setMode(mode limpetv1.WorkerMode) {
	w.cluster.Propose(w.t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
		TenantId: string(w.cluster.Tenant), WorkerId: string(w.id), Mode: mode,
	}}})
}

// raceWithChild opens a sleep, and starts a child run that ends before the sleep. The worker asks only for the sleep.
func (w *durableWorker) raceWithChild(child *compatv1.TriggerWorkflowRequest) *compat.AssignedAction {
	w.t.Helper()
	a := w.startTask()
	w.askForResult(w.sleep(a, "1m"))
	w.send(childrenFrame(a, child))
	w.wantFrames("children 2")
	w.tasks.Completed(w.t, w.tasks.Next(w.t), "{}")
	w.cluster.Advance(time.Minute)
	w.wantFrames()
	return a
}

func TestWinnerOfRaceDoesNotDependOnSpeedOfWorker(t *testing.T) {
	const slow = 40 * time.Second
	testkit.Within(t, 4*slow, func(t *testing.T) {
		w, child := newDurableWorker(t, compat.SDKS_PYTHON), newChild()
		a := w.raceWithChild(child)
		time.Sleep(slow)
		w.wantFrames()
		w.askForResult(stepRef(a, 2))
		w.wantFrames("result 2", "result 1")

		a = w.restart(a)
		w.askForResult(w.sleep(a, "1m"))
		for range 8 {
			time.Sleep(slow / 8)
			w.askForResult(stepRef(a, 1))
		}
		w.send(childrenFrame(a, child))
		w.wantFrames("children 2")
		// The worker is blocked, and sends its list before it reads the answer.
		w.askForResult(stepRef(a, 1))
		time.Sleep(slow)
		w.askForResult(stepRef(a, 1))
		w.wantFrames()
		w.askForResult(stepRef(a, 2))
		w.wantFrames("result 2", "result 1")
	})
}

// Otherwise, the branch that gets the result could take its next step before the other branch.
func TestResultWaitsForStepsThatCameBeforeIt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		w.sleep(a, "1s")
		w.sleep(a, "1h")
		w.cluster.Advance(time.Second)
		w.wantFrames("result 1")
		w.sleep(a, "2h")
		a = w.restart(a)
		w.sleep(a, "1s")
		w.wantFrames()
		w.sleep(a, "1h")
		w.wantFrames("result 1")
	})
}

func TestResultPassesChildThatTwoListsLeaveOut(t *testing.T) {
	testkit.Within(t, 8*time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.raceWithChild(newChild())
		w.askForResult(stepRef(a, 1))
		time.Sleep(5 * time.Second)
		w.askForResult(stepRef(a, 1))
		w.wantFrameAfter(time.Second, "result 1")
	})
}

// With a short ttl, no attempt would stay long enough for two lists.
func TestResultPassesChildThatEvictedAttemptLeftOut(t *testing.T) {
	testkit.Within(t, 8*time.Second, func(t *testing.T) {
		w, child := newDurableWorker(t, compat.SDKS_PYTHON), newChild()
		a := w.raceWithChild(child)
		for range state.SurelyUnasked {
			time.Sleep(2 * time.Second)
			w.wantFrames()
			w.evict(a)
			a = w.resume(a)
			w.askForResult(w.sleep(a, "1m"))
			w.send(childrenFrame(a, child))
			w.wantFrames("children 2")
		}
		w.wantFrameAfter(time.Second/2, "result 1")
	})
}

// A ttl can be shorter than the time that a request may be on its way. Then no attempt stays until that time is over.
func TestResultPassesChildAlthoughEachAttemptIsShort(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		w, child := newDurableWorker(t, compat.SDKS_PYTHON), newChild()
		a := w.raceWithChild(child)
		for _, stay := range []time.Duration{2 * time.Second, 2 * time.Second, time.Second / 4, time.Second / 4} {
			time.Sleep(stay)
			w.wantFrames()
			w.evict(a)
			a = w.resume(a)
			w.askForResult(w.sleep(a, "1m"))
			w.send(childrenFrame(a, child))
			if got := describeFrame(w.next()); got != "children 2" {
				t.Fatalf("the worker has received %q, want the answer to its step", got)
			}
		}
		w.wantFrames("result 1")
	})
}

// On an overloaded machine, lists from before the answer keep arriving for seconds.
func TestResultPassesNoStepWhoseRequestIsLate(t *testing.T) {
	for sdk, lag := range map[compat.SDKS]time.Duration{compat.SDKS_PYTHON: 5 * time.Second, compat.SDKS_TYPESCRIPT: 0} {
		testkit.Within(t, 30*time.Second, func(t *testing.T) {
			w := newDurableWorker(t, sdk)
			earlier := w.sleep(w.startTask(), "1h")
			time.Sleep(lag)
			w.askForResult(earlier)
			a := w.raceWithChild(newChild())
			for range 20 {
				w.askForResult(stepRef(a, 1))
				time.Sleep(time.Second)
			}
			w.wantFrames()
			w.askForResult(stepRef(a, 2))
			w.wantFrames("result 2", "result 1")
		})
	}
}

// The loser of a race stays open, so the ttl can end between any two steps of the winner.
func TestEvictionBetweenTwoStepsQueuesTask(t *testing.T) {
	for name, step := range map[string]func(*durableWorker, *compat.AssignedAction){
		"memo": func(w *durableWorker, a *compat.AssignedAction) { w.send(memoFrame(a, "k")) },
		"refusal": func(w *durableWorker, a *compat.AssignedAction) {
			w.send(childrenFrame(a, triggerRequest("nowhere", "{}")))
		},
		"child": func(w *durableWorker, a *compat.AssignedAction) { w.send(childrenFrame(a, newChild())) },
	} {
		for quiet, mustWait := range map[time.Duration]bool{time.Second: false, 2 * time.Second: true} {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_PYTHON)
				a := w.startTask()
				w.askForResult(w.sleep(a, "1h"))
				time.Sleep(30 * time.Second)
				step(w, a)
				w.next()
				time.Sleep(quiet)
				w.evict(a)
				if got := w.taskRun(a).Status; (got == state.Evicted) != mustWait {
					t.Errorf("%v after a %s, the eviction leaves the task %s", quiet, name, got)
				}
			})
		}
	}
}

// In Go, a goroutine may still work with the result of one child run while another goroutine awaits the next one.
func TestEvictionAfterFirstChildOfCallDependsOnSDK(t *testing.T) {
	for sdk, mustWait := range map[compat.SDKS]bool{compat.SDKS_GO: false, compat.SDKS_PYTHON: true} {
		testkit.Within(t, time.Minute, func(t *testing.T) {
			w := newDurableWorker(t, sdk)
			a := w.startTask()
			w.send(childrenFrame(a, newChild(), newChild()))
			w.next()
			w.askForResult(stepRef(a, 1), stepRef(a, 2))
			w.tasks.Completed(t, w.tasks.Next(t), "{}")
			w.next()
			time.Sleep(5 * time.Second)
			w.frames.Arrived(t)
			w.evict(a)
			if got := w.taskRun(a).Status; (got == state.Evicted) != mustWait {
				t.Errorf("with %s, the eviction leaves the task %s", sdk, got)
			}
		})
	}
}

func TestRepeatedStepOfEndedAttemptGetsNoAnswer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_TYPESCRIPT)
		a := w.startTask()
		frame := memoFrame(a, "k")
		frame.RequestId = "repeated by an agent"
		w.send(frame)
		w.wantFrames("memo 1")
		w.restart(a)
		w.send(frame)
		for _, got := range w.frames.Arrived(t) {
			if got.GetServerEvict() == nil {
				t.Errorf("the ended attempt gets %v, want only stops", got)
			}
		}
	})
}

func TestEvictionOfEndedAttemptGetsItsAnswer(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		cancelled, replaced, unknown := w.startTask(), w.startTask(), &compat.AssignedAction{TaskRunExternalId: noSuchID, DurableTaskInvocationCount: new(int32(1))}
		w.cancel(cancelled.GetWorkflowRunId())
		w.tasks.Arrived(t)
		w.restart(replaced)
		for _, a := range []*compat.AssignedAction{cancelled, replaced, unknown} {
			w.evict(a)
		}
	})
}

func TestFailedWaitNeverLooksSuccessful(t *testing.T) {
	for sdk, want := range map[compat.SDKS]string{
		compat.SDKS_GO: "failure 1", compat.SDKS_PYTHON: "stop 1", compat.SDKS_TYPESCRIPT: "stop 1", compat.SDKS_RUBY: "stop 1",
	} {
		// The first payload is too large for the state, and the second one for the worker.
		for _, size := range []int{5 << 20, 5000} {
			testkit.Within(t, time.Second, func(t *testing.T) {
				w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{MaxMessage: 4096}), sdk)
				a := w.startTask()
				w.send(waitFrame(a.GetTaskRunExternalId(), 1, ""))
				w.askForResult(w.next().GetWaitForAck().GetRef())
				w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
					TenantId: string(w.cluster.Tenant), Events: []*limpetv1.Event{{Id: noSuchID, Key: "e", Payload: []byte(largeObject(size))}},
				}}})
				w.wantFrames(want)
				if got := w.taskRun(a).Status; (got == state.Failed) == (sdk == compat.SDKS_GO) {
					t.Errorf("%s, %d bytes: the task is %s", sdk, size, got)
				}
			})
		}
	}
}

// The SDK has continued with the value, and would take an error for the answer to its next step.
func TestMemoThatCannotBeStoredFailsTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{MaxMessage: 4096}), compat.SDKS_PYTHON)
		a := w.startTask()
		w.send(memoFrame(a, "k"))
		w.send(memoValueFrame(stepRef(a, 1), make([]byte, 3500)))
		w.wantFrames("memo 1", "stop 1")
		wantTaskStatus(t, w.cluster, a, state.Failed)
	})
}

func TestEveryAttemptGetsTheSameRefusal(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		for range rounds {
			w.wantStepError(childrenFrame(a, triggerRequest("late", "{}")), ordinaryError, "name")
			w.sleep(a, "1h")
			w.client.PutWorkflow(t, oneTaskWorkflow("late"))
			a = w.restart(a)
		}
	})
}

func TestStepWaitsForRoom(t *testing.T) {
	testkit.Within(t, 15*time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveRuns: 2}}}})
		a := w.startTask()
		frame := childrenFrame(a, newChild(), newChild(), newChild())
		frame.RequestId = "repeated by an agent"
		w.send(frame)
		for range 2 {
			w.wantFrames()
			w.tasks.Completed(t, w.tasks.Next(t), "{}")
		}
		if got := describeFrame(w.next()); got != "children 1 2 3" {
			t.Fatalf("the worker has received %q, want all three children", got)
		}
		w.wantFrames("result 1", "result 2")
		w.send(frame)
		w.wantFrames("children 1 2 3")

		w.send(childrenFrame(a, newChild()))
		for got := ""; got != "stop 1"; {
			if got = describeFrame(w.next()); got == "error" {
				t.Fatal("the task gets an error")
			}
		}
		w.wantHold(a, cause.StepWaitsForRoom)
	})
}

// holdTwice returns a trial of a task that has stored a sleep of an hour. The attempts before it took the early step.
func (w *durableWorker) holdTwice(early func(*compat.AssignedAction) *compatv1.DurableTaskRequest) *compat.AssignedAction {
	w.t.Helper()
	a := w.startTask()
	w.sleep(a, "1h")
	w.evict(a)
	for _, stop := range []string{"stop 2", "stop 3"} {
		a = w.resume(a)
		w.send(early(a))
		w.wantFrames(stop)
		w.wantHold(a, cause.CodeChanged)
	}
	return w.resume(a)
}

func TestChangedCodeIsHeldAndStartsNothing(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		w, child := newDurableWorker(t, compat.SDKS_PYTHON), newChild()
		a := w.holdTwice(func(a *compat.AssignedAction) *compatv1.DurableTaskRequest { return childrenFrame(a, child) })
		w.send(childrenFrame(a, child))
		w.wantFrames("children 16385")
		w.wantFrameAfter(10*time.Second, "stop 4")
		w.wantHold(a, cause.CodeChanged)
		if n := w.cluster.View().CountChildRuns(w.taskRun(a).ID); n != 0 {
			t.Errorf("%d child runs have started", n)
		}
		// This is the earlier code again.
		a = w.resume(a)
		w.askForResult(w.sleep(a, "1h"))
		w.cluster.Advance(time.Hour)
		w.wantFrames("result 1")
	})
}

func TestBranchThatIsAheadContinuesAfterTrial(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		w, child := newDurableWorker(t, compat.SDKS_PYTHON), newChild()
		a := w.holdTwice(func(a *compat.AssignedAction) *compatv1.DurableTaskRequest { return childrenFrame(a, child) })
		w.send(childrenFrame(a, child))
		run := w.next().GetTriggerRunsAck().GetRunEntries()[0].GetWorkflowRunExternalId()
		w.sendSleep(a, "1h")
		w.wantFrames("stop 4")

		a = w.resume(a)
		w.send(childrenFrame(a, child))
		if got := w.wantFrames("children 2")[0].GetTriggerRunsAck().GetRunEntries()[0].GetWorkflowRunExternalId(); got != run {
			t.Errorf("the child run is %s, and its placeholder named %s", got, run)
		}
		w.sleep(a, "1h")
	})
}

func TestDrainEvictsOnlyTasksThatWait(t *testing.T) {
	testkit.Within(t, 4*time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		waits, works := w.startTask(), w.startTask()
		w.askForResult(w.sleep(waits, "1h"))
		w.send(childrenFrame(works, newChild()))
		w.wantFrames("children 1")
		w.setMode(limpetv1.WorkerMode_WORKER_MODE_DRAINING)
		w.wantFrameAfter(3*time.Second, "stop 1")
		w.wantHold(waits, cause.StepsInterrupted)
		wantTaskStatus(t, w.cluster, works, state.Running)
	})
}
