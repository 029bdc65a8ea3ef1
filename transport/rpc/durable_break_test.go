package rpc_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// runningTask starts a run of the durable workflow, and reports the start of its attempt.
func (w *durableWorker) runningTask() *compat.AssignedAction {
	w.t.Helper()
	a := w.startTask()
	w.tasks.Started(w.t, a)
	return a
}

// breakSteps ends the stream of steps, and waits until the cluster has recorded that.
func (w *durableWorker) breakSteps() {
	w.t.Helper()
	w.disconnect()
	synctest.Wait()
}

func (w *durableWorker) reconnect() {
	w.t.Helper()
	w.breakSteps()
	w.connect()
	synctest.Wait()
}

// wantAttempt checks the current attempt of a task run. No attempt may have used a retry.
func (w *durableWorker) wantAttempt(a *compat.AssignedAction, attempt int32, want state.Status) {
	w.t.Helper()
	synctest.Wait()
	t := w.cluster.View().MustTaskRun(state.TaskRunID(a.GetTaskRunExternalId()))
	if t.Attempt != attempt || t.Status != want || t.Failures != 0 || t.Requeues != 0 {
		w.t.Fatalf("attempt %d is %s after %d failures and %d requeues, want attempt %d to be %s without any",
			t.Attempt, t.Status, t.Failures, t.Requeues, attempt, want)
	}
}

func (w *durableWorker) stepStream() state.StepStream {
	synctest.Wait()
	return w.cluster.View().MustWorker(w.id).Steps
}

func TestIdleStreamOfStepsGetsFrames(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		before := w.stepStream()
		// A caller with an incarnation repeats its frames, so the state needs no record of its stream.
		steps, err := w.client.Durable.DurableTask(metadata.AppendToOutgoingContext(longContext(t), limpetv1.HeaderIncarnation, "agent"))
		if err != nil {
			t.Fatal(err)
		}
		if err := steps.Send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
			RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: string(w.id)},
		}}); err != nil {
			t.Fatal(err)
		}
		for range 6 {
			testkit.TakesBetween(t, 0, 5*time.Second, func() {
				if r, err := steps.Recv(); r.GetRegisterWorker() == nil {
					t.Fatalf("got %v and the error %v, want a frame that SDKs ignore", r, err)
				}
			})
		}
		if got := w.stepStream(); got != before {
			t.Errorf("the record of the stream has changed from %+v to %+v", before, got)
		}
	})
}

func TestWorkerWithoutStreamOfStepsGetsNoDurableTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		w.breakSteps()
		run := w.client.Trigger(t, triggerRequest("agent", `{}`))
		w.client.Trigger(t, triggerRequest("child", `{}`))
		if a := w.tasks.Next(t); a.GetActionId() != "child:child" {
			t.Fatalf("the worker got %s, want only the task that is not durable", a.GetActionId())
		}
		view := w.cluster.View()
		worker, queued := view.MustWorker(w.id), view.MustTaskRun(view.MustRun(run).Tasks[0])
		for _, reasons := range [][]cause.Reason{
			fsm.UnavailableReasons(view, worker), fsm.Objections(view, worker, queued), fsm.WaitReasons(view, queued),
		} {
			if len(reasons) != 1 || reasons[0].Code.Name() != cause.StepStreamClosed.Name() {
				t.Errorf("the reasons are %v, want the closed stream", reasons)
			}
		}
		w.connect()
		if a := w.tasks.Next(t); a.GetWorkflowRunId() != string(run) {
			t.Errorf("the worker got %v after it has opened the stream, want the durable task", a)
		}
	})
}

func TestFailureUsesNoRetryWhileStreamOfStepsIsClosed(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.runningTask()
		w.breakSteps()
		w.tasks.Failed(t, a, "disconnected")
		w.wantAttempt(a, 1, state.Queued)
		w.connect()
		b := w.tasks.Next(t)
		if b.GetRetryCount() != 0 {
			t.Errorf("the next attempt is retry %d, want none", b.GetRetryCount())
		}
		w.tasks.Failed(t, b, "a mistake of the task")
		if got := w.cluster.View().MustTaskRun(state.TaskRunID(b.GetTaskRunExternalId())).Status; got != state.Failed {
			t.Errorf("the task is %s after a failure with an open stream, want it to fail", got)
		}
	})
}

// The report arrives at another node, before the leader has noticed that the node of the stream is dead.
func TestFailureUsesNoRetryIfNodeOfStreamIsDead(t *testing.T) {
	for name, isDead := range map[string]bool{"a dead node": true, "a live node": false} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 2}), compat.SDKS_PYTHON)
				w.breakSteps()
				w.connectTo(1)
				a := w.runningTask()
				w.cluster.Nodes[1].IsUnreachable.Store(isDead)
				w.tasks.Failed(t, a, "disconnected") // the stream of assignments leads to the first node
				if isDead {
					w.wantAttempt(a, 1, state.Queued)
				} else if got := w.cluster.View().MustTaskRun(state.TaskRunID(a.GetTaskRunExternalId())).Status; got != state.Failed {
					t.Errorf("the task is %s after a failure with an open stream, want it to fail", got)
				}
			})
		})
	}
}

