package fsm_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// A node whose state is outdated may evaluate an old expression of a concurrency limit. Then the leader must evaluate
// the current one.
func TestOutdatedLimitKeysAreEvaluatedAgain(t *testing.T) {
	for name, c := range map[string]struct {
		version string // workflow version with which the key was computed; empty for the latest
		keys    []string
		other   string // expected state of a run that has another key
	}{
		"of this version":       {"", []string{"same"}, "WAITS"},
		"of another version":    {"x", []string{"same"}, "ASSIGNED"},
		"none":                  {"", nil, "ASSIGNED"},
		"for other limits":      {"", []string{"same", "same"}, "ASSIGNED"},
		"longer than a key may": {"", []string{strings.Repeat("x", 1<<20)}, "ASSIGNED"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.registerWorkflowWithLimits(oneLimitWorkflow(false, concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")))
			b.registerNamedWorker("one", 10, nil, "w:t0")
			b.attach("one", "n1")
			w, _ := b.m.Peek().Workflow(testTenant, "w")
			given := &limpetv1.Verdict{VersionId: cmp.Or(c.version, string(w.Latest)), Limits: c.keys}
			for _, x := range [][2]string{{"a", "ada"}, {"b", "ada"}, {"other", "bob"}} {
				b.trigger(&limpetv1.RunSpec{RunId: b.id(x[0]), Workflow: "w", Input: fmt.Appendf(nil, `{"user":%q}`, x[1]), Verdict: given})
			}
			b.expectRunStates("ASSIGNED WAITS "+c.other, "a", "b", "other")
			verifyReplay(t, b)
		})
	}
}

// The leader computes the keys of runs that events and crons start. A run that was triggered later in the same entry
// already has its key, and used to take the place first.
func TestOlderRunGetsPlaceFirst(t *testing.T) {
	for strategy, want := range map[definition.LimitStrategy]string{
		definition.GroupRoundRobin: "ASSIGNED WAITS", definition.CancelInProgress: "CANCELLED ASSIGNED", definition.CancelNewest: "ASSIGNED CANCELLED",
		definition.CancelQueuedExceptNewest: "ASSIGNED WAITS", definition.CancelQueuedExceptOldest: "ASSIGNED WAITS",
	} {
		b := newTestCluster(t)
		b.registerWorkflowWithLimits(oneLimitWorkflow(false, concurrencyLimit(strategy, 1, "input.user")))
		b.registerNamedWorker("one", 10, nil, "w:t0")
		b.attach("one", "n1")
		w, _ := b.m.Peek().Workflow(testTenant, "w")
		begin := func(run string, found *limpetv1.Verdict) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: testTenant, Runs: []*limpetv1.RunSpec{
				{RunId: b.id(run), Workflow: "w", Input: []byte(`{"user":"ada"}`), Verdict: found},
			}}}}
		}
		b.apply(begin("older", nil), begin("newer", &limpetv1.Verdict{VersionId: string(w.Latest), Limits: []string{"ada"}}))
		b.expectRunStates(want, "older", "newer")
		verifyReplay(t, b)
	}
}
