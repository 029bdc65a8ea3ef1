package rpc_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rpc"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// In an earlier build, clients that followed all runs were not told when the node restored a snapshot, so they missed
// the changes in it. They waited for runs that had already ended.
func TestFollowerIsToldOfMissedChanges(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		events := followTeam(t, f.client, "red")
		f.node.Hub.Reset()
		_, err := events.Recv()
		transporttest.WantError(t, err, transporttest.Unavailable(rpc.ErrMissedChanges))
	})
}

// A node sends a command again if it gets no result. Subscribers must not receive the chunk twice, even if the SDK has
// sent no index.
func TestRepeatedCommandStoresChunkOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{RepeatCommands: true}, oneTaskWorkflow("w")).withWorker("w:w")
		id := f.assignTask().GetTaskRunExternalId()
		for _, r := range []*compat.PutStreamEventRequest{{Message: []byte("a")}, {Message: []byte("a")}, {Message: []byte("b"), EventIndex: new(int64(2))}} {
			r.TaskRunExternalId = id
			if _, err := f.client.Events.PutStreamEvent(transporttest.Context(t), r); err != nil {
				t.Fatal(err)
			}
		}
		var got []string
		for c := range f.cluster.View().Chunks(state.TaskRunID(id), 0, 0) {
			got = append(got, string(c.Message))
		}
		if want := []string{"a", "a", "b"}; !slices.Equal(got, want) {
			t.Errorf("the stored chunks are %q, want %q", got, want)
		}
	})
}

// A chunk of a task's output waits a limited time for the chunk before it, which may arrive through another node.
func TestMissingChunkDelaysLaterOnes(t *testing.T) {
	const patience, look = 5 * time.Second, 500 * time.Millisecond
	testkit.Within(t, patience+look, func(t *testing.T) {
		s := newRemoteTaskCluster(t, transporttest.New(t, transporttest.Config{Nodes: 2}))
		events := followRun(t, s.localClient, string(s.run))
		told := make(chan string, 100)
		go func() {
			for e, err := events.Recv(); err == nil; e, err = events.Recv() {
				if e.GetEventType() == compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM {
					told <- e.GetEventPayload()
				}
			}
		}()
		put := func(index int64) {
			t.Helper()
			_, err := s.remoteClient.Events.PutStreamEvent(transporttest.Context(t), &compat.PutStreamEventRequest{
				TaskRunExternalId: s.task.GetTaskRunExternalId(), EventIndex: new(index), Message: []byte{byte('a' + index)},
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		tells := func(want ...string) {
			t.Helper()
			synctest.Wait()
			var got []string
			for len(told) > 0 {
				got = append(got, <-told)
			}
			if !slices.Equal(got, want) {
				t.Errorf("got chunks %q, want %q", got, want)
			}
		}
		put(0)
		tells("a")
		put(2)
		put(3)
		time.Sleep(patience - time.Nanosecond)
		tells()
		time.Sleep(look)
		tells("c", "d")
		put(1) // too late, so it is dropped
		put(4)
		tells("e")
		put(6)
		put(5)
		tells("f", "g")
		put(8)
		tells()
		completeTask(s) // the missing chunk can't arrive any more, so the next one is sent without it
		tells("i")
	})
}

// A subscriber gets the events of each attempt. If a run is replayed, it ends a second time.
func TestFollowerGetsEventsOfEachAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		events := followTeam(t, f.client, "red")
		tells := func(want ...string) {
			t.Helper()
			for _, line := range want {
				e, err := events.Recv()
				if err != nil {
					t.Fatalf("waiting for %s: %v", line, err)
				}
				got := strings.TrimPrefix(e.GetEventType().String(), "RESOURCE_EVENT_TYPE_")
				if e.GetHangup() {
					got = "the end"
				}
				if got != line {
					t.Fatalf("got event %s, want %s", got, line)
				}
			}
		}
		r := triggerRequest("w", "{}")
		r.AdditionalMetadata = new(`{"team":"red"}`)
		run := f.client.Trigger(t, r)
		attempt := func() *compat.AssignedAction {
			t.Helper()
			a := f.stream.Next(t)
			f.stream.Started(t, a)
			tells("STARTED")
			return a
		}
		f.stream.Failed(t, attempt(), "no paper")
		f.stream.Completed(t, attempt(), "{}")
		tells("COMPLETED", "the end")
		f.replay(string(run))
		f.stream.Completed(t, attempt(), "{}")
		tells("COMPLETED", "the end")
	})
}

// If a replayed run ends again before its subscriber has seen the replay, the subscriber still gets the second end.
func TestFollowerGetsEndOfShortReplay(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var run state.RunID // the scheduler cancels this run as soon as it is queued, before the node notifies subscribers
		f := newFixtureWith(t, transporttest.Config{Decide: func(v state.View, now state.Instant) []fsm.Command {
			if r, ok := v.Run(run); ok && !r.Status.Final() {
				return []fsm.Command{{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(r.Tenant), Ids: []string{string(run)}}}}}
			}
			return transporttest.FirstFit(v, now)
		}}, oneTaskWorkflow("w"))
		events := followTeam(t, f.client, "red")
		r := triggerRequest("w", "{}")
		r.AdditionalMetadata = new(`{"team":"red"}`)
		run = f.client.Trigger(t, r)
		f.cluster.Advance(time.Second) // lets the scheduler run, which cancels the run
		for _, when := range []string{"first", "second"} {
			for {
				e, err := events.Recv()
				if err != nil {
					t.Fatalf("waiting for the %s end: %v", when, err)
				}
				if e.GetHangup() {
					break
				}
			}
			if when == "second" {
				break
			}
			f.replay(string(run))
		}
	})
}

