package table_test

import (
	"cmp"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/fsm/table"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type member struct {
	group  string
	number int
	step   int // not part of the order
}

func (m member) Group() string { return m.group }

func compareMembers(a, b member) int {
	return cmp.Or(cmp.Compare(a.group, b.group), cmp.Compare(a.number, b.number))
}

// Groups and all their copies behave like separate sorted lists, while the groups grow and shrink.
func TestGroupsEqualASortedList(t *testing.T) {
	type pair struct {
		groups table.Groups[string, member]
		want   []member
	}
	testkit.Check(t, func(t *rapid.T) {
		all := []*pair{{groups: table.NewGroups[string](func(a, b member) bool { return compareMembers(a, b) < 0 })}}
		draw := func(step int) member {
			return member{rapid.SampledFrom([]string{"", "a", "ab", "b"}).Draw(t, "group"), rapid.IntRange(0, 3).Draw(t, "number"), step}
		}
		for step := range rapid.IntRange(1, 100).Draw(t, "steps") {
			p, key := rapid.SampledFrom(all).Draw(t, "copy"), draw(step)
			without := func(gone member) []member {
				return slices.DeleteFunc(p.want, func(m member) bool { return compareMembers(m, gone) == 0 })
			}
			switch n := rapid.IntRange(0, 9).Draw(t, "step"); {
			case n < 3:
				p.groups.Set(key)
				p.want = append(without(key), key)
			case n < 8:
				p.groups.Delete(key)
				p.want = without(key)
			case n == 8 && len(p.want) > 0:
				old := rapid.SampledFrom(p.want).Draw(t, "old key")
				key.group = old.group
				p.groups.Replace(old, key)
				p.want = without(old)
				p.want = append(without(key), key)
			default:
				all = append(all, &pair{p.groups.Clone(), slices.Clone(p.want)})
			}
			slices.SortFunc(p.want, compareMembers)
			expectSearches(t, &p.groups, p.want, draw(step))
		}
		for _, p := range all {
			if got := p.groups.Items(); !slices.Equal(got, p.want) || p.groups.Len() != len(got) {
				t.Fatalf("got %d keys %v, want %v", p.groups.Len(), got, p.want)
			}
		}
	})
}

func expectSearches(t *rapid.T, groups *table.Groups[string, member], all []member, pivot member) {
	expect := func(search string, got, want any) {
		if got != want {
			t.Fatalf("%s at %v in %v: got %v, want %v", search, pivot, all, got, want)
		}
	}
	where := func(matches func(number int) bool) []member {
		return slices.DeleteFunc(slices.Clone(all), func(m member) bool { return m.group != pivot.group || !matches(m.number) })
	}
	expectFirst := func(search string, find func(member) (member, bool), want []member) {
		got, ok := find(pivot)
		if expect(search, ok, len(want) > 0); ok {
			expect(search, got, want[0])
		}
	}
	later := where(func(n int) bool { return n >= pivot.number })
	expectFirst("Get", groups.Get, where(func(n int) bool { return n == pivot.number }))
	expectFirst("First", groups.First, later)
	whole := where(func(int) bool { return true })
	expect("HasGroup", groups.HasGroup(pivot.group), len(whole) > 0)
	only, isSingle := groups.Only(pivot.group)
	if expect("Only", isSingle, len(whole) == 1); isSingle {
		expect("Only", only, whole[0])
	}
	between := where(func(n int) bool { return n >= pivot.number && n < pivot.number+2 })
	expect("CountBetween", groups.CountBetween(pivot, member{group: pivot.group, number: pivot.number + 2}), len(between))

	var visited []member
	groups.Ascend(pivot, func(m member) bool {
		visited = append(visited, m)
		return true
	})
	expect("Ascend", slices.Equal(visited, later), true)

	var names, wantNames []string
	groups.AscendGroups(pivot.group, func(name string) bool {
		names = append(names, name)
		return true
	})
	for _, m := range all {
		if m.group >= pivot.group {
			wantNames = append(wantNames, m.group)
		}
	}
	expect("AscendGroups", slices.Equal(names, slices.Compact(wantNames)), true)
}
