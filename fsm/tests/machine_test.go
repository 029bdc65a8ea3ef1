package fsm_test

import (
	"fmt"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The clock of a new leader may be behind the clock of the last one. Then the cluster time does not advance. The wall
// clock is only for display, and is always the leader's.
func TestClusterTimeNeverGoesBack(t *testing.T) {
	m := fsm.NewMachine()
	for _, c := range []struct{ at, want state.Instant }{{5, 5}, {3, 5}, {5, 5}, {6, 6}} {
		wall := int64(c.at) * 100
		m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: c.at, Wall: wall}})
		if got := m.Stamp(); got.Instant != c.want || got.Wall != wall {
			t.Errorf("after an entry at %d the cluster time is %d, want %d; the wall clock is %d, want %d", c.at, got.Instant, c.want, got.Wall, wall)
		}
	}
}

// If many deadlines are due at the same time, an entry fires only some of them, so that it takes a limited time. The
// next entries fire the rest.
func TestRemainingDeadlinesFireInNextEntry(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"schedule": "1s"}}})
	runs := generate(fsm.MaxTimers+10, func(int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"} })
	b.apply(triggerCommand(runs...))
	b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"}))
	for _, c := range []struct {
		after time.Duration
		want  int
	}{{time.Second - 1, 0}, {1, fsm.MaxTimers}, {0, 11}, {0, 0}} {
		b.now = b.now.Add(c.after)
		if got := b.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: b.now}}).Timers; got != c.want {
			t.Errorf("%d deadlines have fired, want %d", got, c.want)
		}
	}
	if got := b.task("r.a"); got.Status != state.Failed {
		t.Errorf("the newest run is %s, want FAILED", got.Status)
	}
}

// Changes to a machine do not affect its copies, and changes to a copy do not affect the machine.
func TestClonesAreIndependent(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a b<a", "worker one 2 w", "trigger r w")
	start := p.m.View().Hash()
	for name, copied := range map[string]*fsm.Machine{"clone": p.m.Clone(), "fork of a view": fsm.Fork(p.m.View())} {
		live := p.m.View().Hash()
		if copied.View().Hash() != start {
			t.Fatalf("a %s has another state than its source", name)
		}
		copied.ApplyCommands([]fsm.Command{reportCommand("completed", string(p.task("r.a").ID), 0, "")})
		if p.m.View().Hash() != live {
			t.Errorf("a change to a %s has changed its source", name)
		}
		after := copied.View().Hash()
		p.apply(triggerCommand(&limpetv1.RunSpec{RunId: p.id(fmt.Sprint("another, after a ", name)), Workflow: "w"}))
		if copied.View().Hash() != after || after == start {
			t.Errorf("a change to the source has changed a %s", name)
		}
	}
}
