package group

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/cluster/raftnet"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Config configures a [Group].
type Config struct {
	// Name is the name of this node among the servers of the group.
	Name string
	Raft RaftConfig
	// NoCandidacy starts Raft so that it begins no election until [Group.AllowCandidacy] allows that.
	NoCandidacy bool
	// WriteDeadline is how long [Group.Shutdown] waits for Raft if the disk has failed.
	WriteDeadline time.Duration
	Store         *logstore.Store
	// Values must have been opened with the snapshots of Store.
	Values    *valuestore.Store
	Transport *raftnet.Transport
	// Acks records which messages of this leader the other servers have answered.
	Acks *quorum.Acks
	Log  hclog.Logger

	// Now returns the time of a clock that excludes pauses of the process. Wall returns the wall-clock time for the
	// stamps of entries.
	Now, Wall func() time.Time
	Contact   Contact
	// Closed is closed when the node stops. Then all waiting reads fail.
	Closed <-chan struct{}

	// Decide, MaxWaiting and CommitTime are passed to [propose.Config].
	Decide     func(*fsm.Draft, state.Cursor) state.Cursor
	MaxWaiting int
	CommitTime clusterapi.Observer
	// CheckSpeculation is for tests. Usually, the leader reuses the result that it computed before it proposed an
	// entry. With CheckSpeculation, it also applies the committed entry, and stops if the results differ.
	CheckSpeculation bool

	Sink Sink
	Host
}

// Contact measures for how long there was a leader.
type Contact interface {
	// LedTime converts a time to a clock that stops while there is no leader.
	LedTime(moment time.Time) time.Time
	// LedSince returns how much time with a leader has passed since moment, which must be a result of LedTime.
	LedSince(moment time.Time) time.Duration
}

// Host contains the callbacks of a group. Callbacks may be nil only if their comment says so.
type Host struct {
	// Answer receives the results of applied commands. Answer, Changed and Restored are called while the state is
	// locked, so they must not block.
	Answer func([]fsm.Result)
	// Changed receives the changes by applied commands immediately. The [Sink] may receive them later. Changed may be
	// nil.
	Changed func([]fsm.Effect)
	// Restoring is called with the cluster time of a snapshot, before the snapshot's state is published. It must not
	// block, and may be nil.
	Restoring func(state.Instant)
	// Restored is called when a snapshot has replaced the state. Results of commands in the snapshot are lost.
	Restored func()
	// Forgotten receives the finished runs that leave the state, before the state without them is published. No entry
	// is applied until it returns. It may be nil.
	Forgotten func([]*state.Archived)
	// Flush waits until all runs that Forgotten received are on disk. It is called before each snapshot. It may be nil.
	Flush func()
	// Applied is called for each applied entry. It may be nil.
	Applied func(index, term uint64, entry *fsm.Entry, state state.View)
	// News receives the waiting times of the task runs that an entry has assigned, and the entry's changes of leases
	// and pins. It is called while the state is locked, so it must not block. It may be nil.
	News func(at state.Stamp, waited []time.Duration, news []fsm.News)
	// ApplyTime receives how long each entry took to apply. It may be nil.
	ApplyTime clusterapi.Observer
	// Fatal is called when the group can't continue.
	Fatal func(error)

	// Memory returns the memory limit and the memory use of this node. It may be nil.
	Memory func() clusterapi.Memory
	// Saturated is called when the leader's duties start. It reports whether the previous leader was saturated.
	Saturated func() bool
	// Refused receives the number of new runs that this leader has just refused.
	Refused func(runs int)
	// Lead is called when the leader's duties start, also after a pause. It returns further duties. When the first of
	// them returns, all duties end. If this node is still the leader, they soon start again.
	Lead func(*propose.Proposer) (duties []func(context.Context) error)
	// LeadershipEnded is called when the leader's duties end or are paused. Some of them may still be running.
	LeadershipEnded func()
	// LeaderChanged is called when Raft reports another leader, and when this node has started the leader's duties.
	LeaderChanged func()
	// AskReadIndex requests [Group.ReadIndex] from a leader on another node.
	AskReadIndex func(context.Context) (state.Instant, error)
	// SlowestMember returns the index up to which all other servers are known to have the committed log. If it is nil,
	// no entries are kept for them beyond RaftConfig.TrailingLogs.
	SlowestMember func() uint64
	// Go starts a goroutine. The node waits for it when it closes.
	Go func(func())
}

// Group is a Raft group on this node. Its methods are safe for concurrent use.
type Group struct {
	cfg               Config
	log               hclog.Logger
	raft              *raft.Raft
	machine           *Machine
	currentLeadership atomic.Pointer[leadership] // set while this node runs the leader's duties
	dutiesLock        chan struct{}              // a lock that is held while the duties run, and while proposals are paused
	transfers         transferRequests

	caughtUp atomic.Bool // whether the node has applied all entries that were committed before it started; see [Group.CaughtUp]
}

