package lease

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	ttl               = 15 * time.Second
	grace             = 5 * time.Second
	heartbeatInterval = 4 * time.Second
	// justBefore is added to a deadline to get the last moment before it.
	justBefore = -time.Nanosecond
)

// simulation simulates the state machine for one worker, w, whose sessions are on node-2. Times count from the start of
// the leadership, and advance only when the test says so.
type simulation struct {
	checker *checker
	began   time.Time
	elapsed time.Duration
	worker  state.Worker
	// withoutLeader is the part of elapsed in which the cluster had no leader.
	withoutLeader time.Duration

	heartbeatInterval time.Duration // interval of the worker's heartbeats; 0 for none
	nextHeartbeat     time.Duration // time of the next heartbeat
	nodeSilent        bool          // node-2 sends no batches
	gossip            NodeState     // state of node-2 in gossip
	processGone       bool          // whether gossip reports the worker's process as gone
	processGoneAt     time.Duration
	finding           func() Finding
	probeCount        int

	lossCause cause.Lease
	reason    *limpetv1.Why
}

func newSimulation() *simulation {
	b := &simulation{began: time.Unix(1e9, 0), gossip: NodeAlive}
	b.checker = newChecker(Config{TTL: ttl, Grace: grace}, "node-1", b.began, 0)
	b.worker = state.Worker{ID: "w", Lease: state.Lease{Epoch: 1}}
	b.checkLease()
	return b
}

// NodeState implements Gossip.
func (b *simulation) NodeState(state.NodeID) NodeState { return b.gossip }

// GoneFor implements Gossip.
func (b *simulation) GoneFor(string) (time.Duration, bool) {
	return b.elapsed - b.processGoneAt, b.processGone
}

func (b *simulation) now() time.Time { return b.began.Add(b.elapsed) }

func (b *simulation) clusterTime() state.Instant { return state.Instant(b.elapsed - b.withoutLeader) }

// electLeaderAt ends the leadership at the given time. The next one begins after the pause.
func (b *simulation) electLeaderAt(at, pause time.Duration) {
	b.advanceTo(at)
	b.elapsed, b.withoutLeader = b.elapsed+pause, b.withoutLeader+pause
	b.checker = newChecker(b.checker.cfg, "node-1", b.now(), b.clusterTime())
	b.checkLease()
}

// attach opens a stream of the worker.
func (b *simulation) attach(session state.SessionID) {
	b.worker.Lease.Node, b.worker.Lease.Session = "node-2", session
	b.setLease(state.LeaseLive, nil)
}

// detach ends the worker's stream.
func (b *simulation) detach() { b.setLease(state.LeaseSuspect, new(cause.StreamEnded.Because())) }

func (b *simulation) setLease(to state.LeaseState, why *cause.Reason) {
	l := &b.worker.Lease
	l.State, l.Cause, l.Why, l.Since = to, cause.LeaseNone, why, max(l.Since+1, b.clusterTime())
	b.checkLease()
}

// joinGossip adds the worker's process to gossip. Each probe of the process returns f.
func (b *simulation) joinGossip(f Finding) {
	b.worker.Member, b.finding = "worker-1", func() Finding { return f }
}

func (b *simulation) recordHeartbeat(age time.Duration) {
	b.checker.recordHeartbeatBatch("node-1", Batch{"w": age}, b.now())
}

// setHeartbeatInterval sets the interval of the worker's heartbeats from now on; 0 for none.
func (b *simulation) setHeartbeatInterval(every time.Duration) {
	b.heartbeatInterval, b.nextHeartbeat = every, b.elapsed+every
}

// advanceTo advances the time to end. It checks the leases at each Tick and at the end.
func (b *simulation) advanceTo(end time.Duration) {
	for b.elapsed < end {
		b.elapsed = min(end, b.elapsed+Tick)
		for b.heartbeatInterval > 0 && b.nextHeartbeat <= b.elapsed {
			b.checker.recordHeartbeatBatch("node-1", Batch{"w": b.elapsed - b.nextHeartbeat}, b.now())
			b.nextHeartbeat += b.heartbeatInterval
		}
		if !b.nodeSilent {
			b.checker.recordHeartbeatBatch("node-2", nil, b.now())
		}
		b.checkLease()
	}
}

// sendHeartbeatsUntil attaches the worker, which then sends heartbeats until the given time.
func (b *simulation) sendHeartbeatsUntil(at time.Duration) {
	b.attach("s")
	b.setHeartbeatInterval(heartbeatInterval)
	b.advanceTo(at)
	b.setHeartbeatInterval(0)
}

