package lease

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/configcheck"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

const tenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"

// testLeader is a leader without followers. It applies its proposals immediately.
type testLeader struct {
	t *testing.T
	fakeNodes

	mu        sync.Mutex
	machine   *fsm.Machine
	stamp     state.Stamp
	onEffects func([]fsm.Effect)
	// losesNext makes the next proposal of a Watch or of SuspectOldSessions fail.
	losesNext atomic.Bool

	probes           Probes
	running          sync.WaitGroup
	runningProbes    int // number of running probes
	maxRunningProbes int // highest number of running probes
}

func newTestLeader(t *testing.T, say ...limpetv1.ProbeAnswer_Verdict) *testLeader {
	t.Helper()
	l := &testLeader{t: t, fakeNodes: fakeNodes{answers: say}, machine: fsm.NewMachine()}
	l.apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenant, TenantName: "default", ClusterId: "cluster-under-test", KeyId: "key-1", Key: []byte("not a real key"),
	}}})
	return l
}

// apply applies a command as a separate entry.
func (l *testLeader) apply(cmd fsm.Command) {
	l.t.Helper()
	l.mu.Lock()
	l.stamp.Instant = max(l.stamp.Instant+1, state.Instant(time.Now().UnixNano()))
	out := l.machine.Apply(&fsm.Entry{Stamp: l.stamp, Commands: []fsm.Command{cmd}})
	l.mu.Unlock()
	for _, r := range out.Results {
		if r.Refusal != nil {
			l.t.Errorf("%v: %v", cmd, r.Refusal)
		}
	}
	if l.onEffects != nil {
		l.onEffects(out.Effects)
	}
}

func (l *testLeader) propose(cmd fsm.Command) {
	if !l.losesNext.Swap(false) {
		l.apply(cmd)
	}
}

// attach registers a worker whose process takes part in gossip, and opens its stream.
func (l *testLeader) attach(id string) {
	l.t.Helper()
	l.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: tenant, WorkerId: id, Name: id, Actions: []string{"a:b"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 10}}, Member: "member-" + id,
	}}})
	l.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "0", Session: "s"}}})
}

func (l *testLeader) detach(id string) {
	l.t.Helper()
	l.apply(&limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{WorkerId: id, Session: "s", Reason: "its stream broke", Why: fsm.ReasonToProto(cause.Quote("its stream broke"))}}})
}

func (l *testLeader) view() state.View {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.machine.View()
}

func (l *testLeader) lease(id string) state.LeaseState {
	w, _ := l.view().Worker(state.WorkerID(id))
	return w.Lease.State
}

// NodeState implements Gossip.
func (*testLeader) NodeState(state.NodeID) NodeState { return NodeAlive }

// GoneFor implements Gossip.
func (*testLeader) GoneFor(string) (time.Duration, bool) { return 0, false }

// Probe implements Nodes. It takes a millisecond.
func (l *testLeader) Probe(ctx context.Context, s Server, member string) *limpetv1.ProbeAnswer {
	if s.Name == "0" {
		l.addRunningProbes(1)
		defer l.addRunningProbes(-1)
	}
	time.Sleep(time.Millisecond)
	if !strings.HasPrefix(member, "member-") {
		l.t.Errorf("node %s: got a probe of %q, which isn't a worker's process", s.Name, member)
	}
	return l.fakeNodes.Probe(ctx, s, member)
}

func (l *testLeader) addRunningProbes(more int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runningProbes += more
	l.maxRunningProbes = max(l.maxRunningProbes, l.runningProbes)
}

// startWatch runs a Watch until the returned function is called.
func (l *testLeader) startWatch() (end func()) {
	w := NewWatch(Leader{
		Config: Config{TTL: time.Hour, Grace: time.Hour}, Name: "0", Now: time.Now, View: l.view, Gossip: l, Nodes: l,
		Propose: l.propose, Go: l.running.Go, Probes: &l.probes,
	})
	l.onEffects = w.HandleEffects
	ctx, cancel := context.WithCancelCause(l.t.Context())
	over := errors.New("over")
	l.running.Go(func() {
		if err := w.Run(ctx); !errors.Is(err, over) {
			l.t.Errorf("got %v, want the cause of the context", err)
		}
	})
	return func() {
		cancel(over)
		l.running.Wait()
	}
}

