package limpet_test

import (
	"errors"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// withSleepingTask returns a worker option with the durable task "x", which sleeps twice.
func withSleepingTask(w *fakeCluster, opts ...limpet.StandaloneOption) limpet.WorkerOption {
	return limpet.WithWorkflows(limpet.NewStandaloneDurableTask(w.client, "x", func(ctx limpet.DurableContext, _ testInput) (testOutput, error) {
		return testOutput{}, errors.Join(ctx.SleepFor(24*time.Hour), ctx.SleepFor(24*time.Hour))
	}, opts...))
}

// assign starts an invocation of a run of the task "x".
func (w *durableWorker) assign(taskRun string, invocation int32) {
	a := durableAssignment(invocation)
	a.TaskRunExternalId = taskRun
	w.assignments.send(a)
}

// answerTask sends messages about a task run.
func (w *durableWorker) answerTask(taskRun string, list ...*compatv1.DurableTaskResponse) {
	for _, r := range list {
		switch m := r.GetMessage().(type) {
		case *compatv1.DurableTaskResponse_WaitForAck:
			m.WaitForAck.Ref.DurableTaskExternalId = taskRun
		case *compatv1.DurableTaskResponse_EntryCompleted:
			m.EntryCompleted.Ref.DurableTaskExternalId = taskRun
		case *compatv1.DurableTaskResponse_EvictionAck:
			m.EvictionAck.DurableTaskExternalId = taskRun
		}
		w.steps.send(r)
	}
}

// wantEvictions lets the time pass, and checks which task runs the worker has asked to evict since the last call.
func (w *durableWorker) wantEvictions(after time.Duration, want ...string) {
	w.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	var got []string
	for _, r := range w.steps.takeSteps() {
		if e := r.GetEvictInvocation(); e != nil {
			got = append(got, e.GetDurableTaskExternalId())
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		w.t.Errorf("after %s, the worker evicts %q, want %q", after, got, want)
	}
}

// stopInBackground stops the worker. The channel is closed when the worker has left.
func (w *durableWorker) stopInBackground() <-chan struct{} {
	left := make(chan struct{})
	go func() {
		defer close(left)
		if err := w.stop(); err != nil {
			w.t.Error(err)
		}
	}()
	return left
}

// drainInterval is the time between two checks of a stopping worker.
const drainInterval = 200 * time.Millisecond

// testSleepingTasks runs a test with a worker for the task of withSleepingTask, and stops the worker. Waiting tasks are
// evicted after a minute.
func testSleepingTasks(t *testing.T, test func(*durableWorker), opts ...limpet.WorkerOption) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newFakeCluster(t)
		d := w.startDurableWorker(t, append(opts, withSleepingTask(w, limpet.WithEvictAfter(time.Minute)))...)
		test(d)
		if err := d.stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestEachWaitAndInvocationHasItsOwnTimeUntilEviction(t *testing.T) {
	testSleepingTasks(t, func(w *durableWorker) {
		for invocation := range int32(3) {
			invocation++
			w.assign("a", invocation)
			w.answerTask("a", waitAck(invocation, 1))
			w.wantEvictions(59 * time.Second)
			w.answerTask("a", stepResult(invocation, 1, `{}`), waitAck(invocation, 2))
			w.wantEvictions(59 * time.Second)
			w.wantEvictions(time.Second, "a")
			w.answerTask("a", evictionAck(invocation))
		}
		if got := w.takeReports(); len(got[startedEvent]) != 3 || len(got) != 1 {
			w.t.Errorf("got reports %v, want only three starts", got)
		}
	})
}

func TestFullWorkerEvictsOnlyTheTaskThatHasWaitedLongest(t *testing.T) {
	testSleepingTasks(t, func(w *durableWorker) {
		for i := range 65 { // tasks that have ended must give their slots back
			id := "ended-" + strconv.Itoa(i)
			w.assign(id, 1)
			w.answerTask(id, waitAck(1, 1), stepResult(1, 1, `{}`), waitAck(1, 2), stepResult(1, 2, `{}`))
		}
		for _, id := range []string{"b", "a"} {
			w.assign(id, 1)
			w.answerTask(id, waitAck(1, 1))
			w.wantEvictions(11 * time.Second)
		}
		for _, next := range [][2]string{{"c", "b"}, {"d", "a"}} {
			w.assign(next[0], 1)
			w.answerTask(next[0], waitAck(1, 1))
			w.wantEvictions(time.Second, next[1])
			w.wantEvictions(11 * time.Second) // the slot is about to be free
			w.answerTask(next[1], evictionAck(1))
		}
	}, limpet.WithDurableSlots(3), limpet.WithDrainTimeout(0))
}

func TestDrainEvictsEveryTaskAsSoonAsItWaits(t *testing.T) {
	testSleepingTasks(t, func(w *durableWorker) {
		for _, id := range []string{"a", "b", "late"} {
			w.assign(id, 1)
		}
		w.answerTask("a", waitAck(1, 1))
		w.answerTask("b", waitAck(1, 1))
		left := w.stopInBackground()
		w.wantEvictions(0, "a", "b")
		w.answerTask("a", evictionAck(1))
		w.answerTask("b", evictionAck(1))
		w.wantEvictions(time.Second)
		w.answerTask("late", waitAck(1, 1))
		w.wantEvictions(drainInterval, "late")
		w.answerTask("late", evictionAck(1))
		testkit.TakesBetween(w.t, 0, drainInterval, func() { <-left })
		if got := w.takeReports(); len(got) != 1 {
			w.t.Errorf("got reports %v, want only starts", got)
		}
	})
}

func TestEvictionDuringADrainSurvivesTwoFailovers(t *testing.T) {
	testSleepingTasks(t, func(w *durableWorker) {
		w.assign("a", 1)
		w.answerTask("a", waitAck(1, 1))
		left := w.stopInBackground()
		w.wantEvictions(0, "a")
		for range 2 {
			w.steps = w.reopen(w.t, w.steps)
			w.wantEvictions(0, "a")
		}
		w.answerTask("a", evictionAck(1))
		testkit.TakesBetween(w.t, 0, drainInterval, func() { <-left })
	})
}

func TestEachNewStreamContinuesTheStepsOfAllTasks(t *testing.T) {
	testSleepingTasks(t, func(w *durableWorker) {
		for _, id := range []string{"a", "b", "c", "d"} {
			w.assign(id, 1)
		}
		w.answerTask("a", waitAck(1, 1))
		w.answerTask("b", waitAck(1, 1), stepResult(1, 1, `{}`), waitAck(1, 2))
		first := map[string]*compatv1.DurableTaskRequest{}
		for _, r := range w.steps.takeSteps() {
			first[r.GetWaitFor().GetDurableTaskExternalId()] = r
		}
		for range 2 {
			w.steps = w.reopen(w.t, w.steps)
			var got []string
			for _, r := range w.steps.takeSteps()[1:] {
				if id := r.GetWaitFor().GetDurableTaskExternalId(); proto.Equal(r, first[id]) {
					got = append(got, "repeats "+id)
				}
				for _, e := range r.GetWorkerStatus().GetWaitingEntries() {
					got = append(got, "awaits "+e.GetDurableTaskExternalId()+strconv.FormatInt(e.GetNodeId(), 10))
				}
			}
			if slices.Sort(got); !slices.Equal(got, []string{"awaits a1", "awaits b2", "repeats c", "repeats d"}) {
				w.t.Errorf("the new stream %q, want the open steps of all four tasks", got)
			}
		}
	}, limpet.WithDrainTimeout(0))
}

// The cancellation of an evicted invocation can arrive after the task has returned to the worker.
func TestCancelEndsOnlyItsInvocation(t *testing.T) {
	var attempts []error
	testDurable(t, func(ctx limpet.DurableContext) (testOutput, error) {
		err := ctx.SleepFor(time.Hour)
		attempts = append(attempts, err)
		return testOutput{}, err
	}, func(w *durableWorker) {
		w.steps.send(evictionAck(1))
		w.assignments.send(durableAssignment(2), cancelMessage(durableAssignment(1)))
		if w.steps.send(evictionAck(1)); len(attempts) != 1 {
			w.t.Errorf("the invocations have ended with %v, want only the first", attempts)
		}
		if w.assignments.send(cancelMessage(durableAssignment(2))); len(attempts) != 2 || !errors.Is(attempts[1], limpet.ErrCancelled) {
			w.t.Errorf("the invocations have ended with %v, want ErrCancelled for the second", attempts)
		}
	})
}