// checkLease checks the lease and applies the resulting commands and probes. It repeats this until there are none.
func (b *simulation) checkLease() {
	for again := true; again; {
		again = false
		cmds, suspects := b.checker.checkLeases(b.now(), slices.Values([]*state.Worker{&b.worker}), b)
		for _, cmd := range cmds {
			l := &b.worker.Lease
			switch {
			case cmd.GetSuspectSessions() != nil:
				why := cmd.GetSuspectSessions().GetWhy()
				l.State, l.Cause, l.Why = state.LeaseSuspect, cause.NodeGone, new(cause.Because(cause.Code(why.GetCode()), why.GetArgs()...))
			case l.State != state.LeaseLost:
				b.lossCause, b.reason = cause.Lease(cmd.GetLoseLease().GetCause()), cmd.GetLoseLease().GetWhy()
				l.State = state.LeaseLost
			}
			l.Since = max(l.Since+1, b.clusterTime())
			again = true
		}
		nobody := cause.Because(cause.ProcessAnswersNobody, "3")
		for _, s := range suspects {
			b.probeCount++
			s.lease.probedAt = b.now()
			b.checker.recordProbe(probeResult{s.worker, s.lease, b.now(), b.finding(), &nobody})
			again = true
		}
	}
}

// A lease must be lost exactly at its deadline, and not earlier.
func TestLeasesEndAtTheirDeadlines(t *testing.T) {
	var (
		streamEnded       = cause.StreamEnded.Because()
		nodeDead          = cause.Because(cause.NodeDead, "node-2")
		silent            = cause.Because(cause.SilentFor, "15s")
		silentEverywhere  = cause.Because(cause.SilentEverywhere, "15s")
		silentSinceStream = cause.Because(cause.SilentSinceStream, "5s").From(streamEnded)
		noStream          = cause.Because(cause.NoStreamFor, "30s")
		gone              = cause.Because(cause.ProcessAnswersNobody, "3")
	)
	for _, c := range []struct {
		name   string
		story  func(b *simulation)
		at     time.Duration // when the lease is lost; 0 for never
		why    cause.Lease
		reason cause.Reason
	}{
		{"live worker with heartbeats keeps its lease", func(b *simulation) { b.attach("s"); b.setHeartbeatInterval(heartbeatInterval) }, 0, 0, cause.Reason{}},
		{"silent worker loses it after the TTL", func(b *simulation) { b.attach("s") }, ttl, cause.Silent, silent},
		{"silent worker that is alive in gossip isn't probed", func(b *simulation) { b.joinGossip(Gone); b.attach("s") }, ttl, cause.Silent, silent},
		{"new stream gets a full TTL, even if its node was silent before", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent = true
			b.advanceTo(30 * time.Second)
			b.attach("t")
		}, 30*time.Second + ttl, cause.Silent, silent},
		{"silent worker whose node dies gets a TTL from then", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.advanceTo(30 * time.Second)
			b.attach("t")
			b.advanceTo(40 * time.Second)
			b.nodeSilent, b.gossip = true, NodeDead
		}, 40*time.Second + ttl, cause.Silent, silentEverywhere.From(nodeDead)},
		{"new stream gets a full TTL, even if its node dies before its next batch", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent = true
			b.advanceTo(30 * time.Second)
			b.attach("t")
			b.gossip = NodeDead
		}, 30*time.Second + ttl, cause.Silent, silentEverywhere.From(nodeDead)},
		{"TTL starts with the last heartbeat", func(b *simulation) {
			b.sendHeartbeatsUntil(21 * time.Second)
		}, 20*time.Second + ttl, cause.Silent, silent},
		{"worker without stream and heartbeats gets the grace time", func(b *simulation) {
			b.sendHeartbeatsUntil(21 * time.Second)
			b.detach()
		}, 21*time.Second + grace, cause.SilentAfterStream, silentSinceStream},
		{"heartbeat from before the end of the stream doesn't count", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.detach()
			b.advanceTo(20500 * time.Millisecond)
			b.recordHeartbeat(time.Second)
		}, 20*time.Second + grace, cause.SilentAfterStream, silentSinceStream},
		{"right after an election, a broken stream gets a full TTL", func(b *simulation) { b.attach("s"); b.detach() }, ttl, cause.SilentAfterStream, silentSinceStream},
		{"worker that returns in time keeps its lease", func(b *simulation) {
			b.sendHeartbeatsUntil(21 * time.Second)
			b.detach()
			b.advanceTo(21*time.Second + grace + justBefore)
			b.attach("t")
			b.setHeartbeatInterval(heartbeatInterval)
		}, 0, 0, cause.Reason{}},
		{"heartbeats keep the lease without a stream, but not forever", func(b *simulation) {
			b.attach("s")
			b.setHeartbeatInterval(heartbeatInterval)
			b.advanceTo(20 * time.Second)
			b.detach()
		}, 20*time.Second + 2*ttl, cause.NoStream, noStream},
		{"without a stream, the lease ends a TTL after the last heartbeat", func(b *simulation) {
			b.attach("s")
			b.setHeartbeatInterval(heartbeatInterval)
			b.advanceTo(20 * time.Second)
			b.detach()
			b.advanceTo(24 * time.Second)
			b.setHeartbeatInterval(0)
		}, 24*time.Second + ttl, cause.Silent, silentEverywhere.From(streamEnded)},
		{"worker whose node dies gets a TTL from then", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent, b.gossip = true, NodeDead
		}, 20*time.Second + ttl, cause.Silent, silentEverywhere.From(nodeDead)},
		{"worker whose node dies, noticed late", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent = true
			b.advanceTo(30 * time.Second)
			b.gossip = NodeDead
		}, 20*time.Second + ttl, cause.Silent, silentEverywhere.From(nodeDead)},
		{"worker whose node dies and returns", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent, b.gossip = true, NodeDead
			b.advanceTo(25 * time.Second)
			b.nodeSilent, b.gossip = false, NodeAlive
		}, 20*time.Second + nodeSilenceTimeout + ttl, cause.Silent, silentEverywhere.From(nodeDead)},
		{"worker that attaches to another node keeps its lease", func(b *simulation) {
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent, b.gossip = true, NodeDead
			b.advanceTo(20*time.Second + ttl + justBefore)
			b.nodeSilent, b.gossip = false, NodeAlive
			b.attach("t")
			b.setHeartbeatInterval(heartbeatInterval)
		}, 0, 0, cause.Reason{}},
		{"worker whose process is gone loses its lease immediately", func(b *simulation) {
			b.joinGossip(Gone)
			b.attach("s")
			b.setHeartbeatInterval(heartbeatInterval)
			b.advanceTo(21 * time.Second)
			b.detach()
		}, 21 * time.Second, cause.ProcessGone, gone.From(streamEnded)},
		{"worker whose process is gone, right after an election", func(b *simulation) {
			b.joinGossip(Gone)
			b.attach("s")
			b.advanceTo(time.Second)
			b.detach()
		}, time.Second, cause.ProcessGone, gone.From(streamEnded)},
		{"worker whose process is gone together with its node", func(b *simulation) {
			b.joinGossip(Gone)
			b.sendHeartbeatsUntil(20 * time.Second)
			b.nodeSilent, b.gossip = true, NodeDead
		}, 20*time.Second + nodeSilenceTimeout, cause.ProcessGone, gone.From(nodeDead)},
		{"worker without a stream whose process answers gets the grace time", func(b *simulation) {
			b.joinGossip(Alive)
			b.sendHeartbeatsUntil(21 * time.Second)
			b.detach()
		}, 21*time.Second + grace, cause.SilentAfterStream, silentSinceStream},
		{"worker without a stream and with an unsure probe gets the grace time", func(b *simulation) {
			b.joinGossip(Unsure)
			b.sendHeartbeatsUntil(21 * time.Second)
			b.detach()
		}, 21*time.Second + grace, cause.SilentAfterStream, silentSinceStream},
		{"worker with heartbeats isn't probed, whatever gossip says", func(b *simulation) {
			b.joinGossip(Gone)
			b.processGone = true
			b.attach("s")
			b.setHeartbeatInterval(heartbeatInterval)
		}, 0, 0, cause.Reason{}},
		{"silent worker that is dead in gossip loses its lease after the grace time", func(b *simulation) {
			b.joinGossip(Gone)
			b.sendHeartbeatsUntil(21 * time.Second)
			b.processGone = true
		}, 20*time.Second + grace, cause.ProcessGone, gone.From(cause.Because(cause.SilentNow))},
		{"worker with a heartbeat during the probe keeps its lease", func(b *simulation) {
			b.joinGossip(Gone)
			b.sendHeartbeatsUntil(21 * time.Second)
			b.finding = func() Finding {
				b.elapsed++
				b.recordHeartbeat(0)
				return Gone
			}
			b.detach()
			b.advanceTo(21*time.Second + grace + justBefore)
			b.attach("t")
			b.setHeartbeatInterval(heartbeatInterval)
		}, 0, 0, cause.Reason{}},
		{"time without a stream adds up over leaders that don't last for a TTL", func(b *simulation) {
			b.sendHeartbeatsUntil(21 * time.Second)
			b.detach()
			for _, at := range []time.Duration{23 * time.Second, 33 * time.Second, 43 * time.Second} {
				b.electLeaderAt(at, time.Second)
			}
		}, 21*time.Second + 2*ttl + 3*time.Second, cause.NoStream, noStream},
		{"each leader waits for the grace time", func(b *simulation) {
			b.attach("s")
			b.detach()
			for _, at := range []time.Duration{10 * time.Second, 20 * time.Second, 29 * time.Second} {
				b.electLeaderAt(at, 0)
			}
		}, 29*time.Second + grace, cause.NoStream, noStream},
		{"time without a leader doesn't count", func(b *simulation) {
			b.sendHeartbeatsUntil(21 * time.Second)
			b.detach()
			b.electLeaderAt(23*time.Second, time.Hour)
		}, 23*time.Second + time.Hour + ttl, cause.SilentAfterStream, silentSinceStream},
		{"time with a stream doesn't count for the next leader", func(b *simulation) {
			b.sendHeartbeatsUntil(time.Minute)
			b.electLeaderAt(time.Minute, time.Second)
		}, time.Minute + time.Second + ttl, cause.Silent, silent},
		{"worker that never attached loses its lease after a TTL", func(*simulation) {}, ttl, cause.Silent, cause.Because(cause.NeverAttached, "15s")},
		{"worker with heartbeats that never attached loses its lease after two TTLs", func(b *simulation) { b.setHeartbeatInterval(heartbeatInterval) }, 2 * ttl, cause.NoStream, noStream},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newSimulation()
			if c.at > 0 {
				c.story(b)
				if b.elapsed < c.at {
					if b.advanceTo(c.at + justBefore); b.lossCause != 0 {
						t.Fatalf("lease lost before its deadline: cause %d, %v", b.lossCause, b.reason)
					}
					b.advanceTo(c.at)
				}
			} else {
				c.story(b)
				b.advanceTo(b.elapsed + 2*time.Minute)
			}
			if b.lossCause != c.why || (c.at != 0 && !proto.Equal(b.reason, fsm.ReasonToProto(c.reason))) {
				t.Errorf("lease at %v: got cause %d, %v; want %d, %+v", b.elapsed, b.lossCause, b.reason, c.why, c.reason)
			}
		})
	}
}

