package cluster

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/conditions"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/schedules"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// changeLeader transfers the leadership, and returns when the new leader has started its duties.
func (b *testCluster) changeLeader() {
	b.t.Helper()
	if err := b.leader().TransferLeadership(b.t.Context()); err != nil {
		b.t.Fatal(err)
	}
	b.settle()
	b.awaitNewLeader()
}

// clockReportTime is how long a new leader ends no lease if it has the clocks of the old one.
const clockReportTime = 1500 * time.Millisecond

// withShortLeases shortens the leases, so that tests need less time.
func withShortLeases(c *Config) { c.Lease = LeaseConfig{TTL: 3 * time.Second, Grace: time.Second} }

// With three changes, a node is the leader for the second time.
func TestLeaseLastsExactlyAsLongAsItsHeartbeatsAcrossLeaders(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, withShortLeases)
		at, id := b.nodes["node-1"], clustertest.WorkerID(1)
		ttl := at.cfg.Lease.TTL
		mustApply(t, at, clustertest.RegisterWorker(1))
		mustApply(t, at, newAttachSessionCommand(at))
		for change := range 4 {
			if change > 0 {
				b.changeLeader()
				if got := b.leader().Settles(); got < clockReportTime-callTime || got > clockReportTime || b.follower().Settles() != 0 {
					t.Errorf("change %d: the leader settles for %v, and a follower for %v; want %v and 0", change, got, b.follower().Settles(), clockReportTime)
				}
			}
			for range 5 { // longer than the time in which a new leader ends no lease
				time.Sleep(ttl / 4)
				at.RecordHeartbeat(id)
			}
			if w, _ := at.View().Worker(id); w.Lease.State != state.LeaseLive {
				t.Fatalf("change %d: got lease %s, want LIVE", change, w.Lease.State)
			}
		}
		testkit.TakesBetween(t, ttl, ttl+lease.Tick+pollInterval+callTime, func() { awaitLostLease(b, at) })
	})
}

func TestNewLeadersContinueToCountTheSilenceOfAWorker(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		at := b.follower()
		ttl := at.cfg.Lease.TTL
		mustApply(t, at, clustertest.RegisterWorker(1))
		mustApply(t, at, newAttachSessionCommand(at))
		testkit.TakesBetween(t, ttl, ttl+time.Second, func() {
			for range 4 {
				time.Sleep(ttl / 5)
				b.changeLeader()
			}
			awaitLostLease(b, at)
		})
	})
}

func TestWorkerThatDiesJustAfterTheLeaderIsLostImmediately(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, withLongLeases)
		at := b.follower()
		f := startGossipingWorker(t, b, at)
		b.kill(string(b.leader().Name()))
		b.awaitNewLeader()
		if err := f.memberList.Shutdown(); err != nil {
			t.Fatal(err)
		}
		testkit.TakesBetween(t, 0, time.Second, func() {
			mustPropose(t, at, newDetachSessionCommand(at))
			awaitLostLease(b, at)
		})
	})
}

func TestNewLeaderGivesASilentWorkerAFullLeaseAtLevel8(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) {
			withShortLeases(c)
			c.Level = 8
		})
		at := b.follower()
		ttl := at.cfg.Lease.TTL
		mustApply(t, at, clustertest.RegisterWorker(1))
		mustApply(t, at, newAttachSessionCommand(at))
		for range 3 {
			time.Sleep(ttl / 2)
			b.changeLeader()
		}
		testkit.TakesBetween(t, ttl-delay, ttl+lease.Tick+pollInterval+callTime, func() { awaitLostLease(b, at) })
	})
}

