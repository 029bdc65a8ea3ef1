package session_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestWorkerMovesFromNodeToNode(t *testing.T) {
	moves := []int{1, 2, 0, 0, 1}
	testkit.Within(t, time.Duration(len(moves))*session.DefaultRedeliverAfter, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 3, RedeliverAfter: session.DefaultRedeliverAfter})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "w", Action: "w:w"}}})
		id := client.Register(t, &compat.WorkerRegisterRequest{Actions: []string{"w:w"}})
		stream := client.Listen(t, id)
		start := func() *compat.AssignedAction {
			client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w"})
			return stream.Next(t)
		}
		for _, to := range moves {
			running, unstarted, old := start(), []string{start().GetWorkflowRunId(), start().GetWorkflowRunId()}, stream
			stream.Started(t, running)
			stream = cluster.Nodes[to].Client(t).Listen(t, id)
			testkit.Takes(t, 0, func() {
				transporttest.WantError(t, old.WaitForEnd(), transporttest.Unavailable(session.ErrReplaced))
				stream.Completed(t, start(), "{}")
				if _, err := client.Admin.CancelTasks(t.Context(), &compatv1.CancelTasksRequest{ExternalIds: []string{running.GetWorkflowRunId()}}); err != nil {
					t.Fatal(err)
				}
				if a := stream.Next(t); a.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || a.GetWorkflowRunId() != running.GetWorkflowRunId() {
					t.Errorf("got %v, want the cancellation of the running task", a)
				}
			})
			testkit.Takes(t, session.DefaultRedeliverAfter, func() {
				for range unstarted {
					a := stream.Next(t)
					if stream.Completed(t, a, "{}"); !slices.Contains(unstarted, a.GetWorkflowRunId()) {
						t.Errorf("got %v, want one of the runs %q", a, unstarted)
					}
				}
			})
			stream.WantNothing(t)
			for i, node := range cluster.Nodes {
				w, _ := cluster.View().Worker(id)
				open := transporttest.MetricValue(t, node.Metrics, "limpet_sessions")
				if here := i == to; w.Lease.State != state.LeaseLive || (w.Lease.Node == node.Name()) != here || int(open) != len(node.Hub.Sessions()) || (open == 1) != here {
					t.Fatalf("after the move to node %d, node %d counts %v sessions, and the lease is %+v", to, i, open, w.Lease)
				}
			}
		}
	})
}

func TestWorkerRecoversFromEveryInterruptionAgain(t *testing.T) {
	for name, interrupt := range map[string]func(b *testNode, w state.WorkerID, s *stream) *stream{
		"the stream breaks": func(b *testNode, w state.WorkerID, s *stream) *stream {
			s.end()
			transporttest.WantNow(b.t, "the lease is suspect", func() bool { return b.lease(w).State == state.LeaseSuspect })
			return b.listen(w)
		},
		"the node is isolated": func(b *testNode, w state.WorkerID, s *stream) *stream {
			b.hub.SetIsolated(true)
			s.wantEnd(session.ErrIsolated)
			b.hub.SetIsolated(false)
			return b.listen(w)
		},
		"the node is suspected": func(b *testNode, _ state.WorkerID, s *stream) *stream {
			b.markNodeSuspect()
			return s
		},
		"the lease is lost": func(b *testNode, w state.WorkerID, s *stream) *stream {
			b.cluster.LoseLease(b.t, w, "not heard of")
			s.wantEnd(session.ErrLeaseLost)
			return b.listen(w)
		},
		"the worker is drained and returns": func(b *testNode, w state.WorkerID, s *stream) *stream {
			b.setMode(w, limpetv1.WorkerMode_WORKER_MODE_DRAINING)
			b.setMode(w, limpetv1.WorkerMode_WORKER_MODE_ACTIVE)
			s.wantEnd(session.ErrWorkerReturned)
			return b.listen(w)
		},
		"the node installs a snapshot": func(b *testNode, _ state.WorkerID, s *stream) *stream {
			b.hub.Reset()
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestNode(t, session.Config{})
				w := b.registerWorker(&limpetv1.RegisterWorker{})
				s := b.listen(w)
				for _, run := range []string{"a", "b", "c"} {
					s = interrupt(b, w, s)
					b.startRun(run, "w")
					s.wantMessages("start " + run + " 0")
					b.cancelRun(run)
					s.wantMessages("cancel " + run + " 0")
					if n := b.metric("limpet_sessions"); n != 1 || b.lease(w).State != state.LeaseLive {
						t.Fatalf("got %v sessions and the lease %+v, want one session with a live lease", n, b.lease(w))
					}
				}
			})
		})
	}
}

