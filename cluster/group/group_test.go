package group

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// electionTime is the longest time that a single server needs to elect itself.
const electionTime = 101 * time.Millisecond

// apply proposes a command and waits until it is applied.
func apply(t *testing.T, g *Group, cmd fsm.Command) {
	t.Helper()
	before := g.View().Seq()
	g.currentLeadership.Load().proposer.Propose(cmd)
	await(t, func() bool { return g.View().Seq() > before })
}

// Several groups can run in one process. A command for one of them must not change the state of the other.
func TestTwoGroupsInOneProcessAreIndependent(t *testing.T) {
	testkit.Within(t, 2*electionTime, func(t *testing.T) {
		a, b := openLeader(t, "a"), openLeader(t, "b")
		for number, g := range []*Group{a, b} {
			apply(t, g, clustertest.Bootstrap())
			apply(t, g, clustertest.RegisterWorker(number))
			if err := g.Barrier(t.Context()); err != nil {
				t.Error(err)
			}
			_, own := g.View().Worker(clustertest.WorkerID(number))
			_, other := g.View().Worker(clustertest.WorkerID(1 - number))
			if !own || other {
				t.Errorf("group %s: got its own worker: %v, and the other group's worker: %v", g.cfg.Name, own, other)
			}
		}
		if a.Applied().Hash() == b.Applied().Hash() {
			t.Error("both groups have the same state")
		}
	})
}

// Raft doesn't complete a request to verify the leadership if it shuts down at the same time. The read must end anyway,
// or the node couldn't stop.
func TestReadEndsWhenRaftShutsDown(t *testing.T) {
	testkit.Within(t, electionTime+100*time.Millisecond, func(t *testing.T) {
		g := openLeader(t, "a")
		l := g.currentLeadership.Load()
		if err := g.raft.Shutdown().Error(); err != nil {
			t.Fatal(err)
		}
		// Set the old leadership again, because a read that began before the shutdown would still use it.
		await(t, func() bool { return !g.Leads() })
		g.currentLeadership.Store(l)
		defer g.currentLeadership.Store(nil)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		for range 20 { // depending on timing, Raft refuses some of the requests at once, so send several
			if _, err := g.ReadIndex(ctx); err == nil {
				t.Error("got a read index after the shutdown")
			}
		}
	})
}

func TestTransferFailsWithoutOtherNodes(t *testing.T) {
	testkit.Within(t, electionTime, func(t *testing.T) {
		if err := openLeader(t, "a").HandOver(t.Context()); err == nil {
			t.Error("the only node transferred the leadership")
		}
	})
}

// After a restart, lists must not miss data that other nodes have already shown.
func TestRestartedNodeAsksUntilItHasCaughtUp(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		asked, answers := 0, errors.New("no leader")
		g := openGroup(t, "a", newLoneTransport("a"), func(c *Config) {
			c.AskReadIndex = func(context.Context) (state.Instant, error) { asked++; return 0, answers }
		})
		short, cancel := context.WithCancel(t.Context())
		cancel()
		for want := 1; want <= 2; want++ {
			if g.CaughtUp(short); asked != want {
				t.Fatalf("without a leader: got %d requests for %d reads", asked, want)
			}
		}
		answers = nil
		for range 2 {
			if g.CaughtUp(t.Context()); asked != 3 {
				t.Fatalf("got %d requests, want 3: one more with a leader, and none after that", asked)
			}
		}
	})
}

// Each setting is valid at its limit, and invalid just beyond it.
func TestRaftConfigValidate(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		set   func(r *RaftConfig)
		wrong string // the invalid setting, or "" if all are valid
	}{
		{func(*RaftConfig) {}, ""},
		{func(r *RaftConfig) { r.Heartbeat, r.Election, r.Lease, r.CommitTimeout = 10*ms, 10*ms, 5*ms, ms }, ""},
		{func(r *RaftConfig) { r.Heartbeat, r.Election, r.Lease, r.CommitTimeout = 10*ms-1, 10*ms, 5*ms, ms }, "Raft.Heartbeat"},
		{func(r *RaftConfig) { r.Election = r.Heartbeat - 1 }, "Raft.Election"},
		{func(r *RaftConfig) { r.Lease = 5*ms - 1 }, "Raft.Lease"},
		{func(r *RaftConfig) { r.Lease = r.Heartbeat }, ""},
		{func(r *RaftConfig) { r.Lease = r.Heartbeat + 1 }, "Raft.Lease"},
		{func(r *RaftConfig) { r.CommitTimeout = ms - 1 }, "Raft.CommitTimeout"},
		{func(r *RaftConfig) { r.CommitTimeout = r.Heartbeat - 1 }, ""},
		{func(r *RaftConfig) { r.CommitTimeout = r.Heartbeat }, "Raft.CommitTimeout"},
		{func(r *RaftConfig) { r.TrailingLogs = 64 }, ""},
		{func(r *RaftConfig) { r.TrailingLogs = 63 }, "Raft.TrailingLogs"},
		{func(r *RaftConfig) { r.TrailingBytes = 1 << 20 }, ""},
		{func(r *RaftConfig) { r.TrailingBytes = 1<<20 - 1 }, "Raft.TrailingBytes"},
		{func(r *RaftConfig) { r.SnapshotThreshold = 16 }, ""},
		{func(r *RaftConfig) { r.SnapshotThreshold = 15 }, "Raft.SnapshotThreshold"},
		{func(r *RaftConfig) { r.SnapshotBytes = 1 << 20 }, ""},
		{func(r *RaftConfig) { r.SnapshotBytes = 1<<20 - 1 }, "Raft.SnapshotBytes"},
		{func(r *RaftConfig) { r.SnapshotRetain = 1 }, ""},
		{func(r *RaftConfig) { r.SnapshotRetain = 0 }, "Raft.SnapshotRetain"},
		{func(r *RaftConfig) { r.SnapshotInterval = 10*ms - 1 }, "Raft.SnapshotInterval"},
	} {
		r := DefaultRaftConfig()
		c.set(&r)
		var wrong *configcheck.Error
		if err := r.Validate(); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("%+v: got %v, want an error for %q", r, err, c.wrong)
		}
	}
}
