package session

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestSmallSetBehavesLikeAMap(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		var set smallSet[int]
		want, member := map[int]bool{}, rapid.IntRange(0, 3)
		t.Repeat(map[string]func(*rapid.T){
			"add":    func(t *rapid.T) { x := member.Draw(t, "x"); set.add(x); want[x] = true },
			"remove": func(t *rapid.T) { x := member.Draw(t, "x"); set.remove(x); delete(want, x) },
			"clear":  func(*rapid.T) { set.clear(); clear(want) },
			"": func(t *rapid.T) {
				got := slices.Sorted(set.all)
				if !slices.Equal(got, slices.Sorted(maps.Keys(want))) || set.len() != len(want) || set.has(0) != want[0] {
					t.Fatalf("got %+v, want %v", set, want)
				}
			},
		})
	})
}
