package session_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// In an earlier build, a session forgot which tasks it had sent when the cluster wrongly considered its node dead. So
// it sent them again, and workers ran them twice. It also didn't tell workers to cancel tasks.
func TestReattachedSessionRepeatsNoMessages(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		s := b.listen(w)
		b.startRun("a", "w")
		s.wantMessages("start a 0")
		before := b.lease(w)
		b.markNodeSuspect()
		s.wantMessages()
		if now := b.lease(w); now.State != state.LeaseLive || now.Session == before.Session {
			t.Errorf("got lease %+v after %+v, want a live one of another session", now, before)
		}
		b.startRun("b", "w")
		s.wantMessages("start b 0")
		b.cancelRun("a")
		s.wantMessages("cancel a 0")
		b.cancelRun("b")
		s.wantMessages("cancel b 0")
		if got := b.metric("limpet_cancels_total"); got != 2 || b.metric("limpet_dispatched_total") != 2 {
			t.Errorf("got %v orders to cancel and %v to start in the metrics, want 2 of each", got, b.metric("limpet_dispatched_total"))
		}
	})
}

// A worker must be told if its attempt was ended by the cluster or a caller.
func TestWorkerIsToldToCancelEndedAttempts(t *testing.T) {
	// Longer than the execution timeout, and longer than an assigned task may take to start.
	const runs, waits = 61 * time.Second, 31 * time.Second
	for _, c := range []struct {
		name, workflow, sdk string
		ends                func(b *testNode)
		want                []string
	}{
		{"completed", "w", "GO", func(b *testNode) { b.reportStarted("a"); b.reportCompleted("a") }, nil},
		{"failed", "w", "GO", func(b *testNode) { b.reportStarted("a"); b.reportFailed(b.firstTask("a")) }, nil},
		{"failed, tried again", "again", "GO", func(b *testNode) { b.reportStarted("a"); b.reportFailed(b.firstTask("a")) }, []string{"start a 1"}},
		{"cancelled", "w", "GO", func(b *testNode) { b.reportStarted("a"); b.cancelRun("a") }, []string{"cancel a 0"}},
		{"failed, tried again and cancelled", "again", "GO", func(b *testNode) { b.reportStarted("a"); b.reportFailed(b.firstTask("a")); b.cancelRun("a") }, []string{"start a 1", "cancel a 1"}},
		{"cancelled before it started", "w", "GO", func(b *testNode) { b.cancelRun("a") }, []string{"cancel a 0"}},
		{"timed out", "w", "GO", func(b *testNode) { b.reportStarted("a"); b.cluster.Advance(runs) }, []string{"cancel a 0"}},
		{"timed out, tried again", "again", "GO", func(b *testNode) { b.reportStarted("a"); b.cluster.Advance(runs) }, []string{"cancel a 0", "start a 1"}},
		{"the second try failed", "again", "GO", func(b *testNode) {
			b.reportStarted("a")
			b.cluster.Advance(runs)
			synctest.Wait()
			b.reportStarted("a")
			b.reportFailed(b.firstTask("a"))
		}, []string{"cancel a 0", "start a 1"}},
		{"not started", "w", "GO", func(b *testNode) { b.cluster.Advance(waits) }, []string{"cancel a 0", "start a 1"}},
		{"cancelled, Ruby", "w", "RUBY", func(b *testNode) { b.cancelRun("a") }, nil}, // no message, because the Ruby SDK would start the task instead of cancelling it
		{"not started, Ruby", "w", "ruby", func(b *testNode) { b.cluster.Advance(waits) }, []string{"start a 1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestNode(t, session.Config{})
				s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{Sdk: c.sdk}))
				b.startRun("a", c.workflow)
				s.wantMessages("start a 0")
				c.ends(b)
				s.wantMessages(c.want...)
				b.startRun("b", "w") // after this, the worker must get only the new task, and no second cancellation
				s.wantMessages("start b 0")
			})
		})
	}
}

