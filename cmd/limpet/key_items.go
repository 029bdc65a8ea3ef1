package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
)

// This file reads and shows the items of stored lists.

// defaultShownItems is the default of --limit.
const defaultShownItems = 20

// itemPage contains the flags with which `limpet key get` shows a page of a stored list.
type itemPage struct {
	flags        *pflag.FlagSet
	list         string
	start, limit int64
}

func (p *itemPage) bind(f *pflag.FlagSet) {
	p.flags = f
	f.StringVar(&p.list, "list", "", "show only the items of this stored list, by default the latest ones")
	f.Int64Var(&p.start, "start", 0, "with --list, the position of the first item, from 0")
	f.Int64Var(&p.limit, "limit", defaultShownItems, "with --list, the maximum number of items")
}

func (p *itemPage) isChosen() bool {
	return p.flags.Changed("list") || p.flags.Changed("start") || p.flags.Changed("limit")
}

func (p *itemPage) check(key string) error {
	switch {
	case p.list == "":
		return errors.New("the name of the list is missing; add --list NAME")
	case !strings.Contains(key, "/"):
		return fmt.Errorf("the key is %q: must be written as CLASS/KEY", key)
	case p.start < 0:
		return fmt.Errorf("--start is %d: must be 0 or more; omit it for the latest items", p.start)
	case p.limit < 1 || p.limit > limpetv1.MaxPageItems:
		return fmt.Errorf("--limit is %d: must be from 1 to %d; `limpet key export` prints all items", p.limit, limpetv1.MaxPageItems)
	}
	return nil
}

// showItems prints a page of a list of the key name.
func (c *client) showItems(ctx context.Context, name string, p *itemPage) error {
	if err := p.check(name); err != nil {
		return &exitError{code: exitUsage, err: err}
	}
	return c.call(ctx, 0, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		return storedReader{c, limpetv1.NewMemberClient(conn)}.printItems(ctx, name, p)
	})
}

func (r storedReader) printItems(ctx context.Context, name string, p *itemPage) error {
	k, l, err := r.findList(ctx, name, p.list)
	if err != nil {
		return err
	}
	start, length := p.start, l.GetLength()
	if !p.flags.Changed("start") {
		start = max(0, length-p.limit)
	}
	end, page := start+min(p.limit, length-start), &limpetv1.ReadListResponse{Start: start, Length: length, Generation: l.GetGeneration()}
	err = r.visitItems(ctx, k, l, start, end, func(_ int64, items []string) error {
		page.Items = append(page.Items, items...)
		return nil
	})
	switch {
	case err != nil:
		return err
	case r.output == output.JSONLines:
		return r.printValue(storedjson.DescribePage(page).Items)
	case r.isForPrograms():
		return r.printValue(storedjson.DescribePage(page))
	case start >= length:
		return r.printNote("no items found; the last item has the position %d", length-1)
	}
	table := make([][]string, len(page.GetItems()))
	for i, item := range page.GetItems() {
		table[i] = []string{fmt.Sprint(start + int64(i)), item}
	}
	if err := r.printTable("POSITION VALUE", table); err != nil {
		return err
	}
	note := fmt.Sprintf("%d of %d item(s)", end-start, length)
	if start > 0 {
		note += fmt.Sprint("; for earlier ones, use --start ", max(0, start-p.limit))
	}
	if end < length {
		note += fmt.Sprint("; for later ones, use --start ", end)
	}
	return r.printNote("%s; -o json shows whole values", note)
}

// findList returns the key name and one of its lists, or an error that names its other lists.
func (r storedReader) findList(ctx context.Context, name, list string) (k *limpetv1.StoredKeyInfo, _ *limpetv1.ListInfo, err error) {
	space, key, _ := strings.Cut(name, "/")
	if k, err = r.readKey(ctx, space, key); err != nil {
		return nil, nil, err
	}
	var names []string
	for _, l := range k.GetLists() {
		names = append(names, l.GetName())
	}
	switch i := slices.Index(names, list); {
	case i >= 0:
		return k, k.GetLists()[i], nil
	case k == nil:
		err = fmt.Errorf("nothing is stored for the key %q", name)
	case len(names) == 0:
		err = fmt.Errorf("the key %q has no stored list with items", name)
	default:
		err = fmt.Errorf("the key %q has no items in a list %q; %s", name, list, offerNames(list, "lists", names))
	}
	return nil, nil, &exitError{code: exitNotFound, err: err}
}

var errListReplaced = errors.New("was cut, cleared, deleted or replaced while it was being read")

// visitItems calls visit for each page of the list l of the key k, from the position start to before end.
func (r storedReader) visitItems(
	ctx context.Context, k *limpetv1.StoredKeyInfo, l *limpetv1.ListInfo, start, end int64, visit func(start int64, items []string) error,
) error {
	for start < end {
		page, err := withinTimeout(ctx, r.client, r.member.ReadList, &limpetv1.ReadListRequest{
			Space: k.GetSpace(), Key: k.GetKey(), List: l.GetName(), Start: start, Limit: int32(min(end-start, limpetv1.MaxPageItems)),
		})
		if err != nil {
			return err
		}
		if page.GetGeneration() != l.GetGeneration() || len(page.GetItems()) == 0 {
			return fmt.Errorf("the list %q of the key %q %w", l.GetName(), k.GetKey(), errListReplaced)
		}
		if err := visit(start, page.GetItems()); err != nil {
			return err
		}
		start += int64(len(page.GetItems()))
	}
	return nil
}

// showLists prints the lists of a key, without their items.
func (c *client) showLists(lists []*limpetv1.ListInfo) error {
	if len(lists) == 0 {
		return nil
	}
	c.printLine("")
	row := func(l *limpetv1.ListInfo) []string {
		return []string{l.GetName(), fmt.Sprint(l.GetLength()), formatBytes(l.GetBytes())}
	}
	if err := c.printTable("LIST ITEMS SIZE", rows(lists, row)); err != nil {
		return err
	}
	return c.printNote("for the items, add --list NAME")
}

// bytesWithLists returns the size of all data of a key.
func bytesWithLists(k *limpetv1.StoredKeyInfo) int64 {
	n := k.GetBytes()
	for _, l := range k.GetLists() {
		n += l.GetBytes()
	}
	return n
}