// A broken stream is handled immediately, and not at the next tick.
func TestBrokenStreamIsHandledImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLeader(t, answerSilent, answerSilent, answerSilent)
		worker, other := string(clustertest.WorkerID(1)), string(clustertest.WorkerID(2))
		l.attach(worker)
		l.attach(other)
		defer l.startWatch()()
		synctest.Wait()
		l.detach(worker)
		time.Sleep(2 * time.Millisecond) // the duration of the probe
		synctest.Wait()
		if got := l.lease(worker); got != state.LeaseLost {
			t.Errorf("got lease %s, want LOST", got)
		}
		if got := l.lease(other); got != state.LeaseLive {
			t.Errorf("got lease %s of the other worker, want LIVE", got)
		}
		if gone := l.probes[Gone].Load(); gone != 1 {
			t.Errorf("got %d probes with the finding Gone, want 1", gone)
		}
	})
}

// wantLeaseAfter checks the lease of the first worker after a time.
func (l *testLeader) wantLeaseAfter(d time.Duration, want state.LeaseState) {
	l.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if got := l.lease(string(clustertest.WorkerID(1))); got != want {
		l.t.Errorf("after %s: got lease %s, want %s", d, got, want)
	}
}

func TestLeaseEndsAfterALostProposal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLeader(t, answerSilent, answerSilent, answerSilent)
		l.attach(string(clustertest.WorkerID(1)))
		defer l.startWatch()()
		synctest.Wait()
		l.losesNext.Store(true)
		l.detach(string(clustertest.WorkerID(1)))
		l.wantLeaseAfter(proposeRetryPause, state.LeaseSuspect)
		l.wantLeaseAfter(Tick, state.LeaseLost)
	})
}

// When a node dies, all its workers must be probed, but only a limited number of them at the same time.
func TestNumberOfProbesIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTestLeader(t, answerSilent)
		var ids []string
		for i := range 3 * maxProbes {
			ids = append(ids, string(clustertest.WorkerID(i)))
			l.attach(ids[i])
		}
		for _, id := range ids {
			l.detach(id)
		}
		defer l.startWatch()()
		time.Sleep(10 * Tick)
		synctest.Wait()
		if l.maxRunningProbes != maxProbes {
			t.Errorf("got %d probes at the same time, want %d", l.maxRunningProbes, maxProbes)
		}
		for _, id := range ids {
			if got := l.lease(id); got != state.LeaseLost {
				t.Errorf("worker %q: got lease %s, want LOST", id, got)
			}
		}
	})
}

// The watch must use the clock that excludes pauses of the process. Otherwise, heartbeats after a pause would seem to
// come from the future, and the leases would end too late.
func TestBatchesAreRecordedWithLeaseClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock awake.Clock
		w := NewWatch(Leader{View: fsm.NewMachine().View, Now: clock.Now})
		time.Sleep(time.Hour)
		w.RecordBatch("node-1", Batch{"w": 0})
		if ahead := w.checker.lastHeartbeat("w").Sub(clock.Now()); ahead != 0 {
			t.Errorf("got a heartbeat %v in the future", ahead)
		}
	})
}

// restartedNode implements RestartedNode.
type restartedNode struct {
	*testLeader
	barrierCalls, proposals int
}

// Name implements RestartedNode.
func (*restartedNode) Name() state.NodeID { return "0" }

// Incarnation implements RestartedNode.
func (*restartedNode) Incarnation() string { return "new" }

// View implements RestartedNode.
func (l *restartedNode) View() state.View { return l.view() }

// Barrier implements RestartedNode. The first call fails, as it does without a leader.
func (l *restartedNode) Barrier(context.Context) error {
	if l.barrierCalls++; l.barrierCalls == 1 {
		return errors.New("no leader")
	}
	return nil
}

// Propose implements RestartedNode.
func (l *restartedNode) Propose(_ context.Context, cmd fsm.Command) (fsm.Result, error) {
	if l.proposals++; l.losesNext.Swap(false) {
		return fsm.Result{}, errors.New("too many waiting proposals")
	}
	l.apply(proto.CloneOf(cmd))
	return fsm.Result{}, nil
}