// If an earlier stream may have delivered a task, the new stream waits before it sends the task again, so that the
// worker can report that it has started the task. This time begins when the earlier stream breaks.
func TestRedeliveryWaitsForStartReport(t *testing.T) {
	for _, c := range []struct {
		name   string
		breaks time.Duration // time since the first stream broke, or 0 if it is still open
		given  time.Duration // value of RedeliverAfter
		wait   time.Duration // expected delay before the task is sent again
	}{
		{"the stream is open", 0, 0, session.DefaultRedeliverAfter},
		{"it broke just now", 500 * time.Millisecond, 0, session.DefaultRedeliverAfter - 500*time.Millisecond},
		{"it broke long ago", 10 * time.Second, 0, 0},
		{"RedeliverAfter is set", 0, 7 * time.Second, 7 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, c.wait, func(t *testing.T) {
				b := newTestNode(t, session.Config{RedeliverAfter: c.given})
				w := b.registerWorker(&limpetv1.RegisterWorker{})
				first := b.listen(w)
				b.startRun("a", "w")
				b.startRun("b", "w")
				first.wantMessages("start a 0", "start b 0")
				b.reportStarted("b")
				if c.breaks > 0 {
					first.end()
					synctest.Wait()
					b.cluster.Advance(c.breaks)
					c.wait -= b.cluster.View().Now().Sub(b.lease(w).Since) - c.breaks // subtract the time by which log entries have advanced the cluster's clock since the stream broke
				}
				s := b.listen(w)
				if c.wait > 0 {
					time.Sleep(c.wait - time.Nanosecond)
					s.wantMessages()
					time.Sleep(time.Nanosecond)
				}
				s.wantMessages("start a 0")
				b.cancelRun("b") // the new stream must cancel this task too, although the earlier stream has delivered it
				s.wantMessages("cancel b 0")
				b.startRun("c", "w")
				s.wantMessages("start c 0")
			})
		})
	}
}

// If an earlier stream may have delivered an attempt, the new stream waits before it sends this attempt again. The next
// attempt of the same task run must not wait.
func TestNewAttemptIsSentAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{RedeliverAfter: time.Hour})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		b.listen(w)
		b.startRun("a", "w")
		s := b.listen(w)
		s.wantMessages()
		b.cluster.Advance(31 * time.Second)
		s.wantMessages("start a 1")
	})
}

func TestReplacedStreamEndsWithUnavailable(t *testing.T) {
	for _, c := range []struct {
		name  string
		how   func(b *testNode, w state.WorkerID)
		want  transporttest.Error
		lease state.LeaseState // expected at the end
	}{
		{"the lease is lost", func(b *testNode, w state.WorkerID) { b.cluster.LoseLease(b.t, w, "not heard of") }, transporttest.Unavailable(session.ErrLeaseLost, "not heard of"), state.LeaseLost},
		{"a newer stream here", func(b *testNode, w state.WorkerID) { b.listen(w) }, transporttest.Unavailable(session.ErrReplaced), state.LeaseLive},
		{"a newer stream elsewhere", func(b *testNode, w state.WorkerID) {
			b.propose(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: string(w), Node: "n2", Session: "another"}}})
		}, transporttest.Unavailable(session.ErrReplaced), state.LeaseLive},
		{"the node is isolated", func(b *testNode, _ state.WorkerID) { b.hub.SetIsolated(true) }, transporttest.Unavailable(session.ErrIsolated), state.LeaseSuspect},
		{"the node stops", func(b *testNode, _ state.WorkerID) { b.hub.Shutdown("gone fishing") }, transporttest.Unavailable(nil, "gone fishing"), state.LeaseSuspect},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestNode(t, session.Config{})
				w := b.registerWorker(&limpetv1.RegisterWorker{})
				s := b.listen(w)
				if !s.opened || s.endError() != nil || b.lease(w).State != state.LeaseLive || !slices.Equal(b.hub.Sessions(), []state.WorkerID{w}) || b.metric("limpet_sessions") != 1 {
					t.Fatalf("the stream is not open: %v", s.endError())
				}
				c.how(b, w)
				transporttest.WantError(t, s.endError(), c.want) // SDKs only reconnect after Unavailable
				if got := b.lease(w).State; got != c.lease {
					t.Errorf("got lease %s, want %s", got, c.lease)
				}
			})
		})
	}
}

