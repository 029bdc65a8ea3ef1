package fsm_test

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The leader sleeps until the next timer, and an entry fires all timers that are due. Both must consider every kind of
// timer.
func TestNextTimer(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		b := newTestCluster(t)
		b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, []taskSpec{{name: "a", opts: map[string]string{"timeout": "7s"}}})
		for i := range rapid.IntRange(1, 4).Draw(rt, "workers") {
			name := string(rune('a' + i))
			b.registerNamedWorker(name, 1, nil, "w:a")
			b.attach(name, "node-1")
			if drain := rapid.IntRange(0, 9).Draw(rt, "drain"); drain > 0 {
				b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
					TenantId: testTenant, WorkerId: b.id(name), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING, Deadline: int64(drain) * int64(time.Second),
				}}})
			}
		}
		for range rapid.IntRange(0, 4).Draw(rt, "runs") {
			b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
		}
		for {
			at, ok := b.m.Peek().NextTimer()
			if !ok {
				return
			}
			if fired := b.m.Clone().Apply(&fsm.Entry{Stamp: state.Stamp{Instant: at - 1}}).Timers; fired != 0 {
				rt.Fatalf("%d timers fire before %s, the time of the next timer", fired, time.Duration(at))
			}
			if fired := b.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: at}}).Timers; fired == 0 {
				rt.Fatalf("no timer fires at %s, the time of the next timer", time.Duration(at))
			}
		}
	})
}

// A timer without an object must be removed. Otherwise, it would stay the first timer forever.
func TestTimerWithoutObjectIsDropped(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, []taskSpec{{name: "a"}})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	timers := tables.Of[table.Index[state.Timer]](b.m.Peek(), "timers")
	for kind := state.TaskTimer; kind <= state.WorkerTimer+1; kind++ { // this build does not know the last kind
		timers.Set(state.Timer{Kind: kind, At: 1, ID: "gone"})
	}
	out := b.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: state.Instant(time.Hour)}})
	if got := b.task("r.a"); got.Status != state.Failed || out.Timers != 1 {
		t.Errorf("the task run is %s after %d timers, want FAILED after 1", got.Status, out.Timers)
	}
	if next, ok := b.m.Peek().NextTimer(); ok {
		t.Errorf("there is still a timer at %s", time.Duration(next))
	}
}