func TestExcusedFailureCountsAsReassignment(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		r := oneTaskWorkflow("agent")
		r.Tasks[0].IsDurable, r.Tasks[0].MaxReassignmentsAllowed = true, new(int32(1))
		w.client.PutWorkflow(t, r)
		a := w.runningTask()
		w.breakSteps()
		w.tasks.Failed(t, a, "disconnected")
		w.wantAttempt(a, 1, state.Queued)
		w.connect()
		b := w.tasks.Next(t)
		w.breakSteps()
		w.tasks.Failed(t, b, "disconnected")
		if got := w.cluster.View().MustTaskRun(state.TaskRunID(b.GetTaskRunExternalId())).Status; got != state.Failed {
			t.Errorf("the task is %s after its limit was used up, want it to fail", got)
		}
	})
}

func TestDurableTasksLeaveWorkerThatDoesNotReconnect(t *testing.T) {
	for name, isStopping := range map[string]bool{"a worker that continues": false, "a worker that is stopping": true} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_PYTHON)
				waiting, computing := w.runningTask(), w.runningTask()
				w.sleep(waiting, "1h")
				w.breakSteps()
				if isStopping {
					if _, err := w.client.Dispatcher.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: string(w.id)}); err != nil {
						t.Fatal(err)
					}
				}
				w.cluster.Advance(14 * time.Second)
				w.wantAttempt(computing, 0, state.Running)
				w.cluster.Advance(time.Second)
				w.wantHold(waiting, cause.StepsInterrupted)
				if isStopping {
					w.wantAttempt(computing, 0, state.Running)
				} else {
					w.wantAttempt(computing, 1, state.Queued)
				}
			})
		})
	}
}

func TestRecordOfStreamOfStepsIsRepaired(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		w := newDurableWorkerIn(t, transporttest.New(t, transporttest.Config{Nodes: 2}), compat.SDKS_TYPESCRIPT)
		w.breakSteps()
		w.connectTo(1)
		a, node := w.runningTask(), w.cluster.Nodes[1].Name()
		w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: &limpetv1.SuspectSessions{Node: string(node)}}})
		if !w.stepStream().Closed {
			t.Fatal("the stream is still open after its node was reported as gone")
		}
		time.Sleep(30 * time.Second)
		if got := w.stepStream(); !got.IsOpenAt(node) {
			t.Errorf("the record is %+v, want an open stream at %s", got, node)
		}
		w.wantAttempt(a, 0, state.Running) // the stream has never broken

		w.cluster.Restore(w.cluster.View(), 2)
		time.Sleep(time.Second)
		if got := w.stepStream(); !got.IsOpenAt(node) {
			t.Errorf("the record is %+v after a restore, want an open stream at %s", got, node)
		}
	})
}

func TestAttemptThatMayHaveLostStepIsRestarted(t *testing.T) {
	cases := []struct {
		name string
		sdk  compat.SDKS
		// before is the time that the attempt has run before the break, of its 24 hours.
		before  time.Duration
		after   func(w *durableWorker, a *compat.AssignedAction)
		restart time.Duration // 0 for none
	}{
		{name: "TypeScript", sdk: compat.SDKS_TYPESCRIPT, restart: 20 * time.Second},
		{name: "Python", sdk: compat.SDKS_PYTHON, restart: 20 * time.Second},
		{name: "an SDK that loses no frames", sdk: compat.SDKS_GO},
		{name: "a long computation", sdk: compat.SDKS_TYPESCRIPT, before: 20 * time.Second, restart: 40 * time.Second},
		{name: "a near timeout", sdk: compat.SDKS_TYPESCRIPT, before: 24*time.Hour - 10*time.Second, restart: 5 * time.Second},
		{name: "a step on the new stream", sdk: compat.SDKS_TYPESCRIPT, after: func(w *durableWorker, a *compat.AssignedAction) { w.sleep(a, "1h") }},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				w := newDurableWorker(t, c.sdk)
				a := w.runningTask()
				w.cluster.Advance(c.before)
				w.reconnect()
				if c.after != nil {
					c.after(w, a)
				}
				if c.restart == 0 {
					time.Sleep(time.Minute)
					w.wantFrames()
					w.wantAttempt(a, 0, state.Running)
					return
				}
				w.wantFrameAfter(c.restart, "evicted 1")
				w.wantFrames("stop 1")
				w.wantAttempt(a, 1, state.Assigned)
			})
		})
	}
}