// A worker that leaves the cluster has some time to close its stream. After that, the node closes the stream.
func TestLeavingWorkerCanCloseItsStream(t *testing.T) {
	const patience = 10 * time.Second
	leave := func(t *testing.T) (*testNode, state.WorkerID, *stream) {
		t.Helper()
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		s := b.listen(w)
		b.startRun("a", "w")
		b.reportStarted("a")
		s.wantMessages("start a 0")
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: &limpetv1.RemoveWorker{TenantId: b.tenant(), WorkerId: string(w)}}})
		return b, w, s
	}
	for _, c := range []struct {
		name string
		how  func(b *testNode, w state.WorkerID, s *stream)
	}{
		{"the worker keeps the stream open", func(b *testNode, _ state.WorkerID, s *stream) {
			time.Sleep(patience - time.Nanosecond)
			b.cancelRun("a") // the worker has left, but must still be told to cancel its task
			s.wantMessages("cancel a 0")
			if err := s.endError(); err != nil {
				b.t.Errorf("the stream ended with %v", err)
			}
			time.Sleep(time.Nanosecond)
			s.wantEnd(session.ErrWorkerLeft)
		}},
		{"the worker closes the stream", func(_ *testNode, _ state.WorkerID, s *stream) {
			s.end()
			s.wantEnd(context.Canceled)
		}},
		{"the worker opens a new stream", func(b *testNode, w state.WorkerID, s *stream) {
			b.listen(w)
			s.wantEnd(session.ErrReplaced)
		}},
		{"an operator activates the worker", func(b *testNode, w state.WorkerID, s *stream) {
			b.setMode(w, limpetv1.WorkerMode_WORKER_MODE_ACTIVE)
			s.wantEnd(session.ErrWorkerReturned)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, patience, func(t *testing.T) {
				b, w, s := leave(t)
				if err := s.endError(); err != nil {
					t.Fatalf("the stream ended with %v when the worker left", err)
				}
				c.how(b, w, s)
			})
		})
	}
}

// A draining worker keeps its tasks, even if the cluster wrongly considers its node dead.
func TestDrainingWorkerKeepsItsStream(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		s := b.listen(w)
		b.startRun("a", "w")
		b.startRun("b", "w")
		s.wantMessages("start a 0", "start b 0")
		b.reportStarted("a")
		b.setMode(w, limpetv1.WorkerMode_WORKER_MODE_DRAINING)
		b.markNodeSuspect()
		b.cancelRun("b")
		s.wantMessages("cancel b 0")
		if got := b.lease(w).State; s.endError() != nil || got != state.LeaseLive {
			t.Errorf("the stream ended with %v, and the lease is %s", s.endError(), got)
		}
		b.cluster.Advance(61 * time.Second) // the last task times out, which completes the drain and ends the lease
		if got := b.lease(w).State; got != state.LeaseLost {
			t.Fatalf("got lease %s, want lost", got)
		}
		s.wantMessages("cancel a 0")
	})
}

// Older SDKs send no heartbeats. Their open stream counts as one, unless it must show pings and has none.
func TestOpenStreamCountsAsHeartbeat(t *testing.T) {
	for _, c := range []struct {
		isAlive func() bool
		vouches bool
	}{{func() bool { return true }, true}, {func() bool { return false }, false}, {nil, false}} {
		isAlive, vouches := c.isAlive, c.vouches
		testkit.Within(t, 4*4*time.Second, func(t *testing.T) {
			b := newTestNode(t, session.Config{})
			w := b.registerWorker(&limpetv1.RegisterWorker{})
			b.openStream(session.Stream{Worker: w, IsAlive: isAlive})
			for i := range 4 {
				want := 1 // opening the stream counts too
				if vouches {
					want += i
				}
				if got := b.node.HeartbeatCount(w); got != want {
					t.Errorf("vouches %v: after %d intervals of 4 s, got %d heartbeats, want %d", vouches, i, got, want)
				}
				time.Sleep(4 * time.Second)
				synctest.Wait()
			}
		})
	}
}

