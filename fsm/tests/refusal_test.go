package fsm_test

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// A refusal repeats the wrong value of a request, but cuts it if it is long.
func TestRefusalTruncatesValues(t *testing.T) {
	b := newTestCluster(t)
	b.expectRefusal(triggerCommand(&limpetv1.RunSpec{RunId: strings.Repeat("x", 5000)}), `INVALID run_id "`+strings.Repeat("x", 200)+`...": MUST_BE_UUID`)
	b.expectRefusal(triggerCommand(&limpetv1.RunSpec{RunId: strings.Repeat("x", 200)}), `INVALID run_id "`+strings.Repeat("x", 200)+`": MUST_BE_UUID`)
}

// A task takes units of every slot type that it requests, and waits if one of them is missing.
func TestTaskTakesSeveralSlotTypes(t *testing.T) {
	for _, c := range []struct {
		ask  []*limpetv1.SlotRequest
		runs int // the number of tasks that fit into 6 default and 4 gpu slots at the same time
		used []definition.Slots
	}{
		{nil, 6, []definition.Slots{{Type: "default", Units: 6}, {Type: "gpu"}}},
		{[]*limpetv1.SlotRequest{{Type: "default", Units: 2}}, 3, []definition.Slots{{Type: "default", Units: 6}, {Type: "gpu"}}},
		{[]*limpetv1.SlotRequest{{Type: "gpu", Units: 3}}, 1, []definition.Slots{{Type: "default"}, {Type: "gpu", Units: 3}}},
		{[]*limpetv1.SlotRequest{{Type: "default", Units: 1}, {Type: "gpu", Units: 2}}, 2, []definition.Slots{{Type: "default", Units: 2}, {Type: "gpu", Units: 4}}},
		{[]*limpetv1.SlotRequest{{Type: "default", Units: 4}, {Type: "gpu", Units: 1}}, 1, []definition.Slots{{Type: "default", Units: 4}, {Type: "gpu", Units: 1}}},
		{[]*limpetv1.SlotRequest{{Type: "tpu", Units: 1}}, 0, []definition.Slots{{Type: "default"}, {Type: "gpu"}}},
	} {
		b := newTestCluster(t)
		def := newDefinition("w", "a")
		def.Tasks[0].Slots = c.ask
		b.apply(putDefinition(b, def))
		b.registerWorker(&limpetv1.RegisterWorker{
			WorkerId: b.id("one"), Name: "one", Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 6}, {Type: "gpu", Units: 4}},
		})
		b.attach("one", "node-1")
		for range 9 {
			b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
		}
		w := b.worker("one")
		if got := b.m.Peek().Counts().Held; got != c.runs || w.Used[0] != c.used[0] || w.Used[1] != c.used[1] {
			t.Errorf("%v: %d runs are assigned and use %v; want %d and %v", c.ask, got, w.Used, c.runs, c.used)
		}
	}
}