func TestLostEvictionIsAnswered(t *testing.T) {
	for name, c := range map[string]struct {
		stillWaits bool
		restart    time.Duration
	}{
		"the worker had asked, and stops the function": {false, 19 * time.Second},
		"the worker had not asked":                     {true, 49 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_PYTHON)
				a := w.runningTask()
				step := w.sleep(a, "48h")
				w.cluster.Advance(24*time.Hour - 100*time.Second)
				w.reconnect()
				w.askForResult(step)
				w.wantFrames("evicted 1")
				time.Sleep(time.Second)
				if c.stillWaits {
					w.askForResult(step)
				}
				w.wantFrameAfter(c.restart, "evicted 1")
				w.wantAttempt(a, 1, state.Assigned)
			})
		})
	}
}

// The wait has ended during the break, so only the worker's next list shows whether the function still exists.
func TestResultWaitsUntilFunctionIsListedAfterUnaskedEviction(t *testing.T) {
	for name, stillWaits := range map[string]bool{"the worker had asked": false, "the worker had not asked": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_PYTHON)
				// The worker holds a task that was evicted before.
				resumed := w.runningTask()
				w.sleep(resumed, "1s")
				w.send(evictFrame(resumed))
				w.wantFrames("evicted 1")
				w.cluster.Advance(time.Second)
				resumed = w.tasks.Next(t)
				a := w.runningTask()
				step := w.sleep(a, "2s")
				w.breakSteps()
				w.cluster.Advance(3 * time.Second)
				w.connect()
				synctest.Wait()
				w.tasks.Completed(t, resumed, "{}")
				w.askForResult(step)
				w.wantFrames("evicted 1")
				time.Sleep(5 * time.Second)
				if !stillWaits {
					w.wantFrameAfter(2*time.Second, "evicted 1")
					w.wantAttempt(a, 1, state.Assigned)
					return
				}
				w.askForResult(step)
				w.wantFrames("result 1")
				time.Sleep(45 * time.Second) // the function computes
				w.wantAttempt(a, 0, state.Running)
			})
		})
	}
}

func TestEvictionWhoseAnswerWasLostIsAnsweredAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.runningTask()
		step := w.sleep(a, "1h")
		w.send(evictFrame(a))
		w.wantFrames("evicted 1")
		w.reconnect()
		w.askForResult(step)
		w.wantFrames("evicted 1", "stop 1")
	})
}

// A parallel branch may have lost the step that asks for the awaited event.
func TestAttemptInDoubtIsQueuedAfterItsEviction(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_TYPESCRIPT)
		a := w.runningTask()
		w.sleep(a, "1h")
		w.reconnect()
		w.send(evictFrame(a))
		if got := describeFrame(w.next()); got != "evicted 1" {
			t.Errorf("the eviction is answered with %q", got)
		}
		w.wantAttempt(a, 1, state.Assigned)
	})
}

func TestNoStepIsStoredAfterLostValueOfMemo(t *testing.T) {
	for name, isLost := range map[string]bool{"lost": true, "sent on the new stream": false} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_PYTHON)
				a := w.runningTask()
				w.send(memoFrame(a, "now"))
				w.wantFrames("memo 1")
				w.reconnect()
				if !isLost {
					w.send(memoValueFrame(stepRef(a, 1), []byte(`1`)))
				}
				w.send(sleepsFrame(a, 1, "1h"))
				if !isLost {
					w.wantFrames("result 1", "wait 2")
					return
				}
				w.wantAttempt(a, 1, state.Assigned)
				if _, ok := w.cluster.View().DurableStep(state.TaskRunID(a.GetTaskRunExternalId()), 1, 2); ok {
					t.Error("the step after the memo was stored")
				}
			})
		})
	}
}

func TestStoppingNodeAnswersItsSteps(t *testing.T) {
	t.Run("recorded stream", func(t *testing.T) { stopNodeDuringStep(t, func(*durableWorker) {}) })
	t.Run("stream that waits for its record", func(t *testing.T) { stopNodeDuringStep(t, (*durableWorker).reconnect) })
}

// stopNodeDuringStep calls beforeStep when the cluster has lost its leader.
func stopNodeDuringStep(t *testing.T, beforeStep func(*durableWorker)) {
	t.Helper()
	testkit.Within(t, time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.runningTask()
		synctest.Wait()
		w.cluster.SetLeader(false)
		beforeStep(w)
		w.send(sleepsFrame(a, 1, "1h"))
		synctest.Wait()
		defer time.AfterFunc(500*time.Millisecond, func() { w.cluster.SetLeader(true) }).Stop()
		w.cluster.Nodes[0].Stop()
		var got []string
		r, err := w.frames.Recv()
		for ; err == nil; r, err = w.frames.Recv() {
			got = append(got, describeFrame(r))
		}
		if !slices.Equal(got, []string{"wait 1"}) || status.Code(err) != codes.Unavailable {
			t.Errorf("the stream ended with %v after %q, want Unavailable after the answer to the step", err, got)
		}
		if !w.stepStream().Closed {
			t.Error("the node has not recorded the end of the stream")
		}
	})
}
