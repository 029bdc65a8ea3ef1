package check

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// The anomalies that [ListItems] returns.
const (
	// WrongItems means that a stored list differs from the state that the same calls have written, or from its own length.
	WrongItems = "wrong items"
	// WrongGeneration means that a stored list that only grows has lost or changed its generation, or that a cut has kept it.
	WrongGeneration = "wrong generation"
)

// ListItems returns the first anomaly in the stored lists of each key. Use it together with [Lists], which checks that the state
// and each read at a node have all completed appends once and in order, and no others.
func ListItems(calls []history.ListCall) (out []Violation) {
	for _, ofKey := range history.ByKey(calls) {
		k, generation := newKeyLists(ofKey), ""
		for _, c := range k.completed {
			if c.Process != "" {
				k.checkItemsOfMethod(c)
			}
			generation = k.checkPages(c, generation)
		}
		k.checkEditedAtNodes()
		out = append(out, k.violations[:min(1, len(k.violations))]...)
	}
	return out
}

// checkItemsOfMethod compares the stored lists with the state that the same method has seen.
func (k *keyLists) checkItemsOfMethod(c history.ListCall) {
	if c.Stored == nil {
		k.add(WrongItems, c, "%s has not read the stored lists", c.Process)
		return
	}
	count := len(c.List)
	compare := func(read string, got []int, start int) {
		if want := c.List[max(0, start):]; !slices.Equal(got, want) {
			k.add(WrongItems, c, "%s has read %s as %v, but its state requires %v", c.Process, read, got, want)
		}
	}
	compare(`the list "items"`, c.Stored.Items, 0)
	compare(`the list "recent"`, c.Stored.Recent, count-count%history.RecentPeriod-history.RecentKept)
	compare(`the end of the list "recent"`, c.Stored.Last, count-history.LastCount)
	if c.Stored.Length != count {
		k.add(WrongItems, c, "%s has got the length %d for %d items", c.Process, c.Stored.Length, count)
	}
	if got := c.Stored.Edited; got != nil {
		want, _ := editList(c.List)
		if c.Value == 0 { // the method has only read
			want.Popped = 0
		}
		if !slices.Equal(got.Items, want.Items) || got.Popped != want.Popped {
			k.add(WrongItems, c, `%s has popped %d and read %v in the list "edited", but its state requires %d and %v`, c.Process, got.Popped, got.Items, want.Popped, want.Items)
		}
	}
}

// editList returns the list "edited" after the values, with the item that the last value's call has popped. It also counts the cuts.
func editList(values []int) (list history.EditedList, cuts int) {
	for i, value := range values {
		removed := history.EditedRemoved(i + 1)
		if list.Popped = 0; removed == 1 {
			list.Popped = list.Items[len(list.Items)-1]
		}
		list.Items, cuts = append(list.Items[:len(list.Items)-removed], value, -value), cuts+min(removed, 1)
	}
	return list, cuts
}

// checkEditedAtNodes checks that each read of the list "edited" has seen one version, which includes all earlier calls. Two reads
// must have the same generation unless a cut lies between their versions.
func (k *keyLists) checkEditedAtNodes() {
	generations, cutsBefore := map[int]string{}, map[string]int{}
	for _, c := range k.completed {
		got, count := c.EditedAtNode, 0
		if got == nil {
			continue
		}
		if len(got.Items) > 0 { // the last item names the version
			count = slices.Index(c.List, -got.Items[len(got.Items)-1]) + 1
		}
		for _, earlier := range k.completed {
			if earlier.Ended < c.Began {
				count = max(count, min(len(earlier.List), len(c.List)))
			}
		}
		want, cuts := editList(c.List[:count])
		if !slices.Equal(got.Items, want.Items) {
			k.add(WrongItems, c, `the list "edited" is %v, but the completed calls give %v`, got.Items, want.Items)
		}
		if count == 0 {
			continue
		}
		if first, ok := generations[cuts]; ok && first != got.Generation {
			k.add(WrongGeneration, c, `the list "edited" has the generations %q and %q after %d cuts`, first, got.Generation, cuts)
		} else if other, ok := cutsBefore[got.Generation]; ok && other != cuts {
			k.add(WrongGeneration, c, `the list "edited" has the generation %q after %d and after %d cuts`, got.Generation, other, cuts)
		}
		generations[cuts], cutsBefore[got.Generation] = got.Generation, cuts
	}
}

// checkPages checks a read at a node. It accepts and returns the first generation that any read of the key has seen, or "".
func (k *keyLists) checkPages(c history.ListCall, generation string) string {
	for i, page := range c.Pages {
		if isLast := i == len(c.Pages)-1; page.Length > len(c.List) || isLast && page.Length != len(c.List) {
			k.add(WrongItems, c, "the node has reported the length %d, and sent %d items", page.Length, len(c.List))
		}
		if generation = cmp.Or(generation, page.Generation); page.Length > 0 && (generation == "" || page.Generation != generation) {
			k.add(WrongGeneration, c, "the generation is %q, and was %q at first", page.Generation, generation)
		}
	}
	return generation
}