func TestWorkerWithHeartbeatsIsNotProbed(t *testing.T) {
	b := newSimulation()
	b.joinGossip(Alive)
	b.processGone = true
	b.attach("s")
	b.setHeartbeatInterval(heartbeatInterval)
	if b.advanceTo(time.Minute); b.probeCount != 0 {
		t.Errorf("with heartbeats: got %d probes, want 0", b.probeCount)
	}
	b.setHeartbeatInterval(0)
	if b.advanceTo(time.Minute + grace + justBefore); b.probeCount != 0 {
		t.Errorf("within the grace time: got %d probes, want 0", b.probeCount)
	}
	if b.advanceTo(time.Minute + grace); b.probeCount != 1 {
		t.Errorf("at the end of the grace time: got %d probes, want 1", b.probeCount)
	}
	if b.advanceTo(time.Minute + grace + probeRetryPause + justBefore); b.probeCount != 1 {
		t.Errorf("before the end of the pause: got %d probes, want 1", b.probeCount)
	}
	if b.advanceTo(time.Minute + grace + probeRetryPause); b.probeCount != 2 {
		t.Errorf("after the pause: got %d probes, want 2", b.probeCount)
	}
}

// A node counts as dead only if gossip says so and the node reports no heartbeats.
func TestIsAbsent(t *testing.T) {
	for _, c := range []struct {
		name        string
		node        state.NodeID
		fixedGossip NodeState
		silent      time.Duration
		led         time.Duration
		want        cause.Code // "" if the node isn't absent
	}{
		{"dead in gossip and silent", "node-2", NodeDead, nodeSilenceTimeout, time.Minute, cause.NodeDead},
		{"dead in gossip, with a recent batch", "node-2", NodeDead, nodeSilenceTimeout + justBefore, time.Minute, ""},
		{"alive in gossip and silent", "node-2", NodeAlive, time.Minute, time.Minute, ""},
		{"left", "node-2", NodeLeft, 0, time.Minute, cause.NodeLeft},
		{"unknown in gossip, new leader", "node-2", NodeUnknown, unknownNodeTimeout, unknownNodeTimeout + justBefore, ""},
		{"unknown in gossip", "node-2", NodeUnknown, unknownNodeTimeout, unknownNodeTimeout, cause.NodeNotInCluster},
		{"unknown in gossip, with a recent batch", "node-2", NodeUnknown, nodeSilenceTimeout + justBefore, time.Minute, ""},
		{"the leader itself", "node-1", NodeDead, time.Minute, time.Minute, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			now := time.Unix(1e9, 0)
			checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now.Add(-c.led), 0)
			checker.recordHeartbeatBatch(c.node, nil, now.Add(-c.silent))
			how, away := checker.isAbsent(c.node, c.fixedGossip, now)
			if away != (c.want != "") || (away && how != c.want) {
				t.Errorf("got absent %v, %q; want %q", away, how, c.want)
			}
		})
	}
}