// Open starts Raft with the data in the store.
func Open(cfg Config) (*Group, error) {
	g := &Group{cfg: cfg, log: cfg.Log, dutiesLock: make(chan struct{}, 1)}
	g.transfers.latest = map[raft.ServerID]transferRequest{}
	g.machine = NewMachine(&g.cfg)
	cfg.Transport.OnSnapshotInstalled(g.removeGap)
	rc := raft.DefaultConfig()
	rc.LocalID = raft.ServerID(cfg.Name)
	rc.HeartbeatTimeout, rc.ElectionTimeout = cfg.Raft.timeouts(!cfg.NoCandidacy)
	rc.LeaderLeaseTimeout, rc.CommitTimeout = cfg.Raft.Lease, cfg.Raft.CommitTimeout
	rc.SnapshotThreshold, rc.TrailingLogs = math.MaxUint64, math.MaxUint64 // Group.takeDueSnapshots takes the snapshots and trims the log
	rc.ShutdownOnRemove = false                                            // a removed node can be added again
	rc.NoLegacyTelemetry = true
	rc.Logger = cfg.Log.Named("raft")
	out := make(chan error, 1)
	go func() { // Raft writes its term here; if the disk fails, the store ends this goroutine without a result
		defer close(out)
		defer func() { // Raft panics if there is a gap between the newest readable snapshot and the log
			if p := recover(); p != nil {
				out <- fmt.Errorf("%v", p)
			}
		}()
		r, err := raft.NewRaft(rc, g.machine, cfg.Transport.WatchLog(cfg.Store.Logs), cfg.Store.Stable, cfg.Values.Snapshots(), cfg.Transport)
		if err == nil {
			if err = cfg.Store.CheckLoaded(r.LastIndex()); err != nil {
				err = errors.Join(err, r.Shutdown().Error())
			}
		}
		if g.raft = r; err == nil { // before the first request of a leader arrives
			_ = g.removeGap(g.latestSnapshot()) // takeDueSnapshots tries again, and logs the error
		}
		out <- err
	}()
	switch startErr, ok := <-out; {
	case !ok:
		return nil, fmt.Errorf("start raft: %w; free space on the disk or repair it, then start this node again", logstore.ErrDisk)
	case startErr != nil:
		if err := cfg.Values.Err(); err != nil { // Raft only logs the errors of snapshots
			return nil, fmt.Errorf("start raft: %w", err)
		}
		if newerSnapshot := g.machine.recordNewerSnapshotError(nil); newerSnapshot != nil {
			return nil, fmt.Errorf("start raft: %w", errors.Join(newerSnapshot, startErr))
		}
		return nil, cfg.Store.ExplainStartError(fmt.Errorf("start raft: %w", startErr))
	}
	g.machine.markStarted()
	cfg.Transport.SetNode(g.raft)
	cfg.Store.SetLeaderCheck(func() bool { return g.raft.State() == raft.Leader })
	return g, nil
}

// Loops returns the background loops of the group. The caller must run all of them at the same time. Each ends with its
// context.
func (g *Group) Loops() []func(context.Context) {
	return []func(context.Context){g.machine.effectQueue.run, g.watchLeadership, g.watchLeader, g.takeDueSnapshots}
}

// Raft returns the instance of the Raft library.
func (g *Group) Raft() *raft.Raft { return g.raft }

// Applied returns the newest applied state of this node.
func (g *Group) Applied() *Applied { return g.machine.newestApplied() }

// View returns an immutable view of the newest applied state.
func (g *Group) View() state.View { return g.machine.View() }

// Wall returns the leader's wall-clock time, estimated from the stamp of the newest entry and the time since it was
// applied. It can be compared with times in the state, even if the clock of this machine is wrong.
func (g *Group) Wall() time.Time {
	s := g.machine.newestApplied()
	return time.Unix(0, s.stamp.Wall).Add(g.machine.now().Sub(s.at))
}

// AwaitApplied blocks until this node has applied the entry with the cluster time until, or a later one. It returns an
// error if ctx ends first.
func (g *Group) AwaitApplied(ctx context.Context, until state.Instant) error {
	return g.machine.awaitInstant(ctx, until)
}

// watchLeader calls LeaderChanged when Raft reports another leader, until ctx ends.
func (g *Group) watchLeader(ctx context.Context) {
	seen := make(chan raft.Observation, 16)
	o := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	g.raft.RegisterObserver(o)
	defer g.raft.DeregisterObserver(o)
	for {
		select {
		case <-ctx.Done():
			return
		case <-seen:
			g.cfg.LeaderChanged()
		}
	}
}

