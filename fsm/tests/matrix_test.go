package fsm_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// featureCombination is one combination of features for the second task of a run, or for a child run.
type featureCombination struct {
	sticky   limpetv1.Strategy
	label    string // whether the second task has a label: none, preferred, required
	child    bool   // the second task belongs to a child run on the parent's worker
	retry    bool   // the first attempt of the task fails
	sleep    bool   // the task waits for a sleep before it starts
	timeout  bool   // the execution timeout ends the last attempt of the task
	priority int32
}

// TestFeatureCombinations runs every combination of strategy, labels, children, retries, sleeps, timeouts and
// priorities, and compares the results with the table in docs/reference/rules.md. All combinations of a cell must have the same
// result.
func TestFeatureCombinations(t *testing.T) {
	var table strings.Builder
	for _, sticky := range []limpetv1.Strategy{0, 1, 2} {
		for _, label := range []string{"none", "preferred", "required"} {
			fmt.Fprintf(&table, "| %s | %s |", strategyName(sticky), label)
			for _, child := range []bool{false, true} {
				meaning := ""
				for bits := range 16 {
					c := featureCombination{sticky, label, child, bits&1 != 0, bits&2 != 0, bits&4 != 0, 1 + int32(bits&8)/4}
					got := c.describeWorkersOfRun(t)
					if meaning == "" {
						meaning = got
					}
					if got != meaning {
						t.Errorf("%+v: %s; other combinations of the cell: %s; want the same result for all", c, got, meaning)
					}
				}
				fmt.Fprintf(&table, " %s |", meaning)
			}
			table.WriteString("\n")
		}
	}
	if page, err := os.ReadFile("../../docs/reference/rules.md"); !strings.Contains(string(page), table.String()) {
		t.Errorf("docs/reference/rules.md lacks these rows (%v):\n%s", err, &table)
	}
}

func strategyName(s limpetv1.Strategy) string {
	if s == 0 {
		return "not sticky"
	}
	return strings.TrimPrefix(s.String(), "STRATEGY_")
}

func (c featureCombination) describeWorkersOfRun(t *testing.T) string {
	t.Helper()
	b := newTestCluster(t)
	opts := map[string]string{"schedule": "60s", "timeout": "5s"}
	switch c.label {
	case "preferred":
		opts["label"] = "gpu=yes"
	case "required":
		opts["label"], opts["required"] = "gpu=yes", "yes"
	}
	if c.retry {
		opts["retries"] = "1"
	}
	if c.sleep {
		opts["wait"] = "sleep/3s"
	}
	// Only one worker can run the first task, so that the scheduler has a choice for the second.
	first := map[string]string{"label": "first=yes", "required": "yes"}
	path := "r.b"
	if c.child {
		path = "kid.b"
		b.registerWorkflow("w", c.sticky, []taskSpec{{name: "a", opts: first}})
		b.registerWorkflow("c", c.sticky, []taskSpec{{name: "b", opts: opts}})
	} else {
		b.registerWorkflow("w", c.sticky, []taskSpec{{name: "a", opts: first}, {name: "b", parents: []string{"a"}, opts: opts}})
	}
	actions := []string{"w:a", "w:b", "c:b"}
	b.registerNamedWorker("plain", 5, []*limpetv1.Label{{Key: "first", Text: "yes"}}, slices.Clone(actions)...)
	b.registerNamedWorker("labelled", 9, []*limpetv1.Label{{Key: "gpu", Text: "yes"}}, slices.Clone(actions)...)
	b.attach("plain", "node-1")
	b.attach("labelled", "node-1")
	b.names["r"] = b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Priority: c.priority}).IDs[0]
	if first := b.task("r.a"); first.Status == state.Queued {
		code := fsm.WaitReason(b.m.View(), first).Code.Name()
		return "the run waits, with the reason `" + code + "`"
	}
	b.reportTaskRun("started", "r.a", -1, "")
	if c.child {
		parent := b.task("r.a")
		res := b.trigger(&limpetv1.RunSpec{
			RunId: b.nextID(), Workflow: "c", Priority: c.priority, ParentRunId: string(parent.Run), ParentTaskRunId: string(parent.ID),
			DesiredWorker: b.id("plain"),
		})
		if res.Refusal != nil {
			if res.Refusal.Why.Code == cause.WorkflowNotSticky {
				return "rejected, because the child's workflow declares no strategy"
			}
			if res.Refusal.Why.Code == cause.DesiredWorkerUnfit {
				return "rejected, because the worker lacks the label"
			}
			return "rejected: " + say.Reason(res.Refusal.Why)
		}
		b.names["kid"] = res.IDs[0]
	} else {
		b.reportTaskRun("completed", "r.a", -1, "")
	}
	return c.playSecondTask(b, path)
}

// playSecondTask plays the second task until it has ended, and returns a text that says on which workers it ran.
func (c featureCombination) playSecondTask(b *testCluster, path string) string {
	var places []string
	for range 20 {
		task := b.task(path)
		switch {
		case task.Status == state.Assigned:
			places = append(places, b.nameOf(string(task.Worker)))
			b.reportTaskRun("started", path, -1, "")
			switch {
			case c.retry && task.Attempt == 0:
				b.reportTaskRun("failed", path, -1, "boom")
			case c.timeout:
				b.advance(6e9)
			default:
				b.reportTaskRun("completed", path, -1, "")
			}
		case task.Status.Final():
			return c.describeSecondTaskPlaces(task, places)
		default:
			b.advance(5e9)
		}
	}
	return "does not end"
}

func (c featureCombination) describeSecondTaskPlaces(task *state.TaskRun, places []string) string {
	want := state.Completed
	if c.timeout {
		want = state.Failed
	}
	switch {
	case task.Status != want:
		return fmt.Sprintf("%s: %s", task.Status, task.Error)
	case c.sticky == 0 && c.label == "none":
		return "any worker, the least busy first; a retry can use another one"
	case len(slices.Compact(slices.Clone(places))) != 1:
		return fmt.Sprintf("moves: %v", places)
	}
	return "`" + places[0] + "`"
}
