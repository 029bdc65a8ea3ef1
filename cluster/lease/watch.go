package lease

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Tick is how often the leader checks all leases. Some events cause an earlier check.
const Tick = 250 * time.Millisecond

// Leader contains the settings, functions and interfaces of the leader's node that a [Watch] uses.
type Leader struct {
	Config
	// Name is the name of the leader.
	Name state.NodeID
	// Now returns the time of a clock that excludes pauses of the process.
	Now func() time.Time
	// Began is the cluster time at the start of the leadership.
	Began state.Instant
	// View returns the current state of the leader.
	View func() state.View
	// Gossip and Nodes find out which nodes and workers are dead.
	Gossip Gossip
	Nodes  Nodes
	// Propose proposes a command. The command may be lost if the leadership ends. Then the next leader finds the same
	// reason for it, and proposes it again.
	Propose func(fsm.Command)
	// Go runs a function in the background. Watch uses it for requests to nodes, which may end shortly after the leadership.
	Go func(func())
	// Probes counts the finished probes.
	Probes *Probes
}

// Watch runs a [checker] and its probes for the duration of one leadership. Its methods are safe for concurrent use.
type Watch struct {
	leader     Leader
	checker    *checker
	probeSlots chan struct{} // limits the number of running probes
	results    chan probeResult
	copies     map[state.NodeID]*remoteCopy // used only by Run

	wake           chan struct{} // capacity 1; receives a value to start a check before the next tick
	mu             sync.Mutex
	changedWorkers map[state.WorkerID]struct{} // workers that have changed since the last check
}

// probeResult is the result of a probe, for the goroutine that runs the checker.
type probeResult struct {
	worker    state.WorkerID
	lease     *trackedLease // the lease when the probe started
	startedAt time.Time
	finding   Finding
	reason    *cause.Reason
}

// NewWatch returns a Watch for a new leadership.
func NewWatch(leader Leader) *Watch {
	w := &Watch{
		leader: leader, checker: newChecker(leader.Config, leader.Name, leader.Now(), leader.Began),
		probeSlots: make(chan struct{}, maxProbes), results: make(chan probeResult, maxProbes),
		wake: make(chan struct{}, 1), changedWorkers: map[state.WorkerID]struct{}{},
	}
	// The first entries of the leadership may change leases before the first check, and clocks belong to the unchanged ones.
	for worker := range leader.View().Workers() {
		w.checker.trackLease(worker, w.checker.began)
	}
	return w
}

// RecordBatch records a node's report about the heartbeats of its workers.
func (w *Watch) RecordBatch(node state.NodeID, batch Batch) {
	w.checker.recordHeartbeatBatch(node, batch, w.leader.Now())
}

// SettlingTime returns how long silent workers will still keep their leases because this leader is new.
func (w *Watch) SettlingTime() time.Duration { return w.checker.timeUntilSilenceCounts(w.leader.Now()) }

// HandleEffects receives the changes that a log entry has made, and triggers a check if a changed worker has no stream.
// So a broken stream is handled immediately, and not at the next tick. HandleEffects is called while entries are
// applied, and doesn't block.
func (w *Watch) HandleEffects(effects []fsm.Effect) {
	anyWorkerChanged := false
	w.mu.Lock()
	for _, e := range effects {
		if e.Kind == fsm.WorkerChanged {
			w.changedWorkers[state.WorkerID(e.ID)] = struct{}{}
			anyWorkerChanged = true
		}
	}
	w.mu.Unlock()
	if !anyWorkerChanged {
		return
	}
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// hasNewSuspect reports whether a worker that has changed since the last call is suspect now, which means that it has
// no stream.
func (w *Watch) hasNewSuspect() bool {
	w.mu.Lock()
	changed := w.changedWorkers
	w.changedWorkers = map[state.WorkerID]struct{}{}
	w.mu.Unlock()
	view := w.leader.View()
	for id := range changed {
		if worker, ok := view.Worker(id); ok && worker.Lease.State == state.LeaseSuspect {
			return true
		}
	}
	return false
}

// Run checks the leases until ctx ends, and returns the cause.
func (w *Watch) Run(ctx context.Context) error {
	tick := time.NewTicker(Tick)
	defer tick.Stop()
	copyTick := time.NewTicker(copyInterval)
	defer copyTick.Stop()
	w.updateCopies(ctx)
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-copyTick.C:
			w.updateCopies(ctx)
			continue
		case <-tick.C:
		case r := <-w.results:
			w.checker.recordProbe(r)
			// One check serves all results, because each check visits every worker.
			for range len(w.results) {
				w.checker.recordProbe(<-w.results)
			}
		case <-w.wake:
			if !w.hasNewSuspect() {
				continue
			}
		}
		cmds, suspects := w.checker.checkLeases(w.leader.Now(), w.leader.View().Workers(), w.leader.Gossip)
		for _, cmd := range cmds {
			w.leader.Propose(fsm.ForLevel(w.leader.View(), cmd))
		}
		w.probeSuspects(ctx, suspects)
	}
}

