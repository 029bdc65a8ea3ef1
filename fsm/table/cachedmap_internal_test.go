package table

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type object struct{ id string }

// A map with a cache returns the same results as a map without one, after any operations. So do its copies.
func TestCachedMapEqualsMap(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		near, plain := CachedMap[string, *object]{}, New[string, *object]()
		near.EnableCache(true)
		type pair struct {
			near  CachedMap[string, *object]
			plain Map[string, *object]
		}
		var copies []pair
		ids := rapid.SampledFrom(collidingIDs())
		steps := rapid.IntRange(1, 200).Draw(t, "steps")
		for range steps {
			id := ids.Draw(t, "id")
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0, 1, 2:
				r := &object{id}
				old, had := near.Set(id, r)
				old2, had2 := plain.Set(id, r)
				if old != old2 || had != had2 {
					t.Fatalf("Set(%q) = %p, %v; want %p, %v", id, old, had, old2, had2)
				}
			case 3:
				old, had := near.Delete(id)
				old2, had2 := plain.Delete(id)
				if old != old2 || had != had2 {
					t.Fatalf("Delete(%q) = %p, %v; want %p, %v", id, old, had, old2, had2)
				}
			case 4:
				near.misses = len(near.entries) // the cache grows in the next step
			case 5:
				copies = append(copies, pair{near.Clone(), plain.Clone()})
			default:
				expectSameObject(t, &near, plain, id)
			}
		}
		if near.Set(collidingIDs()[3], nil); near.entries == nil {
			t.Fatal("the map has no cache")
		}
		for i := range copies {
			for _, id := range collidingIDs() {
				expectSameObject(t, &copies[i].near, copies[i].plain, id)
			}
			if copies[i].near.entries != nil {
				t.Fatal("a copy has a cache")
			}
		}
	})
}

// The cache grows with the number of misses, up to a fixed size.
func TestCacheGrowsWithMisses(t *testing.T) {
	near := CachedMap[string, *object]{}
	id := func(i int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012x", i) }
	near.Set(id(0), &object{})
	if near.Get(id(0)); near.entries != nil {
		t.Fatal("the map has a cache before Recall")
	}
	near.EnableCache(true)
	var grown []string
	var places *cacheEntry[string, *object]
	for i := range 20_000 {
		near.Trie.Set(id(i), &object{id(i)})
		if near.Get(id(i)); places != &near.entries[0] {
			places = &near.entries[0]
			grown = append(grown, fmt.Sprint(i, ":", len(near.entries)))
		}
	}
	if want := "0:64 64:512 576:4096"; strings.Join(grown, " ") != want {
		t.Errorf("the cache grows as %v, want %s", grown, want)
	}
}

// IDs differ only at their ends. If these were mapped to a few cache entries, the objects would replace each other.
func TestCacheDistributesIDs(t *testing.T) {
	near := CachedMap[string, *object]{}
	near.EnableCache(true)
	near.entryFor("00000000")
	id := func(i int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012x", i) }
	for i := range 32 {
		near.Set(id(i), &object{id(i)})
	}
	together := 0
	for i := range 32 {
		if near.entryFor(id(i)).key == id(i) {
			together++
		}
	}
	if together < 20 {
		t.Errorf("%d of the last 32 objects are in the cache of %d entries, want at least 20", together, len(near.entries))
	}
}

func expectSameObject(t *rapid.T, near *CachedMap[string, *object], plain Map[string, *object], id string) {
	got, ok := near.Get(id)
	want, ok2 := plain.Get(id)
	if got != want || ok != ok2 {
		t.Fatalf("Get(%q) = %p, %v; want %p, %v", id, got, ok, want, ok2)
	}
}

// collidingIDs returns IDs of three kinds: some share a cache entry, some don't, and some are too short for the cache.
func collidingIDs() []string {
	out := []string{"", "a", "1234567"}
	for i := range 24 {
		out = append(out, fmt.Sprintf("%08x-0000-7000-8000-00000000000%d", i, i%3), fmt.Sprintf("00000000-0000-7000-8000-1%011d", i))
	}
	return out
}
