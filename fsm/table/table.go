// Package table contains ordered maps and sets that can be copied at no cost. Memory is copied only when one of the
// copies changes.
package table

import (
	"cmp"

	"github.com/tidwall/btree"
)

// Map is an ordered map that can be copied at no cost. Copies share the objects, so objects must be replaced and not
// changed.
type Map[K cmp.Ordered, V any] struct {
	tree     *btree.Map[K, V]
	isShared bool // a copy shares the tree, so neither map writes to it
}

// New returns an empty map.
func New[K cmp.Ordered, V any]() Map[K, V] { return Map[K, V]{tree: btree.NewMap[K, V](16)} }

// Clone returns a copy in constant time. The first change of either map then costs some hundred bytes. Several
// goroutines may clone a map at the same time if it is itself a copy that has not changed.
func (t *Map[K, V]) Clone() Map[K, V] {
	if !t.isShared { // copies are already marked as shared, so several goroutines can clone a copy without a write here
		t.isShared = true
	}
	return *t
}

// writableTree returns the tree for writing. It copies a tree that a copy of the map shares.
func (t *Map[K, V]) writableTree() *btree.Map[K, V] {
	if t.isShared {
		source := *t.tree // IsoCopy writes to its source, which other goroutines may be reading
		t.tree, t.isShared = source.IsoCopy(), false
	}
	return t.tree
}

// Set stores an object, and returns the object that it replaces.
func (t *Map[K, V]) Set(key K, v V) (V, bool) { return t.writableTree().Set(key, v) }

// Load is a faster Set for keys that are added in ascending order.
func (t *Map[K, V]) Load(key K, v V) (V, bool) { return t.writableTree().Load(key, v) }

// Delete removes an object, and returns it.
func (t *Map[K, V]) Delete(key K) (v V, ok bool) {
	if t.tree.Len() == 0 {
		return v, false
	}
	return t.writableTree().Delete(key)
}

// PopMin removes the object with the smallest key, and returns it.
func (t *Map[K, V]) PopMin() (K, V, bool) { return t.writableTree().PopMin() }

// Get returns the object with a key.
func (t *Map[K, V]) Get(key K) (V, bool) { return t.tree.Get(key) }

// Len returns the number of objects.
func (t *Map[K, V]) Len() int { return t.tree.Len() }

// Min returns the object with the smallest key.
func (t *Map[K, V]) Min() (K, V, bool) { return t.tree.Min() }

// Max returns the object with the largest key.
func (t *Map[K, V]) Max() (K, V, bool) { return t.tree.Max() }

// Scan visits all objects in key order, until visit returns false.
func (t *Map[K, V]) Scan(visit func(K, V) bool) { t.tree.Scan(visit) }

// Reverse visits all objects in reverse key order, until visit returns false.
func (t *Map[K, V]) Reverse(visit func(K, V) bool) { t.tree.Reverse(visit) }

// Ascend visits the objects whose keys are not less than pivot in order, until visit returns false.
func (t *Map[K, V]) Ascend(pivot K, visit func(K, V) bool) { t.tree.Ascend(pivot, visit) }

// Descend visits the objects whose keys are not greater than pivot in reverse order, until visit returns false.
func (t *Map[K, V]) Descend(pivot K, visit func(K, V) bool) { t.tree.Descend(pivot, visit) }

// Keys returns all keys in order.
func (t *Map[K, V]) Keys() []K { return t.tree.Keys() }

// Values returns all objects in key order.
func (t *Map[K, V]) Values() []V { return t.tree.Values() }
