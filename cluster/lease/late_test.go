package lease

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// TestLateProbeDoesNotEndChangedLease delivers the result of a probe late. The probe found that the worker's process is
// gone. The lease must not end if it has changed since, if the worker has sent a newer heartbeat, or if another node
// leads now.
func TestLateProbeDoesNotEndChangedLease(t *testing.T) {
	nobody := cause.Because(cause.ProcessAnswersNobody, "3")
	for _, c := range []struct {
		name    string
		happens func(b *simulation)
		gone    bool
	}{
		{"nothing", func(*simulation) {}, true},
		{"a new stream", func(b *simulation) { b.attach("t") }, false},
		{"a new stream that broke too", func(b *simulation) { b.attach("t"); b.detach() }, false},
		{"a new registration", func(b *simulation) { b.worker.Lease.Epoch++; b.attach("t") }, false},
		{"a heartbeat after the probe began", func(b *simulation) { b.elapsed += time.Second; b.recordHeartbeat(0) }, false},
		{"a late heartbeat from before the probe", func(b *simulation) { b.elapsed += time.Second; b.recordHeartbeat(3 * time.Second) }, true},
		{"a new leader", func(b *simulation) {
			b.checker = newChecker(Config{TTL: ttl, Grace: grace}, "node-1", b.now(), 0)
			b.checkLease()
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newSimulation()
			b.attach("s")
			b.elapsed = 2 * ttl
			b.recordHeartbeat(0)
			b.detach()
			b.elapsed += time.Second
			b.worker.Member = "worker-1"
			probed := b.checker.leases["w"]
			probed.probedAt = b.now()
			late := probeResult{"w", probed, b.now(), Gone, &nobody}
			b.worker.Member = "" // without a process in gossip, the worker isn't probed again
			c.happens(b)
			for range 2 { // the result may arrive twice
				b.checker.recordProbe(late)
			}
			b.checkLease()
			if got := b.worker.Lease.State == state.LeaseLost; got != c.gone {
				t.Errorf("got lease %s (%s), lost: %t, want %t", b.worker.Lease.State, b.reason, got, c.gone)
			}
		})
	}
}

// TestBatchesCanArriveInAnyOrder sends batches of heartbeats to a leader in random order, one of them twice. The leader
// must know the latest heartbeat of each worker.
func TestBatchesCanArriveInAnyOrder(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 4))
	now := time.Unix(1e9, 0)
	for range 200 {
		type sent struct {
			node  state.NodeID
			batch Batch
		}
		var all []sent
		latest := map[state.WorkerID]time.Duration{}
		for range 6 {
			s := sent{[]state.NodeID{"node-1", "node-2", "node-3"}[chance.IntN(3)], Batch{}}
			for _, w := range []state.WorkerID{"v", "w"} {
				if chance.IntN(3) == 0 {
					continue
				}
				age := time.Duration(chance.IntN(20)) * time.Second
				s.batch[w] = age
				if old, ok := latest[w]; !ok || age < old {
					latest[w] = age
				}
			}
			all = append(all, s)
		}
		all = append(all, all[chance.IntN(6)])
		chance.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
		checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now.Add(-time.Minute), 0)
		for _, s := range all {
			checker.recordHeartbeatBatch(s.node, ReadBatch(s.batch.EncodeFrame().GetVouchers()), now)
		}
		for w, age := range latest {
			if got := now.Sub(checker.lastHeartbeat(w)); got != age {
				t.Fatalf("worker %s: got latest heartbeat %s ago, want %s: %v", w, got, age, all)
			}
		}
	}
}
