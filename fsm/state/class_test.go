package state_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestShapesOfMethodsAndCallableWorkflows(t *testing.T) {
	type definition = limpetv1.WorkflowDefinition
	for _, c := range []struct {
		name     string
		change   func(*definition)
		isMethod bool
		callable string
	}{
		{"as the libraries register it", func(*definition) {}, true, "say"},
		{"another case", func(d *definition) { d.Name = "Chat.Say" }, false, "Say"},
		{"another name of the task", func(d *definition) { d.Tasks[0].Name = "main" }, false, "say"},
		{"a durable task", func(d *definition) { d.Tasks[0].Durable = true }, false, "say"},
		{"no dot", func(d *definition) { d.Name = "chat-say" }, false, ""},
		{"another space", func(d *definition) { d.StickyKey.Space = "cha" }, false, ""},
		{"another key", func(d *definition) { d.StickyKey.Expression = "input.id" }, false, ""},
		{"an on-failure task", func(d *definition) { d.OnFailure = &limpetv1.TaskDefinition{Name: "undo", Action: "chat:undo"} }, false, ""},
	} {
		d := &definition{
			Name: "chat.say", Tasks: []*limpetv1.TaskDefinition{{Name: "say", Action: "chat:say"}},
			StickyKey: &limpetv1.StickyKeyDeclaration{Space: "chat", Expression: "input.key"},
		}
		c.change(d)
		var v state.Version
		if no := v.Read(d); no != nil {
			t.Fatalf("%s: %v", c.name, no)
		}
		if callable, _ := v.CallableMethod(); v.IsMethod() != c.isMethod || callable != c.callable || v.IsCallable() != (c.callable != "") {
			t.Errorf("%s: is a method: %t, is callable as %q; want %t and %q", c.name, v.IsMethod(), callable, c.isMethod, c.callable)
		}
	}
}
