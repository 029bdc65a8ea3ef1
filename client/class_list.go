package limpet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"reflect"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// This file has the API of stored lists. class_list_fields.go connects them with their instance, class_list_reads.go reads their
// items, and package keystate has their changes and their cache.

// StoredList is a list that the cluster stores beside the state of a key. Only the quota limits its length, and a worker never
// loads it whole. Declare it as an exported field of a struct that embeds [Stored]:
//
//	type Chat struct {
//		limpet.Stored[Memory]
//		Messages limpet.StoredList[Message] `json:"messages"`
//	}
//
// As in the state, the name comes from the json tag, or else is the name of the field. A key can have 16 lists. T follows the
// rules for the state. Reads return copies, the oldest first, or a [*StateError] if a stored item doesn't fit T;
// see [StoredList.OrJSON].
//
// Changes take effect once if their call completes, and otherwise not at all. An ordinary method sees its own changes. Shared
// methods and hooks see the committed list, and can't change it. Steps can only read too.
//
// All methods are safe for concurrent use, and need the context of a running method or hook of the same instance. Other code
// uses [ReadList]. If the cluster has taken the attempt back, a read can return the cause of the cancellation, and the result
// of the method is then discarded.
type StoredList[T any] struct{ binding listBinding }

// Append adds all items to the end, or none after an error. It encodes them at once, so later changes of an item aren't stored.
// It returns a [*StateError] if an item can't be stored exactly, or if the call would add more than 3 MiB of JSON to its lists.
func (l *StoredList[T]) Append(ctx context.Context, items ...T) error {
	texts, err := encodeItems(items)
	return l.binding.change(ctx, "append to a list", func(lists *keystate.ListChanges) error {
		if err != nil {
			return &StateError{CodeBadState, fmt.Sprintf("an item of the list %q can't be stored: %v; append %s", l.binding.name, err, adviceForForeignValue)}
		}
		if err := lists.Append(l.binding.name, texts); err != nil {
			return &StateError{CodeStateLimit, fmt.Sprintf("the list %q can't grow: %v", l.binding.name, err)}
		}
		return nil
	})
}

// encodeItems returns the JSON of items. It stops after the item that exceeds the limit of a call.
func encodeItems[T any](items []T) (texts []string, _ error) {
	for i, bytes := 0, 0; i < len(items) && bytes <= limpetv1.MaxCallItemBytes; i++ {
		text, err := statejson.EncodeItem(reflect.ValueOf(&items[i]).Elem(), "items", i)
		if err != nil {
			return nil, err
		}
		texts, bytes = append(texts, text), bytes+len(text)
	}
	return texts, nil
}

// Clear removes all items. Later appends of the call are stored.
func (l *StoredList[T]) Clear(ctx context.Context) error {
	return l.binding.change(ctx, "clear a list", func(lists *keystate.ListChanges) error {
		lists.Truncate(l.binding.name, 0)
		return nil
	})
}

// Truncate keeps the first length items, and removes the others without reading them. It does nothing unless the list is longer.
// If it removes committed items, the list gets a new [ListPage.Generation].
func (l *StoredList[T]) Truncate(ctx context.Context, length int) error {
	return l.binding.change(ctx, "truncate a list", func(lists *keystate.ListChanges) error {
		if length < 0 {
			return NonRetryable(fmt.Errorf("the length for the list %q is %d: must be 0 or more", l.binding.name, length))
		}
		lists.Truncate(l.binding.name, length)
		return nil
	})
}

// Pop removes and returns the last item. ok is false if the list is empty. After an error, for example because the item doesn't
// fit T, the list is unchanged. Parallel calls return different items.
func (l *StoredList[T]) Pop(ctx context.Context) (item T, ok bool, _ error) {
	const action = "pop from a list"
	for { // the read can need a request, during which another goroutine can change the list
		r := listRead{listID: l.binding.listID, task: taskOf(ctx)}
		err := l.binding.change(ctx, action, func(lists *keystate.ListChanges) error {
			r.view = lists.View(r.name)
			return nil
		})
		if err != nil || r.view.Len() == 0 {
			return item, false, err
		}
		last, err := readItems(ctx, r, r.view.Len()-1, 1, decodePoppedItem[T])
		if err != nil {
			return item, false, err
		}
		err = l.binding.change(ctx, action, func(lists *keystate.ListChanges) error {
			ok = lists.RemoveLast(r.name, r.view)
			return nil
		})
		if err != nil {
			return item, false, err
		}
		if ok {
			return last[0], true, nil
		}
	}
}

// Len returns the number of items without reading them.
func (l *StoredList[T]) Len(ctx context.Context) (int, error) {
	r, err := l.binding.beginRead(ctx)
	return r.view.Len(), err
}

// Last returns the latest n items, or all items of a shorter list. It usually needs no request, because the worker caches the
// latest 1,000 items, up to 256 KiB.
func (l *StoredList[T]) Last(ctx context.Context, n int) ([]T, error) {
	return readLast(ctx, l.binding, n, decodeItem[T])
}

