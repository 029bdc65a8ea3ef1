package definition_test

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

func exampleDefinition() *limpetv1.WorkflowDefinition {
	return &limpetv1.WorkflowDefinition{
		Name: "w", EventTriggers: []string{"x", "y"}, CronTriggers: []string{"1 * * * *", "2 * * * *"},
		Tasks: []*limpetv1.TaskDefinition{
			{Name: "a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}, {Type: "gpu", Units: 2}}},
			{Name: "b", Parents: []string{"a"}},
			{
				Name: "c", Parents: []string{"a", "b"}, Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "k"}}, {Label: &limpetv1.Label{Key: "l"}}},
				Conditions: []*limpetv1.Condition{{Group: "g", EventKey: "e"}, {Group: "g", Sleep: 5}, {Group: "h", EventKey: "f"}, {Group: "h", Sleep: 7}},
			},
		},
		OnFailure: &limpetv1.TaskDefinition{Name: "f", Conditions: []*limpetv1.Condition{{Group: "1", EventKey: "e"}, {Group: "2", EventKey: "f"}}},
	}
}

func TestEqualIgnoresOrder(t *testing.T) {
	same := map[string]func(d *limpetv1.WorkflowDefinition){
		"events":     func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.EventTriggers) },
		"crons":      func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.CronTriggers) },
		"tasks":      func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.Tasks) },
		"slots":      func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.Tasks[0].Slots) },
		"parents":    func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.Tasks[2].Parents) },
		"labels":     func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.Tasks[2].Labels) },
		"conditions": func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.Tasks[2].Conditions) },
		"names of a group": func(d *limpetv1.WorkflowDefinition) {
			d.Tasks[2].Conditions[2].Group, d.Tasks[2].Conditions[3].Group = "another", "another"
		},
		"conditions of the task for on-failure": func(d *limpetv1.WorkflowDefinition) { slices.Reverse(d.OnFailure.Conditions) },
		"names of the groups of the task for on-failure": func(d *limpetv1.WorkflowDefinition) {
			d.OnFailure.Conditions[0].Group, d.OnFailure.Conditions[1].Group = "2", "1"
		},
	}
	other := map[string]func(d *limpetv1.WorkflowDefinition){
		"an event less": func(d *limpetv1.WorkflowDefinition) { d.EventTriggers = d.EventTriggers[1:] },
		"an event for a cron": func(d *limpetv1.WorkflowDefinition) {
			d.EventTriggers, d.CronTriggers = d.CronTriggers, d.EventTriggers
		},
		"another parent":       func(d *limpetv1.WorkflowDefinition) { d.Tasks[2].Parents = []string{"a"} },
		"all in one group":     func(d *limpetv1.WorkflowDefinition) { d.Tasks[2].Conditions[2].Group = "g" },
		"groups cut otherwise": func(d *limpetv1.WorkflowDefinition) { d.Tasks[2].Conditions[1].Group = "h" },
		"other pairs in groups": func(d *limpetv1.WorkflowDefinition) {
			d.Tasks[2].Conditions[1].Group, d.Tasks[2].Conditions[3].Group = "h", "g"
		},
		"a task for on-failure": func(d *limpetv1.WorkflowDefinition) { d.OnFailure, d.Tasks = d.Tasks[0], d.Tasks[1:] },
	}
	for want, changes := range map[bool]map[string]func(d *limpetv1.WorkflowDefinition){true: same, false: other} {
		for name, change := range changes {
			a, b := exampleDefinition(), exampleDefinition()
			change(b)
			rawA, rawB := marshal(t, a), marshal(t, b)
			if got := definition.Equal(rawA, rawB); got != want {
				t.Errorf("%s: Equal() = %t, want %t", name, got, want)
			}
			if got := definition.Sum(rawA) == definition.Sum(rawB); got != want {
				t.Errorf("%s: equal sums = %t, want %t", name, got, want)
			}
		}
	}
}

// If bytes can't be decoded as a definition, Equal compares them byte by byte.
func TestEqualWithInvalidDefinitions(t *testing.T) {
	broken, other, good := []byte{0xff, 1}, []byte{0xff, 2}, marshal(t, exampleDefinition())
	for _, c := range []struct {
		a, b []byte
		want bool
	}{{broken, broken, true}, {broken, other, false}, {broken, good, false}, {good, broken, false}} {
		if got := definition.Equal(c.a, c.b); got != c.want {
			t.Errorf("Equal(%x, %x) = %t", c.a, c.b, got)
		}
		if got := definition.Sum(c.a) == definition.Sum(c.b); got != c.want {
			t.Errorf("equal sums of %x and %x = %t", c.a, c.b, got)
		}
	}
}

// The bytes of a definition are part of the replicated state, so comparing definitions must not change them.
func TestEqualDoesNotModifyDefinitions(t *testing.T) {
	raw := marshal(t, exampleDefinition())
	before := slices.Clone(raw)
	other := exampleDefinition()
	slices.Reverse(other.Tasks)
	if !definition.Equal(raw, marshal(t, other)) || !slices.Equal(raw, before) {
		t.Error("the definitions are not equal, or comparing them changed one")
	}
}

func marshal(t *testing.T, d *limpetv1.WorkflowDefinition) []byte {
	t.Helper()
	raw, err := proto.Marshal(d)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}
