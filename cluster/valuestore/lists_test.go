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
