package agent

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// firstPause is the longest pause before the next try after a single failure.
const firstPause = 20 * time.Millisecond

// restartNode breaks all connections to a node, which then accepts new ones.
func (b *testBed) restartNode(t *testing.T, i int) {
	t.Helper()
	b.nodes[i].Stop()
	b.nodes[i] = b.network.Restart(t, b.nodes[i])
}

// keptStreams contains the streams that the agent keeps open when nodes fail. Each function opens such a stream. It
// returns a function that passes the message with the given number from a node to the program.
var keptStreams = map[string]func(*testing.T, *testBed) (deliver func(node *nodetest.Node, number int)){
	"assignments": func(t *testing.T, b *testBed) func(*nodetest.Node, int) {
		t.Helper()
		b.registerWorker(t)
		s := b.listen(t)
		return func(node *nodetest.Node, number int) {
			stream := node.Stream(t)
			for attempt := range int32(number + 1) { // the program must not get the earlier ones again
				stream.Send(newStartAction("r", attempt))
			}
			if a, err := s.Recv(); err != nil || int(a.GetRetryCount()) != number {
				t.Fatalf("got %v, %v; want attempt %d", a, err, number)
			}
		}
	},
	"results": func(t *testing.T, b *testBed) func(*nodetest.Node, int) {
		t.Helper()
		s, err := b.program.SubscribeToWorkflowRuns(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		request := func(number int) {
			if err := s.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: strconv.Itoa(number)}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		request(0)
		return func(node *nodetest.Node, number int) {
			if got := node.AnswerResultRequest(t); got != strconv.Itoa(number) {
				t.Fatalf("the node got a request for run %s, want %d", got, number)
			}
			if e, err := s.Recv(); err != nil || e.GetWorkflowRunId() != strconv.Itoa(number) {
				t.Fatalf("got %v, %v; want the result of run %d", e, err, number)
			}
			request(number + 1)
		}
	},
	"steps": func(t *testing.T, b *testBed) func(*nodetest.Node, int) {
		t.Helper()
		s := b.openSteps(t)
		sendSteps(t, s, memoRequest("0"))
		return func(node *nodetest.Node, number int) {
			stream, task := node.StepStream(t), strconv.Itoa(number)
			if got := stream.Receive(t); got.GetMemo().GetDurableTaskExternalId() != task {
				t.Fatalf("the node got %v, want the memo of task %s", got, task)
			}
			stream.Send(t, memoAck(task, int64(number)))
			wantResponse(t, s, memoAck(task, int64(number)))
			sendSteps(t, s, memoRequest(strconv.Itoa(number+1)))
		}
	},
}

func sendSteps(t *testing.T, program compatv1.V1Dispatcher_DurableTaskClient, list ...*request) {
	t.Helper()
	for _, r := range list {
		if err := program.Send(r); err != nil {
			t.Fatal(err)
		}
	}
	synctest.Wait()
}

func wantResponse(t *testing.T, program compatv1.V1Dispatcher_DurableTaskClient, want *response) {
	t.Helper()
	if got, err := program.Recv(); err != nil || !proto.Equal(got, want) {
		t.Fatalf("the program got %v, %v; want %v", got, err, want)
	}
}

// If the pause were not reset after a stream has worked, each failover would take longer than the one before.
func TestEveryFailoverOfAStreamTakesOnlyTheFirstPause(t *testing.T) {
	for name, open := range keptStreams {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBed(t)
				deliver := open(t, b)
				testkit.Takes(t, 0, func() { deliver(b.nodes[0], 0) })
				for number := 1; number <= 6; number++ {
					b.restartNode(t, (number-1)%2)
					testkit.TakesBetween(t, firstPause/2, firstPause, func() { deliver(b.nodes[number%2], number) })
				}
			})
		})
	}
}

func TestEveryStreamContinuesSoonAfterEachOutage(t *testing.T) {
	for name, open := range keptStreams {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBed(t)
				deliver := open(t, b)
				deliver(b.nodes[0], 0)
				b.nodes[1].Stop()
				for number := 1; number <= 2; number++ {
					b.nodes[0].Stop()
					time.Sleep(time.Minute)
					b.nodes[0] = b.network.Restart(t, b.nodes[0])
					// The agent may try the other node first, and gRPC connects only when the agent has tried this node.
					testkit.TakesBetween(t, 0, 4*maxPause, func() { deliver(b.nodes[0], number) })
				}
			})
		})
	}
}

