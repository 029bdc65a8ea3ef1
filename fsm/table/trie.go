package table

import (
	"math/bits"
	"slices"
)

// Trie is an ordered map with texts as keys. It can be copied at no cost, like [Map], and is faster for keys that arrive in
// random order or have long beginnings in common.
//
// A B-tree compares a key with a dozen others, whose texts are rarely in the processor's cache. A trie reads only the key
// that it is looking for, and compares it once, at the end. Its nodes are also smaller, so the first change after a copy
// allocates less.
//
// A key is a sequence of digits: the two halves of each byte, and then a digit for its end. All keys below a node have the
// same digits before the node's position, and the node has a child for each digit that occurs there. A child is a leaf with
// one key, or another node. Each node but the root has at least two children, so positions at which no keys differ
// have no node. That is why a search can end at a leaf with another key.
//
// A trie changes the nodes that it owns in place. A copy ends this ownership on both sides. A change then copies the nodes
// on the way to its key. The zero value is an empty trie.
type Trie[K ~string, V any] struct {
	root  *trieNode[K, V] // nil if the trie is empty; its position is 0
	size  int
	owner *owner // nil if the trie owns no node
}

// owner marks the nodes that belong to one trie. It has a size, because pointers to empty values may be equal.
type owner struct{ _ byte }

type trieNode[K ~string, V any] struct {
	owner    *owner
	position int32
	// The bits in leafDigits and nodeDigits are the digits of the leaves and nodes. Both lists are ordered by digit.
	leafDigits, nodeDigits digitSet
	sharesLeaves           bool // another node uses the same array of leaves
	leaves                 []trieLeaf[K, V]
	nodes                  []*trieNode[K, V]
}

type trieLeaf[K ~string, V any] struct {
	key   K
	value V
}

// digitSet has one bit for each digit. The lowest bit is for the end of a key, so shorter keys come first.
type digitSet uint32

// indexOf returns the number of digits in the set that are lower than a single digit.
func (s digitSet) indexOf(digit digitSet) int { return bits.OnesCount32(uint32(s & (digit - 1))) }

// digitAt returns the digit of a key at a position.
func digitAt[K ~string](key K, position int32) digitSet {
	i := int(position >> 1)
	switch {
	case i >= len(key):
		return 1
	case position&1 == 0:
		return 2 << (key[i] >> 4)
	}
	return 2 << (key[i] & 15)
}

// firstDifference returns the first position at which two different keys have different digits.
func firstDifference[K ~string](a, b K) int32 {
	const step = 8
	i, end := 0, min(len(a), len(b))
	for i+step <= end && a[i:i+step] == b[i:i+step] {
		i += step
	}
	for i < end && a[i] == b[i] {
		i++
	}
	if i < end && a[i]>>4 == b[i]>>4 {
		return int32(2*i + 1)
	}
	return int32(2 * i)
}

// Clone returns a copy in constant time. See [Map.Clone].
func (t *Trie[K, V]) Clone() Trie[K, V] {
	if t.owner != nil { // unchanged copies have no owner, so several goroutines can clone them without a write here
		t.owner = nil
	}
	return *t
}

// Len returns the number of objects.
func (t *Trie[K, V]) Len() int { return t.size }

// Get returns the object with a key.
func (t *Trie[K, V]) Get(key K) (v V, ok bool) {
	for n := t.root; n != nil; {
		digit := digitAt(key, n.position)
		if n.nodeDigits&digit != 0 {
			n = n.nodes[n.nodeDigits.indexOf(digit)]
			continue
		}
		if n.leafDigits&digit != 0 {
			if leaf := &n.leaves[n.leafDigits.indexOf(digit)]; leaf.key == key {
				return leaf.value, true
			}
		}
		break
	}
	return v, false
}

// nearestKey returns one of the keys below n that have the longest beginning in common with key.
func (n *trieNode[K, V]) nearestKey(key K) K {
	for {
		switch digit := digitAt(key, n.position); {
		case n.nodeDigits&digit != 0:
			n = n.nodes[n.nodeDigits.indexOf(digit)]
		case n.leafDigits&digit != 0:
			return n.leaves[n.leafDigits.indexOf(digit)].key
		case len(n.leaves) > 0:
			return n.leaves[0].key
		default:
			n = n.nodes[0]
		}
	}
}

