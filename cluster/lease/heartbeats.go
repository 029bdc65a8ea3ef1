package lease

import (
	"context"
	"maps"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Batch contains the time since the last heartbeat of each worker, as one node reports it. It contains durations
// instead of times because the clocks of nodes differ.
type Batch map[state.WorkerID]time.Duration

// EncodeFrame encodes the batch as a message to the leader.
func (b Batch) EncodeFrame() *limpetv1.PeerFrame {
	list := make([]*limpetv1.Voucher, 0, len(b))
	for worker, age := range b {
		list = append(list, &limpetv1.Voucher{WorkerId: string(worker), AgeMillis: age.Milliseconds()})
	}
	return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_Vouchers{Vouchers: &limpetv1.PeerVouchers{Vouchers: list}}}
}

// ReadBatch decodes a batch from another node.
func ReadBatch(sent *limpetv1.PeerVouchers) Batch {
	b := make(Batch, len(sent.GetVouchers()))
	for _, v := range sent.GetVouchers() {
		b[state.WorkerID(v.GetWorkerId())] = time.Duration(v.GetAgeMillis()) * time.Millisecond
	}
	return b
}

// keepHeartbeatsFor is how long a node remembers a heartbeat that it has reported, for its clock report to the next leader.
const keepHeartbeatsFor = 30 * time.Second

// Heartbeats collects the latest heartbeat that a node has received from each worker. The zero value is empty. The methods
// are safe for concurrent use.
type Heartbeats struct {
	mu         sync.Mutex
	latest     map[state.WorkerID]time.Time
	unreported map[state.WorkerID]time.Time
}

// Record adds a heartbeat. It never blocks.
func (h *Heartbeats) Record(worker state.WorkerID, at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.latest == nil {
		h.latest, h.unreported = map[state.WorkerID]time.Time{}, map[state.WorkerID]time.Time{}
	}
	at = laterTime(at, h.latest[worker])
	h.latest[worker], h.unreported[worker] = at, at
}

// takeAll returns the heartbeats since its last call, and forgets old ones.
func (h *Heartbeats) takeAll() map[state.WorkerID]time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	taken, oldest := h.unreported, time.Now().Add(-keepHeartbeatsFor)
	h.unreported = map[state.WorkerID]time.Time{}
	maps.DeleteFunc(h.latest, func(_ state.WorkerID, at time.Time) bool { return at.Before(oldest) })
	return taken
}

// recent returns all heartbeats that the node remembers, including the reported ones.
func (h *Heartbeats) recent(now time.Time) Batch {
	h.mu.Lock()
	defer h.mu.Unlock()
	return newBatch(h.latest, now)
}

func newBatch(heartbeats map[state.WorkerID]time.Time, now time.Time) Batch {
	batch := make(Batch, len(heartbeats))
	for worker, at := range heartbeats {
		batch[worker] = now.Sub(at)
	}
	return batch
}

// Run calls report with a new batch at each interval, until ctx ends. Empty batches are reported too, because they show
// that this node is alive. If report returns false, Run includes the heartbeats in the next batch, with their increased
// age.
func (h *Heartbeats) Run(ctx context.Context, interval time.Duration, report func(context.Context, Batch) bool) {
	for range awake.Ticks(ctx, interval) {
		taken := h.takeAll()
		if report(ctx, newBatch(taken, time.Now())) {
			continue
		}
		for worker, at := range taken {
			h.Record(worker, at)
		}
	}
}