func TestOldSessionsBecomeSuspect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &restartedNode{testLeader: newTestLeader(t)}
		old, present := string(clustertest.WorkerID(1)), string(clustertest.WorkerID(2))
		n.attach(old)
		n.attach(present)
		n.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: present, Node: "0", Session: "new-1"}}})
		elsewhere := string(clustertest.WorkerID(3))
		n.attach(elsewhere)
		n.apply(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: elsewhere, Node: "1", Session: "of another node"}}})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			SuspectOldSessions(ctx, n, nil)
		}()
		synctest.Wait()
		if got := n.lease(old); got != state.LeaseLive {
			t.Errorf("before the node has the current state: got lease %s, want LIVE", got)
		}
		time.Sleep(3 * oldSessionsCheckInterval)
		synctest.Wait()
		cancel()
		<-done
		if was, is := n.lease(old), n.lease(present); was != state.LeaseSuspect || is != state.LeaseLive || n.proposals != 1 {
			t.Errorf("after %d proposals: got lease %s for the old session and %s for the new one, want SUSPECT and LIVE after 1", n.proposals, was, is)
		}
	})
}

func TestOldSessionsBecomeSuspectAfterAFailedProposal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &restartedNode{testLeader: newTestLeader(t), barrierCalls: 1}
		n.attach(string(clustertest.WorkerID(1)))
		n.losesNext.Store(true)
		go SuspectOldSessions(t.Context(), n, hclog.NewNullLogger())
		n.wantLeaseAfter(oldSessionsCheckInterval-time.Millisecond, state.LeaseLive)
		n.wantLeaseAfter(time.Millisecond, state.LeaseSuspect)
	})
}

// fixedGossip reports the same state for all nodes.
type fixedGossip NodeState

// NodeState implements Gossip.
func (w fixedGossip) NodeState(state.NodeID) NodeState { return NodeState(w) }

// GoneFor implements Gossip.
func (fixedGossip) GoneFor(string) (time.Duration, bool) { return 0, false }

// A probe may ignore only nodes that are certainly dead. If any other node doesn't answer, the probe has no result.
func TestIsNodeDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			node   state.NodeID
			says   NodeState
			silent time.Duration
			want   bool
		}{
			{"1", NodeDead, nodeSilenceTimeout, true},
			{"1", NodeLeft, nodeSilenceTimeout, true},
			{"1", NodeDead, nodeSilenceTimeout + justBefore, false},
			{"1", NodeLeft, nodeSilenceTimeout + justBefore, false},
			{"1", NodeAlive, time.Hour, false},
			{"1", NodeUnknown, time.Hour, false},
			{"0", NodeDead, time.Hour, false}, // the leader itself is never dead
		} {
			w := NewWatch(Leader{View: fsm.NewMachine().View, Name: "0", Now: time.Now, Gossip: fixedGossip(c.says)})
			if time.Sleep(c.silent); w.isNodeDead(c.node) != c.want {
				t.Errorf("%+v: got dead %v", c, !c.want)
			}
		}
	})
}

// Each setting is valid at its limit, and invalid just beyond it.
func TestConfigValidate(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		cfg   Config
		every time.Duration
		wrong string // the invalid setting, or "" if all are valid
	}{
		{Config{TTL: ttl, Grace: grace}, time.Second, ""},
		{Config{TTL: 10 * ms, Grace: 10 * ms}, ms, ""},
		{Config{TTL: 10*ms - 1, Grace: 10 * ms}, ms, "Lease.TTL"},
		{Config{TTL: 10 * ms, Grace: 10*ms - 1}, ms, "Lease.Grace"},
		{Config{TTL: ttl, Grace: ttl}, time.Second, ""},
		{Config{TTL: ttl, Grace: ttl + 1}, time.Second, "Lease.Grace"},
		{Config{TTL: 3 * time.Second, Grace: time.Second}, time.Second, ""},
		{Config{TTL: 3*time.Second - 1, Grace: time.Second}, time.Second, "Lease.TTL"},
	} {
		var wrong *configcheck.Error
		if err := c.cfg.Validate(c.every); errors.As(err, &wrong) != (c.wrong != "") || (wrong != nil && wrong.Field != c.wrong) {
			t.Errorf("%+v, reported every %v: got %v, want an error for %q", c.cfg, c.every, err, c.wrong)
		}
	}
}