// writableNode returns the node at link for writing. It replaces a node that the trie doesn't own with a copy.
func (t *Trie[K, V]) writableNode(link **trieNode[K, V]) *trieNode[K, V] {
	if t.owner == nil {
		t.owner = new(owner)
	}
	if n := *link; n.owner != t.owner {
		own := *n
		own.owner, own.nodes, own.sharesLeaves = t.owner, slices.Clone(n.nodes), true
		*link = &own
	}
	return *link
}

// writableLeaves returns the leaves of a writable node for writing. If it must copy them, it leaves room for more leaves.
func (n *trieNode[K, V]) writableLeaves(more int) []trieLeaf[K, V] {
	if n.sharesLeaves {
		n.leaves, n.sharesLeaves = append(make([]trieLeaf[K, V], 0, len(n.leaves)+more), n.leaves...), false
	}
	return n.leaves
}

// These four methods change the children of a writable node.

func (n *trieNode[K, V]) addLeaf(digit digitSet, leaf trieLeaf[K, V]) {
	n.leaves = slices.Insert(n.writableLeaves(1), n.leafDigits.indexOf(digit), leaf)
	n.leafDigits |= digit
}

func (n *trieNode[K, V]) removeLeaf(digit digitSet) trieLeaf[K, V] {
	i := n.leafDigits.indexOf(digit)
	leaf := n.leaves[i]
	n.leaves = slices.Delete(n.writableLeaves(0), i, i+1)
	n.leafDigits &^= digit
	return leaf
}

func (n *trieNode[K, V]) addNode(digit digitSet, child *trieNode[K, V]) {
	n.nodes = slices.Insert(n.nodes, n.nodeDigits.indexOf(digit), child)
	n.nodeDigits |= digit
}

func (n *trieNode[K, V]) removeNode(digit digitSet) *trieNode[K, V] {
	i := n.nodeDigits.indexOf(digit)
	child := n.nodes[i]
	n.nodes = slices.Delete(n.nodes, i, i+1)
	n.nodeDigits &^= digit
	return child
}

// Set stores an object, and returns the object that it replaces.
func (t *Trie[K, V]) Set(key K, v V) (old V, had bool) {
	if t.root == nil {
		t.root, t.size = new(trieNode[K, V]), 1
		t.writableNode(&t.root).addLeaf(digitAt(key, 0), trieLeaf[K, V]{key, v})
		return old, false
	}
	nearest := t.root.nearestKey(key)
	if nearest == key {
		return t.replace(key, v), true
	}
	t.insert(trieLeaf[K, V]{key, v}, nearest)
	return old, false
}

// replace stores an object whose key is in the trie, and returns the object that it replaces.
func (t *Trie[K, V]) replace(key K, v V) V {
	n := t.writableNode(&t.root)
	digit := digitAt(key, n.position)
	for n.nodeDigits&digit != 0 {
		n = t.writableNode(&n.nodes[n.nodeDigits.indexOf(digit)])
		digit = digitAt(key, n.position)
	}
	leaf := &n.writableLeaves(0)[n.leafDigits.indexOf(digit)]
	old := leaf.value
	*leaf = trieLeaf[K, V]{key, v} // the new key usually shares its memory with the new object
	return old
}

// insert adds a leaf whose key is not in the trie. nearest is the result of nearestKey.
func (t *Trie[K, V]) insert(leaf trieLeaf[K, V], nearest K) {
	t.size++
	position := firstDifference(leaf.key, nearest)
	n := t.writableNode(&t.root)
	digit := digitAt(leaf.key, n.position)
	for n.nodeDigits&digit != 0 {
		link := &n.nodes[n.nodeDigits.indexOf(digit)]
		if (*link).position > position {
			break
		}
		n = t.writableNode(link)
		digit = digitAt(leaf.key, n.position)
	}
	if n.position == position {
		n.addLeaf(digit, leaf)
		return
	}
	// No keys have differed at this position so far. A new node separates the leaf from the child that has its digit.
	fork := &trieNode[K, V]{owner: t.owner, position: position}
	if n.leafDigits&digit != 0 {
		fork.leaves = make([]trieLeaf[K, V], 0, 2)
		fork.addLeaf(digitAt(nearest, position), n.removeLeaf(digit))
	} else {
		fork.addNode(digitAt(nearest, position), n.removeNode(digit))
	}
	fork.addLeaf(digitAt(leaf.key, position), leaf)
	n.addNode(digit, fork)
}

