package fsm_test

import (
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// startRunWithDescendants starts a run, its child, its grandchild and a great-grandchild, and one unrelated run.
func startRunWithDescendants(t *testing.T) (b *testCluster, runs []string) {
	t.Helper()
	b = newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", taskLimits: [][]*limpetv1.Concurrency{nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0")
	b.attach("one", "n1")
	b.triggerForUser("top", "")
	b.triggerForUser("other", "")
	b.triggerChildOf("child", "w", "top")
	b.triggerChildOf("grandchild", "w", "child")
	b.triggerChildOf("last", "w", "grandchild")
	return b, []string{"top", "child", "grandchild", "last", "other"}
}

// A cancel with children ends all descendants, also below a run that has already ended. It does not end other runs.
func TestCancelIncludesAllDescendants(t *testing.T) {
	for _, c := range []struct {
		name, ended  string
		wish, always bool
		want         string
	}{
		{"without children", "", false, false, "CANCELLED ASSIGNED ASSIGNED ASSIGNED ASSIGNED"},
		{"with children by request", "", true, false, "CANCELLED CANCELLED CANCELLED CANCELLED ASSIGNED"},
		{"with children by default", "", false, true, "CANCELLED CANCELLED CANCELLED CANCELLED ASSIGNED"},
		{"the first has ended", "top", true, false, "COMPLETED CANCELLED CANCELLED CANCELLED ASSIGNED"},
		{"a run in the middle has ended", "grandchild", true, false, "CANCELLED CANCELLED COMPLETED CANCELLED ASSIGNED"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, runs := startRunWithDescendants(t)
			b.apply(settingsCommand(&limpetv1.Settings{CancelChildren: c.always}))
			if c.ended != "" {
				b.reportTaskRun("completed", c.ended, -1, "")
			}
			res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
				TenantId: testTenant, Ids: []string{b.id("top")}, Children: c.wish,
			}}})
			b.expectRunStates(c.want, runs...)
			if n := strings.Count(c.want, "CANCELLED"); res.Refusal != nil || res.Ignored || len(res.IDs) != n {
				t.Errorf("the result is %+v, want %d cancelled task runs", res, n)
			}
			verifyReplay(t, b)
		})
	}
}

// A request may name runs and task runs, some of them twice, and some that have ended. If one name is unknown, nothing
// is cancelled.
func TestCancelSeveralRunsAndTasks(t *testing.T) {
	b, _ := startRunWithDescendants(t)
	b.reportTaskRun("completed", "other", -1, "")
	child := string(b.task("child").ID)
	both := []string{b.id("other"), b.id("top"), b.id("top"), child, child}
	b.expectRefusal(cancelRunsCommand(append(both, "x")...), `NOT_FOUND external_ids[5] "x": RUN_UNKNOWN/CANCEL`)
	foreign := cancelRunsCommand(both...)
	foreign.GetCancelTasks().TenantId = b.createTenant("acme", nil)
	b.expectRefusal(foreign, `NOT_FOUND external_ids[0] "...": RUN_UNKNOWN/CANCEL`)
	foreign.GetCancelTasks().Ids = []string{child}
	b.expectRefusal(foreign, `NOT_FOUND external_ids[0] "...": RUN_UNKNOWN/CANCEL`)
	res := b.apply(cancelRunsCommand(both...))
	if want := []string{string(b.task("top").ID), child}; !slices.Equal(res.IDs, want) {
		t.Errorf("the result has the IDs %q, want %q", res.IDs, want)
	}
	b.expectRunStates("CANCELLED CANCELLED ASSIGNED ASSIGNED COMPLETED", "top", "child", "grandchild", "last", "other")
	if res := b.apply(cancelRunsCommand(both...)); !res.Ignored || res.Refusal != nil {
		t.Errorf("the repeated request returns %+v, want it ignored", res)
	}
	verifyReplay(t, b)
}