// Read returns limit items from the position start on, or fewer at the end of the list. The first item has the position 0.
func (l *StoredList[T]) Read(ctx context.Context, start, limit int) ([]T, error) {
	return readRange(ctx, l.binding, start, limit, decodeItem[T])
}

// All returns an iterator over the items that the list has when the loop begins. It holds one page of about 1 MiB at a time.
// The loop ends after the first error.
func (l *StoredList[T]) All(ctx context.Context) iter.Seq2[T, error] {
	return readAll(ctx, l.binding, decodeItem[T])
}

// OrJSON returns a view that also reads the items that don't fit T, for example because an earlier version of the program has
// stored them.
func (l *StoredList[T]) OrJSON() ListOrJSON[T] { return ListOrJSON[T]{l} }

// ListOrJSON reads a [StoredList] without failing at items that don't fit T.
type ListOrJSON[T any] struct{ list *StoredList[T] }

// ListItem is an item that a [ListOrJSON] has read.
type ListItem[T any] struct {
	// Value is the item, or the zero value if Err is set.
	Value T
	// JSON is the stored form of the item. It is always set.
	JSON json.RawMessage
	// Err is a [*StateError] with the item's position if the item doesn't fit T, and otherwise nil.
	Err error
}

// Last is like [StoredList.Last].
func (v ListOrJSON[T]) Last(ctx context.Context, n int) ([]ListItem[T], error) {
	return readLast(ctx, v.list.binding, n, decodeOrKeepItem[T])
}

// Read is like [StoredList.Read].
func (v ListOrJSON[T]) Read(ctx context.Context, start, limit int) ([]ListItem[T], error) {
	return readRange(ctx, v.list.binding, start, limit, decodeOrKeepItem[T])
}

// All is like [StoredList.All].
func (v ListOrJSON[T]) All(ctx context.Context) iter.Seq2[ListItem[T], error] {
	return readAll(ctx, v.list.binding, decodeOrKeepItem[T])
}

// MarshalJSON always returns an error. Otherwise, a list in a state, a result or an event would silently become an empty object.
func (StoredList[T]) MarshalJSON() ([]byte, error) {
	return nil, errors.New("a StoredList isn't a value: declare it beside limpet.Stored, and get its items with Last or Read")
}

// ListPage is a part of a [StoredList].
type ListPage[T any] struct {
	Items []T `json:"items"`
	// Length is the number of items in the whole list.
	Length int `json:"length"`
	// Generation stays the same while the list only grows, so pages belong together only if their generations are equal. It is
	// empty if the list has no items.
	Generation string `json:"generation"`
}

// ReadList returns limit items of a [StoredList] from the position start on, or fewer at the end of the list. limit is up to
// 1000, and 0 means 100. The page includes all completed calls, and needs no worker. It is empty if the key or the list doesn't
// exist. If an item doesn't fit T, the error is a [*StateError]; [json.RawMessage] fits all items.
//
//nolint:revive // it has the parameters of ReadState, and then of StoredList.Read
func ReadList[T any](ctx context.Context, c *Client, class, key, name string, start, limit int) (none ListPage[T], _ error) {
	id := listID{class, key, name}
	err := errors.Join(checkName("the name of the class", class), checkKey(key), checkListName(name), checkOption("limit", limit, 1, limpetv1.MaxPageItems))
	if err != nil {
		return none, fmt.Errorf("limpet: read a list: %w", err)
	}
	if err := id.checkCount("start", start); err != nil {
		return none, err
	}
	page, err := c.readList(ctx, id, start, cmp.Or(limit, limpetv1.DefaultPageItems))
	if err != nil {
		return none, err
	}
	items, err := decodeItems(id, start, page.Items, decodeItem[T])
	if err != nil {
		return none, err
	}
	return ListPage[T]{items, page.Length, page.Generation}, nil
}

// readList returns a page with the JSON of its items. It joins the short pages of a node if they have the same generation.
func (c *Client) readList(ctx context.Context, id listID, start, limit int) (page ListPage[string], _ error) {
	for {
		request := &limpetv1.ReadListRequest{Space: id.class, Key: id.key, List: id.name, Start: int64(start + len(page.Items)), Limit: int32(limit - len(page.Items))}
		var res *limpetv1.ReadListResponse
		err := c.call(ctx, "read a list", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			res, err = limpetv1.NewMemberClient(conn).ReadList(ctx, request)
			return err
		})
		if err != nil {
			return page, explainOldNode(err)
		}
		if len(page.Items) > 0 && res.GetGeneration() != page.Generation {
			page.Items = nil
			continue
		}
		page = ListPage[string]{append(page.Items, res.GetItems()...), int(res.GetLength()), res.GetGeneration()}
		if len(res.GetItems()) == 0 || len(page.Items) >= min(limit, page.Length-start) {
			return page, id.compactItems(page.Items)
		}
	}
}
