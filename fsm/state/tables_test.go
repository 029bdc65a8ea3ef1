package state

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// Without a row in tableInfos, a table is not copied. Two states would share its tree, and a change in one would also
// change the other.
func TestEachTableHasOneRow(t *testing.T) {
	fields := reflect.TypeFor[tables]()
	for i := range fields.NumField() {
		f := fields.Field(i)
		if !strings.HasPrefix(f.Type.String(), "table.") {
			continue
		}
		makes, clones := 0, 0
		for k := range tableInfos {
			x := New()
			makes += countIfChanged(tablesOf(x.View), i, tableInfos[k].make)
			clones += countIfChanged(tablesOf(x.View), i, func(t *tables) { tableInfos[k].clone(t, &tables{}) })
		}
		if makes != 1 && !isTrie(f.Type) || clones != 1 { // an empty trie is its zero value
			t.Errorf("%s is created by %d rows and cloned by %d, want one row in tables.go", f.Name, makes, clones)
		}
	}
}

// countIfChanged returns 1 if do changes the table in the field of t with the given index, and otherwise 0. A new table
// has a new tree, and a copied table marks its tree as shared, or gives up its nodes.
func countIfChanged(t *tables, field int, do func(*tables)) int {
	f := reflect.ValueOf(t).Elem().Field(field)
	if isTrie(f.Type()) { // only a trie with a key owns a node
		set := reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).MethodByName("Set")
		set.Call([]reflect.Value{reflect.Zero(set.Type().In(0)), reflect.Zero(set.Type().In(1))})
	}
	before := fmt.Sprint(f)
	if do(t); fmt.Sprint(f) != before {
		return 1
	}
	return 0
}

func isTrie(table reflect.Type) bool {
	return strings.HasPrefix(table.Name(), "Trie[") || strings.HasPrefix(table.Name(), "CachedMap[")
}

func TestEachKindOfRecordHasOneRow(t *testing.T) {
	seen := map[byte]int{}
	for i := range tableInfos {
		seen[tableInfos[i].kind]++
	}
	for kind := byte(kindKey); kind <= kindAudit; kind++ {
		if seen[kind] != 1 {
			t.Errorf("records of kind %d have %d rows, want 1", kind, seen[kind])
		}
	}
}
