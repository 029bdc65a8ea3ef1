// Package tables gives tests the unexported tables of a state. Tests compare and damage them, and fill tables that commands
// would take hours to fill.
package tables

import (
	"fmt"
	"reflect"
	"strings"
	"unsafe"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/limpet-dev/limpet/fsm/state"
)

// allTables returns the tables and the derived fields of a state.
func allTables(v state.View) reflect.Value { return reflect.ValueOf(v).Field(0).Elem().Elem() }

// Get returns a table or a derived field of a state by its name. The caller may change it.
func Get(v state.View, name string) reflect.Value { return Writable(allTables(v).FieldByName(name)) }

// Writable returns a field that the caller can read and change, even if it is not exported.
func Writable(f reflect.Value) reflect.Value {
	return reflect.NewAt(f.Type(), unsafe.Pointer(f.UnsafeAddr())).Elem() //nolint:gosec // reflect alone can't change an unexported field
}

// Of is like Get, but returns a pointer of the right type.
func Of[T any](v state.View, name string) *T {
	return (*T)(Get(v, name).Addr().UnsafePointer())
}

// EditRunRecords calls edit with a copy of each object in one field of the records of runs, such as "task". It stores the first
// copy for which edit returns true, and updates no index. It panics if there is none.
func EditRunRecords[T any](v state.View, field string, edit func(*T) bool) {
	records := Get(v, "runRecords").Addr()
	for _, id := range records.MethodByName("Keys").Call(nil)[0].Seq2() {
		stored := records.MethodByName("Get").Call([]reflect.Value{id})[0]
		record := reflect.New(stored.Type()).Elem()
		record.Set(stored)
		object := (**T)(record.FieldByName(field).Addr().UnsafePointer())
		if *object == nil {
			continue
		}
		if *object = new(**object); edit(*object) {
			records.MethodByName("Set").Call([]reflect.Value{id, record})
			return
		}
	}
	panic("there is no such " + field)
}

// Names returns the names of the tables and derived fields whose type name starts with kind.
func Names(v state.View, kind string) (out []string) {
	t := allTables(v).Type()
	for f := range t.Fields() {
		if strings.HasPrefix(f.Type.Name(), kind) {
			out = append(out, f.Name)
		}
	}
	return out
}

// Differences compares two states field by field, including derived fields. New fields are compared without a change
// here.
func Differences(a, b state.View) []string {
	all := cmp.Options{
		cmp.Exporter(func(reflect.Type) bool { return true }), cmpopts.EquateEmpty(),
		cmpopts.IgnoreFields(state.Worker{}, "unsharedMark"), // marks the state that owns the object in memory
	}
	var out []string
	for i := range allTables(a).NumField() {
		x, y := tableContent(Writable(allTables(a).Field(i))), tableContent(Writable(allTables(b).Field(i)))
		if reflect.DeepEqual(x, y) { // much faster than cmp.Diff, which also treats nil and an empty list as equal
			continue
		}
		if diff := cmp.Diff(x, y, all); diff != "" {
			out = append(out, fmt.Sprintf("%s: %s", allTables(a).Type().Field(i).Name, diff))
		}
	}
	return out
}

// tableContent returns the entries of a table. The shape of its tree does not matter.
func tableContent(field reflect.Value) any {
	if table, ok := reflect.TypeAssert[interface{ Len() int }](field.Addr()); ok && table.Len() == 0 { // most tables are empty, and calls by name are slow
		return nil
	}
	var out []any
	for _, name := range []string{"Keys", "Values", "Items"} {
		if list := field.Addr().MethodByName(name); list.IsValid() {
			out = append(out, list.Call(nil)[0].Interface())
		}
	}
	if len(out) > 0 {
		return out
	}
	return field.Interface()
}
