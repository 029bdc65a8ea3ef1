package main

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	limpet "github.com/limpet-dev/limpet/client"
)

// useList executes the step "list".
func (p *storedProbe) useList(ctx limpet.Context, state *storedState, s step, out *storedResult) (err error) {
	name, rest, _ := strings.Cut(s.Text, " ")
	operation, text, _ := strings.Cut(rest, " ")
	list := map[string]*limpet.StoredList[string]{"lines": &p.Lines, "notes": &p.Notes}[name]
	var first, second int
	_, _ = fmt.Sscan(text, &first, &second) // not all operations have numbers
	var values []string
	switch operation {
	case "append":
		return list.Append(ctx, text)
	case "fill":
		return fillList(ctx, list, first, second)
	case "move":
		err = list.Append(ctx, state.Lines...)
		state.Lines = []string{}
	case "clear":
		return list.Clear(ctx)
	case "note":
		length, err := list.Len(ctx)
		return cmp.Or(err, p.plain().record("length="+strconv.Itoa(length)))
	case "length":
		var length int
		length, err = list.Len(ctx)
		values = []string{strconv.Itoa(length)}
	case "last":
		values, err = list.Last(ctx, first)
	case "read":
		values, err = list.Read(ctx, first, second)
	case "each":
		for item, err := range list.All(ctx) {
			if err != nil {
				return err
			}
			out.Values = append(out.Values, item)
			if err := p.runner(state).executeAll(ctx, s.Steps, out); err != nil {
				return err
			}
			s.Steps = nil
		}
	}
	out.Values = append(out.Values, values...)
	return err
}

func fillList(ctx limpet.Context, list *limpet.StoredList[string], count, size int) error {
	length, err := list.Len(ctx)
	items := make([]string, count)
	for i := range items {
		position := strconv.Itoa(length + i)
		items[i] = position + strings.Repeat("x", max(0, size-len(position)))
	}
	return cmp.Or(err, list.Append(ctx, items...))
}