func TestSchedulesAndConditionsContinueWithEachLeader(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for _, n := range b.nodes {
			go schedules.Run(t.Context(), n, time.Now, n.cfg.Logger)
			go conditions.Run(t.Context(), n)
		}
		n := b.nodes["node-1"]
		mustApply(t, n, newPutWorkflowCommand(t, &limpetv1.WorkflowDefinition{
			Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
			Concurrency: []*limpetv1.Concurrency{{Expression: "input.user", MaxRuns: 1, Strategy: int32(definition.CancelNewest)}},
		}))
		for round := range 4 {
			due := time.Now().Add(time.Second)
			put := &limpetv1.PutSchedules{TenantId: testTenant}
			for i := range 2 {
				put.Schedules = append(put.Schedules, &limpetv1.ScheduleSpec{
					Id: string(clustertest.WorkerID(100 + 2*round + i)), Workflow: "w", Due: due.UnixNano(), Input: []byte(`{"user":"ada"}`),
				})
			}
			mustApply(t, n, &limpetv1.Command{Kind: &limpetv1.Command_PutSchedules{PutSchedules: put}})
			b.changeLeader()
			time.Sleep(time.Until(due) - delay)
			if got := n.View().Counts().Runs; got != 2*round {
				t.Fatalf("round %d: got %d runs before the schedules are due, want %d", round, got, 2*round)
			}
			const polls = 250*time.Millisecond + 50*time.Millisecond // one for due schedules, and one for open conditions
			time.Sleep(polls + 3*callTime)
			// All runs have the same concurrency key. So all but the first are cancelled when their key is known.
			if got := n.View().Counts(); got.Runs != 2*(round+1) || got.Cases != 0 || got.LiveRuns != 1 {
				t.Fatalf("round %d: got %d runs, %d of them live, and %d open conditions; want %d, 1 and 0", round, got.Runs, got.LiveRuns, got.Cases, 2*(round+1))
			}
		}
	})
}

func newPutWorkflowCommand(t *testing.T, w *limpetv1.WorkflowDefinition) fsm.Command {
	t.Helper()
	def, err := proto.Marshal(w)
	if err != nil {
		t.Fatal(err)
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: "00000000-0000-7000-8000-aaaaaaaaaaaa", VersionId: "00000000-0000-7000-8000-bbbbbbbbbbbb", Definition: def,
	}}}
}

func TestEachLeaderKnowsTheMemoryOfAllNodes(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		const gib = 1 << 30
		limits, full := map[string]*atomic.Uint64{}, map[string]*atomic.Bool{}
		b := startTestCluster(t, 3, func(c *Config) {
			limit, isFull := &atomic.Uint64{}, &atomic.Bool{}
			limit.Store(64 * gib)
			limits[c.Name], full[c.Name] = limit, isFull
			c.Memory = func(int) (uint64, uint64) {
				if isFull.Load() {
					return limit.Load(), limit.Load()
				}
				return limit.Load(), 1
			}
		})
		for _, size := range []uint64{gib, 4 * gib, 2 * gib} {
			b.changeLeader()
			small := b.follower()
			name, report := small.cfg.Name, small.cfg.VouchInterval+connectTime+callTime
			limits[name].Store(size)
			time.Sleep(report + time.Second)
			if got, want := small.View().Settings().MaxLiveBytes, settings.ForMemory(size); got != want {
				t.Errorf("%s has %d bytes: got max-live-bytes %d, want %d", name, size, got, want)
			}
			full[name].Store(true)
			time.Sleep(report)
			for _, n := range b.nodes {
				_, err := n.Propose(t.Context(), newStartRunsCommand(1))
				if short, ok := errors.AsType[*clusterapi.MemoryError](err); !ok || short.Node != name || short.Limit != size {
					t.Errorf("new run at %s: got %v, want a MemoryError for %s with its limit", n.Name(), err, name)
				}
			}
			full[name].Store(false)
			limits[name].Store(64 * gib)
			time.Sleep(report)
			mustPropose(t, small, newStartRunsCommand(1))
		}
	})
}

// The next leader continues the export of traces where the previous one has stopped.
func TestPositionOfTracesReachesAllNodesAndNeverGoesBack(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for round := range state.Instant(3) {
			for _, n := range b.nodes {
				mustCatchUp(t, n) // connects the node to the leader
			}
			want := state.RunEnd{At: 10 + round, Run: "run"}
			b.leader().NoteTraced(want)
			b.leader().NoteTraced(state.RunEnd{At: 1, Run: "earlier"})
			time.Sleep(delay)
			b.settle()
			for name, n := range b.nodes {
				if got := n.Traced(); got != want {
					t.Errorf("%s: got %+v, want %+v", name, got, want)
				}
			}
			b.changeLeader()
		}
	})
}
