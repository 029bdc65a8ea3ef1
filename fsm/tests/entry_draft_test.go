package fsm_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The leader answers callers with the results of its draft. Other nodes get their results by applying the entry. Both
// must be equal, no matter how the commands were added to the draft.
func TestDraftHasSameOutcomeAsEntry(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.apply(settingsCommand(&limpetv1.Settings{RetentionAge: 1}))
		p.playLines("workflow w HARD a:timeout=1s;retries=1 b<a", "worker one 3 w", "trigger r w", "complete r.a", "complete r.b", "trigger s w", "start s.a", "trigger q w")
		other := p.m.Clone()
		stamp := state.Stamp{Instant: p.now.Add(20 * time.Second), Wall: 7} // at this time, run s has timed out, and run r is removed from memory
		d := p.m.Draft(stamp)
		for i := range rapid.IntRange(0, 6).Draw(rt, "commands") {
			c := rapid.SampledFrom([]fsm.Command{
				reportCommand("completed", string(p.task("q.a").ID), 0, ""), reportCommand("started", string(p.task("q.a").ID), 3, ""),
				triggerCommand(&limpetv1.RunSpec{RunId: p.id(fmt.Sprint("new", i)), Workflow: "w"}), triggerCommand(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "none"}),
			}).Draw(rt, "command")
			before, n := d.View().Hash(), d.Len()
			if rapid.Bool().Draw(rt, "try") {
				if no := d.Try(c); (no == nil) != (d.Len() == n+1) || no != nil && d.View().Hash() != before {
					rt.Fatalf("Try returns %v, and the draft has %d commands after %d; want one more command, or a refusal without any trace", no, d.Len(), n)
				}
			} else if res := d.Add(c); len(res) != 1 || d.Len() != n+1 {
				rt.Fatalf("Add returns %+v, and the draft has %d commands after %d; want one result and one more command", res, d.Len(), n)
			}
		}
		out := other.Apply(d.Entry())
		if diff := cmp.Diff(d.Outcome().Results, out.Results, cmpopts.EquateEmpty()); diff != "" {
			rt.Fatalf("the results differ (-draft +entry): %s", diff)
		}
		if a, b := d.Outcome(), out; a.Timers != b.Timers || a.Timers == 0 || a.Fenced != b.Fenced || len(a.Forgotten) != 1 || len(b.Forgotten) != 1 {
			rt.Fatalf("the outcome of the draft is %+v, and of its entry %+v; want them to be equal, with timers and one removed run", a, b)
		}
		// The draft and the applied entry must report the same effects, so that they wake the same readers.
		if a, b := d.Outcome().Effects, out.Effects; !cmp.Equal(a, b) || !effectSet(out)[fsm.Effect{Kind: fsm.RunChanged, ID: p.id("s")}] {
			rt.Fatalf("the draft wakes %v, its entry %v", a, b)
		}
		if diff := tables.Differences(p.m.View(), other.View()); len(diff) > 0 {
			rt.Fatalf("the states differ (-draft +entry): %s", diff)
		}
	})
}

// AddEncoded must panic if the caller passes more or fewer encoded commands than commands. Otherwise, the log would
// contain other commands than the leader has applied.
func TestMismatchedEncodedCommandsPanic(t *testing.T) {
	defer func() {
		if got := recover(); got != "fsm: 1 encoded commands for 2" {
			t.Errorf("AddEncoded does not stop: %v", got)
		}
	}()
	d := fsm.NewMachine().Draft(state.Stamp{})
	d.AddEncoded([]fsm.Command{settingsCommand(nil)}, [][]byte{nil})
	d.AddEncoded([]fsm.Command{settingsCommand(nil), settingsCommand(nil)}, [][]byte{nil})
}
