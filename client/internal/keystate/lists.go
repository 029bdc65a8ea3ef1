package keystate

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"sync"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// This file has the stored lists of a key. Each snapshot has its own lists with their cached items, so the items of a commit that
// hasn't counted disappear with its snapshot. Items are JSON without white space.

// The limits of the cache of one list.
const maxCachedItems, maxCachedBytes = 1000, 256 << 10

// Lists contains the lists that have items in one version of a state, by name. The map never changes.
type Lists map[string]*list

// list is one version of a stored list. Only its cache changes.
type list struct {
	generation string
	length     int

	mu sync.Mutex
	// tail caches the latest items. The slice is replaced, and never changed.
	tail []string
}

// NewLists returns the lists that a node has described, with empty caches.
func NewLists(infos []*limpetv1.ListInfo) Lists {
	if len(infos) == 0 {
		return nil
	}
	lists := Lists{}
	for _, info := range infos {
		lists[info.GetName()] = &list{generation: info.GetGeneration(), length: int(info.GetLength())}
	}
	return lists
}

// View returns a list, which is empty if it isn't stored.
func (l Lists) View(name string) ListView { return ListView{stored: l[name]} }

func (l *list) cachedTail() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.tail
}

// remember caches the items from the position start on, if they adjoin the cached items or the end of the list.
func (l *list) remember(start int, items []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if missing := l.length - len(l.tail) - start; missing > 0 && missing <= len(items) {
		l.tail = joinTail(items[:missing], l.tail)
	}
}

// joinTail returns a new slice with the latest items of older and newer that fit the cache.
func joinTail(older, newer []string) []string {
	count, bytes := 0, 0
	fitting := func(items []string) []string {
		for i, item := range slices.Backward(items) {
			if count, bytes = count+1, bytes+len(item); count > maxCachedItems || bytes > maxCachedBytes {
				return items[i+1:]
			}
		}
		return items
	}
	newer = fitting(newer)
	return slices.Concat(fitting(older), newer)
}

// ListView is a list at one moment of a method or hook. Later changes don't affect it. The zero value is an empty list.
type ListView struct {
	stored *list // nil if the view has no committed items
	cut    int   // the number of committed items that are removed from the end; less than their total
	added  []string
}

// ItemLoader reads from 1 to limit committed items from a node.
type ItemLoader func(generation string, start, limit int) ([]string, error)

// Len returns the number of items.
func (v ListView) Len() int {
	if v.stored == nil {
		return len(v.added)
	}
	return v.stored.length - v.cut + len(v.added)
}

// Page returns at least the first of the items from start to before end. It needs start < end <= Len. The caller must not
// change the result.
func (v ListView) Page(start, end int, load ItemLoader) ([]string, error) {
	firstAdded := v.Len() - len(v.added)
	if start >= firstAdded {
		return v.added[start-firstAdded : end-firstAdded], nil
	}
	tail := v.stored.cachedTail()
	firstCached := v.stored.length - len(tail)
	if start >= firstCached {
		return tail[start-firstCached : min(end, firstAdded)-firstCached], nil
	}
	return load(v.stored.generation, start, min(min(end, firstCached, firstAdded)-start, limpetv1.MaxPageItems))
}

// Read returns up to limit items from the position start on. Unlike Page, it fills the cache.
func (v ListView) Read(start, limit int, load ItemLoader) (items []string, _ error) {
	for count := min(limit, v.Len()-start); len(items) < count; {
		page, err := v.Page(start+len(items), start+count, load)
		if err != nil {
			return nil, err
		}
		items = append(items, page...)
	}
	if committed := v.Len() - len(v.added) - start; committed > 0 {
		v.stored.remember(start, items[:min(len(items), committed)])
	}
	return items, nil
}

// ListChanges collects the changes of lists during one method. The zero value belongs to a key without lists. It isn't safe for
// concurrent use.
type ListChanges struct {
	base    Lists
	changed map[string]ListView
	// addedBytes is the size of the added items in changed, and addedLists the growth of the number of lists that have items.
	addedBytes, addedLists int
}

// BeginListChanges returns the lists for a method that begins with the committed state.
func (s *State) BeginListChanges() ListChanges { return ListChanges{base: s.committed.lists} }

// View returns a list with its changes so far.
func (c *ListChanges) View(name string) ListView {
	if view, isChanged := c.changed[name]; isChanged {
		return view
	}
	return c.base.View(name)
}

func (c *ListChanges) setView(name string, view ListView) {
	if c.changed == nil {
		c.changed = map[string]ListView{}
	}
	c.changed[name] = view
}