// probeSuspects probes suspect workers in the background, because the checker must never wait for the network.
func (w *Watch) probeSuspects(ctx context.Context, suspects []probeCandidate) {
	for _, suspect := range suspects {
		select {
		case w.probeSlots <- struct{}{}:
		default:
			return // the other suspects are probed after a later check
		}
		startedAt := w.leader.Now()
		suspect.lease.probedAt = startedAt
		w.leader.Go(func() {
			defer func() { <-w.probeSlots }()
			finding, reason := w.Probe(ctx, suspect.member)
			w.leader.Probes[finding].Add(1)
			select {
			case w.results <- probeResult{suspect.worker, suspect.lease, startedAt, finding, reason}:
			case <-ctx.Done():
			}
		})
	}
}

// Probe asks all nodes about the process of a worker. member is the worker's name in gossip. Probe takes at most 1.5 s.
func (w *Watch) Probe(ctx context.Context, member string) (finding Finding, reason *cause.Reason) {
	isMissing := func(node state.NodeID) bool { return w.checker.isMissing(node, w.leader.Now()) }
	return probe(ctx, w.leader.Nodes, w.isNodeDead, isMissing, member)
}

// isNodeDead reports whether a node is certainly dead: according to gossip, it is dead or has left, and it has reported
// no heartbeats recently.
func (w *Watch) isNodeDead(node state.NodeID) bool {
	if node == w.leader.Name {
		return false
	}
	reportedState := w.leader.Gossip.NodeState(node)
	return (reportedState == NodeDead || reportedState == NodeLeft) && w.checker.isSilent(node, w.leader.Now())
}

// Config sets how long a worker may be silent.
type Config struct {
	// TTL is how long a worker may send no heartbeat before it loses its lease.
	TTL time.Duration
	// Grace is how long a worker may send no heartbeat after its stream has ended, before it loses its lease.
	Grace time.Duration
}

// Validate returns an error for the first invalid setting. every is the interval in which nodes report heartbeats to
// the leader.
func (c Config) Validate(every time.Duration) error {
	if err := cmp.Or(configcheck.CheckDuration("Lease.TTL", c.TTL), configcheck.CheckDuration("Lease.Grace", c.Grace)); err != nil {
		return err
	}
	switch {
	case c.Grace > c.TTL:
		return configcheck.Invalid("Lease.Grace", c.Grace, fmt.Sprintf("must not exceed Lease.TTL, %v", c.TTL))
	case c.TTL < 3*every:
		return configcheck.Invalid("Lease.TTL", c.TTL, fmt.Sprintf("must be at least 3 times VouchInterval, which is %v", every))
	}
	return nil
}

// RestartedNode is a node after a restart. The state may still contain the worker sessions that the node had before.
type RestartedNode interface {
	// Name returns the name of the node.
	Name() state.NodeID
	// Incarnation returns the prefix of the session ids since the restart.
	Incarnation() string
	// Barrier waits until View includes all committed entries.
	Barrier(ctx context.Context) error
	// View returns the current state of this node.
	View() state.View
	// Propose proposes a command and waits for its result.
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// oldSessionsCheckInterval is the pause between two checks for worker sessions from before this node's restart.
const oldSessionsCheckInterval = 2 * time.Second

// maxEntryAgeAtStart is the age of the latest entry from which a node that has started asks for a new one.
const maxEntryAgeAtStart = 5 * time.Second

// SuspectOldSessions records that the worker sessions from before this node's restart have ended. It checks for such
// sessions until ctx ends. The workers are probably still running, so their leases become suspect and aren't lost yet.
//
// If the latest entry is old, the first check proposes its command even without such sessions. A node that has restarted
// can't tell the age of an entry, so it needs a new one to know the leader's time.
func SuspectOldSessions(ctx context.Context, node RestartedNode, log hclog.Logger) {
	isFirstCheck := true
	for pause := time.Duration(0); ; pause = oldSessionsCheckInterval {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if node.Barrier(ctx) != nil {
			continue
		}
		wall := node.View().Wall()
		needsEntry := isFirstCheck && wall > 0 && time.Since(time.Unix(0, wall)) > maxEntryAgeAtStart
		isFirstCheck = false
		if !needsEntry && !hasOldSession(node) {
			continue
		}
		cmd := fsm.ForLevel(node.View(), newSuspectSessionsCommand(node.Name(), cause.NodeRestarted, node.Incarnation()))
		if _, err := node.Propose(ctx, cmd); err != nil && ctx.Err() == nil {
			log.Warn("failed to close worker sessions from before the restart", "error", err)
		}
	}
}

func hasOldSession(node RestartedNode) bool {
	for w := range node.View().Workers() {
		isConnectedHere := w.Lease.State == state.LeaseLive && w.Lease.Node == node.Name()
		if isConnectedHere && !strings.HasPrefix(string(w.Lease.Session), node.Incarnation()) {
			return true
		}
		if w.Steps.IsOpenAt(node.Name()) && !strings.HasPrefix(string(w.Steps.Session), node.Incarnation()) {
			return true
		}
	}
	return false
}