// A caller that is not the worker must not end the worker's stream.
func TestOtherProcessGetsNoStream(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{Identity: "gpu-1", Incarnation: "one"})
		s := b.openStream(session.Stream{Worker: w, Caller: state.Caller{Incarnation: "one"}})
		other := b.openStream(session.Stream{Worker: w, Caller: state.Caller{Incarnation: "two"}})
		var no *fsm.Refusal
		if err := other.endError(); !errors.As(err, &no) || no.Code != fsm.CodeFenced || other.opened {
			t.Errorf("another process got %v", err)
		}
		b.startRun("a", "w")
		s.wantMessages("start a 0")
		if got := b.node.HeartbeatCount(w); got != 1 {
			t.Errorf("got %d heartbeats, want 1", got)
		}
	})
}

func TestNewStreamWaitsForLeader(t *testing.T) {
	const hold = call.LeaderTimeout
	testkit.Within(t, hold, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		b.cluster.SetLeader(false)
		s := b.listen(w)
		time.Sleep(hold - time.Nanosecond)
		if s.endError() != nil || s.opened {
			t.Fatalf("the stream ended with %v, opened is %v", s.endError(), s.opened)
		}
		time.Sleep(time.Nanosecond)
		s.wantEnd(session.ErrNotConfirmed)
		again := b.listen(w)
		b.cluster.SetLeader(true)
		synctest.Wait()
		if again.endError() != nil || !again.opened {
			t.Errorf("with a leader, the stream ended with %v, opened is %v", again.endError(), again.opened)
		}
		again.end()
		again.wantEnd(context.Canceled)
		transporttest.WantError(t, b.listen("nobody").endError(), transporttest.Error{Code: codes.NotFound, Got: "nobody"})
	})
}

// A node reports the end of a stream and its reason to the cluster at once, or when there is a leader again. After 30
// seconds, the node gives up.
func TestEndOfStreamIsReported(t *testing.T) {
	const patience = 30 * time.Second
	for _, c := range []struct {
		name    string
		outage  time.Duration
		suspect bool
		end     func(b *testNode, s *stream)
		reason  cause.Code
	}{
		{"by the worker", 0, true, func(_ *testNode, s *stream) { s.end() }, cause.StreamBroke},
		{"by the node", 0, true, func(b *testNode, _ *stream) { b.hub.SetIsolated(true) }, cause.StreamEndedBy},
		{"during an election", patience - time.Second, true, func(_ *testNode, s *stream) { s.end() }, cause.StreamBroke},
		{"during an outage", patience + time.Second, false, func(_ *testNode, s *stream) { s.end() }, ""}, // the node gives up before there is a leader again, and the lease expires
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, c.outage, func(t *testing.T) {
				b := newTestNode(t, session.Config{})
				w := b.registerWorker(&limpetv1.RegisterWorker{})
				s := b.listen(w)
				b.cluster.SetLeader(c.outage == 0)
				c.end(b, s)
				time.Sleep(c.outage)
				b.cluster.SetLeader(true)
				synctest.Wait()
				got := b.lease(w)
				if (got.State == state.LeaseSuspect) != c.suspect || c.suspect && got.Because().Code != c.reason {
					t.Errorf("got lease %s: %s", got.State, say.Lease(got.Because()))
				}
				if n := b.metric("limpet_sessions"); n != 0 || len(b.hub.Sessions()) != 0 {
					t.Errorf("got %v sessions in the metric, and %v open ones", n, b.hub.Sessions())
				}
			})
		})
	}
}

// After a node has restored a snapshot, it doesn't know which workers have changed. So all sessions compare the tasks
// of their workers with those that they have sent.
func TestSessionsCatchUpAfterSnapshot(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		hub := b.hub
		// Another hub gets the notifications, so no session is notified.
		b.node.Hub = session.NewHub(session.Config{Backend: b.node})
		b.startRun("a", "w")
		s.wantMessages()
		b.node.Hub = hub
		hub.Reset()
		s.wantMessages("start a 0")
	})
}

