package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// list declares a command that lists objects of a cluster. T is the message for one object.
type list[T proto.Message] struct {
	short, long, example string
	// limit is the variable for --limit, and contains its default. It is nil if the command has no such flag.
	limit *int32
	// check returns an error if a flag is invalid. It can be nil.
	check func() error
	// fetch returns the objects, and an optional note to print after them.
	fetch func(context.Context, limpetv1.AdminClient) (objects []T, note string, err error)
	// emptyText is printed if there are no objects, unless fetch returned a note. If both are empty, the header is printed.
	emptyText string
	// header contains the names of the columns, as for [client.printTable], and row returns the cells of one object.
	header string
	row    func(T) []string
	// printRows prints the table instead of header and row, if its columns depend on the objects. It can be nil.
	printRows func([]T) error
	// printInstead prints a list of another kind if a flag has chosen it, and reports whether it has. It can be nil.
	printInstead func(*cobra.Command) (bool, error)
}

// command returns the declared command. The caller can add flags for values that fetch uses.
func (l *list[T]) command(c *client) *cobra.Command {
	cmd := c.addWatchFlag(&cobra.Command{
		Use: "list", Short: l.short, Long: l.long, Example: l.example, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if l.printInstead != nil {
				if isChosen, err := l.printInstead(cmd); isChosen || err != nil {
					return err
				}
			}
			return l.print(cmd.Context(), c)
		},
	})
	if l.limit != nil {
		cmd.Flags().Int32Var(l.limit, "limit", *l.limit, "maximum number of results")
	}
	return cmd
}

func (l *list[T]) print(ctx context.Context, c *client) error {
	if l.check != nil {
		if err := l.check(); err != nil {
			return err
		}
	}
	if l.limit != nil {
		if err := checkLimit(*l.limit); err != nil {
			return err
		}
	}
	return c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
		objects, note, err := l.fetch(ctx, a)
		if err != nil {
			return err
		}
		return l.show(c, objects, note)
	})
}

func (l *list[T]) show(c *client, objects []T, note string) error {
	if c.isForPrograms() {
		out := make([]map[string]any, len(objects))
		for i, x := range objects {
			out[i] = messageToMap(x)
		}
		return c.printValue(out)
	}
	if len(objects) == 0 {
		note = cmp.Or(note, l.emptyText)
	}
	if len(objects) > 0 || note == "" {
		if err := l.printTable(c, objects); err != nil {
			return err
		}
	}
	if note != "" {
		return c.printNote("%s", note)
	}
	return nil
}

func (l *list[T]) printTable(c *client, objects []T) error {
	if l.printRows != nil {
		return l.printRows(objects)
	}
	return c.printTable(l.header, rows(objects, l.row))
}

func rows[T any](objects []T, row func(T) []string) [][]string {
	out := make([][]string, len(objects))
	for i, x := range objects {
		out[i] = row(x)
	}
	return out
}

// moreNote returns a note that advises to raise --limit, or "" if more is false. The parameter objects is the plural of
// the listed objects, such as "workers".
func moreNote(more bool, objects string) string {
	if !more {
		return ""
	}
	return "... more " + objects + " found; to list them, raise --limit"
}

// limitNote is like moreNote, for lists of which a node doesn't report whether they are complete.
func limitNote(listed int, limit int32) string {
	if listed < int(limit) {
		return ""
	}
	return "... the list has reached its limit; to look for more, raise --limit"
}

// listPage is a node's answer with a part of a list.
type listPage interface {
	GetMore() bool
	GetNext() string
}

// fetchAllPages returns the items of all pages of a list. It calls fetch with the cursor of each page, which is empty for
// the first one.
func fetchAllPages[P listPage, T any](fetch func(cursor string) (P, error), itemsOf func(P) []T) (out []T, err error) {
	for cursor := ""; ; {
		page, err := fetch(cursor)
		if err != nil {
			return nil, err
		}
		out = append(out, itemsOf(page)...)
		if next := page.GetNext(); !page.GetMore() || next == "" || next == cursor {
			return out, nil
		}
		cursor = page.GetNext()
	}
}