// Shutdown starts to shut down Raft. Most requests to Raft that other goroutines wait for fail then. The returned
// function waits until Raft has shut down. If the disk has failed, Raft may be blocked in a write, so the function
// waits only for WriteDeadline.
func (g *Group) Shutdown() (wait func() error) {
	ended, shutdown := make(chan error, 1), g.raft.Shutdown()
	return func() error {
		go func() { ended <- shutdown.Error() }()
		select {
		case err := <-ended:
			return err
		case <-g.cfg.Store.Abandoned():
		}
		select {
		case err := <-ended:
			return err
		case <-time.After(g.cfg.WriteDeadline):
			return nil // Fatal has already received the error
		}
	}
}

// RaftConfig configures the timing of Raft, its snapshots and its log.
type RaftConfig struct {
	Heartbeat, Election, Lease time.Duration
	// CommitTimeout limits how late a follower learns about a commit while there are no new entries. It also paces a
	// follower that is catching up: without new entries, Raft sends it 64 old ones in each CommitTimeout.
	CommitTimeout time.Duration
	// A snapshot is due when SnapshotBytes of uncompressed entries were added to the log since the latest snapshot. It
	// is also due after SnapshotThreshold entries, but not before one to two SnapshotIntervals have passed. Both
	// thresholds grow with the size of the latest snapshot, and by a random factor of up to 1.5.
	SnapshotInterval  time.Duration
	SnapshotThreshold uint64
	SnapshotBytes     uint64
	// ReplayBytes limits the size of the log since the latest snapshot, regardless of that snapshot's size. It is 0 for
	// no limit. When a node starts, Raft may load this part of the log into memory, in addition to the state.
	ReplayBytes uint64
	// SnapshotRetain is the number of snapshots that stay on disk.
	SnapshotRetain int
	// TrailingLogs is the number of entries before the latest snapshot that stay in the log even if no server lacks them.
	TrailingLogs uint64
	// KeepsLogForMembers also keeps all entries that another server lacks, so that this server needs no snapshot. Only
	// tests of snapshots switch it off.
	KeepsLogForMembers bool
	// TrailingBytes limits the size of the log before the latest snapshot. The limit grows with the state, so that a
	// follower gets a snapshot only if it lacks many entries; see [Group.retention].
	TrailingBytes uint64
}

// DefaultRaftConfig returns a configuration for nodes on a LAN.
func DefaultRaftConfig() RaftConfig {
	return RaftConfig{
		Heartbeat: 300 * time.Millisecond, Election: 300 * time.Millisecond, Lease: 150 * time.Millisecond,
		CommitTimeout:    25 * time.Millisecond,
		SnapshotInterval: 10 * time.Second, SnapshotThreshold: 8192, SnapshotBytes: 64 << 20, SnapshotRetain: 2,
		TrailingLogs: 4096, KeepsLogForMembers: true, TrailingBytes: 128 << 20,
	}
}

// Validate returns an error for the first invalid setting.
func (r *RaftConfig) Validate() error {
	switch {
	case r.Heartbeat < 10*time.Millisecond:
		return configcheck.Invalid("Raft.Heartbeat", r.Heartbeat, "must be 10ms or more")
	case r.Election < r.Heartbeat:
		return configcheck.Invalid("Raft.Election", r.Election, fmt.Sprintf("must not be less than Raft.Heartbeat, %v", r.Heartbeat))
	case r.Lease < 5*time.Millisecond || r.Lease > r.Heartbeat:
		return configcheck.Invalid("Raft.Lease", r.Lease, fmt.Sprintf("must be 5ms to Raft.Heartbeat, %v", r.Heartbeat))
	case r.CommitTimeout < time.Millisecond || r.CommitTimeout >= r.Heartbeat:
		return configcheck.Invalid("Raft.CommitTimeout", r.CommitTimeout, fmt.Sprintf("must be 1ms to less than Raft.Heartbeat, %v", r.Heartbeat))
	case r.TrailingLogs < 64:
		return configcheck.Invalid("Raft.TrailingLogs", r.TrailingLogs, "must be 64 or more")
	case r.TrailingBytes < 1<<20:
		return configcheck.Invalid("Raft.TrailingBytes", r.TrailingBytes, "must be 1 MiB or more")
	case r.SnapshotThreshold < 16:
		return configcheck.Invalid("Raft.SnapshotThreshold", r.SnapshotThreshold, "must be 16 or more")
	case r.SnapshotBytes < 1<<20:
		return configcheck.Invalid("Raft.SnapshotBytes", r.SnapshotBytes, "must be 1 MiB or more")
	case r.SnapshotRetain < 1:
		return configcheck.Invalid("Raft.SnapshotRetain", r.SnapshotRetain, "must be 1 or more")
	}
	return configcheck.CheckDuration("Raft.SnapshotInterval", r.SnapshotInterval)
}
