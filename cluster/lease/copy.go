package lease

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// copyInterval is how often the leader updates the copies of its clocks. clocks.go has the overview.
const copyInterval = 500 * time.Millisecond

// Copy is a node's copy of the leader's clocks. It exists only in memory. The zero value is empty, and the methods are safe
// for concurrent use.
type Copy struct {
	mu        sync.Mutex
	clocks    clocks
	updatedAt time.Time
}

// Answer handles a request of the leader: it updates the copy, or reports it together with this node's heartbeats.
func (c *Copy) Answer(r *limpetv1.LeaseClocksRequest, heartbeats *Heartbeats, now time.Time) *limpetv1.LeaseClocksAnswer {
	if r.GetStore() != nil {
		return &limpetv1.LeaseClocksAnswer{Stored: c.update(state.Instant(r.GetBase()), r.GetStore(), now)}
	}
	answer := &limpetv1.LeaseClocksAnswer{Heartbeats: heartbeats.recent(now).EncodeFrame().GetVouchers()}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.clocks.byWorker) > 0 {
		answer.Copy, answer.CopyAgeMillis = c.clocks.encodeChanges(clocks{}), now.Sub(c.updatedAt).Milliseconds()
	}
	return answer
}

// update applies the changes since the clocks that were read at base. It returns false if the copy has other clocks. If base
// is 0, the changes replace the copy.
func (c *Copy) update(base state.Instant, changes *limpetv1.LeaseClocks, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if base == 0 {
		c.clocks.byWorker = map[state.WorkerID]clock{}
	} else if base != c.clocks.readAt {
		return false
	}
	c.clocks.readAt, c.updatedAt = state.Instant(changes.GetReadAt()), now
	for _, sent := range changes.GetClocks() {
		if id, next := readClock(sent); next.leaseSince == 0 {
			delete(c.clocks.byWorker, id)
		} else {
			c.clocks.byWorker[id] = next
		}
	}
	return true
}

// encodeChanges returns the message that turns base into c.
func (c clocks) encodeChanges(base clocks) *limpetv1.LeaseClocks {
	out := &limpetv1.LeaseClocks{ReadAt: int64(c.readAt)}
	for id, next := range c.byWorker {
		if next != base.byWorker[id] {
			out.Clocks = append(out.Clocks, &limpetv1.LeaseClock{WorkerId: string(id), LeaseSince: int64(next.leaseSince), SilentSince: int64(next.silentSince)})
		}
	}
	for id := range base.byWorker {
		if _, hasLease := c.byWorker[id]; !hasLease {
			out.Clocks = append(out.Clocks, &limpetv1.LeaseClock{WorkerId: string(id)})
		}
	}
	return out
}

func readClock(sent *limpetv1.LeaseClock) (state.WorkerID, clock) {
	return state.WorkerID(sent.GetWorkerId()), clock{state.Instant(sent.GetLeaseSince()), state.Instant(sent.GetSilentSince())}
}

// remoteCopy is the leader's record of a node's [Copy].
type remoteCopy struct {
	// isBusy is true during a request to the node. The goroutine of that request owns the other fields.
	isBusy      atomic.Bool
	hasReported bool
	confirmed   clocks // empty if the content of the copy is unknown
}

// updateCopies starts the next request to each node that has answered the previous one, including this node.
func (w *Watch) updateCopies(ctx context.Context) {
	if !w.leader.View().Has(feature.ContinuedLeaseClocks) {
		return
	}
	current, earlier := w.checker.readClocks(w.leader.Now()), w.copies
	w.copies = map[state.NodeID]*remoteCopy{}
	for _, s := range w.leader.Nodes.Servers() {
		remote := earlier[s.Name]
		if remote == nil {
			remote = &remoteCopy{}
		}
		w.copies[s.Name] = remote
		if len(current.byWorker) > 0 && remote.isBusy.CompareAndSwap(false, true) {
			w.leader.Go(func() {
				defer remote.isBusy.Store(false)
				w.updateCopy(ctx, s, remote, current)
			})
		}
	}
	w.checker.nodeCount = len(w.copies)
}

// updateCopy sends the current clocks to a node. If the node has not made its clock report, it asks for that instead.
func (w *Watch) updateCopy(ctx context.Context, s Server, remote *remoteCopy, current clocks) {
	ctx, cancel := context.WithTimeout(ctx, maxCopyLag)
	defer cancel()
	if !remote.hasReported {
		if answer := w.leader.Nodes.AskClocks(ctx, s, &limpetv1.LeaseClocksRequest{}); answer != nil {
			w.checker.recordClockReport(s.Name, answer, w.leader.Now())
			remote.hasReported = true
		}
		return
	}
	request := &limpetv1.LeaseClocksRequest{Store: current.encodeChanges(remote.confirmed), Base: int64(remote.confirmed.readAt)}
	remote.confirmed = clocks{}
	if w.leader.Nodes.AskClocks(ctx, s, request).GetStored() {
		remote.confirmed = current
	}
}