func TestLossOfAWorkerWithADiskReportsItsSilence(t *testing.T) {
	b := newSimulation()
	b.attach("s")
	b.worker.Disk = "a"
	cmds, _ := b.checker.checkLeases(b.began.Add(ttl), slices.Values([]*state.Worker{&b.worker}), b)
	if len(cmds) != 1 || cmds[0].GetLoseLease().GetSilentMs() != ttl.Milliseconds() {
		t.Errorf("got %v, want a loss after %s of silence", cmds, ttl)
	}
}

// A command can be lost together with its log entry. So the checker must propose it until it has taken effect.
func TestCommandsAreProposedUntilTheyTakeEffect(t *testing.T) {
	b := newSimulation()
	b.attach("s")
	look := func(at time.Duration) []fsm.Command {
		cmds, _ := b.checker.checkLeases(b.began.Add(at), slices.Values([]*state.Worker{&b.worker}), b)
		return cmds
	}
	if got := look(ttl); len(got) != 1 || got[0].GetLoseLease().GetWorkerId() != "w" {
		t.Fatalf("got %v, want one lost lease", got)
	}
	if got := look(ttl + proposeRetryPause + justBefore); len(got) != 0 {
		t.Errorf("too early: got %v, want no commands", got)
	}
	if got := look(ttl + proposeRetryPause); len(got) != 1 {
		t.Errorf("after the pause: got %v, want one command", got)
	}
	b.gossip = NodeLeft
	from := ttl + 2*proposeRetryPause
	got := look(from)
	if len(got) != 1 || got[0].GetSuspectSessions().GetNode() != "node-2" || !proto.Equal(got[0].GetSuspectSessions().GetWhy(), fsm.ReasonToProto(cause.Because(cause.NodeLeft, "node-2"))) {
		t.Fatalf("got %v, want suspect sessions on node-2", got)
	}
	if got := look(from + proposeRetryPause + justBefore); len(got) != 0 {
		t.Errorf("too early: got %v, want no commands", got)
	}
	if got := look(from + proposeRetryPause); len(got) != 1 {
		t.Errorf("after the pause: got %v, want one command", got)
	}
}

