package table

import "github.com/tidwall/btree"

// Index is an ordered set of keys. It can be copied at no cost, like [Map].
type Index[T any] struct {
	tree     *btree.BTreeG[T]
	isShared bool       // a copy shares the tree, so neither set writes to it
	hints    *pathHints // nil in a copy until it changes, and while the set is small
}

// pathHints contains the positions in the tree at which the latest key was added and removed. Most indexes are ordered by
// time or by a sequence number, so the next change is usually beside the previous one, and needs no search.
type pathHints struct{ set, remove btree.PathHint }

// minKeysForHints is the size from which hints save comparisons.
const minKeysForHints = 8

// NewIndex returns an empty set that is ordered by less.
func NewIndex[T any](less func(a, b T) bool) Index[T] {
	return Index[T]{tree: btree.NewBTreeGOptions(less, btree.Options{NoLocks: true, Degree: 16})}
}

// Clone returns a copy. See [Map.Clone].
func (x *Index[T]) Clone() Index[T] {
	if !x.isShared {
		x.isShared = true
	}
	return Index[T]{tree: x.tree, isShared: true}
}

// writableTree returns the tree for writing. It copies a tree that a copy of the set shares.
func (x *Index[T]) writableTree() *btree.BTreeG[T] {
	if x.isShared {
		source := *x.tree
		x.tree, x.isShared = source.IsoCopy(), false
	}
	return x.tree
}

// Set adds a key. If the set contained an equal key, Set replaces and returns it.
func (x *Index[T]) Set(key T) (T, bool) {
	if x.hints == nil {
		if x.tree.Len() < minKeysForHints {
			return x.writableTree().Set(key)
		}
		x.hints = new(pathHints)
	}
	return x.writableTree().SetHint(key, &x.hints.set)
}

// Delete removes a key, and returns it.
func (x *Index[T]) Delete(key T) (was T, ok bool) {
	if x.tree.Len() == 0 {
		return was, false
	}
	if x.hints == nil {
		return x.writableTree().Delete(key)
	}
	return x.writableTree().DeleteHint(key, &x.hints.remove)
}

// Get returns the key in the set that is equal to key.
func (x *Index[T]) Get(key T) (T, bool) { return x.tree.Get(key) }

// GetAt returns the key at position n, from 0.
func (x *Index[T]) GetAt(n int) (T, bool) { return x.tree.GetAt(n) }

// Rank returns the number of keys that are less than key. It does not visit them.
func (x *Index[T]) Rank(key T) int {
	low, high := 0, x.Len()
	for low < high {
		mid := (low + high) / 2
		if at, ok := x.GetAt(mid); ok && x.tree.Less(at, key) {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low
}

// Len returns the number of keys.
func (x *Index[T]) Len() int { return x.tree.Len() }

// Min returns the smallest key.
func (x *Index[T]) Min() (T, bool) { return x.tree.Min() }

// Max returns the largest key.
func (x *Index[T]) Max() (T, bool) { return x.tree.Max() }

// Scan visits all keys in order, until visit returns false.
func (x *Index[T]) Scan(visit func(T) bool) { x.tree.Scan(visit) }

// Reverse visits all keys in reverse order, until visit returns false.
func (x *Index[T]) Reverse(visit func(T) bool) { x.tree.Reverse(visit) }

// Ascend visits the keys that are not less than pivot in order, until visit returns false.
func (x *Index[T]) Ascend(pivot T, visit func(T) bool) { x.tree.Ascend(pivot, visit) }

// Descend visits the keys that are not greater than pivot in reverse order, until visit returns false.
func (x *Index[T]) Descend(pivot T, visit func(T) bool) { x.tree.Descend(pivot, visit) }

// Items returns all keys in order.
func (x *Index[T]) Items() []T { return x.tree.Items() }

// First returns the smallest key that is not less than pivot.
func (x *Index[T]) First(pivot T) (T, bool) {
	var found T
	if x.tree.Len() == 0 {
		return found, false
	}
	ok := false
	x.Ascend(pivot, func(item T) bool {
		found, ok = item, true
		return false
	})
	return found, ok
}
