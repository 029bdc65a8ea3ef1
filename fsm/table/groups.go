package table

// Member is a key of [Groups].
type Member[K ~string] interface {
	// Group returns the name of the key's group.
	Group() K
}

// Groups is an ordered set like [Index], for keys that form many small groups. It is ordered by the name of the group first.
//
// Most groups never have a second key. For these, a search in a trie replaces the comparisons of long names in a B-tree.
type Groups[K ~string, T Member[K]] struct {
	groups Trie[K, group[T]]
	large  Index[T] // the keys of the large groups
	less   func(a, b T) bool
	size   int
}

// group has a single key, or is large. A large group has at least two keys.
type group[T any] struct {
	only      T
	largeSize int // the number of keys of a large group, or else 0
}

// NewGroups returns an empty set that is ordered by less, which must compare the names of the groups first.
func NewGroups[K ~string, T Member[K]](less func(a, b T) bool) Groups[K, T] {
	return Groups[K, T]{large: NewIndex(less), less: less}
}

// Clone returns a copy. See [Map.Clone].
func (x *Groups[K, T]) Clone() Groups[K, T] {
	return Groups[K, T]{groups: x.groups.Clone(), large: x.large.Clone(), less: x.less, size: x.size}
}

// Len returns the number of keys.
func (x *Groups[K, T]) Len() int { return x.size }

func (x *Groups[K, T]) isEqual(a, b T) bool { return !x.less(a, b) && !x.less(b, a) }

// Set adds a key, or replaces an equal one.
func (x *Groups[K, T]) Set(key T) {
	g, had := x.groups.Set(key.Group(), group[T]{only: key})
	switch {
	case !had:
		x.size++
		return
	case g.largeSize == 0 && x.isEqual(g.only, key):
		return
	case g.largeSize == 0:
		x.large.Set(g.only)
		g = group[T]{largeSize: 1}
	}
	if _, hasReplaced := x.large.Set(key); !hasReplaced {
		g.largeSize++
		x.size++
	}
	x.groups.Set(key.Group(), g)
}

// Delete removes a key, if the set has it.
func (x *Groups[K, T]) Delete(key T) {
	g, ok := x.groups.Get(key.Group())
	if g.largeSize > 0 {
		_, ok = x.large.Delete(key)
	} else {
		ok = ok && x.isEqual(g.only, key)
	}
	if !ok {
		return
	}
	x.size--
	switch g.largeSize {
	case 0:
		x.groups.Delete(key.Group())
	case 2:
		x.groups.Set(key.Group(), group[T]{only: x.removeNeighbor(key)})
	default:
		x.groups.Set(key.Group(), group[T]{largeSize: g.largeSize - 1})
	}
}

// removeNeighbor removes the last key that the group of key has in the index of large groups, and returns it.
func (x *Groups[K, T]) removeNeighbor(key T) T {
	last, ok := x.large.First(key)
	if !ok || last.Group() != key.Group() {
		x.large.Descend(key, func(before T) bool {
			last = before
			return false
		})
	}
	x.large.Delete(last)
	return last
}

// Replace removes the key old, which the set must have, and adds another key of the same group.
func (x *Groups[K, T]) Replace(old, key T) {
	if g, _ := x.groups.Get(key.Group()); g.largeSize == 0 {
		x.groups.Set(key.Group(), group[T]{only: key})
		return
	}
	x.Delete(old)
	x.Set(key)
}

// HasGroup reports whether a group has any key.
func (x *Groups[K, T]) HasGroup(name K) bool {
	_, ok := x.groups.Get(name)
	return ok
}

// Only returns the key of a group that has exactly one.
func (x *Groups[K, T]) Only(name K) (T, bool) {
	g, ok := x.groups.Get(name)
	return g.only, ok && g.largeSize == 0
}

// Get returns the key in the set that is equal to key.
func (x *Groups[K, T]) Get(key T) (found T, ok bool) {
	if first, ok := x.First(key); ok && !x.less(key, first) {
		return first, true
	}
	return found, false
}

// First returns the smallest key in the group of pivot that is not less than pivot.
func (x *Groups[K, T]) First(pivot T) (first T, ok bool) {
	x.Ascend(pivot, func(key T) bool {
		first, ok = key, true
		return false
	})
	return first, ok
}

// Ascend visits the keys in the group of pivot that are not less than pivot in order, until visit returns false.
func (x *Groups[K, T]) Ascend(pivot T, visit func(T) bool) {
	switch g, ok := x.groups.Get(pivot.Group()); {
	case g.largeSize > 0:
		x.large.Ascend(pivot, func(key T) bool { return key.Group() == pivot.Group() && visit(key) })
	case ok && !x.less(g.only, pivot):
		visit(g.only)
	}
}

// CountBetween returns the number of keys that are not less than from, and less than to. Both must have the same group. It
// does not visit the keys.
func (x *Groups[K, T]) CountBetween(from, to T) int {
	switch g, ok := x.groups.Get(from.Group()); {
	case g.largeSize > 0:
		return x.large.Rank(to) - x.large.Rank(from)
	case ok && !x.less(g.only, from) && x.less(g.only, to):
		return 1
	}
	return 0
}

// AscendGroups visits the names of the groups that are not less than pivot in order, until visit returns false.
func (x *Groups[K, T]) AscendGroups(pivot K, visit func(K) bool) {
	x.groups.Ascend(pivot, func(name K, _ group[T]) bool { return visit(name) })
}

// Items returns all keys in order.
func (x *Groups[K, T]) Items() []T {
	items, large := make([]T, 0, x.size), x.large.Items()
	x.groups.Scan(func(_ K, g group[T]) bool {
		if g.largeSize == 0 {
			items = append(items, g.only)
		}
		items, large = append(items, large[:g.largeSize]...), large[g.largeSize:]
		return true
	})
	return items
}