// The duration of a dispatch includes the time that the worker takes to read the message.
func TestDispatchTimeIncludesSending(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const takes = 3 * time.Second
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		b.openStream(session.Stream{Worker: w, Send: func(*compat.AssignedAction) error {
			b.cluster.Advance(takes)
			return nil
		}})
		b.startRun("a", "w")
		synctest.Wait()
		if n, sum := b.metric("limpet_dispatch_duration_seconds_count"), b.metric("limpet_dispatch_duration_seconds_sum"); n != 1 || sum != takes.Seconds() {
			t.Errorf("got %v orders with a total of %v s, want 1 and %v", n, sum, takes)
		}
	})
}

// If several tasks are cancelled at once, the worker gets a message for each of them.
func TestAllCancelledTasksAreSent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		var ids, want []string
		for _, name := range []string{"a", "b", "c"} {
			b.startRun(name, "w")
			s.wantMessages("start " + name + " 0")
			ids, want = append(ids, b.runs[name]), append(want, "cancel "+name+" 0")
		}
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: b.tenant(), Ids: ids}}})
		if got := s.receivedMessages(); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			t.Errorf("the worker got %q, want %q in any order", got, want)
		}
	})
}

// The session compares its attempts with the state in the order of their ids. Attempts can begin and end at any place
// of this order.
func TestAttemptsBeginAndEndInAnyOrder(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		for _, name := range []string{"3", "1", "5", "2", "4"} {
			b.startRunWith(name, &limpetv1.RunSpec{RunId: "00000000-0000-7000-8000-00000000000" + name, Workflow: "again"})
			s.wantMessages("start " + name + " 0")
		}
		for _, name := range []string{"1", "3", "5"} {
			b.reportFailed(b.firstTask(name))
			s.wantMessages("start " + name + " 1")
		}
		for _, end := range [][2]string{{"3", "1"}, {"1", "1"}, {"5", "1"}, {"4", "0"}, {"2", "0"}} {
			b.cancelRun(end[0])
			s.wantMessages("cancel " + end[0] + " " + end[1])
		}
	})
}

// BenchmarkBusyWorker sends a short task to a worker that holds many long tasks.
func BenchmarkBusyWorker(b *testing.B) {
	for _, held := range []int{10, 1000, 10_000} {
		b.Run(fmt.Sprint("held=", held), func(b *testing.B) {
			c := transporttest.New(b, transporttest.Config{Decide: func(v state.View, _ state.Instant) []fsm.Command { return scheduler.Plan(v) }})
			tenant, worker := string(c.Tenant), uuid.NewString()
			definition, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "w", Action: "w:w"}}})
			if err != nil {
				b.Fatal(err)
			}
			c.Propose(b, &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
				TenantId: tenant, WorkflowId: uuid.NewString(), VersionId: uuid.NewString(), Definition: definition,
			}}})
			c.Propose(b, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
				TenantId: tenant, WorkerId: worker, Name: "worker", Actions: []string{"w:w"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: int32(held + 1)}},
			}}})
			opened, sent := make(chan struct{}), make(chan *compat.AssignedAction, held+1)
			go func() {
				_ = c.Nodes[0].Hub.Serve(b.Context(), session.Stream{
					Worker: state.WorkerID(worker), Opened: func() { close(opened) },
					Send: func(a *compat.AssignedAction) error { sent <- a; return nil },
				})
			}()
			<-opened
			startRuns := func(count int) (lastTask string) {
				runs := &limpetv1.TriggerRuns{TenantId: tenant}
				for range count {
					runs.Runs = append(runs.Runs, &limpetv1.RunSpec{RunId: uuid.NewString(), Workflow: "w"})
				}
				c.Propose(b, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: runs}})
				for range count {
					lastTask = (<-sent).GetTaskRunExternalId()
				}
				return lastTask
			}
			for left := held; left > 0; left -= 1000 {
				startRuns(min(left, 1000))
			}
			for b.Loop() {
				c.Propose(b, &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: tenant, TaskRunId: startRuns(1)}}})
			}
		})
	}
}
