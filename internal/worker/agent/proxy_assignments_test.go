package agent

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// After a restore from a backup, the cluster may assign an attempt number again that the program has already received.
// Such an assignment differs only in its proof, the value that the program must return in its reports. The program must
// also receive this assignment. Otherwise, the task run waits for its timeout.
func TestForwardedAssignments(t *testing.T) {
	order := func(run string, attempt int32, proof string) *compat.AssignedAction {
		a := newStartAction(run, attempt)
		a.JobRunId = proof
		return a
	}
	cancel := order("r1", 0, "p1")
	cancel.ActionType = compat.ActionType_CANCEL_STEP_RUN
	all := []*compat.AssignedAction{order("r1", 0, "p1"), order("r1", 0, "p2"), order("r1", 1, "p1"), order("r2", 0, "p1"), cancel}
	for name, listen := range map[string]func(context.Context, *testBed) (compat.Dispatcher_ListenV2Client, error){
		"Listen": func(ctx context.Context, b *testBed) (compat.Dispatcher_ListenV2Client, error) {
			return b.program.Listen(ctx, &compat.WorkerListenRequest{WorkerId: "w"})
		},
		"ListenV2": func(ctx context.Context, b *testBed) (compat.Dispatcher_ListenV2Client, error) {
			return b.program.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: "w"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestBed(t)
				b.registerWorker(t)
				for range 2 { // the second stream must receive all assignments again, because the program may have lost those of the first stream
					s, err := listen(t.Context(), b)
					if err != nil {
						t.Fatal(err)
					}
					node := b.nodes[0].Stream(t)
					for _, a := range all {
						node.Send(a)
						node.Send(a)
					}
					last := order("last", 0, "p1")
					node.Send(last)
					for i, want := range append(slices.Clip(all), cancel, last) { // only the cancellation arrives twice, because the agent does not remove its duplicate
						if got, err := s.Recv(); err != nil || !proto.Equal(got, want) {
							t.Fatalf("assignment %d is %v, %v; want %v", i, got, err, want)
						}
					}
				}
			})
		})
	}
}

// If the program is restarted during a registration, the answer arrives late, and must not change the workers of the
// new start. If a worker unsubscribes twice, its number must be freed only once, because a newer worker may already use
// it.
func TestLateCallsDoNotAffectCurrentWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		seat := func() int {
			t.Helper()
			data, err := proto.Marshal(&compat.WorkerRegisterRequest{WorkerName: "gpu"})
			if err != nil {
				t.Fatal(err)
			}
			c := &call{request: rawMessage{data}}
			if err := b.proxy.addIdentity(c); err != nil {
				t.Fatal(err)
			}
			return c.number
		}
		admit := func(incarnation, id string) {
			t.Helper()
			data, err := proto.Marshal(&compat.WorkerRegisterResponse{WorkerId: id})
			if err != nil {
				t.Fatal(err)
			}
			b.proxy.recordWorker(&call{name: "gpu", number: 1, incarnation: incarnation, reply: rawMessage{data}})
		}
		leave := func(id string) {
			t.Helper()
			data, err := proto.Marshal(&compat.WorkerUnsubscribeRequest{WorkerId: id})
			if err != nil {
				t.Fatal(err)
			}
			b.proxy.recordUnsubscribe(data)
		}
		b.proxy.recordStart("incarnation-2", limpetv1.MemoryGenerationPrefix+"1") // so that the workers may be equal
		first := seat()
		b.proxy.releaseWorkerNumber("incarnation-1", "gpu", 1)
		if second := seat(); first != 1 || second != 2 {
			t.Errorf("after a failed registration of an earlier start, the workers have the numbers %d and %d, want 1 and 2", first, second)
		}
		if b.proxy.markFenced("incarnation-1"); isClosed(b.proxy.fenced) {
			t.Error("the current program is stopped because an earlier start was replaced")
		}
		admit("incarnation-1", "old")
		if _, workers := b.proxy.activeWorkers(); len(workers) != 0 || len(b.proxy.dataDir.copyOfLastStart().Workers) != 0 {
			t.Errorf("the workers %v of an earlier start count as current ones, want none", workers)
		}
		admit("incarnation-2", "w1")
		leave("w1")
		next := seat()
		leave("w1")
		if third := seat(); next != 1 || third != 3 {
			t.Errorf("after a worker has unsubscribed twice, the next workers have the numbers %d and %d, want 1 and 3", next, third)
		}
	})
}

// The agent cannot distinguish equal workers, so each could get the pinned runs of the other after a restart.
func TestOnlyOneOfTwoEqualWorkersThatStartTogetherListens(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.proxy.recordStart("incarnation-2", "generation-1")
		for _, id := range []string{"first", "second"} {
			request, _ := proto.Marshal(&compat.WorkerRegisterRequest{WorkerName: "w"})
			reply, _ := proto.Marshal(&compat.WorkerRegisterResponse{WorkerId: id})
			c := &call{request: rawMessage{request}, reply: rawMessage{reply}}
			if err := b.proxy.addIdentity(c); err != nil {
				t.Fatal(err)
			}
			b.proxy.recordWorker(c)
		}
		if _, err := b.program.ListenV2(t.Context(), &compat.WorkerListenRequest{WorkerId: "first"}); err != nil {
			t.Fatal(err)
		}
		b.nodes[0].Stream(t)
		second, err := b.program.ListenV2(t.Context(), &compat.WorkerListenRequest{WorkerId: "second"})
		if err == nil {
			_, err = second.Recv()
		}
		if status.Code(err) != codes.InvalidArgument {
			t.Errorf("got %v for the second stream, want a refusal", err)
		}
	})
}

