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
	// WrongGeneration means that a stored list that only grows has lost or changed its generation.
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