func TestEachCallHasItsOwnRequestIDAndPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, usedIDs := newTestBed(t), map[string]bool{}
		for i := range 6 {
			incarnation := "incarnation-" + strconv.Itoa(i/2)
			b.proxy.recordStart(incarnation, "generation-1")
			b.nodes[i%2].FailCalls("SendStepActionEvent", nodetest.UnavailableError())
			testkit.TakesBetween(t, firstPause/2, firstPause, func() {
				if _, err := b.program.SendStepActionEvent(t.Context(), &compat.StepActionEvent{}); err != nil {
					t.Fatal(err)
				}
			})
			first, second := b.nodes[i%2].Next(t, "SendStepActionEvent").Header, b.nodes[1-i%2].Next(t, "SendStepActionEvent").Header
			id := first.Get(limpetv1.HeaderRequestID)[0]
			if usedIDs[id] || second.Get(limpetv1.HeaderRequestID)[0] != id || second.Get(limpetv1.HeaderIncarnation)[0] != incarnation {
				t.Errorf("call %d has the headers %v and then %v, want one new request ID and %s", i, first, second, incarnation)
			}
			usedIDs[id] = true
		}
	})
}

// agent returns an agent that uses the proxy, and has no program.
func (b *testBed) agent() *Agent {
	return &Agent{cfg: Config{DrainTimeout: time.Minute, State: StateMemory}, log: discardLogger(), nodes: b.proxy.nodes, proxy: b.proxy}
}

func TestEachRestartEndsAllWorkersOfThePreviousStart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		for start, workers := range [][]string{{"a", "b"}, {"c", "d"}, {"a", "e"}} {
			incarnation := "incarnation-" + strconv.Itoa(start)
			b.proxy.recordStart(incarnation, "generation-1")
			var streams []*nodetest.Stream
			for _, id := range workers {
				if _, err := b.program.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: id}); err != nil {
					t.Fatal(err)
				}
				if _, err := b.program.ListenV2(t.Context(), &compat.WorkerListenRequest{WorkerId: id}); err != nil {
					t.Fatal(err)
				}
				streams = append(streams, b.nodes[0].Stream(t))
			}
			b.proxy.closeStreams()
			b.agent().reportProgramExit(t.Context(), "it ended")
			for i, id := range workers {
				streams[i].WaitUntilClosed(t)
				want := &limpetv1.ReportExitRequest{WorkerId: id, Incarnation: incarnation, Reason: "it ended"}
				if got := b.nodes[0].Next(t, "ReportExit").Request.(*limpetv1.ReportExitRequest); !proto.Equal(got, want) { //nolint:forcetypeassert // requests of ReportExit have this type
					t.Errorf("the cluster received %v, want %v", got, want)
				}
			}
			if len(b.nodes[0].Calls) > 0 {
				t.Errorf("the cluster also received %v", <-b.nodes[0].Calls)
			}
		}
	})
}

// A program can have several streams for durable tasks, and a task can begin to wait during the drain.
func TestDrainEvictsTheTasksOfAllStreamsAsSoonAsTheyWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		b.nodes[0].SetDrained(false)
		var programs [2]compatv1.V1Dispatcher_DurableTaskClient
		var streams [2]*nodetest.StepStream
		wait := func(stream int, task string) {
			sendSteps(t, programs[stream], waitRequest(task))
			streams[stream].Receive(t)
			streams[stream].Send(t, waitAck(task, 1))
			wantResponse(t, programs[stream], waitAck(task, 1))
		}
		wantEvictions := func(stream int, tasks ...string) {
			for range tasks {
				task := streams[stream].Receive(t).GetEvictInvocation().GetDurableTaskExternalId()
				if !slices.Contains(tasks, task) {
					t.Fatalf("the agent evicts %q, want %q", task, tasks)
				}
				streams[stream].Send(t, evictionAck(task))
				wantResponse(t, programs[stream], stopNotice(task, 1))
			}
		}
		for i := range programs {
			programs[i] = b.openSteps(t)
			streams[i] = b.nodes[0].StepStream(t)
		}
		wait(0, "a")
		wait(0, "b")
		wait(1, "c")
		drained := make(chan struct{})
		go func() {
			defer close(drained)
			b.agent().drain(t.Context(), &process{ended: make(chan struct{})})
		}()
		testkit.Takes(t, 0, func() {
			wantEvictions(0, "a", "b")
			wantEvictions(1, "c")
			synctest.Wait()
			wait(1, "late")
		})
		testkit.Takes(t, drainPollInterval, func() { wantEvictions(1, "late") })
		b.nodes[0].SetDrained(true)
		testkit.TakesBetween(t, 0, drainPollInterval, func() { <-drained })
	})
}

func TestClosedStepStreamsAreForgotten(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		for range 3 {
			if err := b.openSteps(t).CloseSend(); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		for range b.proxy.stepStreams.Range {
			t.Error("the agent still remembers a stream")
		}
	})
}