func TestSecondOfTwoEqualWorkersIsRefused(t *testing.T) {
	for name, c := range map[string]struct {
		generation, label string
		want              codes.Code
	}{
		"state on disk":   {"1", "gpu", codes.InvalidArgument},
		"state in memory": {limpetv1.MemoryGenerationPrefix + "1", "gpu", codes.OK},
		"own identities":  {"1", limpetv1.LabelIdentity, codes.OK},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestBed(t)
				b.proxy.recordStart("incarnation-2", c.generation)
				register := func(i int, want codes.Code) {
					value := "a"
					if c.label == limpetv1.LabelIdentity {
						value += strconv.Itoa(i)
					}
					r := &compat.WorkerRegisterRequest{WorkerName: "w", Labels: map[string]*compat.WorkerLabels{c.label: {StrValue: &value}}}
					if _, err := b.program.Register(t.Context(), r); status.Code(err) != want {
						t.Errorf("worker %d: got %v, want %s", i, err, want)
					}
				}
				register(1, codes.OK)
				ctx, crash := context.WithCancel(t.Context())
				defer crash()
				if _, err := b.program.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: "w"}); err != nil {
					t.Fatal(err)
				}
				b.nodes[0].Stream(t)
				register(2, c.want)
				crash()
				synctest.Wait()
				register(3, codes.OK) // a supervisor has started the worker again
			})
		})
	}
}

// After a restore, the libraries register again without unsubscribing. That is no second worker.
func TestForgottenWorkerRegistersAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		stream := b.listen(t)
		b.nodes[0].Stream(t).End(status.Error(codes.NotFound, "unknown worker"))
		if _, err := stream.Recv(); status.Code(err) != codes.NotFound {
			t.Fatalf("got %v, want NotFound", err)
		}
		b.registerWorker(t)
	})
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// The program must receive the error if the cluster does not know the worker.
func TestRefusedHeartbeatReturnsError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.nodes[0].FailCalls("Heartbeat", status.Error(codes.NotFound, "no such worker"))
		if _, err := b.program.Heartbeat(t.Context(), &compat.HeartbeatRequest{WorkerId: "w"}); status.Code(err) != codes.NotFound {
			t.Errorf("got the error %v, want NotFound", err)
		}
	})
}

// A worker that opens a new stream after it has unsubscribed is active again. The agent must drain it, and keep its
// stream open.
func TestWorkerIsActiveAfterNewStream(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		if _, err := b.program.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: "w"}); err != nil {
			t.Fatal(err)
		}
		_, stop := context.WithCancel(t.Context())
		defer stop()
		if _, ok := b.proxy.replaceStream("w", stop); !ok || b.proxy.isUnsubscribed("w") {
			t.Error("the worker can't open a stream, or still counts as unsubscribed")
		}
		if _, workers := b.proxy.activeWorkers(); len(workers) != 1 {
			t.Errorf("the workers are %v, want one worker", workers)
		}
	})
}

func TestPingsOfAProgramBecomeHeartbeats(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		var heartbeats []time.Duration
		began := time.Now()
		set := nodetest.AnsweringNodes(t, func(string, any, any) error {
			heartbeats = append(heartbeats, time.Since(began))
			return nil
		}, "a:1")
		defer set.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 4500*time.Millisecond)
		defer cancel()
		hasRead := func() bool { return time.Since(began) == 2*time.Second }
		(&proxy{nodes: set}).sendHeartbeatsForPings(ctx, "w", hasRead)
		if !slices.Equal(heartbeats, []time.Duration{2 * time.Second}) {
			t.Errorf("got heartbeats at %v, want one at 2s", heartbeats)
		}
	})
}

func TestStreamWithPingsCausesHeartbeatsOfItsProcess(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderPings, "true")
		if _, err := b.program.Listen(ctx, &compat.WorkerListenRequest{WorkerId: "w"}); err != nil {
			t.Fatal(err)
		}
		got := b.nodes[0].Next(t, "Heartbeat")
		if !slices.Equal(got.Header.Get(limpetv1.HeaderIncarnation), []string{"incarnation-1"}) {
			t.Errorf("got a heartbeat with %v, want the program's incarnation", got.Header)
		}
		synctest.Wait() // for the answer; if the node stopped first, the agent would repeat the heartbeat after the test
	})
}

func TestFrozenProgramGetsNoNewStreamUntilItsNextHeartbeat(t *testing.T) {
	testkit.Within(t, frozenAfter+time.Minute+100*time.Millisecond, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		sendHeartbeat := func() {
			if _, err := b.program.Heartbeat(t.Context(), &compat.HeartbeatRequest{WorkerId: "w"}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := b.program.ListenV2(t.Context(), &compat.WorkerListenRequest{WorkerId: "w"}); err != nil {
			t.Fatal(err)
		}
		first := b.nodes[0].Stream(t)
		sendHeartbeat()
		time.Sleep(frozenAfter)
		first.End(nodetest.UnavailableError())
		select {
		case <-b.nodes[1].Streams:
			t.Fatal("the agent has opened a stream for the frozen program")
		case <-time.After(time.Minute):
		}
		sendHeartbeat()
		b.nodes[1].Stream(t)
	})
}