func TestDeletedWorkerIsForgotten(t *testing.T) {
	b := newSimulation()
	b.attach("s")
	b.recordHeartbeat(0)
	b.checker.checkLeases(b.now(), slices.Values([]*state.Worker{}), b)
	if len(b.checker.leases) != 0 || len(b.checker.lastHeartbeats) != 0 {
		t.Errorf("got %d leases and %d heartbeats, want none", len(b.checker.leases), len(b.checker.lastHeartbeats))
	}
}

// Several nodes can report the same worker, in any order. The latest heartbeat counts.
func TestOlderHeartbeatIsIgnored(t *testing.T) {
	now := time.Unix(1e9, 0)
	checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now, 0)
	checker.recordHeartbeatBatch("node-1", Batch{"w": time.Second}, now)
	checker.recordHeartbeatBatch("node-2", Batch{"w": 10 * time.Second}, now)
	if got := now.Sub(checker.lastHeartbeat("w")); got != time.Second {
		t.Errorf("leader: got a heartbeat %v ago, want 1s", got)
	}
	var h Heartbeats
	h.Record("w", now)
	h.Record("w", now.Add(-10*time.Second)) // a batch that couldn't be reported is added again
	if got := h.takeAll()["w"]; !got.Equal(now) {
		t.Errorf("node: got a heartbeat %v ago, want 0s", now.Sub(got))
	}
}

