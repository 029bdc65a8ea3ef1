package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/check"
	"github.com/limpet-dev/limpet/faults/history"
)

func TestWrongHistoriesOfStoredLists(t *testing.T) {
	const failed, unanswered = 20, 21
	values := []int{1, 2, 3, 4, 5, 6, 7, 8, 9}
	method := func(began time.Duration, count, firstRecent int) history.ListCall {
		stored := &history.ItemEvidence{Length: count, Items: values[:count], Recent: values[firstRecent:count], Last: values[max(0, count-3):count]}
		return history.ListCall{
			Began: began, Ended: began + 1, OK: true, List: values[:count], InstanceEvidence: history.InstanceEvidence{Process: "a", Fence: 1, Stored: stored},
		}
	}
	atNode := func(began time.Duration, list ...int) history.ListCall {
		return history.ListCall{Began: began, Ended: began + 1, OK: true, List: list, Pages: []history.ItemPage{{Length: len(list), Generation: "g"}}}
	}
	earlier := []history.ListCall{
		{OK: true, Pages: []history.ItemPage{{}}}, {Value: failed, Began: 95, MustNotAppear: true}, {Value: unanswered, Began: 95}, atNode(25, 1, 2),
	}
	for i, firstRecent := range []int{0, 0, 0, 0, 0, 0, 0, 4, 4} {
		c := method(time.Duration(10*values[i]), values[i], firstRecent)
		c.Value = values[i]
		earlier = append(earlier, c)
	}

	// Each history ends with a read at a node, and then a read in a method.
	type ending struct{ node, method history.ListCall }
	nodeHas := func(list ...int) func(*ending) { return func(e *ending) { e.node = atNode(100, list...) } }
	nodeAlsoHas := func(value int) func(*ending) { return nodeHas(append(slices.Clone(values), value)...) }
	edited := []int{1, -1, 2, 3, 7, -7, 8, 9, -9} // the values 3, 6 and 9 pop, and 7 truncates
	earlier[3].EditedAtNode = &history.EditedList{Items: []int{1, -1, 2, -2}, Generation: "first"}
	nodeHasEdited := func(generation string, items ...int) func(*ending) {
		return func(e *ending) { e.node.EditedAtNode = &history.EditedList{Items: items, Generation: generation} }
	}
	methodHasEdited := func(popped int, items ...int) func(*ending) {
		return func(e *ending) { e.method.Stored.Edited = &history.EditedList{Items: items, Popped: popped} }
	}
	for _, c := range []struct {
		name, want string
		change     func(*ending)
	}{
		{"correct", "", func(*ending) {}},
		{"list grows between pages", "", func(e *ending) { e.node.Pages = slices.Concat(atNode(0, 1).Pages, e.node.Pages) }},
		{"node lacks the list", check.Lost, nodeHas()},
		{"node lacks the last item", check.Lost, nodeHas(values[:8]...)},
		{"node swaps items", check.Reordered, nodeHas(1, 3, 2, 4, 5, 6, 7, 8, 9)},
		{"node repeats an item", check.Repeated, nodeAlsoHas(9)},
		{"node has the item of a failed call", check.Uncommitted, nodeAlsoHas(failed)},
		{"node has an item of another key", check.WrongResult, nodeAlsoHas(99)},
		{"node has an item that the state lacks", check.Lost, nodeAlsoHas(unanswered)},
		{"node counts too many", check.WrongItems, func(e *ending) { e.node.Pages[0].Length++ }},
		{"node counts too few", check.WrongItems, func(e *ending) { e.node.Pages[0].Length-- }},
		{"generation changes", check.WrongGeneration, func(e *ending) { e.node.Pages[0].Generation = "h" }},
		{"generation is missing", check.WrongGeneration, func(e *ending) { e.node.Pages[0].Generation = "" }},
		{"node has cut", "", nodeHasEdited("third", edited...)},
		{"node keeps a cut item", check.WrongItems, nodeHasEdited("third", 1, -1, 2, 3, 7, -7, 8, -8, 9, -9)},
		{"node has the list before a cut", check.WrongItems, nodeHasEdited("second", 1, -1, 2, 3, 7, -7, 8, -8)},
		{"node has lost a cut list", check.WrongItems, nodeHasEdited("")},
		{"cut keeps the generation", check.WrongGeneration, nodeHasEdited("first", edited...)},
		{"method sees the cuts", "", methodHasEdited(0, edited...)},
		{"method lacks a kept item", check.WrongItems, methodHasEdited(0, edited[1:]...)},
		{"method pops without a reason", check.WrongItems, methodHasEdited(-9, edited...)},
		{"method reads nothing", check.WrongItems, func(e *ending) { e.method.Stored = nil }},
		{"method lacks an item", check.WrongItems, func(e *ending) { e.method.Stored.Items = values[1:] }},
		{"method sees an item of another version", check.WrongItems, func(e *ending) { e.method.Stored.Items = append(slices.Clone(values), unanswered) }},
		{"method gets a wrong length", check.WrongItems, func(e *ending) { e.method.Stored.Length-- }},
		{"method sees cleared items", check.WrongItems, func(e *ending) { e.method.Stored.Recent = values }},
		{"method reads at a wrong position", check.WrongItems, func(e *ending) { e.method.Stored.Last = values[4:7] }},
	} {
		e := ending{atNode(100, values...), method(110, 9, 4)}
		c.change(&e)
		calls, got := append(slices.Clone(earlier), e.node, e.method), ""
		violations := slices.Concat(check.Lists(calls), check.ListItems(calls))
		if len(violations) > 0 {
			got = violations[0].Invariant
		}
		if got != c.want {
			t.Errorf("%s: got %v, want %q first", c.name, violations, c.want)
		}
	}
}