// Delete removes an object, and returns it.
func (t *Trie[K, V]) Delete(key K) (V, bool) {
	v, ok := t.Get(key)
	if !ok {
		return v, false
	}
	if t.size--; t.size == 0 {
		t.root = nil
		return v, true
	}
	var parent *trieNode[K, V]
	n := t.writableNode(&t.root)
	digit := digitAt(key, n.position)
	for n.nodeDigits&digit != 0 {
		parent, n = n, t.writableNode(&n.nodes[n.nodeDigits.indexOf(digit)])
		digit = digitAt(key, n.position)
	}
	n.removeLeaf(digit)
	if parent == nil || len(n.leaves)+len(n.nodes) > 1 {
		return v, true
	}
	// The only child of the node takes its place.
	digit = digitAt(key, parent.position)
	parent.removeNode(digit)
	if len(n.leaves) == 1 {
		parent.addLeaf(digit, n.leaves[0])
	} else {
		parent.addNode(digit, n.nodes[0])
	}
	return v, true
}

// Scan visits all objects in key order, until visit returns false.
func (t *Trie[K, V]) Scan(visit func(K, V) bool) {
	if t.root != nil {
		t.root.scanFrom(1, visit)
	}
}

// scanFrom visits the children from a digit on. It returns false if visit did.
func (n *trieNode[K, V]) scanFrom(first digitSet, visit func(K, V) bool) bool {
	for rest := (n.leafDigits | n.nodeDigits) &^ (first - 1); rest != 0; rest &= rest - 1 {
		digit := rest & -rest
		if n.nodeDigits&digit != 0 {
			if !n.nodes[n.nodeDigits.indexOf(digit)].scanFrom(1, visit) {
				return false
			}
		} else if leaf := &n.leaves[n.leafDigits.indexOf(digit)]; !visit(leaf.key, leaf.value) {
			return false
		}
	}
	return true
}

// Ascend visits the objects whose keys are not less than pivot in order, until visit returns false.
func (t *Trie[K, V]) Ascend(pivot K, visit func(K, V) bool) {
	if t.root == nil {
		return
	}
	nearest := t.root.nearestKey(pivot)
	end := int32(2 * len(pivot))
	if nearest != pivot {
		end = firstDifference(pivot, nearest)
	}
	t.root.ascend(pivot, end, nearest >= pivot, visit)
}

// ascend visits the keys below n that are not less than pivot, and returns false if visit did. No key has the digits of the
// pivot beyond the position end. So the keys of a later node on the pivot's way all come after the pivot, or all before.
// isAfter is true in the first case.
func (n *trieNode[K, V]) ascend(pivot K, end int32, isAfter bool, visit func(K, V) bool) bool {
	if n.position > end {
		return !isAfter || n.scanFrom(1, visit)
	}
	digit := digitAt(pivot, n.position)
	switch {
	case n.nodeDigits&digit != 0:
		if !n.nodes[n.nodeDigits.indexOf(digit)].ascend(pivot, end, isAfter, visit) {
			return false
		}
	case n.leafDigits&digit != 0 && isAfter:
		return n.scanFrom(digit, visit)
	}
	return n.scanFrom(digit<<1, visit)
}

// Keys returns all keys in order.
func (t *Trie[K, V]) Keys() []K {
	keys := make([]K, 0, t.size)
	t.Scan(func(key K, _ V) bool {
		keys = append(keys, key)
		return true
	})
	return keys
}

// Values returns all objects in key order.
func (t *Trie[K, V]) Values() []V {
	values := make([]V, 0, t.size)
	t.Scan(func(_ K, v V) bool {
		values = append(values, v)
		return true
	})
	return values
}
