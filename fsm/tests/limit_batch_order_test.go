package fsm_test

import (
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// A batch is sent to its worker in one message. All data of its members count for the size of the message, because a
// message that is too large would be sent again and again.
func TestBatchSizeIncludesAllData(t *testing.T) {
	const size = 1_000_000
	large := `{"x":"` + strings.Repeat("x", size) + `"}`
	start := func(b *testCluster, run, input string) {
		b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Input: []byte(input)}))
	}
	for name, c := range map[string]struct {
		define func(d *limpetv1.WorkflowDefinition, batch *limpetv1.TaskDefinition)
		play   func(b *testCluster, run string)
	}{
		"input": {nil, func(b *testCluster, run string) { start(b, run, large) }},
		"data of the task": {
			func(_ *limpetv1.WorkflowDefinition, batch *limpetv1.TaskDefinition) { batch.UserData = large },
			func(b *testCluster, run string) { start(b, run, "") },
		},
		"output of a parent": {
			func(d *limpetv1.WorkflowDefinition, batch *limpetv1.TaskDefinition) {
				d.Tasks, batch.Parents = append(d.Tasks, &limpetv1.TaskDefinition{Name: "before", Action: "w:before"}), []string{"before"}
			},
			func(b *testCluster, run string) {
				start(b, run, "")
				b.reportTaskRun("completed", run+".before", -1, large)
			},
		},
		"event of a condition": {
			func(_ *limpetv1.WorkflowDefinition, batch *limpetv1.TaskDefinition) {
				batch.Conditions = []*limpetv1.Condition{{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "go", Group: "g"}}
			},
			func(b *testCluster, run string) {
				start(b, run, "")
				b.apply(pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(large)}))
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.now = 1
			batch := &limpetv1.TaskDefinition{Name: "t0", Action: "w:t0", Batch: &limpetv1.Batch{MaxSize: 100, MaxInterval: int64(time.Hour)}}
			d := &limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{batch}}
			if c.define != nil {
				c.define(d, batch)
			}
			b.registerVersion(d)
			b.registerNamedWorker("one", 9, nil, "w:t0", "w:before")
			b.attach("one", "n1")
			for _, run := range []string{"a", "b", "c", "d"} {
				c.play(b, run)
			}
			var got []string
			for _, run := range []string{"a", "b", "c", "d"} {
				if b.task(run + ".t0").Status.Held() {
					got = append(got, run)
				}
			}
			if strings.Join(got, "") != "abc" {
				t.Errorf("assigned together are %q, want the three runs whose data fit into a message", got)
			}
		})
	}
}

// Each filter that matches an event starts a run with the payload of the filter.
func TestBatchSizeIncludesFilterPayloads(t *testing.T) {
	b := newTestCluster(t)
	b.now = 1
	d := &limpetv1.WorkflowDefinition{Name: "w", EventTriggers: []string{"go"}, Tasks: []*limpetv1.TaskDefinition{{
		Name: "t0", Action: "w:t0", Batch: &limpetv1.Batch{MaxSize: 100, MaxInterval: int64(time.Hour)},
	}}}
	v := b.registerVersion(d)
	b.registerNamedWorker("one", 9, nil, "w:t0")
	b.attach("one", "n1")
	payload := `{"x":"` + strings.Repeat("x", fsm.MaxFilterPayload-10) + `"}`
	var all []string
	for range 60 {
		all = append(all, b.nextID())
		b.apply(putFilter(all[len(all)-1], "w", "eu", "true", payload))
	}
	b.apply(pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "go", Scope: "eu", Verdicts: []*limpetv1.Verdict{b.filterVerdict(v, all...)}}))
	held := 0
	for t := range b.m.Peek().TaskRuns() {
		if t.Status.Held() {
			held++
		}
	}
	if held == 0 || held*fsm.MaxFilterPayload > 3_500_000 {
		t.Errorf("%d of %d runs are in a batch, and their payloads have %d bytes; want as many as fit into one message", held, len(all), held*fsm.MaxFilterPayload)
	}
}