// A client that follows runs by metadata gets no events of another tenant's runs with the same metadata.
func TestFollowerGetsOnlyItsTenantsRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		node := cluster.Nodes[0]
		own, other := node.Client(t), node.ClientWith(t, node.TokenOf(t, cluster.AddTenant(t, "other"), auth.RoleSDK))
		events := followTeam(t, own, "red")
		runs := map[state.RunID]string{}
		for i, client := range []*transporttest.Client{other, own} {
			client.PutWorkflow(t, oneTaskWorkflow("w"))
			stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
			r := triggerRequest("w", "{}")
			r.AdditionalMetadata = new(`{"team":"red"}`)
			runs[client.Trigger(t, r)] = []string{"other", "own"}[i]
			task := stream.Next(t)
			stream.Started(t, task)
			stream.Completed(t, task, `{"secret":1}`)
			synctest.Wait()
		}
		for range 2 { // the start and the end of the task
			e, err := events.Recv()
			if err != nil || runs[state.RunID(e.GetWorkflowRunId())] != "own" {
				t.Fatalf("got event %v of the run of %s, %v", e, runs[state.RunID(e.GetWorkflowRunId())], err)
			}
		}
	})
}

// Each gap in the chunks of each run gets the whole patience, and no more.
func TestEachMissingChunkIsAwaitedForFiveSeconds(t *testing.T) {
	const patience, look = 5 * time.Second, 500 * time.Millisecond
	testkit.Within(t, 2*(patience+look), func(t *testing.T) {
		e := newTwoNodes(t)
		follower, tasks := followTeam(t, e.local, "red"), []*compat.AssignedAction{e.start("w"), e.start("w")}
		for _, index := range []int64{1, 3} {
			follower.Arrived(t)
			for _, a := range tasks {
				e.must(e.remote.Events.PutStreamEvent(t.Context(), &compat.PutStreamEventRequest{TaskRunExternalId: a.GetTaskRunExternalId(), EventIndex: &index}))
			}
			testkit.TakesBetween(t, patience, patience+look, func() { follower.Next(t) })
			if rest := follower.Arrived(t); len(rest) != 1 || rest[0].GetEventIndex() != index {
				t.Fatalf("got %v, want chunk %d of the other run", rest, index)
			}
		}
	})
}

// The node starts a feed for the first follower of a tenant, and stops it after the last.
func TestFollowersComeAndGo(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newTwoNodes(t)
		for range rounds {
			green := followTeam(t, e.local, "green")
			a := e.start("w") // the feed notes that nobody follows this run
			green.WantNothing(t)
			red := followTeam(t, e.local, "red")
			e.tasks.Completed(t, a, "{}")
			if got, want := eventTypes(red.Arrived(t)), []string{"STARTED", "COMPLETED", "run COMPLETED"}; !slices.Equal(got, want) {
				t.Fatalf("the later follower got %q, want %q", got, want)
			}
			e.cluster.Nodes[0].Hub.Reset()
			transporttest.WantError(t, green.WaitForEnd(), transporttest.Unavailable(rpc.ErrMissedChanges))
			transporttest.WantError(t, red.WaitForEnd(), transporttest.Unavailable(rpc.ErrMissedChanges))
		}
	})
}

// A notification can name a run whose end the follower has already received.
func TestReportedRunDelaysNoOtherRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newTwoNodes(t)
		follower, node := followTeam(t, e.local, "red"), e.cluster.Nodes[0]
		var reported []fsm.Effect
		for range 20 { // the node handles the runs of a notification in random order
			node.Lag()
			run := e.trigger("unserved")
			e.cancel(string(run))
			e.cluster.Notify(reported...)
			node.CatchUp()
			if got := follower.Arrived(t); len(got) != 2 || got[1].GetWorkflowRunId() != string(run) {
				t.Fatalf("got %v, want the ends of the task and the run %s", got, run)
			}
			reported = append(reported, fsm.Effect{Kind: fsm.RunChanged, ID: string(run)})
		}
	})
}

// Subscribers receive a chunk as a string, so invalid UTF-8 would end their streams.
func TestChunkArrivesAsValidTextWithItsTime(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		a, then := f.assignTask(), time.Unix(1_000_000_000, 7)
		events := followRun(t, f.client, a.GetWorkflowRunId())
		f.must(f.client.Events.PutStreamEvent(t.Context(), &compat.PutStreamEventRequest{
			TaskRunExternalId: a.GetTaskRunExternalId(), Message: []byte("a\xffb"), CreatedAt: timestamppb.New(then),
		}))
		if got := events.Next(t); got.GetEventPayload() != "a?b" || !got.GetEventTimestamp().AsTime().Equal(then) {
			t.Errorf("got %v, want the chunk a?b of the time %v", got, then)
		}
	})
}
