package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"os"
	"strconv"
	"strings"

	limpet "github.com/limpet-dev/limpet/client"
)

// checkedText is an item of the list "checked".
type checkedText string

func (c *checkedText) UnmarshalJSON(data []byte) error {
	if err := json.Unmarshal(data, (*string)(c)); err != nil {
		return err
	}
	if _, err := os.Stat(fileOf(string(*c), "unfit")); err == nil {
		return errors.New("the text is outdated")
	}
	return nil
}

// useList executes the step "list".
func (p *storedProbe) useList(ctx limpet.Context, state *storedState, s step, out *storedResult) error {
	name, rest, _ := strings.Cut(s.Text, " ")
	use := listUse{probe: p, state: state, inner: s.Steps, out: out}
	use.operation, use.text, _ = strings.Cut(rest, " ")
	_, _ = fmt.Sscan(use.text, &use.first, &use.second) // not all operations have numbers
	switch name {
	case "checked":
		return executeOnList(ctx, &p.Checked, use)
	case "notes":
		return executeOnList(ctx, &p.Notes, use)
	}
	return executeOnList(ctx, &p.Lines, use)
}

// listUse is a parsed step "list".
type listUse struct {
	probe           *storedProbe
	state           *storedState
	operation, text string
	first, second   int
	inner           []step
	out             *storedResult
}

func (u listUse) put(value string) { u.out.Values = append(u.out.Values, value) }

func executeOnList[T ~string](ctx limpet.Context, list *limpet.StoredList[T], u listUse) error {
	switch u.operation {
	case "append":
		return list.Append(ctx, T(u.text))
	case "fill":
		return fillList(ctx, list, u.first, u.second)
	case "move":
		items := make([]T, len(u.state.Lines))
		for i, line := range u.state.Lines {
			items[i] = T(line)
		}
		u.state.Lines = []string{}
		return list.Append(ctx, items...)
	case "clear":
		return list.Clear(ctx)
	case "truncate":
		return list.Truncate(ctx, u.first)
	case "pop":
		item, found, err := list.Pop(ctx)
		u.put(map[bool]string{true: string(item), false: "empty"}[found])
		return err
	case "note":
		length, err := list.Len(ctx)
		return cmp.Or(err, u.probe.plain().record("length="+strconv.Itoa(length)))
	case "length":
		length, err := list.Len(ctx)
		u.put(strconv.Itoa(length))
		return err
	case "last", "read", "each":
		return readItems(ctx, list, u, func(item T, _ int) string { return string(item) })
	}
	return readOrJSON(ctx, list, u)
}

// readOrJSON executes the operations that begin with "json-".
func readOrJSON[T ~string](ctx limpet.Context, list *limpet.StoredList[T], u listUse) error {
	u.operation = strings.TrimPrefix(u.operation, "json-")
	length, err := list.Len(ctx)
	start := map[string]int{"last": max(0, length-u.first), "read": u.first}[u.operation]
	return cmp.Or(err, readItems(ctx, list.OrJSON(), u, func(item limpet.ListItem[T], index int) string {
		if item.Err == nil {
			return string(item.Value)
		}
		return fmt.Sprintf("json %d %s", start+index, item.JSON)
	}))
}

type listReader[Item any] interface {
	Last(ctx context.Context, n int) ([]Item, error)
	Read(ctx context.Context, start, limit int) ([]Item, error)
	All(ctx context.Context) iter.Seq2[Item, error]
}

// readItems executes the operation last, read or each. describe gets each item with its index among the read items.
func readItems[Item any](ctx limpet.Context, list listReader[Item], u listUse, describe func(Item, int) string) (err error) {
	var items []Item
	switch u.operation {
	case "last":
		items, err = list.Last(ctx, u.first)
	case "read":
		items, err = list.Read(ctx, u.first, u.second)
	case "each":
		index := 0
		for item, err := range list.All(ctx) {
			if err != nil {
				return err
			}
			u.put(describe(item, index))
			if err := u.probe.runner(u.state).executeAll(ctx, u.inner, u.out); err != nil {
				return err
			}
			u.inner, index = nil, index+1
		}
	}
	for index, item := range items {
		u.put(describe(item, index))
	}
	return err
}

func fillList[T ~string](ctx limpet.Context, list *limpet.StoredList[T], count, size int) error {
	length, err := list.Len(ctx)
	items := make([]T, count)
	for i := range items {
		position := strconv.Itoa(length + i)
		items[i] = T(position + strings.Repeat("x", max(0, size-len(position))))
	}
	return cmp.Or(err, list.Append(ctx, items...))
}

// readList answers the caller's operation "list".
func (c *caller) readList(ctx context.Context, r request) (any, error) {
	if r.Name != "checked" {
		return limpet.ReadList[string](ctx, c.client, qualify(r.Class), r.Key, r.Name, r.Start, r.Limit)
	}
	if !r.OrJSON {
		return limpet.ReadList[checkedText](ctx, c.client, qualify(r.Class), r.Key, r.Name, r.Start, r.Limit)
	}
	page, err := limpet.ReadList[json.RawMessage](ctx, c.client, qualify(r.Class), r.Key, r.Name, r.Start, r.Limit)
	items := make([]checkedText, len(page.Items))
	for i, item := range page.Items {
		if json.Unmarshal(item, &items[i]) != nil {
			items[i] = checkedText(fmt.Sprintf("json %d %s", r.Start+i, item))
		}
	}
	return map[string]any{"items": items, "length": page.Length, "generation": page.Generation}, err
}