// Attempt numbers repeat after each restore of a backup, so the session must forget each time what it has sent.
func TestTaskIsSentAgainAfterEachRestore(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		s := b.listen(w)
		for era := int64(2); era <= 4; era++ {
			saved := b.cluster.View()
			b.startRun("a", "w")
			s.wantMessages("start a 0")
			b.node.Lag() // the session must not see the state in which the run doesn't exist
			b.cluster.Restore(saved, era)
			b.startRunWith("a", &limpetv1.RunSpec{RunId: b.runs["a"], Workflow: "w"})
			b.node.CatchUp()
			s.wantMessages("start a 0")
			b.reportCompleted("a")
		}
	})
}

// After each reconnect, an SDK needs some seconds to open its stream for steps. Other tasks don't wait for that.
func TestDurableTasksWaitAfterEachReconnect(t *testing.T) {
	const delay = 4 * time.Second
	testkit.Within(t, 2*delay, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "durable", Tasks: []*limpetv1.TaskDefinition{{
			Name: "d", Action: "w:w", Durable: true, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		s := b.listen(w)
		b.startRun("first", "durable")
		s.wantMessages("start first 0")
		b.reportStarted("first")
		for range 2 {
			s = b.listen(w)
			b.startRun("a", "durable")
			b.startRun("b", "durable")
			b.startRun("c", "w")
			time.Sleep(delay - time.Nanosecond)
			s.wantMessages("start c 0")
			time.Sleep(time.Nanosecond)
			s.wantMessagesInAnyOrder("start a 0", "start b 0")
			for _, run := range []string{"a", "b", "c"} {
				b.reportCompleted(run)
			}
		}
	})
}

func TestUnstartedBatchesAreSentAgainAfterEachReconnect(t *testing.T) {
	testkit.Within(t, 2*session.DefaultRedeliverAfter, func(t *testing.T) {
		b := newTestNode(t, session.Config{})
		b.putWorkflow(&limpetv1.WorkflowDefinition{Name: "many", Tasks: []*limpetv1.TaskDefinition{{Name: "m", Action: "w:w", Batch: &limpetv1.Batch{MaxSize: 2}}}})
		w := b.registerWorker(&limpetv1.RegisterWorker{})
		s, known := b.listen(w), map[string]string{}
		want := func(want ...string) {
			t.Helper()
			if got := slices.Sorted(slices.Values(s.receivedBatchMessages(known))); !slices.Equal(got, want) {
				t.Fatalf("the worker got %q, want %q", got, want)
			}
		}
		var runs []string
		for _, run := range []string{"a", "b", "c", "d"} {
			b.startRun(run, "many")
			runs = append(runs, b.runs[run])
		}
		want("start ab by size", "start cd by size")
		for range 2 {
			s = b.listen(w)
			want()
			time.Sleep(session.DefaultRedeliverAfter)
			want("start ab by size", "start cd by size")
		}
		b.propose(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: b.tenant(), Ids: runs}}})
		want("cancel ab", "cancel cd")
	})
}

func TestUndeliverableTasksDelayNoOthers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestNode(t, session.Config{MaxMessage: 2000})
		s := b.listen(b.registerWorker(&limpetv1.RegisterWorker{}))
		b.node.Lag() // the session finds all tasks at once, in the order of their IDs
		for i, input := range []string{`{"a":"` + strings.Repeat("x", 3000) + `"}`, "{}", "{\"a\":\"\xff\"}", "{}"} {
			b.startRunWith(fmt.Sprint(i), &limpetv1.RunSpec{RunId: fmt.Sprintf("00000000-0000-7000-8000-%012d", i), Workflow: "w", Input: []byte(input)})
		}
		b.node.CatchUp()
		s.wantMessages("start 1 0", "start 3 0")
		if large, broken := b.firstTask("0").Status, b.firstTask("2").Status; large != state.Failed || broken != state.Failed {
			t.Errorf("the tasks that can't be sent are %s and %s, want both failed", large, broken)
		}
	})
}
