package nodes

import "testing"

// A worker uses the set to ignore repeated assignments, which arrive soon after the first.
func TestLatestKeysAreRemembered(t *testing.T) {
	const size = 5
	s := NewRecentKeys[int](size)
	for i := range 100 {
		if s.Add(i) {
			t.Errorf("set contained %d before it was added", i)
		}
		for k := max(0, i-size+1); k <= i; k++ {
			if !s.has(k) {
				t.Errorf("after %d keys: set has forgotten %d", i+1, k)
			}
		}
		if n := len(s.newer) + len(s.older); n > 2*size {
			t.Errorf("after %d keys: set has %d keys", i+1, n)
		}
	}
	if s.Add(0) || !s.Add(99) || !s.Add(0) {
		t.Error("an old key was remembered, or a new one was not")
	}
}

func (s *RecentKeys[K]) has(key K) bool {
	_, newer := s.newer[key]
	_, older := s.older[key]
	return newer || older
}
