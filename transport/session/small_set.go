package session

// smallSet is a set that needs no allocation for its first member. Most watchers wait for one run, and most runs have one
// watcher. The zero value is empty.
type smallSet[T comparable] struct {
	first    T
	hasFirst bool
	others   map[T]struct{}
}

func (s *smallSet[T]) has(x T) bool {
	_, isAmongOthers := s.others[x]
	return isAmongOthers || (s.hasFirst && s.first == x)
}

func (s *smallSet[T]) add(x T) {
	switch {
	case s.has(x):
	case !s.hasFirst:
		s.first, s.hasFirst = x, true
	case s.others == nil:
		s.others = map[T]struct{}{x: {}}
	default:
		s.others[x] = struct{}{}
	}
}

func (s *smallSet[T]) remove(x T) {
	if s.first == x {
		*s = smallSet[T]{others: s.others}
	}
	delete(s.others, x)
}

// clear removes all members, and keeps their memory for new ones.
func (s *smallSet[T]) clear() {
	clear(s.others)
	*s = smallSet[T]{others: s.others}
}

func (s *smallSet[T]) len() int {
	if s.hasFirst {
		return len(s.others) + 1
	}
	return len(s.others)
}

// all yields the members in any order.
func (s *smallSet[T]) all(yield func(T) bool) {
	if s.hasFirst && !yield(s.first) {
		return
	}
	for x := range s.others {
		if !yield(x) {
			return
		}
	}
}