// Append adds items to a list. If they would exceed a limit, it adds nothing and returns an error.
func (c *ListChanges) Append(name string, items []string) error {
	view, bytes := c.View(name), c.addedBytes+sizeOfItems(items)
	switch lists := len(c.base) + c.addedLists; {
	case len(items) == 0:
		return nil
	case bytes > limpetv1.MaxCallItemBytes:
		for _, item := range items {
			if len(item) > limpetv1.MaxCallItemBytes {
				return fmt.Errorf("an item has %d bytes, but the limit is %d; split the item, or keep it in a store of your own", len(item), limpetv1.MaxCallItemBytes)
			}
		}
		return fmt.Errorf("the call would add at least %d bytes to lists, but the limit is %d; use several calls, or smaller items", bytes, limpetv1.MaxCallItemBytes)
	case view.Len() == 0 && lists >= limpetv1.MaxKeyLists:
		return fmt.Errorf("the key would have %d lists, but the limit is %d; stored lists that the class doesn't declare count too", lists+1, limpetv1.MaxKeyLists)
	case view.Len() == 0:
		c.addedLists++
	}
	view.added, c.addedBytes = append(view.added, items...), bytes
	c.setView(name, view)
	return nil
}

// Truncate keeps the first length items of a list.
func (c *ListChanges) Truncate(name string, length int) {
	view := c.View(name)
	if view.Len() <= length {
		return
	}
	committed := view.Len() - len(view.added)
	keptAdded := max(0, length-committed)
	c.addedBytes -= sizeOfItems(view.added[keptAdded:])
	// Without the clip, the next append would overwrite the items of earlier views.
	view.added, view.cut = slices.Clip(view.added[:keptAdded]), view.cut+max(0, committed-length)
	if length == 0 {
		c.addedLists--
		view = ListView{}
	}
	c.setView(name, view)
}

// RemoveLast removes the last item of a view that isn't empty. It does nothing and returns false if the list has another end by now.
func (c *ListChanges) RemoveLast(name string, seen ListView) bool {
	view := c.View(name)
	last := len(seen.added) - 1
	if view.stored != seen.stored || view.cut != seen.cut || len(view.added) != len(seen.added) || last >= 0 && view.added[last] != seen.added[last] {
		return false
	}
	c.Truncate(name, view.Len()-1)
	return true
}

func sizeOfItems(items []string) (bytes int) {
	for _, item := range items {
		bytes += len(item)
	}
	return bytes
}

// KeepDefaultsForItems makes EndCall store defaults such as a random ID, if items keep the key alive after Destroy.
func (s *State) KeepDefaultsForItems(c *ListChanges) {
	if s.cleared != nil && c.addedLists > 0 {
		s.cleared.varying = s.clearedVarying
	}
}

// CommitLists adds the changes of lists to the commit that EndCall has just returned, and to the pending snapshot.
func (s *State) CommitLists(commit *limpetv1.Commit, c *ListChanges) {
	maps.DeleteFunc(c.changed, func(name string, view ListView) bool {
		return view.stored == c.base[name] && view.cut == 0 && len(view.added) == 0
	})
	if len(c.changed) == 0 {
		return
	}
	next := *cmp.Or(s.pending, s.cleared, s.committed)
	next.version, next.lists = rand.Text(), Lists{}
	maps.Copy(next.lists, c.base)
	for _, name := range slices.Sorted(maps.Keys(c.changed)) {
		view := c.changed[name]
		change := &limpetv1.FieldChange{Name: name, Operation: limpetv1.FieldChange_APPEND_ITEMS, Items: view.added}
		if isCleared := view.stored != c.base[name]; isCleared {
			change.Operation = limpetv1.FieldChange_REPLACE_ITEMS
		} else if view.cut > 0 {
			change.Operation, change.KeptItems = limpetv1.FieldChange_CUT_ITEMS, int64(view.stored.length-view.cut)
		}
		commit.Changes = append(commit.Changes, change)
		if view.Len() == 0 {
			delete(next.lists, name)
			continue
		}
		old := cmp.Or(view.stored, &list{generation: next.version})
		generation, tail := old.generation, old.cachedTail()
		if view.cut > 0 {
			generation, tail = next.version, tail[:max(0, len(tail)-view.cut)]
		}
		next.lists[name] = &list{generation: generation, length: view.Len(), tail: joinTail(tail, view.added)}
	}
	commit.Version, s.pending = next.version, &next
	s.shared.Store(&next)
}

// PossibleLists returns the lists of the committed and of the latest snapshot. If the stored version is known, it leaves out
// snapshots with another version.
func (s *State) PossibleLists(version string, isKnown bool) (lists []Lists) {
	for _, candidate := range []*snapshot{s.committed, s.latest()} {
		if !isKnown || candidate.version == version {
			lists = append(lists, candidate.lists)
		}
	}
	return lists
}
