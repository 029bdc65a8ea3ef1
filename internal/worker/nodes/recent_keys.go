package nodes

// RecentKeys is a set of the latest keys that were added. Workers use it to recognize assignments that a node sends
// again after a new connection. It remembers at least the number of keys that was passed to
// NewRecentKeys, and at most twice as many.
type RecentKeys[K comparable] struct {
	size         int
	newer, older map[K]struct{}
}

// NewRecentKeys returns an empty set that remembers at least the given number of keys.
func NewRecentKeys[K comparable](size int) *RecentKeys[K] {
	return &RecentKeys[K]{size: size, newer: map[K]struct{}{}}
}

// Add adds a key, and reports whether the set already contained it.
func (s *RecentKeys[K]) Add(key K) (known bool) {
	if _, known = s.newer[key]; known {
		return true
	}
	_, known = s.older[key]
	if len(s.newer) >= s.size {
		s.newer, s.older = map[K]struct{}{}, s.newer
	}
	s.newer[key] = struct{}{}
	return known
}
