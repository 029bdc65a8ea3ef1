package state

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/cause"
)

// resultList is a table and the results that it must contain, the oldest first.
type resultList struct {
	table   resultTable
	want    []*StoredResult
	deleted []string
}

func (l *resultList) add(random *rand.Rand, seq Seq, ids int) {
	r := &StoredResult{ID: fmt.Sprint(random.Uint32(), "/", seq), Seq: seq, At: Instant(seq) * 10}
	for i := range ids {
		r.IDs = append(r.IDs, fmt.Sprint("run ", seq, i))
	}
	if seq%100 == 0 {
		r.Code, r.Field, r.Why, r.Taken = 1, "name", new(cause.Because(cause.MustBeUUID, "x")), []string{"0"}
	}
	if n := len(l.deleted); n > 0 && seq%50 == 0 { // a request is repeated after its result was deleted
		r.ID, l.deleted = l.deleted[n-1], l.deleted[:n-1:n-1]
	}
	l.table.add(r)
	l.want = append(l.want, r)
}

func (l *resultList) deleteOldest(t *testing.T) {
	t.Helper()
	if at, ok := l.table.oldestTime(); !ok || at != l.want[0].At {
		t.Fatalf("the oldest result has the time %d, %t; want %d", at, ok, l.want[0].At)
	}
	l.table.deleteOldest()
	l.deleted, l.want = append(l.deleted, l.want[0].ID), l.want[1:]
}

func (l *resultList) check(t *testing.T) {
	t.Helper()
	for _, want := range l.want {
		if got, _ := l.table.get(want.ID); !reflect.DeepEqual(got, want) {
			t.Fatalf("got the result %+v, want %+v", got, want)
		}
	}
	for _, id := range append(slices.Clip(l.deleted), "", "unknown") {
		if got, ok := l.table.get(id); ok {
			t.Fatalf("got the result %+v, want none", got)
		}
	}
	byID := slices.SortedFunc(slices.Values(l.want), func(a, b *StoredResult) int { return strings.Compare(a.ID, b.ID) })
	if l.table.Len() != len(byID) || !reflect.DeepEqual(l.table.Values(), byID) {
		t.Fatalf("the list of %d results differs from the %d that were stored", l.table.Len(), len(byID))
	}
}

// The table and its copies grow and shrink across the ends of blocks, each in its own way.
func TestResultTableKeepsItsResultsInBlocks(t *testing.T) {
	random, seq := rand.New(rand.NewPCG(1, 0)), Seq(0)
	change := func(l *resultList, added, idsOfEach, deleted int) {
		for range added {
			seq++
			l.add(random, seq, idsOfEach)
		}
		for range deleted {
			l.deleteOldest(t)
		}
	}
	list := &resultList{table: newResultTable()}
	var copies []*resultList
	for _, step := range []struct{ added, idsOfEach, deleted, wantBlocks int }{
		{10, 1, 4, 0},
		{maxResultsInBlock - 7, 1, 0, 0},
		{1, 0, 0, 1},
		{100, 1, 100, 1},
		{4, maxIDsInBlock / 4, 0, 2},
		{5, 1, maxResultsInBlock - 101, 2},
		{0, 0, 1, 1},
		{100, 2, 104 + 3, 0},
	} {
		change(list, step.added, step.idsOfEach, step.deleted)
		if list.check(t); len(list.table.blocks) != step.wantBlocks {
			t.Fatalf("after %+v: got %d blocks", step, len(list.table.blocks))
		}
		other := &resultList{list.table.clone(), slices.Clone(list.want), slices.Clone(list.deleted)}
		change(other, 2, maxIDsInBlock/2, 1)
		copies = append(copies, other)
	}
	change(list, 0, 0, len(list.want))
	if _, ok := list.table.oldestTime(); ok || list.table.recentIDs != 0 {
		t.Errorf("the empty table has a time (%t), or counts %d IDs", ok, list.table.recentIDs)
	}
	for _, other := range copies {
		other.check(t)
		restored := newResultTable()
		for _, r := range other.table.Values() {
			restored.recent.Set(r.ID, r)
		}
		restored.rebuild()
		other.table = restored
		change(other, 0, 0, len(other.want)/2)
		other.check(t)
	}
}
