package fsm_test

import (
	"fmt"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// triggerChildOf triggers a run as a child of the task run of another run.
func (b *testCluster) triggerChildOf(run, workflow, parent string) {
	b.t.Helper()
	if res := b.trigger(&limpetv1.RunSpec{
		RunId: b.id(run), Workflow: workflow, Input: []byte(`{"user":"ada"}`), ParentRunId: b.id(parent), ParentTaskRunId: string(b.task(parent).ID), ChildKey: run,
	}); res.Refusal != nil {
		b.t.Fatalf("run %s: %v", run, res.Refusal)
	}
}

// A run used to wait forever for a place that its grandparent held: the parent was of another workflow, and only the
// parent was checked.
func TestRunSharesPlaceOfAnyAncestor(t *testing.T) {
	for _, strategy := range []definition.LimitStrategy{definition.GroupRoundRobin, definition.CancelInProgress, definition.CancelNewest} {
		for _, ofTask := range []bool{false, true} {
			for between := range 4 {
				t.Run(fmt.Sprintf("%s/task=%t/between=%d", strategy, ofTask, between), func(t *testing.T) {
					b := newTestCluster(t)
					b.registerWorkflowWithLimits(oneLimitWorkflow(ofTask, concurrencyLimit(strategy, 1, "input.user")))
					b.registerWorkflowWithLimits(limitedWorkflow{name: "free", taskLimits: [][]*limpetv1.Concurrency{nil}})
					b.registerNamedWorker("one", 10, nil, "w:t0", "free:t0")
					b.attach("one", "n1")
					b.triggerForUser("top", "ada")
					above := "top"
					for i := range between {
						next := fmt.Sprint("between", i)
						b.triggerChildOf(next, "free", above)
						above = next
					}
					b.triggerChildOf("again", "w", above)
					b.expectRunStates("ASSIGNED ASSIGNED", "top", "again")
					verifyReplay(t, b)
				})
			}
		}
	}
}

// A task that has ended does not wait for its children, so a child needs its own place at the limit.
func TestChildOfFinishedTaskNeedsItsOwnPlace(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithLimits(limitedWorkflow{name: "w", limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")}, taskLimits: [][]*limpetv1.Concurrency{nil, nil}})
	b.registerNamedWorker("one", 10, nil, "w:t0", "w:t1")
	b.attach("one", "n1")
	b.triggerForUser("parent", "")
	b.reportTaskRun("completed", "parent.t0", -1, "")
	b.triggerChildOf("late", "w", "parent") // triggered by the first task
	b.expectRunStates("ASSIGNED WAITS", "parent", "late")
	b.reportTaskRun("completed", "parent.t1", -1, "")
	b.expectRunStates("COMPLETED ASSIGNED", "parent", "late")
	verifyReplay(t, b)
}

// All children used to share the place of their parent at the same time, so a limit of two allowed ten runs.
func TestOnlyOneChildUsesPlaceOfParent(t *testing.T) {
	const children = 6
	for _, most := range []int32{1, 2, 3} {
		for _, shared := range []bool{false, true} {
			for _, ofTask := range []bool{false, true} {
				t.Run(fmt.Sprintf("most=%d/shared=%t/task=%t", most, shared, ofTask), func(t *testing.T) {
					l, flow := concurrencyLimit(definition.GroupRoundRobin, most, "'all'"), "w"
					if shared {
						l, flow = sharedConcurrency(definition.GroupRoundRobin, most, "'all'"), "v"
					}
					b := newSharedLimitCluster(t, []string{"w", "v"}, map[string]*limpetv1.Concurrency{"w": l, "v": l}, ofTask)
					b.triggerForUser("parent", "ada")
					var names []string
					for i := range children {
						names = append(names, fmt.Sprint("child", i))
						b.triggerChildOf(names[i], flow, "parent")
					}
					b.triggerForUser("stranger", "ada")
					for ended := 0; ended < children; {
						var now []string
						for _, name := range append([]string{"parent", "stranger"}, names...) {
							if b.runStates(name) == "ASSIGNED" {
								now = append(now, name)
							}
						}
						if len(now) > int(most)+1 {
							t.Fatalf("%v are assigned, but the limit is %d", now, most)
						}
						for _, name := range now[1:] {
							b.reportTaskRun("completed", name, -1, "")
							ended++
						}
						if len(now) == 1 {
							t.Fatal("the parent waits for children that wait for its place")
						}
					}
					b.reportTaskRun("completed", "parent", -1, "")
					b.expectRunStates("COMPLETED COMPLETED", "parent", "child5")
					verifyReplay(t, b)
				})
			}
		}
	}
}
