package lease

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// While there is no leader, a node keeps the heartbeats of its workers. The next leader must get their real age, or it
// would keep the leases of workers that died in the meantime.
func TestHeartbeatsKeepTheirAgeWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h Heartbeats
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var leads atomic.Bool
		told := newChecker(Config{}, "node-1", time.Now(), 0)
		go h.Run(ctx, time.Second, func(_ context.Context, batch Batch) bool {
			if leads.Load() {
				told.recordHeartbeatBatch("node-2", ReadBatch(batch.EncodeFrame().GetVouchers()), time.Now())
			}
			return leads.Load()
		})
		heard := map[state.WorkerID]time.Time{}
		recordHeartbeat := func(w state.WorkerID) {
			h.Record(w, time.Now())
			heard[w] = time.Now()
		}
		recordHeartbeat("dead")
		recordHeartbeat("late")
		time.Sleep(10 * time.Second)
		recordHeartbeat("alive")
		recordHeartbeat("late")
		time.Sleep(10*time.Second + time.Millisecond)
		synctest.Wait()
		leads.Store(true)
		time.Sleep(time.Second)
		synctest.Wait()
		for w, at := range heard {
			if got := told.lastHeartbeat(w); !got.Equal(at) {
				t.Errorf("worker %q: got a heartbeat that is %s too late", w, got.Sub(at))
			}
		}
		if len(h.takeAll()) != 0 {
			t.Error("got heartbeats that were already reported")
		}
		if got := told.lastBatchTime("node-2"); time.Since(got) >= time.Second {
			t.Errorf("got the node's latest batch %v ago, want less than 1s", time.Since(got))
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got := told.lastBatchTime("node-2"); time.Since(got) >= time.Second {
			t.Errorf("without heartbeats: got the node's latest batch %v ago, want less than 1s", time.Since(got))
		}
	})
}