// Two changes of a lease can have the same time. Each change must restart the lease's timeouts.
func TestAnyChangeOfLeaseRestartsTimeouts(t *testing.T) {
	for name, change := range map[string]func(l *state.Lease){
		"state":   func(l *state.Lease) { l.State = state.LeaseSuspect },
		"epoch":   func(l *state.Lease) { l.Epoch++ },
		"session": func(l *state.Lease) { l.Session = "t" },
		"moment":  func(l *state.Lease) { l.Since++ },
	} {
		now := time.Unix(1e9, 0)
		checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now, 0)
		w := &state.Worker{ID: "w", Lease: state.Lease{State: state.LeaseLive, Epoch: 1, Session: "s", Node: "node-1", Since: 1}}
		checker.trackLease(w, now)
		if t2 := checker.trackLease(w, now.Add(time.Second)); !t2.seenAt.Equal(now) {
			t.Errorf("the timeout restarted without a change")
		}
		change(&w.Lease)
		if t2 := checker.trackLease(w, now.Add(time.Minute)); !t2.seenAt.Equal(now.Add(time.Minute)) {
			t.Errorf("the timeout didn't restart after a change of the %s", name)
		}
	}
}

// A single check must handle all workers, even if it ends the leases of some, and must forget deleted workers.
func TestCheckHandlesEachWorker(t *testing.T) {
	b := newSimulation()
	b.gossip = NodeLeft
	worker := func(i int, in state.LeaseState, node state.NodeID) *state.Worker {
		return &state.Worker{ID: clustertest.WorkerID(i), Lease: state.Lease{State: in, Epoch: 1, Session: "s", Node: node}}
	}
	all := []*state.Worker{worker(1, state.LeaseLost, "node-2"), worker(2, state.LeaseLive, "node-2"), worker(3, state.LeaseLive, "node-1"), worker(4, state.LeaseLive, "node-1")}
	b.checker.checkLeases(b.began, slices.Values(all), fixedGossip(NodeAlive))
	cmds, _ := b.checker.checkLeases(b.began.Add(ttl), slices.Values(all), b)
	if len(cmds) != 3 || cmds[0].GetSuspectSessions().GetNode() != "node-2" || cmds[1].GetLoseLease().GetWorkerId() != string(all[2].ID) || cmds[2].GetLoseLease().GetWorkerId() != string(all[3].ID) {
		t.Errorf("got commands %v, want the sessions of node-2 and the two silent workers of node-1", cmds)
	}
	b.checker.checkLeases(b.began.Add(ttl), slices.Values(all[:0]), b)
	if len(b.checker.leases) != 0 {
		t.Errorf("got %d leases of deleted workers, want 0", len(b.checker.leases))
	}
}

// If a heartbeat arrives after a probe found the process gone, the worker is alive and must keep its lease. The lease
// can still exist then, because the command that ends it may have been lost.
func TestHeartbeatOutweighsProbe(t *testing.T) {
	now := time.Unix(1e9, 0)
	checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now, 0)
	w := &state.Worker{ID: "w", Lease: state.Lease{State: state.LeaseLive, Epoch: 1, Session: "s", Node: "node-1"}}
	lease := checker.trackLease(w, now)
	lease.probedAt = now.Add(time.Second)
	nobody := cause.Because(cause.ProcessAnswersNobody, "3")
	checker.recordProbe(probeResult{"w", lease, lease.probedAt, Gone, &nobody})
	if why, _ := checker.leaseLossCause(lease, checker.lastHeartbeat("w"), now.Add(2*time.Second)); why != cause.ProcessGone {
		t.Errorf("before the heartbeat: got cause %d, want %d", why, cause.ProcessGone)
	}
	checker.recordHeartbeatBatch("node-1", Batch{"w": 0}, now.Add(3*time.Second))
	if why, _ := checker.leaseLossCause(lease, checker.lastHeartbeat("w"), now.Add(4*time.Second)); why != cause.LeaseNone {
		t.Errorf("after the heartbeat: got cause %d, want none", why)
	}
}
