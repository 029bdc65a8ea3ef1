package metrics

import (
	"context"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// replayingNode is a node that has not caught up until the test closes caughtUp.
type replayingNode struct {
	t        *testing.T
	metrics  *Metrics
	tenant   string
	caughtUp chan struct{}

	mu      sync.Mutex
	machine *fsm.Machine
}

func startReplayingNode(t *testing.T) *replayingNode {
	t.Helper()
	n := &replayingNode{t: t, metrics: New("v"), tenant: uuid.NewString(), caughtUp: make(chan struct{}), machine: fsm.NewMachine()}
	n.apply(0, &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: n.tenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel,
	}}})
	go n.metrics.CountStateChanges(t.Context(), n, n.catchUp, hclog.NewNullLogger())
	return n
}

func (n *replayingNode) View() state.View {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine.View()
}

func (n *replayingNode) catchUp(ctx context.Context) error {
	select {
	case <-n.caughtUp:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// apply applies an entry that the leader has written some time ago.
func (n *replayingNode) apply(age time.Duration, cmds ...fsm.Command) {
	n.mu.Lock()
	defer n.mu.Unlock()
	stamp := state.Stamp{Instant: n.machine.View().Now() + 1, Wall: time.Now().Add(-age).UnixNano()}
	for _, r := range n.machine.Apply(&fsm.Entry{Stamp: stamp, Commands: cmds}).Results {
		if r.Refusal != nil {
			n.t.Fatal(r.Refusal)
		}
	}
	n.metrics.ApplyTime.Observe(time.Millisecond)
}

// endWorker registers a worker, and then lets it unsubscribe or fall silent.
func (n *replayingNode) endWorker(age time.Duration, sdk string, unsubscribes bool) {
	id := uuid.NewString()
	end := &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: id, Epoch: 1, Cause: limpetv1.LeaseCause(cause.Silent)}}}
	if unsubscribes {
		end.Kind = &limpetv1.Command_RemoveWorker{RemoveWorker: &limpetv1.RemoveWorker{TenantId: n.tenant, WorkerId: id}}
	}
	n.apply(age, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: n.tenant, WorkerId: id, Sdk: sdk}}}, end)
}

// expectChanges waits for the next comparison of the state, and checks all series of lease changes that are not 0.
func (n *replayingNode) expectChanges(when string, want map[string]float64) {
	n.t.Helper()
	time.Sleep(observeInterval)
	synctest.Wait()
	own, _ := gather(n.t, n.metrics)
	got := own["limpet_lease_changes_total"].series
	maps.DeleteFunc(got, func(_ string, value float64) bool { return value == 0 })
	if !maps.Equal(got, want) {
		n.t.Errorf("%s, the changes are %v, want %v", when, got, want)
	}
}

func TestOldEntriesAreNotCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startReplayingNode(t)
		time.Sleep(5 * time.Second) // the node waits for the others
		n.endWorker(10*time.Second, "GO", false)
		n.expectChanges("during the replay", nil)
		close(n.caughtUp)
		n.expectChanges("after the replay", nil)
		if own, _ := gather(t, n.metrics); own["limpet_apply_duration_seconds"].series[""] != 0 {
			t.Error("the duration of a replayed entry was recorded")
		}

		n.endWorker(0, "GO", false)
		once := map[string]float64{"SILENT lost": 1}
		n.expectChanges("after a new loss", once)
		n.endWorker(time.Hour, "GO", false)
		n.expectChanges("after the node has caught up with a loss of an hour ago", once)
	})
}

func TestRestoredBackupIsNotCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		backup := startReplayingNode(t)
		backup.endWorker(0, "GO", false)
		n := startReplayingNode(t)
		close(n.caughtUp)
		n.expectChanges("at the start", nil)
		n.mu.Lock()
		n.machine = fsm.Fork(backup.View())
		n.machine.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c", Era: 2})
		n.mu.Unlock()
		n.expectChanges("after the restore", nil)
	})
}

func TestDroppedEventsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, payload := startReplayingNode(t), make([]byte, 20<<20)
		push := func(count int) {
			for range count {
				n.apply(0, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
					TenantId: n.tenant, Events: []*limpetv1.Event{{Id: uuid.NewString(), Key: "k", Scope: "s", Payload: payload}},
				}}})
			}
		}
		push(4)
		close(n.caughtUp)
		synctest.Wait()
		push(2)
		time.Sleep(2 * observeInterval)
		own, _ := gather(t, n.metrics)
		if got := own["limpet_scoped_events_dropped_total"].series[""]; got != 2 {
			t.Errorf("counted %v dropped events, want the 2 after the node has caught up", got)
		}
	})
}

func TestOnlyFailedWorkersCountAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startReplayingNode(t)
		close(n.caughtUp)
		synctest.Wait()
		n.endWorker(0, "GO", true)
		n.endWorker(0, "PYTHON", true) // without the pause of an orderly shutdown
		n.expectChanges("after two workers have unsubscribed", map[string]float64{"UNSUBSCRIBED lost": 2})
		own, _ := gather(t, n.metrics)
		losses := own["limpet_workers_lost_total"].series
		maps.DeleteFunc(losses, func(_ string, value float64) bool { return value == 0 })
		if want := map[string]float64{"PROCESS_EXITED": 1}; !maps.Equal(losses, want) {
			t.Errorf("the lost workers are %v, want %v", losses, want)
		}
	})
}

// Alerts of users select the label value "lost" to find all workers that are gone.
func TestStoppedWorkerHasALostLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startReplayingNode(t)
		n.endWorker(0, "GO", true)
		n.endWorker(0, "GO", false)
		text, err := Tenant(n.View(), state.TenantID(n.tenant), time.Now())
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{`limpet_workers{lease="lost"} 2`, `limpet_workers_by_status{status="stopped"} 1`, `limpet_workers_by_status{status="lost"} 1`} {
			if !strings.Contains(text, want+"\n") {
				t.Errorf("%s is missing in\n%s", want, text)
			}
		}
		for w := range n.View().Workers() {
			if got := workerState(w); got != "lost" {
				t.Errorf("runs that are pinned to a %s worker have the label %q, want lost", w.Status(), got)
			}
		}
	})
}

// Two workers connect and are lost several times. Each change counts once, at the next comparison. Between the rounds,
// the node restores a backup.
func TestEachChangeOfALeaseIsCountedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startReplayingNode(t)
		close(n.caughtUp)
		synctest.Wait()
		want, workers := map[string]float64{}, []string{uuid.NewString(), uuid.NewString()}
		for _, id := range workers {
			n.apply(0, &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: n.tenant, WorkerId: id}}})
		}
		want[cause.Registered.String()+" suspect"] = 2
		n.expectChanges("after the registration", want)

		connect := func() {
			for _, id := range workers {
				n.apply(0, &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "n1", Session: uuid.NewString()}}})
			}
		}
		lose := func() {
			for w := range n.View().Workers() {
				n.apply(0, &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
					WorkerId: string(w.ID), Epoch: w.Lease.Epoch, Session: string(w.Lease.Session), Cause: limpetv1.LeaseCause(cause.Silent),
				}}})
			}
		}
		live := cause.LeaseNone.String() + " live"
		for era := range int64(3) {
			connect()
			want[live] += 2
			n.expectChanges("after the workers have connected", want)

			lose()
			connect()
			want[live] += 2
			want[unobservedLossCause+" lost"] += 2
			n.expectChanges("after a loss between two comparisons", want)

			lose()
			want["SILENT lost"] += 2
			n.expectChanges("after a loss", want)
			n.apply(0, &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{TenantId: n.tenant, Actor: "ops", Action: "test"}}})
			n.expectChanges("after another command", want)

			n.mu.Lock()
			n.machine.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c", Era: era + 2})
			n.mu.Unlock()
			n.expectChanges("after a restore", want)
		}
		own, _ := gather(t, n.metrics)
		if losses := own["limpet_workers_lost_total"].series; losses["SILENT"] != 6 || losses[unobservedLossCause] != 6 {
			t.Errorf("got the lost workers %v, want 6 that were silent and 6 that were not seen", losses)
		}
	})
}
