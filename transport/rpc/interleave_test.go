package rpc_test

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// remoteTaskCluster is a cluster in which a worker at another node has started the task of a run.
type remoteTaskCluster struct {
	t                         *testing.T
	localClient, remoteClient *transporttest.Client
	worker                    state.WorkerID // connected to the other node
	stream                    *transporttest.Stream
	task                      *compat.AssignedAction
	run                       state.RunID
	// countReads starts to count the reads of the state at this node.
	countReads func()
}

// A handler that waits for a change reads the state, and then waits for a notification if the state has not changed
// yet. It must not miss a change between these two steps. The test makes the change during each of the handler's reads.
func TestChangeDuringReadIsNotMissed(t *testing.T) {
	for _, c := range []struct {
		name string
		// wait calls countReads, and then makes a call that waits for the change. It returns a function that receives
		// the result of the call.
		wait func(s *remoteTaskCluster) (receive func())
		// happens makes the change that the call waits for.
		happens func(s *remoteTaskCluster)
	}{
		{"a result", func(s *remoteTaskCluster) func() {
			s.countReads()
			sub := subscribe(s.t, s.localClient, s.run)
			return func() { sub.next() }
		}, completeTask},
		{"the events of a run", func(s *remoteTaskCluster) func() {
			s.countReads()
			events, err := s.localClient.Dispatcher.SubscribeToWorkflowEvents(transporttest.Context(s.t), &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: new(string(s.run))})
			if err != nil {
				s.t.Fatal(err)
			}
			return func() {
				for {
					if e, err := events.Recv(); err != nil {
						s.t.Fatal("waiting for the end of the run: ", err)
					} else if e.GetHangup() {
						return
					}
				}
			}
		}, completeTask},
		{"a task for a worker", func(s *remoteTaskCluster) func() {
			s.countReads()
			stream := s.localClient.Listen(s.t, s.localClient.Register(s.t, workerRequest("x:x")))
			return func() { stream.Next(s.t) }
		}, func(s *remoteTaskCluster) { s.remoteClient.Trigger(s.t, triggerRequest("x", "{}")) }},
		{"an order to cancel", func(s *remoteTaskCluster) func() {
			stream := s.localClient.Listen(s.t, s.localClient.Register(s.t, workerRequest("x:x")))
			s.run = s.remoteClient.Trigger(s.t, triggerRequest("x", "{}"))
			stream.Started(s.t, stream.Next(s.t))
			s.countReads()
			s.remoteClient.Trigger(s.t, triggerRequest("x", "{}")) // a new task makes the session read the state
			return func() {
				for stream.Next(s.t).GetActionType() != compat.ActionType_CANCEL_STEP_RUN {
				}
			}
		}, func(s *remoteTaskCluster) {
			if _, err := s.remoteClient.Admin.CancelTasks(transporttest.Context(s.t), &compatv1.CancelTasksRequest{ExternalIds: []string{string(s.run)}}); err != nil {
				s.t.Error(err)
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			for read, fired := 1, true; fired; read++ {
				testkit.AtOnce(t, func(t *testing.T) {
					cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
					s := newRemoteTaskCluster(t, cluster)
					fired = false
					s.countReads = func() {
						cluster.Nodes[0].CallBetweenReads(read, func() {
							fired = true
							before := cluster.View().Seq()
							go c.happens(s) // in a goroutine, because the notification may need a lock that the reader holds
							for cluster.View().Seq() == before {
								runtime.Gosched()
							}
						})
					}
					receive := c.wait(s)
					synctest.Wait()
					if !fired { // the handler has read the state less often than this, so all of its reads were tested
						cluster.Nodes[0].CallBetweenReads(0, nil)
						c.happens(s)
						if read == 1 {
							t.Error("the state was never read")
						}
					}
					receive()
				})
			}
		})
	}
}

func newRemoteTaskCluster(t *testing.T, cluster *transporttest.Cluster) *remoteTaskCluster {
	t.Helper()
	s := &remoteTaskCluster{t: t, localClient: cluster.Nodes[0].Client(t), remoteClient: cluster.Nodes[1].Client(t)}
	s.remoteClient.PutWorkflow(t, oneTaskWorkflow("w"))
	s.remoteClient.PutWorkflow(t, oneTaskWorkflow("x"))
	s.worker = s.remoteClient.Register(t, workerRequest("w:w"))
	s.stream = s.remoteClient.Listen(t, s.worker)
	s.run = s.remoteClient.Trigger(t, triggerRequest("w", "{}"))
	s.task = s.stream.Next(t)
	s.stream.Started(t, s.task)
	return s
}

func completeTask(s *remoteTaskCluster) { s.stream.Completed(s.t, s.task, `{"n":1}`) }

// In an earlier build, a stream kept the runs that it had answered in its list of awaited runs. So a client with one
// stream for all results filled the memory of the node.
func TestAnsweredRunIsNoLongerWatched(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
		s := newRemoteTaskCluster(t, cluster)
		sub, woken := subscribe(t, s.localClient, s.run), false
		synctest.Wait()
		again := func() {
			woken = false
			cluster.Nodes[0].CallBetweenReads(1, func() { woken = true }) // nothing else reads the state at this node
			completeTask(s)
			synctest.Wait()
		}
		if again(); !woken {
			t.Fatal("the subscription did not read the state when its run ended, so this test proves nothing")
		}
		sub.next()
		if _, err := s.remoteClient.Admin.ReplayTasks(transporttest.Context(t), &compatv1.ReplayTasksRequest{ExternalIds: []string{string(s.run)}}); err != nil {
			t.Fatal(err)
		}
		s.task = s.stream.Next(t)
		s.stream.Started(t, s.task)
		if again(); woken {
			t.Error("the subscription still waits for a run that it has answered")
		}
		cluster.Nodes[0].CallBetweenReads(0, nil)
		sub.sendRunID(s.run)
		sub.next()
	})
}

// A client may subscribe to a run shortly before this node learns of it. The subscription must then wait until the run
// ends.
func TestSubscribeBeforeNodeKnowsRun(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
		s := newRemoteTaskCluster(t, cluster)
		late := state.RunID(uuid.NewString())
		sub := subscribe(t, s.localClient, late)
		synctest.Wait()
		cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: string(cluster.Tenant), Runs: []*limpetv1.RunSpec{{RunId: string(late), Workflow: "w", Input: []byte("{}")}},
		}}})
		task := s.stream.Next(t)
		s.stream.Started(t, task)
		time.Sleep(5 * time.Second)
		s.stream.Completed(t, task, `{"n":7}`)
		if e := sub.next(); e.GetWorkflowRunId() != string(late) || len(e.GetResults()) != 1 || e.GetResults()[0].GetOutput() != `{"n":7}` {
			t.Errorf("got event %v", e)
		}
	})
}
