package table_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// similarKeys generates keys that begin with each other, and differ in either half of a byte, before and after 8 bytes.
func similarKeys() *rapid.Generator[string] {
	parts := rapid.SampledFrom([]string{"\x00", "\x01", "\x10", "a", "b", "q", "\xff", "tenant/space/"})
	return rapid.Map(rapid.SliceOfN(parts, 0, 4), func(parts []string) string { return strings.Join(parts, "") })
}

// A trie and all its copies behave like separate Go maps, whichever of them changes.
func TestTrieEqualsAGoMap(t *testing.T) {
	type pair struct {
		trie table.Trie[string, int]
		want map[string]int
	}
	testkit.Check(t, func(t *rapid.T) {
		all := []*pair{{want: map[string]int{}}}
		for step := range rapid.IntRange(1, 150).Draw(t, "steps") {
			p, key := rapid.SampledFrom(all).Draw(t, "copy"), similarKeys().Draw(t, "key")
			if len(p.want) > 0 && rapid.Bool().Draw(t, "is known") {
				key = rapid.SampledFrom(slices.Sorted(maps.Keys(p.want))).Draw(t, "known key")
			}
			want, wantFound := p.want[key]
			got, found := p.trie.Get(key)
			switch n := rapid.IntRange(0, 19).Draw(t, "step"); {
			case n < 13:
				got, found = p.trie.Set(key, step)
				p.want[key] = step
			case n < 18:
				got, found = p.trie.Delete(key)
				delete(p.want, key)
			case n == 18:
				all = append(all, &pair{p.trie.Clone(), maps.Clone(p.want)})
			}
			if got != want || found != wantFound {
				t.Fatalf("key %q had the value %d, %t; want %d, %t", key, got, found, want, wantFound)
			}
			expectAscent(t, &p.trie, p.want, similarKeys().Draw(t, "pivot"), rapid.IntRange(1, 30).Draw(t, "limit"))
		}
		for _, p := range all {
			keys := slices.Sorted(maps.Keys(p.want))
			if !slices.Equal(p.trie.Keys(), keys) || p.trie.Len() != len(keys) {
				t.Fatalf("got %d keys %q, want %q", p.trie.Len(), p.trie.Keys(), keys)
			}
			for i, v := range p.trie.Values() {
				if got, _ := p.trie.Get(keys[i]); v != p.want[keys[i]] || got != v {
					t.Fatalf("key %q has the values %d and %d, want %d", keys[i], v, got, p.want[keys[i]])
				}
				expectAscent(t, &p.trie, p.want, keys[i], 2)
			}
		}
	})
}

func expectAscent(t *rapid.T, trie *table.Trie[string, int], all map[string]int, pivot string, limit int) {
	want := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(key string) bool { return key < pivot })
	var got []string
	trie.Ascend(pivot, func(key string, _ int) bool {
		got = append(got, key)
		return len(got) < limit
	})
	if want = want[:min(limit, len(want))]; !slices.Equal(got, want) {
		t.Fatalf("from %q on: got %q, want %q", pivot, got, want)
	}
}

// The race detector finds any write to the nodes that the copies share.
func TestCopiesOfATrieChangeAtTheSameTime(t *testing.T) {
	var trie table.Trie[string, int]
	for i := range 300 {
		trie.Set(fmt.Sprint(i), i)
	}
	view, want := trie.Clone(), trie.Values()
	var writers sync.WaitGroup
	change := func(own *table.Trie[string, int]) {
		for i := range 300 {
			own.Set(fmt.Sprint(i, "x"), -1)
			own.Set(fmt.Sprint(i+1), -1)
			own.Delete(fmt.Sprint(i))
		}
	}
	writers.Go(func() { change(&trie) })
	for range 3 {
		writers.Go(func() { change(new(view.Clone())) })
	}
	writers.Wait()
	if got := view.Values(); !slices.Equal(got, want) {
		t.Errorf("the unchanged copy has the values %v, want %v", got, want)
	}
}
