package main

import (
	"fmt"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
	"github.com/limpet-dev/limpet/transport/class"
)

// listChecker checks that the lines of an import give each key whole lists.
type listChecker struct {
	// longLists has the size of the items of each key that needs an upload, by the key's line.
	longLists map[int]int64

	// The other fields describe the latest key.
	name  string
	line  int
	lists []listCount
	bytes int64
}

// listCount counts the items of a list. length is the number that the key's line states, or [storedjson.Unknown].
type listCount struct {
	name          string
	items, length int64
}

// add checks the next line of the file.
func (c *listChecker) add(number int, line storedjson.Line) error {
	switch name := line.Name(); {
	case !line.ContinuesKey:
		if err := c.endKey(); err != nil {
			return err
		}
		*c = listChecker{longLists: c.longLists, name: name, line: number}
	case name != c.name:
		return lineError(number, input.Invalid("key", name, "must have begun in the lines just before, because this line has only items",
			`put the key's first line, which has its "state", before this line; --from-line must name such a line`))
	}
	for _, items := range line.Lists {
		if err := c.addItems(items); err != nil {
			return lineError(number, err)
		}
	}
	return nil
}

func (c *listChecker) addItems(x storedjson.Items) error {
	i := slices.IndexFunc(c.lists, func(l listCount) bool { return l.name == x.List })
	if i < 0 {
		i, c.lists = len(c.lists), append(c.lists, listCount{name: x.List, length: x.Length})
	}
	l := &c.lists[i]
	switch {
	case i == limpetv1.MaxKeyLists:
		return input.Invalid("list", x.List, fmt.Sprintf("exceeds the limit of %d lists for one key", limpetv1.MaxKeyLists), "")
	case x.Start != storedjson.Unknown && x.Start != l.items:
		return input.Invalid("start", fmt.Sprint(x.Start), fmt.Sprintf("must be %d, the number of items of the list %q in the earlier lines", l.items, l.name),
			`a line is missing or repeated, so export again; only if you have added or removed items yourself, remove "start" from the lines`)
	}
	l.items += int64(len(x.Items))
	for _, item := range x.Items {
		c.bytes += int64(len(item))
	}
	return class.CheckItems(x.List, l.items-int64(len(x.Items)), x.Items)
}

// endKey must also be called at the end of the file.
func (c *listChecker) endKey() error {
	for _, l := range c.lists {
		if l.length != storedjson.Unknown && l.length != l.items {
			const advice = "a line is missing or repeated, or comes from the HTTP API, so use a new `limpet key export`; " +
				`only if you have added or removed items yourself, correct "length"`
			return lineError(c.line, fmt.Errorf("the list %q has the length %d, but the file has %d of its items; %s", l.name, l.length, l.items, advice))
		}
	}
	if c.bytes > maxInlineItemBytes {
		c.longLists[c.line] = c.bytes
	}
	return nil
}
