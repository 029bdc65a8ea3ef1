package valuestore

import (
	"fmt"
	"io"
	"math"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/limpet-dev/limpet/fsm/state"
)

func (n *testNode) appendToList(key string, items ...string) {
	list := state.StoredList{Name: "l", Generation: "g"}
	if old, ok := n.state.StoredKey(keyID(key)); ok {
		list = old.Lists[0]
	}
	list.Append(keyID(key), items)
	n.state.SetStoredKey(&state.StoredKey{ID: keyID(key), Version: "v", Lists: []state.StoredList{list}})
	n.writeEntry()
}

func TestDeletedListLeavesExactlyTheOtherRows(t *testing.T) {
	for _, length := range []int{1, maxSingleDeletions, maxSingleDeletions + 1, 300} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			var want []string
			for i := range length {
				want = append(want, fmt.Sprint(i))
				for _, key := range []string{"a", "b", "c"} {
					n.appendToList(key, want[i])
				}
			}
			n.deleteKey("b")
			r, err := n.Read(t.Context())
			must(t, err)
			defer r.Close()
			must(t, r.WriteValues(io.Discard)) // compares all rows with the state's checksum
			for k := range r.View().ResidentKeys("", "") {
				got, err := r.ReadItems(k.ID, k.List("l"), state.ItemRange{Limit: math.MaxInt, MaxBytes: math.MaxInt})
				if err != nil || !slices.Equal(got, want) {
					t.Errorf("%s has %v and %v, want %d items", k.ID, got, err, length)
				}
			}
		})
	}
}

func TestCutListLeavesExactlyTheKeptRows(t *testing.T) {
	const length = 3 * maxSingleDeletions
	for _, kept := range []int64{1, 2, length - maxSingleDeletions - 1, length - maxSingleDeletions, length - 1} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			var items []string
			for i := 0; i < length; i += 2 {
				items = append(items, fmt.Sprint(i), fmt.Sprint(i+1))
				n.appendToList("a", items[i:]...)
			}
			before, err := n.Read(t.Context())
			must(t, err)
			defer before.Close()
			old, _ := n.state.StoredKey(keyID("a"))
			list := old.Lists[0]
			cut, err := before.PlanCut(old.ID, &list, kept)
			must(t, err)
			list.Cut(old.ID, kept, cut, "g2")
			n.state.SetStoredKey(&state.StoredKey{ID: old.ID, Version: "v", Lists: []state.StoredList{list}})
			n.writeEntry()
			n.appendToList("a", "new")
			after, err := n.Read(t.Context())
			must(t, err)
			defer after.Close()
			for r, want := range map[*Reader][]string{before: items, after: append(slices.Clone(items[:kept]), "new")} {
				must(t, r.WriteValues(io.Discard)) // compares all rows with the state's checksum
				k, _ := r.View().StoredKey(old.ID)
				if got, err := r.ReadItems(k.ID, k.List("l"), state.ItemRange{Limit: math.MaxInt, MaxBytes: math.MaxInt}); err != nil || !slices.Equal(got, want) {
					t.Errorf("after a cut to %d items, a reader gets %v and %v, want %v", kept, got, err, want)
				}
			}
		})
	}
}
