package cluster

import (
	"cmp"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestResidentTimersStartAsFastAsWorkersTakeThem(t *testing.T) {
	const keys, direct, window = 400, 256, 32
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startParkingCluster(t, 0)
		due := time.Now().Add(20 * time.Second)
		timerAt := func(at time.Time) *limpetv1.Commit {
			return &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "a", AtUnixMs: at.UnixMilli()}}}
		}
		b.importKeys("chat", "", keys, timerAfter("a", 0))
		want := b.serve(keys, timerAt(due))
		b.call("unbound")
		b.importKeys("cart", "cart", 1, timerAfter("a", 0))
		want = append(want, b.serve(2, timerAt(due.Add(time.Second)))...)
		b.wantAfter(time.Until(due)-moment, keyCounts{keys + 2, 0, 0})
		b.wantAfter(2*moment, keyCounts{keys + 2, 0, direct + window})
		b.wantAfter(time.Second, keyCounts{keys + 2, 0, direct + window + 2}) // each of the two has its own backlog
		b.kill(string(b.leader().Name()))
		time.Sleep(3 * time.Second)
		got := b.serve(2*keys, stateKeptFor(0))
		if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
			t.Errorf("got %d calls, want %d: %v", len(got), len(want), got)
		}
	})
}

// startWithBoundTimers leaves 400 keys on the worker, whose timers are due in ten seconds. It returns the keys in the order of their timers.
func startWithBoundTimers(t *testing.T, tweaks ...func(*Config)) (*parkingCluster, []string) {
	t.Helper()
	b := startParkingCluster(t, 0, tweaks...)
	keys := b.importKeys("chat", "", 400, timerAfter("a", 0))
	b.serve(400, &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "a", AtUnixMs: time.Now().Add(10 * time.Second).UnixMilli()}}})
	slices.Sort(keys)
	return b, keys
}

func TestReleasedKeysDontHoldBackTheirFormerWorker(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b, keys := startWithBoundTimers(t)
		b.wantAfter(11*time.Second, keyCounts{400, 0, 256 + 32})
		for _, key := range slices.Backward(keys[256:390]) {
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseStickyKey{ReleaseStickyKey: &limpetv1.ReleaseStickyKey{TenantId: b.tenant, Space: "chat", Key: key}}})
		}
		time.Sleep(moment)
		if left := b.leader().View().Backlogs(); len(left) != 1 || left[0].Backlog.Worker != "" {
			t.Errorf("got %+v, want only the backlog of keys without a worker", left)
		}
	})
}

func TestBacklogWaitsForARestartingWorker(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b, _ := startWithBoundTimers(t)
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: b.tenant, WorkerId: string(clustertest.WorkerID(1)), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Keys: limpetv1.DrainKeys_DRAIN_KEYS_KEEP,
		}}})
		b.wantAfter(11*time.Second, keyCounts{400, 0, 256 + 32})
	})
}

// assignOldest assigns one call in the order of the scheduler, which this package may not import.
func assignOldest(draft *fsm.Draft) bool {
	v := draft.View()
	waiting := slices.Collect(v.Parked(clustertest.WorkerID(1), true))
	if head, ok := v.NextServedCohort(state.QueueHead{}); ok {
		waiting = append(waiting, v.MustTaskRun(head.Task))
	}
	slices.SortFunc(waiting, func(a, b *state.TaskRun) int { return cmp.Compare(a.QueueSeq, b.QueueSeq) })
	return len(waiting) > 0 && draft.Try(fsm.NewAssign(waiting[0], v.MustWorker(clustertest.WorkerID(1)), "", false)) == nil
}

func TestBacklogAndNewKeysShareAWorker(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		var schedules atomic.Bool
		b, _ := startWithBoundTimers(t, func(c *Config) {
			c.Decide = func(draft *fsm.Draft, _ state.Cursor) state.Cursor {
				for more := schedules.Load(); more; {
					more = assignOldest(draft)
				}
				return state.Cursor{}
			}
		})
		b.wantAfter(11*time.Second, keyCounts{400, 0, 256 + 32})
		schedules.Store(true)
		// The window grows when the leader next counts the waiting keys. With several commands, that could happen between
		// the calls, and put more timers before the later ones.
		var keys []string
		for i := range 400 {
			keys = append(keys, "new"+strconv.Itoa(i))
		}
		b.call(keys...)
		var timers, calls int
		work := func(rounds int) { // the worker has ten slots
			for range rounds {
				time.Sleep(300 * time.Millisecond)
				v := b.leader().View()
				for r := range v.Runs(false) {
					if !v.MustTaskRun(r.Tasks[0]).Status.Held() {
						continue
					}
					if calls++; r.IsTimerCall() {
						timers++
					}
					b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
						TenantId: b.tenant, TaskRunId: string(r.Tasks[0]), Commit: &limpetv1.Commit{},
					}}})
				}
			}
		}
		if work(50); calls != 500 || timers != 256+32 {
			t.Errorf("after 50 rounds: %d of %d calls were timers, want the first 288 of 500", timers, calls)
		}
		if work(30); calls != 800 || timers != 400 {
			t.Errorf("after 80 rounds: %d of %d calls were timers, want all 400 of 800", timers, calls)
		}
	})
}
